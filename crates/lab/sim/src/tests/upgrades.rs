//! Simulations of Regions of mixed versions: seeds that must not violate an invariant.

use crate::cli::replay;
use crate::plan::Plan;
use crate::{Counters, Options, Outcome, run};

const SEEDS: u64 = 10;
/// The number of further seeds whose Region grows, so that nodes join during the upgrade.
const GROWING_SEEDS: usize = 3;
/// Extra seeds, which run only until the rare events have happened.
const FURTHER_SEEDS: std::ops::Range<u64> = 100..140;
const REGIONS_SEEDS: u64 = 7;

/// Runs a seed that must not fail.
fn checked(seed: u64, options: &Options) -> Outcome {
    let outcome = run(seed, options);
    let (replay, violations) = (replay(seed, options, None), &outcome.violations);
    assert!(violations.is_empty(), "replay: {replay}\n  {}", violations.join("\n  "));
    outcome
}

/// Runs the seeds, of which none may fail and the first must repeat. Returns what happened.
fn sweep(seeds: impl Iterator<Item = u64>, options: &Options) -> Counters {
    let outcomes: Vec<_> = seeds.map(|seed| checked(seed, options)).collect();
    let mut sum = Counters::default();
    for outcome in &outcomes {
        sum.add(&outcome.counters);
    }
    assert_eq!(outcomes[0], run(outcomes[0].seed, options), "the same seed gives the same run");
    sum
}

#[test]
fn no_upgrade_violates_an_invariant() {
    let growing = (SEEDS..).filter(|seed| Plan::new(*seed, None).growing.is_some());
    let seeds = (0..SEEDS).chain(growing.take(GROWING_SEEDS));
    let options = Options { upgrade: true, ..Options::default() };
    let mut sum = sweep(seeds, &options);
    // Few seeds try the old binary on a finalized Region's data.
    for seed in FURTHER_SEEDS {
        if sum.old_starts_rejected > 0 && sum.new_records_rejected > 0 {
            break;
        }
        sum.add(&checked(seed, &options).counters);
    }
    // A run without events would prove nothing.
    assert!(sum.upgraded_nodes > 3 * SEEDS && sum.downgraded_nodes > SEEDS, "{sum:?}");
    assert!(sum.finalized > 2 && sum.finalizing_rejected > 2, "{sum:?}");
    assert!(sum.old_starts_rejected > 0 && sum.new_records_rejected > 0, "{sum:?}");
    assert!(sum.certificate_changes > 3 * SEEDS && sum.revoked_renewals > 0, "{sum:?}");
    assert!(sum.added > 2 && sum.acknowledged > 10 * SEEDS, "{sum:?}");
}

#[test]
fn no_upgrade_violates_an_invariant_between_regions() {
    let options = Options { upgrade: true, regions: true, ..Options::default() };
    let sum = sweep(0..REGIONS_SEEDS, &options);
    assert!(sum.mixed_links > 2 && sum.finalized_links > 2, "{sum:?}");
    assert!(sum.new_records_rejected > 3 * REGIONS_SEEDS, "{sum:?}");
    assert!(sum.certificate_changes > 20 * REGIONS_SEEDS, "{sum:?}");
    assert!(sum.replicated > REGIONS_SEEDS && sum.primaries_moved > 0, "{sum:?}");
}
