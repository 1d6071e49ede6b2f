//! The calls of operators: they register tokens, and see all stores.

use std::sync::Arc;

use futures_util::future::join_all;
use keyward_model::{KmsError, NodeId};
use keyward_raft::NodeEnv;
use keyward_state::{HsmChange, HsmRegistration, KeyStore, KeyStoreCommand, State};

use super::KeyStores;
use super::report::StoreReport;
use crate::access::call::OperatorCall;

/// All tokens and stores of a Region.
pub struct StoreOverview {
    /// The state, which has the registrations and the keys that wait in them.
    pub state: Arc<State>,
    /// The node that has made the reports.
    pub node: NodeId,
    /// The stores of all accounts.
    pub stores: Vec<(Arc<KeyStore>, StoreReport)>,
}

impl<E: NodeEnv> KeyStores<E> {
    /// Registers a token.
    pub async fn register_hsm(
        &self,
        call: OperatorCall,
        hsm: HsmRegistration,
    ) -> Result<(), KmsError> {
        self.change_registration(call, KeyStoreCommand::RegisterHsm(hsm)).await
    }

    /// Changes a registration.
    pub async fn update_hsm(
        &self,
        call: OperatorCall,
        cluster: String,
        change: HsmChange,
    ) -> Result<(), KmsError> {
        self.change_registration(call, KeyStoreCommand::UpdateHsm { cluster, change }).await
    }

    /// Removes a registration. With `abandon_keys`, also while keys wait to be destroyed in it.
    pub async fn remove_hsm(
        &self,
        call: OperatorCall,
        cluster: String,
        abandon_keys: bool,
    ) -> Result<(), KmsError> {
        self.change_registration(call, KeyStoreCommand::RemoveHsm { cluster, abandon_keys }).await
    }

    async fn change_registration(
        &self,
        call: OperatorCall,
        command: KeyStoreCommand,
    ) -> Result<(), KmsError> {
        call.state.check_key_store_command(&command)?;
        self.host.change(call.deadline, command.into()).await.map(drop)
    }

    /// Returns all tokens and stores, with what this node knows about their health.
    pub async fn overview(self: &Arc<Self>, call: OperatorCall) -> StoreOverview {
        let stores: Vec<_> = call.state.key_stores().cloned().collect();
        let mut reports = Vec::new();
        for store in &stores {
            reports.push(self.report(store));
        }
        let reports = join_all(reports).await;
        let stores = stores.into_iter().zip(reports).collect();
        StoreOverview { state: call.state, node: self.host.node.id(), stores }
    }
}
