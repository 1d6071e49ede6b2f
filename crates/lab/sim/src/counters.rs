//! Counts of what happened in a run.

use crate::invariants::AccessKind;
use crate::regions::SourceKind;

/// Counts of what happened in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Acknowledged changes.
    pub acknowledged: u64,
    /// Changes with an unknown outcome.
    pub unknown: u64,
    /// Changes that were rejected without any effect.
    pub rejected: u64,
    /// Completed reads and cryptographic calls.
    pub calls: u64,
    /// Of `calls`, those that waited for a lease or a fence.
    pub waited: u64,
    /// Calls completed on streams, of all clients.
    pub stream_calls: u64,
    /// Calls without a response because their stream ended first.
    pub interrupted_stream_calls: u64,
    /// Streams that clients aborted.
    pub streams_aborted: u64,
    /// Streams that clients closed, waiting for the calls in flight.
    pub streams_closed: u64,
    /// Rotations after which one node encrypted with the new material, and all others had to
    /// decrypt at once.
    pub rotation_probes: u64,
    /// Calls that a node could not serve, for example because it had no lease.
    pub without_lease: u64,
    /// Killed processes.
    pub kills: u64,
    /// Machines that lost power.
    pub power_cuts: u64,
    /// Frozen processes and suspended machines.
    pub pauses: u64,
    /// Suspended machines of leaders. The monotonic clock stopped, the boot clock went on.
    pub suspended_leaders: u64,
    /// Suspended machines of followers.
    pub suspended_followers: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Nodes whose links broke permanently.
    pub link_faults: u64,
    /// Nodes that received a stop signal.
    pub planned_stops: u64,
    /// Leadership transfers.
    pub leadership_transfers: u64,
    /// ScheduleKeyDeletion calls that were acknowledged.
    pub scheduled: u64,
    /// CancelKeyDeletion calls that were acknowledged.
    pub cancelled: u64,
    /// How often time moved ahead by more than the waiting period of a deletion.
    pub dates_reached: u64,
    /// Objects that callers have created.
    pub objects: u64,
    /// How often an object has opened in a final check.
    pub objects_opened: u64,
    /// Deleted keys.
    pub deleted: u64,
    /// Times that the wall clock of a leader was set wrong.
    pub wrong_leader_clocks: u64,
    /// Times that the wall clock of a follower was set wrong.
    pub wrong_follower_clocks: u64,
    /// Calls that were rejected because the caller's certificate had expired.
    pub expired_rejected: u64,
    /// Wiped disks.
    pub wiped_disks: u64,
    /// Disks that were replaced by an old copy.
    pub old_copies: u64,
    /// Disks that were replaced by the disk of another machine.
    pub foreign_disks: u64,
    /// Disks with an unreadable block.
    pub corrupt_disks: u64,
    /// Disks that were full for a while, or failed to sync.
    pub disk_faults: u64,
    /// Snapshots that nodes received and installed.
    pub snapshots: u64,
    /// Healthy nodes that were replaced.
    pub replaced: u64,
    /// Nodes that replaced another one on its machine, and became voters.
    pub joined: u64,
    /// Nodes on new machines that joined during the run, and became voters.
    pub added: u64,
    /// Members that were removed permanently.
    pub removed: u64,
    /// Membership changes during which a fault struck the leader.
    pub disrupted_changes: u64,
    /// Failures of root devices.
    pub root_faults: u64,
    /// Roots that were added or removed.
    pub roots_changed: u64,
    /// Rejected attempts to remove the last root of a node.
    pub last_roots_kept: u64,
    /// Calls that failed because no root had responded within the grace period, or none could open
    /// a domain key.
    pub without_root: u64,
    /// Admitted calls of callers with quotas.
    pub quota_admitted: u64,
    /// Calls that were throttled.
    pub throttled: u64,
    /// Responses whose audit record was written before they left.
    pub recorded: u64,
    /// Calls that failed because the node could not record them.
    pub unrecorded: u64,
    /// Failures of the disks of audit trails.
    pub audit_faults: u64,
    /// How often a run measured whether a caller gets its full quota.
    pub quota_measurements: u64,
    /// Completed calls that were invalid on purpose.
    pub invalid_requests: u64,
    /// Calls that had to succeed because access had been given, for each [`AccessKind`].
    pub access_allowed: [u64; AccessKind::ALL.len()],
    /// Calls that had to be denied because access had been revoked, for each [`AccessKind`].
    pub access_revoked: [u64; AccessKind::ALL.len()],
    /// Changes of access with an unknown outcome.
    pub access_unknown: u64,
    /// Retries that got the response of an earlier attempt.
    pub repeated_responses: u64,
    /// Successful calls with the session of a web identity.
    pub web_sessions_used: u64,
    /// Calls that had to be rejected because the provider of their session was deleted.
    pub web_sessions_ended: u64,
    /// Acknowledged ReplicateKey calls.
    pub replicated: u64,
    /// Acknowledged UpdatePrimaryRegion calls.
    pub primaries_moved: u64,
    /// Principals that an operator disabled.
    pub principals_disabled: u64,
    /// Successful calls of the principals who call in all Regions.
    pub cross_region_calls: u64,
    /// Calls that another Region rejected because their source was revoked, for each
    /// [`SourceKind`].
    pub derived_rejected: [u64; SourceKind::ALL.len()],
    /// Rotations of multi-Region keys.
    pub rotated: u64,
    /// Promotions that turned at least one replica into a primary.
    pub promoted: u64,
    /// Multi-Region keys that were deleted in one Region.
    pub replicas_deleted: u64,
    /// Successful Decrypt calls in another Region than the one that encrypted.
    pub decrypted_elsewhere: u64,
    /// Links between Regions that were cut.
    pub region_links_cut: u64,
    /// Times that all nodes of a Region stopped.
    pub region_stops: u64,
    /// Nodes that were restarted on the new binary.
    pub upgraded_nodes: u64,
    /// Nodes that were restarted on the old binary.
    pub downgraded_nodes: u64,
    /// Old binaries that did not start, because a row had a new schema.
    pub old_starts_rejected: u64,
    /// Messages that an old binary could not read.
    pub new_records_rejected: u64,
    /// Calls to finalize that failed because a member was old or down.
    pub finalizing_rejected: u64,
    /// Upgrades that were finalized.
    pub finalized: u64,
    /// Certificates that were issued, renewed or revoked during an upgrade.
    pub certificate_changes: u64,
    /// Attempts to renew a certificate of a revoked family.
    pub revoked_renewals: u64,
    /// Pairs of Regions that ended an upgrade with different versions.
    pub mixed_links: u64,
    /// Pairs of Regions that both ended an upgrade with the new version.
    pub finalized_links: u64,
    /// Delivered messages.
    pub messages: u64,
    /// Simulated time, in milliseconds.
    pub simulated_ms: u64,
    /// Polls and events.
    pub steps: u64,
}

