//! Pools of operations that share a quota (AWS KMS developer guide, "Request quotas").

use std::fmt;
use std::str::FromStr;

use keyward_api::{Operation, QuotaPool, Request};
use keyward_model::{KeyFamily, KeySpec};
use serde::{Deserialize, Serialize};

/// A pool of operations that share a quota. Each call costs one token. That includes dry runs, and
/// ReEncrypt, although it both decrypts and encrypts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Pool {
    /// Cryptographic operations with symmetric encryption keys and HMAC keys, and GenerateRandom.
    SymmetricCrypto,
    /// A single operation.
    Operation(Operation),
    /// Cryptographic operations with RSA keys.
    RsaCrypto,
    /// Cryptographic operations with elliptic-curve keys.
    EccCrypto,
    /// Cryptographic operations with ML-DSA keys.
    MlDsaCrypto,
    /// Cryptographic operations with ML-KEM keys.
    MlKemCrypto,
    /// Both operations that generate data key pairs of this spec.
    DataKeyPair(KeySpec),
}

const CRYPTO_POOLS: [Pool; 5] =
    [Pool::SymmetricCrypto, Pool::RsaCrypto, Pool::EccCrypto, Pool::MlDsaCrypto, Pool::MlKemCrypto];

impl Pool {
    /// One more than the highest [`Pool::index`].
    pub const INDEXES: usize = CRYPTO_POOLS.len() + KeySpec::ALL.len() + Operation::ALL.len();

    /// Returns the pool that a call draws on. Calls are counted before their key is looked up, so
    /// the requested algorithm stands for the type of the key. If the two differ, the call fails.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        let of_algorithm = Self::of_algorithm;
        let of_pair = |spec| KeySpec::named(spec).map_or(Self::SymmetricCrypto, Self::DataKeyPair);
        match request {
            Request::Encrypt(r) => of_algorithm(r.encryption_algorithm.as_deref()),
            Request::Decrypt(r) => of_algorithm(r.encryption_algorithm.as_deref()),
            // RSA on either side makes it an RSA call.
            Request::ReEncrypt(r) => of_algorithm(r.source_encryption_algorithm.as_deref())
                .max(of_algorithm(r.destination_encryption_algorithm.as_deref())),
            Request::Sign(r) => of_algorithm(Some(&r.signing_algorithm)),
            Request::Verify(r) => of_algorithm(Some(&r.signing_algorithm)),
            Request::DeriveSharedSecret(_) => Self::EccCrypto,
            Request::Encapsulate(_) | Request::Decapsulate(_) => Self::MlKemCrypto,
            Request::GenerateDataKeyPair(r) => of_pair(&r.key_pair_spec),
            Request::GenerateDataKeyPairWithoutPlaintext(r) => of_pair(&r.key_pair_spec),
            _ => match request.operation().quota() {
                QuotaPool::Crypto => Self::SymmetricCrypto,
                QuotaPool::Own => Self::Operation(request.operation()),
            },
        }
    }

    /// Returns the pool of a cryptographic call that names this algorithm.
    #[must_use]
    pub fn of_algorithm(name: Option<&str>) -> Self {
        match name.and_then(|name| name.get(..2)) {
            Some("RS") => Self::RsaCrypto,
            Some("EC" | "ED") => Self::EccCrypto,
            Some("ML") => Self::MlDsaCrypto,
            _ => Self::SymmetricCrypto,
        }
    }

    /// Returns all pools.
    pub fn all() -> impl Iterator<Item = Self> {
        let has_pairs = |spec: &KeySpec| spec.is_asymmetric() && spec.family() != KeyFamily::MlDsa;
        let pairs = KeySpec::ALL.iter().copied().filter(has_pairs).map(Self::DataKeyPair);
        let own = Operation::ALL.iter().copied().filter(|op| op.quota() == QuotaPool::Own);
        CRYPTO_POOLS.into_iter().chain(pairs).chain(own.map(Self::Operation))
    }

    /// Returns a small number that no other pool has, for lookups in an array.
    #[must_use]
    pub const fn index(self) -> usize {
        match self {
            Self::SymmetricCrypto => 0,
            Self::RsaCrypto => 1,
            Self::EccCrypto => 2,
            Self::MlDsaCrypto => 3,
            Self::MlKemCrypto => 4,
            Self::DataKeyPair(spec) => CRYPTO_POOLS.len() + spec as usize,
            Self::Operation(operation) => {
                CRYPTO_POOLS.len() + KeySpec::ALL.len() + operation as usize
            }
        }
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SymmetricCrypto => "symmetric-crypto",
            Self::RsaCrypto => "rsa-crypto",
            Self::EccCrypto => "ecc-crypto",
            Self::MlDsaCrypto => "ml-dsa-crypto",
            Self::MlKemCrypto => "ml-kem-crypto",
            Self::DataKeyPair(spec) => return write!(f, "data-key-pair-{spec}"),
            Self::Operation(operation) => operation.name(),
        })
    }
}

impl FromStr for Pool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(pool) = Self::all().find(|pool| pool.to_string() == text) {
            return Ok(pool);
        }
        let shared =
            CRYPTO_POOLS.map(|pool| pool.to_string()).join(", ") + " or data-key-pair-SPEC";
        Err(match Operation::named(text) {
            Some(_) => format!("{text} has no quota of its own: it draws on {shared}"),
            None => format!(
                "unknown pool '{text}': expected the name of an operation such as CreateKey, or {shared}"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use keyward_api::{ReEncryptRequest, SignRequest};
    use keyward_model::KeyUsage;

    use super::*;

    #[test]
    fn every_operation_draws_on_one_pool_whose_name_parses() {
        let of = |operation| Pool::of(&Request::decode(operation, &b""[..]).unwrap());
        for operation in Operation::ALL {
            assert!(Pool::all().any(|one| one == of(*operation)));
        }
        let mut taken = [false; Pool::INDEXES];
        for pool in Pool::all() {
            assert_eq!(pool.to_string().parse(), Ok(pool));
            assert!(!std::mem::replace(&mut taken[pool.index()], true), "{pool}");
        }
        assert_eq!(of(Operation::GenerateRandom), Pool::SymmetricCrypto);
        assert_eq!(of(Operation::ListKeys), Pool::Operation(Operation::ListKeys));
    }

    #[test]
    fn an_algorithm_draws_on_the_pool_of_its_keys() {
        for spec in KeySpec::ALL {
            for algorithm in spec.algorithms(KeyUsage::SignVerify) {
                let request =
                    SignRequest { signing_algorithm: algorithm.to_string(), ..Default::default() };
                let expected = match spec.family() {
                    KeyFamily::Rsa => Pool::RsaCrypto,
                    KeyFamily::Ecc => Pool::EccCrypto,
                    _ => Pool::MlDsaCrypto,
                };
                assert_eq!(Pool::of(&request.into()), expected, "{algorithm}");
            }
        }
        let source_encryption_algorithm = Some("RSAES_OAEP_SHA_1".to_owned());
        let request = ReEncryptRequest { source_encryption_algorithm, ..Default::default() };
        assert_eq!(Pool::of(&request.into()), Pool::RsaCrypto);
    }

    #[test]
    fn unknown_names_are_rejected_with_a_suggestion() {
        assert!("Encrypt".parse::<Pool>().unwrap_err().contains("symmetric-crypto"));
        assert!("encrypt".parse::<Pool>().unwrap_err().contains("CreateKey"));
    }
}
