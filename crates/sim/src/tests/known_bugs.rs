//! Proof that the simulator finds bugs. Each known bug must violate the expected invariant within a
//! few seeds (docs/simulation.md, "Known bugs"). `make test-sim` runs this test.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::sabotage::{Bug, select};
use parking_lot::Mutex;

use crate::{Options, Scene, run, shrink};

const THREADS: usize = 2;
/// A change of the code can move a bug to other seeds. To find them, set this environment variable to
/// the number of further seeds to try. The test prints the seed of each bug.
const EXTRA_SEEDS: &str = "KEYWARD_EXTRA_SEEDS";
/// Set this environment variable to names of bugs, separated by commas, to look only for these.
const ONLY: &str = "KEYWARD_ONLY_BUGS";
/// The minimum number of bugs that must be found.
const FOUND_MIN: usize = 20;

/// A known bug, and the invariant that it must violate. One of `count` seeds, starting with `from`,
/// must find the bug.
struct Case {
    bug: Bug,
    from: u64,
    count: u64,
    /// The beginning of the violation: the name of the invariant.
    violation: &'static str,
    /// Whether the bug needs several Regions.
    regions: bool,
    /// Whether the bug needs callers whose access is revoked.
    access: bool,
    /// How long faults are injected, if the seed does not decide it.
    faults: Option<Duration>,
    /// The scene that the bug needs.
    scene: Option<Scene>,
}

const fn case(bug: Bug, from: u64, count: u64, violation: &'static str) -> Case {
    Case { bug, from, count, violation, regions: false, access: false, faults: None, scene: None }
}

const fn regions(bug: Bug, from: u64, count: u64, violation: &'static str) -> Case {
    Case { regions: true, ..case(bug, from, count, violation) }
}

const fn access(bug: Bug, violation: &'static str) -> Case {
    Case { access: true, faults: Some(Duration::from_secs(2)), ..case(bug, 0, 4, violation) }
}

const fn staged(bug: Bug, scene: Scene, count: u64, violation: &'static str) -> Case {
    Case { scene: Some(scene), ..case(bug, 0, count, violation) }
}

impl Case {
    fn options(&self) -> Options {
        Options {
            regions: self.regions,
            access: self.access,
            faults: self.faults,
            scene: self.scene,
            ..Options::default()
        }
    }
}

