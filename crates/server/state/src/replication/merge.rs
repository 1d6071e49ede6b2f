//! Merging the feed of another Region: multi-Region keys. The parts `identities` and `certificates`
//! merge the rest of the feed.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::limits::KEYS_PER_ACCOUNT_MAX;
use keyward_model::{
    AccountId, ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, Region, RegionVersion,
};
use keyward_sealed::SealedToken;

use super::checks::REGIONS_PER_KEY_MAX;
use crate::certificates::rows::OutsideAuthority;
use crate::identities::access_key::AccessKeyUpdate;
use crate::identities::entity::Entity;
use crate::identities::rows::ForeignPrincipal;
use crate::keys::apply::multi_region::order_materials;
use crate::keys::import::Import;
use crate::keys::multi_region::{
    Epoch, InitialProperties, KeyUpdate, KeyView, MultiRegionKey, RelatedKey, ReplicationState,
    SharedProperties, Version,
};
use crate::keys::rows::{Key, Material, Tombstone};
use crate::links::bounds::bounded_time;
use crate::links::rows::{Cursor, PeerRegion};
use crate::outcome::{DONE, Outcome};
use crate::replication::ReplicationPart;
use crate::tx::Tx;

/// Returns a material of another Region as this Region stores it.
pub(super) fn received_material(material: &Material) -> Material {
    Material { introduced: bounded_time(material.introduced), ..material.clone() }
}

/// Returns the related keys of another Region's view as this Region stores them.
fn received_related(
    shared: &SharedProperties,
    own_region: &Region,
) -> BTreeMap<Region, RelatedKey> {
    let (own, others): (Vec<_>, Vec<_>) =
        shared.related.clone().into_iter().partition(|(region, _)| region == own_region);
    own.into_iter().chain(others.into_iter().take(REGIONS_PER_KEY_MAX)).collect()
}

/// Whether `from` is the primary Region of a key with imported material, and has missed this Region's
/// view of it. A restored Region ignores the view of such a replica until the key is replicated
/// again. So this Region must publish its view again.
fn primary_has_missed_replica(
    row: &MultiRegionKey,
    own_region: &Region,
    from: &Region,
    view: &KeyView,
) -> bool {
    let (Some(own), Some(shared)) = (&row.replication, &view.shared) else { return false };
    let is_being_created = shared.related.get(own_region).is_some_and(|key| key.initial.is_some());
    shared.key_type.origin.stays_in_region()
        && shared.version.epoch.region == *from
        && (is_being_created || shared.version < own.version)
}

