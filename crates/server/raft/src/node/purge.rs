//! Purges deleted keys, deleted imported key material, purged objects, and the former credentials of
//! custom key stores from all files of this node.

use super::*;

/// How often the node checks for new deletions.
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl<E: NodeEnv> Node<E> {
    /// Purges this node's disks after each deletion:
    ///
    /// 1. It compacts the state's files down to the bottom level.
    /// 2. It replaces the checkpoint, whose hard links would keep the old bytes.
    /// 3. It removes the sealed key material from the log.
    /// 4. It records how many deletions are purged.
    ///
    /// Deletions that happen meanwhile are purged in the next round.
    pub(super) async fn purge_deleted_keys(self: Arc<Self>) {
        while !self.is_stopped() {
            let state = self.visible.load();
            let purged = self.log.purged_deletions();
            if state.deletion_count() > purged
                && let Err(error) = self.purge(&state, purged).await
            {
                tracing::error!(%error, "failed to purge deleted keys from disk; retrying");
            }
            drop(state);
            self.env.sleep(PURGE_POLL_INTERVAL).await;
        }
    }

    /// Purges all keys that are deleted in `state`. The first `purged` deletions are purged
    /// already.
    async fn purge(&self, state: &Arc<State>, purged: u64) -> io::Result<()> {
        let installs = self.progress.installs();
        // Discard a snapshot that is being received: its files may be from before the deletion. The
        // sender starts again.
        drop(self.incoming.lock().take());
        // A deleted replica may have been created again. It then has the same key material as
        // before, which must stay.
        let exists = |key: &KeyId| state.key(key).is_some();
        let deleted =
            state.deleted_after(purged).map(|tombstone| tombstone.key).filter(|key| !exists(key));
        let deleted: BTreeSet<_> = deleted.collect();
        if !on(Bug::StateNotPurged) {
            let (credentials, objects) =
                (state.last_credential_deletion(), state.last_object_purge());
            let tables: &[Table] = match (credentials > purged, objects > purged) {
                (false, false) => &[Table::Tokens],
                (true, false) => &[Table::Tokens, Table::KeyStores],
                (false, true) => &[Table::Tokens, Table::Objects],
                (true, true) => &[Table::Tokens, Table::KeyStores, Table::Objects],
            };
            self.progress.purge(&self.env, &self.state_store, tables).await?;
        }
        if !on(Bug::LogNotScrubbed) {
            self.log.scrub(&Arc::new(deleted), Arc::clone(state)).await?;
        }
        self.progress.note_purged(&self.log, state.deletion_count(), installs).await
    }
}