/// The bugs that must be found. The seeds of a rare bug start shortly before one that finds it.
const FOUND: &[Case] = &[
    case(Bug::NoFenceInGrant, 12, 8, "STALE"),
    case(Bug::LongSelfLease, 22, 8, "STALE"),
    case(Bug::PipelinedAppends, 13, 8, "STALE"),
    case(Bug::FenceNotAwaited, 0, 4, "STALE"),
    case(Bug::GrantBeforeOwnEntry, 16, 8, "STALE"),
    case(Bug::LeaderRestore, 34, 8, "REGION TIME went backwards"),
    case(Bug::NoFence, 0, 4, "STALE"),
    case(Bug::FenceHoldersOnly, 0, 8, "STALE"),
    case(Bug::NoElectionWait, 4, 8, "STALE"),
    case(Bug::LearnerGrantedEarly, 79, 8, "STALE"),
    case(Bug::RemovedNodeForgotten, 127, 8, "STALE"),
    case(Bug::KeepLeaseAsLeader, 112, 8, "STALE"),
    case(Bug::TransferLikeElection, 2, 8, "STALE"),
    case(Bug::RotationInOneStep, 0, 8, "AN UNEXPECTED ERROR"),
    case(Bug::AppliedOutsideBatch, 0, 8, "REGION TIME went backwards"),
    case(Bug::SnapshotWithoutTombstones, 30, 8, "RESURRECTION"),
    case(Bug::RetryAppliesTwice, 30, 4, "an unexpected error of Create"),
    case(Bug::AcknowledgedUnsynced, 0, 4, "A SECOND VOTE"),
    case(Bug::DiskCounterIgnored, 16, 8, "A STALE DISK IS ACCEPTED"),
    case(Bug::LatestClock, 0, 4, "REGION TIME ran ahead"),
    case(Bug::ServesBeforeTime, 56, 8, "AN UNEXPECTED ERROR"),
    case(Bug::DeletionByOneClock, 0, 8, "REGION TIME ran ahead"),
    case(Bug::LogNotScrubbed, 0, 6, "NOT PURGED"),
    case(Bug::StateNotPurged, 0, 6, "NOT PURGED"),
    case(Bug::RestartedBucketFull, 0, 8, "MORE THAN THE QUOTA"),
    case(Bug::AuditAfterResponse, 0, 4, "A RESPONSE WITHOUT ITS RECORD"),
    case(Bug::UnsyncedAuditHead, 0, 4, "A COMMITTED AUDIT HEAD IS NOT ON DISK"),
    case(Bug::StreamMixesResponses, 4, 8, "WRONG PLAINTEXT"),
    case(Bug::UnreachableLeader, 4, 4, "A HEALTHY MAJORITY DOES NOT SERVE"),
    case(Bug::StopsLikeACrash, 0, 64, "A PLANNED STOP DISRUPTS SERVICE"),
    case(Bug::ReleaseBeforeDrain, 0, 64, "A PLANNED STOP FAILS CALLS"),
    case(Bug::MajorityNotChecked, 8, 8, "A HEALTHY MAJORITY DOES NOT SERVE"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (KeyPolicy)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (IamPolicy)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (Grant)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (Session)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (AccessKey)"),
    staged(Bug::LeaseFromResponse, Scene::LateGrant, 8, "STALE"),
    staged(Bug::GrantBesideFence, Scene::EarlyRequest, 8, "STALE"),
    staged(Bug::NoQuorumBound, Scene::MinorityFollower, 8, "STALE"),
    staged(Bug::DifferentTimers, Scene::MinorityFollower, 8, "STALE"),
    staged(Bug::NoPings, Scene::SlowDisk, 4, "A SLOW DISK STOPS THE LEADER"),
    staged(Bug::FenceBeforeVote, Scene::EarlyFence, 8, "STALE"),
    staged(Bug::WaitsForLostLeader, Scene::LostLeader, 4, "A CHANGE WAITS FOR A LOST LEADER"),
    staged(Bug::VoteAfterRestart, Scene::RestartedVoter, 4, "STALE"),
    staged(Bug::NoWaitForFollowedLeader, Scene::MissedLeader, 32, "STALE"),
    staged(Bug::LeavingNodeGranted, Scene::HalfRemoved, 16, "STALE"),
    staged(Bug::UncommittedRemovalCounts, Scene::UncommittedRemoval, 4, "A REMOVED NODE SERVES"),
    staged(Bug::UnverifiedDiskCounts, Scene::StaleDisk, 4, "A STALE DISK IS ACCEPTED"),
    staged(Bug::SharesRaisedFirst, Scene::UnreachableHolder, 4, "MORE THAN THE QUOTA"),
    regions(Bug::DeletionNotReported, 0, 4, "REGIONS DIFFER"),
    regions(Bug::DeclinedOfferNotReported, 4, 4, "REGIONS DIFFER"),
    regions(Bug::PageSkips, 0, 4, "REGIONS DIFFER"),
    regions(Bug::FollowerServesPulls, 158, 4, "REGIONS DIFFER"),
    regions(Bug::CursorOverHistories, 16, 8, "REGIONS DIFFER"),
    regions(Bug::EarlyAcknowledgement, 0, 8, "A MATERIAL ENCRYPTS TOO EARLY"),
    regions(Bug::OldEpochAccepted, 38, 4, "REGIONS DIFFER"),
    regions(Bug::LastEpochOnly, 614, 4, "A LOST CHANGE IS NOT REPORTED"),
    regions(Bug::SupersededMaterialDropped, 0, 4, "REGIONS DIFFER"),
    regions(Bug::TokensMixedUp, 0, 4, "A CIPHERTEXT DOES NOT DECRYPT"),
    regions(Bug::RotationBeforeReplicas, 0, 4, "A MATERIAL ENCRYPTS TOO EARLY"),
    regions(Bug::RotationIgnoresUnreachable, 0, 4, "A MATERIAL ENCRYPTS TOO EARLY"),
    regions(Bug::AnyUpdateEnablesPrincipal, 26, 4, "A DISABLED CALLER IS ADMITTED"),
    regions(Bug::DisabledPrincipalNotReported, 4, 4, "REGIONS DIFFER"),
];

/// Bugs that violate no promise of Keyward, and the reason.
const NOT_FOUND: &[(Bug, &str)] = &[
    (Bug::NoLeaseRecheck, "the delayed call started before the change was acknowledged"),
    (
        Bug::PingForgotten,
        "an append that waits for a disk is sent again, and openraft remembers it",
    ),
    // `TransferLikeElection` combines both of these, and is found.
    (Bug::NoWaitAfterTransfer, "the last leader's self-lease expires before the message leaves"),
    (
        Bug::SelfLeaseDuringTransfer,
        "the next leader waits until every self-lease has expired, the last leader's included",
    ),
];

/// Returns the lowest seed that found the bug. If none did, returns the violations of other
/// invariants.
fn find(case: &Case) -> Result<u64, String> {
    let extra = std::env::var(EXTRA_SEEDS).map_or(0, |count| count.parse().expect("a number"));
    let (next, to) = (AtomicU64::new(case.from), case.from + case.count + extra);
    let (found, other) = (AtomicU64::new(u64::MAX), Mutex::new(String::new()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= to || found.load(Ordering::Relaxed) != u64::MAX {
                        return;
                    }
                    for violation in run(seed, &case.options()).violations {
                        if violation.starts_with(case.violation) {
                            found.fetch_min(seed, Ordering::Relaxed);
                        } else {
                            *other.lock() += &format!("\n  seed {seed}: {violation}");
                        }
                    }
                }
            });
        }
    });
    match found.into_inner() {
        u64::MAX => Err(other.into_inner()),
        seed => Ok(seed),
    }
}

