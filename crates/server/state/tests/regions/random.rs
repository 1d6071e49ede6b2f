//! Random steps in three Regions: whatever happens, the Regions converge.

use keyward_state::Command;
use proptest::prelude::*;

use super::{MultiRegionTest, arn, key};

#[derive(Clone, Debug)]
enum Step {
    Create(usize, u8),
    Replicate(usize, u8, usize),
    OfferPrimary(usize, u8, usize),
    Rotate(usize, u8),
    Activate(u8),
    Period(usize, u8, bool),
    Disable(usize, u8, bool),
    Delete(usize, u8),
    Cancel(usize, u8),
    Promote(usize, usize),
    Principal(usize, u8),
    Certificate(usize, u8),
    Revoke(usize, u8, u8),
    DisablePrincipal(usize, u8, bool),
    Trust(usize, u8, bool),
    Pull(usize, usize, usize),
    Settle,
}

fn step() -> impl Strategy<Value = Step> {
    let r = 0usize..3;
    let k = 0u8..3;
    prop_oneof![
        2 => (r.clone(), k.clone()).prop_map(|(r, k)| Step::Create(r, k)),
        4 => (r.clone(), k.clone(), r.clone()).prop_map(|(r, k, t)| Step::Replicate(r, k, t)),
        2 => (r.clone(), k.clone(), r.clone()).prop_map(|(r, k, t)| Step::OfferPrimary(r, k, t)),
        3 => (r.clone(), k.clone()).prop_map(|(r, k)| Step::Rotate(r, k)),
        3 => k.clone().prop_map(Step::Activate),
        2 => (r.clone(), k.clone(), any::<bool>()).prop_map(|(r, k, on)| Step::Period(r, k, on)),
        1 => (r.clone(), k.clone(), any::<bool>()).prop_map(|(r, k, on)| Step::Disable(r, k, on)),
        2 => (r.clone(), k.clone()).prop_map(|(r, k)| Step::Delete(r, k)),
        1 => (r.clone(), k.clone()).prop_map(|(r, k)| Step::Cancel(r, k)),
        1 => (r.clone(), r.clone()).prop_map(|(r, l)| Step::Promote(r, l)),
        1 => (r.clone(), k.clone()).prop_map(|(r, n)| Step::Principal(r, n)),
        1 => (r.clone(), k.clone()).prop_map(|(r, n)| Step::Certificate(r, n)),
        1 => (r.clone(), k.clone(), any::<u8>()).prop_map(|(r, n, c)| Step::Revoke(r, n, c)),
        2 => (r.clone(), k.clone(), any::<bool>())
            .prop_map(|(r, n, off)| Step::DisablePrincipal(r, n, off)),
        1 => (r.clone(), k, any::<bool>()).prop_map(|(r, n, on)| Step::Trust(r, n, on)),
        12 => (r.clone(), r, 1usize..3).prop_map(|(t, f, n)| Step::Pull(t, f, n)),
        1 => Just(Step::Settle),
    ]
}

/// Gives each Region a key, and one Region a second replica of it. Random steps rarely get that far.
const OPENING: [Step; 7] = [
    Step::Create(0, 0),
    Step::Replicate(0, 0, 1),
    Step::Replicate(0, 0, 2),
    Step::Settle,
    Step::Delete(1, 0),
    Step::Settle,
    Step::Replicate(0, 0, 1),
];

impl MultiRegionTest {
    fn run(&mut self, step: &Step) {
        match *step {
            // Only one Region creates a key of each id.
            Step::Create(at, number) => {
                let known = self.regions.iter().any(|region| {
                    region.key(number).is_some()
                        || region.state.multi_region(&key(number)).is_some()
                });
                if !known {
                    self.regions[at].create(number).expect("created");
                }
            }
            Step::Replicate(at, number, to) => drop(self.regions[at].replicate(number, to)),
            Step::OfferPrimary(at, number, to) => drop(self.regions[at].offer(number, to)),
            Step::Rotate(at, number) => drop(self.regions[at].introduce(number)),
            Step::Activate(number) => drop(self.activate(number)),
            Step::Period(at, number, on) => {
                let key = key(number);
                drop(self.regions[at].run(if on {
                    Command::EnableRotation { key, period_days: 90 + u32::from(number) }
                } else {
                    Command::DisableRotation { key }
                }));
            }
            Step::Disable(at, number, enabled) => {
                drop(self.regions[at].run(Command::SetEnabled { key: key(number), enabled }));
            }
            Step::Delete(at, number) => {
                let generation = self.generation(at, number);
                self.regions[at].delete(number);
                self.record_deletion(at, number, generation);
            }
            Step::Cancel(at, number) => {
                drop(self.regions[at].run(Command::CancelDeletion { key: key(number) }));
            }
            Step::Promote(at, lost) if at != lost => {
                self.regions[at].promote(lost);
            }
            Step::Promote(..) => {}
            Step::Principal(at, number) => drop(self.regions[at].create_principal(number)),
            Step::Certificate(at, number) => {
                let serial = self.regions[at].issue_certificate(number);
                self.certificates.extend(serial.map(|serial| (at, number, serial)));
            }
            Step::Revoke(at, number, which) => {
                let theirs: Vec<_> =
                    self.certificates.iter().filter(|one| one.1 == number).cloned().collect();
                if theirs.is_empty() {
                    return;
                }
                let (home, _, serial) = theirs[usize::from(which) % theirs.len()].clone();
                let revoke =
                    Command::RevokeCertificate { arn: arn(number), serial: serial.clone() };
                if self.regions[at].run(revoke).is_ok() {
                    self.revoked.insert((home, number, serial));
                }
            }
            Step::DisablePrincipal(at, number, disabled) => {
                let arn = arn(number);
                drop(self.regions[at].run(Command::SetPrincipalDisabled { arn, disabled }));
            }
            Step::Trust(at, number, added) => drop(self.regions[at].set_authority(number, added)),
            Step::Pull(to, from, limit) => drop(self.pull(to, from, limit)),
            Step::Settle => self.settle(),
        }
        self.check_invariants();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, ..ProptestConfig::default() })]

    #[test]
    fn regions_converge_and_no_deleted_key_comes_back(
        opening in 0..=OPENING.len(),
        steps in prop::collection::vec(step(), 1..60),
        is_finalized: bool,
    ) {
        let mut test = MultiRegionTest::new();
        if is_finalized {
            test.finalize();
        }
        for step in OPENING[..opening].iter().chain(&steps) {
            test.run(step);
        }
        test.settle();
        test.check_agreement();
        for number in (0..3).filter(|_| is_finalized) {
            let mut currents: Vec<_> = test.regions.iter().filter_map(|it| it.current(number)).collect();
            currents.dedup();
            prop_assert!(currents.len() <= 1, "key {number} encrypts with {currents:?}");
        }
    }
}
