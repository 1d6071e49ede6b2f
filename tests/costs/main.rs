//! Counts the instructions and allocations that a node needs for each kind of call, and compares them
//! with `expected.tsv`. Nothing is timed. `make costs` rewrites that file.

mod callgrind;
mod calls;
#[path = "../support/embedded_node.rs"]
mod embedded_node;
mod http2;
#[path = "../support/sdk.rs"]
mod sdk;
#[path = "../support/mod.rs"]
#[expect(unused_imports, reason = "this test needs a part of it")]
mod support;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use callgrind::Cost;
use rustix::process::{Signal, getpid, kill_process};

const EXPECTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/costs/expected.tsv");
/// Keeps the profile of each kind of call, for `callgrind_annotate`.
const PROFILES: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/costs");
/// Has the settings of the run under callgrind.
const SETTINGS: &str = "KEYWARD_COSTS_SETTINGS";
/// The last line of that run.
const END: &str = "all calls are made";
const GROWTH_PERCENT_MAX: u64 = 3;
/// A larger gain must be checked in, or it would hide a later loss. It can also mean that work has
/// moved to a place that is not counted.
const GAIN_PERCENT_MAX: u64 = 10;
/// Whether this is the build that the file describes.
const IS_COMPARABLE: bool = cfg!(all(debug_assertions, target_arch = "x86_64"));

type Costs = BTreeMap<String, Cost>;

#[tokio::test]
async fn no_call_has_become_more_costly() {
    if let Ok(settings) = std::env::var(SETTINGS) {
        calls::run(&settings.parse().expect("JSON")).await;
        println!("{END}");
        // The node's threads still use RocksDB, so its destructors must not run.
        kill_process(getpid(), Signal::TERM).expect("a signal");
        return std::future::pending().await;
    }
    let measured = measure().await;
    println!("{}", format(&measured));
    if !IS_COMPARABLE {
        return eprintln!("not compared: expected.tsv describes the test build for x86-64");
    }
    if std::env::var_os("KEYWARD_NEW_COSTS").is_some() {
        fs::write(EXPECTED, format(&measured)).expect("written");
    }
    let changes = changes(&parse(&fs::read_to_string(EXPECTED).expect("a file")), &measured);
    assert!(
        changes.is_empty(),
        "{}\n`callgrind_annotate` shows the profiles in {PROFILES}. If the change is intended, run \
         `make costs`, and give the reason in the commit.",
        changes.join("\n")
    );
}

async fn measure() -> Costs {
    let mut region = support::Region::start(1);
    let settings = calls::prepare(&mut region).await.to_string();
    let library = region.compile("no_get_auxv", include_str!("no_get_auxv.c"));
    let dir = region.dir.path();
    let run = callgrind::command("no_call_has_become_more_costly", dir)
        .env(SETTINGS, settings)
        .env("LD_PRELOAD", library.expect("a C compiler"))
        .output();
    let run = run.expect("valgrind is installed (`make setup-tests`)");
    let output = String::from_utf8_lossy(&run.stdout);
    assert!(output.contains(END), "{}", String::from_utf8_lossy(&run.stderr));

    let mut samples = BTreeMap::<_, Vec<_>>::new();
    let names = output.lines().filter_map(|line| Some(line.split_once(calls::PART)?.1));
    for (name, number) in names.zip(1..).filter(|(name, _)| !name.is_empty()) {
        let part = fs::read_to_string(dir.join(format!("part.{number}"))).expect("a part");
        samples.entry(name).or_default().push((callgrind::parse(&part), part));
    }
    fs::create_dir_all(PROFILES).expect("a directory");
    let second_lowest = |(name, mut samples): (&str, Vec<(Cost, String)>)| {
        samples.sort_by_key(|(cost, _)| cost.allocations);
        let allocations = samples[1].0.allocations;
        samples.sort_by_key(|(cost, _)| cost.instructions);
        let (cost, part) = &samples[1];
        fs::write(Path::new(PROFILES).join(name), part).expect("written");
        (name.to_owned(), Cost { allocations, ..*cost })
    };
    samples.into_iter().map(second_lowest).collect()
}

fn format(costs: &Costs) -> String {
    let row = |(name, cost): (&String, &Cost)| {
        format!("{}\t{}\t{name}\n", cost.instructions, cost.allocations)
    };
    format!("instructions\tallocations\tcall\n{}", costs.iter().map(row).collect::<String>())
}

fn parse(text: &str) -> Costs {
    let row = |line: &str| {
        let mut fields = line.split('\t');
        let mut number = || fields.next()?.parse().ok();
        let cost = Cost { instructions: number()?, allocations: number()? };
        Some((fields.next()?.to_owned(), cost))
    };
    text.lines().skip(1).map(|line| row(line).expect("two numbers and a name")).collect()
}

/// Describes each count that differs too much. A missing call counts as zero.
fn changes(expected: &Costs, measured: &Costs) -> Vec<String> {
    let mut changes = Vec::new();
    for name in expected.keys().chain(measured.keys().filter(|name| !expected.contains_key(*name)))
    {
        let [old, new] = [expected, measured].map(|all| all.get(name).copied().unwrap_or_default());
        for (what, old, new) in [
            ("instructions", old.instructions, new.instructions),
            ("allocations", old.allocations, new.allocations),
        ] {
            let allowed = old * (100 - GAIN_PERCENT_MAX)..=old * (100 + GROWTH_PERCENT_MAX);
            if !allowed.contains(&(new * 100)) {
                changes.push(format!("{name} takes {new} {what} instead of {old}"));
            }
        }
    }
    changes
}

#[test]
fn growth_large_gains_and_missing_calls_are_changes() {
    let compare = |row: &str| changes(&parse("\n1000\t20\tSign"), &parse(&format!("\n{row}")));
    assert!(compare("1030\t20\tSign").is_empty() && compare("900\t18\tSign").is_empty());
    assert_eq!(compare("1031\t20\tSign"), ["Sign takes 1031 instructions instead of 1000"]);
    assert_eq!(compare("899\t20\tSign"), ["Sign takes 899 instructions instead of 1000"]);
    assert_eq!(compare("1000\t21\tSign"), ["Sign takes 21 allocations instead of 20"]);
    assert_eq!(compare("1000\t20\tVerify").len(), 4);
}
