//! AWS's published request quotas as profiles (AWS KMS developer guide, "Request quotas").

use keyward_api::Operation as Op;
use keyward_model::{KeyFamily, KeySpec};

use crate::definition::{Covers, Limit, Quota, QuotaName, Scope, Window};
use crate::pool::Pool;

/// The year in which AWS's values were read.
pub const PROFILES_AS_OF: &str = "2026";

const PREFIX: &str = "aws-";
/// Cryptographic calls per second of each custom key store, in every Region.
const KEY_STORE_RATE: u64 = 1800;

/// Regions with 100,000 symmetric cryptographic calls per second.
const LARGE: &[&str] = &["us-east-1", "us-west-2", "eu-west-1"];
/// Regions with 20,000 calls per second.
const MIDDLE: &[&str] = &[
    "us-east-2",
    "ap-southeast-1",
    "ap-southeast-2",
    "ap-northeast-1",
    "eu-central-1",
    "eu-west-2",
];
/// Symmetric cryptographic calls per second in all other Regions.
const DEFAULT_RATE: u64 = 10_000;
/// The other Regions that botocore knows.
const SMALL: &[&str] = &[
    "af-south-1",
    "ap-east-1",
    "ap-east-2",
    "ap-northeast-2",
    "ap-northeast-3",
    "ap-south-1",
    "ap-south-2",
    "ap-southeast-3",
    "ap-southeast-4",
    "ap-southeast-5",
    "ap-southeast-6",
    "ap-southeast-7",
    "ca-central-1",
    "ca-west-1",
    "cn-north-1",
    "cn-northwest-1",
    "eu-central-2",
    "eu-isoe-west-1",
    "eu-north-1",
    "eu-south-1",
    "eu-south-2",
    "eu-west-3",
    "eusc-de-east-1",
    "il-central-1",
    "me-central-1",
    "me-south-1",
    "me-west-1",
    "mx-central-1",
    "sa-east-1",
    "sa-west-1",
    "us-gov-east-1",
    "us-gov-west-1",
    "us-iso-east-1",
    "us-iso-west-1",
    "us-isob-east-1",
    "us-isob-west-1",
    "us-isof-east-1",
    "us-isof-south-1",
    "us-west-1",
];

/// The quotas of each account in one AWS Region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// The name: `aws-` and the Region.
    pub name: String,
    /// Symmetric cryptographic calls per second.
    pub symmetric: u64,
}

/// The profile does not exist.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "unknown quota profile '{0}': expected `aws-` and an AWS Region, such as aws-us-east-1; \
     `keyward quota profile list` lists them"
)]
pub struct ProfileError(pub String);

impl Profile {
    /// Returns all profiles, those with the largest quotas first.
    pub fn all() -> impl Iterator<Item = Self> {
        [(LARGE, 100_000), (MIDDLE, 20_000), (SMALL, DEFAULT_RATE)].into_iter().flat_map(
            |(regions, symmetric)| {
                regions
                    .iter()
                    .map(move |region| Self { name: format!("{PREFIX}{region}"), symmetric })
            },
        )
    }

    /// Returns the profile of that name.
    pub fn named(name: &str) -> Result<Self, ProfileError> {
        Self::all()
            .find(|profile| profile.name == name)
            .ok_or_else(|| ProfileError(name.to_owned()))
    }

    /// Returns the profile of a Region, and whether AWS is known to have it. Any other gets AWS's defaults.
    #[must_use]
    pub fn of_region(region: &str) -> (Self, bool) {
        let name = format!("{PREFIX}{region}");
        Self::named(&name).map_or((Self { name, symmetric: DEFAULT_RATE }, false), |it| (it, true))
    }

