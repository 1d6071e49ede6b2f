//! **Regions converge** (invariant 5). Once the links are restored, all Regions that have a key
//! agree on its shared properties, on the Regions that have it, and on its primary. Each of them
//! has every material, and no change is left half done.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::{KeyId, KeyMaterialId, KeyState, PrincipalArn, Region};
use keyward_state::codec::without_later_fields;
use keyward_state::{
    DisableCount, ForeignPrincipal, HistoryId, Key, OutsideAuthority, ReplicationState, State,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::versions::link_differences;
use crate::regions::Regions;
use crate::upgrade::holder_of;

/// A key as one Region has it.
struct RegionalKey<'a> {
    region: &'a Region,
    here: &'a ReplicationState,
    key: &'a Key,
}

impl RegionalKey<'_> {
    fn materials(&self) -> BTreeSet<KeyMaterialId> {
        self.key.materials.iter().map(|material| material.id).collect()
    }

    /// Returns what is half done.
    fn unfinished(&self) -> Option<&'static str> {
        [
            (self.here.offer.is_some(), "a move of its primary is pending"),
            (self.here.former_primary.is_some(), "it waits for the last primary"),
            (self.key.pending_material().is_some(), "its rotation is pending"),
            (self.key.state == KeyState::Updating, "it is in state Updating"),
            (self.here.related.values().any(|r| r.initial.is_some()), "a replica is being created"),
        ]
        .into_iter()
        .find_map(|(is_so, what)| is_so.then_some(what))
    }
}

/// Returns a description of each difference between the Regions. Empty if they agree.
pub fn differences(regions: &Regions) -> Vec<String> {
    with_states(regions, |states| {
        let links = link_differences(&regions.clusters, states);
        let rows = regions
            .clusters
            .iter()
            .filter_map(|it| super::consistent_rows::violation(it))
            .collect();
        [rows, keys(states), principals(states), authorities(states), links].concat()
    })
}

/// Like [`differences`], only for keys.
pub fn key_differences(regions: &Regions) -> Vec<String> {
    with_states(regions, keys)
}

fn with_states(
    regions: &Regions,
    compare: impl FnOnce(&[(&Region, Arc<State>)]) -> Vec<String>,
) -> Vec<String> {
    let mut states: Vec<(&Region, Arc<State>)> = Vec::new();
    for number in 0..regions.clusters.len() {
        match regions.leaders_state(number) {
            Some(state) => states.push((regions.name(number), state)),
            None => return vec![format!("{} has no leader", regions.name(number))],
        }
    }
    compare(&states)
}

/// Returns the keys on which Regions disagree.
fn keys(states: &[(&Region, Arc<State>)]) -> Vec<String> {
    let mut keys: BTreeMap<KeyId, Vec<RegionalKey<'_>>> = BTreeMap::new();
    for (region, state) in states {
        for row in state.multi_region_keys() {
            if let (Some(here), Some(key)) = (&row.replication, state.key(&row.key)) {
                let copy = RegionalKey { region, here, key };
                keys.entry(row.key).or_default().push(copy);
            }
        }
    }
    let of_key = |(id, copies): (&KeyId, &Vec<RegionalKey<'_>>)| {
        let difference = difference(copies).or_else(|| came_back(id, copies, states))?;
        let rows = states.iter().map(|(region, state)| {
            (region, state.key(id).map(|key| key.state), state.multi_region(id))
        });
        Some(format!("{id}: {difference}; {:?}", rows.collect::<Vec<_>>()))
    };
    keys.iter().filter_map(of_key).collect()
}

/// A Region keeps a count of zero for a disabling that the home Region has lost together with its lift.
/// That decides like no count: only sums of totals matter, and totals above their lifts.
fn drop_zeros(counts: &mut BTreeMap<HistoryId, DisableCount>) {
    counts.retain(|_, count| *count != DisableCount::default());
}

/// Returns whether each two Regions have the same value, in the fields that their link carries.
fn agree<R, T: PartialEq + Serialize + DeserializeOwned>(
    states: &[(&Region, Arc<State>)],
    values: &[(R, T)],
) -> bool {
    let all = || states.iter().zip(values).map(|((_, state), (_, value))| (state.version(), value));
    all().all(|(version, one)| {
        all().all(|(other_version, other)| {
            let carried = |value| without_later_fields(version.min(other_version), value);
            one == other || carried(one).is_some_and(|one| Some(one) == carried(other))
        })
    })
}

