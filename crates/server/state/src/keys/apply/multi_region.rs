//! Multi-Region keys: replicas, moving the primary key, promotion and deletion (AWS KMS developer
//! guide, "Multi-Region keys in AWS KMS").

use std::collections::BTreeMap;

use keyward_api::Operation;
use keyward_model::{
    ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, Region, RegionVersion, Timestamp,
};

use crate::keys::KeysPart;
use crate::keys::multi_region::{
    Epoch, InitialProperties, Lineage, MultiRegionKey, OfferId, PrimaryOffer, RelatedKey,
    ReplicationState, Version,
};
use crate::keys::replica_deletion::{ReplicaDeletion, ReplicaProof};
use crate::keys::rows::{Key, Material, Rotation};
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// Orders materials as a key stores them: those that only decrypt, the one that encrypts, then the
/// pending one. Returns them with the index of the material that encrypts.
pub(crate) fn order_materials(
    mut materials: Vec<Material>,
    current: KeyMaterialId,
    pending: Option<KeyMaterialId>,
) -> (Vec<Material>, u32) {
    let sort_key = |material: &Material| {
        let rank = match material.id {
            id if id == current => 1,
            id if Some(id) == pending => 2,
            _ => 0,
        };
        (rank, material.introduced, material.id)
    };
    materials.sort_by_key(sort_key);
    let index = materials.iter().position(|material| material.id == current).unwrap_or(0);
    (materials, u32::try_from(index).unwrap_or(0))
}

/// The properties of a key that replicas copy from the primary key.
fn shared_properties(key: &Key) -> (&[Material], u32, &Rotation) {
    (&key.materials, key.current, &key.rotation)
}

impl KeysPart {
    /// Returns the row and the replication state of a multi-Region key that this Region has.
    pub(crate) fn replication_of(
        &self,
        key: &Key,
    ) -> Result<(MultiRegionKey, ReplicationState), KmsError> {
        let row = self.multi_region(&key.id).map(|row| MultiRegionKey::clone(row));
        let found =
            row.and_then(|row| row.replication.clone().map(|replication| (row, replication)));
        found.ok_or_else(|| {
            KmsError::new(
                ErrorCode::UnsupportedOperationException,
                format!("{} is not a multi-region key.", self.key_arn(key)),
            )
        })
    }

    /// Rejects a change of shared properties unless the key is the primary key, and is not moving
    /// to another Region.
    pub(crate) fn check_primary(&self, key: &Key) -> Result<(), KmsError> {
        if !key.id.is_multi_region() {
            return Ok(());
        }
        let (_, replication) = self.replication_of(key)?;
        let primary = &replication.version.epoch.region;
        if *primary != self.own_region()? {
            let arn = self.key_arn(key);
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                format!("{arn} is not a multi-region primary key. Its primary is in {primary}."),
            ));
        }
        if replication.offer.is_some() || replication.former_primary.is_some() {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!("{} is updating.", self.key_arn(key)),
            ));
        }
        Ok(())
    }

    /// Whether the primary key is moving from or to this Region. The state of a key that was
    /// disabled meanwhile does not show that.
    pub(crate) fn is_updating(&self, id: &KeyId) -> bool {
        let row = self.multi_region(id);
        let own_region = self.region.as_ref().map(|facts| &facts.region);
        row.and_then(|row| row.replication.as_ref()).is_some_and(|replication| {
            replication.former_primary.is_some()
                || replication.offer.is_some()
                    && Some(&replication.version.epoch.region) == own_region
        })
    }
}

