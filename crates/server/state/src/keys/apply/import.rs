//! Imported key material: import, deletion, expiry and rotation (AWS KMS developer guide, "Importing
//! key material for AWS KMS keys").

use keyward_api::Operation;
use keyward_model::{
    ErrorCode, KeyId, KeyMaterialId, KeyState, KmsError, Region, RegionVersion, Timestamp,
};
use keyward_sealed::SealedToken;

use super::rotation::{check_on_demand_limit, check_symmetric};
use crate::keys::KeysPart;
use crate::keys::import::{ImportOptions, ImportType, MaterialDeletion};
use crate::keys::multi_region::MultiRegionKey;
use crate::keys::rows::{Key, Material, RotationKind, TokensTable};
use crate::outcome::{DONE, Outcome, Reply};
use crate::tx::Tx;

fn invalid_state(message: String) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, message)
}

fn incorrect_material(message: String) -> KmsError {
    KmsError::new(ErrorCode::IncorrectKeyMaterialException, message)
}

impl KeysPart {
    /// Moves a key into or out of the state PendingImport. Must run whenever its materials or
    /// imports change.
    pub(crate) fn update_import_state(&self, key: &mut Key) {
        let staged = key.staged_material().map(|staged| staged.id);
        for (id, import) in &mut key.imports {
            import.required |= Some(*id) != staged;
        }
        key.state = match (key.state, key.needs_import()) {
            (KeyState::Enabled | KeyState::Disabled | KeyState::Updating, true) => {
                KeyState::PendingImport
            }
            (KeyState::PendingImport, false) if self.is_updating(&key.id) => KeyState::Updating,
            (KeyState::PendingImport, false) => KeyState::Enabled,
            (state, _) => state,
        };
    }
}