    /// Returns the quotas: one per pool for each account, and one for each custom key store. The
    /// burst is the limit per second.
    pub fn quotas(&self) -> impl Iterator<Item = Quota> + '_ {
        let of_accounts = Pool::all()
            .filter_map(|pool| Some((Scope::EachAccount, Covers::Pool(pool), self.limit(pool)?)));
        let of_stores =
            (Scope::EachKeyStore, Covers::All, Limit::new(Window::Second, KEY_STORE_RATE, None));
        of_accounts.chain([of_stores]).map(|(scope, covers, limit)| Quota {
            name: QuotaName { scope, covers },
            limits: vec![limit],
            profile: Some(self.name.clone()),
            revision: 0,
        })
    }

    /// A rate below one call a second becomes a limit for a minute.
    fn limit(&self, pool: Pool) -> Option<Limit> {
        let (window, calls) = match (self.name.starts_with("aws-cn-"), pool) {
            (true, Pool::DataKeyPair(KeySpec::Rsa2048)) => (Window::Second, 1),
            (true, Pool::DataKeyPair(KeySpec::Rsa3072)) => (Window::Minute, 30),
            (true, Pool::DataKeyPair(KeySpec::Rsa4096)) => (Window::Minute, 6),
            _ => (Window::Second, self.rate(pool)?),
        };
        Some(Limit::new(window, calls, None))
    }

    /// Returns the calls per second. `None` for operations that AWS does not have, or that have no
    /// quota of their own.
    fn rate(&self, pool: Pool) -> Option<u64> {
        let operation = match pool {
            Pool::SymmetricCrypto => return Some(self.symmetric),
            Pool::RsaCrypto | Pool::EccCrypto | Pool::MlDsaCrypto => return Some(1000),
            Pool::DataKeyPair(KeySpec::Rsa2048) => return Some(20),
            Pool::DataKeyPair(KeySpec::Rsa3072) => return Some(4),
            Pool::DataKeyPair(KeySpec::Rsa4096) => return Some(1),
            Pool::DataKeyPair(spec) if spec.family() == KeyFamily::Ecc => return Some(100),
            // The developer guide has no quotas for ML-KEM.
            Pool::MlKemCrypto | Pool::DataKeyPair(_) => return None,
            Pool::Operation(operation) => operation,
        };
        Some(match operation {
            Op::DescribeKey | Op::GetPublicKey | Op::ListResourceTags => 2000,
            Op::GetKeyPolicy | Op::GetKeyRotationStatus => 1000,
            Op::ListAliases | Op::ListKeys => 500,
            Op::ListGrants
            | Op::ListKeyPolicies
            | Op::ListKeyRotations
            | Op::ListRetirableGrants => 100,
            Op::CreateGrant | Op::RetireGrant | Op::RevokeGrant => 50,
            Op::DeleteAlias
            | Op::DeleteImportedKeyMaterial
            | Op::ImportKeyMaterial
            | Op::EnableKeyRotation
            | Op::PutKeyPolicy
            | Op::ScheduleKeyDeletion => 15,
            Op::TagResource => 10,
            Op::CancelKeyDeletion
            | Op::CreateAlias
            | Op::CreateKey
            | Op::DisableKey
            | Op::DisableKeyRotation
            | Op::EnableKey
            | Op::GetKeyLastUsage
            | Op::ReplicateKey
            | Op::RotateKeyOnDemand
            | Op::UntagResource
            | Op::UpdateAlias
            | Op::UpdateKeyDescription
            | Op::UpdatePrimaryRegion
            | Op::CreateCustomKeyStore
            | Op::DescribeCustomKeyStores
            | Op::ConnectCustomKeyStore
            | Op::DisconnectCustomKeyStore
            | Op::UpdateCustomKeyStore
            | Op::DeleteCustomKeyStore => 5,
            Op::GetParametersForImport => 1,
            Op::GetKeyDeletionStatus
            | Op::GetKeyReplicationStatus
            | Op::WaitForChange
            | Op::CreateObject
            | Op::DescribeObject
            | Op::ListObjects
            | Op::UpdateObject
            | Op::DestroyObject
            | Op::RestoreObject
            | Op::AddKmipClient
            | Op::RemoveKmipClient
            | Op::ListKmipClients => {
                return None;
            }
            // These operations draw on shared pools.
            Op::Encrypt
            | Op::Decrypt
            | Op::ReEncrypt
            | Op::GenerateDataKey
            | Op::GenerateDataKeyWithoutPlaintext
            | Op::GenerateDataKeyPair
            | Op::GenerateDataKeyPairWithoutPlaintext
            | Op::Sign
            | Op::Verify
            | Op::GenerateMac
            | Op::VerifyMac
            | Op::DeriveSharedSecret
            | Op::Encapsulate
            | Op::Decapsulate
            | Op::OpenObject
            | Op::EncryptWithObject
            | Op::DecryptWithObject
            | Op::GenerateRandom => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_have_the_published_values() {
        let rate = |profile: &str, pool: Pool| {
            let profile = Profile::named(profile).expect("known");
            let covers = Covers::Pool(pool);
            let quota = profile.quotas().find(|quota| quota.name.covers == covers)?;
            assert_eq!(quota.profile.as_deref(), Some(profile.name.as_str()));
            Some(quota.limits[0].limit)
        };
        assert_eq!(rate("aws-us-east-1", Pool::SymmetricCrypto), Some(100_000));
        assert_eq!(rate("aws-eu-west-2", Pool::SymmetricCrypto), Some(20_000));
        assert_eq!(rate("aws-eu-north-1", Pool::SymmetricCrypto), Some(10_000));
        assert_eq!(rate("aws-us-east-1", Pool::Operation(Op::CreateKey)), Some(5));
        assert_eq!(rate("aws-us-east-1", Pool::Operation(Op::DescribeKey)), Some(2000));
        assert_eq!(rate("aws-us-east-1", Pool::Operation(Op::GetKeyDeletionStatus)), None);
        assert!(Profile::named("aws-mars-1").unwrap_err().to_string().contains("aws-us-east-1"));
    }

    #[test]
    fn key_stores_have_a_quota_for_each_operation_and_one_for_their_keys() {
        let profile = Profile::named("aws-eu-west-1").expect("known");
        let later = profile.quotas().filter(|quota| quota.name.needs_key_stores());
        let rates: Vec<_> = later.map(|quota| quota.limits[0].limit).collect();
        assert_eq!(rates, [5, 5, 5, 5, 5, 5, 1800]);
    }

    #[test]
    fn every_quota_of_every_profile_is_valid_and_named_once() {
        for profile in Profile::all() {
            let mut names = std::collections::BTreeSet::new();
            for quota in profile.quotas() {
                assert!(names.insert(quota.name.clone()));
                assert!(Quota::new(quota.name, quota.limits).is_ok());
            }
        }
    }
}
