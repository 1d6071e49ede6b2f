//! Rotation. Semantics and errors follow the AWS KMS API reference.

use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::{ON_DEMAND_ROTATIONS_MAX, ROTATION_CONFLICT_WINDOW_MS};
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError, Timestamp};
use keyward_sealed::SealedToken;

use crate::keys::KeysPart;
use crate::keys::multi_region::MATERIALS_MAX;
use crate::keys::rows::{Key, Material, Rotation, RotationKind};
use crate::outcome::{DONE, Outcome, Reply};
use crate::tx::Tx;

impl Tx<'_, KeysPart> {
    /// Returns the key if this Region may rotate it to generated material.
    fn rotatable_key_for(&self, operation: Operation, id: KeyId) -> Result<Arc<Key>, KmsError> {
        let key = self.state.key_for(operation, id)?;
        let arn = self.state.key_arn(&key);
        if !key.key_type.origin.is_generated() {
            return Err(key.wrong_origin(&arn));
        }
        check_symmetric(&key, &arn)?;
        self.state.check_primary(&key)?;
        Ok(key)
    }

    pub(crate) fn enable_rotation(&mut self, key: KeyId, period_days: u32) -> Outcome {
        let next = self.date().plus_days(period_days);
        self.rotatable_key_for(Operation::EnableKeyRotation, key)?;
        self.edit(Operation::EnableKeyRotation, key, |key| {
            key.rotation = Rotation { enabled: true, period_days, next, ..key.rotation };
        })
    }

    pub(crate) fn disable_rotation(&mut self, key: KeyId) -> Outcome {
        self.rotatable_key_for(Operation::DisableKeyRotation, key)?;
        self.edit(Operation::DisableKeyRotation, key, |key| key.rotation.enabled = false)
    }

    pub(crate) fn introduce_material(
        &mut self,
        id: KeyId,
        material: KeyMaterialId,
        token: &SealedToken,
        kind: RotationKind,
    ) -> Outcome {
        let key = self.rotatable_key_for(Operation::RotateKeyOnDemand, id)?;
        let arn = self.state.key_arn(&key);
        if let Some(pending) = key.pending_material() {
            if kind == RotationKind::Automatic {
                return Ok(Reply::Introduced(pending.id));
            }
            let mut why = format!("a rotation of {arn} is under way; try again when it is done");
            if id.is_multi_region() {
                why += &format!(". `keyward key replication {id}` shows what it waits for");
            }
            return Err(KmsError::new(ErrorCode::ConflictException, why));
        }
        self.check_material_count(&key)?;
        match kind {
            RotationKind::OnDemand => {
                let due_in = key.rotation.next.0 - self.date().0;
                if key.rotation.enabled && due_in <= ROTATION_CONFLICT_WINDOW_MS {
                    return Err(KmsError::new(
                        ErrorCode::ConflictException,
                        format!("an automatic rotation of {arn} is due within 20 minutes"),
                    ));
                }
                check_on_demand_limit(&key, &arn)?;
            }
            RotationKind::Automatic => {
                if !key.rotation.enabled || key.rotation.next > self.date() {
                    return Err(KmsError::new(
                        ErrorCode::KMSInvalidStateException,
                        format!("no automatic rotation of {arn} is due"),
                    ));
                }
            }
        }
        self.store_token(&material, token)?;
        let now = self.date();
        let introduced = self.introduction_time(&key);
        self.edit(Operation::RotateKeyOnDemand, id, |key| {
            key.materials.push(Material {
                id: material,
                introduced,
                rotated: None,
                kind: Some(kind),
            });
            match kind {
                RotationKind::OnDemand => key.rotation.on_demand += 1,
                RotationKind::Automatic => {
                    key.rotation.next = now.plus_days(key.rotation.period_days);
                }
            }
        })?;
        Ok(Reply::Introduced(material))
    }

    /// Checks that the key has room for another material.
    pub(super) fn check_material_count(&self, key: &Key) -> Result<(), KmsError> {
        // Other Regions would not accept more.
        if key.id.is_multi_region() && key.materials.len() >= MATERIALS_MAX {
            let arn = self.state.key_arn(key);
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "{arn} has {MATERIALS_MAX} key materials, the most allowed: create a new key"
                ),
            ));
        }
        Ok(())
    }

    /// Returns the time of a new material. Another Region's clock may be ahead, but the new material
    /// must be the latest one in every Region (`replication/merge.rs`).
    pub(super) fn introduction_time(&self, key: &Key) -> Timestamp {
        let latest = key.materials.iter().map(|material| material.introduced).max();
        latest.map_or(self.now, |latest| self.now.max(Timestamp(latest.0.saturating_add(1))))
    }

    /// Makes the pending material encrypt. The rotation completes even if the key was disabled or
    /// scheduled for deletion meanwhile, so that no rotation stays half done.
    pub(crate) fn activate_material(&mut self, id: KeyId, material: KeyMaterialId) -> Outcome {
        let key = self.state.key_for(Operation::DescribeKey, id)?;
        match key.pending_material() {
            Some(pending) if pending.id == material && key.staged_material().is_none() => {
                // Only the primary Region completes the rotation of a multi-Region key. If the
                // primary key is moving, its new Region does.
                self.state.check_primary(&key)?;
                if self.state.awaits_backup(id, &material) {
                    return Err(KmsError::new(
                        ErrorCode::KMSInvalidStateException,
                        format!(
                            "the rotation of {} has started, and completes once a backup job has \
                             stored the new material: see `keyward backup status`",
                            self.state.key_arn(&key)
                        ),
                    ));
                }
                let kind = pending.kind.unwrap_or(RotationKind::OnDemand);
                let now = self.now;
                self.edit(Operation::DescribeKey, id, |key| {
                    key.current += 1;
                    let current = key.current as usize;
                    key.materials[current].rotated = Some((now, kind));
                })
            }
            // Another command completed the rotation already.
            _ if key.material(&material).is_some() => DONE,
            _ => Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("{} has no material {material}", self.state.key_arn(&key)),
            )),
        }
    }
}

/// Rejects the rotation of an asymmetric or HMAC key.
pub(super) fn check_symmetric(key: &Key, arn: &str) -> Result<(), KmsError> {
    if key.key_type.is_symmetric_encryption() {
        return Ok(());
    }
    Err(KmsError::unsupported(format!(
        "{arn} has key spec {}, and only symmetric encryption keys can be rotated: create a new key",
        key.key_type.spec
    )))
}

pub(super) fn check_on_demand_limit(key: &Key, arn: &str) -> Result<(), KmsError> {
    if key.rotation.on_demand >= ON_DEMAND_ROTATIONS_MAX {
        return Err(KmsError::new(
            ErrorCode::LimitExceededException,
            format!(
                "The on-demand rotations limit has been reached for the given keyId. No \
                 more on-demand rotations can be performed for this key: {arn}"
            ),
        ));
    }
    Ok(())
}
