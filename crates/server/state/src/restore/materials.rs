//! Joins the materials that the versions of a key have, and decides which one encrypts.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::KeyMaterialId;

use super::sources::last_deletion;
use super::timeline::{KeyVersion, KeyVersions, Timeline};
use crate::keys::apply::multi_region::order_materials;
use crate::keys::import::Import;
use crate::keys::rows::{Key, Material};

/// What [`join_materials`] could not keep.
#[derive(Default)]
pub(super) struct Gaps {
    /// Materials whose tokens are missing or do not open.
    pub lost: Vec<KeyMaterialId>,
    /// Whether the key has only material left that was rotated away.
    pub is_current_lost: bool,
}

/// Gives `key` the materials of all versions. `key` is a copy of `leading`, the version that decides
/// between siblings. `own` is the key in the backup, and `has_token` says which materials exist.
pub(super) fn join_materials(
    key: &mut Key,
    own: Option<&Key>,
    (timeline, versions, leading): (&Timeline<'_>, &KeyVersions<'_>, KeyVersion<'_>),
    has_token: &dyn Fn(&KeyMaterialId) -> bool,
) -> Gaps {
    let own_staged = own.and_then(|own| own.staged_material().filter(|it| own.has_token(&it.id)));
    let mut materials: BTreeMap<KeyMaterialId, &Material> = BTreeMap::new();
    // Staged material has encrypted nothing, and can be removed from a key.
    let unstaged = versions.all.iter().flat_map(|version| {
        let staged = version.key.staged_material().map(|staged| staged.id);
        version.key.materials.iter().filter(move |material| Some(material.id) != staged)
    });
    for material in own_staged.into_iter().chain(unstaged).chain(&leading.key.materials) {
        let known = materials.entry(material.id).or_insert(material);
        if material.rotated.is_some() || known.rotated.is_none() && material.kind.is_some() {
            *known = material;
        }
    }
    let mut gaps = Gaps::default();
    if key.key_type.origin.is_imported() {
        // Without its token, the material keeps its id, so that it can be imported again.
        key.imports = BTreeMap::new();
        for id in materials.keys() {
            let Some(mut import) = last_import(timeline, versions, id) else { continue };
            if import.imported.is_some() && !has_token(id) {
                (import.imported, import.valid_to) = (None, None);
                gaps.lost.push(*id);
            }
            key.imports.insert(*id, import);
        }
    } else {
        gaps.lost.extend(materials.keys().filter(|id| !has_token(id)));
        materials.retain(|id, _| has_token(id));
    }
    let rotated_away: BTreeSet<KeyMaterialId> = (versions.heads.iter())
        .flat_map(|head| head.key.materials.iter().take(head.key.current as usize))
        .map(|material| material.id)
        .collect();
    let may_encrypt = |id: &KeyMaterialId| materials.contains_key(id) && !rotated_away.contains(id);
    let by_preference = std::iter::once(&leading).chain(versions.all.iter().rev());
    let current = by_preference.map(|version| version.key.current_material().id).find(may_encrypt);
    gaps.is_current_lost = current.is_none() && !materials.is_empty();
    let latest = materials.values().max_by_key(|material| material.introduced);
    let current = current.or(latest.map(|material| material.id));
    let pending = leading.key.pending_material().or(own_staged).map(|material| material.id);
    let pending = pending.filter(may_encrypt);
    let materials = materials.into_values().cloned().collect();
    (key.materials, key.current) = match current {
        Some(current) => order_materials(materials, current, pending),
        None => (materials, 0),
    };
    gaps
}

/// Returns the last import of a material, as deleted if any state has deleted the material since.
fn last_import(
    timeline: &Timeline<'_>,
    versions: &KeyVersions<'_>,
    material: &KeyMaterialId,
) -> Option<Import> {
    let imports = || versions.all.iter().filter_map(|version| version.key.imports.get(material));
    let mut import = imports().max_by_key(|import| import.imported)?.clone();
    import.required = imports().any(|import| import.required);
    if last_deletion(timeline.states.iter().copied(), material) >= import.imported {
        (import.imported, import.valid_to) = (None, None);
    }
    Some(import)
}
