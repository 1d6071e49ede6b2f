//! **Key material encrypts only after every Region that has the key also has the material.** So no
//! Region gets a ciphertext that it cannot decrypt. There is one exception: a Region that comes
//! back with an old copy of its disks lacks the material that it has received since the copy was
//! made.

use std::collections::BTreeSet;

use keyward_model::{KeyId, KeyMaterialId};

use super::regions::Latest;
use crate::regions::MultiRegionModel;

/// The materials that were seen so far.
#[derive(Debug, Default)]
pub struct MaterialReplication {
    /// Materials that encrypt now, or did earlier.
    current: BTreeSet<(KeyId, KeyMaterialId)>,
}

impl MaterialReplication {
    /// Checks the latest state of every Region.
    pub(super) fn check(&mut self, latest: &Latest, model: &mut MultiRegionModel) {
        for (name, state) in latest.iter() {
            for row in state.multi_region_keys() {
                let Some(key) = state.key(&row.key) else { continue };
                let material = key.current_material().id;
                let new = self.current.insert((row.key, material));
                if !new || model.restored.contains(&row.key) {
                    continue;
                }
                for (other, state) in latest.iter() {
                    if state.key(&row.key).is_some_and(|key| key.material(&material).is_none()) {
                        model.add_violation(format!(
                            "A MATERIAL ENCRYPTS TOO EARLY: {material} of {} in {name}, and {other} lacks it",
                            row.key
                        ));
                    }
                }
            }
        }
    }
}
