//! The operations on custom key stores. The state decides what a store allows, and the part
//! `key_stores` makes the connections.

mod describe;
mod members;

use keyward_api::{
    ConnectCustomKeyStoreRequest, ConnectCustomKeyStoreResponse, CreateCustomKeyStoreRequest,
    CreateCustomKeyStoreResponse, DeleteCustomKeyStoreRequest, DeleteCustomKeyStoreResponse,
    DisconnectCustomKeyStoreRequest, DisconnectCustomKeyStoreResponse, UpdateCustomKeyStoreRequest,
    UpdateCustomKeyStoreResponse,
};
use keyward_hsm::{Purpose, StoreCredential};
use keyward_key_store::ProxyTarget;
use keyward_model::{AccountId, CustomKeyStoreId, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, KeyStoreCommand, Reply, SealedToken, StoreBackend, StoreChange};

use super::Keys;
use super::context::CallContext;
use crate::errors::{hsm_error, internal_error};
use crate::host::invocation;

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn create_custom_key_store(
        &self,
        ctx: &CallContext<'_>,
        request: &CreateCustomKeyStoreRequest,
    ) -> Result<CreateCustomKeyStoreResponse, KmsError> {
        let reply = match invocation::is_repeated() {
            true => self.host.change_nothing(ctx.deadline, Reply::Done).await?,
            false => Box::pin(self.create_store(ctx, request)).await?,
        };
        match reply {
            Reply::KeyStore(id) => {
                Ok(CreateCustomKeyStoreResponse { custom_key_store_id: id.to_string() })
            }
            other => Err(internal_error("a new key store has no id", &format!("{other:?}"))),
        }
    }

    async fn create_store(
        &self,
        ctx: &CallContext<'_>,
        request: &CreateCustomKeyStoreRequest,
    ) -> Result<Reply, KmsError> {
        let (backend, secret) = members::new_backend(request)?;
        let store = CustomKeyStoreId::from_random(self.host.random());
        let command = KeyStoreCommand::Create {
            store,
            account: ctx.requester.account(),
            name: request.custom_key_store_name.clone(),
            backend: backend.clone(),
            trust_anchor: request.trust_anchor_certificate.as_deref().and_then(members::anchor),
            credential: self.seal_credential(ctx, store, secret).await?,
        };
        ctx.state.check_key_store_command(&command)?;
        if let StoreBackend::Proxy { endpoint, path, access_key_id } = backend {
            self.check_proxy(ctx, endpoint, path, (access_key_id, StoreCredential::new(secret)))
                .await?;
        }
        self.host.change(ctx.deadline, command.into()).await
    }

    pub(crate) async fn update_custom_key_store(
        &self,
        ctx: &CallContext<'_>,
        request: &UpdateCustomKeyStoreRequest,
    ) -> Result<UpdateCustomKeyStoreResponse, KmsError> {
        if !invocation::is_repeated() {
            Box::pin(self.update_store(ctx, request)).await?;
        }
        Ok(UpdateCustomKeyStoreResponse {})
    }

    async fn update_store(
        &self,
        ctx: &CallContext<'_>,
        request: &UpdateCustomKeyStoreRequest,
    ) -> Result<(), KmsError> {
        let account = ctx.requester.account();
        let store = ctx.state.own_key_store(account, &request.custom_key_store_id)?;
        let (mut change, secret) = members::change(request, store.store_type())?;
        if let Some(secret) = secret {
            change.credential = Some(self.seal_credential(ctx, store.id, secret).await?);
        }
        let command = KeyStoreCommand::Update { store: store.id, account, change: change.clone() };
        ctx.state.check_key_store_command(&command)?;
        self.check_changed_proxy(ctx, store, change, secret).await?;
        self.host.change(ctx.deadline, command.into()).await?;
        self.key_stores.follow_state();
        Ok(())
    }

    pub(crate) async fn connect_custom_key_store(
        &self,
        ctx: &CallContext<'_>,
        request: &ConnectCustomKeyStoreRequest,
    ) -> Result<ConnectCustomKeyStoreResponse, KmsError> {
        let command = |store, account| KeyStoreCommand::Connect { store, account };
        self.change_store(ctx, &request.custom_key_store_id, command).await?;
        Ok(ConnectCustomKeyStoreResponse {})
    }

    pub(crate) async fn disconnect_custom_key_store(
        &self,
        ctx: &CallContext<'_>,
        request: &DisconnectCustomKeyStoreRequest,
    ) -> Result<DisconnectCustomKeyStoreResponse, KmsError> {
        let command = |store, account| KeyStoreCommand::Disconnect { store, account };
        self.change_store(ctx, &request.custom_key_store_id, command).await?;
        Ok(DisconnectCustomKeyStoreResponse {})
    }

    pub(crate) async fn delete_custom_key_store(
        &self,
        ctx: &CallContext<'_>,
        request: &DeleteCustomKeyStoreRequest,
    ) -> Result<DeleteCustomKeyStoreResponse, KmsError> {
        let command = |store, account| KeyStoreCommand::Delete { store, account };
        self.change_store(ctx, &request.custom_key_store_id, command).await?;
        Ok(DeleteCustomKeyStoreResponse {})
    }

    /// Proposes a command that needs only the store and the caller's account.
    async fn change_store(
        &self,
        ctx: &CallContext<'_>,
        id: &str,
        command: fn(CustomKeyStoreId, AccountId) -> KeyStoreCommand,
    ) -> Result<(), KmsError> {
        // The store may be gone by now.
        if invocation::is_repeated() {
            return Ok(());
        }
        let store = ctx.state.own_key_store(ctx.requester.account(), id)?;
        self.host.change(ctx.deadline, command(store.id, store.account).into()).await?;
        self.key_stores.follow_state();
        Ok(())
    }

    async fn seal_credential(
        &self,
        ctx: &CallContext<'_>,
        store: CustomKeyStoreId,
        secret: &str,
    ) -> Result<SealedToken, KmsError> {
        let domain_key = self.host.active_domain_key(ctx.state).await?;
        self.host
            .hsm
            .seal_secret(domain_key, Purpose::Store(store), secret.as_bytes())
            .map_err(|e| hsm_error(&e))
    }

    /// Checks the proxy as a change would configure it. The stored secret only signs the request, so
    /// a new endpoint does not learn it.
    async fn check_changed_proxy(
        &self,
        ctx: &CallContext<'_>,
        store: &KeyStore,
        change: StoreChange,
        secret: Option<&str>,
    ) -> Result<(), KmsError> {
        let StoreBackend::Proxy { endpoint, path, access_key_id } = store.backend.clone() else {
            return Ok(());
        };
        if change.endpoint.is_none() && change.path.is_none() && secret.is_none() {
            return Ok(());
        }
        let secret = match secret {
            Some(secret) => StoreCredential::new(secret),
            None => self.stored_secret(ctx, store).await?,
        };
        let credential = (change.access_key_id.unwrap_or(access_key_id), secret);
        let (endpoint, path) = (change.endpoint.unwrap_or(endpoint), change.path.unwrap_or(path));
        self.check_proxy(ctx, endpoint, path, credential).await
    }

    async fn stored_secret(
        &self,
        ctx: &CallContext<'_>,
        store: &KeyStore,
    ) -> Result<StoreCredential, KmsError> {
        if let Some(domain_key) = store.credential.domain_key_id() {
            self.host.open_domain_key(ctx.state, domain_key).await?;
        }
        self.host.hsm.open_store_credential(store.id, &store.credential).map_err(|e| hsm_error(&e))
    }

    async fn check_proxy(
        &self,
        ctx: &CallContext<'_>,
        endpoint: String,
        path: String,
        credential: (String, StoreCredential),
    ) -> Result<(), KmsError> {
        let target = ProxyTarget { endpoint, path, region: ctx.region.to_string() };
        self.key_stores
            .check_proxy(
                ctx.requester.account(),
                (ctx.operation, *ctx.request_id),
                &target,
                credential,
            )
            .await
    }
}
