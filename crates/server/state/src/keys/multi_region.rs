//! Rows about multi-Region keys, and the views of such keys that Regions
//! replicate to each other.
//!
//! A multi-Region key is one key in several Regions. Its *shared properties* (materials, rotation,
//! the list of Regions) follow the primary key. A *view* is what one Region knows of the key. The
//! shared properties have a version (epoch, sequence): of two views, every Region takes the one
//! with the higher version. Data that only grows is merged, never replaced: materials, and the
//! deletions of the key in each Region. So a view may arrive twice, late, or through a third
//! Region, and Regions that received the same views agree.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{AccountId, KeyId, KeyMaterialId, KeyType, Region, Timestamp};
use serde::{Deserialize, Serialize};

use super::replica_deletion::{ReplicaDeletion, ReplicaProof};
use super::rows::{Material, Rotation};
use crate::identities::document::BoundPolicy;
use crate::keys::KeysPart;
use crate::tables::table;

/// The most epochs kept per key. Lost changes of earlier epochs are not reported.
const LINEAGE_MAX: usize = 64;
/// Maximum number of key materials of a multi-Region key. A key that is rotated every 90 days
/// reaches it after 246 years.
pub(crate) const MATERIALS_MAX: usize = 1000;

/// Identifies an offer to become the primary Region.
pub type OfferId = [u8; 16];

/// An epoch of a multi-Region key: the time during which one Region is primary. The higher number
/// wins. Of two epochs with the same number, the one whose Region's name sorts later wins, so that
/// two Regions that are promoted at once cannot tie.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch {
    /// Increased whenever the primary key moves and with each promotion.
    pub number: u64,
    /// The primary Region.
    pub region: Region,
}

/// A version of the shared properties.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The epoch.
    pub epoch: Epoch,
    /// Change counter within the epoch.
    pub sequence: u64,
}

/// The versions at which the earlier epochs of a key ended, oldest first. An epoch ends with the
/// last version that the primary Region of the next epoch had received. Later changes of the ended
/// epoch are not part of the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredLineage", into = "StoredLineage")]
pub struct Lineage(Vec<Version>);

/// The stored form of a lineage. The first two variants have the bytes of an `Option<Version>`,
/// which earlier versions stored for the last epoch alone.
#[derive(Serialize, Deserialize)]
enum StoredLineage {
    Empty,
    Last(Version),
    All(Vec<Version>),
}

impl From<StoredLineage> for Lineage {
    fn from(stored: StoredLineage) -> Self {
        match stored {
            StoredLineage::Empty => Self::default(),
            StoredLineage::Last(version) => Self(vec![version]),
            // Another Region can send too many.
            StoredLineage::All(mut versions) => {
                versions.drain(..versions.len().saturating_sub(LINEAGE_MAX));
                Self(versions)
            }
        }
    }
}

impl From<Lineage> for StoredLineage {
    fn from(Lineage(mut versions): Lineage) -> Self {
        match (versions.len(), versions.pop()) {
            (1, Some(version)) => Self::Last(version),
            (_, Some(version)) => {
                versions.push(version);
                Self::All(versions)
            }
            (_, None) => Self::Empty,
        }
    }
}

impl Lineage {
    /// Returns the lineage of the next epoch, which begins from `version`.
    #[must_use]
    pub fn followed_by(&self, version: Version) -> Self {
        let skipped = (self.0.len() + 1).saturating_sub(LINEAGE_MAX);
        Self(self.0.iter().skip(skipped).cloned().chain([version]).collect())
    }

    /// Returns the version from which the present epoch began.
    #[must_use]
    pub fn last(&self) -> Option<&Version> {
        self.0.last()
    }

    /// Returns the version at which that epoch ended.
    #[must_use]
    pub fn of_epoch(&self, epoch: &Epoch) -> Option<&Version> {
        self.0.iter().find(|version| version.epoch == *epoch)
    }

    /// Whether the changes up to that version are part of the key, or were overwritten by a Region
    /// that knew them.
    #[must_use]
    pub fn includes(&self, version: &Version) -> bool {
        match self.of_epoch(&version.epoch) {
            Some(taken) => taken >= version,
            // The epoch is older than all epochs kept here.
            None => self.0.first().is_some_and(|first| version.epoch < first.epoch),
        }
    }
}

/// A related key: the key in one of its Regions, or a replica that is still to be created there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelatedKey {
    /// Increased with each ReplicateKey, so that a late view cannot bring back a deleted replica.
    pub generation: u64,
    /// The properties that a new replica begins with. `None` once the replica exists.
    pub initial: Option<InitialProperties>,
}

/// The initial properties of a replica. The replica's Region changes them independently afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitialProperties {
    /// The description.
    pub description: String,
    /// Tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// The key policy. `None` for the default one.
    #[serde(with = "crate::codec::Since::<3>")]
    pub policy: Option<Arc<BoundPolicy>>,
}

