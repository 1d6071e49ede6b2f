//! Simulations of several Regions: seeds that must not violate an invariant, and runs that
//! must repeat exactly.

use crate::regions::steps::{self, CrossRegionOperation, LeaderCrash};
use crate::{Counters, Options, run};

const SEEDS: u64 = 80;

/// Regression seeds beyond those of the sweep. A change of the code gives each seed another run, so
/// a moment that must stay covered needs a scene.
const FOUND: [u64; 6] = [109, 185, 218, 301, 548, 744];

fn options() -> Options {
    Options { regions: true, ..Options::default() }
}

#[test]
fn no_seed_violates_an_invariant_between_regions() {
    let mut sum = Counters::default();
    let mut broken = String::new();
    for seed in (0..SEEDS).chain(FOUND) {
        let outcome = run(seed, &options());
        sum.add(&outcome.counters);
        if !outcome.violations.is_empty() {
            let violations = outcome.violations.join("\n  ");
            broken += &format!(
                "\nreplay: cargo run --profile long -p keyward-sim -- --seed {seed} --regions\n  {violations}"
            );
        }
    }
    assert!(broken.is_empty(), "{broken}");
    // A run without events would prove nothing.
    assert!(sum.acknowledged > 30 * SEEDS && sum.calls > 1000 * SEEDS, "{sum:?}");
    assert!(
        sum.replicated > 4 * SEEDS && sum.primaries_moved > SEEDS && sum.rotated > 5 * SEEDS,
        "{sum:?}"
    );
    assert!(sum.decrypted_elsewhere > 300 * SEEDS, "{sum:?}");
    assert!(sum.kills + sum.power_cuts > 4 * SEEDS && sum.region_stops > SEEDS, "{sum:?}");
    assert!(sum.region_links_cut > 3 * SEEDS && sum.promoted > 15, "{sum:?}");
    assert!(sum.replicas_deleted > SEEDS / 3 && sum.old_copies > 10, "{sum:?}");
    assert!(sum.derived_rejected.iter().all(|calls| *calls > SEEDS), "{sum:?}");
}

#[test]
fn the_same_seed_gives_the_same_trace_of_all_regions() {
    for seed in [1, 301] {
        assert_eq!(run(seed, &options()), run(seed, &options()), "two runs of seed {seed}");
    }
    let (a, b) = (run(1, &options()), run(2, &options()));
    assert_ne!(a.trace_hash, b.trace_hash, "seeds decide");
}

/// Returns how many messages later the leader crashes in each next run. `KEYWARD_SIM_STRIDE=1`
/// covers every message.
fn stride() -> u64 {
    let stride = std::env::var("KEYWARD_SIM_STRIDE").ok();
    stride.and_then(|text| text.parse().ok()).filter(|stride| *stride > 0).unwrap_or(9)
}

#[test]
fn a_leader_may_crash_at_every_step_between_two_regions() {
    let (mut broken, mut runs) = (String::new(), 0);
    let replay =
        format!("KEYWARD_SIM_STRIDE={} cargo test -p keyward-sim a_leader_may_crash", stride());
    for operation in CrossRegionOperation::ALL {
        let quiet = steps::run(1, operation, None);
        let passed = quiet.violations.is_empty() && quiet.acknowledged;
        assert!(passed, "replay: {replay}\n{operation:?}: {quiet:?}");
        let (mut acknowledged, mut rejected) = (0, 0);
        for in_primary in [true, false] {
            let mut after = 1;
            while after <= quiet.messages {
                let leader_crash = LeaderCrash { in_primary, after };
                let ended = steps::run(1, operation, Some(leader_crash));
                if !ended.violations.is_empty() {
                    broken += &format!(
                        "\n{operation:?} {leader_crash:?}: {}",
                        ended.violations.join("\n  ")
                    );
                }
                if ended.acknowledged {
                    acknowledged += 1
                } else {
                    rejected += 1
                }
                (after, runs) = (after + stride(), runs + 1);
            }
        }
        println!(
            "{operation:?}: {} messages, {acknowledged} acknowledged, {rejected} not acknowledged",
            quiet.messages
        );
        assert!(acknowledged > 0, "{operation:?} is never acknowledged");
    }
    println!("{runs} runs");
    assert!(broken.is_empty(), "replay: {replay}{broken}");
}
