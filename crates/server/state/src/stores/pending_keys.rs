//! Keys in stores. A key in a token has a row from before it is generated until it is destroyed:
//! first an intent, then a KMS key, then a key that waits to be destroyed.

use std::sync::Arc;

use keyward_model::KeyId;

use super::rows::{PendingKey, StoreRow, TokenTask};
use crate::outcome::{DONE, Outcome};
use crate::stores::StoresPart;
use crate::tx::Tx;

impl StoresPart {
    pub(crate) fn pending(
        &self,
        cluster: &str,
        key: KeyId,
        task: TokenTask,
    ) -> Option<Arc<PendingKey>> {
        self.pending_key(cluster, key).filter(|row| row.task == task).cloned()
    }
}

impl Tx<'_, StoresPart> {
    pub(crate) fn abandon_key(&mut self, cluster: &str, key: KeyId) -> Outcome {
        if let Some(intent) = self.state.pending(cluster, key, TokenTask::Generate) {
            self.add_pending_key(cluster, key, intent.account, TokenTask::Destroy);
        }
        DONE
    }

    pub(crate) fn forget_destroyed_key(&mut self, cluster: &str, key: KeyId) -> Outcome {
        if let Some(row) = self.state.pending(cluster, key, TokenTask::Destroy) {
            self.remove_store_row(&StoreRow::Pending(row));
        }
        DONE
    }

    /// Forgets all intents, because a new history may lack the commands that created their keys.
    /// Such a key may protect data, so it stays in its token as an orphan.
    pub(crate) fn forget_key_intents(&mut self) {
        let intents = self.state.hsms().flat_map(|hsm| self.intents(&hsm.cluster));
        for intent in intents.collect::<Vec<_>>() {
            self.remove_store_row(&StoreRow::Pending(intent));
        }
    }

    pub(super) fn intents(&self, cluster: &str) -> Vec<Arc<PendingKey>> {
        let rows = self.state.pending_keys(cluster);
        rows.filter(|row| row.task == TokenTask::Generate).cloned().collect()
    }

    pub(crate) fn add_pending_key(
        &mut self,
        cluster: &str,
        key: KeyId,
        account: keyward_model::AccountId,
        task: TokenTask,
    ) {
        let cluster = cluster.to_owned();
        self.put_pending_key(PendingKey { cluster, key, account, since: self.now, task });
    }

    pub(crate) fn put_pending_key(&mut self, row: PendingKey) {
        self.put_store_row(StoreRow::Pending(Arc::new(row)));
    }
}
