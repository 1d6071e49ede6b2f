//! Known bugs. Each one breaks a rule on purpose, to show that the simulator detects it
//! (`docs/internals/simulation.md`).
//!
//! In a release build, [`on`] is a constant `false`, and the program contains no code of any bug.
//! Builds with debug assertions contain all bugs, so that the simulator shares the build of the
//! other tests. So do builds with the feature `sabotage`.
//!
//! A process selects at most one bug. Only the simulator does that, and a `keyward` binary with the
//! feature, which is unsafe: use it only for the chaos test.

macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $bug:ident $name:literal)+) => {
        /// A known bug, each of which breaks one rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Bug { $($(#[doc = $what])+ $bug,)+ }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)+];

            /// Returns the bug's name, as `keyward-sim --bug` accepts it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$bug => $name,)+ }
            }

            /// Returns what is wrong.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self { $(Self::$bug => concat!($($what),+),)+ }
            }
        }
    };
}

bugs! {
    // Serving leases, by the rules of `docs/decisions/0006-serving-leases.md`. Rule 1: follower
    // leases.
    /// A follower's lease begins when the grant arrives, not when the follower sends the request.
    LeaseFromResponse "lease-from-response"
    /// A leader grants leases of a whole ttl, even if no majority has acknowledged the leader for a
    /// long time.
    NoQuorumBound "no-quorum-bound"
    /// A lease grant contains no fence.
    NoFenceInGrant "no-fence-in-grant"
    /// A leader reads the fence of a grant before it records the grant, outside the lock that
    /// protects fences.
    GrantBesideFence "grant-beside-fence"
    // Rule 2: the leader's self-lease.
    /// After its last quorum acknowledgement a leader serves for a whole ttl, not for the shorter
    /// leader lease.
    LongSelfLease "long-self-lease"
    /// A leader does not ping, so every acknowledgement waits for a follower's disk.
    NoPings "no-pings"
    /// A node that has acknowledged a leader's ping votes for another leader at once.
    PingForgotten "ping-forgotten"
    /// Several appends are in flight, and any acknowledgement counts for the last append sent.
    PipelinedAppends "pipelined-appends"
    // Rule 3: serving.
    /// A node serves calls from a state that has not applied the fence.
    FenceNotAwaited "fence-not-awaited"
    /// A node does not check its lease again before a response leaves.
    NoLeaseRecheck "no-lease-recheck"
    /// The status counts each node that has a lease as healthy.
    LeaseMeansHealthy "lease-means-healthy"
    // Rule 4: the leader's own first entry.
    /// A leader serves and grants leases before its own first entry is committed and applied.
    GrantBeforeOwnEntry "grant-before-own-entry"
    // Rule 5: fences.
    /// A change is acknowledged as soon as it is committed.
    NoFence "no-fence"
    /// A change of a policy, grant, session or access key is acknowledged without a fence.
    AccessNotFenced "access-not-fenced"
    /// A node writes the formats of its binary before the upgrade is finalized.
    NewFormatBeforeFinalizing "new-format-before-finalizing"
    /// A leader sends fences only to nodes with a lease of this term.
    FenceHoldersOnly "fence-holders-only"
    /// A new leader does not wait until leases of earlier terms have ended.
    NoElectionWait "no-election-wait"
    /// A learner gets a lease before its addition is committed.
    LearnerGrantedEarly "learner-granted-early"
    /// A node acknowledges a fence before its vote for the leader that sent the fence is on disk.
    FenceBeforeVote "fence-before-vote"
    /// A node is removed in one step, and is no longer fenced.
    RemovedNodeForgotten "removed-node-forgotten"
    /// A node gets a lease although its removal is in the log, uncommitted.
    LeavingNodeGranted "leaving-node-granted"
    /// A node counts as removed once its removal is in the leader's log, so its root is deleted
    /// even if the removal is lost.
    UncommittedRemovalCounts "uncommitted-removal-counts"
    /// The leases keep an uncommitted membership after a snapshot has replaced its entry.
    ReplacedMembershipKept "replaced-membership-kept"
    // Rule 6: exemption of the last leader.
    /// A node that wins an election keeps its follower lease.
    KeepLeaseAsLeader "keep-lease-as-leader"
    /// A node votes and starts elections right after its start.
    VoteAfterRestart "vote-after-restart"
    /// A leader keeps its self-lease during a leadership transfer.
    SelfLeaseDuringTransfer "self-lease-during-transfer"
    /// A leader elected by a leadership transfer does not wait for the last leader's lease.
    NoWaitAfterTransfer "no-wait-after-transfer"
    /// A leadership transfer is treated like any other election: the old leader keeps its
    /// self-lease, and the new one does not wait for it.
    TransferLikeElection "transfer-like-election"
    /// A new leader exempts the wrong node when it waits for leases to end: the leader that it
    /// followed last, not the author of the last entry.
    NoWaitForFollowedLeader "no-wait-for-followed-leader"
    /// A node that has voted in a leadership transfer no longer knows that it has heard from a leader.
    TransferForgetsLeader "transfer-forgets-leader"
    // Rule 7: timers.
    /// A node starts although its timers differ from the Region's.
    DifferentTimers "different-timers"
    // Rule 8: rotation.
    /// New key material encrypts before every node has it.
    RotationInOneStep "rotation-in-one-step"

    // Elections and membership.
    /// A node that the other nodes cannot connect to is elected, and continues to lead.
    UnreachableLeader "unreachable-leader"
    /// A node that has voted for a later leader reports that it has a leader, because the earlier
    /// one still sends appends. So a restarted node waits for that leader to accept its disk.
    DeposedLeaderCounts "deposed-leader-counts"
    /// A leader that has lost its majority still tells a restarted node to wait for it.
    IsolatedLeaderCounts "isolated-leader-counts"
    /// Only a node that has had no leader since its start offers its log.
    LogOfferedOnlyAtStart "log-offered-only-at-start"
    /// A node whose invitation ends while it is added becomes a member that never gets to vote.
    EndedInvitationAdmits "ended-invitation-admits"
    /// The leader keeps waiting for a learner to catch up, although that node has been removed.
    WaitsForRemovedLearner "waits-for-removed-learner"
    /// The voters change although no majority of the new voters responds.
    MajorityNotChecked "majority-not-checked"
    /// A node that shuts down releases neither leadership nor its lease.
    StopsLikeACrash "stops-like-a-crash"
    /// A node that shuts down gives up its lease before its calls in flight have ended.
    ReleaseBeforeDrain "release-before-drain"
    /// A node that forwarded a change to a leader waits for the response although that leader has
    /// been replaced.
    WaitsForLostLeader "waits-for-lost-leader"
    /// An append can have any size, and must arrive within one heartbeat.
    UnlimitedAppends "unlimited-appends"
    /// Nodes do not fetch a longer log from a node that cannot be elected.
    LogNotFetched "log-not-fetched"
    /// After a start, a node elects a candidate although it knows of a longer log.
    ShorterLogElected "shorter-log-elected"
    /// A leader transfers leadership to a node whose wall clock is wrong.
    TransferToWrongClock "transfer-to-wrong-clock"
    /// A leader with a wrong clock keeps transferring leadership to a voter that does not respond.
    ClockTransferToSilent "clock-transfer-to-silent"
    /// A leader takes its wall clock for wrong although no majority of the clocks agrees.
    ClockJudgedByMinority "clock-judged-by-minority"
    /// A leader that shuts down does not wait for a leadership transfer that has begun already.
    StopIgnoresTransfer "stop-ignores-transfer"

    // The replicated state and the disks.
    /// The last applied index is written before the rows, not together with them.
    AppliedOutsideBatch "applied-outside-batch"
    /// A node that installs a snapshot loses the tombstones.
    SnapshotWithoutTombstones "snapshot-without-tombstones"
    /// Each retry of a change has a new id, so the change may be applied twice.
    RetryAppliesTwice "retry-applies-twice"
    /// A node acknowledges entries and votes before they are synced.
    AcknowledgedUnsynced "acknowledged-unsynced"
    /// No node compares disk counters, so a disk that lost data is not detected.
    DiskCounterIgnored "disk-counter-ignored"
    /// The counter of an unverified disk increases.
    UnverifiedDiskCounts "unverified-disk-counts"

    // Time and deletion.
    /// Region time follows the latest of the voters' clocks, not their median.
    LatestClock "latest-clock"
    /// A node serves before it knows Region time.
    ServesBeforeTime "serves-before-time"
    /// A key is deleted at its date by the leader's own clock.
    DeletionByOneClock "deletion-by-one-clock"
    /// Sealed material of deleted keys stays in the log.
    LogNotScrubbed "log-not-scrubbed"
    /// Sealed material of deleted keys stays in the files of the state.
    StateNotPurged "state-not-purged"

    // Quotas.
    /// A node gets a quota share before the nodes that have to release it have confirmed that.
    SharesRaisedFirst "shares-raised-first"
    /// A node whose lease has ended gives the tokens of its share to the next leader.
    LapsedTokensReturned "lapsed-tokens-returned"
    /// The token bucket of a restarted node is full.
    RestartedBucketFull "restarted-bucket-full"
    /// A node requests more tokens of a small rate than calls wait for, and lets the rest expire.
    SmallQuotaInAdvance "small-quota-in-advance"
    /// A node throttles as soon as its own share is exhausted, although other nodes hold tokens.
    ThrottlesWithoutAsking "throttles-without-asking"
    /// A call that needs tokens is throttled if the leader dies, instead of waiting for the next one.
    DeadLeaderThrottles "dead-leader-throttles"
    /// After a second election, the leader grants no share while the first leader's lease could last.
    FormerLeaderNotAsked "former-leader-not-asked"
    /// A leader that does not know Region time yet begins a quota's window by its own clock.
    WindowByOwnClock "window-by-own-clock"

    // Audit.
    /// A response leaves before its audit record is written.
    AuditAfterResponse "audit-after-response"
    /// A node commits the head of audit records that are not synced.
    UnsyncedAuditHead "unsynced-audit-head"

    // The two-person rule and certificates.
    /// An approval of a certificate does not cover its public key.
    ApprovalIgnoresPublicKey "approval-ignores-public-key"
    /// A credential counts as another person than the one who obtained it.
    ObtainedCredentialIsAnotherPerson "obtained-credential-is-another-person"
    /// A renewal can have any lifetime, and stays valid when its source is revoked.
    RenewalOutlivesSource "renewal-outlives-source"

    // Derived access.
    /// A session is checked against the ends of its chain only, and not against its credentials.
    ChainCheckedAtEndsOnly "chain-checked-at-ends-only"
    /// A session knows its OpenID Connect provider only by ARN, so a recreated one revives it.
    ProviderKnownByArn "provider-known-by-arn"
    /// An access key that break-glass has created stays valid after break-glass has ended.
    BreakGlassKeyOutlivesClose "break-glass-key-outlives-close"
    /// One person opens break-glass: with the shares that they sealed, or as several keepers.
    SealerOpensAlone "sealer-opens-alone"

    // Retries.
    /// A node treats the retry of a change as a new call.
    InvocationIdIgnored "invocation-id-ignored"
    /// A node confirms the change of an earlier attempt before all nodes have it.
    RetryNotFenced "retry-not-fenced"

    // Streams.
    /// The response to a delayed call goes to another call of the same stream.
    StreamMixesResponses "stream-mixes-responses"

    // Regions.
    /// A Region does not tell others where a key was deleted.
    DeletionNotReported "deletion-not-reported"
    /// A Region does not tell others that it declined to become the primary Region.
    DeclinedOfferNotReported "declined-offer-not-reported"
    /// A page of a feed omits the first of several changes, and the cursor skips that change.
    PageSkips "page-skips"
    /// A follower responds to pulls of other Regions. Only the leader may.
    FollowerServesPulls "follower-serves-pulls"
    /// A Region accepts a cursor from before it was recovered or restored.
    CursorOverHistories "cursor-over-histories"
    /// A restored Region calls a material lost before it has caught up with the key's other Regions.
    LostTooEarly "lost-too-early"
    /// A pull reports changes as applied before they are.
    EarlyAcknowledgement "early-acknowledgement"
    /// A Region accepts an update of an earlier epoch as the latest.
    OldEpochAccepted "old-epoch-accepted"
    /// A Region looks for changes that it acknowledged and lost only in the last epoch of a key.
    LastEpochOnly "last-epoch-only"
    /// A Region ignores the key materials in an update that is older than its own copy of the key.
    SupersededMaterialDropped "superseded-material-dropped"
    /// The tokens of materials that arrive together are swapped.
    TokensMixedUp "tokens-mixed-up"
    /// New key material encrypts before other Regions have it.
    RotationBeforeReplicas "rotation-before-replicas"
    /// New key material encrypts before Regions that cannot be reached have it.
    RotationIgnoresUnreachable "rotation-ignores-unreachable"
    /// A primary activates material without reading what the Regions that confirm it have changed.
    RotationIgnoresPromotion "rotation-ignores-promotion"
    /// A Region that has once deleted its replica takes each view for a request to create it again.
    EarlierDeletionCounts "earlier-deletion-counts"
    /// An update from a Region that does not know that a principal is disabled enables the
    /// principal.
    AnyUpdateEnablesPrincipal "any-update-enables-principal"
    /// A Region does not tell others that a principal is disabled.
    DisabledPrincipalNotReported "disabled-principal-not-reported"

    // Returns to older state.
    /// A deletion date destroys its key although it passed while the Region was off, or comes from
    /// before a return to older state.
    OldTimerDestroys "old-timer-destroys"
    /// A key that returns from another Region gets the default policy, and is enabled.
    LostKeyReturnsOpen "lost-key-returns-open"
    /// A Region notices old disks only while its feed is shorter than another Region remembers.
    FeedIndexesReused "feed-indexes-reused"
    /// The higher version of a key decides which material encrypts, even if that was rotated away.
    RotationUndone "rotation-undone"
    /// A Region keeps the rows and grants that their home Region has lost.
    LostRowsKept "lost-rows-kept"
    /// A restored copy excludes a node of the original for good, if that node has no leader.
    CopyExcludesOriginal "copy-excludes-original"
    /// A restore takes no key material from a later source.
    LaterMaterialIgnored "later-material-ignored"
    /// Key material encrypts before a backup job has stored it.
    UsedBeforeStored "used-before-stored"
    /// The creation of an object succeeds before a backup job has stored it.
    ReturnedBeforeStored "returned-before-stored"
    /// A Region never fetches the objects of its replicas.
    ObjectsNotFetched "objects-not-fetched"
    /// A restore takes for merged whatever one of its sources has merged.
    MergesInherited "merges-inherited"
    /// A Region does not report the ends of its store that it lacks.
    UnmergedEndUnnoticed "unmerged-end-unnoticed"
    /// A restore merges only the newest history of its store.
    OnlyNewestEnd "only-newest-end"
    /// A job confirms key material into a store that has lost its backups.
    EmptyStoreAccepted "empty-store-accepted"
    /// A restored copy confirms key material in place of the real Region.
    CopyConfirmsMaterial "copy-confirms-material"
    /// A change of an IAM entity after a return replaces a lost restriction unnoticed.
    LostRestrictionOverwritten "lost-restriction-overwritten"

    // Founding.
    /// A founder needs only a majority of its peers.
    FoundingByMajority "founding-by-majority"
    /// An owner erases its former mask before the holder has the new pad.
    MaskErasedEarly "mask-erased-early"
    /// A holder stores a pad that arrives after its owner has begun another refresh.
    LatePadIsHeld "late-pad-is-held"
    /// A holder takes a pad of a node whose splits it has erased.
    ErasedSplitReturns "erased-split-returns"
    /// A peer promises without writing the promise and its key to its disk.
    PromiseNotSaved "promise-not-saved"
    /// The bootstrap secret admits a key that took no part in the founding.
    SecretAdmitsAnyKey "secret-admits-any-key"
    /// A member that was not the founder answers its peers as if it had no data.
    MemberAnswersAsEmpty "member-answers-as-empty"

    // Custom key stores.
    /// A node returns a token's signature without verifying it.
    SignatureNotVerified "signature-not-verified"
    /// A node logs in to a token without a claim, so several nodes try a wrong PIN.
    LoginWithoutClaim "login-without-claim"
    /// A node admits any number of calls to a store.
    UnboundedStoreCalls "unbounded-store-calls"
}