impl Tx<'_, KeysPart> {
    /// Stores the row as the latest change in this Region's feed.
    pub(crate) fn publish_multi_region(&mut self, mut row: MultiRegionKey) {
        row.feed_index = self.state.feed_head() + 1;
        row.changed_at = self.now;
        self.put_multi_region(row);
    }

    /// Begins the next version of a primary key if its shared properties have changed.
    pub(in crate::keys) fn update_version(&mut self, before: &Key, after: &Key) {
        if shared_properties(before) == shared_properties(after) {
            return;
        }
        let Some(row) = self.state.multi_region(&after.id) else { return };
        let mut row = MultiRegionKey::clone(row);
        let Some(replication) = &mut row.replication else { return };
        let primary = &replication.version.epoch.region;
        if self.state.region.as_ref().is_some_and(|facts| facts.region == *primary) {
            replication.version.sequence += 1;
            self.publish_multi_region(row);
        }
    }

    /// Records a new multi-Region key, whose primary key is in this Region.
    pub(super) fn create_primary(&mut self, key: &Key) -> Result<(), KmsError> {
        let region = self.state.own_region()?;
        let related =
            BTreeMap::from([(region.clone(), RelatedKey { generation: 1, initial: None })]);
        self.publish_multi_region(MultiRegionKey {
            key: key.id,
            account: key.account,
            replication: Some(ReplicationState {
                generation: 1,
                version: Version { epoch: Epoch { number: 1, region }, sequence: 0 },
                lineage: Lineage::default(),
                last_generation: 1,
                related,
                offer: None,
                former_primary: None,
                window_days: None,
                staged_imports: BTreeMap::new(),
            }),
            deletions: BTreeMap::new(),
            declined_offer: None,
            failed_replica: None,
            replica_proofs: BTreeMap::new(),
            feed_index: 0,
            changed_at: self.now,
        });
        Ok(())
    }

    pub(crate) fn replicate_key(
        &mut self,
        id: KeyId,
        to: &Region,
        initial: &InitialProperties,
    ) -> Outcome {
        let key = self.state.key_for(Operation::ReplicateKey, id)?;
        self.state.replication_of(&key)?;
        self.state.check_primary(&key)?;
        let (mut row, mut replication) = self.state.replication_of(&key)?;
        if *to == self.state.own_region()? {
            return Err(KmsError::validation(format!(
                "{to} is the Region of the primary key: name another one"
            )));
        }
        if replication.related.contains_key(to) {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("{id} already has a related key in {to}"),
            ));
        }
        self.state.linked_region(to)?;
        // Another Region may have reported the deletion of a higher generation in `to`.
        replication.last_generation =
            replication.last_generation.max(row.deleted_generation(to)) + 1;
        let generation = replication.last_generation;
        let related = RelatedKey { generation, initial: Some(initial.clone()) };
        replication.related.insert(to.clone(), related);
        // Such a replica cannot prove by its material that it is valid (`State::may_update_key`).
        if key.key_type.origin.stays_in_region() || row.deletions.contains_key(to) {
            row.deletions.entry(to.clone()).or_default().replicated = generation;
        }
        if let Some(secret) = self.state.deletion_secret()
            && row.deleted_generation(to) > 0
            && self.state.version() >= RegionVersion::REPLICA_PROOFS
        {
            row.replica_proofs
                .insert(to.clone(), ReplicaProof::new(&row.key, generation, to, secret));
        }
        replication.version.sequence += 1;
        row.replication = Some(replication);
        self.publish_multi_region(row);
        DONE
    }

    /// Offers another Region to become the primary Region of the key. An offer to this Region
    /// itself withdraws the open offer.
    pub(crate) fn offer_primary(&mut self, id: KeyId, to: &Region, offer: OfferId) -> Outcome {
        if *to == self.state.own_region()?
            && self.state.multi_region(&id).is_some_and(|row| row.is_offered_by(to))
        {
            return self.withdraw_offer(id);
        }
        let key = self.state.key_for(Operation::UpdatePrimaryRegion, id)?;
        self.state.check_primary(&key)?;
        let (mut row, mut replication) = self.state.replication_of(&key)?;
        let has_replica =
            replication.related.get(to).is_some_and(|related| related.initial.is_none());
        if !has_replica || *to == replication.version.epoch.region {
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                format!(
                    "{} has no replica key in {to} that could be primary",
                    self.state.key_arn(&key)
                ),
            ));
        }
        self.state.linked_region(to)?;
        replication.offer = Some(PrimaryOffer { id: offer, to: to.clone() });
        replication.version.sequence += 1;
        row.replication = Some(replication);
        self.publish_multi_region(row);
        self.put_key(Key { state: KeyState::Updating, ..Key::clone(&key) });
        DONE
    }

    /// Withdraws the offer of a primary key. The other Region may have accepted the offer already,
    /// and this Region may not know that yet. So this Region begins an epoch that is higher than
    /// the epoch that the other Region would have begun. The other Region's key becomes a replica
    /// again when that Region receives the new epoch.
    fn withdraw_offer(&mut self, id: KeyId) -> Outcome {
        let key = self.state.key_for(Operation::DescribeKey, id)?;
        let (mut row, replication) = self.state.replication_of(&key)?;
        row.replication = Some(replication.in_next_epoch(self.state.own_region()?));
        self.publish_multi_region(row);
        self.update_key_state(id)?;
        DONE
    }

    /// Puts a primary key that has replicas into the state PendingReplicaDeletion. Returns whether
    /// it did: the waiting period of any other key begins at once.
    pub(crate) fn wait_for_replicas(&mut self, key: &Key, days: u32) -> Result<bool, KmsError> {
        if !key.id.is_multi_region() {
            return Ok(false);
        }
        let (mut row, mut replication) = self.state.replication_of(key)?;
        if replication.version.epoch.region != self.state.own_region()?
            || replication.related.len() < 2
        {
            return Ok(false);
        }
        replication.window_days = Some(days);
        row.replication = Some(replication);
        self.publish_multi_region(row);
        self.put_key(Key { state: KeyState::PendingReplicaDeletion, ..key.clone() });
        Ok(true)
    }

    /// Cancels the waiting period that was to begin with the deletion of the last replica.
    pub(super) fn stop_waiting_for_replicas(&mut self, key: &Key) -> Result<(), KmsError> {
        if key.state != KeyState::PendingReplicaDeletion {
            return Ok(());
        }
        let (mut row, mut replication) = self.state.replication_of(key)?;
        replication.window_days = None;
        row.replication = Some(replication);
        self.publish_multi_region(row);
        Ok(())
    }

    /// Records that a multi-Region key was deleted in this Region.
    pub(crate) fn record_replica_deletion(&mut self, id: &KeyId) -> Result<(), KmsError> {
        let region = self.state.own_region()?;
        let Some(row) = self.state.multi_region(id) else { return Ok(()) };
        let mut row = MultiRegionKey::clone(row);
        if let Some(replication) = row.replication.take() {
            let secret = self.state.deletion_secret.as_ref();
            let deletion = ReplicaDeletion::new(id, replication.generation, secret);
            row.deletions.entry(region).or_default().merge(&deletion);
            self.publish_multi_region(row);
        }
        Ok(())
    }

    /// Makes replica keys in this Region the primary keys, in place of those in a lost Region.
    pub(crate) fn promote(&mut self, lost: &Region, keys: &[KeyId]) -> Outcome {
        let own_region = self.state.own_region()?;
        self.links().mark_lost(lost);
        for id in keys {
            let Some(key) = self.state.key(id).cloned() else { continue };
            let Ok((mut row, mut replication)) = self.state.replication_of(&key) else { continue };
            if replication.version.epoch.region == *lost {
                replication = replication.in_next_epoch(own_region.clone());
                // The lost Region may not have known this replica, if it had just been promoted.
                let generation = replication.generation;
                let own = RelatedKey { generation, initial: None };
                replication.related.entry(own_region.clone()).or_insert(own);
            } else if replication.version.epoch.region != own_region
                || replication.former_primary.as_ref() != Some(lost)
            {
                continue;
            }
            replication.former_primary = None;
            row.replication = Some(replication);
            self.publish_multi_region(row);
            self.update_key_state(*id)?;
        }
        DONE
    }

    /// Updates the key's state to what this Region knows of the related keys. Must run whenever
    /// that knowledge changes.
    pub(crate) fn update_key_state(&mut self, id: KeyId) -> Result<(), KmsError> {
        let Some(key) = self.state.key(&id).cloned() else { return Ok(()) };
        let (mut row, mut replication) = self.state.replication_of(&key)?;
        let own_region = self.state.own_region()?;
        let is_primary = replication.version.epoch.region == own_region;
        if is_primary {
            let before = replication.related.len();
            replication.related.retain(|region, related| {
                *region == own_region || row.deleted_generation(region) < related.generation
            });
            let is_related = |region: &Region| replication.related.contains_key(region);
            // The Region that could accept or decline the offer has deleted its key.
            let is_offer_void = replication.offer.as_ref().is_some_and(|o| !is_related(&o.to));
            // The former primary Region has deleted its key: it cannot acknowledge any more, and is
            // no primary.
            let is_former_deleted =
                replication.former_primary.as_ref().is_some_and(|region| !is_related(region));
            if is_offer_void {
                replication.offer = None;
            }
            if is_former_deleted {
                replication.former_primary = None;
            }
            if replication.related.len() < before || is_offer_void || is_former_deleted {
                replication.version.sequence += 1;
                row.replication = Some(replication.clone());
                self.publish_multi_region(row.clone());
            }
        }
        let mut key = Key::clone(&key);
        let has_others = replication.related.len() >= 2;
        let is_moving = replication.offer.is_some() || replication.former_primary.is_some();
        match key.state {
            KeyState::Updating
                if !is_moving || !(is_primary || replication.former_primary.is_some()) =>
            {
                key.state = KeyState::Enabled;
            }
            KeyState::PendingReplicaDeletion if !has_others || !is_primary => {
                key.state = KeyState::PendingDeletion;
                let days = replication.window_days.unwrap_or(30);
                key.deletion_date = Some(self.date().plus_days(days));
                key.deletion_days = self.state.stored_days(days);
                replication.window_days = None;
            }
            // The waiting period began while the key was a replica. As the primary key it waits for
            // the deletion of the replicas first.
            KeyState::PendingDeletion if is_primary && has_others => {
                let left = key.deletion_date.map_or(0, |date| date.0 - self.date().0).max(0);
                let days = (left + Timestamp::DAY_MS - 1) / Timestamp::DAY_MS;
                replication.window_days = Some(u32::try_from(days).unwrap_or(30).max(1));
                key.state = KeyState::PendingReplicaDeletion;
                (key.deletion_date, key.deletion_days) = (None, 0);
            }
            _ => return Ok(()),
        }
        if row.replication.as_ref() != Some(&replication) {
            row.replication = Some(replication);
            self.publish_multi_region(row);
        }
        self.put_key(key);
        Ok(())
    }
}
