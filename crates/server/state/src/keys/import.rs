//! Rows about imported key material (`docs/decisions/0018-key-types.md`).
//!
//! The ids of a key's materials are shared between Regions, but imported material itself is not:
//! an administrator imports it into each Region.

use keyward_model::{AccountId, KeyId, KeyMaterialId, KmsError, Origin, Region, Timestamp};
use serde::{Deserialize, Serialize};

use super::rows::{Key, Material};
use crate::keys::KeysPart;
use crate::tables::table;

/// The import of one key material in this Region.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// When the material was last imported. `None` while this Region does not have it.
    pub imported: Option<Timestamp>,
    /// When the material expires. `None` if it does not, or if this Region does not have it.
    pub valid_to: Option<Timestamp>,
    /// The administrator's description.
    pub description: Option<String>,
    /// Whether the key needs the material to be usable. False only for staged material
    /// ([`Key::staged_material`]). Once true, it stays true, whatever other Regions send.
    pub required: bool,
    /// The public key of asymmetric material, DER. It outlasts the material. Empty if the material
    /// was last imported before Region version 6.
    #[serde(with = "crate::codec::Since::<6>")]
    pub public_key: Vec<u8>,
}

/// Whether an import adds a material to a key, or supplies one whose id the key has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportType {
    /// `NEW_KEY_MATERIAL`
    New,
    /// `EXISTING_KEY_MATERIAL`
    Existing,
}

/// The parameters of [`Command::ImportMaterial`](crate::Command::ImportMaterial).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportOptions {
    /// `None` means new material if the key has none, and existing material otherwise.
    pub import_type: Option<ImportType>,
    /// When the material expires. `None` if it does not.
    pub valid_to: Option<Timestamp>,
    /// `None` keeps the description of an earlier import.
    pub description: Option<String>,
    /// See [`Import::public_key`].
    #[serde(with = "crate::codec::Since::<6>")]
    pub public_key: Vec<u8>,
}

/// The record of the last deletion of an imported material. Nodes purge the material from their
/// disks, as they do that of a deleted key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaterialDeletion {
    /// The material.
    pub material: KeyMaterialId,
    /// When the material was deleted.
    pub deleted: Timestamp,
    /// The number of the deletion. Deletions of keys and of materials are numbered together.
    pub number: u64,
    /// The account whose budget the record counts against.
    #[serde(with = "crate::codec::Since::<5>")]
    pub account: Option<AccountId>,
}

table! {
    /// Deletions of imported key material.
    MaterialDeletionsTable: MaterialDeletions = 19, "material_deletions" in keys::KeysPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row MaterialDeletion, key KeyMaterialId as |id| id.bytes().to_vec();
    key_of |deletion| deletion.material;
    replaces |part, deletion| part.last_material_deletions.get(&deletion.material);
    index index_material_deletion(MaterialDeletion) = KeysPart::insert_material_deletion;
    fn put_material_deletion;
}

impl Key {
    /// Returns the *staged* material: new imported material that waits for RotateKeyOnDemand. It has
    /// never encrypted anything, so it can be removed from the key again.
    #[must_use]
    pub fn staged_material(&self) -> Option<&Material> {
        self.pending_material()
            .filter(|material| self.key_type.origin.is_imported() && material.kind.is_none())
    }

    /// Returns the public key of asymmetric material that was imported, and then deleted.
    #[must_use]
    pub fn public_key_of_deleted_material(&self) -> Option<&[u8]> {
        let import = self.imports.get(&self.materials.first()?.id)?;
        (import.imported.is_none() && !import.public_key.is_empty()).then_some(&import.public_key)
    }

    /// Whether this Region has the sealed token of one of the key's materials.
    #[must_use]
    pub fn has_token(&self, material: &KeyMaterialId) -> bool {
        match self.key_type.origin {
            Origin::Generated | Origin::CloudHsm | Origin::ExternalKeyStore => true,
            Origin::External => self.imports.get(material).is_some_and(|it| it.imported.is_some()),
        }
    }

    /// Whether the key cannot be used before an administrator imports material.
    #[must_use]
    pub fn needs_import(&self) -> bool {
        let is_missing = |import: &Import| import.required && import.imported.is_none();
        self.key_type.origin.is_imported()
            && (self.materials.is_empty() || self.imports.values().any(is_missing))
    }

    /// Returns when the key becomes unusable because imported material expires.
    #[must_use]
    pub fn valid_to(&self) -> Option<Timestamp> {
        self.imports
            .values()
            .filter(|import| import.required)
            .filter_map(|import| import.valid_to)
            .min()
    }

    /// Returns AWS's error for an operation that the origin of the key does not allow.
    #[must_use]
    pub fn wrong_origin(&self, arn: &str) -> KmsError {
        let origin = self.key_type.origin;
        KmsError::unsupported(format!(
            "{arn} origin is {origin} which is not valid for this operation."
        ))
    }

    /// Returns the entries of the key in the index of expiry dates.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = (Timestamp, KeyId, KeyMaterialId)> {
        self.imports.iter().filter_map(|(id, import)| Some((import.valid_to?, self.id, *id)))
    }
}

impl KeysPart {
    /// Whether the key exists, and this Region has the sealed token of that material.
    #[must_use]
    pub fn has_token(&self, key: &KeyId, material: &KeyMaterialId) -> bool {
        self.key(key).is_some_and(|key| key.has_token(material))
    }

    /// Returns the imported materials that expire, with their dates and keys, earliest first.
    pub fn expiries(&self) -> impl Iterator<Item = (Timestamp, KeyId, KeyMaterialId)> {
        self.expiries.keys().copied()
    }

    /// Returns the imported materials that were deleted after the deletion with that number.
    pub fn materials_deleted_after(&self, number: u64) -> impl Iterator<Item = &KeyMaterialId> {
        self.material_deletions.range(number + 1..).map(|(_, material)| material)
    }

    /// Returns the Regions of a key that have not imported its staged material, as far as this
    /// Region knows.
    #[must_use]
    pub fn regions_without_staged_material(&self, key: &Key) -> Vec<&Region> {
        let replication = self.multi_region(&key.id).and_then(|row| row.replication.as_ref());
        let (Some(staged), Some(replication), Some(facts)) =
            (key.staged_material(), replication, &self.region)
        else {
            return Vec::new();
        };
        let lacking = replication.related.iter().filter(|(region, related)| {
            if **region == facts.region {
                return !key.has_token(&staged.id);
            }
            related.initial.is_some() || replication.staged_imports.get(region) != Some(&staged.id)
        });
        lacking.map(|(region, _)| region).collect()
    }
}
