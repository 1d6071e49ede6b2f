//! Nodes that unlock each other.

use crate::{Counters, Options, run};

const SEEDS: u64 = 200;

#[test]
fn two_members_unlock_each_other_and_no_split_outlives_a_removal() {
    let options = Options { splits: true, ..Options::default() };
    let mut sum = Counters::default();
    // In seed 1164, a removed node unlocks one that has recorded a new root since.
    for seed in (0..SEEDS).chain([1164]) {
        let outcome = run(seed, &options);
        assert!(outcome.violations.is_empty(), "--splits --seed {seed}: {:?}", outcome.violations);
        sum.add(&outcome.counters);
    }
    assert!(sum.acknowledged > 10 * SEEDS && sum.kills > 10 * SEEDS, "{sum:?}");
    assert_eq!(run(7, &options), run(7, &options));
}