#[test]
#[ignore = "needs a process of its own, because a bug applies to all threads: `make test-sim`"]
fn every_known_bug_is_found() {
    let mut wrong = String::new();
    for case in FOUND {
        let name = case.bug.name();
        if std::env::var(ONLY).is_ok_and(|only| only.split(',').all(|wanted| wanted != name)) {
            continue;
        }
        select(Some(case.bug));
        let found = find(case);
        select(None);
        match found {
            Err(other) => {
                let to = case.from + case.count;
                wrong +=
                    &format!("\n{name}: no '{}' in {}..{to}{other}", case.violation, case.from);
            }
            // The seed must find the bug, and nothing else.
            Ok(seed) => {
                println!("{name}: seed {seed}");
                let violations = run(seed, &case.options()).violations;
                if !violations.is_empty() {
                    wrong += &format!("\nseed {seed} without {name}: {violations:?}");
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    // The selected bug applies to the whole process, so this cannot be a separate test.
    a_failure_is_shrunk();
}

/// Checks that a shrunken failure violates the same invariant when it is repeated, with fewer
/// faults.
fn a_failure_is_shrunk() {
    select(Some(Bug::NoFence));
    let options = Options { faults: Some(Duration::from_secs(8)), ..Options::default() };
    let all = run(0, &options);
    let shrunken = shrink(0, &options, |_, _| {}).expect("a failure");
    let again = run(0, &Options { without: shrunken.without.clone(), ..options.clone() });
    select(None);
    assert_eq!(again, shrunken.outcome);
    assert!(again.violations.iter().any(|violation| violation.starts_with("STALE")));
    assert!(again.faults.len() < all.faults.len(), "{:?}", again.faults);
    assert!(again.faults.iter().all(|fault| !shrunken.without.0.contains(&fault.kind)));
    assert!(shrink(0, &options, |_, _| {}).is_none(), "a run without the bug cannot be shrunk");
}

#[test]
fn every_known_bug_is_in_one_table() {
    let found = FOUND.chunk_by(|a, b| a.bug == b.bug).map(|cases| cases[0].bug);
    let all = found.chain(NOT_FOUND.iter().map(|(bug, _)| *bug));
    let mut missing = Bug::ALL.to_vec();
    for bug in all {
        let position = missing.iter().position(|known| *known == bug);
        missing.remove(position.unwrap_or_else(|| panic!("{} is listed twice", bug.name())));
    }
    assert!(missing.is_empty(), "{missing:?}");
    assert!(FOUND.len() >= FOUND_MIN);
    assert!(NOT_FOUND.iter().all(|(_, why)| !why.is_empty()));
}
