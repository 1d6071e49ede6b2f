//! Applies the commands about custom key stores.

use keyward_model::{KmsError, RegionVersion};

use crate::outcome::Outcome;
use crate::state::State;
use crate::store::Batch;
use crate::stores::command::KeyStoreCommand;
use crate::tx::Tx;

impl State {
    /// Fails as the command would in this state, so that a handler need not contact a store or
    /// propose a command in vain.
    pub fn check_key_store_command(&self, command: &KeyStoreCommand) -> Result<(), KmsError> {
        let (state, batch) = (&mut self.clone(), &mut Batch::default());
        Tx { state, batch, now: self.time }.run_key_store_command(command).map(drop)
    }
}

impl Tx<'_> {
    pub(super) fn run_key_store_command(&mut self, command: &KeyStoreCommand) -> Outcome {
        use KeyStoreCommand as C;
        self.state.version().require(RegionVersion::KEY_STORES, "a custom key store")?;
        match command {
            C::RegisterHsm(hsm) => self.register_hsm(hsm),
            C::UpdateHsm { cluster, change } => self.update_hsm(cluster, change),
            C::RemoveHsm { cluster, abandon_keys } => self.remove_hsm(cluster, *abandon_keys),
            C::Create { store, account, name, backend, trust_anchor, credential } => {
                self.create_key_store(*store, *account, name, backend, *trust_anchor, credential)
            }
            C::Update { store, account, change } => self.update_key_store(
                &self.own_store(*account, *store)?,
                change,
                self.state.deletion_count(),
            ),
            C::Delete { store, account } => self
                .delete_key_store(self.own_store(*account, *store)?, self.state.deletion_count()),
            C::Connect { store, account } => self.connect(self.own_store(*account, *store)?),
            C::Disconnect { store, account } => self.disconnect(self.own_store(*account, *store)?),
            C::ReportConnection { store, revision, error } => {
                self.report_connection(store, *revision, *error)
            }
            C::ClaimLogin { store, revision, node, claim, valid_ms } => {
                self.claim_login(store, *revision, *node, *claim, *valid_ms)
            }
            C::ReportLogin { store, generation, claim, outcome } => {
                self.report_login(store, *generation, claim, *outcome)
            }
            C::BeginKey { store, account, key } => {
                self.begin_key(&self.own_store(*account, *store)?, *key)
            }
            C::CreateKey(new) => {
                self.create_stored_key(&self.own_store(new.account, new.stored.store)?, new)
            }
            C::AbandonKey { cluster, key } => self.abandon_key(cluster, *key),
            C::KeyDestroyed { cluster, key } => self.forget_destroyed_key(cluster, *key),
        }
    }
}
