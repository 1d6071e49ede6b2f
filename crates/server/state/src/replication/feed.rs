//! The feed: the changes that other Regions pull from this Region. Also decides which of their
//! changes this Region accepts.

use std::ops::Bound;

use keyward_model::{KeyId, KeyMaterialId, Region, Timestamp};

use crate::certificates::rows::{AuthorityHolders, OutsideAuthority};
use crate::identities::entity::Entity;
use crate::identities::rows::{AccessKey, ForeignPrincipal, Principal};
use crate::keys::multi_region::{KeyView, MultiRegionKey, SharedProperties};
use crate::keys::replica_deletion::ReplicaDeletion;
use crate::links::feed::FeedRef;
use crate::replication::ReplicationPart;

/// An entry of the feed: a row that this Region replicates to other Regions.
#[derive(Clone, Copy, Debug)]
pub enum FeedEntry<'a> {
    /// A multi-Region key.
    Key(&'a MultiRegionKey),
    /// A principal of this Region.
    Principal(&'a Principal),
    /// A principal of another Region.
    Foreign(&'a ForeignPrincipal),
    /// An outside authority.
    Authority(&'a OutsideAuthority),
    /// An access key, or its tombstone.
    AccessKey(&'a AccessKey),
    /// An IAM entity of this Region, or its tombstone.
    Entity(&'a Entity),
}

impl FeedEntry<'_> {
    /// Returns the feed index of the row's last change, and the time of that change.
    #[must_use]
    pub fn last_change(&self) -> (u64, Timestamp) {
        match self {
            Self::Key(row) => (row.feed_index, row.changed_at),
            Self::Principal(principal) => (principal.feed_index, principal.changed_at),
            Self::Foreign(row) => (row.principal.feed_index, row.principal.changed_at),
            Self::Authority(row) => (row.feed_index, row.changed_at),
            Self::Entity(row) => (row.feed_index, row.changed_at),
            Self::AccessKey(row) => (row.feed_index, row.changed_at),
        }
    }
}

impl ReplicationPart {
    /// Returns the rows that changed after `index`, in the order of their last changes. A row that
    /// changes again moves to the end. So the feed is never longer than the number of rows, and
    /// never has to be truncated.
    pub fn feed_after(&self, index: u64) -> impl Iterator<Item = FeedEntry<'_>> {
        self.feed().range((Bound::Excluded(index), Bound::Unbounded)).filter_map(|(_, item)| {
            match item {
                FeedRef::Key(key) => {
                    self.multi_region_rows().get(key).map(|row| FeedEntry::Key(row))
                }
                FeedRef::Principal(arn) => {
                    self.principal_rows().get(arn.as_str()).map(|row| FeedEntry::Principal(row))
                }
                FeedRef::Foreign(arn, home) => {
                    self.foreign().get(&(arn.clone(), *home)).map(|row| FeedEntry::Foreign(row))
                }
                FeedRef::Entity(arn) => {
                    self.entity_row(&self.region_id(), arn).map(|row| FeedEntry::Entity(row))
                }
                FeedRef::AccessKey(id) => {
                    self.access_keys().get(id).map(|row| FeedEntry::AccessKey(row))
                }
                FeedRef::Authority(fingerprint, home) => {
                    self.authority(fingerprint, home).map(|row| FeedEntry::Authority(row))
                }
            }
        })
    }

    /// Returns the principal of a feed entry as other Regions receive it. `None` if the entry is no
    /// principal.
    #[must_use]
    pub fn replicated_principal(&self, entry: &FeedEntry<'_>) -> Option<ForeignPrincipal> {
        let mut replicated = match entry {
            FeedEntry::Key(_)
            | FeedEntry::Authority(_)
            | FeedEntry::AccessKey(_)
            | FeedEntry::Entity(_) => return None,
            FeedEntry::Principal(principal) => {
                let facts = self.region.as_ref()?;
                ForeignPrincipal {
                    home: facts.region.clone(),
                    home_id: facts.region_id,
                    principal: Principal::clone(principal),
                }
            }
            FeedEntry::Foreign(row) => ForeignPrincipal::clone(row),
        };
        // Feed indexes mean nothing in another Region.
        (replicated.principal.feed_index, replicated.principal.changed_at) = (0, Timestamp(0));
        Some(replicated)
    }

    /// Returns the outside authority of a feed entry as other Regions receive it. `None` if the
    /// entry is no authority.
    #[must_use]
    pub fn replicated_authority(entry: &FeedEntry<'_>) -> Option<OutsideAuthority> {
        let FeedEntry::Authority(row) = entry else { return None };
        // Feed indexes mean nothing in another Region.
        Some(OutsideAuthority {
            feed_index: 0,
            changed_at: Timestamp(0),
            holders: AuthorityHolders::default(),
            ..OutsideAuthority::clone(row)
        })
    }

    /// Returns this Region's view of a multi-Region key, as other Regions receive it.
    #[must_use]
    pub fn view_of(&self, id: &KeyId) -> Option<KeyView> {
        let row = self.multi_region_rows().get(id)?;
        let shared = row.replication.as_ref().zip(self.key(id)).map(|(replication, key)| {
            Box::new(SharedProperties {
                generation: replication.generation,
                version: replication.version.clone(),
                lineage: replication.lineage.clone(),
                last_generation: replication.last_generation,
                related: replication.related.clone(),
                offer: replication.offer.clone(),
                materials: key.materials.clone(),
                current: key.current_material().id,
                pending: key.pending_material().map(|material| material.id),
                rotation: key.rotation,
                key_type: key.key_type,
                staged_import: key
                    .staged_material()
                    .map(|staged| staged.id)
                    .filter(|id| key.has_token(id)),
            })
        });
        Some(KeyView {
            key: row.key,
            account: row.account,
            shared,
            deletions: row.deletions.clone(),
            declined_offer: row.declined_offer,
            failed_replica: row.failed_replica.clone(),
            has_objects: self.object_rows(row.key) > 0,
            replica_proofs: row.replica_proofs.clone(),
        })
    }

    /// Returns the materials that this Region needs to merge the view, and does not have.
    #[must_use]
    pub fn missing_materials(&self, view: &KeyView) -> Vec<KeyMaterialId> {
        let (Some(shared), Some(facts)) = (&view.shared, &self.region) else { return Vec::new() };
        // Imported material never leaves a Region.
        if shared.key_type.origin.stays_in_region() {
            return Vec::new();
        }
        let own_region = &facts.region;
        let row = self.multi_region_rows().get(&view.key);
        let recorded = row.map_or(0, |row| row.deleted_generation(own_region));
        let proved = self.verified_own_deletion(view).map_or(0, |deletion| deletion.generation);
        let deleted = recorded.max(proved);
        let is_live = |generation: u64| generation > deleted;
        let present = row.and_then(|row| row.replication.as_ref()).map(|own| own.generation);
        let expected = shared.related.get(own_region).map(|related| related.generation);
        // A Region that was restored may have a key that it had deleted. Merging the view deletes
        // that key, so its materials do not count as present.
        let key = present.filter(|own| is_live(*own)).and_then(|_| self.key(&view.key));
        if key.is_none() && !expected.is_some_and(is_live) {
            return Vec::new();
        }
        let is_missing = |id: &KeyMaterialId| key.is_none_or(|key| key.material(id).is_none());
        shared.materials.iter().map(|material| material.id).filter(is_missing).collect()
    }

    /// Returns the materials that the Region `from` must send with a view.
    ///
    /// These are the materials that this Region does not have. If this Region does not know that
    /// `from` has the key, `from` must also send a material that is already here. That proves that
    /// `from` has the key ([`crate::ReplicationPart::may_update_key`]). Returns nothing if `from` may not update the
    /// key.
    #[must_use]
    pub fn materials_to_request(&self, from: &Region, view: &KeyView) -> Vec<KeyMaterialId> {
        let mut requested = self.missing_materials(view);
        if !self.may_update_key(from, view, &[]) {
            // `from` sends materials only to Regions that have a replica according to its own view.
            let shared = view.shared.as_deref().filter(|shared| {
                !shared.key_type.origin.stays_in_region()
                    && self
                        .region
                        .as_ref()
                        .is_some_and(|own| shared.related.contains_key(&own.region))
            });
            let materials = shared.into_iter().flat_map(|shared| &shared.materials);
            let mut ids = materials.map(|material| material.id);
            match ids.find(|id| self.may_update_key(from, view, &[*id])) {
                Some(common) => requested.push(common),
                None => requested.clear(),
            }
        }
        requested
    }

    /// Whether the Region `from` may update a key of this Region with this view. `received` are the
    /// materials that `from` sent with the view.
    ///
    /// `from` may update the key if this Region knows that `from` has it. This Region does not know
    /// that if it was restored from a backup that is older than the replica. Then `from` proves
    /// that it has the key by sending a material that is already here. A Region that deleted its
    /// replica may still have the material, so its proof counts only after a primary Region has
    /// replicated the key there again. If this Region did that and has forgotten it, the view has
    /// this Region's own proof.
    ///
    /// Imported material never leaves a Region, so it cannot be a proof. Instead, another Region
    /// that has the key must report that the key was replicated to `from`.
    #[must_use]
    pub fn may_update_key(
        &self,
        from: &Region,
        view: &KeyView,
        received: &[KeyMaterialId],
    ) -> bool {
        let Some(row) = self.multi_region_rows().get(&view.key) else { return true };
        let Some(replication) = &row.replication else { return true };
        if self.proves_present_key_deleted(view) {
            return true;
        }
        let key = self.key(&view.key);
        let is_here = |id: &KeyMaterialId| key.is_some_and(|key| key.material(id).is_some());
        let is_replicated = ReplicaDeletion::is_replicated_since;
        let record = row.deletions.get(from);
        let has_key = match key.is_some_and(|key| key.key_type.origin.stays_in_region()) {
            true => record.is_some_and(is_replicated),
            false => {
                received.iter().any(is_here)
                    && (record.is_none_or(is_replicated)
                        || self.proves_replica(from, view, row.deleted_generation(from)))
            }
        };
        replication.related.contains_key(from) || has_key
    }

    /// Whether the view proves that this Region has replicated the key to `from`, after `from` had
    /// deleted the replica of that generation.
    fn proves_replica(&self, from: &Region, view: &KeyView, deleted: u64) -> bool {
        let (Some(record), Some(proof), Some(secret)) =
            (view.deletions.get(from), view.replica_proofs.get(from), self.deletion_secret())
        else {
            return false;
        };
        record.replicated > deleted.max(record.generation)
            && proof.verify(&view.key, record.replicated, from, secret)
    }

    /// Whether the view proves that this Region has deleted the key that it has now, and was then
    /// restored. The deletion of an earlier replica does not count.
    pub(super) fn proves_present_key_deleted(&self, view: &KeyView) -> bool {
        let row = self.multi_region_rows().get(&view.key);
        let present = row.and_then(|row| row.replication.as_ref());
        let both = present.zip(self.verified_own_deletion(view));
        both.is_some_and(|(present, deletion)| deletion.generation >= present.generation)
    }

    /// Returns the deletion of the key in this Region that another Region's view contains, if this
    /// Region's secret proves that deletion.
    pub(super) fn verified_own_deletion<'a>(
        &self,
        view: &'a KeyView,
    ) -> Option<&'a ReplicaDeletion> {
        let deletion = view.deletions.get(&self.region.as_ref()?.region)?;
        let secret = self.deletion_secret().as_ref()?;
        deletion.verify(&view.key, secret).then_some(deletion)
    }
}
