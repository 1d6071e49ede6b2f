//! Queries of quotas.

use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, RegionVersion};
use keyward_quota::{BucketId, Quota, QuotaName, Scope, WindowUse};

use crate::quotas::QuotasPart;

impl QuotasPart {
    /// Returns the quota of that name.
    #[must_use]
    pub fn quota(&self, name: &QuotaName) -> Option<&Arc<Quota>> {
        self.by_name.get(name)
    }

    /// Returns the quota that applies to a bucket: the one for exactly this account or principal if
    /// it exists, or else the general one.
    #[must_use]
    pub fn quota_of(&self, bucket: &BucketId) -> Option<&Arc<Quota>> {
        bucket.names().iter().find_map(|name| self.by_name.get(name))
    }

    /// Returns all quotas, by name.
    pub fn quotas(&self) -> impl Iterator<Item = &Arc<Quota>> {
        self.by_name.values()
    }

    /// Returns the recorded use of a quota per minute or per day. The record may be a second old.
    #[must_use]
    pub fn quota_use(&self, bucket: &BucketId) -> Option<WindowUse> {
        self.quota_use.get(bucket).copied()
    }

    /// Checks that a quota may be set: its limits are consistent, and the principal or key store
    /// that it names exists.
    ///
    /// # Errors
    /// `ValidationException`, `NotFoundException` or `UnsupportedOperationException`.
    pub fn check_quota(&self, quota: &Quota) -> Result<(), KmsError> {
        quota.check().map_err(|error| KmsError::validation(error.to_string()))?;
        if quota.name.needs_key_stores() {
            self.version().require(RegionVersion::KEY_STORES, "a quota for custom key stores")?;
        }
        if quota.name.needs_objects() {
            self.version().require(RegionVersion::OBJECTS, "a quota for objects")?;
        }
        match &quota.name.scope {
            Scope::KeyStore(id) if self.key_store(id).is_none() => {
                Err(KmsError::not_found(format!(
                    "custom key store {id} does not exist: `keyward key-store list` lists an account's stores"
                )))
            }
            Scope::Principal(arn) if !self.has_principal(arn) => Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!(
                    "principal {arn} does not exist: `keyward principal list` lists principals"
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Returns the quota of that name.
    ///
    /// # Errors
    /// `NotFoundException`.
    pub fn existing_quota(&self, name: &QuotaName) -> Result<&Arc<Quota>, KmsError> {
        self.quota(name).ok_or_else(|| {
            KmsError::new(
                ErrorCode::NotFoundException,
                format!("quota {name} does not exist: `keyward quota list` lists quotas"),
            )
        })
    }
}
