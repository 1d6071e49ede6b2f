//! Backing keys: the key material of a KMS key, and the id that is derived from it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::Entropy;
use keyward_model::{Algorithm, KeyFamily, KeyId, KeyMaterialId, KeySpec};

use crate::arena::Secret;
use crate::check_value;
use crate::error::HsmError;
use crate::kdf::counter_hmac_sha256;
use crate::provider::{CryptoProvider, SHA_256_BYTES, scrub_stack};
use crate::secret_vec::SecretVec;

/// Size of a symmetric backing key in bytes.
pub const BACKING_KEY_BYTES: usize = 32;
/// The time between two round trips with a key that is in use.
const ROUND_TRIP_SECONDS: u64 = 5;

const MATERIAL_ID_LABEL: &[u8] = b"keyward key material id v1";

/// Plaintext key material on its way into or out of a sealed token. Its bytes leave the crate only
/// as the private key of a data key pair.
pub struct PlainMaterial(Plain);

enum Plain {
    /// A symmetric encryption key: 32 bytes in locked memory.
    Symmetric(Secret),
    /// The name of any other key spec, a zero byte, and the material as `keyward_crypto` encodes
    /// it. That is always more than 32 bytes. So tokens and material ids cover the key spec.
    Labeled(KeySpec, SecretVec),
}

impl PlainMaterial {
    /// Generates the material of an asymmetric or HMAC key. An RSA key can take seconds.
    ///
    /// # Errors
    /// [`HsmError::Algorithm`].
    pub fn generate(spec: KeySpec, entropy: &dyn Entropy) -> Result<Self, HsmError> {
        Ok(Self::labeled(spec, &keyward_crypto::generate(spec, entropy)?))
    }

    /// Returns the public key and the private key (both DER), as a data key pair for a caller.
    ///
    /// # Errors
    /// [`HsmError::Algorithm`], [`HsmError::WrongKeySpec`].
    pub fn into_data_key_pair(self) -> Result<(Vec<u8>, SecretVec), HsmError> {
        Ok((self.public_key()?, SecretVec::new(self.unlabeled()?.1.to_vec())))
    }

    pub(crate) fn symmetric(secret: Secret) -> Self {
        Self(Plain::Symmetric(secret))
    }

    pub(crate) fn labeled(spec: KeySpec, material: &[u8]) -> Self {
        Self(Plain::Labeled(
            spec,
            SecretVec::new([spec.name().as_bytes(), &[0], material].concat()),
        ))
    }

    /// Reads what [`Self::encoded`] returns for an asymmetric or HMAC key.
    pub(crate) fn decode(encoded: SecretVec) -> Result<Self, HsmError> {
        let bytes = encoded.expose();
        let name = bytes.iter().position(|byte| *byte == 0).map(|end| &bytes[..end]);
        let spec = name.and_then(|name| KeySpec::named(str::from_utf8(name).ok()?));
        let spec = spec.ok_or(HsmError::TokenFormat("unknown key spec"))?;
        Ok(Self(Plain::Labeled(spec, encoded)))
    }

    /// Returns the bytes that a token seals.
    pub(crate) fn encoded(&self) -> &[u8] {
        match &self.0 {
            Plain::Symmetric(secret) => secret.expose(),
            Plain::Labeled(_, encoded) => encoded.expose(),
        }
    }

    fn unlabeled(&self) -> Result<(KeySpec, &[u8]), HsmError> {
        let Plain::Labeled(spec, encoded) = &self.0 else { return Err(HsmError::WrongKeySpec) };
        Ok((*spec, &encoded.expose()[spec.name().len() + 1..]))
    }

    pub(crate) fn parse(&self) -> Result<keyward_crypto::Key, HsmError> {
        let (spec, material) = self.unlabeled()?;
        Ok(keyward_crypto::Key::parse(spec, material)?)
    }

    pub(crate) fn public_key(&self) -> Result<Vec<u8>, HsmError> {
        Ok(self.parse()?.public_key().ok_or(HsmError::WrongKeySpec)?.to_vec())
    }
}

/// Unsealed key material, ready for use. It cannot be printed, cloned or serialized, and its bytes
/// do not leave the crate.
pub struct BackingKey {
    key: KeyId,
    material: KeyMaterialId,
    unsealed: Unsealed,
    /// Set by each use, and cleared by the cache's clock hand.
    pub(crate) used: AtomicBool,
}

enum Unsealed {
    /// A symmetric encryption key, in locked memory. Its check value is in the same slot.
    Symmetric(Secret),
    /// An asymmetric or HMAC key, in the memory of the library that computes with it.
    Parsed(Box<ParsedKey>),
}

struct ParsedKey {
    key: keyward_crypto::Key,
    check_value: Option<[u8; SHA_256_BYTES]>,
    /// When the next round trip is due, in seconds since boot. Zero before the first use.
    round_trip_at: AtomicU64,
    was_sound: AtomicBool,
}