/// Returns the external authorities on which Regions disagree.
fn authorities(states: &[(&Region, Arc<State>)]) -> Vec<String> {
    let known = |state: &State| -> Vec<OutsideAuthority> {
        let mut all: Vec<_> = state
            .feed_after(0)
            .filter_map(|fed| keyward_state::ReplicationPart::replicated_authority(&fed))
            .collect();
        all.iter_mut().for_each(|row| drop_zeros(&mut row.removal_counts));
        all.sort_by_key(|row| (row.fingerprint, row.home_id));
        all
    };
    let all: Vec<_> = states.iter().map(|(region, state)| (region, known(state))).collect();
    let differ = !agree(states, &all);
    differ.then(|| format!("external authorities: {all:?}")).into_iter().collect()
}

/// The ARN of a principal, and the id of its Region.
type PrincipalId = (PrincipalArn, [u8; 16]);

/// Returns the principals on which Regions disagree.
fn principals(states: &[(&Region, Arc<State>)]) -> Vec<String> {
    let known = |state: &State| -> BTreeMap<PrincipalId, ForeignPrincipal> {
        let reported = state.feed_after(0).filter_map(|fed| state.replicated_principal(&fed));
        // What a Region knows of these depends on the version of its link.
        let reported = reported.filter(|row| row.principal.arn != holder_of(&row.home));
        let by_id = reported.map(|mut row| {
            drop_zeros(&mut row.principal.disable_counts);
            ((row.principal.arn.clone(), row.home_id), row)
        });
        by_id.collect()
    };
    let all: Vec<_> = states.iter().map(|(region, state)| (region, known(state))).collect();
    let ids: BTreeSet<&PrincipalId> = all.iter().flat_map(|(_, known)| known.keys()).collect();
    let differs = |id: &&PrincipalId| {
        let seen: Vec<_> =
            all.iter().map(|(region, known)| (region, known.get(*id).cloned())).collect();
        let same = agree(states, &seen);
        let versions: Vec<_> = states.iter().map(|(_, state)| state.version()).collect();
        (!same).then(|| format!("principal {}, at Region versions {versions:?}: {seen:?}", id.0))
    };
    ids.iter().filter_map(differs).collect()
}

/// Returns a replica that exists although another Region knows that it was deleted.
fn came_back(
    id: &KeyId,
    copies: &[RegionalKey<'_>],
    states: &[(&Region, Arc<State>)],
) -> Option<String> {
    copies.iter().find_map(|one| {
        let knows = |(_, state): &&(&Region, Arc<State>)| {
            let deleted =
                state.multi_region(id).map_or(0, |row| row.deleted_generation(one.region));
            deleted >= one.here.generation
        };
        let (other, _) = states.iter().find(knows)?;
        Some(format!("its replica in {} came back: {other} knows that it was deleted", one.region))
    })
}

fn difference(copies: &[RegionalKey<'_>]) -> Option<String> {
    let first = copies.first()?;
    let current = |one: &RegionalKey<'_>| one.key.current_material().id;
    for one in copies {
        let name = one.region;
        if let Some(what) = one.unfinished() {
            return Some(format!("{what} in {name}"));
        }
        let differs = [
            (one.here.version != first.here.version, "version"),
            (one.here.related != first.here.related, "related Regions"),
            (current(one) != current(first), "current material"),
            (one.key.rotation != first.key.rotation, "rotation"),
            (one.materials() != first.materials(), "materials"),
        ];
        if let Some((_, what)) = differs.iter().find(|(differs, _)| *differs) {
            return Some(format!("its {what} in {name} and in {} differ", first.region));
        }
    }
    let names: BTreeSet<&Region> = copies.iter().map(|one| one.region).collect();
    let related: BTreeSet<&Region> = first.here.related.keys().collect();
    if names != related {
        return Some(format!("it is in {names:?}, but should be in {related:?}"));
    }
    let primary = &first.here.version.epoch.region;
    (!names.contains(primary))
        .then(|| format!("its primary should be in {primary}, where it is deleted"))
}
