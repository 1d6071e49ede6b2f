//! The list prices of AWS KMS, in US dollars. Source: <https://aws.amazon.com/kms/pricing/>.

use keyward_api::{Operation, Plane};
use keyward_model::{KeyFamily, KeySpec};
use serde::{Deserialize, Serialize};

/// Where and when these prices applied.
pub const AS_OF: &str = "us-east-1, June 2026";
/// The monthly price of a customer managed key of any origin, and of each replica.
pub const KEY_MONTH: f64 = 1.0;
/// The amount that a rotation adds to the monthly price of a key.
pub const ROTATION_MONTH: f64 = 1.0;
/// The number of rotations of a key that add to its price.
pub const ROTATIONS_CHARGED: usize = 2;
/// The number of [`RequestKind::Standard`] requests that are free, for each account and month.
pub const FREE_REQUESTS: u64 = 20_000;

/// A kind of request that has its own price. Serialized by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestKind {
    /// Every request that is of no other kind.
    Standard,
    /// The use of an RSA_2048 key.
    Rsa2048,
    /// The use of any other asymmetric key.
    Asymmetric,
    /// The generation of a data key pair on an elliptic curve.
    EccPair,
    /// The generation of an RSA data key pair.
    RsaPair,
    /// The use of the source key in ReEncrypt. The charge goes to the destination key.
    ReEncryptSource,
}

impl RequestKind {
    /// Returns the kind of a successful operation on a key of this spec.
    #[must_use]
    pub fn of(operation: Operation, key: KeySpec) -> Self {
        let uses_key = operation.plane() == Plane::Use || operation == Operation::GetPublicKey;
        match key {
            KeySpec::Rsa2048 if uses_key => Self::Rsa2048,
            _ if uses_key && key.is_asymmetric() => Self::Asymmetric,
            _ => Self::Standard,
        }
    }

    /// Returns the kind of a request that has generated a data key pair of this spec.
    #[must_use]
    pub fn of_pair(pair: KeySpec) -> Self {
        if matches!(pair.family(), KeyFamily::Rsa) { Self::RsaPair } else { Self::EccPair }
    }

    /// Returns the price of this many requests.
    #[must_use]
    pub const fn price(self, requests: u64) -> f64 {
        let per_10_000 = match self {
            Self::Standard | Self::Rsa2048 => 0.03,
            Self::Asymmetric => 0.15,
            Self::EccPair => 0.10,
            Self::RsaPair => 12.0,
            Self::ReEncryptSource => 0.0,
        };
        requests as f64 * per_10_000 / 10_000.0
    }

    /// Returns the name in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Rsa2048 => "RSA_2048",
            Self::Asymmetric => "other asymmetric",
            Self::EccPair => "ECC data key pair",
            Self::RsaPair => "RSA data key pair",
            Self::ReEncryptSource => "ReEncrypt source",
        }
    }
}
