//! The rows of custom key stores: registered tokens, stores, and the work that waits in a token.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{
    AccountId, ConnectionErrorCode, ConnectionState, CustomKeyStoreId, CustomKeyStoreType,
    ErrorCode, KeyId, KmsError, NodeId, Reason, Timestamp,
};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use crate::budgets::sizes::Charged;
use crate::codec;
use crate::ids::Fingerprint;
use crate::stores::StoresPart;
use crate::tables::{raw, table};

/// A PKCS#11 token that operators offer to accounts. Callers know only its cluster id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HsmRegistration {
    /// The cluster id.
    pub cluster: String,
    /// The path of the module.
    pub module: String,
    /// The token's label.
    pub label: String,
    /// The serial number, which breaks ties between tokens with this label.
    pub serial: Option<String>,
    /// The accounts that may use the token.
    pub accounts: BTreeSet<AccountId>,
    /// The certificate that a caller must give to create a store.
    pub trust_anchor: Option<Fingerprint>,
}

/// A custom key store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyStore {
    /// The store's id.
    pub id: CustomKeyStoreId,
    /// The account that owns it.
    pub account: AccountId,
    /// The name, which is unique in the account.
    pub name: String,
    /// When the store was created.
    pub created: Timestamp,
    /// Where the keys are.
    pub backend: StoreBackend,
    /// The PIN or the secret access key, sealed for this store.
    pub credential: SealedToken,
    /// Grows with each new credential, and when the credential goes to another token.
    pub generation: u64,
    /// Grows whenever nodes must drop their connections. It identifies a connection attempt.
    pub revision: u64,
    /// The connection state. Disconnecting takes no time, so it is never DISCONNECTING.
    pub connection: ConnectionState,
    /// Why the state is FAILED.
    pub error: Option<ConnectionErrorCode>,
    /// Whether the token has accepted or rejected this generation of the PIN.
    pub pin: PinStatus,
    /// The node that may try the PIN. A claim outlasts a disconnection, as its login may.
    pub claim: Option<LoginClaim>,
}

/// Where the keys of a store are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreBackend {
    /// In a registered token.
    Token {
        /// The token's cluster id.
        cluster: String,
        /// The certificate that the store's creator gave.
        trust_anchor: Option<String>,
    },
    /// Behind an XKS proxy.
    Proxy {
        /// `https://HOST[:PORT]`.
        endpoint: String,
        /// `[/PREFIX]/kms/xks/v1`.
        path: String,
        /// The id of the access key that signs requests.
        access_key_id: String,
    },
}

/// Whether a token has accepted or rejected a PIN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinStatus {
    /// The PIN has not been tried yet.
    Untried,
    /// The token has accepted the PIN.
    Accepted,
    /// The token has rejected the PIN. No node tries it again.
    Rejected(ConnectionErrorCode),
}

/// The right of one node to try a store's PIN once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginClaim {
    /// Identifies the attempt.
    pub id: [u8; 16],
    /// The node.
    pub node: NodeId,
    /// The generation of the PIN.
    pub generation: u64,
    /// When other nodes stop waiting for the outcome.
    pub expires: Timestamp,
}

/// The part of a KMS key that says where it is in a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    /// The store.
    pub store: CustomKeyStoreId,
    /// The id of the external key, behind a proxy.
    pub external_key: Option<String>,
    /// The DER SubjectPublicKeyInfo of a signing key.
    pub public_key: Option<Vec<u8>>,
}

/// A key that may be in a token, and is no KMS key. The row belongs to the token, so it outlasts
/// the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingKey {
    /// The token's cluster id.
    pub cluster: String,
    /// The key.
    pub key: KeyId,
    /// The account in the key's ARN.
    pub account: AccountId,
    /// When the task was set.
    pub since: Timestamp,
    /// What happens to the key.
    pub task: TokenTask,
}

/// What happens to a [`PendingKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenTask {
    /// A node generates the key in the token.
    Generate,
    /// The key was deleted, or can never be created, so a node destroys it. Nodes destroy no other
    /// keys.
    Destroy,
}

