//! Runs this test again under callgrind, and reads the counts.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

/// Only this function and what it calls are counted: TLS, HTTP and the pipeline. The client and the
/// node's timers run outside of it, so the speed of the machine does not matter.
const COUNTED: &str = "keyward_listener::in_place::poll_work";
const ALLOCATORS: [&str; 4] = ["malloc", "calloc", "realloc", "posix_memalign"];

/// The work between two calls of [`end_part`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    pub instructions: u64,
    pub allocations: u64,
}

/// Has callgrind write its counts to the next file.
#[inline(never)]
pub fn end_part() {
    std::hint::black_box("a body that no other function has");
}

/// Returns a command that runs one test of this executable, and writes its parts to `dir`.
pub fn command(test: &str, dir: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command
        .args(["--tool=callgrind", "--quiet", "--vgdb=no", "--compress-strings=no"])
        .args(["--compress-pos=no", "--dump-instr=yes", "--dump-line=no"])
        .arg(format!("--toggle-collect={COUNTED}"))
        .arg("--dump-before=costs::callgrind::end_part")
        .arg(format!("--callgrind-out-file={}/part", dir.display()))
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", test, "--nocapture"]);
    command
}

/// Reads a part ("Callgrind Format Specification" in Valgrind's manual).
///
/// Its numbers of calls include those outside of [`COUNTED`]. So an allocation is a run of the first
/// instruction of an allocator.
pub fn parse(part: &str) -> Cost {
    let (mut instructions, mut function, mut lines) = (0, "", part.lines());
    let mut runs = BTreeMap::<&str, BTreeMap<u64, u64>>::new();
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("fn=") {
            function = name;
        } else if line.starts_with("calls=") {
            // The cost of the function that was called.
            lines.next();
        } else if let Some(total) = line.strip_prefix("totals: ") {
            instructions = total.parse().expect("a total");
        } else if ALLOCATORS.contains(&function)
            && let Some((address, count)) = line.strip_prefix("0x").and_then(|l| l.split_once(' '))
        {
            let address = u64::from_str_radix(address, 16).expect("an address");
            *runs.entry(function).or_default().entry(address).or_default() +=
                count.parse::<u64>().expect("a count");
        }
    }
    Cost { instructions, allocations: runs.values().filter_map(|of| of.values().next()).sum() }
}
