//! KMS keys with their materials, aliases, grants, tombstones, replication rows and objects.

pub(crate) mod apply;
pub(crate) mod destructions;
pub(crate) mod grants;
pub(crate) mod import;
mod key_map;
pub(crate) mod multi_region;
pub(crate) mod objects;
mod queries;
pub(crate) mod replica_deletion;
pub(crate) mod rows;
mod sizes;
mod stored;
mod usage;
mod writes;

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{AccountId, AliasName, KeyId, KeyMaterialId, KeyState, Timestamp};
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use self::grants::Grants;
use self::key_map::{KeyIdHashBuilder, KeyMap};
use self::sizes::SharedPolicy;
use crate::identities::document::BoundPolicy;
use crate::invariants::Found;
use crate::links::feed::FeedRef;
use crate::tables::{Declaration, Schema};

pub use self::destructions::Destruction;
pub use self::grants::{Grant, GrantId};
pub use self::import::{Import, ImportOptions, ImportType, MaterialDeletion};
pub use self::multi_region::{
    Epoch, InitialProperties, KeyUpdate, KeyView, Lineage, MultiRegionKey, OfferId, PrimaryOffer,
    RelatedKey, ReplicationState, SharedProperties, Version,
};
pub use self::objects::{
    Attributes, ClientCertificate, KmipClient, Object, ObjectChange, ObjectCommand, ObjectCursor,
    ObjectDates, ObjectForm, ObjectKind, ObjectPage, ObjectState, ObjectUse, PortCertificate,
    Transition,
};
pub use self::replica_deletion::{DeletionSecret, ReplicaDeletion, ReplicaProof};
pub use self::rows::{Alias, Key, KeyUse, Material, Rotation, RotationKind, Tombstone};

/// This part of the state: its own rows and indexes, with all earlier parts nested inside.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeysPart {
    pub(crate) earlier: crate::stores::StoresPart,
    by_id: KeyMap,
    account_keys: RedBlackTreeMapSync<(AccountId, KeyId), ()>,
    key_counts: RedBlackTreeMapSync<AccountId, u32>,
    aliases: RedBlackTreeMapSync<(AccountId, AliasName), Arc<Alias>>,
    key_aliases: RedBlackTreeMapSync<KeyId, BTreeSet<AliasName>>,
    /// The default key policy of each account that has keys.
    default_key_policies: RedBlackTreeMapSync<AccountId, BoundPolicy>,
    /// How many keys have each key policy. The keys of an account share one copy of it in memory.
    key_policies: RedBlackTreeMapSync<(AccountId, SharedPolicy), u32>,
    grants: Grants,
    /// Keys with automatic rotation, by the time of their next rotation.
    rotations_due: RedBlackTreeMapSync<(Timestamp, KeyId), ()>,
    /// Keys with a pending material.
    open_rotations: RedBlackTreeMapSync<KeyId, ()>,
    /// Keys that wait for their deletion, by date.
    deletions_due: RedBlackTreeMapSync<(Timestamp, KeyId), ()>,
    tombstones: RedBlackTreeMapSync<KeyId, Arc<Tombstone>>,
    /// Deleted keys by the number of their deletion.
    deletions: RedBlackTreeMapSync<u64, KeyId>,
    /// Imported materials that expire, by date.
    expiries: RedBlackTreeMapSync<(Timestamp, KeyId, KeyMaterialId), ()>,
    /// Deleted imported materials by the number of their last deletion.
    material_deletions: RedBlackTreeMapSync<u64, KeyMaterialId>,
    /// The last deletion of each imported material.
    last_material_deletions: RedBlackTreeMapSync<KeyMaterialId, MaterialDeletion>,
    /// The last use of each key.
    key_uses: HashTrieMapSync<KeyId, KeyUse, KeyIdHashBuilder>,
    /// Since when uses of keys are recorded. `None` in a Region that an earlier version
    /// initialized, until the first use is recorded.
    key_uses_since: Option<Timestamp>,
    /// The secret that proves this Region's own deletions ([`crate::ReplicaDeletion`]). `None`
    /// until it is needed.
    deletion_secret: Option<DeletionSecret>,
    multi_region: RedBlackTreeMapSync<KeyId, Arc<MultiRegionKey>>,
    objects: objects::Objects,
    object_uses: RedBlackTreeMapSync<(KeyId, Arc<str>), Timestamp>,
    last_object_purge: u64,
    object_cursors: objects::replicas::ObjectCursors,
    clients: objects::clients::Clients,
    port_certificate: Option<Arc<PortCertificate>>,
}

