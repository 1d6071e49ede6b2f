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
        Tx::new(state, batch, self.time).run_key_store_command(command).map(drop)
    }
}

impl Tx<'_, State> {
    pub(super) fn run_key_store_command(&mut self, command: &KeyStoreCommand) -> Outcome {
        use KeyStoreCommand as C;
        self.state.version().require(RegionVersion::KEY_STORES, "a custom key store")?;
        match command {
            C::RegisterHsm(hsm) => self.stores().register_hsm(hsm),
            C::UpdateHsm { cluster, change } => self.stores().update_hsm(cluster, change),
            C::RemoveHsm { cluster, abandon_keys } => {
                self.stores().remove_hsm(cluster, *abandon_keys)
            }
            C::Create { store, account, name, backend, trust_anchor, credential } => self
                .stores()
                .create_key_store(*store, *account, name, backend, *trust_anchor, credential),
            C::Update { store, account, change } => {
                let (store, deletions) =
                    (self.state.own_store(*account, *store)?, self.state.deletion_count());
                self.stores().update_key_store(&store, change, deletions)
            }
            C::Delete { store, account } => {
                let (store, deletions) =
                    (self.state.own_store(*account, *store)?, self.state.deletion_count());
                self.stores().delete_key_store(store, deletions)
            }
            C::Connect { store, account } => {
                let store = self.state.own_store(*account, *store)?;
                self.stores().connect(store)
            }
            C::Disconnect { store, account } => {
                let store = self.state.own_store(*account, *store)?;
                self.stores().disconnect(store)
            }
            C::ReportConnection { store, revision, error } => {
                self.stores().report_connection(store, *revision, *error)
            }
            C::ClaimLogin { store, revision, node, claim, valid_ms } => {
                self.stores().claim_login(store, *revision, *node, *claim, *valid_ms)
            }
            C::ReportLogin { store, generation, claim, outcome } => {
                self.stores().report_login(store, *generation, claim, *outcome)
            }
            C::BeginKey { store, account, key } => {
                let store = self.state.own_store(*account, *store)?;
                self.keys().begin_key(&store, *key)
            }
            C::CreateKey(new) => {
                let store = self.state.own_store(new.account, new.stored.store)?;
                self.keys().create_stored_key(&store, new)
            }
            C::AbandonKey { cluster, key } => self.stores().abandon_key(cluster, *key),
            C::KeyDestroyed { cluster, key } => self.stores().forget_destroyed_key(cluster, *key),
        }
    }
}
