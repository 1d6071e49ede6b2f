//! What callers have seen, and so may rely on. It never looks at a Region's state.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::KeyId;

use super::REGIONS;
use super::objects::{Object, SeenObjects};
use crate::regions::MultiRegionSample;

/// What callers have seen in one Region. An image of its disks keeps a copy.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    /// The ciphertexts that it has made or decrypted.
    pub samples: BTreeSet<usize>,
    /// The material that each key encrypted with last, and those that it has moved on from.
    current: BTreeMap<KeyId, String>,
    retired: BTreeSet<String>,
    /// The visitors that it has admitted, and those whose disabling it has acknowledged.
    pub admitted: BTreeSet<usize>,
    pub disabled: BTreeSet<usize>,
    /// The barred visitors that it has denied.
    pub denied: BTreeSet<usize>,
    pub objects: SeenObjects,
}

impl Seen {
    /// Notes the material that encrypts. Returns false if the Region had rotated it away.
    pub fn encrypts_with(&mut self, key: KeyId, material: &str) -> bool {
        let before = self.current.insert(key, material.to_owned());
        self.retired.extend(before.filter(|before| before != material));
        !self.retired.contains(material)
    }

    /// Adds what a restore takes from a later source.
    pub fn merge(&mut self, source: Self) {
        self.samples.extend(source.samples);
        self.retired.extend(source.retired);
        self.disabled.extend(&source.disabled & &self.admitted);
        self.denied.extend(&source.denied & &self.admitted);
        self.objects.merge(source.objects);
        self.current.clear();
    }
}

/// What callers have seen in all Regions.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    pub keys: Vec<KeyId>,
    /// One ciphertext for each material, with that material.
    pub samples: Vec<(String, MultiRegionSample)>,
    /// The home Region of each principal that calls in all Regions.
    pub visitors: Vec<usize>,
    /// The visitors who got a policy that denies everything, and whom nobody has enabled since.
    pub barred: BTreeSet<usize>,
    /// Keys whose owner last asked for their deletion.
    pub unwanted: BTreeSet<KeyId>,
    /// Keys that were unwanted when a waiting period passed, and so were deleted on purpose.
    pub given_up: BTreeSet<KeyId>,
    pub objects: Vec<Object>,
    /// The objects that a client has tried to destroy.
    pub destroyed: BTreeSet<Object>,
    pub seen: [Seen; REGIONS],
}

impl Oracle {
    pub fn note_waiting_period(&mut self) {
        self.given_up.extend(&self.unwanted);
    }
}
