//! The mechanisms that a root can wrap with.

use std::fmt;
use std::str::FromStr;

use cryptoki::mechanism::MechanismType;
use serde::{Deserialize, Serialize};

use crate::gcm::Iv;

/// The mechanism that a token wraps with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pkcs11Mechanism {
    /// `CKM_AES_GCM` (SP 800-38D) with a random 96-bit initialization vector and a 128-bit tag.
    AesGcm,
    /// `CKM_AES_GCM`, where the token writes its own 96-bit vector over a vector of zeros.
    AesGcmTokenIv,
    /// `CKM_AES_GCM`, where the token appends its own 128-bit vector to the ciphertext.
    AesGcmAppendedIv,
    /// `CKM_AES_KEY_WRAP` (RFC 3394).
    AesKeyWrap,
    /// `CKM_AES_KEY_WRAP_PAD` (RFC 5649).
    AesKeyWrapPad,
    /// RSA-OAEP with SHA-256, then a signature with a second RSA key (RFC 8017).
    RsaOaepSha256,
    /// The same for tokens whose OAEP has only SHA-1. The signature uses SHA-256.
    RsaOaepSha1,
}

/// The kind of key that a mechanism needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKind {
    EncryptingAes,
    WrappingAes,
    Rsa,
}

impl Pkcs11Mechanism {
    /// All mechanisms, in order of preference.
    pub const ALL: [Self; 7] = [
        Self::AesGcm,
        Self::AesGcmTokenIv,
        Self::AesGcmAppendedIv,
        Self::AesKeyWrap,
        Self::AesKeyWrapPad,
        Self::RsaOaepSha256,
        Self::RsaOaepSha1,
    ];

    /// Returns the name that configuration files and commands use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AesGcm => "aes-gcm",
            Self::AesGcmTokenIv => "aes-gcm-token-iv",
            Self::AesGcmAppendedIv => "aes-gcm-appended-iv",
            Self::AesKeyWrap => "aes-key-wrap",
            Self::AesKeyWrapPad => "aes-key-wrap-pad",
            Self::RsaOaepSha256 => "rsa-oaep-sha256",
            Self::RsaOaepSha1 => "rsa-oaep-sha1",
        }
    }

    pub(super) const fn code(self) -> u8 {
        match self {
            Self::AesGcm => 1,
            Self::AesKeyWrap => 2,
            Self::AesKeyWrapPad => 3,
            Self::AesGcmTokenIv => 4,
            Self::AesGcmAppendedIv => 5,
            Self::RsaOaepSha256 => 6,
            Self::RsaOaepSha1 => 7,
        }
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    pub(super) const fn key_kind(self) -> KeyKind {
        match self {
            Self::AesGcm | Self::AesGcmTokenIv | Self::AesGcmAppendedIv => KeyKind::EncryptingAes,
            Self::AesKeyWrap | Self::AesKeyWrapPad => KeyKind::WrappingAes,
            Self::RsaOaepSha256 | Self::RsaOaepSha1 => KeyKind::Rsa,
        }
    }

    /// Returns where the initialization vector comes from, if this is AES-GCM.
    pub(super) const fn gcm(self) -> Option<Iv> {
        match self {
            Self::AesGcm => Some(Iv::Given),
            Self::AesGcmTokenIv => Some(Iv::Overwritten),
            Self::AesGcmAppendedIv => Some(Iv::Appended),
            _ => None,
        }
    }

    /// Returns whether a token's list of mechanisms has all that this one needs.
    pub(super) fn is_offered(self, offered: &[MechanismType]) -> bool {
        let needed: &[MechanismType] = match self {
            Self::AesGcm | Self::AesGcmTokenIv | Self::AesGcmAppendedIv => {
                &[MechanismType::AES_GCM]
            }
            Self::AesKeyWrap => &[MechanismType::AES_KEY_WRAP],
            Self::AesKeyWrapPad => &[MechanismType::AES_KEY_WRAP_PAD],
            Self::RsaOaepSha256 | Self::RsaOaepSha1 => {
                &[MechanismType::RSA_PKCS_OAEP, MechanismType::RSA_PKCS]
            }
        };
        needed.iter().all(|mechanism| offered.contains(mechanism))
    }
}

impl fmt::Display for Pkcs11Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Pkcs11Mechanism {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
            .ok_or_else(|| format!("choose one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}
