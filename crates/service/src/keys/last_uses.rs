//! The last use of each key, for GetKeyLastUsage.
//!
//! Each node remembers the last uses that it served, and reports them to the leader every minute.
//! So no call writes a Raft entry. If a node crashes, its uses of the last minute are missing here,
//! and only the audit trail has them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_api::{GetKeyLastUsageRequest, GetKeyLastUsageResponse, KeyLastUsageData, date};
use keyward_env::Env;
use keyward_model::{KeyId, KmsError};
use keyward_state::{Command, KeyUse};
use parking_lot::Mutex;

use super::Keys;
use super::context::CallContext;
use crate::audit::uuid;
use crate::host::USES_PER_COMMAND;

/// The number of maps, each with its own lock. So calls with different keys rarely wait for each
/// other.
const SHARDS: usize = 64;
/// Time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The last uses that this node served and has not reported yet.
pub(crate) struct KeyUses {
    shards: [Mutex<BTreeMap<KeyId, KeyUse>>; SHARDS],
    /// When the next report is due, in seconds of boot time.
    next_report: AtomicU64,
}

impl Default for KeyUses {
    fn default() -> Self {
        Self { shards: std::array::from_fn(|_| Mutex::default()), next_report: AtomicU64::new(0) }
    }
}

impl KeyUses {
    fn shard(&self, key: &KeyId) -> &Mutex<BTreeMap<KeyId, KeyUse>> {
        // Key ids are random, so one byte is enough to spread them evenly.
        &self.shards[usize::from(key.bytes()[15]) % SHARDS]
    }

    /// Remembers a use.
    pub(crate) fn record(&self, key: KeyId, used: KeyUse) {
        let mut shard = self.shard(&key).lock();
        let last = shard.entry(key).or_insert(used);
        if last.at < used.at {
            *last = used;
        }
    }

    fn get(&self, key: &KeyId) -> Option<KeyUse> {
        self.shard(key).lock().get(key).copied()
    }

    fn take(&self) -> Vec<(KeyId, KeyUse)> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut *shard.lock())).collect()
    }

    /// Returns whether a report is due. The next one is due a minute later.
    fn is_due(&self, now: Duration) -> bool {
        let due = self.next_report.load(Ordering::Relaxed);
        if now.as_secs() < due {
            return false;
        }
        self.next_report.store((now + REPORT_INTERVAL).as_secs(), Ordering::Relaxed);
        // The first round only sets the time.
        due != 0
    }
}

impl<E: Env> Keys<E> {
    pub(crate) async fn report_key_uses(&self, deadline: Duration) -> Result<(), KmsError> {
        let uses = self.key_uses.take();
        for (number, chunk) in uses.chunks(USES_PER_COMMAND).enumerate() {
            let command = Command::RecordKeyUses { uses: chunk.to_vec() };
            if let Err(error) = self.host.change(deadline, command).await {
                for (key, used) in &uses[number * USES_PER_COMMAND..] {
                    self.key_uses.record(*key, *used);
                }
                return Err(error);
            }
        }
        Ok(())
    }

    pub(crate) async fn get_key_last_usage(
        &self,
        ctx: &CallContext<'_>,
        _: &GetKeyLastUsageRequest,
    ) -> Result<GetKeyLastUsageResponse, KmsError> {
        let key = &ctx.key()?.key;
        let uses = [ctx.state.key_use(&key.id).copied(), self.key_uses.get(&key.id)];
        let last = uses.into_iter().flatten().max_by_key(|used| used.at);
        let since = ctx.state.key_uses_since.unwrap_or(ctx.state.time);
        Ok(GetKeyLastUsageResponse {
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

    /// Remembers a use of a key.
    pub(crate) fn record_key_use(&self, key: KeyId, used: KeyUse) {
        self.key_uses.record(key, used);
    }

    /// Returns whether the uses must be reported now.
    pub(crate) fn is_report_due(&self) -> bool {
        self.key_uses.is_due(self.host.boot_now())
    }
}

#[cfg(test)]
mod tests {
    use keyward_api::Operation;
    use keyward_model::Timestamp;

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
        uses.record(key, used(2, Operation::Decrypt));
        uses.record(key, used(1, Operation::Encrypt));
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
    }

    #[test]
    fn event_ids_look_as_in_the_audit_trail() {
        assert_eq!(uuid([0xab; 16]), "abababab-abab-abab-abab-abababababab");
    }
}