impl Tx<'_, ReplicationPart> {
    /// Merges a part of another Region's feed. Merging a part twice or late is harmless.
    #[expect(clippy::too_many_arguments, reason = "one for each kind of row")]
    pub(crate) fn merge_feed(
        &mut self,
        from: &Region,
        (cursor, version): (&Cursor, RegionVersion),
        keys: &[KeyUpdate],
        principals: &[ForeignPrincipal],
        authorities: &[OutsideAuthority],
        access_keys: &[AccessKeyUpdate],
        entities: &[Entity],
    ) -> Outcome {
        let peer =
            PeerRegion { is_lost: false, ..PeerRegion::clone(self.state.linked_region(from)?) };
        let ids: BTreeSet<KeyId> = keys.iter().map(|update| update.view.key).collect();
        if ids.len() < keys.len() {
            // The checks below judge each update without the others.
            return Err(KmsError::validation(format!("{from} replicates a key twice at once")));
        }
        for update in keys {
            self.check_key_update(from, update)?;
        }
        for principal in principals {
            self.state.check_principal(from, principal)?;
        }
        for authority in authorities {
            self.state.check_authority(from, authority)?;
        }
        for update in access_keys {
            self.state.check_access_key(from, &update.view)?;
        }
        for entity in entities {
            self.state.check_entity(from, entity)?;
        }
        let has_returned = self.state.is_new_history(&peer, cursor.history);
        self.report_diverged_keys(from, keys, has_returned);
        for update in keys {
            self.merge_key(from, update)?;
        }
        self.merge_home_entities(from, entities, has_returned);
        self.identities().remove_expired_sessions();
        let is_behind = peer.cursor.history == cursor.history && peer.cursor.index > cursor.index;
        // A late part lacks the newest certificates, which would then count as superseded.
        let is_late = is_behind && self.state.version() >= RegionVersion::LATE_FEEDS;
        let sender = (!is_late).then_some(&peer.region_id);
        for principal in principals {
            self.identities().merge_principal(sender, principal);
        }
        for authority in authorities {
            self.certificates().merge_authority(&peer.region_id, authority);
        }
        for update in access_keys {
            self.identities().merge_access_key(&peer.region_id, update);
        }
        if version > peer.version && peer.cursor.index > 0 {
            // The earlier parts lacked the fields of this version, so the feed is read again.
            let cursor = Cursor { index: 0, ..peer.cursor };
            self.links().put_peer_region(PeerRegion { cursor, version, ..peer });
        } else if !is_behind {
            self.links().put_peer_region(PeerRegion { cursor: *cursor, version, ..peer });
        }
        DONE
    }

    /// Returns the generation of the replica that this Region must create, if any.
    fn replica_to_create(&self, row: &MultiRegionKey, view: &KeyView) -> Option<u64> {
        let own_region = self.state.own_region().ok()?;
        if row.replication.is_some() {
            return None;
        }
        let generation = view.shared.as_ref()?.related.get(&own_region)?.generation;
        let deleted = row.deleted_generation(&own_region);
        let failed = row.failed_replica.as_ref().map_or(0, |(generation, _)| *generation);
        (generation > deleted.max(failed)).then_some(generation)
    }

    /// Rejects an invalid update, or one whose materials are incomplete: each named material must
    /// be in this Region or in the update.
    fn check_key_update(&self, from: &Region, update: &KeyUpdate) -> Result<(), KmsError> {
        let view = &update.view;
        self.state.check_view(from, view)?;
        if !self.may_update_key(from, update) {
            // `merge_key` ignores this update.
            return Ok(());
        }
        let missing = self.state.missing_materials(view);
        let received: BTreeSet<KeyMaterialId> = update.tokens.iter().map(|(id, _)| *id).collect();
        match missing.iter().find(|id| !received.contains(id)) {
            None => Ok(()),
            Some(id) => Err(KmsError::new(
                ErrorCode::ConflictException,
                format!("{from} did not send material {id} of {}, which is missing here", view.key),
            )),
        }
    }

    pub(super) fn may_update_key(&self, from: &Region, update: &KeyUpdate) -> bool {
        let received: Vec<KeyMaterialId> = update.tokens.iter().map(|(id, _)| *id).collect();
        self.state.may_update_key(from, &update.view, &received)
    }

    fn merge_key(&mut self, from: &Region, update: &KeyUpdate) -> Result<(), KmsError> {
        let view = &update.view;
        let own_region = self.state.own_region()?;
        let known = self.state.multi_region(&view.key).map(|row| MultiRegionKey::clone(row));
        if !self.may_update_key(from, update) {
            return Ok(());
        }
        let mut row = known.clone().unwrap_or_else(|| MultiRegionKey {
            key: view.key,
            account: view.account,
            replication: None,
            deletions: BTreeMap::new(),
            declined_offer: None,
            failed_replica: None,
            feed_index: 0,
            changed_at: self.now,
            replica_proofs: BTreeMap::new(),
        });
        let is_own_proved = self.state.verified_own_deletion(view).is_some();
        for (region, deletion) in &view.deletions {
            let is_known = row.deletions.contains_key(region);
            let is_accepted = match *region == own_region {
                true => is_own_proved,
                false => is_known || row.deletions.len() < REGIONS_PER_KEY_MAX,
            };
            if is_accepted {
                row.deletions.entry(region.clone()).or_default().merge(deletion);
            }
        }
        // This Region was restored to a state from before it deleted the key. The view of the other
        // Region contains the deletion.
        let was_deleted = row.replication.as_ref().is_some_and(|replication| {
            row.deleted_generation(&own_region) >= replication.generation
        });
        if was_deleted {
            row.replication = None;
            self.delete_restored_key(&view.key);
        }
        let to_create = self.replica_to_create(&row, view);
        let current = |tx: &Self| tx.state.key(&view.key).map(|key| key.current_material().id);
        let current_before = current(self);
        if known.is_none() && to_create.is_none() && view.deletions.is_empty() {
            // The key does not concern this Region.
            return Ok(());
        }
        if let Some(shared) = &view.shared {
            match (row.replication.clone(), to_create) {
                (Some(replication), _) => {
                    self.merge_shared_properties(&mut row, replication, from, update, shared)?;
                }
                // The link with the primary Region must name the account too, whoever relays it.
                (None, Some(generation))
                    if [from, &shared.version.epoch.region]
                        .into_iter()
                        .filter_map(|region| self.state.peer_region(region))
                        .any(|peer| !peer.speaks_for(row.account)) =>
                {
                    // Only the link with the primary's Region makes the replica fail.
                    if shared.version.epoch.region == *from {
                        let reason = format!(
                            "the link of {own_region} with {from} does not name account {}: see \
                             `keyward region trust` in {own_region}",
                            row.account
                        );
                        row.failed_replica = Some((generation, reason));
                    }
                }
                (None, Some(generation)) => {
                    self.create_replica(&mut row, generation, shared, update)?;
                }
                (None, None) => {}
            }
            if let Some(replication) = &mut row.replication {
                match shared.staged_import {
                    Some(material) => replication.staged_imports.insert(from.clone(), material),
                    None => replication.staged_imports.remove(from),
                };
            }
        }
        self.merge_replicated_generations(&mut row, view);
        // The material that encrypts can change without the version, and so without the row.
        if known.as_ref() != Some(&row)
            || current(self) != current_before
            || primary_has_missed_replica(&row, &own_region, from, view)
        {
            self.keys().publish_multi_region(row);
        }
        if view.shared.is_none() {
            self.remove_failed_replica(from, view)?;
        }
        if self.state.key(&view.key).is_none() {
            return Ok(());
        }
        if view.has_objects && self.state.version() >= RegionVersion::OBJECTS {
            self.keys().expect_objects(view.key, from);
        }
        self.keys().update_key_state(view.key)
    }

    /// Deletes a key that this Region had deleted before it was restored from older disks.
    fn delete_restored_key(&mut self, id: &KeyId) {
        let Some(key) = self.state.key(id).cloned() else { return };
        self.keys().remove_key(&key);
        let tombstone = Tombstone {
            key: *id,
            account: key.account,
            due: key.deletion_date.unwrap_or(self.now),
            deleted: self.now,
            number: self.state.deletion_count() + 1,
            materials: key.materials.iter().map(|material| material.id).collect(),
        };
        self.keys().put_tombstone(tombstone);
    }

    fn store_tokens(&mut self, tokens: &[(KeyMaterialId, SealedToken)]) -> Result<(), KmsError> {
        tokens.iter().try_for_each(|(id, token)| self.keys().store_token(id, token))
    }

    fn create_replica(
        &mut self,
        row: &mut MultiRegionKey,
        generation: u64,
        shared: &SharedProperties,
        update: &KeyUpdate,
    ) -> Result<(), KmsError> {
        let own_region = self.state.own_region()?;
        let (account, id): (AccountId, KeyId) = (row.account, row.key);
        if self.state.account_key_count(account) >= KEYS_PER_ACCOUNT_MAX {
            let reason = format!(
                "account {account} has {KEYS_PER_ACCOUNT_MAX} keys in {own_region}, the most allowed"
            );
            row.failed_replica = Some((generation, reason));
            return Ok(());
        }
        if let Err(full) = self.state.check_room(account, 0) {
            row.failed_replica = Some((generation, format!("in {own_region}, {}", full.message)));
            return Ok(());
        }
        self.store_tokens(&update.tokens)?;
        let mut related = received_related(shared, &own_region);
        let initial = related.get_mut(&own_region).and_then(|related| related.initial.take());
        let InitialProperties { description, tags, policy } = initial.unwrap_or_default();
        let materials = shared.materials.iter().map(received_material).collect();
        let (materials, current) = order_materials(materials, shared.current, shared.pending);
        let mut replication = ReplicationState {
            generation,
            version: shared.version.clone(),
            lineage: shared.lineage.clone(),
            last_generation: shared.last_generation,
            related,
            offer: shared.offer.clone(),
            former_primary: None,
            window_days: None,
            staged_imports: BTreeMap::new(),
        };
        let mut key = Key {
            id,
            account,
            description,
            state: KeyState::Enabled,
            created: self.date(),
            deletion_date: None,
            deletion_days: 0,
            tags,
            materials,
            current,
            rotation: shared.rotation,
            aliases: 0,
            key_type: shared.key_type,
            imports: BTreeMap::new(),
            policy,
            store: None,
        };
        if key.key_type.origin.is_imported() {
            key.imports
                .extend(key.materials.iter().map(|material| (material.id, Import::default())));
            self.state.update_import_state(&mut key);
        }
        // If this Region lost an earlier replica and creates it again, the primary Region may
        // already have offered the primary key to that replica.
        self.respond_to_offer(row, &mut replication, &mut key, shared.current);
        row.replication = Some(replication);
        self.keys().put_multi_region(row.clone());
        self.keys().put_key(key);
        Ok(())
    }

    fn merge_shared_properties(
        &mut self,
        row: &mut MultiRegionKey,
        mut replication: ReplicationState,
        from: &Region,
        update: &KeyUpdate,
        shared: &SharedProperties,
    ) -> Result<(), KmsError> {
        let own_region = self.state.own_region()?;
        let Some(before) = self.state.key(&row.key).cloned() else { return Ok(()) };
        self.store_tokens(&update.tokens)?;
        let epoch = replication.version.epoch.clone();
        let mut key = Key::clone(&before);
        let is_newer = shared.version > replication.version;
        // Staged material can be removed again, so only the newer version decides about it.
        for material in shared.materials.iter().filter(|one| is_newer || !shared.is_staged(one)) {
            if key.material(&material.id).is_none() {
                key.materials.push(received_material(material));
            }
        }
        if let Some(staged) = before.staged_material()
            && is_newer
            && shared.materials.iter().all(|material| material.id != staged.id)
        {
            self.keys().drop_staged_material(&mut key, staged.id);
        }
        let mut current = before.current_material().id;
        let mut pending = before.pending_material().map(|material| material.id);
        if is_newer {
            if shared.version.epoch > replication.version.epoch {
                self.record_lost_changes(&before, &replication, shared);
            }
            replication.version = shared.version.clone();
            replication.lineage = shared.lineage.clone();
            replication.last_generation = replication.last_generation.max(shared.last_generation);
            let known =
                std::mem::replace(&mut replication.related, received_related(shared, &own_region));
            if shared.version.epoch.region == own_region {
                self.keep_replicas(row, &mut replication, known);
            } else if shared.version.epoch > epoch {
                // The former primary is missing only if an operator has made the new one forget it.
                for (region, replica) in known.iter().filter(|(it, _)| **it != epoch.region) {
                    self.vouch_for_replica(row, &replication, region, replica.generation);
                }
            }
            // This Region knows that its own replica exists, even if the other Region does not know
            // yet. Two primary Regions may have requested this replica, each with a generation of
            // its own. The replica takes the higher generation.
            if let Some(own) = replication.related.get_mut(&own_region) {
                replication.generation = replication.generation.max(own.generation);
                own.initial = None;
            }
            replication.offer = shared.offer.clone();
            replication.former_primary = None;
            key.rotation = shared.rotation;
            // The primary Region sets the dates of rotations.
            for material in &shared.materials {
                if let Some(own) = key.materials.iter_mut().find(|own| own.id == material.id) {
                    *own = received_material(material);
                }
            }
            (current, pending) = (shared.current, shared.pending);
            self.respond_to_offer(row, &mut replication, &mut key, current);
        } else if replication.version.epoch.region == own_region {
            self.outbid_other_history(&before, &mut replication, shared);
            self.merge_replica_view(row, &mut replication, from, &update.view, shared);
        } else {
            self.vouch_for_replica(row, &replication, from, shared.generation);
        }
        if replication.former_primary.as_ref() == Some(from)
            && shared.version.epoch >= replication.version.epoch
        {
            replication.former_primary = None;
        }
        let (current, pending) =
            self.keep_latest_material(&mut key, &before, shared, (current, pending));
        (key.materials, key.current) = order_materials(key.materials, current, pending);
        self.state.update_import_state(&mut key);
        let new_version = (replication.version.epoch != epoch).then(|| replication.version.clone());
        row.replication = Some(replication);
        // Store the row before the key: `put_key` reads from the row which Region is primary.
        self.keys().put_multi_region(row.clone());
        if key != *before {
            self.keys().put_key(key);
            self.keys().offer_withheld_objects(&before);
            if let Some(stored) = self.state.multi_region(&row.key) {
                *row = MultiRegionKey::clone(stored);
            }
            // If this Region has just become primary, `put_key` counted the received properties as
            // a change of this Region. They are not, so restore the version.
            if let (Some(replication), Some(version)) = (&mut row.replication, new_version) {
                replication.version = version;
            }
        }
        Ok(())
    }

    /// Responds to an offer to become the primary Region, if there is one and it was not declined
    /// before. Accepts the offer if the key is enabled and has the `current` material.
    fn respond_to_offer(
        &self,
        row: &mut MultiRegionKey,
        replication: &mut ReplicationState,
        key: &mut Key,
        current: KeyMaterialId,
    ) {
        let Some(facts) = &self.state.region else { return };
        let Some(offer) = replication.offer.clone().filter(|offer| offer.to == facts.region) else {
            return;
        };
        if row.declined_offer == Some(offer.id) {
            return;
        }
        // The key is in the state Updating if this Region accepted an earlier offer that was then
        // withdrawn.
        if !matches!(key.state, KeyState::Enabled | KeyState::Updating) || !key.has_token(&current)
        {
            row.declined_offer = Some(offer.id);
            return;
        }
        replication.former_primary = Some(replication.version.epoch.region.clone());
        replication.lineage = replication.lineage.followed_by(replication.version.clone());
        let number = replication.version.epoch.number + 1;
        replication.version =
            Version { epoch: Epoch { number, region: facts.region.clone() }, sequence: 0 };
        replication.offer = None;
        key.state = KeyState::Updating;
    }

    /// Updates a primary key's knowledge of its replicas from the view of a replica.
    fn merge_replica_view(
        &self,
        row: &MultiRegionKey,
        replication: &mut ReplicationState,
        from: &Region,
        view: &KeyView,
        shared: &SharedProperties,
    ) {
        let before = replication.clone();
        if let Some(offer) = &replication.offer
            && view.declined_offer == Some(offer.id)
        {
            replication.offer = None;
        }
        // If this Region did not know that the other Region has the key, the other Region has
        // proved it ([`crate::ReplicationPart::may_update_key`]).
        replication
            .related
            .entry(from.clone())
            .or_insert_with(|| RelatedKey { generation: shared.generation, initial: None });
        if let Some(related) = replication.related.get_mut(from)
            && shared.generation > row.deleted_generation(from)
            // If this Region has recorded a later generation, the replica takes that one with the
            // next view.
            && related.generation <= shared.generation
        {
            *related = RelatedKey { generation: shared.generation, initial: None };
            replication.last_generation = replication.last_generation.max(shared.generation);
        }
        // A lost primary may have created replicas that this Region does not know of. Only a Region
        // that has the key itself may name others: it could hand on the material anyway.
        if replication.related.contains_key(from)
            && shared.version.epoch < replication.version.epoch
        {
            for (region, related) in &shared.related {
                let exists = related.generation > row.deleted_generation(region);
                if exists && self.state.peer_region(region).is_some() {
                    replication.related.entry(region.clone()).or_insert_with(|| related.clone());
                    replication.last_generation =
                        replication.last_generation.max(related.generation);
                }
            }
        }
        if *replication != before {
            replication.version.sequence += 1;
        }
    }

    /// Merges [`crate::ReplicaDeletion::replicated`] of each Region. The present primary Region
    /// may not know of such a replica, because a lost primary Region created it. Once the primary
    /// Region learns of the replica, it adds the replica to its list. Regions without the key do
    /// not need this.
    fn merge_replicated_generations(&self, row: &mut MultiRegionKey, view: &KeyView) {
        if row.replication.is_none() {
            return;
        }
        let own_region = self.state.region.as_ref().map(|facts| &facts.region);
        for (region, received) in &view.deletions {
            let proof = view.replica_proofs.get(region);
            if row.merge_replicated(region, received.replicated, proof, self.state.version())
                && let Some(replication) = &mut row.replication
                && let Some(deletion) = row.deletions.get(region)
                && own_region == Some(&replication.version.epoch.region)
                && deletion.is_replicated_since()
                && self.state.peer_region(region).is_some()
                && !replication.related.contains_key(region)
            {
                let related = RelatedKey { generation: deletion.replicated, initial: None };
                replication.related.insert(region.clone(), related);
                replication.last_generation = replication.last_generation.max(deletion.replicated);
                replication.version.sequence += 1;
            }
        }
    }

    /// Removes a replica from the primary key's list if its Region could not create it. That Region
    /// has no key, so [`Tx::merge_shared_properties`] does not apply.
    fn remove_failed_replica(&mut self, from: &Region, view: &KeyView) -> Result<(), KmsError> {
        let Some((generation, _)) = &view.failed_replica else { return Ok(()) };
        let Some(key) = self.state.key(&view.key).cloned() else { return Ok(()) };
        let (mut row, mut replication) = self.state.replication_of(&key)?;
        if replication.version.epoch.region != self.state.own_region()? {
            return Ok(());
        }
        let related = replication.related.get(from);
        if related.is_some_and(|related| related.generation == *generation) {
            replication.related.remove(from);
            if key.key_type.origin.stays_in_region() {
                row.revoke_replica(from);
            }
            replication.version.sequence += 1;
            row.replication = Some(replication);
            self.keys().publish_multi_region(row);
            self.keys().update_key_state(view.key)?;
        }
        Ok(())
    }
}
