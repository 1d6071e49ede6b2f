//! Creates keys in custom key stores.

use keyward_api::CreateKeyRequest;
use keyward_env::BoxFuture;
use keyward_key_store::{Fault, RequestMetadata, TokenKey};
use keyward_model::{
    CustomKeyStoreType, ErrorCode, KeyFamily, KeyId, KeySpec, KeyType, KeyUsage, KmsError, Reason,
    key_arn,
};
use keyward_raft::NodeEnv;
use keyward_state::{KeyStore, KeyStoreCommand, NewStoredKey, SessionKind, StoredKey};

use super::Keys;
use super::context::CallContext;
use crate::audit::uuid;
use crate::errors::hsm_error;
use crate::key_stores::calls::{ProxyCall, StoreCall};
use crate::key_stores::errors::Failure;
use crate::resolve;

/// Returns whether a request is for a key in a store, or has a member that only such a key has.
pub(super) fn concerns_store(request: &CreateKeyRequest, key_type: KeyType) -> bool {
    key_type.origin.store_type().is_some()
        || request.custom_key_store_id.is_some()
        || request.xks_key_id.is_some()
}

/// Returns what a proxy learns about a call.
pub(super) fn proxy_call<'a>(
    ctx: &CallContext<'_>,
    external_key: &'a str,
    key_arn: Option<&str>,
) -> ProxyCall<'a> {
    let identity = &ctx.requester.identity;
    let metadata = RequestMetadata {
        request_id: uuid(*ctx.request_id),
        operation: ctx.operation.name(),
        principal_arn: Some(identity.arn().to_string()),
        key_arn: key_arn.map(str::to_owned),
        via_service: match identity.session_kind() {
            Some(SessionKind::Forwarded { via, .. }) => Some(via.to_string()),
            _ => None,
        },
    };
    ProxyCall { external_key, metadata }
}

/// Checks that the members of a request fit together. Returns the id of the store, and its type.
fn validate(
    request: &CreateKeyRequest,
    KeyType { spec, usage, origin }: KeyType,
) -> Result<(&str, CustomKeyStoreType), KmsError> {
    let is_external = origin.store_type() == Some(CustomKeyStoreType::External);
    if request.xks_key_id.is_some() != is_external {
        return Err(KmsError::validation(
            "XksKeyId is required if Origin is EXTERNAL_KEY_STORE, and not valid otherwise.",
        )
        .because(if is_external { Reason::NeedsXksKey } else { Reason::TakesNoXksKey }));
    }
    let (Some(store), Some(store_type)) = (&request.custom_key_store_id, origin.store_type())
    else {
        return Err(KmsError::validation(
            "CustomKeyStoreId is required if Origin is AWS_CLOUDHSM or EXTERNAL_KEY_STORE, and not \
             valid otherwise.",
        ));
    };
    if request.multi_region == Some(true) {
        return Err(KmsError::unsupported(
            "A key in a custom key store cannot be a multi-Region key: omit MultiRegion.",
        ));
    }
    let signs = usage == KeyUsage::SignVerify
        && spec != KeySpec::Ed25519
        && matches!(spec.family(), KeyFamily::Rsa | KeyFamily::Ecc);
    if spec != KeySpec::SymmetricDefault && (is_external || !signs) {
        let others = if is_external { "" } else { ", or an RSA or ECDSA key for SIGN_VERIFY" };
        return Err(KmsError::validation(format!(
            "KeySpec {spec} with KeyUsage {usage} is not supported for Origin {origin}: use \
             SYMMETRIC_DEFAULT{others}."
        )));
    }
    Ok((store, store_type))
}

