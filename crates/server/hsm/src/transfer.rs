//! Transfer of key material to another Region's HSM: HPKE (RFC 9180) in *auth* mode (section 5.1.3)
//! with DHKEM(P-256, HKDF-SHA256), HKDF-SHA256 and AES-256-GCM.
//!
//! Each Region has one key pair. A message opens only with the receiver's private key and the
//! sender's public key, so it is both encrypted and authenticated. `info` binds the message to its
//! purpose, and the caller composes it.
//!
//! The key agreement costs far more than the encryption. So a *batch* has many secrets in one HPKE
//! context (section 5.2), and binds each to its purpose by its associated data.
//!
//! Auth mode has a known limit (RFC 9180, section 9.1.1): a thief of a Region's *private* key can
//! forge messages to that Region. Such a thief can also open everything that is sent there.

use hpke::aead::{AeadCtxR, AeadCtxS, AesGcm256};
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
/// The `info` of every batch. That of a single message begins with [`INFO_LABEL`] instead.
const BATCH_INFO: &[u8] = b"keyward transfer batch v1\0";

type Sender = AeadCtxS<AesGcm256, HkdfSha256, DhP256HkdfSha256>;
type Receiver = AeadCtxR<AesGcm256, HkdfSha256, DhP256HkdfSha256>;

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
    scrubbed(|| {
        let (private, public) = reseal::key_pair(entropy);
        (Zeroizing::new(private.to_bytes().to_vec()), public.to_bytes().to_vec())
    })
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
    scrubbed(|| {
        let (mut message, mut context) = sender(entropy, own, to, &[INFO_LABEL, info].concat())?;
        message.extend(context.seal(plaintext, &[]).map_err(|_| HsmError::Crypto("HPKE sealing"))?);
        Ok(message)
    })
}

/// Returns the encapsulated key, and the context that seals.
fn sender(
    entropy: &dyn Entropy,
    own: &[u8],
    to: &[u8],
    info: &[u8],
) -> Result<(Vec<u8>, Sender), HsmError> {
    let own = private_key(own)?;
    let public = DhP256HkdfSha256::sk_to_pk(&own);
    let mode = OpModeS::Auth((own, public));
    let (encapped, context): (_, Sender) = hpke::setup_sender_with_rng::<_, _, DhP256HkdfSha256>(
        &mode,
        &public_key(to)?,
        info,
        &mut Rng(entropy),
    )
    .map_err(|_| HsmError::Crypto("HPKE set-up"))?;
    Ok((encapped.to_bytes().to_vec(), context))
}

/// Returns the context that opens a message, and what follows the encapsulated key.
fn receiver<'a>(
    own: &[u8],
    from: &[u8],
    info: &[u8],
    message: &'a [u8],
) -> Result<(Receiver, &'a [u8]), HsmError> {
    let failed = |_| HsmError::TransferDecryptionFailed;
    let (encapped, sealed) =
        message.split_at_checked(ENCAPPED_BYTES).ok_or(HsmError::TransferDecryptionFailed)?;
    let encapped = <DhP256HkdfSha256 as Kem>::EncappedKey::from_bytes(encapped).map_err(failed)?;
    let mode = OpModeR::Auth(public_key(from)?);
    Ok((setup_receiver(&mode, &private_key(own)?, &encapped, info).map_err(failed)?, sealed))
}

/// Opens a message that the Region with the public key `from` sealed.
pub(crate) fn open(
    own: &[u8],
    from: &[u8],
    info: &[u8],
    message: &[u8],
) -> Result<Zeroizing<Vec<u8>>, HsmError> {
    scrubbed(|| {
        let (mut context, sealed) = receiver(own, from, &[INFO_LABEL, info].concat(), message)?;
        context
            .open(sealed, &[])
            .map(Zeroizing::new)
            .map_err(|_| HsmError::TransferDecryptionFailed)
    })
}

/// A batch that is being sealed: the encapsulated key, and then each ciphertext with its tag, after
/// its length in two bytes.
pub(crate) struct BatchSealer {
    message: Vec<u8>,
    context: Sender,
}

impl BatchSealer {
    pub(crate) fn add(&mut self, info: &[u8], plaintext: &[u8]) -> Result<(), HsmError> {
        let failed = || HsmError::Crypto("HPKE sealing");
        let sealed = self.context.seal(plaintext, info).map_err(|_| failed())?;
        self.message.extend(u16::try_from(sealed.len()).map_err(|_| failed())?.to_be_bytes());
        self.message.extend(sealed);
        Ok(())
    }
}

