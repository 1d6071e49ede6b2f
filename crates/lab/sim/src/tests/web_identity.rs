//! Simulations in which providers of web identities are deleted during random faults.

use std::time::Duration;

use crate::{Counters, Options, run};

const SEEDS: u64 = 4;

#[test]
fn sessions_end_with_their_provider_during_faults() {
    let options =
        Options { web_identity: true, faults: Some(Duration::from_secs(6)), ..Options::default() };
    let mut counters = Counters::default();
    for seed in 0..SEEDS {
        let outcome = run(seed, &options);
        let replay = format!("keyward-sim --web-identity --faults 6 --seed {seed}");
        assert!(outcome.violations.is_empty(), "{replay}: {:#?}", outcome.violations);
        if seed == 0 {
            assert_eq!(outcome, run(seed, &options), "{replay} is not deterministic");
        }
        counters.add(&outcome.counters);
    }
    let (used, ended) = (counters.web_sessions_used, counters.web_sessions_ended);
    assert!(used > SEEDS && ended > SEEDS, "{used} calls succeeded, and {ended} had to fail");
}