impl KeysPart {
    pub(crate) fn tombstones(&self) -> &RedBlackTreeMapSync<KeyId, Arc<Tombstone>> {
        &self.tombstones
    }

    pub(crate) fn multi_region_rows(&self) -> &RedBlackTreeMapSync<KeyId, Arc<MultiRegionKey>> {
        &self.multi_region
    }

    pub(crate) fn last_material_deletions(
        &self,
    ) -> &RedBlackTreeMapSync<KeyMaterialId, MaterialDeletion> {
        &self.last_material_deletions
    }

    pub(crate) fn by_id(&self) -> &KeyMap {
        &self.by_id
    }

    pub(crate) fn aliases(&self) -> &RedBlackTreeMapSync<(AccountId, AliasName), Arc<Alias>> {
        &self.aliases
    }

    /// Returns since when uses of keys are recorded. `None` in a Region that an earlier version
    /// initialized, until the first use is recorded.
    #[must_use]
    #[inline]
    pub fn key_uses_since(&self) -> Option<Timestamp> {
        self.key_uses_since
    }

    /// Returns the secret that proves this Region's own deletions ([`crate::ReplicaDeletion`]). `None`
    /// until it is needed.
    #[must_use]
    #[inline]
    pub fn deletion_secret(&self) -> &Option<DeletionSecret> {
        &self.deletion_secret
    }
}

/// The part's tables and its rows of `meta`, in the order in which they are loaded.
pub(crate) const ROWS: &[Declaration] = &[
    replica_deletion::DeletionSecretRow::DECLARATION,
    rows::KeyUsesSinceRow::DECLARATION,
    multi_region::MultiRegionKeysTable::DECLARATION,
    rows::KeyUsesTable::DECLARATION,
    rows::TombstonesTable::DECLARATION,
    import::MaterialDeletionsTable::DECLARATION,
    rows::KeysTable::DECLARATION,
    rows::AliasesTable::DECLARATION,
    grants::GrantsTable::DECLARATION,
    rows::TokensTable::DECLARATION,
    objects::rows::ObjectsTable::DECLARATION,
    objects::rows::ObjectPurgeRow::DECLARATION,
    objects::uses::ObjectUsesTable::DECLARATION,
    objects::clients::KmipClientsTable::DECLARATION,
    objects::replicas::ObjectCursorsTable::DECLARATION,
    objects::port::PortCertificateRow::DECLARATION,
];

pub(crate) fn check(state: &KeysPart, found: &mut Found) {
    objects::check(state, found);
    for key in state.keys() {
        let mut unless = |holds, fault| found.unless(holds, "key", key.id, fault);
        let needs_none = key.key_type.origin.is_imported() || key.store.is_some();
        unless(
            (key.current as usize) < key.materials.len()
                || (key.materials.is_empty() && needs_none),
            "has no current material",
        );
        unless(
            key.deletion_date.is_none() || key.state == KeyState::PendingDeletion,
            "has a deletion date, and is not pending deletion",
        );
        unless(
            state.alias_names(key.id).count() == key.aliases as usize,
            "has a wrong count of aliases",
        );
    }
    for alias in state.aliases.values() {
        let has_key = state.key(&alias.target).is_some_and(|key| key.account == alias.account);
        found.unless(has_key, "the name", &alias.name, "leads to no key of its account");
    }
    for key in state.grants.keys() {
        found.unless(state.key(key).is_some(), "key", key, "has grants, and does not exist");
    }
    for key in state.keys().filter(|key| key.id.is_multi_region()) {
        let has_row = state.multi_region.get(&key.id).is_some_and(|row| row.account == key.account);
        found.unless(has_row, "key", key.id, "has no row for its replication");
    }
    for row in state.multi_region.values() {
        let is_sent = state.feed().get(&row.feed_index) == Some(&FeedRef::Key(row.key));
        found.unless(is_sent, "key", row.key, "is missing in the feed to other Regions");
    }
    for (key, stored) in state.keys().filter_map(|key| Some((key, key.store.as_ref()?))) {
        let has_store = state.key_store(&stored.store).is_some_and(|it| it.account == key.account);
        found.unless(has_store, "key", key.id, "is in no custom key store of its account");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;

    #[test]
    fn an_alias_without_its_key_is_named() {
        let mut state = State::default();
        assert!(state.contradictions().is_empty());
        state.index_alias(Arc::new(Alias {
            account: "111122223333".parse().unwrap(),
            name: "alias/a".parse().unwrap(),
            target: KeyId::from_random([1; 16]),
            created: Timestamp(0),
            updated: Timestamp(0),
        }));
        assert_eq!(state.contradictions(), ["the name alias/a leads to no key of its account"]);
    }
}
