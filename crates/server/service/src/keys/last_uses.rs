//! The last use of each key, for GetKeyLastUsage and `kms:TrailingDaysWithoutKeyUsage`, and that of each object.
//!
//! Each node remembers the last uses that it served, and reports them to the leader every minute.
//! So no call writes a Raft entry. The first use of an idle key is reported within seconds, since it
//! matters most if the node is lost. After a crash, `lost_uses.rs` finds the rest in the audit trail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_api::{GetKeyLastUsageRequest, GetKeyLastUsageResponse, KeyLastUsageData, date};
use keyward_model::{ErrorCode, KeyId, KmsError, NodeId, Timestamp};
use keyward_raft::Member;
use keyward_raft::NodeEnv;
use keyward_state::{Command, KeyUse, Object, ObjectCommand, ObjectUse, State};
use parking_lot::Mutex;

use super::Keys;
use super::context::CallContext;
use crate::audit::uuid;
use crate::host::USES_PER_COMMAND;
use crate::messages::{AppRequest, AppResponse};

/// The number of maps, each with its own lock. So calls with different keys rarely wait for each
/// other.
const SHARDS: usize = 64;
/// The most object uses in one command. It is lower than the limit for keys, because object ids can
/// be long.
const OBJECT_USES_PER_COMMAND: usize = USES_PER_COMMAND / 4;
/// Time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// A key is idle if its last reported use, or its creation, is this long ago.
const IDLE_MS: i64 = 3_600_000;
/// How long a node may take to report on request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a requested report checks whether the audit trail has been read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type ObjectShard = Mutex<BTreeMap<(KeyId, Arc<str>), Timestamp>>;

/// The last uses that this node served and has not reported yet.
pub(crate) struct KeyUses {
    shards: [Mutex<BTreeMap<KeyId, KeyUse>>; SHARDS],
    object_shards: [ObjectShard; SHARDS],
    /// When the next report is due, in seconds of boot time.
    next_report: AtomicU64,
    /// Held during a report, whose uses are neither here nor in the state.
    reporting: tokio::sync::Mutex<()>,
    /// Whether the node still searches its audit trail for uses from before its start.
    pub(super) is_recovering: AtomicBool,
}

impl Default for KeyUses {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::default()),
            object_shards: std::array::from_fn(|_| Mutex::default()),
            next_report: AtomicU64::new(0),
            reporting: Default::default(),
            is_recovering: AtomicBool::new(false),
        }
    }
}

impl KeyUses {
    fn shard(&self, key: &KeyId) -> &Mutex<BTreeMap<KeyId, KeyUse>> {
        // Key ids are random, so one byte is enough to spread them evenly.
        &self.shards[usize::from(key.bytes()[15]) % SHARDS]
    }

    /// Remembers a use. Returns whether it is the key's first since the last report.
    pub(crate) fn record(&self, key: KeyId, used: KeyUse) -> bool {
        let mut shard = self.shard(&key).lock();
        let count = shard.len();
        let last = shard.entry(key).or_insert(used);
        if last.at < used.at {
            *last = used;
        }
        shard.len() > count
    }

    fn get(&self, key: &KeyId) -> Option<KeyUse> {
        self.shard(key).lock().get(key).copied()
    }

    fn take(&self) -> Vec<(KeyId, KeyUse)> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock())).collect()
    }

    fn object_shard(&self, key: &KeyId) -> &ObjectShard {
        &self.object_shards[usize::from(key.bytes()[15]) % SHARDS]
    }

    fn record_object(&self, ObjectUse { key, id, at }: ObjectUse) {
        let mut shard = self.object_shard(&key).lock();
        let last = shard.entry((key, id)).or_insert(at);
        *last = at.max(*last);
    }

    fn take_objects(&self) -> Vec<ObjectUse> {
        let all = self.object_shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock()));
        all.map(|((key, id), at)| ObjectUse { key, id, at }).collect()
    }

    /// Makes the next report due within a second.
    fn hurry(&self, now: Duration) {
        self.next_report.fetch_min(now.as_secs() + 1, Ordering::Relaxed);
    }

    /// Returns whether a report is due. The next one is due a minute later.
    fn is_due(&self, now: Duration) -> bool {
        let due = self.next_report.load(Ordering::Relaxed);
        if now.as_secs() < due {
            return false;
        }
        self.next_report.store((now + REPORT_INTERVAL).as_secs(), Ordering::Relaxed);
        // The first round only schedules the first report.
        due != 0
    }
}