impl BackingKey {
    pub(crate) fn new(
        key: KeyId,
        material: KeyMaterialId,
        plain: PlainMaterial,
    ) -> Result<Self, HsmError> {
        let unsealed = match plain.0 {
            Plain::Symmetric(mut secret) => {
                check_value::store(&mut secret, key, material);
                Unsealed::Symmetric(secret)
            }
            Plain::Labeled(..) => {
                let key = plain.parse()?;
                let check_value = check_value::of_parsed_key(&key);
                Unsealed::Parsed(Box::new(ParsedKey {
                    key,
                    check_value,
                    round_trip_at: 0.into(),
                    was_sound: false.into(),
                }))
            }
        };
        Ok(Self { key, material, unsealed, used: AtomicBool::new(true) })
    }

    /// Returns the key spec of the material.
    #[must_use]
    pub fn spec(&self) -> KeySpec {
        match &self.unsealed {
            Unsealed::Symmetric(_) => KeySpec::SymmetricDefault,
            Unsealed::Parsed(parsed) => parsed.key.spec(),
        }
    }

    /// Returns the KMS key that the material belongs to.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        self.key
    }

    /// Returns the id of the key material.
    #[must_use]
    pub fn material_id(&self) -> KeyMaterialId {
        self.material
    }

    /// Returns whether the key still fits its check value.
    pub(crate) fn is_intact(&self) -> bool {
        match &self.unsealed {
            Unsealed::Symmetric(secret) => check_value::fits(secret, self.key, self.material),
            Unsealed::Parsed(parsed) => {
                check_value::of_parsed_key(&parsed.key) == parsed.check_value
            }
        }
    }

    /// Returns true for one call in every [`ROUND_TRIP_SECONDS`], but not for a key that was just unsealed.
    pub(crate) fn claims_round_trip(&self, now: Duration) -> bool {
        let (Unsealed::Parsed(parsed), now) = (&self.unsealed, now.as_secs()) else { return false };
        let next = |due| (due <= now).then_some(now + ROUND_TRIP_SECONDS);
        parsed
            .round_trip_at
            .try_update(Ordering::Relaxed, Ordering::Relaxed, next)
            .is_ok_and(|due| due > 0)
    }

    /// Notes that the material has no flaw of its own, as when this Region has generated it.
    pub fn note_sound(&self) {
        if let Unsealed::Parsed(parsed) = &self.unsealed {
            parsed.was_sound.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether only a fault of memory explains a failed round trip. Flawed material must not stop a node.
    pub(crate) fn was_sound(&self) -> bool {
        matches!(&self.unsealed, Unsealed::Parsed(it) if it.was_sound.load(Ordering::Relaxed))
    }

    pub(crate) fn passes_round_trip(&self, algorithm: Algorithm) -> Result<bool, HsmError> {
        let passes = matches!(self.parsed()?.round_trip(algorithm), Ok(true));
        // An RSA key whose factors are not prime can pass with some paddings, and fail with others.
        if passes && self.spec().family() != KeyFamily::Rsa {
            self.note_sound();
        }
        Ok(passes)
    }

    pub(crate) fn secret(&self) -> Result<&Secret, HsmError> {
        match &self.unsealed {
            Unsealed::Symmetric(secret) => Ok(secret),
            Unsealed::Parsed(_) => Err(HsmError::WrongKeySpec),
        }
    }

    pub(crate) fn parsed(&self) -> Result<&keyward_crypto::Key, HsmError> {
        match &self.unsealed {
            Unsealed::Parsed(parsed) => Ok(&parsed.key),
            Unsealed::Symmetric(_) => Err(HsmError::WrongKeySpec),
        }
    }
}

/// Returns the id of a key material. SP 800-108 derives it from the material itself, over the key
/// id.
///
/// * The id reveals nothing about the material: it is the output of a PRF, and nothing else uses
///   this label.
/// * Two materials cannot have the same id. A ciphertext names the id, so it opens under one key
///   only.
/// * Importing the same material again gives the same id.
pub(crate) fn material_id(
    crypto: &dyn CryptoProvider,
    key: KeyId,
    material: &PlainMaterial,
) -> KeyMaterialId {
    let mut context = [0; 17];
    context[0] = u8::from(key.is_multi_region());
    context[1..].copy_from_slice(key.bytes());
    let mut id = [0; 32];
    counter_hmac_sha256(crypto, material.encoded(), MATERIAL_ID_LABEL, &context, &mut id);
    scrub_stack();
    KeyMaterialId::new(id)
}

/// Simulates memory corruption, for tests.
#[cfg(test)]
impl BackingKey {
    /// The bits of a symmetric key's slot, its material id and its key id.
    pub(crate) const BITS: usize = 8 * (64 + 32 + 16) + 1;

    pub(crate) fn flip(&mut self, bit: usize) {
        let Unsealed::Symmetric(secret) = &mut self.unsealed else { panic!("not symmetric") };
        let (mut material, mut key) = (*self.material.bytes(), *self.key.bytes());
        let mut kind = [u8::from(self.key.is_multi_region())];
        let bytes = secret.slot_mut().iter_mut().chain(&mut material).chain(&mut key);
        *bytes.chain(&mut kind).nth(bit / 8).unwrap() ^= 1 << (bit % 8);
        self.material = KeyMaterialId::new(material);
        self.key = KeyId::from_parts(kind == [1], key);
    }

    pub(crate) fn parsed_mut(&mut self) -> &mut keyward_crypto::Key {
        let Unsealed::Parsed(parsed) = &mut self.unsealed else { panic!("not parsed") };
        &mut parsed.key
    }
}
