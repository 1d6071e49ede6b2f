//! Simulations of one Region: seeds and scenes that must not violate an invariant, and
//! runs that must repeat exactly.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::{Counters, ExcludedFaults, Options, Outcome, Scene, run};

const SEEDS: u64 = 200;
/// The number of seeds that also give and revoke access.
const ACCESS_SEEDS: u64 = 16;
const THREADS: usize = 2;

/// Regression seeds beyond those of the sweep. A change of the code gives each seed another run, so
/// a moment that must stay covered needs a scene.
const FOUND: [u64; 10] = [204, 464, 541, 625, 809, 912, 914, 1431, 1448, 1653];
/// How often each scene is played.
const SCENES: u64 = 8;
/// Set this environment variable to names of scenes, separated by commas, to play only these.
const ONLY_SCENES: &str = "KEYWARD_ONLY_SCENES";

/// The environment variable with the seed whose trace the test prints. The test sets it for the
/// processes that it starts.
const TRACED_SEED: &str = "KEYWARD_SIM_TRACED_SEED";

fn run_all(seeds: u64, options: &Options) -> Vec<Outcome> {
    let next = AtomicU64::new(0);
    let outcomes = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds {
                        return;
                    }
                    let outcome = run(seed, options);
                    outcomes.lock().push(outcome);
                }
            });
        }
    });
    outcomes.into_inner()
}

#[test]
fn no_scene_violates_an_invariant() {
    let named = |name| Scene::by_name(name).expect("the name of a scene");
    let only = std::env::var(ONLY_SCENES);
    let scenes =
        only.as_ref().map_or(Scene::ALL.into(), |only| Vec::from_iter(only.split(',').map(named)));
    let runs: Vec<(Scene, u64)> =
        (0..SCENES).flat_map(|seed| scenes.iter().map(move |scene| (*scene, seed))).collect();
    let (next, broken) = (AtomicUsize::new(0), Mutex::new(String::new()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((scene, seed)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let options = Options { scene: Some(*scene), ..Options::default() };
                    let outcome = run(*seed, &options);
                    let steps = outcome.counters.steps;
                    println!("{} {seed}: {steps} steps, {:?}", scene.name(), outcome.violations);
                    if !outcome.violations.is_empty() {
                        let (name, violations) = (scene.name(), outcome.violations.join("\n  "));
                        *broken.lock() += &format!(
                            "\nreplay: cargo run --profile long -p keyward-sim -- --scene {name} --seed {seed}\n  {violations}"
                        );
                    }
                }
            });
        }
    });
    let broken = broken.into_inner();
    assert!(broken.is_empty(), "{broken}");
}

#[test]
fn no_seed_violates_an_invariant() {
    let mut outcomes = run_all(SEEDS, &Options::default());
    outcomes.extend(FOUND.map(|seed| run(seed, &Options::default())));
    let mut sum = Counters::default();
    let mut broken = String::new();
    for outcome in &outcomes {
        sum.add(&outcome.counters);
        if !outcome.violations.is_empty() {
            let (seed, violations) = (outcome.seed, outcome.violations.join("\n  "));
            broken += &format!(
                "\nreplay: cargo run --profile long -p keyward-sim -- --seed {seed}\n  {violations}"
            );
        }
    }
    assert!(broken.is_empty(), "{broken}");
    assert_eq!(outcomes.len() as u64, SEEDS + FOUND.len() as u64);
    // A run without events would prove nothing.
    assert!(sum.acknowledged > 20 * SEEDS, "{sum:?}");
    assert!(sum.calls > 1000 * SEEDS, "{sum:?}");
    assert!(sum.kills + sum.power_cuts > 5 * SEEDS, "{sum:?}");
    assert!(
        sum.pauses > SEEDS && sum.partitions > SEEDS && sum.leadership_transfers > SEEDS / 2,
        "{sum:?}"
    );
    assert!(sum.suspended_leaders > 20 && sum.suspended_followers > 20, "{sum:?}");
    assert!(
        sum.wrong_leader_clocks > 20
            && sum.wrong_follower_clocks > 20
            && sum.expired_rejected > SEEDS
    );
    assert!(sum.scheduled > 50 && sum.cancelled > 50 && sum.deleted > 20, "{sum:?}");
    assert!(sum.wiped_disks > 10 && sum.old_copies > 10 && sum.foreign_disks > 10, "{sum:?}");
    assert!(sum.corrupt_disks > 5 && sum.disk_faults > 50 && sum.snapshots > 20, "{sum:?}");
    assert!(sum.replaced > 10 && sum.joined > 40, "{sum:?}");
    assert!(sum.invalid_requests > 50 * SEEDS && sum.rotation_probes > SEEDS / 2, "{sum:?}");
    // A quarter of the runs send calls over streams. Half of these runs also abort and close
    // streams.
    assert!(sum.stream_calls > 200 * SEEDS && sum.interrupted_stream_calls > 10, "{sum:?}");
    assert!(sum.streams_aborted > 5 * SEEDS && sum.streams_closed > 2 * SEEDS, "{sum:?}");
    assert!(sum.root_faults > 100 && sum.roots_changed > 25 && sum.last_roots_kept > 10, "{sum:?}");
}

