//! The types of KMS keys: key specs, key usages, origins, and the algorithms of each type (AWS KMS
//! developer guide, "Key spec reference").

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::key_store::CustomKeyStoreType;
use crate::schema::LaterVariant;

/// Declares an enum whose variants have AWS's names. Stored values are decoded by position, so add
/// variants at the end.
macro_rules! aws_enum {
    ($(#[$meta:meta])* $type:ident { $($(#[$default:meta])? $variant:ident = $name:literal,)* }) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        $(#[$meta])*
        pub enum $type {
            $(#[doc = concat!("`", $name, "`")] $(#[$default])? $variant,)*
        }

        impl $type {
            /// All values.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name as AWS writes it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the value with this name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}
pub(crate) use aws_enum;

aws_enum! {
    /// The kind and size of a key's material.
    #[derive(Default)]
    KeySpec {
        #[default]
        SymmetricDefault = "SYMMETRIC_DEFAULT",
        Rsa2048 = "RSA_2048",
        Rsa3072 = "RSA_3072",
        Rsa4096 = "RSA_4096",
        P256 = "ECC_NIST_P256",
        P384 = "ECC_NIST_P384",
        P521 = "ECC_NIST_P521",
        Secp256k1 = "ECC_SECG_P256K1",
        Ed25519 = "ECC_NIST_EDWARDS25519",
        Hmac224 = "HMAC_224",
        Hmac256 = "HMAC_256",
        Hmac384 = "HMAC_384",
        Hmac512 = "HMAC_512",
        MlDsa44 = "ML_DSA_44",
        MlDsa65 = "ML_DSA_65",
        MlDsa87 = "ML_DSA_87",
        MlKem512 = "ML_KEM_512",
        MlKem768 = "ML_KEM_768",
        MlKem1024 = "ML_KEM_1024",
    }
}

aws_enum! {
    /// The cryptographic operations that a key is for.
    #[derive(Default)]
    KeyUsage {
        #[default]
        EncryptDecrypt = "ENCRYPT_DECRYPT",
        SignVerify = "SIGN_VERIFY",
        GenerateVerifyMac = "GENERATE_VERIFY_MAC",
        KeyAgreement = "KEY_AGREEMENT",
        EncapsulateDecapsulate = "ENCAPSULATE_DECAPSULATE",
    }
}

aws_enum! {
    /// Where the material of a key comes from: Keyward, an administrator or a custom key store.
    #[derive(Default)]
    Origin {
        #[default]
        Generated = "AWS_KMS",
        External = "EXTERNAL",
        #[serde(with = "LaterVariant::<9>")]
        CloudHsm = "AWS_CLOUDHSM",
        #[serde(with = "LaterVariant::<9>")]
        ExternalKeyStore = "EXTERNAL_KEY_STORE",
    }
}

// Each method is exhaustive, so that a new origin must answer each question. The negation of one
// is never the answer to another. Where each origin has code of its own, use `match`.
impl Origin {
    /// Returns whether Keyward can generate new material for such a key.
    #[must_use]
    pub const fn is_generated(self) -> bool {
        match self {
            Self::Generated => true,
            Self::External | Self::CloudHsm | Self::ExternalKeyStore => false,
        }
    }

    /// Returns whether an administrator imports the material, so that it can be staged or missing.
    #[must_use]
    pub const fn is_imported(self) -> bool {
        match self {
            Self::Generated | Self::CloudHsm | Self::ExternalKeyStore => false,
            Self::External => true,
        }
    }

    /// Returns whether the material is never sent to the key's replicas. They cannot then prove by
    /// their material that they are valid.
    #[must_use]
    pub const fn stays_in_region(self) -> bool {
        match self {
            Self::Generated => false,
            Self::External | Self::CloudHsm | Self::ExternalKeyStore => true,
        }
    }

    /// Returns the type of the custom key store that has such keys.
    #[must_use]
    pub const fn store_type(self) -> Option<CustomKeyStoreType> {
        match self {
            Self::Generated | Self::External => None,
            Self::CloudHsm => Some(CustomKeyStoreType::CloudHsm),
            Self::ExternalKeyStore => Some(CustomKeyStoreType::External),
        }
    }
}

aws_enum! {
    /// An algorithm for encryption, signatures, MACs, key agreement or key encapsulation.
    Algorithm {
        SymmetricDefault = "SYMMETRIC_DEFAULT",
        RsaOaepSha1 = "RSAES_OAEP_SHA_1",
        RsaOaepSha256 = "RSAES_OAEP_SHA_256",
        RsaPkcs1Sha256 = "RSASSA_PKCS1_V1_5_SHA_256",
        RsaPkcs1Sha384 = "RSASSA_PKCS1_V1_5_SHA_384",
        RsaPkcs1Sha512 = "RSASSA_PKCS1_V1_5_SHA_512",
        RsaPssSha256 = "RSASSA_PSS_SHA_256",
        RsaPssSha384 = "RSASSA_PSS_SHA_384",
        RsaPssSha512 = "RSASSA_PSS_SHA_512",
        EcdsaSha256 = "ECDSA_SHA_256",
        EcdsaSha384 = "ECDSA_SHA_384",
        EcdsaSha512 = "ECDSA_SHA_512",
        Ed25519 = "ED25519_SHA_512",
        Ed25519Ph = "ED25519_PH_SHA_512",
        MlDsa = "ML_DSA_SHAKE_256",
        HmacSha224 = "HMAC_SHA_224",
        HmacSha256 = "HMAC_SHA_256",
        HmacSha384 = "HMAC_SHA_384",
        HmacSha512 = "HMAC_SHA_512",
        Ecdh = "ECDH",
        MlKem = "ML_KEM",
    }
}

aws_enum! {
    /// Whether the caller of Sign or Verify sends the message itself, its digest, or ML-DSA's mu.
    #[derive(Default)]
    MessageType {
        #[default]
        Raw = "RAW",
        Digest = "DIGEST",
        ExternalMu = "EXTERNAL_MU",
        PreHash = "PRE_HASH",
    }
}

aws_enum! {
    /// How an administrator encrypts key material for import.
    WrappingAlgorithm {
        RsaOaepSha1 = "RSAES_OAEP_SHA_1",
        RsaOaepSha256 = "RSAES_OAEP_SHA_256",
        RsaAesKeyWrapSha1 = "RSA_AES_KEY_WRAP_SHA_1",
        RsaAesKeyWrapSha256 = "RSA_AES_KEY_WRAP_SHA_256",
    }
}

/// A group of key specs that differ only in size or curve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyFamily {
    /// AES-256-GCM.
    Aes,
    /// HMAC.
    Hmac,
    /// RSA.
    Rsa,
    /// Elliptic curves, including Ed25519.
    Ecc,
    /// ML-DSA (FIPS 204).
    MlDsa,
    /// ML-KEM (FIPS 203).
    MlKem,
}

impl KeySpec {
    /// Returns the family of the key spec.
    #[must_use]
    pub const fn family(self) -> KeyFamily {
        match self {
            Self::SymmetricDefault => KeyFamily::Aes,
            Self::Hmac224 | Self::Hmac256 | Self::Hmac384 | Self::Hmac512 => KeyFamily::Hmac,
            Self::Rsa2048 | Self::Rsa3072 | Self::Rsa4096 => KeyFamily::Rsa,
            Self::P256 | Self::P384 | Self::P521 | Self::Secp256k1 | Self::Ed25519 => {
                KeyFamily::Ecc
            }
            Self::MlDsa44 | Self::MlDsa65 | Self::MlDsa87 => KeyFamily::MlDsa,
            Self::MlKem512 | Self::MlKem768 | Self::MlKem1024 => KeyFamily::MlKem,
        }
    }

    /// Returns whether keys of this spec have a public key.
    #[must_use]
    pub const fn is_asymmetric(self) -> bool {
        !matches!(self.family(), KeyFamily::Aes | KeyFamily::Hmac)
    }

    /// Returns the algorithms of a key with this spec and usage. The slice is empty if no key can
    /// have both.
    #[must_use]
    pub const fn algorithms(self, usage: KeyUsage) -> &'static [Algorithm] {
        use {Algorithm as A, KeyUsage as U};
        match (usage, self.family(), self) {
            (U::EncryptDecrypt, KeyFamily::Aes, _) => &[A::SymmetricDefault],
            (U::EncryptDecrypt, KeyFamily::Rsa, _) => &[A::RsaOaepSha1, A::RsaOaepSha256],
            (U::SignVerify, KeyFamily::Rsa, _) => &[
                A::RsaPkcs1Sha256,
                A::RsaPkcs1Sha384,
                A::RsaPkcs1Sha512,
                A::RsaPssSha256,
                A::RsaPssSha384,
                A::RsaPssSha512,
            ],
            (U::SignVerify, _, Self::P256 | Self::Secp256k1) => &[A::EcdsaSha256],
            (U::SignVerify, _, Self::P384) => &[A::EcdsaSha384],
            (U::SignVerify, _, Self::P521) => &[A::EcdsaSha512],
            (U::SignVerify, _, Self::Ed25519) => &[A::Ed25519, A::Ed25519Ph],
            (U::SignVerify, KeyFamily::MlDsa, _) => &[A::MlDsa],
            (U::GenerateVerifyMac, _, Self::Hmac224) => &[A::HmacSha224],
            (U::GenerateVerifyMac, _, Self::Hmac256) => &[A::HmacSha256],
            (U::GenerateVerifyMac, _, Self::Hmac384) => &[A::HmacSha384],
            (U::GenerateVerifyMac, _, Self::Hmac512) => &[A::HmacSha512],
            (U::KeyAgreement, _, Self::P256 | Self::P384 | Self::P521) => &[A::Ecdh],
            (U::EncapsulateDecapsulate, KeyFamily::MlKem, _) => &[A::MlKem],
            _ => &[],
        }
    }
}

/// The properties of a KMS key that never change. The default is a symmetric encryption key whose
/// material Keyward generates.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyType {
    /// The key spec.
    pub spec: KeySpec,
    /// The key usage.
    pub usage: KeyUsage,
    /// The origin of the key material.
    pub origin: Origin,
}

impl KeyType {
    /// Returns the algorithms of the key. The slice is empty if spec and usage do not fit together.
    #[must_use]
    pub const fn algorithms(self) -> &'static [Algorithm] {
        self.spec.algorithms(self.usage)
    }

    /// Returns whether this is a symmetric encryption key. HMAC keys are not.
    #[must_use]
    pub const fn is_symmetric_encryption(self) -> bool {
        matches!(self.spec, KeySpec::SymmetricDefault)
    }
}
