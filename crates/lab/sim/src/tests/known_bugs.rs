//! Proof that the simulator finds bugs. Each known bug must violate the expected invariant
//! (docs/internals/simulation.md, "Known bugs"). `make test-long` runs this test.
//!
//! Any change of the code gives every seed another run. So no case names a seed: the search starts
//! at seed 0, and a bug that random faults rarely find has a scene.

use std::collections::BTreeSet;
use std::time::Duration;

use keyward_env::sabotage::{Bug, select};

use crate::cli::replay;
use crate::regions::RegionsScene;
use crate::{Options, Scene, run, shrink};

/// How many seeds are tried. The search stops at the first hit. It misses a bug that one seed in
/// ten finds less than once in 30,000 times.
const SEEDS_MAX: u64 = 100;
/// Set this environment variable to names of bugs, separated by commas, to look only for these.
const ONLY: &str = "KEYWARD_ONLY_BUGS";
/// The minimum number of bugs that must be found.
const FOUND_MIN: usize = 20;

/// A known bug, the invariant that it must violate, and the kind of run that finds it.
struct Case {
    bug: Bug,
    /// The beginning of the violation: the name of the invariant.
    violation: &'static str,
    /// Whether the bug needs several Regions.
    regions: bool,
    /// Whether the bug needs callers whose access is revoked.
    access: bool,
    /// Whether the bug needs workloads with web identities.
    web_identity: bool,
    /// Whether the bug needs nodes of mixed versions.
    upgrade: bool,
    /// Whether the bug needs peers that found a Region.
    founding: bool,
    splits: bool,
    /// Whether the bug needs an operator who returns Regions to older state.
    restores: bool,
    /// Whether the bug needs a continuous backup.
    backups: bool,
    /// Whether the bug needs a store with several histories.
    histories: bool,
    /// How long faults are injected, if the seed does not decide it.
    faults: Option<Duration>,
    /// The scene that the bug needs.
    scene: Option<Scene>,
}

const fn case(bug: Bug, violation: &'static str) -> Case {
    Case {
        bug,
        violation,
        regions: false,
        access: false,
        web_identity: false,
        upgrade: false,
        founding: false,
        splits: false,
        restores: false,
        backups: false,
        histories: false,
        faults: None,
        scene: None,
    }
}

const fn regions(bug: Bug, violation: &'static str) -> Case {
    Case { regions: true, ..case(bug, violation) }
}

const fn derived(bug: Bug, violation: &'static str) -> Case {
    Case { faults: Some(Duration::from_secs(6)), ..regions(bug, violation) }
}

const fn access(bug: Bug, violation: &'static str) -> Case {
    Case { access: true, faults: Some(Duration::from_secs(2)), ..case(bug, violation) }
}

const fn web_identity(bug: Bug, violation: &'static str) -> Case {
    Case { web_identity: true, faults: Some(Duration::from_secs(3)), ..case(bug, violation) }
}

const fn upgrade(bug: Bug, violation: &'static str) -> Case {
    Case { upgrade: true, faults: Some(Duration::from_secs(6)), ..case(bug, violation) }
}

const fn splits(bug: Bug, violation: &'static str) -> Case {
    Case { splits: true, ..case(bug, violation) }
}

const fn founding(bug: Bug, violation: &'static str) -> Case {
    Case { founding: true, ..case(bug, violation) }
}

const fn restores(bug: Bug, violation: &'static str) -> Case {
    Case { restores: true, ..case(bug, violation) }
}

const fn histories(bug: Bug, violation: &'static str) -> Case {
    Case { histories: true, ..case(bug, violation) }
}

const fn staged(bug: Bug, scene: Scene, violation: &'static str) -> Case {
    Case { scene: Some(scene), ..case(bug, violation) }
}

const fn between(bug: Bug, scene: RegionsScene, violation: &'static str) -> Case {
    staged(bug, Scene::Regions(scene), violation)
}

impl Case {
    fn options(&self) -> Options {
        Options {
            regions: self.regions,
            access: self.access,
            web_identity: self.web_identity,
            upgrade: self.upgrade,
            founding: self.founding,
            splits: self.splits,
            restores: self.restores,
            backups: self.backups,
            histories: self.histories,
            faults: self.faults,
            scene: self.scene,
            ..Options::default()
        }
    }
}

