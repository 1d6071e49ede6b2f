//! The few runs that `make test` has time for without optimisation. The other modules have sweeps.

use crate::{Options, Scene, run};

fn assert_holds(seed: u64, options: &Options) {
    let outcome = run(seed, options);
    let replay = crate::cli::replay(seed, options, None);
    assert!(outcome.violations.is_empty(), "replay: {replay}\n{:#?}", outcome.violations);
    assert!(outcome.counters.calls > 0, "no call was made: {replay}");
}

#[test]
fn one_region_keeps_its_promises_under_faults() {
    (0..3).for_each(|seed| assert_holds(seed, &Options::default()));
}

#[test]
fn revoked_access_stays_revoked() {
    assert_holds(0, &Options { access: true, ..Options::default() });
}

#[test]
fn a_held_call_does_not_outlive_its_lease() {
    assert_holds(0, &Options { scene: Some(Scene::HeldCall), ..Options::default() });
}
