//! Faults that only show over time. A node looks for them several times a second, and its status, its log
//! and its metrics all report the result.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_raft::NodeEnv;
use keyward_raft::NotServing;
use keyward_state::State;

use super::Cluster;

/// The names of all findings.
pub const FINDINGS: [&str; 15] = [
    BEHIND,
    AUDIT_DISK,
    TIME,
    TWICE,
    NOT_ADMITTED,
    LINK,
    BACKUP,
    MATERIAL,
    STALLED,
    HSM,
    UNMERGED,
    STORE,
    KMIP,
    SPLITS,
    UNSTORED,
];
pub(super) const BEHIND: &str = "node-behind";
const AUDIT_DISK: &str = "audit-disk-slow";
const TIME: &str = "region-time";
const TWICE: &str = "region-exists-twice";
const NOT_ADMITTED: &str = "multi-region-keys-blocked";
const LINK: &str = "link-down";
const BACKUP: &str = "backup-blocks-keys";
const MATERIAL: &str = "stored-material";
const STALLED: &str = "changes-stalled";
const HSM: &str = "hsm-down";
const UNMERGED: &str = "backup-unmerged";
const STORE: &str = "backup-store-lost";
const KMIP: &str = "kmip-certificate";
const SPLITS: &str = "root-splits";
const UNSTORED: &str = "audit-unstored";

pub(super) const BEHIND_TEXT: &str =
    "it has not applied the latest changes: check its disk, and its link to the leader";

/// How long a fault may last before it becomes a finding. Links have a longer grace period.
const GRACE: Duration = Duration::from_secs(5);
const LINK_GRACE: Duration = Duration::from_secs(30);
/// A job that follows stores a record within five seconds.
const UNSTORED_MS_MAX: i64 = 60_000;
/// Calls wait a little longer than this for a change.
pub(super) const LAG_MAX: Duration = Duration::from_secs(2);

/// What a node has seen so far.
#[derive(Default)]
pub(super) struct Observations {
    /// When each current fault began.
    since: BTreeMap<&'static str, Duration>,
    log: Lag,
    outage: Outage,
    trail: Lag,
    commits: Lag,
    /// How many stores with keys this node cannot use, of those in registered HSMs.
    stores_down: u32,
    /// The positions in the feeds of other Regions, at the last look.
    cursors: BTreeMap<keyward_model::Region, keyward_state::Cursor>,
    /// How often a copy of the Region has called this node lost, and when it last did.
    exclusions: (u64, Option<Duration>),
    pub(super) findings: BTreeMap<&'static str, String>,
}

/// Measures how long numbered work waits, one piece at a time.
#[derive(Default)]
struct Lag {
    /// The number of the work item being timed, and when it became due.
    goal: Option<(u64, Duration)>,
    was_late: bool,
}

impl Lag {
    /// Returns whether the current work item, or the previous one, has waited for too long.
    fn is_late(&mut self, done: u64, due: u64, now: Duration) -> bool {
        let is_late = self.goal.is_some_and(|(_, since)| now > since + LAG_MAX);
        if self.goal.is_none_or(|(goal, _)| goal <= done) {
            *self = Self { goal: (done < due).then_some((due, now)), was_late: is_late };
        }
        is_late || self.was_late
    }
}

/// Measures how long a node has not served, whatever the causes.
#[derive(Default)]
struct Outage {
    since: Option<Duration>,
    /// The fence index that calls were waiting for at the last check.
    fence: Option<u64>,
}

impl Outage {
    /// Returns whether the node is behind, and has not served for the whole grace period.
    fn continues(
        &mut self,
        why: Option<NotServing>,
        applied: u64,
        fence: u64,
        now: Duration,
    ) -> bool {
        if why.is_none() || self.fence.is_some_and(|fence| fence <= applied) {
            self.since = None;
        }
        self.fence = (why == Some(NotServing::Behind)).then_some(fence);
        now >= *self.since.get_or_insert(now) + GRACE && self.fence.is_some()
    }
}