/// The uses of a report. They return to the node's memory if the report fails or is cancelled.
struct Unreported<'a> {
    of: &'a KeyUses,
    uses: Vec<(KeyId, KeyUse)>,
    objects: Vec<ObjectUse>,
}

impl Drop for Unreported<'_> {
    fn drop(&mut self) {
        for (key, used) in &self.uses {
            self.of.record(*key, *used);
        }
        self.objects.drain(..).for_each(|used| self.of.record_object(used));
    }
}

fn not_reported() -> KmsError {
    KmsError::new(ErrorCode::DependencyTimeoutException, "the uses of keys are not reported yet")
}

impl<E: NodeEnv> Keys<E> {
    /// Asks every member to report its key uses. Returns the members that have not done so in time.
    pub(crate) async fn collect_key_uses(&self, deadline: Duration) -> Vec<NodeId> {
        // The call needs the other half of its time.
        let timeout = REQUEST_TIMEOUT.min(self.host.remaining(deadline) / 2);
        let report = |Member { node, address, .. }| async move {
            let has_reported = match node == self.host.node.id() {
                true => self.report_all_key_uses(self.host.boot_now() + timeout).await.is_ok(),
                false => matches!(
                    self.host.call_peer(node, &address, &AppRequest::FlushUsage, timeout).await,
                    Ok(AppResponse::UsageFlushed(true))
                ),
            };
            (!has_reported).then_some(node)
        };
        let reports = self.host.node.members().into_iter().map(report);
        futures_util::future::join_all(reports).await.into_iter().flatten().collect()
    }

    /// Like [`Self::report_key_uses`], but waits for the uses from before the node's start.
    pub(crate) async fn report_all_key_uses(&self, deadline: Duration) -> Result<(), KmsError> {
        while self.key_uses.is_recovering.load(Ordering::Acquire) {
            if self.host.boot_now() >= deadline {
                return Err(not_reported());
            }
            self.host.env().sleep(POLL_INTERVAL).await;
        }
        self.report_key_uses(deadline).await
    }

    /// Returns once the state of every serving node has the uses that this node remembers.
    pub(crate) async fn report_key_uses(&self, deadline: Duration) -> Result<(), KmsError> {
        let turn = self.key_uses.reporting.lock();
        let turn = self.host.env().timeout(self.host.remaining(deadline), turn).await;
        let _turn = turn.ok_or_else(not_reported)?;
        let of = &self.key_uses;
        let mut left = Unreported { of, uses: of.take(), objects: of.take_objects() };
        // Objects come first: `lost_uses.rs` takes a reported use of a key as proof that all earlier uses were reported.
        while !left.objects.is_empty() {
            let first = left.objects.len().saturating_sub(OBJECT_USES_PER_COMMAND);
            let command = ObjectCommand::RecordUses(left.objects[first..].to_vec());
            self.host.change(deadline, command.into()).await?;
            left.objects.truncate(first);
        }
        while !left.uses.is_empty() {
            let first = left.uses.len().saturating_sub(USES_PER_COMMAND);
            let command = Command::RecordKeyUses { uses: left.uses[first..].to_vec() };
            self.host.change(deadline, command).await?;
            left.uses.truncate(first);
        }
        Ok(())
    }

