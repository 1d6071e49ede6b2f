//! Transfer of a domain key from the HSM of one node to the HSM of another. So each node can have a
//! root of its own, and no root is ever copied. The transfer uses HPKE (RFC 9180) in base mode with
//! DHKEM(P-256, HKDF-SHA256), HKDF-SHA256 and AES-256-GCM.
//!
//! The joining node generates a key pair for a single request. A member (a node that has the domain
//! key) seals the domain key to the public key in the request. HPKE's `info` binds the message to
//! the requesting root and to the domain key. HPKE's base mode does not authenticate the sender.
//! But the connection uses mutual TLS, which authenticates both nodes, and the requesting root must
//! be registered.

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::DhP256HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, setup_receiver};
use keyward_env::Entropy;
use keyward_model::DomainKeyId;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::error::HsmError;
use crate::provider::scrub_stack;
use crate::root::RootId;

const INFO_LABEL: &[u8] = b"keyward reseal v1";
/// Size in bytes of an encapsulated key: an uncompressed P-256 point (RFC 9180, section 7.1).
pub(crate) const ENCAPPED_BYTES: usize = 65;

pub(crate) type PrivateKey = <DhP256HkdfSha256 as Kem>::PrivateKey;
pub(crate) type PublicKey = <DhP256HkdfSha256 as Kem>::PublicKey;

/// The private key of a request, which opens the member's response. It is in ordinary memory for
/// the minute that joining takes, and the `hpke` crate wipes it on drop. It cannot be printed or
/// cloned.
pub struct ResealSecret {
    key: PrivateKey,
    root: RootId,
}

impl ResealSecret {
    /// Returns the root that the domain keys are requested for.
    pub(crate) fn root(&self) -> &RootId {
        &self.root
    }
}

/// A joining node's request for a domain key. Not secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResealRequest {
    /// The root that the joining node will seal the domain key for.
    pub root: RootId,
    /// A public key for this request only: an uncompressed P-256 point.
    pub public_key: Vec<u8>,
}

/// Adapts [`Entropy`] to the random number generator traits that `hpke` and `vsss-rs` take.
pub(crate) struct Rng<'a>(pub(crate) &'a dyn Entropy);

impl hpke::rand_core::TryRng for Rng<'_> {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        let mut bytes = [0; 4];
        self.0.fill(&mut bytes);
        Ok(u32::from_le_bytes(bytes))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        let mut bytes = [0; 8];
        self.0.fill(&mut bytes);
        Ok(u64::from_le_bytes(bytes))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl hpke::rand_core::TryCryptoRng for Rng<'_> {}

fn info(root: &RootId, domain: DomainKeyId) -> Vec<u8> {
    [INFO_LABEL, &[0], domain.bytes(), root.as_str().as_bytes()].concat()
}

pub(crate) fn request(entropy: &dyn Entropy, root: RootId) -> (ResealSecret, ResealRequest) {
    let (private, public) = key_pair(entropy);
    scrub_stack();
    let request = ResealRequest { root: root.clone(), public_key: public.to_bytes().to_vec() };
    (ResealSecret { key: private, root }, request)
}

#[inline(never)]
pub(crate) fn key_pair(entropy: &dyn Entropy) -> (PrivateKey, PublicKey) {
    // RFC 9180, section 7.1.3: the input is at least Nsk bytes of keying material.
    let mut ikm = Zeroizing::new([0; 32]);
    entropy.fill(&mut *ikm);
    DhP256HkdfSha256::derive_keypair(&*ikm)
}

/// Seals a domain key to a joining node. The message is the encapsulated key, followed by
/// ciphertext and tag.
pub(crate) fn export(
    entropy: &dyn Entropy,
    domain: DomainKeyId,
    key: &[u8],
    request: &ResealRequest,
) -> Result<Vec<u8>, HsmError> {
    let message = seal_to(entropy, domain, key, request);
    scrub_stack();
    message
}

/// Not inlined, so that its whole stack frame lies where `scrub_stack` writes next: `hpke` wipes
/// its secrets, but not its AES key schedule (`docs/decisions/0003-ring-keys-per-call.md`).
#[inline(never)]
fn seal_to(
    entropy: &dyn Entropy,
    domain: DomainKeyId,
    key: &[u8],
    request: &ResealRequest,
) -> Result<Vec<u8>, HsmError> {
    let malformed = |_| HsmError::ResealRequest(request.root.clone());
    let public = PublicKey::from_bytes(&request.public_key).map_err(malformed)?;
    let (encapped, mut context) =
        hpke::setup_sender_with_rng::<AesGcm256, HkdfSha256, DhP256HkdfSha256>(
            &OpModeS::Base,
            &public,
            &info(&request.root, domain),
            &mut Rng(entropy),
        )
        .map_err(malformed)?;
    let sealed = context.seal(key, &[]).map_err(|_| HsmError::Crypto("HPKE sealing"))?;
    let mut message = encapped.to_bytes().to_vec();
    message.extend_from_slice(&sealed);
    Ok(message)
}

/// Opens a domain key that a member sealed for this request.
pub(crate) fn import(
    secret: &ResealSecret,
    domain: DomainKeyId,
    message: &[u8],
) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    let opened = open_from(secret, domain, message);
    scrub_stack();
    opened
}

/// Not inlined, for the same reason as [`seal_to`].
#[inline(never)]
fn open_from(
    secret: &ResealSecret,
    domain: DomainKeyId,
    message: &[u8],
) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    let (encapped, sealed) =
        message.split_at_checked(ENCAPPED_BYTES).ok_or(HsmError::ResealDecryptionFailed)?;
    let encapped = <DhP256HkdfSha256 as Kem>::EncappedKey::from_bytes(encapped)
        .map_err(|_| HsmError::ResealDecryptionFailed)?;
    let mut context = setup_receiver::<AesGcm256, HkdfSha256, DhP256HkdfSha256>(
        &OpModeR::Base,
        &secret.key,
        &encapped,
        &info(&secret.root, domain),
    )
    .map_err(|_| HsmError::ResealDecryptionFailed)?;
    context.open(sealed, &[]).map(Zeroizing::new).map_err(|_| HsmError::ResealDecryptionFailed)
}
