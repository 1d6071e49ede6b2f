//! The leader destroys in a token the keys that were deleted, or whose creation has failed. It
//! destroys nothing that the state does not list for that.

use std::sync::Arc;
use std::time::Duration;

use keyward_key_store::Token;
use keyward_model::limits::CALL_TIMEOUT_MAX;
use keyward_raft::NodeEnv;
use keyward_state::{KeyStoreCommand, PendingKey, State, TokenTask};

use super::KeyStores;
use super::errors::concerns_one_call;
use super::link::Link;
use super::slot::Slot;

/// A key that is still being generated after so long belongs to a call that has ended.
const ABANDONED_AFTER_MS: i64 = 2 * 1000 * CALL_TIMEOUT_MAX.as_secs().cast_signed();
const DESTROY_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl<E: NodeEnv> KeyStores<E> {
    /// Starts a task if this node leads, and the token has keys to destroy.
    pub(super) fn destroy_if_due(
        self: &Arc<Self>,
        state: &State,
        slot: &Arc<Slot>,
        link: &Arc<Link>,
        token: &Arc<dyn Token>,
    ) {
        let Some(cluster) = link.store.cluster().filter(|_| self.host.node.leads()) else { return };
        let mut next = slot.next_destruction.lock();
        if next.is_none_or(|next| self.host.boot_now() < next) {
            return;
        }
        let now = self.host.stamp();
        let is_due = |row: &&Arc<PendingKey>| {
            row.task == TokenTask::Destroy || now.0 - row.since.0 > ABANDONED_AFTER_MS
        };
        let due: Vec<_> = state.pending_keys(cluster).filter(is_due).cloned().collect();
        if due.is_empty() {
            return;
        }
        *next = None;
        drop(next);
        let (this, slot) = (Arc::clone(self), Arc::clone(slot));
        let (link, token) = (Arc::clone(link), Arc::clone(token));
        self.host.env().spawn(async move {
            let pause = match link.unless_retired(this.destroy(&link, &*token, &due)).await {
                Some(false) => RETRY_INTERVAL,
                _ => Duration::ZERO,
            };
            *slot.next_destruction.lock() = Some(this.host.boot_now() + pause);
        });
    }

    /// Returns whether all steps have succeeded.
    async fn destroy(&self, link: &Link, token: &dyn Token, due: &[Arc<PendingKey>]) -> bool {
        let (store, mut is_complete) = (link.store.id, true);
        for row in due {
            let (cluster, key) = (row.cluster.clone(), row.key);
            let command = match row.task {
                // The next round destroys it, unless CreateKey was committed first.
                TokenTask::Generate => KeyStoreCommand::AbandonKey { cluster, key },
                TokenTask::Destroy => {
                    match self.within(DESTROY_TIMEOUT, token.destroy(key)).await {
                        Ok(()) => {
                            tracing::info!(%store, %key, "destroyed a key in its token");
                            KeyStoreCommand::KeyDestroyed { cluster, key }
                        }
                        Err(cause) => {
                            tracing::warn!(%store, %key, %cause, "failed to destroy a key in its token; trying again");
                            is_complete = false;
                            if concerns_one_call(cause.fault) {
                                continue;
                            }
                            link.suspected.notify_one();
                            if self.within(DESTROY_TIMEOUT, token.health()).await.is_ok() {
                                continue;
                            }
                            return false;
                        }
                    }
                }
            };
            let committed = self.host.change(self.host.step_deadline(), command.into()).await;
            if committed.is_err() || !self.host.node.leads() {
                return false;
            }
        }
        is_complete
    }
}
