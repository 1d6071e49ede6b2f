//! Recovery keys: key pairs whose private part is kept offline. Nodes seal the domain keys of each
//! snapshot to the public part, with HPKE (RFC 9180) in base mode, DHKEM(P-256, HKDF-SHA256),
//! HKDF-SHA256 and AES-256-GCM.
//!
//! A message is the encapsulated key, followed by each domain key with its tag. Base mode does not
//! authenticate the sender, so the receiver must check the snapshot's signature first.

use std::sync::Arc;

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::DhP256HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, setup_receiver};
use keyward_env::Entropy;
use zeroize::Zeroizing;

use crate::arena::Secret;
use crate::domain::DOMAIN_KEY_BYTES;
use crate::error::HsmError;
use crate::provider::{GCM_TAG_BYTES, scrub_stack};
use crate::reseal::{ENCAPPED_BYTES, PublicKey, Rng};

const INFO: &[u8] = b"keyward recovery v1";
/// Keeps the message of a snapshot from passing as a pad.
const PAD_INFO: &[u8] = b"keyward recovery pad v1";
const SEALED_KEY_BYTES: usize = DOMAIN_KEY_BYTES + GCM_TAG_BYTES;

/// The private part of a recovery key: the seed from which HPKE derives the key pair. It is wiped
/// on drop.
pub struct RecoverySecret(Box<Zeroizing<[u8; Self::BYTES]>>);

impl RecoverySecret {
    /// The size of the private part in bytes.
    pub const BYTES: usize = 32;
    /// The size of the public part in bytes: an uncompressed P-256 point.
    pub const PUBLIC_BYTES: usize = ENCAPPED_BYTES;

    /// Generates a recovery key.
    #[must_use]
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let mut secret = Self(Box::default());
        entropy.fill(&mut **secret.0);
        secret
    }

    /// Returns the key with this private part, or `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        (bytes.len() == Self::BYTES).then(|| {
            let mut secret = Self(Box::default());
            secret.0.copy_from_slice(bytes);
            secret
        })
    }

    /// Returns the private part. The caller must wipe any copy of it.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &**self.0
    }

    /// Returns the public part.
    #[must_use]
    pub fn public_key(&self) -> Vec<u8> {
        let public = derive_public(self);
        scrub_stack();
        public
    }
}

/// Not inlined, like the functions below, so that the whole stack frame lies where `scrub_stack`
/// writes next (`docs/decisions/0003-ring-keys-per-call.md`).
#[inline(never)]
fn derive_public(secret: &RecoverySecret) -> Vec<u8> {
    DhP256HkdfSha256::derive_keypair(secret.expose()).1.to_bytes().to_vec()
}

/// Checks the public part of a recovery key.
///
/// # Errors
/// [`HsmError::RecoveryPublicKey`] unless it is an uncompressed P-256 point.
pub fn check_recovery_key(public_key: &[u8]) -> Result<(), HsmError> {
    PublicKey::from_bytes(public_key).map(drop).map_err(|_| HsmError::RecoveryPublicKey)
}

pub(crate) fn seal(
    entropy: &dyn Entropy,
    public_key: &[u8],
    domain_keys: &[Arc<Secret>],
) -> Result<Vec<u8>, HsmError> {
    seal_each(entropy, public_key, INFO, &mut domain_keys.iter().map(|key| key.expose()))
}

/// Seals the pad of a [`crate::PeersRoot`] to the public part of a recovery key.
///
/// # Errors
/// [`HsmError::RecoveryPublicKey`].
pub fn seal_pad(entropy: &dyn Entropy, public_key: &[u8], pad: &[u8]) -> Result<Vec<u8>, HsmError> {
    let sealed = seal_each(entropy, public_key, PAD_INFO, &mut [pad].into_iter());
    scrub_stack();
    sealed
}

#[inline(never)]
fn seal_each(
    entropy: &dyn Entropy,
    public_key: &[u8],
    info: &[u8],
    secrets: &mut dyn Iterator<Item = &[u8]>,
) -> Result<Vec<u8>, HsmError> {
    let public = PublicKey::from_bytes(public_key).map_err(|_| HsmError::RecoveryPublicKey)?;
    let (encapped, mut context) = hpke::setup_sender_with_rng::<
        AesGcm256,
        HkdfSha256,
        DhP256HkdfSha256,
    >(&OpModeS::Base, &public, info, &mut Rng(entropy))
    .map_err(|_| HsmError::Crypto("HPKE set-up"))?;
    let mut message = encapped.to_bytes().to_vec();
    for secret in secrets {
        message.extend(context.seal(secret, &[]).map_err(|_| HsmError::Crypto("HPKE sealing"))?);
    }
    Ok(message)
}

/// Passes each domain key of a message to `keep`.
pub(crate) fn open(
    secret: &RecoverySecret,
    message: &[u8],
    keep: &mut dyn FnMut(&[u8]) -> Result<(), HsmError>,
) -> Result<(), HsmError> {
    open_each(secret, message, (INFO, SEALED_KEY_BYTES), keep)
}

/// Opens what [`seal_pad`] has returned.
///
/// # Errors
/// [`HsmError::RecoveryDecryptionFailed`].
pub fn open_pad(secret: &RecoverySecret, message: &[u8]) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    let mut pad = None;
    let opened = open_each(secret, message, (PAD_INFO, usize::MAX), &mut |bytes| {
        pad = Some(Zeroizing::new(bytes.to_vec()));
        Ok(())
    });
    scrub_stack();
    opened.and(pad.ok_or(HsmError::RecoveryDecryptionFailed))
}

#[inline(never)]
fn open_each(
    secret: &RecoverySecret,
    message: &[u8],
    (info, sealed_bytes): (&[u8], usize),
    keep: &mut dyn FnMut(&[u8]) -> Result<(), HsmError>,
) -> Result<(), HsmError> {
    let failed = |_| HsmError::RecoveryDecryptionFailed;
    let (encapped, sealed) =
        message.split_at_checked(ENCAPPED_BYTES).ok_or(HsmError::RecoveryDecryptionFailed)?;
    let encapped = <DhP256HkdfSha256 as Kem>::EncappedKey::from_bytes(encapped).map_err(failed)?;
    let (private, _) = DhP256HkdfSha256::derive_keypair(secret.expose());
    let mut context = setup_receiver::<AesGcm256, HkdfSha256, DhP256HkdfSha256>(
        &OpModeR::Base,
        &private,
        &encapped,
        info,
    )
    .map_err(failed)?;
    for key in sealed.chunks(sealed_bytes) {
        keep(&Zeroizing::new(context.open(key, &[]).map_err(failed)?))?;
    }
    Ok(())
}