/// A batch that is being opened, in the order in which it was sealed.
pub(crate) struct BatchOpener<'a> {
    rest: &'a [u8],
    context: Receiver,
}

impl BatchOpener<'_> {
    pub(crate) fn take(&mut self, info: &[u8]) -> Result<Zeroizing<Vec<u8>>, HsmError> {
        let (sealed, rest) = self
            .rest
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u16::from_be_bytes(*length).into()))
            .ok_or(HsmError::TransferDecryptionFailed)?;
        self.rest = rest;
        let opened = self.context.open(sealed, info);
        opened.map(Zeroizing::new).map_err(|_| HsmError::TransferDecryptionFailed)
    }
}

/// Runs `work` in a stack frame of its own, which lies where `scrub_stack` writes next
/// (`docs/decisions/0003-ring-keys-per-call.md`).
fn scrubbed<T>(work: impl FnOnce() -> T) -> T {
    #[inline(never)]
    fn in_own_frame<T>(work: impl FnOnce() -> T) -> T {
        work()
    }
    let result = in_own_frame(work);
    scrub_stack();
    result
}

/// Seals the secrets that `fill` adds to the public key `to`.
pub(crate) fn seal_batch(
    entropy: &dyn Entropy,
    own: &[u8],
    to: &[u8],
    fill: impl FnOnce(&mut BatchSealer) -> Result<(), HsmError>,
) -> Result<Vec<u8>, HsmError> {
    scrubbed(|| {
        let (message, context) = sender(entropy, own, to, BATCH_INFO)?;
        let mut batch = BatchSealer { message, context };
        fill(&mut batch).map(|()| batch.message)
    })
}

/// Opens a batch that the Region with the public key `from` sealed. Fails unless `read` takes all its secrets.
pub(crate) fn open_batch<T>(
    own: &[u8],
    from: &[u8],
    message: &[u8],
    read: impl FnOnce(&mut BatchOpener<'_>) -> Result<T, HsmError>,
) -> Result<T, HsmError> {
    scrubbed(|| {
        let (context, rest) = receiver(own, from, BATCH_INFO, message)?;
        let mut batch = BatchOpener { rest, context };
        let result = read(&mut batch)?;
        batch.rest.is_empty().then_some(result).ok_or(HsmError::TransferDecryptionFailed)
    })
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

    #[test]
    fn a_batch_opens_only_whole_in_order_and_with_the_info_of_each_secret() {
        let entropy = SeededEntropy::shared(4);
        let ((a, a_public), (b, b_public)) = (key_pair(&*entropy), key_pair(&*entropy));
        let (c, c_public) = key_pair(&*entropy);
        let message = seal_batch(&*entropy, &a, &b_public, |batch| {
            batch.add(b"1", b"one").and_then(|()| batch.add(b"2", b"two"))
        })
        .unwrap();
        let read = |own: &[u8], from: &[u8], infos: &[u8], message: &[u8]| {
            let opened = open_batch(own, from, message, |batch| {
                infos.chunks(1).map(|info| Ok(batch.take(info)?.to_vec())).collect()
            });
            assert!(matches!(opened, Ok(_) | Err(HsmError::TransferDecryptionFailed)));
            opened.ok().map(|secrets: Vec<_>| secrets.concat())
        };
        assert_eq!(read(&b, &a_public, b"12", &message).unwrap(), b"onetwo");
        assert_eq!(read(&c, &a_public, b"12", &message), None, "for another Region");
        assert_eq!(read(&b, &c_public, b"12", &message), None, "from another Region");
        for infos in [&b""[..], b"1", b"2", b"21", b"13", b"123"] {
            assert_eq!(read(&b, &a_public, infos, &message), None, "{infos:?}");
        }
        let (encapped, secrets) = message.split_at(ENCAPPED_BYTES);
        let (first, second) = secrets.split_at(secrets.len() / 2);
        assert_eq!(read(&b, &a_public, b"21", &[encapped, second, first].concat()), None);
        assert!(open(&b, &a_public, b"1", &[encapped, &first[2..]].concat()).is_err());
        for at in ENCAPPED_BYTES..message.len() {
            let mut changed = message.clone();
            changed[at] ^= 1;
            assert_eq!(read(&b, &a_public, b"12", &changed), None, "byte {at}");
            assert_eq!(read(&b, &a_public, b"12", &message[..at]), None, "cut at {at}");
        }
    }
}
