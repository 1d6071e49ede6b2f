//! **A multi-Region key has at most one primary in each epoch.** An epoch is the period in which
//! one Region has the primary. Each change that the primary makes creates a new version of the key:
//! the epoch and a sequence number. A version has the same settings on every node of every Region.
//! Without a promotion, it also has the same materials, the number of an epoch belongs to one Region,
//! and changes that a primary made before it moved are not lost.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use keyward_model::{KeyId, KeyMaterialId, Region};
use keyward_state::{
    Key, MultiRegionKey, PrimaryOffer, ReplicationState, Rotation, State, Version,
};

use super::regions::Latest;
use crate::regions::MultiRegionModel;

/// The content of a version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct VersionContent {
    /// The Regions that have the key, and the generation of each replica.
    related: BTreeMap<Region, u64>,
    offer: Option<PrimaryOffer>,
    current: KeyMaterialId,
    waiting: Option<KeyMaterialId>,
    rotation: Rotation,
    /// The version from which the primary of this epoch started.
    base: Option<Version>,
}

impl VersionContent {
    fn of(here: &ReplicationState, key: &Key) -> Self {
        let generation = |(region, related): (&Region, &keyward_state::RelatedKey)| {
            (region.clone(), related.generation)
        };
        Self {
            related: here.related.iter().map(generation).collect(),
            offer: here.offer.clone(),
            current: key.current_material().id,
            waiting: key.pending_material().map(|material| material.id),
            rotation: key.rotation,
            base: here.lineage.last().cloned(),
        }
    }

    fn has_settings_of(&self, other: &Self) -> bool {
        *self == Self { current: self.current, waiting: self.waiting, ..other.clone() }
    }

    /// Returns the part that must survive a move of the primary. The related Regions are left out,
    /// because each Region reports its own replica.
    fn lasting(&self) -> (KeyMaterialId, Option<KeyMaterialId>, Rotation) {
        (self.current, self.waiting, self.rotation)
    }
}

/// The versions that were seen so far.
#[derive(Debug, Default)]
pub struct OnePrimary {
    versions: BTreeMap<KeyId, BTreeMap<Version, VersionContent>>,
    primaries: BTreeMap<(KeyId, u64), Region>,
}

impl OnePrimary {
    /// Checks one node of a Region.
    pub(super) fn check(&mut self, name: &Region, state: &State, model: &mut MultiRegionModel) {
        for row in state.multi_region_keys() {
            if let (Some(here), Some(key)) = (&row.replication, state.key(&row.key)) {
                self.check_key(name, row, here, key, model);
            }
        }
    }

    fn check_key(
        &mut self,
        name: &Region,
        row: &MultiRegionKey,
        here: &ReplicationState,
        key: &Key,
        model: &mut MultiRegionModel,
    ) {
        let (id, version, content) = (row.key, &here.version, VersionContent::of(here, key));
        // A primary with old disks continues from an old version, so it uses some versions twice.
        if model.restored.contains(&id) {
            return;
        }
        let known = self.versions.entry(id).or_default();
        match known.get(version) {
            Some(other) if *other == content => return,
            // After a promotion, each Region takes the latest material that it hears of.
            Some(other) if model.promoted.contains(&id) && other.has_settings_of(&content) => return,
            Some(other) => model.add_violation(format!(
                "ONE VERSION WITH TWO CONTENTS: {version:?} of {id} in {name} is {content:?}, and was {other:?}"
            )),
            None => drop(known.insert(version.clone(), content)),
        }
        if model.promoted.contains(&id) {
            return;
        }
        if let Some(lost) = lost_in_a_move(known) {
            model.add_violation(format!("A MOVE OF THE PRIMARY LOST A CHANGE of {id}: {lost}"));
        }
        match self.primaries.entry((id, version.epoch.number)) {
            Entry::Vacant(free) => drop(free.insert(version.epoch.region.clone())),
            Entry::Occupied(first) if *first.get() == version.epoch.region => {}
            Entry::Occupied(first) => model.add_violation(format!(
                "TWO PRIMARIES of {id} at epoch {}: {} and {}",
                version.epoch.number,
                first.get(),
                version.epoch.region
            )),
        }
    }
}

impl OnePrimary {
    /// Checks the changes that a primary made after the next primary had started. Its Region must
    /// report them as lost, unless a later primary made the same change.
    pub(super) fn check_losses(&self, latest: &Latest, model: &mut MultiRegionModel) {
        for (id, versions) in &self.versions {
            if model.restored.contains(id)
                || model.deletion_requested.iter().any(|(_, key)| key == id)
            {
                continue;
            }
            let mut epoch = versions.last_key_value().map(|(version, _)| &version.epoch);
            while let Some(later_epoch) = epoch {
                let mut of_epoch =
                    versions.iter().filter(|(version, _)| version.epoch == *later_epoch);
                let base = of_epoch.next().and_then(|(_, content)| content.base.as_ref());
                epoch = base.map(|base| &base.epoch);
                let Some((base, base_content)) = base.and_then(|b| Some((b, versions.get(b)?)))
                else {
                    continue;
                };
                let last = versions.range(base..).rfind(|(version, _)| version.epoch == base.epoch);
                let Some((lost, content)) =
                    last.filter(|(_, content)| content.lasting() != base_content.lasting())
                else {
                    continue;
                };
                let was_repeated = |(version, later): (&Version, &VersionContent)| {
                    version.epoch > lost.epoch && later.lasting() == content.lasting()
                };
                let region = &lost.epoch.region;
                let state = latest.iter().find(|(name, _)| *name == region).map(|(_, state)| state);
                if !versions.iter().any(was_repeated)
                    && state.is_some_and(|s| s.key(id).is_some() && s.reconciliation(id).is_none())
                {
                    model.add_violation(format!(
                        "A LOST CHANGE IS NOT REPORTED: {region} had {lost:?} of {id}, and the next primary started \
                         from {base:?}"
                    ));
                }
            }
        }
    }
}

/// Looks for a version that came after the start of the next epoch, and has another content.
/// Returns its description.
fn lost_in_a_move(versions: &BTreeMap<Version, VersionContent>) -> Option<String> {
    let mut bases = versions.values().filter_map(|content| content.base.as_ref());
    bases.find_map(|base| {
        let lasting = versions.get(base)?.lasting();
        let mut later = versions.range(base.clone()..);
        let lost = later.find(|(version, content)| {
            version.epoch == base.epoch && content.lasting() != lasting
        })?;
        Some(format!("{:?} came after {base:?}, where the next epoch started", lost.0))
    })
}
