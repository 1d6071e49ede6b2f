//! The arguments of the HSM's commands.

use std::borrow::Cow;

use keyward_model::{
    CustomKeyStoreId, DomainKeyId, KeyId, KeyMaterialId, KeySpec, NodeId, Region, Timestamp,
};

use crate::{PlainMaterial, ResealRequest, SealedToken};

/// What a secret is sealed for. It opens for nothing else.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// The private key of the Region's authority, which signs certificates.
    Authority,
    /// The PIN or the secret access key that logs in to this store.
    Store(CustomKeyStoreId),
    /// A secret with which a caller proves who it is.
    Caller(CallerSecret),
}

/// The kinds of secret that both Keyward and a caller know.
#[derive(Clone, Copy, Debug)]
pub enum CallerSecret {
    /// A secret access key.
    AccessKey,
    /// Signing keys that another Region has derived from one, each after the other.
    SigningKeys,
    /// The token of a session.
    SessionToken,
}

impl Purpose {
    /// Returns the label that sealed tokens are bound to. Stored tokens depend on these texts.
    pub(crate) fn label(self) -> Cow<'static, str> {
        match self {
            Self::Authority => "keyward certificate authority".into(),
            Self::Store(store) => format!("credential of custom key store {store}").into(),
            Self::Caller(CallerSecret::AccessKey) => "keyward access key".into(),
            Self::Caller(CallerSecret::SigningKeys) => "keyward signing keys".into(),
            Self::Caller(CallerSecret::SessionToken) => "keyward session token".into(),
        }
    }
}

/// The key pairs of a Region.
#[derive(Clone, Copy, Debug)]
pub enum RegionKey {
    /// Signs certificates.
    Authority,
    /// Other Regions seal key material to it.
    Transfer,
}

/// Where new key material comes from.
pub enum NewMaterial<'a> {
    /// From [`PlainMaterial::generate`].
    Generated(&'a PlainMaterial),
    /// Plaintext material that the key's owner has supplied.
    Known(KeySpec, &'a [u8]),
    /// From ImportKeyMaterial.
    Imported {
        /// The spec of the KMS key.
        spec: KeySpec,
        /// The import token, whose domain key must be open too.
        token: &'a SealedToken,
        /// The material, encrypted for the token's wrapping key.
        wrapped: &'a [u8],
        /// Region time.
        now: Timestamp,
    },
}

/// The expected content of a sealed token.
#[derive(Clone, Copy, Debug)]
pub enum Sealed {
    /// This material of this key.
    Material(KeyId, KeyMaterialId),
    /// The Region's private transfer key.
    TransferKey,
}

/// A secret to export from this node, and its recipient.
pub enum Export<'a> {
    /// An open domain key, for a registered root of another node.
    DomainKey {
        /// The key.
        id: DomainKeyId,
        /// The node that the connection has authenticated.
        node: NodeId,
        /// The reseal request of that node.
        request: &'a ResealRequest,
    },
    /// Open domain keys, for the Region's recovery key.
    Recovery(&'a [DomainKeyId]),
    /// Something for a linked Region.
    ToRegion {
        /// The recipient.
        region: &'a Region,
        /// The kind of secret that is sent.
        what: Transferred<'a>,
        /// The material, or the secret access key.
        token: &'a SealedToken,
        /// Names both Regions and the occasion. The recipient must know it.
        info: &'a [u8],
    },
    /// Many materials in one message, for a linked Region with a replica of each key.
    Batch {
        /// The recipient.
        region: &'a Region,
        /// The materials, each with its token.
        materials: &'a [(BatchEntry, SealedToken)],
    },
}

/// Names one material of a batch.
#[derive(Clone, Debug)]
pub struct BatchEntry {
    /// The key.
    pub key: KeyId,
    /// The material.
    pub material: KeyMaterialId,
    /// As in [`Export::ToRegion`].
    pub info: Vec<u8>,
}

/// What Regions send to each other.
#[derive(Clone, Copy, Debug)]
pub enum Transferred<'a> {
    /// Key material, for a Region with a replica of the key.
    Material(KeyId, KeyMaterialId),
    /// A secret access key, for a Region with a wide link.
    AccessKey,
    /// The signing keys of an access key, for these credential scopes.
    SigningKeys(&'a [String]),
}

/// What another Region has exported.
pub struct Import<'a> {
    /// This Region's private transfer key.
    pub own_key: &'a SealedToken,
    /// The other Region's public transfer key.
    pub sender: &'a [u8],
    /// What the message must contain.
    pub what: Transferred<'a>,
    /// As in [`Export::ToRegion`].
    pub info: &'a [u8],
    /// The result of the export.
    pub message: &'a [u8],
}

/// A batch that another Region has exported.
pub struct BatchImport<'a> {
    /// This Region's private transfer key.
    pub own_key: &'a SealedToken,
    /// The other Region's public transfer key.
    pub sender: &'a [u8],
    /// What the message must contain, in this order.
    pub entries: &'a [BatchEntry],
    /// The result of the export.
    pub message: &'a [u8],
}