/// The bugs that must be found.
const FOUND: &[Case] = &[
    splits(Bug::MaskErasedEarly, "LOCKED FOR GOOD"),
    splits(Bug::LatePadIsHeld, "LOCKED FOR GOOD"),
    splits(Bug::ErasedSplitReturns, "A SPLIT OUTLIVES A REMOVAL"),
    founding(Bug::FoundingByMajority, "A FOUNDING WITHOUT EVERY PEER"),
    founding(Bug::PromiseNotSaved, "NO WHOLE REGION"),
    founding(Bug::SecretAdmitsAnyKey, "THE SECRET ADMITTED"),
    founding(Bug::MemberAnswersAsEmpty, "A SECOND REGION"),
    case(Bug::FenceNotAwaited, "STALE"),
    case(Bug::NoFence, "STALE"),
    case(Bug::FenceHoldersOnly, "STALE"),
    case(Bug::RotationInOneStep, "AN UNEXPECTED ERROR"),
    case(Bug::AppliedOutsideBatch, "REGION TIME went backwards"),
    case(Bug::AcknowledgedUnsynced, "A SECOND VOTE"),
    case(Bug::LatestClock, "REGION TIME ran ahead"),
    case(Bug::RestartedBucketFull, "MORE THAN THE QUOTA"),
    case(Bug::AuditAfterResponse, "A RESPONSE WITHOUT ITS RECORD"),
    case(Bug::UnsyncedAuditHead, "A COMMITTED AUDIT HEAD IS NOT ON DISK"),
    case(Bug::StreamMixesResponses, "WRONG PLAINTEXT"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (KeyPolicy)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (IamPolicy)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (Grant)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (Session)"),
    access(Bug::AccessNotFenced, "REVOKED ACCESS WORKS (AccessKey)"),
    web_identity(Bug::AccessNotFenced, "A SESSION OUTLIVES ITS PROVIDER"),
    web_identity(Bug::ProviderKnownByArn, "A SESSION OUTLIVES ITS PROVIDER"),
    upgrade(Bug::NewFormatBeforeFinalizing, "A NEW FORMAT BEFORE FINALIZING"),
    staged(Bug::NoFenceInGrant, Scene::EarlyRequest, "STALE"),
    staged(Bug::LongSelfLease, Scene::LateAcknowledgement, "STALE"),
    staged(Bug::PipelinedAppends, Scene::LateAcknowledgement, "STALE"),
    staged(Bug::GrantBeforeOwnEntry, Scene::EarlyRequest, "STALE"),
    staged(Bug::NoElectionWait, Scene::MinorityFollower, "STALE"),
    staged(Bug::LearnerGrantedEarly, Scene::UncommittedLearner, "STALE"),
    staged(Bug::RemovedNodeForgotten, Scene::IsolatedRemoval, "STALE"),
    staged(Bug::KeepLeaseAsLeader, Scene::BriefLeader, "STALE"),
    staged(Bug::TransferLikeElection, Scene::UnansweredTransfer, "STALE"),
    staged(Bug::TransferForgetsLeader, Scene::LateTransferVote, "STALE"),
    staged(Bug::DeletionByOneClock, Scene::MissedDeletion, "REGION TIME ran ahead"),
    staged(Bug::LogNotScrubbed, Scene::MissedDeletion, "NOT PURGED"),
    staged(Bug::StateNotPurged, Scene::MissedDeletion, "NOT PURGED"),
    staged(Bug::SnapshotWithoutTombstones, Scene::MissedDeletion, "RESURRECTION"),
    staged(Bug::RetryAppliesTwice, Scene::UnsyncedLeader, "an unexpected error of Create"),
    staged(Bug::InvocationIdIgnored, Scene::RetriedChanges, "A RETRY CHANGES MORE"),
    staged(Bug::RetryNotFenced, Scene::RetriedChanges, "A RETRY IS NOT FENCED"),
    staged(Bug::DiskCounterIgnored, Scene::StaleDisk, "A STALE DISK IS ACCEPTED"),
    staged(Bug::ServesBeforeTime, Scene::LeaderWithoutTime, "AN UNEXPECTED ERROR"),
    staged(Bug::UnreachableLeader, Scene::UnreachableLeader, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::DeposedLeaderCounts, Scene::DeafLeader, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::IsolatedLeaderCounts, Scene::MuteLeader, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::LogOfferedOnlyAtStart, Scene::MuteLeader, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::StopsLikeACrash, Scene::PlannedStops, "A PLANNED STOP DISRUPTS SERVICE"),
    staged(Bug::ReleaseBeforeDrain, Scene::PlannedStops, "A PLANNED STOP FAILS CALLS"),
    staged(
        Bug::MajorityNotChecked,
        Scene::RemovalWithoutMajority,
        "A HEALTHY MAJORITY DOES NOT SERVE",
    ),
    staged(Bug::LogNotFetched, Scene::LongestLog, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::ShorterLogElected, Scene::OnlyCopy, "STALE"),
    staged(Bug::TransferToWrongClock, Scene::StopsWithWrongClock, "A PLANNED STOP DISRUPTS"),
    staged(Bug::ClockJudgedByMinority, Scene::StopsWithWrongClock, "A PLANNED STOP DISRUPTS"),
    staged(Bug::ClockTransferToSilent, Scene::SilentSuccessor, "A HEALTHY MAJORITY DOES NOT SERVE"),
    staged(Bug::StopIgnoresTransfer, Scene::StopDuringTransfer, "A PLANNED STOP DISRUPTS"),
    staged(Bug::LeaseFromResponse, Scene::LateGrant, "STALE"),
    staged(Bug::NoLeaseRecheck, Scene::HeldCall, "A HELD CALL OUTLIVES ITS LEASE"),
    staged(Bug::LeaseMeansHealthy, Scene::LastingFault, "THE CHECK SAYS HEALTHY"),
    staged(Bug::GrantBesideFence, Scene::EarlyRequest, "STALE"),
    staged(Bug::NoQuorumBound, Scene::MinorityFollower, "STALE"),
    staged(Bug::DifferentTimers, Scene::MinorityFollower, "STALE"),
    staged(Bug::FenceBeforeVote, Scene::EarlyFence, "STALE"),
    staged(Bug::UnlimitedAppends, Scene::SlowLink, "NO PROGRESS ON A SLOW LINK"),
    staged(Bug::WaitsForLostLeader, Scene::LostLeader, "A CHANGE WAITS FOR A LOST LEADER"),
    staged(Bug::NoWaitForFollowedLeader, Scene::MissedLeader, "STALE"),
    staged(Bug::UncommittedRemovalCounts, Scene::UncommittedRemoval, "A REMOVED NODE SERVES"),
    staged(Bug::ReplacedMembershipKept, Scene::ReplacedRemoval, "NO RECOVERY"),
    staged(Bug::EndedInvitationAdmits, Scene::EndedInvitation, "A MEMBERSHIP CHANGE HANGS"),
    staged(Bug::UnverifiedDiskCounts, Scene::StaleDisk, "A STALE DISK IS ACCEPTED"),
    staged(Bug::SharesRaisedFirst, Scene::UnreachableHolder, "MORE THAN THE QUOTA"),
    staged(Bug::WaitsForRemovedLearner, Scene::RemovedLearner, "A MEMBERSHIP CHANGE HANGS"),
    staged(Bug::DeadLeaderThrottles, Scene::MinuteWithoutLeader, "THROTTLED BELOW THE QUOTA"),
    staged(Bug::WindowByOwnClock, Scene::WindowWithoutTime, "MORE THAN THE QUOTA"),
    staged(Bug::FormerLeaderNotAsked, Scene::SecondElection, "LESS THAN THE QUOTA"),
    staged(Bug::LapsedTokensReturned, Scene::LapsedShare, "MORE THAN THE QUOTA"),
    staged(Bug::SmallQuotaInAdvance, Scene::BelowQuota, "THROTTLED BELOW THE QUOTA"),
    staged(Bug::ThrottlesWithoutAsking, Scene::BelowQuota, "THROTTLED BELOW THE QUOTA"),
    staged(Bug::SignatureNotVerified, Scene::FaultyStores, "AN INVALID SIGNATURE"),
    staged(Bug::UnboundedStoreCalls, Scene::FaultyStores, "TOO MANY CALLS IN FLIGHT"),
    staged(Bug::LoginWithoutClaim, Scene::StoreLogins, "A WRONG PIN IS TRIED AGAIN"),
    derived(Bug::ChainCheckedAtEndsOnly, "DERIVED ACCESS OUTLIVES ITS SOURCE (MiddleRole)"),
    derived(Bug::RenewalOutlivesSource, "DERIVED ACCESS OUTLIVES ITS SOURCE (FirstCertificate)"),
    restores(Bug::OldTimerDestroys, "A KEY IS LOST"),
    restores(Bug::LostKeyReturnsOpen, "A DENIED CALLER DECRYPTS"),
    restores(Bug::FeedIndexesReused, "REGIONS DIFFER"),
    restores(Bug::RotationUndone, "A ROTATION IS UNDONE"),
    restores(Bug::LostRowsKept, "REGIONS DIFFER"),
    restores(Bug::CopyExcludesOriginal, "A COPY DESTROYS ITS ORIGINAL"),
    restores(Bug::LaterMaterialIgnored, "A KEY IS LOST"),
    restores(Bug::CopyConfirmsMaterial, "A MATERIAL ENCRYPTS TOO EARLY"),
    restores(Bug::LostRestrictionOverwritten, "A DENIED CALLER IS ADMITTED"),
    Case { backups: true, ..case(Bug::UsedBeforeStored, "USED BEFORE IT WAS STORED") },
    Case { backups: true, ..case(Bug::ReturnedBeforeStored, "RETURNED BEFORE IT WAS STORED") },
    restores(Bug::ObjectsNotFetched, "REGIONS DIFFER"),
    histories(Bug::MergesInherited, "A DISABLED CALLER IS ADMITTED"),
    histories(Bug::UnmergedEndUnnoticed, "A LOSS IS NOT REPORTED"),
    histories(Bug::OnlyNewestEnd, "A KEY IS LOST"),
    histories(Bug::EmptyStoreAccepted, "A KEY IS USED"),
    regions(Bug::DeletionNotReported, "REGIONS DIFFER"),
    regions(Bug::PageSkips, "REGIONS DIFFER"),
    regions(Bug::EarlyAcknowledgement, "A MATERIAL ENCRYPTS TOO EARLY"),
    regions(Bug::TokensMixedUp, "A CIPHERTEXT DOES NOT DECRYPT"),
    regions(Bug::RotationBeforeReplicas, "A MATERIAL ENCRYPTS TOO EARLY"),
    regions(Bug::RotationIgnoresUnreachable, "A MATERIAL ENCRYPTS TOO EARLY"),
    between(Bug::DeclinedOfferNotReported, RegionsScene::DeclinedOffer, "REGIONS DIFFER"),
    between(Bug::FollowerServesPulls, RegionsScene::FormerLeader, "REGIONS DIFFER"),
    between(Bug::CursorOverHistories, RegionsScene::RestoredRegion, "REGIONS DIFFER"),
    between(Bug::LostTooEarly, RegionsScene::AwaitedMaterial, "A WRONG ERROR"),
    between(
        Bug::RotationIgnoresPromotion,
        RegionsScene::UnknownReplica,
        "A MATERIAL ENCRYPTS TOO EARLY",
    ),
    between(Bug::EarlierDeletionCounts, RegionsScene::SecondReplica, "KEYS KEEP CHANGING"),
    between(Bug::OldEpochAccepted, RegionsScene::LateEpoch, "REGIONS DIFFER"),
    between(Bug::SupersededMaterialDropped, RegionsScene::ReturningPrimary, "REGIONS DIFFER"),
    between(Bug::LastEpochOnly, RegionsScene::ReturningPrimary, "A LOST CHANGE IS NOT REPORTED"),
    between(
        Bug::AnyUpdateEnablesPrincipal,
        RegionsScene::LateEnabling,
        "A DISABLED CALLER IS ADMITTED",
    ),
    between(Bug::DisabledPrincipalNotReported, RegionsScene::LateEnabling, "REGIONS DIFFER"),
];

/// Bugs that violate no promise of Keyward, and the reason.
const NOT_FOUND: &[(Bug, &str)] = &[
    (Bug::BreakGlassKeyOutlivesClose, "simulated callers do not use break-glass"),
    (Bug::SealerOpensAlone, "simulated callers do not use break-glass"),
    (Bug::ApprovalIgnoresPublicKey, "no simulated Region has the two-person rule"),
    (Bug::ObtainedCredentialIsAnotherPerson, "no simulated Region has the two-person rule"),
    (
        Bug::PingForgotten,
        "an append that waits for a disk is sent again, and openraft remembers it",
    ),
    (Bug::NoPings, "openraft answers heartbeats without the disk, except in earlier releases"),
    (Bug::VoteAfterRestart, "openraft also waits for one leader lease after a start"),
    (Bug::LeavingNodeGranted, "only an earlier release removes a voter through joint consensus"),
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
    let mut other = String::new();
    for seed in 0..SEEDS_MAX {
        for violation in run(seed, &case.options()).violations {
            if violation.starts_with(case.violation) {
                return Ok(seed);
            }
            other += &format!("\n  seed {seed}: {violation}");
        }
    }
    Err(other)
}

#[test]
#[ignore = "needs a process of its own, because a bug applies to all threads: `make test-sim`"]
fn every_known_bug_is_found() {
    let mut wrong = String::new();
    // Many cases end at the same run, which is repeated without a bug only once.
    let mut checked = BTreeSet::new();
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
                wrong += &format!("\n{name}: no '{}' in 0..{SEEDS_MAX}{other}", case.violation);
            }
            // The seed must find the bug, and nothing else.
            Ok(seed) => {
                let options = case.options();
                println!("{name}: {}", replay(seed, &options, Some(case.bug)));
                let without_bug = replay(seed, &options, None);
                if checked.insert(without_bug.clone()) {
                    let violations = run(seed, &options).violations;
                    if !violations.is_empty() {
                        wrong += &format!("\nreplay: {without_bug}\n  {violations:?}");
                    }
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