/// An offer to become the primary Region. The other Region accepts or declines it. The primary
/// Region may withdraw the offer by beginning a higher epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryOffer {
    /// The offer's id.
    pub id: OfferId,
    /// The Region that gets the offer.
    pub to: Region,
}

/// The replication row of a multi-Region key. It stays when the key is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultiRegionKey {
    /// The key's id.
    pub key: KeyId,
    /// The account that owns the key.
    pub account: AccountId,
    /// The replication state. `None` if this Region does not have the key.
    pub replication: Option<ReplicationState>,
    /// The last deletion of the key in each Region.
    pub deletions: BTreeMap<Region, ReplicaDeletion>,
    /// The last offer that this Region declined.
    pub declined_offer: Option<OfferId>,
    /// The generation of the last replica that this Region could not create, and the reason.
    pub failed_replica: Option<(u64, String)>,
    /// The position of the row's last change in this Region's feed, which other Regions pull.
    pub feed_index: u64,
    /// When the row last changed.
    pub changed_at: Timestamp,
    /// The proofs of [`ReplicaDeletion::replicated`], for Regions that had deleted the key.
    #[serde(with = "crate::codec::Since::<18>")]
    pub replica_proofs: BTreeMap<Region, ReplicaProof>,
}

table! {
    /// Replication rows of multi-Region keys.
    MultiRegionKeysTable: MultiRegionKeys = 12, "multi_region_keys" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Counts;
    row MultiRegionKey, key KeyId as |id| id.bytes().to_vec();
    key_of |row| row.key;
    replaces |part, row| part.multi_region.get(&row.key);
    index index_multi_region(Arc<MultiRegionKey>) = KeysPart::insert_multi_region;
    fn put_multi_region;
}

/// The replication state of a multi-Region key in a Region that has the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationState {
    /// The generation of this Region's key.
    pub generation: u64,
    /// The version of the shared properties.
    pub version: Version,
    /// The versions at which the earlier epochs ended.
    pub lineage: Lineage,
    /// The highest generation of any replica so far.
    pub last_generation: u64,
    /// Every Region that has the key, including this one.
    pub related: BTreeMap<Region, RelatedKey>,
    /// The open offer of the primary key.
    pub offer: Option<PrimaryOffer>,
    /// The former primary Region, until it acknowledges that this Region is the primary one.
    pub former_primary: Option<Region>,
    /// The waiting period before this primary key is deleted, in days. It begins when the last
    /// replica is deleted.
    pub window_days: Option<u32>,
    /// The staged material that each other Region has imported.
    #[serde(with = "crate::codec::Since::<2>")]
    pub staged_imports: BTreeMap<Region, KeyMaterialId>,
}

impl ReplicationState {
    /// Returns the state at the start of the next epoch, with `region` as the primary Region.
    pub(crate) fn in_next_epoch(self, region: Region) -> Self {
        // The other Region may have accepted the open offer, which begins an epoch that is one
        // higher. This epoch must be higher than that one.
        let step = if self.offer.is_some() { 2 } else { 1 };
        let number = self.version.epoch.number + step;
        Self {
            lineage: self.lineage.followed_by(self.version),
            version: Version { epoch: Epoch { number, region }, sequence: 0 },
            offer: None,
            ..self
        }
    }
}

impl MultiRegionKey {
    /// Whether `region` is the primary Region and has an open offer to another one.
    #[must_use]
    pub fn is_offered_by(&self, region: &Region) -> bool {
        self.replication.as_ref().is_some_and(|replication| {
            replication.offer.is_some() && replication.version.epoch.region == *region
        })
    }

    /// Returns the primary Region, as far as this Region knows.
    #[must_use]
    pub fn primary(&self) -> Option<&Region> {
        self.replication.as_ref().map(|replication| &replication.version.epoch.region)
    }

    /// Returns the last generation that was deleted in that Region. Generations begin at 1.
    #[must_use]
    pub fn deleted_generation(&self, region: &Region) -> u64 {
        self.deletions.get(region).map_or(0, |deletion| deletion.generation)
    }

    /// Ends the rights that a Region has only because the key was replicated to it
    /// ([`ReplicaDeletion::replicated`]). That replica counts as deleted from now on.
    pub(crate) fn revoke_replica(&mut self, region: &Region) {
        if let Some(deletion) = self.deletions.get_mut(region) {
            deletion.merge(&ReplicaDeletion::new(&self.key, deletion.replicated, None));
        }
    }

    /// Whether that Region may receive the key's view: the key is or was replicated there. The view
    /// of a key that was deleted in this Region names no related Region and no material, so every
    /// Region may receive it.
    #[must_use]
    pub fn is_visible_to(&self, region: &Region) -> bool {
        self.deletions.contains_key(region)
            || self
                .replication
                .as_ref()
                .is_none_or(|replication| replication.related.contains_key(region))
    }
}