impl Counters {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.rejected += other.rejected;
        self.calls += other.calls;
        self.waited += other.waited;
        self.stream_calls += other.stream_calls;
        self.interrupted_stream_calls += other.interrupted_stream_calls;
        self.streams_aborted += other.streams_aborted;
        self.streams_closed += other.streams_closed;
        self.rotation_probes += other.rotation_probes;
        self.without_lease += other.without_lease;
        self.kills += other.kills;
        self.power_cuts += other.power_cuts;
        self.pauses += other.pauses;
        self.suspended_leaders += other.suspended_leaders;
        self.suspended_followers += other.suspended_followers;
        self.partitions += other.partitions;
        self.link_faults += other.link_faults;
        self.planned_stops += other.planned_stops;
        self.leadership_transfers += other.leadership_transfers;
        self.scheduled += other.scheduled;
        self.cancelled += other.cancelled;
        self.dates_reached += other.dates_reached;
        self.objects += other.objects;
        self.objects_opened += other.objects_opened;
        self.deleted += other.deleted;
        self.wrong_leader_clocks += other.wrong_leader_clocks;
        self.wrong_follower_clocks += other.wrong_follower_clocks;
        self.expired_rejected += other.expired_rejected;
        self.wiped_disks += other.wiped_disks;
        self.old_copies += other.old_copies;
        self.foreign_disks += other.foreign_disks;
        self.corrupt_disks += other.corrupt_disks;
        self.disk_faults += other.disk_faults;
        self.snapshots += other.snapshots;
        self.replaced += other.replaced;
        self.joined += other.joined;
        self.added += other.added;
        self.removed += other.removed;
        self.disrupted_changes += other.disrupted_changes;
        self.root_faults += other.root_faults;
        self.roots_changed += other.roots_changed;
        self.last_roots_kept += other.last_roots_kept;
        self.without_root += other.without_root;
        self.quota_admitted += other.quota_admitted;
        self.throttled += other.throttled;
        self.recorded += other.recorded;
        self.unrecorded += other.unrecorded;
        self.audit_faults += other.audit_faults;
        self.quota_measurements += other.quota_measurements;
        self.invalid_requests += other.invalid_requests;
        for kind in AccessKind::ALL {
            self.access_allowed[kind as usize] += other.access_allowed[kind as usize];
            self.access_revoked[kind as usize] += other.access_revoked[kind as usize];
        }
        self.access_unknown += other.access_unknown;
        self.repeated_responses += other.repeated_responses;
        self.web_sessions_used += other.web_sessions_used;
        self.web_sessions_ended += other.web_sessions_ended;
        self.replicated += other.replicated;
        self.primaries_moved += other.primaries_moved;
        self.principals_disabled += other.principals_disabled;
        self.cross_region_calls += other.cross_region_calls;
        for kind in SourceKind::ALL {
            self.derived_rejected[kind as usize] += other.derived_rejected[kind as usize];
        }
        self.rotated += other.rotated;
        self.promoted += other.promoted;
        self.replicas_deleted += other.replicas_deleted;
        self.decrypted_elsewhere += other.decrypted_elsewhere;
        self.region_links_cut += other.region_links_cut;
        self.region_stops += other.region_stops;
        self.upgraded_nodes += other.upgraded_nodes;
        self.downgraded_nodes += other.downgraded_nodes;
        self.old_starts_rejected += other.old_starts_rejected;
        self.new_records_rejected += other.new_records_rejected;
        self.finalizing_rejected += other.finalizing_rejected;
        self.finalized += other.finalized;
        self.certificate_changes += other.certificate_changes;
        self.revoked_renewals += other.revoked_renewals;
        self.mixed_links += other.mixed_links;
        self.finalized_links += other.finalized_links;
        self.messages += other.messages;
        self.simulated_ms += other.simulated_ms;
        self.steps += other.steps;
    }
}