#[test]
fn no_call_succeeds_on_revoked_access() {
    let options = Options { access: true, ..Options::default() };
    let outcomes = run_all(ACCESS_SEEDS, &options);
    let mut sum = Counters::default();
    for Outcome { seed, violations, counters, .. } in &outcomes {
        let replay = format!("cargo run --profile long -p keyward-sim -- --access --seed {seed}");
        assert!(violations.is_empty(), "replay: {replay}\n  {}", violations.join("\n  "));
        sum.add(counters);
    }
    for calls in sum.access_allowed.into_iter().chain(sum.access_revoked) {
        assert!(calls > 50 * ACCESS_SEEDS, "{sum:?}");
    }
    assert!(sum.access_unknown > ACCESS_SEEDS && sum.snapshots > 0, "{sum:?}");
    assert!(sum.kills > ACCESS_SEEDS && sum.partitions > ACCESS_SEEDS, "{sum:?}");
    assert!(outcomes.contains(&run(0, &options)), "the same seed gives the same run");
}

#[test]
fn excluded_faults_are_not_injected() {
    for seed in [3, 11, 204] {
        let kinds = |outcome: &Outcome| outcome.faults.iter().map(|f| f.kind).collect();
        let mut without = ExcludedFaults(kinds(&run(seed, &Options::default())));
        assert!(without.0.len() > 5, "{without}");
        // Leaving out faults makes room for others, so this repeats until none is left.
        loop {
            let outcome = run(seed, &Options { without: without.clone(), ..Options::default() });
            assert_eq!(outcome.violations, Vec::<String>::new());
            if outcome.faults.is_empty() {
                break;
            }
            let left: BTreeSet<_> = kinds(&outcome);
            assert!(left.is_disjoint(&without.0), "{left:?}");
            without.0.extend(left);
        }
    }
}

/// Starts this test program again, with `the_same_seed_gives_the_same_trace` alone, and returns the
/// trace that it prints.
fn trace_of_another_process(seed: u64) -> String {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::seeded::the_same_seed_gives_the_same_trace", "--nocapture"])
        .env(TRACED_SEED, seed.to_string())
        .output()
        .unwrap();
    // The test framework prints to stdout, and the test to stderr.
    let text = String::from_utf8(output.stderr).unwrap();
    text.lines().next_back().unwrap_or_default().to_owned()
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    if let Ok(seed) = std::env::var(TRACED_SEED) {
        let outcome = run(seed.parse().unwrap(), &Options::default());
        eprintln!("trace {:016x}", outcome.trace_hash);
        return;
    }
    for seed in [1, 7, 1007] {
        let first = run(seed, &Options::default());
        let second = run(seed, &Options::default());
        assert_eq!(first, second, "two runs of seed {seed} in one process");
        let trace = format!("trace {:016x}", first.trace_hash);
        assert_eq!(trace_of_another_process(seed), trace, "seed {seed} in another process");
        assert_eq!(trace_of_another_process(seed), trace, "seed {seed} in a third process");
    }
    let (a, b) = (run(1, &Options::default()), run(2, &Options::default()));
    assert_ne!(a.trace_hash, b.trace_hash, "seeds decide");
}