/// What one Region knows of a multi-Region key. Regions replicate these views to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyView {
    /// The key's id.
    pub key: KeyId,
    /// The account that owns the key.
    pub account: AccountId,
    /// The shared properties. `None` if the Region does not have the key.
    pub shared: Option<Box<SharedProperties>>,
    /// The last deletion of the key in each Region.
    pub deletions: BTreeMap<Region, ReplicaDeletion>,
    /// The last offer that the Region declined.
    pub declined_offer: Option<OfferId>,
    /// The generation of the last replica that the Region could not create, and the reason.
    pub failed_replica: Option<(u64, String)>,
    /// Whether the key has objects there, which may have changed.
    #[serde(with = "crate::codec::Since::<18>")]
    pub has_objects: bool,
    /// See [`MultiRegionKey::replica_proofs`].
    #[serde(with = "crate::codec::Since::<18>")]
    pub replica_proofs: BTreeMap<Region, ReplicaProof>,
}

/// The shared properties of a multi-Region key, as one Region has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedProperties {
    /// The generation of that Region's key.
    pub generation: u64,
    /// The version of these properties.
    pub version: Version,
    /// See [`ReplicationState::lineage`].
    pub lineage: Lineage,
    /// See [`ReplicationState::last_generation`].
    pub last_generation: u64,
    /// See [`ReplicationState::related`].
    pub related: BTreeMap<Region, RelatedKey>,
    /// See [`ReplicationState::offer`].
    pub offer: Option<PrimaryOffer>,
    /// All materials that the Region has, in no particular order.
    pub materials: Vec<Material>,
    /// The material that encrypts.
    pub current: KeyMaterialId,
    /// The material that will encrypt once every Region has it.
    pub pending: Option<KeyMaterialId>,
    /// The rotation setting.
    pub rotation: Rotation,
    /// Key spec, key usage and origin.
    #[serde(with = "crate::codec::Since::<2>")]
    pub key_type: KeyType,
    /// The staged material, if that Region has imported it.
    #[serde(with = "crate::codec::Since::<2>")]
    pub staged_import: Option<KeyMaterialId>,
}

impl SharedProperties {
    /// Whether the material is staged ([`Key::staged_material`](crate::Key::staged_material)).
    pub(crate) fn is_staged(&self, material: &Material) -> bool {
        self.key_type.origin.is_imported()
            && self.pending == Some(material.id)
            && material.kind.is_none()
    }
}

/// An update of a key from another Region's feed, with the materials that this Region did not have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUpdate {
    /// The other Region's view of the key.
    pub view: KeyView,
    /// The missing materials, sealed for this Region.
    pub tokens: Vec<(KeyMaterialId, keyward_sealed::SealedToken)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    fn version(number: u64, region: &str, sequence: u64) -> Version {
        Version { epoch: Epoch { number, region: region.parse().unwrap() }, sequence }
    }

    #[test]
    fn a_short_lineage_has_the_bytes_of_an_optional_version() {
        let first = version(1, "eu-west-1", 5);
        let one = Lineage::default().followed_by(first.clone());
        for (old, new) in [(None, Lineage::default()), (Some(first), one.clone())] {
            assert_eq!(codec::encode(&old), codec::encode(&new));
            assert_eq!(codec::decode(&codec::encode(&old)), Ok(new));
        }
        let two = one.followed_by(version(2, "us-east-1", 0));
        assert_eq!(codec::decode(&codec::encode(&two)), Ok(two));
    }

    #[test]
    fn a_lineage_includes_the_versions_that_the_next_primary_had() {
        let lineage = Lineage::default()
            .followed_by(version(1, "eu-west-1", 5))
            .followed_by(version(2, "us-east-1", 3));
        assert!(lineage.includes(&version(1, "eu-west-1", 5)));
        assert!(!lineage.includes(&version(1, "eu-west-1", 6)));
        assert!(lineage.includes(&version(2, "us-east-1", 3)));
        assert!(!lineage.includes(&version(2, "ap-south-1", 1)), "it was promoted too, and lost");
        // Earlier versions stored the last epoch alone.
        let stored = Lineage(vec![version(2, "us-east-1", 3)]);
        assert!(stored.includes(&version(1, "eu-west-1", 6)));
    }

    #[test]
    fn a_lineage_is_bounded() {
        let mut lineage = Lineage::default();
        for number in 1..200 {
            lineage = lineage.followed_by(version(number, "eu-west-1", 0));
        }
        assert_eq!(lineage.0.len(), LINEAGE_MAX);
        assert_eq!(lineage.last(), Some(&version(199, "eu-west-1", 0)));
    }
}
