//! Counts instructions with Valgrind. Unlike a clock, this finds a difference of one instruction,
//! and on a busy machine too.

use std::hint::black_box;
use std::process::Command;

use crate::skip::skip;

/// Set in the process that runs under Valgrind.
const COUNTING: &str = "KEYWARD_TEST_COUNTING";

/// Valgrind counts the instructions below this function, and writes a file after each call.
#[inline(never)]
fn counted_call(call: &dyn Fn()) {
    black_box(call)();
    black_box("not a tail call");
}

/// Runs the calling test again under Valgrind, and returns the instructions of each call. Returns
/// None in that second run, and if Valgrind is not installed.
pub fn count<const N: usize>(calls: [&dyn Fn(); N]) -> Option<[u64; N]> {
    if std::env::var_os(COUNTING).is_some() {
        // The first calls also resolve symbols and grow the heap.
        calls.iter().for_each(|call| call());
        calls.into_iter().for_each(counted_call);
        return None;
    }
    let dir = std::path::Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("instructions-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let function = concat!(module_path!(), "::counted_call");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--quiet", "--vgdb=no"])
        .args([format!("--toggle-collect={function}"), format!("--dump-after={function}")])
        .arg(format!("--callgrind-out-file={}/call", dir.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(COUNTING, "1")
        .output();
    let counts = output.ok().map(|output| {
        assert!(output.status.success(), "{output:?}");
        std::array::from_fn(|call| {
            let counts = std::fs::read_to_string(dir.join(format!("call.{}", call + 1))).unwrap();
            counts.lines().find_map(|line| line.strip_prefix("totals: ")).unwrap().parse().unwrap()
        })
    });
    std::fs::remove_dir_all(dir).unwrap();
    if counts.is_none() {
        skip("Valgrind is not installed (Debian: valgrind)");
    }
    counts
}
