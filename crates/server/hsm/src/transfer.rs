//! Transfer of key material to another Region's HSM: HPKE (RFC 9180) in *auth* mode (section 5.1.3)
//! with DHKEM(P-256, HKDF-SHA256), HKDF-SHA256 and AES-256-GCM.
//!
//! Each Region has one key pair. A message opens only with the receiver's private key and the
//! sender's public key, so it is both encrypted and authenticated. `info` binds the message to its
//! purpose, and the caller composes it.
//!
//! Auth mode has a known limit (RFC 9180, section 9.1.1): a thief of a Region's *private* key can
//! forge messages to that Region. Such a thief can also open everything that is sent there.

use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::DhP256HkdfSha256;
use hpke::{Deserializable, Kem, OpModeR, OpModeS, Serializable, setup_receiver};
use keyward_env::Entropy;
use zeroize::Zeroizing;

use crate::error::HsmError;
use crate::provider::scrub_stack;
use crate::reseal::{self, ENCAPPED_BYTES, PrivateKey, PublicKey, Rng};

/// The label under which a Region's private key is sealed.
pub(crate) const KEY_LABEL: &str = "keyward region transfer key v1";
const INFO_LABEL: &[u8] = b"keyward transfer v1\0";

/// Returns the `info` for a small secret, which binds the message to the secret's label too.
pub(crate) fn secret_info(label: &str, info: &[u8]) -> Vec<u8> {
    [b"\0secret\0", label.as_bytes(), b"\0", info].concat()
}

fn private_key(bytes: &[u8]) -> Result<PrivateKey, HsmError> {
    PrivateKey::from_bytes(bytes).map_err(|_| HsmError::TransferKey("this Region's private key"))
}

fn public_key(bytes: &[u8]) -> Result<PublicKey, HsmError> {
    PublicKey::from_bytes(bytes).map_err(|_| HsmError::TransferKey("the other Region's public key"))
}

/// Generates a private key (32 bytes) and its public key (an uncompressed P-256 point).
pub(crate) fn key_pair(entropy: &dyn Entropy) -> (Zeroizing<Vec<u8>>, Vec<u8>) {
    let pair = serialized_key_pair(entropy);
    scrub_stack();
    pair
}

/// Not inlined, like the functions below, so that the whole stack frame lies where `scrub_stack`
/// writes next (`docs/decisions/0003-ring-keys-per-call.md`).
#[inline(never)]
fn serialized_key_pair(entropy: &dyn Entropy) -> (Zeroizing<Vec<u8>>, Vec<u8>) {
    let (private, public) = reseal::key_pair(entropy);
    (Zeroizing::new(private.to_bytes().to_vec()), public.to_bytes().to_vec())
}

/// Seals `plaintext` to the public key `to`. The message is the encapsulated key, followed by
/// ciphertext and tag.
pub(crate) fn seal(
    entropy: &dyn Entropy,
    own: &[u8],
    to: &[u8],
    info: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmError> {
    let message = seal_to(entropy, own, to, info, plaintext);
    scrub_stack();
    message
}

#[inline(never)]
fn seal_to(
    entropy: &dyn Entropy,
    own: &[u8],
    to: &[u8],
    info: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmError> {
    let own = private_key(own)?;
    let public = DhP256HkdfSha256::sk_to_pk(&own);
    let (encapped, mut context) =
        hpke::setup_sender_with_rng::<AesGcm256, HkdfSha256, DhP256HkdfSha256>(
            &OpModeS::Auth((own, public)),
            &public_key(to)?,
            &[INFO_LABEL, info].concat(),
            &mut Rng(entropy),
        )
        .map_err(|_| HsmError::Crypto("HPKE set-up"))?;
    let sealed = context.seal(plaintext, &[]).map_err(|_| HsmError::Crypto("HPKE sealing"))?;
    let mut message = encapped.to_bytes().to_vec();
    message.extend_from_slice(&sealed);
    Ok(message)
}

/// Opens a message that the Region with the public key `from` sealed.
pub(crate) fn open(
    own: &[u8],
    from: &[u8],
    info: &[u8],
    message: &[u8],
) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    let opened = open_from(own, from, info, message);
    scrub_stack();
    opened
}

#[inline(never)]
fn open_from(
    own: &[u8],
    from: &[u8],
    info: &[u8],
    message: &[u8],
) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    let failed = |_| HsmError::TransferDecryptionFailed;
    let (encapped, sealed) =
        message.split_at_checked(ENCAPPED_BYTES).ok_or(HsmError::TransferDecryptionFailed)?;
    let encapped = <DhP256HkdfSha256 as Kem>::EncappedKey::from_bytes(encapped).map_err(failed)?;
    let mut context = setup_receiver::<AesGcm256, HkdfSha256, DhP256HkdfSha256>(
        &OpModeR::Auth(public_key(from)?),
        &private_key(own)?,
        &encapped,
        &[INFO_LABEL, info].concat(),
    )
    .map_err(failed)?;
    context.open(sealed, &[]).map(Zeroizing::new).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SeededEntropy;

    #[test]
    fn a_message_opens_only_with_the_right_receiver_sender_and_info() {
        let entropy = SeededEntropy::shared(3);
        let ((a, a_public), (b, b_public)) = (key_pair(&*entropy), key_pair(&*entropy));
        let (c, c_public) = key_pair(&*entropy);
        let message = seal(&*entropy, &a, &b_public, b"about", b"a material").unwrap();
        assert_eq!(&**open(&b, &a_public, b"about", &message).unwrap(), b"a material");
        let fails = |own: &[u8], from: &[u8], info: &[u8], message: &[u8]| {
            matches!(open(own, from, info, message), Err(HsmError::TransferDecryptionFailed))
        };
        assert!(fails(&c, &a_public, b"about", &message), "for another Region");
        assert!(fails(&b, &c_public, b"about", &message), "from another Region");
        assert!(fails(&b, &a_public, b"other", &message), "about something else");
        for at in 0..message.len() {
            let mut changed = message.clone();
            changed[at] ^= 1;
            assert!(fails(&b, &a_public, b"about", &changed), "byte {at}");
            assert!(fails(&b, &a_public, b"about", &message[..at]), "cut at {at}");
        }
        let bad = |to: &[u8]| seal(&*entropy, &a, to, b"about", b"x");
        assert!(matches!(bad(&[4; 65]), Err(HsmError::TransferKey(_))));
        assert!(matches!(bad(&[]), Err(HsmError::TransferKey(_))));
    }
}