impl<E: NodeEnv> Cluster<E> {
    pub(crate) fn note_stores_down(&self, count: u32) {
        self.observations.lock().stores_down = count;
    }

    pub(crate) fn update_findings(&self, state: &State) {
        let (now, seen) = (self.host.boot_now(), &mut *self.observations.lock());
        for (name, grace, fault) in self.faults(state, seen, now) {
            let Some(text) = fault else {
                seen.since.remove(name);
                if seen.findings.remove(name).is_some() {
                    tracing::info!(finding = name, "the fault has ended");
                }
                continue;
            };
            if now >= *seen.since.entry(name).or_insert(now) + grace
                && seen.findings.insert(name, text.clone()).is_none()
            {
                tracing::warn!(finding = name, "{text}");
            }
        }
    }

    fn faults(
        &self,
        state: &State,
        seen: &mut Observations,
        now: Duration,
    ) -> [(&'static str, Duration, Option<String>); FINDINGS.len()] {
        let node = &self.host.node;
        let rejection = node.admit_now().err();
        let serves = rejection.is_none();
        // No exchange of splits is under way that a grace period could wait for.
        let is_alone = self.split_view().is_some_and(|it| it.pairs.is_empty());
        let is_still_out = seen.outage.continues(rejection, state.applied, node.fence_index(), now);
        let is_behind = seen.log.is_late(state.applied, node.fence_index(), now);
        // A leader keeps its lease while the others answer from memory, also if they store nothing.
        let (committed, appended) = if node.leads() { node.log_progress() } else { (u64::MAX, 0) };
        // A refused change never reaches the log. Each call leads to one, for the head of the audit chain.
        let is_refused =
            serves && self.host.commit_failed_at.lock().is_some_and(|at| now < at + 2 * LAG_MAX);
        let is_stalled = seen.commits.is_late(committed, appended, now) || is_refused;
        let trail = self.host.audit.trail.as_ref().filter(|trail| trail.check().is_ok());
        let is_unsynced = trail.is_some_and(|it| {
            seen.trail.is_late(it.checkpoint().head.sequence, it.next_sequence() - 1, now)
        });
        // Without the rule, no job needs to follow.
        let is_unstored = serves
            && state.journal().is_required
            && state.version() >= keyward_state::RegionVersion::STORED_TRAILS
            && !state.is_rehearsal()
            && (state.unstored_since(node.id()))
                .is_some_and(|since| node.region_now().0 - since.0 > UNSTORED_MS_MAX);
        if seen.exclusions.0 < node.rejected_exclusions() {
            seen.exclusions = (node.rejected_exclusions(), Some(now));
        }
        let is_blocked =
            serves && !self.links.is_admitted() && state.multi_region_keys().next().is_some();
        let lag_ms = state.journal().changes.age_ms(node.region_now());
        let has_no_job = serves
            && state.journal().is_required
            && u128::from(lag_ms.unsigned_abs()) > GRACE.as_millis();
        let if_so = |holds: bool, text: &str| holds.then(|| text.to_owned());
        [
            (
                BEHIND,
                if is_still_out { Duration::ZERO } else { GRACE },
                if_so(is_behind || is_still_out, BEHIND_TEXT),
            ),
            (AUDIT_DISK, GRACE, if_so(is_unsynced, "the disk of its audit trail does not respond")),
            (TIME, GRACE, self.wrong_time().filter(|_| serves)),
            (
                TWICE,
                Duration::ZERO,
                if_so(
                    seen.exclusions.1.is_some_and(|at| now < at + 2 * GRACE),
                    "a restored or recovered copy of this Region runs too: stop one of them",
                ),
            ),
            (
                NOT_ADMITTED,
                GRACE,
                if_so(
                    is_blocked,
                    "multi-Region keys wait for a linked Region, or for `keyward region admit`",
                ),
            ),
            (
                STALLED,
                GRACE,
                if_so(
                    is_stalled,
                    "it serves, but no majority stores its changes: check the disks and links of all nodes",
                ),
            ),
            (
                HSM,
                GRACE,
                if_so(
                    seen.stores_down > 0,
                    "it cannot use the HSM of a custom key store: run `keyward hsm list` with its --endpoint",
                ),
            ),
            (MATERIAL, Duration::ZERO, self.passes.lock().fault(now)),
            (LINK, LINK_GRACE, self.silent_links(state, seen)),
            (
                BACKUP,
                GRACE,
                if_so(has_no_job, "no key can be created: see `keyward backup status`"),
            ),
            (
                UNMERGED,
                Duration::ZERO,
                state.unmerged_snapshots().first().map(|snapshot| {
                    format!(
                        "the Region lacks keys or revocations of {snapshot}: see `keyward backup status`"
                    )
                }),
            ),
            (
                STORE,
                GRACE,
                state.lost_stores().first().map(|store| {
                    format!(
                        "the store {store} has lost its backups: mount its volume again, or if they \
                         are gone for good, run `keyward backup adopt`"
                    )
                }),
            ),
            (KMIP, Duration::ZERO, crate::certificates::kmip_port::fault(state, self.host.now())),
            (
                UNSTORED,
                GRACE,
                if_so(
                    is_unstored,
                    "its audit records of the last minute are in no backup: read the errors of the job, which needs --follow",
                ),
            ),
            (SPLITS, if is_alone { Duration::ZERO } else { GRACE }, self.split_fault(state, now - self.booted).filter(|_| serves)),
        ]
    }

    fn wrong_time(&self) -> Option<String> {
        let lead_ms = Some(self.host.node.time_lead_ms()).filter(|ms| *ms != 0)?;
        let side = if lead_ms > 0 { "ahead of" } else { "behind" };
        let minutes = lead_ms.unsigned_abs().div_ceil(60_000);
        Some(format!(
            "Region time is up to {minutes} min {side} the nodes' clocks: see \"Clocks\" in docs/operate/nodes.md"
        ))
    }

    /// Reports the links that are silent or stuck. Only the leader pulls, so only it can tell.
    fn silent_links(&self, state: &State, seen: &mut Observations) -> Option<String> {
        if !self.host.node.leads() || state.is_rehearsal() {
            return None;
        }
        let is_silent = |ms: Option<u64>| ms.is_none_or(|ms| Duration::from_millis(ms) > GRACE);
        let mut links = self.links.link_status();
        let cursors = state.peer_regions().map(|peer| (peer.region.clone(), peer.cursor)).collect();
        let before = std::mem::replace(&mut seen.cursors, cursors);
        links.retain(|it| {
            let is_stuck = it.behind > 0 && before.get(&it.region) == seen.cursors.get(&it.region);
            is_stuck || is_silent(it.last_contact_ms) || is_silent(it.last_pull_ms)
        });
        links.retain(|it| state.peer_region(&it.region).is_some_and(|peer| !peer.is_lost));
        let names: Vec<_> = links.iter().map(|it| it.region.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the link with {} is down or stuck: see `keyward region status`",
                names.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_lease_does_not_end_an_outage_but_reaching_a_fence_does() {
        let mut outage = Outage::default();
        let mut look = |why, applied, fence, second| {
            outage.continues(Some(why), applied, fence, Duration::from_secs(second))
        };
        assert!(!look(NotServing::NoLease, 1, 1, 0));
        assert!(!look(NotServing::NoLease, 1, 1, 6));
        assert!(look(NotServing::Behind, 1, 9, 7));
        assert!(!look(NotServing::Behind, 9, 10, 8));
    }

    #[test]
    fn a_steady_lag_is_late_without_a_break_and_a_short_one_never() {
        for (behind, expected) in [(1, false), (4, true), (8, true)] {
            let mut lag = Lag::default();
            let mut look =
                |second: u64| lag.is_late(second, second + behind, Duration::from_secs(second));
            let seen: Vec<_> = (0..30).map(&mut look).collect();
            assert!(seen[3..].iter().all(|it| *it == expected), "{behind}: {seen:?}");
        }
    }
}
