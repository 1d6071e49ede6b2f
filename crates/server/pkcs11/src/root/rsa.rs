//! RSA keys in a token. The token does the private operations. This process does the public ones,
//! since several tokens cannot.

use cryptoki::object::{Attribute, AttributeType};
use keyward_crypto::PublicKey;
use keyward_hsm::{CryptoProvider, RingProvider};
use keyward_model::{Algorithm, KeySpec, MessageType};
use zeroize::Zeroizing;

use super::error::{Pkcs11Error, SessionError};
use super::mechanism::Pkcs11Mechanism;
use crate::module::{Digest, Error, Mechanism, ObjectHandle, Session};

/// What precedes a SHA-256 digest in a signature (RFC 8017, section 9.2, note 1).
const SHA_256_INFO: [u8; 19] = [
    0x30, 0x31, 0x30, 0x0d, 0x06, 0x09, 0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02, 0x01, 0x05,
    0x00, 0x04, 0x20,
];
/// The algorithm identifier `rsaEncryption` (RFC 3279, section 2.3.1).
const RSA_ENCRYPTION: [u8; 15] =
    [0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];

fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let length = without_leading_zeros(&length);
    let mut encoded = vec![tag];
    if !(1..0x80).contains(&content.len()) {
        encoded.push(if length.is_empty() { 0 } else { 0x80 | length.len() as u8 });
    }
    [&encoded, length, &content].concat()
}

/// Returns the DER SubjectPublicKeyInfo of an RSA key. The numbers are big-endian.
pub(crate) fn rsa_spki(modulus: &[u8], exponent: &[u8]) -> Vec<u8> {
    let integer = |number| match without_leading_zeros(number) {
        digits @ [0..0x80, ..] => der(0x02, &[digits]),
        digits => der(0x02, &[&[0], digits]),
    };
    let key = der(0x30, &[&integer(modulus), &integer(exponent)]);
    der(0x30, &[&RSA_ENCRYPTION, &der(0x03, &[&[0], &key])])
}

/// The single purpose for which an RSA key may be used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RsaUse {
    Decrypt,
    Sign,
}

/// Generates a key pair, and returns its private and its public object. They get no `CKA_ID`, since
/// NetHSM would store that instead of the label.
pub(super) fn generate(
    session: &Session,
    label: &str,
    usage: RsaUse,
    bits: u64,
    permanent: bool,
) -> Result<[ObjectHandle; 2], Error> {
    let both = [Attribute::Token(permanent), Attribute::Label(label.into())];
    let public = [Attribute::ModulusBits(bits.into()), Attribute::PublicExponent(vec![1, 0, 1])];
    let private = [
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Unwrap(false),
    ];
    // tpm2-pkcs11 signs by decrypting, so it needs its default for that. It also confuses the uses
    // of the public object, which nothing here needs.
    let uses: &[Attribute] = match usage {
        RsaUse::Decrypt => &[Attribute::Decrypt(true), Attribute::Sign(false)],
        RsaUse::Sign => &[Attribute::Sign(true)],
    };
    let (public, private) = session.generate_key_pair(
        &Mechanism::RsaPkcsKeyPairGen,
        &[&both[..], &public].concat(),
        &[&both[..], &private, uses].concat(),
    )?;
    Ok([private, public])
}

/// A private key in a token, with its public part.
pub(super) struct RsaKey {
    private: ObjectHandle,
    pub(super) public: PublicKey,
    /// The size of the modulus, and so of a ciphertext and of a signature.
    pub(super) bytes: usize,
}

impl RsaKey {
    /// Reads the public part from the private object: anybody can replace a public object, even
    /// without the PIN. The inner error is a requirement that the key does not meet.
    pub(super) fn read(
        session: &Session,
        private: ObjectHandle,
        usage: RsaUse,
    ) -> Result<Result<Self, &'static str>, Error> {
        let (mut modulus, mut exponent) = (Vec::new(), Vec::new());
        for attribute in session.get_attributes(
            private,
            &[
                AttributeType::Sensitive,
                AttributeType::Extractable,
                AttributeType::Modulus,
                AttributeType::PublicExponent,
                if usage == RsaUse::Sign { AttributeType::Sign } else { AttributeType::Decrypt },
            ],
        )? {
            match attribute {
                Attribute::Sensitive(false) => return Ok(Err("it must be sensitive")),
                Attribute::Extractable(true) => return Ok(Err("it must not be extractable")),
                Attribute::Sign(false) => return Ok(Err("it must be allowed to sign")),
                Attribute::Decrypt(false) => return Ok(Err("it must be allowed to decrypt")),
                Attribute::Modulus(number) => modulus = number,
                Attribute::PublicExponent(number) => exponent = number,
                _ => {}
            }
        }
        let bytes = without_leading_zeros(&modulus).len();
        let spec = match bytes * 8 {
            2048 => KeySpec::Rsa2048,
            3072 => KeySpec::Rsa3072,
            4096 => KeySpec::Rsa4096,
            _ => return Ok(Err("it must be an RSA key of 2048, 3072 or 4096 bits")),
        };
        Ok(PublicKey::parse(spec, &rsa_spki(&modulus, &exponent))
            .map(|public| Self { private, public, bytes })
            .map_err(|_| "its modulus and its public exponent must be valid"))
    }

    pub(super) fn encrypt(
        &self,
        mechanism: Pkcs11Mechanism,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, SessionError> {
        let algorithm = match mechanism {
            Pkcs11Mechanism::RsaOaepSha1 => Algorithm::RsaOaepSha1,
            _ => Algorithm::RsaOaepSha256,
        };
        let encrypted = self.public.encrypt(algorithm, plaintext);
        Ok(encrypted.map_err(|error| Pkcs11Error::Failed(error.to_string()))?)
    }

    pub(super) fn decrypt(
        &self,
        session: &Session,
        mechanism: Pkcs11Mechanism,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let digest = match mechanism {
            Pkcs11Mechanism::RsaOaepSha1 => Digest::Sha1,
            _ => Digest::Sha256,
        };
        session.decrypt(&Mechanism::RsaPkcsOaep(digest), self.private, ciphertext)
    }

    /// Signs with RSASSA-PKCS1-v1_5 and SHA-256. A wrong signature is never returned, since it can
    /// reveal the private key.
    pub(super) fn sign(&self, session: &Session, message: &[u8]) -> Result<Vec<u8>, SessionError> {
        let info = [&SHA_256_INFO[..], &RingProvider.sha256(&[message])].concat();
        let signature = session.sign(&Mechanism::RsaPkcs, self.private, &info)?;
        if !self.has_signed(message, &signature) {
            return Err(SessionError::broken("its signature is wrong"));
        }
        Ok(signature)
    }

    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        self.public.verify(Algorithm::RsaPkcs1Sha256, MessageType::Raw, message, signature).is_ok()
    }
}
