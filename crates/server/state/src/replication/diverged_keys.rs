//! Merges views of a multi-Region key whose versions alone do not say which one is right, because
//! a promotion or a return to older state has lost changes.

use std::collections::BTreeMap;

use keyward_model::{KeyMaterialId, Region, RegionVersion};

use super::checks::REGIONS_PER_KEY_MAX;
use super::merge::received_material;
use crate::keys::multi_region::{
    KeyUpdate, KeyView, MultiRegionKey, RelatedKey, ReplicationState, SharedProperties,
};
use crate::keys::rows::{Key, Material, Rotation};
use crate::links::conflicts::ConflictKind;
use crate::replication::ReplicationPart;
use crate::tx::Tx;

impl Tx<'_, ReplicationPart> {
    /// Returns the material that encrypts and the pending one, so that no material which either
    /// Region has rotated away encrypts again. `chosen` are those of the higher version. `key` has
    /// the materials of both `before` and `shared`.
    pub(super) fn keep_latest_material(
        &self,
        key: &mut Key,
        before: &Key,
        shared: &SharedProperties,
        chosen: (KeyMaterialId, Option<KeyMaterialId>),
    ) -> (KeyMaterialId, Option<KeyMaterialId>) {
        if self.state.version() < RegionVersion::HISTORIES {
            return chosen;
        }
        let theirs = shared.materials.iter().filter(|material| material.id == shared.current);
        // A malicious Region can send the last date that there is. The versions then decide again.
        let both = theirs.chain(before.materials.get(before.current as usize));
        let rank = |material: &Material| (material.introduced, material.id == chosen.0);
        let Some(latest) = both.map(received_material).max_by_key(rank) else {
            return chosen;
        };
        let is_still_pending = |id: &KeyMaterialId| {
            let is_staged = |kind: Option<_>| key.key_type.origin.is_imported() && kind.is_none();
            let material = key.material(id).filter(|material| material.id != latest.id);
            material.is_some_and(|it| is_staged(it.kind) || it.introduced >= latest.introduced)
        };
        let (current, pending) = (latest.id, chosen.1.filter(is_still_pending));
        match key.materials.iter_mut().find(|material| material.id == current) {
            Some(known) if current != chosen.0 => *known = latest,
            Some(_) => {}
            None => return chosen,
        }
        (current, pending)
    }

    /// Keeps the replicas that a primary has `known`, when it takes a higher version from a lost
    /// history of its own. Otherwise they would never get a change or a material again.
    pub(super) fn keep_replicas(
        &self,
        row: &MultiRegionKey,
        own: &mut ReplicationState,
        mut known: BTreeMap<Region, RelatedKey>,
    ) {
        known.retain(|region, replica| {
            !own.related.contains_key(region)
                && replica.generation > row.deleted_generation(region)
                && self.state.peer_region(region).is_some()
        });
        if self.state.version() >= RegionVersion::HISTORIES && !known.is_empty() {
            own.related.extend(known);
            own.version.sequence += 1;
        }
    }

    /// Tells the primary Region of a replica that its list lacks. A lost history may have created it,
    /// and then neither of the two sends the key's changes to the other.
    pub(super) fn vouch_for_replica(
        &self,
        row: &mut MultiRegionKey,
        own: &ReplicationState,
        region: &Region,
        generation: u64,
    ) {
        if self.state.version() >= RegionVersion::HISTORIES
            && !own.related.contains_key(region)
            && generation > row.deleted_generation(region)
            && self.state.peer_region(region).is_some()
            && row.deletions.len() < REGIONS_PER_KEY_MAX
        {
            let record = row.deletions.entry(region.clone()).or_default();
            if generation > record.replicated {
                record.replicated = generation;
                row.replica_proofs.remove(region);
            }
        }
    }

    /// Begins the next version of a primary key if a replica has other properties under the present
    /// one. Two histories of this Region have then used the same number.
    pub(super) fn outbid_other_history(
        &self,
        key: &Key,
        own: &mut ReplicationState,
        shared: &SharedProperties,
    ) {
        if self.state.version() < RegionVersion::HISTORIES || shared.version != own.version {
            return;
        }
        let materials = (key.current_material().id, key.pending_material().map(|it| it.id));
        let theirs = (shared.rotation, (shared.current, shared.pending), &shared.offer);
        let mut requested = shared.related.iter().filter(|(_, related)| related.initial.is_some());
        let has_outdated_request = requested
            .any(|(region, _)| own.related.get(region).is_none_or(|it| it.initial.is_none()));
        if has_outdated_request || theirs != (key.rotation, materials, &own.offer) {
            own.version.sequence += 1;
        }
    }

    /// Reports the keys on which two histories of their primary Region differ, before one wins.
    /// `has_returned` says that `from` has just returned to older state.
    pub(super) fn report_diverged_keys(
        &mut self,
        from: &Region,
        updates: &[KeyUpdate],
        has_returned: bool,
    ) {
        if self.state.version() < RegionVersion::HISTORIES {
            return;
        }
        let diverged = updates.iter().filter(|update| {
            self.has_diverged(from, &update.view, has_returned) && self.may_update_key(from, update)
        });
        let found = diverged.map(|it| (it.view.key.to_string(), ConflictKind::Overwritten));
        let found = found.collect();
        self.links().report_conflicts(from, found);
    }

    fn has_diverged(&self, from: &Region, view: &KeyView, has_returned: bool) -> bool {
        let own = self.state.multi_region(&view.key).and_then(|row| row.replication.as_ref());
        let (Some(key), Some(own), Some(shared)) = (self.state.key(&view.key), own, &view.shared)
        else {
            return false;
        };
        // What a promotion overwrites becomes a reconciliation instead.
        if shared.version.epoch != own.version.epoch {
            return false;
        }
        let primary = &own.version.epoch.region;
        let is_of_other_history =
            match self.state.own_region().is_ok_and(|region| region == *primary) {
                true => shared.version >= own.version,
                false => has_returned && from == primary && shared.version > own.version,
            };
        let setting = |it: Rotation| it.enabled.then_some(it.period_days);
        let current = key.current_material().id;
        let have_both_rotated = key.material(&shared.current).is_none()
            && shared.materials.iter().all(|material| material.id != current);
        have_both_rotated
            || (is_of_other_history && setting(shared.rotation) != setting(key.rotation))
    }
}