impl Tx<'_, KeysPart> {
    fn external_key_for(&self, operation: Operation, id: KeyId) -> Result<Key, KmsError> {
        let key = self.state.key_for(operation, id)?;
        if !key.key_type.origin.is_imported() {
            return Err(key.wrong_origin(&self.state.key_arn(&key)));
        }
        Ok(Key::clone(&key))
    }

    pub(crate) fn import_material(
        &mut self,
        id: KeyId,
        material: KeyMaterialId,
        token: &SealedToken,
        options: &ImportOptions,
    ) -> Outcome {
        let mut key = self.external_key_for(Operation::ImportKeyMaterial, id)?;
        let default = if key.materials.is_empty() { ImportType::New } else { ImportType::Existing };
        match options.import_type.unwrap_or(default) {
            ImportType::New => {
                self.check_new_material(&key, material)?;
                let introduced = self.introduction_time(&key);
                key.materials.push(Material {
                    id: material,
                    introduced,
                    rotated: None,
                    kind: None,
                });
            }
            ImportType::Existing if key.material(&material).is_some() => {}
            ImportType::Existing => {
                return Err(incorrect_material(format!(
                    "{} never had this key material: import the same material as before",
                    self.state.key_arn(&key)
                )));
            }
        }
        self.store_token(&material, token)?;
        let import = key.imports.entry(material).or_default();
        (import.imported, import.valid_to) = (Some(self.now), options.valid_to);
        import.description = options.description.clone().or(import.description.take());
        import.public_key.clone_from(&options.public_key);
        self.put_external_key(key);
        DONE
    }

    fn check_new_material(&self, key: &Key, material: KeyMaterialId) -> Result<(), KmsError> {
        if key.materials.is_empty() {
            return Ok(());
        }
        let arn = self.state.key_arn(key);
        check_symmetric(key, &arn)?;
        self.state.check_primary(key)?;
        if key.material(&material).is_some() {
            return Err(incorrect_material(format!(
                "{arn} already has key material {material}: import it as EXISTING_KEY_MATERIAL"
            )));
        }
        if let Some(pending) = key.pending_material() {
            return Err(invalid_state(format!(
                "New key material (id: {material}) cannot be imported into KMS key {arn}, because \
                 another key material (id: {}) is pending rotation.",
                pending.id
            )));
        }
        self.check_material_count(key)
    }

    pub(crate) fn delete_imported_material(
        &mut self,
        id: KeyId,
        material: KeyMaterialId,
    ) -> Outcome {
        let key = self.external_key_for(Operation::DeleteImportedKeyMaterial, id)?;
        if key.material(&material).is_none() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("{} has no key material {material}", self.state.key_arn(&key)),
            ));
        }
        self.remove_import(key, material);
        DONE
    }

    /// Deletes material that has expired, whatever the state of its key.
    pub(crate) fn expire_material(
        &mut self,
        id: KeyId,
        material: KeyMaterialId,
        valid_to: Timestamp,
    ) -> Outcome {
        let key = self.external_key_for(Operation::DescribeKey, id)?;
        // An import in the meantime sets a new date.
        let date = key.imports.get(&material).and_then(|import| import.valid_to);
        if date != Some(valid_to) || valid_to > self.date() {
            return Err(invalid_state(format!("key material {material} has not expired")));
        }
        self.remove_import(key, material);
        DONE
    }

    /// Deletes imported material in this Region. The key keeps the material's id. Of staged
    /// material, only a replica keeps the id.
    pub(crate) fn remove_import(&mut self, mut key: Key, material: KeyMaterialId) {
        let is_staged = key.staged_material().is_some_and(|staged| staged.id == material);
        self.delete_token(&mut key, material);
        if is_staged && self.state.check_primary(&key).is_ok() {
            self.drop_staged_material(&mut key, material);
        }
        self.put_external_key(key);
    }

    /// Removes staged material from a key, unless a rotation to that material has ever started.
    pub(crate) fn drop_staged_material(&mut self, key: &mut Key, material: KeyMaterialId) {
        if key.imports.get(&material).is_none_or(|import| !import.required) {
            self.delete_token(key, material);
            key.imports.remove(&material);
            key.materials.retain(|other| other.id != material);
        }
    }

    fn delete_token(&mut self, key: &mut Key, material: KeyMaterialId) {
        let import = key.imports.get_mut(&material).filter(|import| import.imported.is_some());
        let Some(import) = import else { return };
        (import.imported, import.valid_to) = (None, None);
        let number = self.state.deletion_count() + 1;
        let account = (self.state.version() >= RegionVersion::GUARDS).then_some(key.account);
        let deletion = MaterialDeletion { material, deleted: self.now, number, account };
        self.batch.delete::<TokensTable>(&material);
        self.put_material_deletion(deletion);
    }

    /// Starts the rotation to the staged material. From here on, the rotation goes the same way as
    /// one to generated material.
    pub(crate) fn rotate_to_staged_material(
        &mut self,
        id: KeyId,
        skipped_regions: &[Region],
    ) -> Outcome {
        let mut key = self.external_key_for(Operation::RotateKeyOnDemand, id)?;
        let arn = self.state.key_arn(&key);
        check_symmetric(&key, &arn)?;
        self.state.check_primary(&key)?;
        let staged = key.staged_material().map(|staged| staged.id).filter(|id| key.has_token(id));
        let staged = staged.ok_or_else(|| {
            invalid_state(format!("No available key material pending rotation for the key: {arn}."))
        })?;
        let lacking = self.state.regions_without_staged_material(&key);
        if let Some(region) = lacking.into_iter().find(|region| !skipped_regions.contains(region)) {
            return Err(invalid_state(format!(
                "the replica of {arn} in {region} does not have key material {staged}: import it \
                 there first"
            )));
        }
        check_on_demand_limit(&key, &arn)?;
        key.rotation.on_demand += 1;
        let after_current = Timestamp(key.current_material().introduced.0.saturating_add(1));
        let next = &mut key.materials[key.current as usize + 1];
        next.kind = Some(RotationKind::OnDemand);
        if self.state.version() >= RegionVersion::HISTORIES {
            // Another Region may have rotated since the import, and the later material wins.
            next.introduced = next.introduced.max(after_current);
        }
        self.put_external_key(key);
        if self.state.version() >= RegionVersion::STORE_RECORDS {
            // A restore may drop material that is only staged, so the backup must know of the rotation.
            self.backups().await_backup_of(id, staged);
        }
        Ok(Reply::Introduced(staged))
    }

    /// Stores a key whose imports have changed, and tells its other Regions.
    fn put_external_key(&mut self, mut key: Key) {
        let id = key.id;
        self.state.update_import_state(&mut key);
        self.put_key(key);
        if let Some(row) = self.state.multi_region(&id) {
            self.publish_multi_region(MultiRegionKey::clone(row));
        }
    }
}