/// A row of the table `key_stores`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StoreRow {
    Hsm(#[serde(with = "codec::Requires::<9>")] Arc<HsmRegistration>),
    Store(#[serde(with = "codec::Requires::<9>")] Arc<KeyStore>),
    Pending(#[serde(with = "codec::Requires::<9>")] Arc<PendingKey>),
    /// The number of the last deletion of a credential ([`crate::KeysPart::deletion_count`]).
    CredentialDeletion(#[serde(with = "codec::Requires::<9>")] u64),
}

table! {
    /// Custom key stores, registered tokens, and the keys that wait in tokens.
    KeyStoresTable: KeyStores = 30, "key_stores" in stores::StoresPart, since KEY_STORES,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row StoreRow, key Vec<u8> as raw;
    key_of StoreRow::slot;
    replaces |part, row| part.store_row_like(row);
    index index_store_row(StoreRow) = StoresPart::insert_store_row;
    unindex StoresPart::take_store_row;
    fn put_store_row;
}

impl StoreRow {
    /// Returns the row's key in the table.
    pub(crate) fn slot(&self) -> Vec<u8> {
        match self {
            Self::Hsm(hsm) => format!("hsm/{}", hsm.cluster),
            Self::Store(store) => format!("store/{}", store.id),
            Self::Pending(row) => format!("pending/{}/{}", row.cluster, row.key),
            Self::CredentialDeletion(_) => "credential_deletion".to_owned(),
        }
        .into_bytes()
    }
}

impl KeyStore {
    /// Returns AWS's type of the store.
    #[must_use]
    pub fn store_type(&self) -> CustomKeyStoreType {
        match self.backend {
            StoreBackend::Token { .. } => CustomKeyStoreType::CloudHsm,
            StoreBackend::Proxy { .. } => CustomKeyStoreType::External,
        }
    }

    /// Returns the cluster id of the store's token.
    #[must_use]
    pub fn cluster(&self) -> Option<&str> {
        match &self.backend {
            StoreBackend::Token { cluster, .. } => Some(cluster),
            StoreBackend::Proxy { .. } => None,
        }
    }

    /// Whether the store's keys may be used.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.connection == ConnectionState::Connected
    }

    /// Whether nodes may contact the store.
    #[must_use]
    pub fn is_active(&self) -> bool {
        matches!(self.connection, ConnectionState::Connecting | ConnectionState::Connected)
    }

    /// Fails unless the store is connected.
    pub fn require_connected(&self) -> Result<(), KmsError> {
        match self.connection {
            ConnectionState::Connected => Ok(()),
            ConnectionState::Connecting => Err(self.invalid_state("wait until it is CONNECTED")),
            ConnectionState::Failed => {
                Err(self.invalid_state("disconnect it, repair the cause, and connect it"))
            }
            _ => Err(self.invalid_state("connect it first")),
        }
    }

    pub(crate) fn invalid_state(&self, fix: &str) -> KmsError {
        KmsError::new(
            ErrorCode::CustomKeyStoreInvalidStateException,
            format!("custom key store {} is {}: {fix}", self.id, self.connection),
        )
        .about(Reason::StoreTrouble, self.id)
    }

    /// Sets a state that ends all connections and attempts.
    pub(crate) fn enter(&mut self, state: ConnectionState, error: Option<ConnectionErrorCode>) {
        (self.connection, self.error) = (state, error);
        self.revision += 1;
    }

    /// Makes the store FAILED, if it is active.
    pub(crate) fn fail(&mut self, error: ConnectionErrorCode) {
        if self.is_active() {
            self.enter(ConnectionState::Failed, Some(error));
        }
    }
}

impl Charged for StoreRow {
    fn charge(&self) -> (AccountId, u64) {
        match self {
            Self::Store(store) => store.charge(),
            Self::Pending(key) => key.charge(),
            Self::Hsm(_) | Self::CredentialDeletion(_) => (AccountId::NONE, 0),
        }
    }
}

/// The charge has room for the longest name, URI and credential, so that no update exceeds a
/// budget.
impl Charged for KeyStore {
    fn charge(&self) -> (AccountId, u64) {
        let anchor = match &self.backend {
            StoreBackend::Token { trust_anchor: Some(text), .. } => text.len(),
            _ => 0,
        };
        (self.account, (4096 + anchor) as u64)
    }
}

impl Charged for PendingKey {
    fn charge(&self) -> (AccountId, u64) {
        (self.account, 448)
    }
}
