//! Regions that an operator returns to older state.

use crate::{Counters, Options, run};

const SEEDS: u64 = 40;

#[test]
fn no_return_to_older_state_loses_a_key_or_undoes_a_revocation() {
    let options = Options { restores: true, ..Options::default() };
    let mut sum = Counters::default();
    for seed in 0..SEEDS {
        let outcome = run(seed, &options);
        assert!(
            outcome.violations.is_empty(),
            "--restores --seed {seed}: {:?}",
            outcome.violations
        );
        sum.add(&outcome.counters);
    }
    let happened = [sum.old_copies, sum.rotated, sum.principals_disabled, sum.decrypted_elsewhere];
    assert!(happened.iter().all(|count| *count > SEEDS), "{sum:?}");
    assert!(sum.objects > SEEDS && sum.objects_opened > SEEDS, "{sum:?}");
    assert_eq!(run(7, &options), run(7, &options));
}

#[test]
fn every_ciphertext_decrypts_after_a_restore_from_a_continuous_backup() {
    let options = Options { backups: true, ..Options::default() };
    let mut sum = Counters::default();
    for seed in 0..SEEDS / 2 {
        let outcome = run(seed, &options);
        assert!(outcome.violations.is_empty(), "--backups --seed {seed}: {:?}", outcome.violations);
        sum.add(&outcome.counters);
    }
    assert!(sum.rotated > SEEDS && sum.decrypted_elsewhere > SEEDS, "{sum:?}");
    assert!(sum.objects > SEEDS && sum.objects_opened > SEEDS, "{sum:?}");
    assert_eq!(run(7, &options), run(7, &options));
}

#[test]
fn a_store_keeps_the_keys_and_revocations_of_all_its_histories() {
    let options = Options { histories: true, ..Options::default() };
    let mut sum = Counters::default();
    // In the last seed, a store with an unmerged end is empty for a moment.
    for seed in (0..SEEDS / 2).chain([9_400_000]) {
        let outcome = run(seed, &options);
        assert!(
            outcome.violations.is_empty(),
            "--histories --seed {seed}: {:?}",
            outcome.violations
        );
        sum.add(&outcome.counters);
    }
    let happened = [sum.old_copies, sum.rotated, sum.principals_disabled, sum.decrypted_elsewhere];
    assert!(happened.iter().all(|count| *count > SEEDS / 2), "{sum:?}");
    assert!(sum.objects > SEEDS && sum.objects_opened > SEEDS, "{sum:?}");
    assert_eq!(run(7, &options), run(7, &options));
}