impl Bug {
    /// Returns the bug that has that name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

/// Returns whether this process has the bug.
#[cfg(not(any(debug_assertions, feature = "sabotage")))]
#[inline(always)]
#[must_use]
pub const fn on(_: Bug) -> bool {
    false
}

// Every release build checks this, and fails to compile if a bug is on or can be selected.
#[cfg(not(any(debug_assertions, feature = "sabotage")))]
const _: () = {
    let mut index = 0;
    while index < Bug::ALL.len() {
        assert!(!on(Bug::ALL[index]));
        index += 1;
    }
};

#[cfg(any(debug_assertions, feature = "sabotage"))]
pub use selection::{on, select, select_by_environment};

#[cfg(any(debug_assertions, feature = "sabotage"))]
mod selection {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    /// The environment variable that selects a process's bug.
    const VARIABLE: &str = "KEYWARD_SABOTAGE";
    const NONE: u8 = u8::MAX;
    static SELECTED: AtomicU8 = AtomicU8::new(NONE);

    /// Returns whether this process has the bug.
    #[must_use]
    pub fn on(bug: Bug) -> bool {
        SELECTED.load(Ordering::Relaxed) == bug as u8
    }

    /// Selects this process's bug, or none. Call it only between simulation runs.
    pub fn select(bug: Option<Bug>) {
        SELECTED.store(bug.map_or(NONE, |bug| bug as u8), Ordering::Relaxed);
    }

    /// Selects the bug that `KEYWARD_SABOTAGE` names, if it is set. Fails if no bug has that name.
    pub fn select_by_environment() -> Result<Option<Bug>, String> {
        let Ok(name) = std::env::var(VARIABLE) else { return Ok(None) };
        let bug = Bug::by_name(&name);
        select(bug);
        bug.map(Some).ok_or_else(|| {
            format!("{VARIABLE}: unknown bug '{name}'; `keyward-sim --bugs` lists them")
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_bug_has_a_unique_name_and_a_description() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        for bug in Bug::ALL {
            assert_eq!(Bug::by_name(bug.name()), Some(*bug));
            assert!(bug.what().ends_with('.'));
        }
        assert_eq!(Bug::by_name("none"), None);
    }

    #[test]
    fn no_bug_is_on_unless_it_is_selected() {
        assert!(Bug::ALL.iter().all(|bug| !on(*bug)));
    }
}
