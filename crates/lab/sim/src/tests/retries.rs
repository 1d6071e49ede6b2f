//! Simulations with callers that retry changes during random faults.

use std::time::Duration;

use crate::{Options, run};

const SEEDS: u64 = 4;

#[test]
fn retries_are_safe_during_faults() {
    let options =
        Options { retries: true, faults: Some(Duration::from_secs(8)), ..Options::default() };
    let mut repeated = 0;
    for seed in 0..SEEDS {
        let outcome = run(seed, &options);
        let replay = format!("keyward-sim --retries --faults 8 --seed {seed}");
        assert!(outcome.violations.is_empty(), "{replay}: {:#?}", outcome.violations);
        repeated += outcome.counters.repeated_responses;
    }
    assert!(repeated > SEEDS, "only {repeated} retries got the response of an earlier attempt");
}