    pub(crate) async fn get_key_last_usage(
        &self,
        ctx: &CallContext<'_>,
        _: &GetKeyLastUsageRequest,
    ) -> Result<GetKeyLastUsageResponse, KmsError> {
        let key = &ctx.key()?.key;
        let last = self.last_use(ctx.state, &key.id);
        let since = ctx.state.key_uses_since().unwrap_or(ctx.state.time);
        let known_until = last.map_or(key.created, |used| used.at);
        Ok(GetKeyLastUsageResponse {
            not_covered: ctx.state.unknown_key_uses(known_until, self.host.node.wall_now()),
            key_id: key.id.to_string(),
            key_last_usage: last.map(|used| KeyLastUsageData {
                operation: used.operation.name().to_owned(),
                timestamp: Some(date(used.at)),
                cloud_trail_event_id: used.event_id.map(uuid),
                kms_request_id: hex::encode(used.request_id),
            }),
            tracking_start_date: Some(date(since.max(key.created))),
            key_creation_date: Some(date(key.created)),
        })
    }

    /// Returns the last use of a key that was reported, or that this node has served.
    pub(crate) fn last_use(&self, state: &State, key: &KeyId) -> Option<KeyUse> {
        let uses = [state.key_use(key).copied(), self.key_uses.get(key)];
        uses.into_iter().flatten().max_by_key(|used| used.at)
    }

    /// Remembers a use of a key.
    pub(crate) fn record_key_use(&self, key: KeyId, used: KeyUse) {
        if !self.key_uses.record(key, used) {
            return;
        }
        let state = self.host.node.state();
        let created = || state.key(&key).map(|key| key.created);
        let known = state.key_use(&key).map(|known| known.at).or_else(created);
        if known.is_some_and(|known| known <= Timestamp(used.at.0 - IDLE_MS)) {
            self.key_uses.hurry(self.host.boot_now());
        }
    }

    /// Like [`Self::last_use`], for an object.
    pub(crate) fn last_object_use(&self, state: &State, object: &Object) -> Option<Timestamp> {
        let row = (object.key, Arc::clone(&object.id));
        let own = self.key_uses.object_shard(&object.key).lock().get(&row).copied();
        state.object_use(object).max(own)
    }

    /// Remembers a use of an object.
    pub(crate) fn record_object_use(&self, object: &Object, at: Timestamp) {
        self.key_uses.record_object(ObjectUse { key: object.key, id: Arc::clone(&object.id), at });
    }

    /// Returns whether the uses must be reported now.
    pub(crate) fn is_report_due(&self) -> bool {
        self.key_uses.is_due(self.host.boot_now())
    }
}

#[cfg(test)]
mod tests {
    use keyward_api::Operation;

    use super::*;

    #[test]
    fn the_latest_use_counts_and_is_reported_once() {
        let uses = KeyUses::default();
        let used = |at, operation| KeyUse {
            at: Timestamp(at),
            operation,
            request_id: [1; 16],
            event_id: None,
        };
        let key = KeyId::from_random([7; 16]);
        assert!(uses.record(key, used(2, Operation::Decrypt)));
        assert!(!uses.record(key, used(1, Operation::Encrypt)));
        drop(Unreported { of: &uses, uses: uses.take(), objects: Vec::new() });
        assert_eq!(uses.get(&key), Some(used(2, Operation::Decrypt)));
        assert_eq!(uses.take(), [(key, used(2, Operation::Decrypt))]);
        assert!(uses.take().is_empty() && uses.get(&key).is_none());
    }

    #[test]
    fn a_report_is_due_every_minute() {
        let uses = KeyUses::default();
        let at = Duration::from_secs;
        assert!(!uses.is_due(at(100)) && !uses.is_due(at(159)));
        assert!(uses.is_due(at(160)) && !uses.is_due(at(219)) && uses.is_due(at(220)));
        uses.hurry(at(230));
        assert!(!uses.is_due(at(230)) && uses.is_due(at(231)) && !uses.is_due(at(232)));
    }

    #[test]
    fn event_ids_look_as_in_the_audit_trail() {
        assert_eq!(uuid([0xab; 16]), "abababab-abab-abab-abab-abababababab");
    }
}
