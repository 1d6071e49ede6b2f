//! Peers that found a Region by themselves.

use crate::{Counters, Options, run};

const SEEDS: u64 = 300;

#[test]
fn peers_found_at_most_one_region_and_one_if_no_disk_is_lost() {
    let options = Options { founding: true, ..Options::default() };
    let mut sum = Counters::default();
    for seed in 0..SEEDS {
        let outcome = run(seed, &options);
        assert!(
            outcome.violations.is_empty(),
            "--founding --seed {seed}: {:?}",
            outcome.violations
        );
        sum.add(&outcome.counters);
    }
    assert!(sum.acknowledged > SEEDS / 2 && sum.kills > SEEDS, "{sum:?}");
    assert_eq!(run(7, &options), run(7, &options));
}