impl<E: NodeEnv> Keys<E> {
    /// Creates the key `key` in a store.
    pub(super) fn create_in_store<'a>(
        &'a self,
        ctx: &'a CallContext<'_>,
        request: &'a CreateKeyRequest,
        key: KeyId,
        key_type: KeyType,
    ) -> BoxFuture<'a, Result<(), KmsError>> {
        Box::pin(async move {
            let (id, store_type) = validate(request, key_type)?;
            let account = ctx.requester.account();
            let store = ctx.state.own_key_store(account, id)?;
            if store.store_type() != store_type {
                let (article, reason) = if store.cluster().is_some() {
                    ("no", Reason::TakesNoXksKey)
                } else {
                    ("an", Reason::NeedsXksKey)
                };
                return Err(KmsError::validation(format!(
                    "Custom key store {id} needs Origin {} and {article} XksKeyId.",
                    store.store_type().origin()
                ))
                .because(reason));
            }
            store.require_connected()?;
            let tags = resolve::tags(&request.tags)?;
            let bypass = request.bypass_policy_lockout_safety_check;
            let policy = match &request.policy {
                Some(text) => {
                    Some(self.new_key_policy(ctx, text, bypass, (ctx.region, key), &tags).await?)
                }
                None => None,
            };
            let domain_key = self.host.active_domain_key(ctx.state).await?;
            let material = key_type
                .is_symmetric_encryption()
                .then(|| self.host.hsm.generate_backing_key(domain_key, key))
                .transpose()
                .map_err(|e| hsm_error(&e))?;
            let external_key = request.xks_key_id.clone();
            let new = NewStoredKey {
                key,
                account,
                description: request.description.clone().unwrap_or_default(),
                tags,
                policy,
                key_type,
                stored: StoredKey { store: store.id, external_key, public_key: None },
                material,
            };
            match (store.cluster(), &request.xks_key_id) {
                (Some(cluster), _) => self.create_in_token(ctx, store, cluster, new).await,
                (None, external_key) => {
                    let external_key = external_key.as_deref().unwrap_or_default();
                    self.check_external_key(ctx, store, external_key).await?;
                    self.commit_key(ctx, new).await
                }
            }
        })
    }

    async fn check_external_key(
        &self,
        ctx: &CallContext<'_>,
        store: &KeyStore,
        external_key: &str,
    ) -> Result<(), KmsError> {
        if let Some(other) = ctx.state.key_with_external_id(store.id, external_key) {
            return Err(KmsError::new(
                ErrorCode::XksKeyAlreadyInUseException,
                format!("External key {external_key} belongs to key {other}: choose another."),
            ));
        }
        let call = StoreCall { store, deadline: ctx.deadline };
        let proxy_call = proxy_call(ctx, external_key, None);
        let checked = self.key_stores.check_external_key(call, &proxy_call).await;
        checked.map_err(|failure| failure.of_creation(store.id, store.store_type()))
    }

    /// Creates a key in a token. The intent is recorded in the state first, so that a crash leaves
    /// no untracked key in the token.
    async fn create_in_token(
        &self,
        ctx: &CallContext<'_>,
        store: &KeyStore,
        cluster: &str,
        mut new: NewStoredKey,
    ) -> Result<(), KmsError> {
        let (key, account) = (new.key, new.account);
        let call = StoreCall { store, deadline: ctx.deadline };
        let failed = |failure: Failure| failure.of_creation(store.id, store.store_type());
        self.key_stores.check_reachable(call).await.map_err(failed)?;
        let begin = KeyStoreCommand::BeginKey { store: store.id, account, key };
        self.host.change(ctx.deadline, begin.into()).await.map_err(|error| {
            // Whatever became of this command, the key does not exist.
            match error.outcome_unknown {
                true => KmsError::new(error.code, "no key was created in time: try again"),
                false => error,
            }
        })?;
        let label = TokenKey { id: key, arn: key_arn(ctx.region, account, key) };
        // The leader abandons the key later if the token or the Region may still be creating it.
        let (result, is_open) =
            match self.key_stores.generate(call, &label, new.key_type.spec).await {
                Ok(public_key) => {
                    new.stored.public_key = public_key;
                    let result = self.commit_key(ctx, new).await;
                    let is_open = result.as_ref().is_err_and(|error| error.outcome_unknown);
                    (result, is_open)
                }
                Err(failure) => (Err(failed(failure)), failure == Failure::Call(Fault::Timeout)),
            };
        if result.is_err() && !is_open {
            self.key_stores.abandon(cluster, key);
        }
        result
    }

    async fn commit_key(&self, ctx: &CallContext<'_>, new: NewStoredKey) -> Result<(), KmsError> {
        ctx.request.unnamed_key.get_or_init(|| new.key);
        self.host.change(ctx.deadline, KeyStoreCommand::CreateKey(new).into()).await.map(drop)
    }
}
