//! The rows of keys and aliases.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::{AccountId, AliasName, KeyId, KeyMaterialId, KeyState, KeyType, Timestamp};
use keyward_sealed::SealedToken;
use serde::{Deserialize, Serialize};

use super::import::Import;
use crate::identities::document::BoundPolicy;
use crate::keys::KeysPart;
use crate::stores::rows::StoredKey;
use crate::tables::{meta_row, table};

/// A successful cryptographic operation with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// When the operation completed, in Region time.
    pub at: Timestamp,
    /// The operation.
    pub operation: Operation,
    /// The request id that the caller received.
    pub request_id: [u8; 16],
    /// The id of the operation's audit record. `None` if the node keeps no audit trail.
    pub event_id: Option<[u8; 16]>,
}

table! {
    /// The last use of each key.
    KeyUsesTable: KeyUses = 17, "key_uses" in keys::KeysPart, since OLDEST,
    backup WithOthers, restore Changes, link Changes, budget Ignores;
    row (KeyId, KeyUse), key KeyId as |id| id.bytes().to_vec();
    key_of |(key, _)| *key;
    index |part, (key, used)| part.key_uses.insert_mut(key, used);
    fn put_key_use;
}

meta_row! {
    KeyUsesSinceRow: "key_uses_since" in keys::KeysPart, since OLDEST, backup WithOthers;
    fn put_key_uses_since(Timestamp) = |part, row| part.key_uses_since = Some(row)
}

/// A KMS key, without its key material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The key's id.
    pub id: KeyId,
    /// The account that owns it.
    pub account: AccountId,
    /// The description.
    pub description: String,
    /// The key state.
    pub state: KeyState,
    /// When the key was created.
    pub created: Timestamp,
    /// When the key will be deleted. Set only in the state PendingDeletion.
    pub deletion_date: Option<Timestamp>,
    /// Tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// All materials: those that only decrypt, the one that encrypts, and the pending one during a
    /// rotation. Empty before the first import into a key of origin EXTERNAL, and for a signing
    /// key in a token.
    pub materials: Vec<Material>,
    /// The index of the material that encrypts.
    pub current: u32,
    /// The rotation setting.
    pub rotation: Rotation,
    /// The number of aliases of the key.
    pub aliases: u32,
    /// Key spec, key usage and origin.
    #[serde(with = "crate::codec::Since::<2>")]
    pub key_type: KeyType,
    /// The imports of the materials in this Region. Empty unless the origin is EXTERNAL.
    #[serde(with = "crate::codec::Since::<2>")]
    pub imports: BTreeMap<KeyMaterialId, Import>,
    /// The key policy. `None` for the default one.
    #[serde(with = "crate::codec::Since::<3>")]
    pub policy: Option<Arc<BoundPolicy>>,
    /// Where the key is in a custom key store. Callers see its [`crate::KeysPart::key_state`].
    #[serde(with = "crate::codec::Since::<9>")]
    pub store: Option<Arc<StoredKey>>,
    /// The waiting period that ends at [`Self::deletion_date`]. Zero if it is not known.
    #[serde(with = "crate::codec::Since::<12>")]
    pub deletion_days: u8,
}

pub(super) fn key_row(id: &KeyId) -> Vec<u8> {
    [&[u8::from(id.is_multi_region())], &id.bytes()[..]].concat()
}

table! {
    /// KMS keys without their material.
    KeysTable: Keys = 1, "keys" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row Key, key KeyId as key_row;
    key_of |key| key.id;
    replaces |part, key| part.by_id.get(&key.id);
    index index_key(Arc<Key>) = KeysPart::insert_key;
    unindex KeysPart::take_key;
}

/// Stands in for the current material of a key that has none ([`Key::materials`]). No sealed key
/// material belongs to it.
static NO_MATERIAL: Material = Material {
    id: KeyMaterialId::new([0; 32]),
    introduced: Timestamp(0),
    rotated: None,
    kind: None,
};

impl Key {
    /// Returns the material that encrypts.
    #[must_use]
    pub fn current_material(&self) -> &Material {
        self.materials.get(self.current as usize).unwrap_or(&NO_MATERIAL)
    }

    /// Returns the material with that id.
    #[must_use]
    pub fn material(&self, id: &KeyMaterialId) -> Option<&Material> {
        self.materials.iter().find(|m| m.id == *id)
    }

    /// Returns the material that a rotation has added and that does not encrypt yet.
    #[must_use]
    pub fn pending_material(&self) -> Option<&Material> {
        self.materials.get(self.current as usize + 1)
    }
}

/// The record of a deleted key. It is kept forever, so that nothing can bring the key back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The key's id.
    pub key: KeyId,
    /// The account that owned it.
    pub account: AccountId,
    /// The scheduled deletion date.
    pub due: Timestamp,
    /// When the key was deleted.
    pub deleted: Timestamp,
    /// The number of the deletion: this Region numbers its deletions from 1. Each node reports the
    /// last deletion whose key material it has purged from its disk.
    pub number: u64,
    /// The ids of the key's materials.
    pub materials: Vec<KeyMaterialId>,
}

table! {
    /// Tombstones of deleted keys.
    TombstonesTable: Tombstones = 8, "tombstones" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row Tombstone, key KeyId as |id| id.bytes().to_vec();
    key_of |tombstone| tombstone.key;
    replaces |part, tombstone| part.tombstones.get(&tombstone.key);
    index index_tombstone(Arc<Tombstone>) = KeysPart::insert_tombstone;
    fn put_tombstone;
}

/// A key material of a KMS key. Its sealed token is in another table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Material {
    /// The material's id.
    pub id: KeyMaterialId,
    /// When the material was added.
    pub introduced: Timestamp,
    /// When the material began to encrypt, and why. `None` for the first material, and while the
    /// rotation to this material is pending.
    pub rotated: Option<(Timestamp, RotationKind)>,
    /// Why the material was added. Known while the rotation is pending; `rotated` repeats it once
    /// the material encrypts. `None` for the first material, and for staged material.
    pub kind: Option<RotationKind>,
}

table! {
    /// Sealed key material. It has a table of its own, so that a purge rewrites little else.
    TokensTable: Tokens = 2, "tokens" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Ignores;
    row SealedToken, key KeyMaterialId as |id| id.bytes().to_vec();
}

/// The reason for a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationKind {
    /// The rotation period was over.
    Automatic,
    /// A caller requested the rotation.
    OnDemand,
}

impl RotationKind {
    /// Returns AWS's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Automatic => "AUTOMATIC",
            Self::OnDemand => "ON_DEMAND",
        }
    }
}

/// The rotation setting of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Whether automatic rotation is enabled.
    pub enabled: bool,
    /// The rotation period in days.
    pub period_days: u32,
    /// When the next automatic rotation is due.
    pub next: Timestamp,
    /// The number of on-demand rotations so far.
    pub on_demand: u32,
}

/// An alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The account that owns the alias.
    pub account: AccountId,
    /// The name, including `alias/`.
    pub name: AliasName,
    /// The key that the alias refers to.
    pub target: KeyId,
    /// When the alias was created.
    pub created: Timestamp,
    /// When the alias was last associated with a key.
    pub updated: Timestamp,
}

table! {
    /// Aliases.
    AliasesTable: Aliases = 3, "aliases" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row Alias, key (AccountId, AliasName) as |(account, name)| format!("{account}/{name}").into_bytes();
    key_of |alias| (alias.account, alias.name.clone());
    replaces |part, alias| part.alias(alias.account, &alias.name);
    index index_alias(Arc<Alias>) = KeysPart::insert_alias;
    unindex KeysPart::take_alias;
    fn put_alias;
}
