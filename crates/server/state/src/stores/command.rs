//! The commands about custom key stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::{
    AccountId, ConnectionErrorCode, CustomKeyStoreId, KeyId, KeyMaterialId, KeyType, NodeId,
};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::rows::{HsmRegistration, StoreBackend, StoredKey};
use crate::identities::document::BoundPolicy;
use crate::ids::Fingerprint;
use crate::stores::StoresPart;

/// A change of a registered token, a store, or a key in a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyStoreCommand {
    /// Registers a token.
    RegisterHsm(HsmRegistration),
    /// Changes a registration.
    UpdateHsm {
        /// The token's cluster id.
        cluster: String,
        /// The change.
        change: HsmChange,
    },
    /// Removes a registration that no store uses.
    RemoveHsm {
        /// The token's cluster id.
        cluster: String,
        /// Whether to forget the keys that wait to be destroyed in the token.
        abandon_keys: bool,
    },
    /// Creates a disconnected store.
    Create {
        /// The store's id.
        store: CustomKeyStoreId,
        /// The account that owns it.
        account: AccountId,
        /// The name.
        name: String,
        /// Where the keys are.
        backend: StoreBackend,
        /// The fingerprint of the backend's trust anchor, if that is a certificate.
        trust_anchor: Option<Fingerprint>,
        /// The PIN or the secret access key, sealed.
        credential: SealedToken,
    },
    /// Changes a store.
    Update {
        /// The store.
        store: CustomKeyStoreId,
        /// The caller's account.
        account: AccountId,
        /// The change.
        change: StoreChange,
    },
    /// Deletes a disconnected store without keys.
    Delete {
        /// The store.
        store: CustomKeyStoreId,
        /// The caller's account.
        account: AccountId,
    },
    /// Begins a connection attempt, unless it is certain to fail.
    Connect {
        /// The store.
        store: CustomKeyStoreId,
        /// The caller's account.
        account: AccountId,
    },
    /// Disconnects a store.
    Disconnect {
        /// The store.
        store: CustomKeyStoreId,
        /// The caller's account.
        account: AccountId,
    },
    /// Ends a connection attempt. Does nothing if the attempt is over.
    ReportConnection {
        /// The store.
        store: CustomKeyStoreId,
        /// The store's revision when the attempt began.
        revision: u64,
        /// Why the attempt failed.
        error: Option<ConnectionErrorCode>,
    },
    /// Asks for the right to try the PIN once. The reply is a [`crate::ClaimResult`].
    ClaimLogin {
        /// The store.
        store: CustomKeyStoreId,
        /// The revision whose PIN the node would try.
        revision: u64,
        /// The node.
        node: NodeId,
        /// Identifies the attempt. A node that has not tried the PIN yet may repeat it.
        claim: [u8; 16],
        /// How long other nodes wait for the outcome, in milliseconds.
        valid_ms: u32,
    },
    /// Ends a claim.
    ReportLogin {
        /// The store.
        store: CustomKeyStoreId,
        /// The generation of the PIN.
        generation: u64,
        /// The claim's id.
        claim: [u8; 16],
        /// What the token said.
        outcome: LoginOutcome,
    },
    /// Records the intent to generate a key in a token, so that a crash leaves a trace.
    BeginKey {
        /// The store.
        store: CustomKeyStoreId,
        /// The caller's account.
        account: AccountId,
        /// The key.
        key: KeyId,
    },
    /// Creates a key. In a token, it needs the intent, and ends it.
    CreateKey(NewStoredKey),
    /// Gives up an intent: the key is to be destroyed. Does nothing if the key was created.
    AbandonKey {
        /// The token's cluster id.
        cluster: String,
        /// The key.
        key: KeyId,
    },
    /// Records that a key that waited to be destroyed is gone from the token.
    KeyDestroyed {
        /// The token's cluster id.
        cluster: String,
        /// The key.
        key: KeyId,
    },
}

/// A change of a registration. What is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HsmChange {
    /// The path of the module.
    pub module: Option<String>,
    /// The token's label.
    pub label: Option<String>,
    /// The new serial number. `Some(None)` removes it.
    pub serial: Option<Option<String>>,
    /// Accounts that may use the token from now on.
    pub add_accounts: BTreeSet<AccountId>,
    /// Accounts that may no longer use it.
    pub remove_accounts: BTreeSet<AccountId>,
    /// The new trust anchor. `Some(None)` removes it.
    pub trust_anchor: Option<Option<Fingerprint>>,
}

/// A change of a store. What is `None` stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreChange {
    /// The name.
    pub name: Option<String>,
    /// The token's cluster id.
    pub cluster: Option<String>,
    /// The proxy's endpoint.
    pub endpoint: Option<String>,
    /// The proxy's path.
    pub path: Option<String>,
    /// The id of the proxy's access key.
    pub access_key_id: Option<String>,
    /// The PIN or the secret access key, sealed.
    pub credential: Option<SealedToken>,
}

/// A key to create in a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewStoredKey {
    /// The key's id.
    pub key: KeyId,
    /// The account that owns the key and the store.
    pub account: AccountId,
    /// The description.
    pub description: String,
    /// Tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// The key policy. `None` for the default one.
    pub policy: Option<Arc<BoundPolicy>>,
    /// Key spec, key usage and origin.
    pub key_type: KeyType,
    /// Where the key is.
    pub stored: StoredKey,
    /// The sealed material of a symmetric key, which encrypts before the store does.
    pub material: Option<(KeyMaterialId, SealedToken)>,
}

/// How a login has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginOutcome {
    /// The token has accepted the PIN.
    Accepted,
    /// The token has rejected the PIN.
    Rejected(ConnectionErrorCode),
    /// The token has not seen the PIN.
    NotTried,
    /// The token may have rejected the PIN.
    Unknown,
}

impl KeyStoreCommand {
    /// See [`crate::Command::is_preliminary`].
    pub(crate) fn is_preliminary(&self) -> bool {
        matches!(
            self,
            Self::ReportConnection { .. }
                | Self::ClaimLogin { .. }
                | Self::ReportLogin { .. }
                | Self::BeginKey { .. }
                | Self::AbandonKey { .. }
                | Self::KeyDestroyed { .. }
        )
    }

    /// Removes the material of a deleted key ([`crate::Command::scrub`]).
    pub(crate) fn scrub_material(&mut self, is_deleted: &dyn Fn(&KeyId) -> bool) -> bool {
        match self {
            Self::CreateKey(NewStoredKey { key, material: Some((_, token)), .. }) => {
                is_deleted(key) && scrub(token)
            }
            _ => false,
        }
    }

    /// Removes a credential that `state` does not have. `state` must include the command.
    pub(crate) fn scrub_credential(&mut self, state: &StoresPart) -> bool {
        match self {
            Self::Create { store, credential, .. }
            | Self::Update {
                store,
                change: StoreChange { credential: Some(credential), .. },
                ..
            } => {
                state.key_store(store).is_none_or(|row| row.credential != *credential)
                    && scrub(credential)
            }
            _ => false,
        }
    }
}

/// Empties a token. Returns whether it had bytes.
fn scrub(token: &mut SealedToken) -> bool {
    !std::mem::replace(token, SealedToken::from_bytes(Vec::new())).as_bytes().is_empty()
}
