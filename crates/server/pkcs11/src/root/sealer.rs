//! Wraps and unwraps values with a root's key. A wrapped value is a version (1), the code of its
//! mechanism, and then:
//!
//! | code | mechanism | what follows |
//! |---|---|---|
//! | 1, 4, 5 | AES-GCM | the initialization vector (12, 12 or 16 bytes), the ciphertext, the tag |
//! | 2, 3 | AES key wrap (RFC 3394, RFC 5649) | what the token returned |
//! | 6, 7 | RSA-OAEP | the ciphertext, and the signature of the binding and the ciphertext |
//!
//! A wrapped value is bound to its purpose. The *binding* is a label, the mechanism and the
//! caller's AAD. AES-GCM takes the binding as AAD. The others have no AAD, so the SHA-256 of the
//! binding is wrapped in front of the secret, and checked after unwrapping
//! (`docs/decisions/0007-roots.md`).
//!
//! Anybody can encrypt to an RSA key, so the signature is what authenticates. It is checked before
//! the token decrypts anything. Every mechanism authenticates, and the key decides which of them
//! are accepted, so a changed code gains nothing.

use std::sync::Arc;

use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass};
use keyward_env::Entropy;
use keyward_hsm::{
    AES_256_KEY_BYTES, Arena, CryptoProvider, GCM_NONCE_BYTES, RingProvider, RootError,
    SHA_256_BYTES, SLOT_BYTES, Secret,
};
use zeroize::{Zeroize, Zeroizing};

use super::error::{Pkcs11Error, SessionError};
use super::key::{KeyParts, RootKey};
use super::mechanism::Pkcs11Mechanism;
use crate::gcm;
use crate::module::{Error, Mechanism, ObjectHandle, RvError, Session};

const VERSION: u8 = 1;
const BINDING_LABEL: &[u8] = b"keyward pkcs11 v1";
const TEST_AAD: &[u8] = b"keyward root self-test";
/// No value that AES wraps is longer.
const AES_WRAPPED_BYTES_MAX: usize = 2 * SLOT_BYTES;

/// A root's key in a session, and the mechanism that it wraps with.
#[derive(Clone, Copy)]
pub(super) struct Sealer<'a> {
    pub(super) session: &'a Session,
    pub(super) key: &'a RootKey,
    pub(super) mechanism: Pkcs11Mechanism,
    pub(super) entropy: &'a dyn Entropy,
}

impl Sealer<'_> {
    pub(super) fn wrap(&self, secret: &Secret, aad: &[u8]) -> Result<Vec<u8>, SessionError> {
        let binding = binding(self.mechanism, aad);
        let bound = || [&RingProvider.sha256(&[&binding]), secret.expose()].concat();
        let wrapped = match (&self.key.parts, self.mechanism.gcm()) {
            (KeyParts::Aes { handle, .. }, Some(source)) => {
                let mut fresh = [0; GCM_NONCE_BYTES];
                self.entropy.fill(&mut fresh);
                gcm::encrypt(self.session, *handle, source, fresh, &binding, secret.expose())
                    .map_err(|error| match error {
                        Error::InvalidValue => SessionError::broken(
                            "it treats the initialization vector of AES-GCM in another way",
                        ),
                        error => error.into(),
                    })?
            }
            (KeyParts::Aes { handle, .. }, None) => {
                if !secret.len().is_multiple_of(8) {
                    return Err(Pkcs11Error::SecretLength { bytes: secret.len() }.into());
                }
                self.wrap_object(*handle, bound())?
            }
            (KeyParts::Rsa { decrypting, signing }, _) => {
                let encrypted = decrypting.encrypt(self.mechanism, &Zeroizing::new(bound()))?;
                let signature = signing.sign(self.session, &[&binding[..], &encrypted].concat())?;
                [encrypted, signature].concat()
            }
        };
        Ok([&[VERSION, self.mechanism.code()], &wrapped[..]].concat())
    }

    pub(super) fn unwrap(
        &self,
        sealed: &[u8],
        aad: &[u8],
        arena: &Arc<Arena>,
    ) -> Result<Secret, SessionError> {
        let failed = || SessionError::Permanent(RootError::UnwrapFailed(self.key.id.clone()));
        let [VERSION, code, wrapped @ ..] = sealed else { return Err(failed()) };
        let mechanism = Pkcs11Mechanism::from_code(*code)
            .filter(|mechanism| self.key.allows(*mechanism))
            .ok_or_else(failed)?;
        let binding = binding(mechanism, aad);
        let opened = match (&self.key.parts, mechanism.gcm()) {
            (KeyParts::Aes { .. }, _) if wrapped.len() > AES_WRAPPED_BYTES_MAX => {
                return Err(failed());
            }
            (KeyParts::Aes { handle, .. }, Some(source)) => {
                gcm::decrypt(self.session, *handle, source, &binding, wrapped)
            }
            (KeyParts::Aes { handle, .. }, None) => self.unwrap_object(*handle, mechanism, wrapped),
            (KeyParts::Rsa { decrypting, signing }, _) => {
                let (encrypted, signature) =
                    wrapped.split_at_checked(decrypting.bytes).ok_or_else(failed)?;
                if !signing.has_signed(&[&binding, encrypted].concat(), signature) {
                    return Err(failed());
                }
                decrypting.decrypt(self.session, mechanism, encrypted)
            }
        };
        let opened = opened.map_err(|error| match error {
            Error::Pkcs11(
                RvError::EncryptedDataInvalid
                | RvError::EncryptedDataLenRange
                | RvError::WrappedKeyInvalid
                | RvError::WrappedKeyLenRange,
                _,
            ) => failed(),
            error => error.into(),
        })?;
        let secret = if mechanism.gcm().is_some() {
            &opened[..]
        } else {
            let (digest, secret) =
                opened.split_first_chunk::<SHA_256_BYTES>().ok_or_else(failed)?;
            if !RingProvider.equal(digest, &RingProvider.sha256(&[&binding])) {
                return Err(failed());
            }
            secret
        };
        if !(1..=SLOT_BYTES).contains(&secret.len()) {
            return Err(failed());
        }
        Ok(arena.copy_in(secret).map_err(RootError::from)?)
    }

    fn wrap_object(&self, key: ObjectHandle, payload: Vec<u8>) -> Result<Vec<u8>, Error> {
        // This is a session object, which the token deletes at the latest when the session ends. It
        // is sensitive, since it is only wrapped.
        let mut template = data_template(true);
        template.push(Attribute::Value(payload));
        let object = self.session.create_object(&template);
        if let Some(Attribute::Value(payload)) = template.last_mut() {
            payload.zeroize();
        }
        let object = object?;
        let wrapped = self.session.wrap_key(&key_wrap(self.mechanism), key, object);
        self.session.destroy_object(object)?;
        wrapped
    }

    fn unwrap_object(
        &self,
        key: ObjectHandle,
        mechanism: Pkcs11Mechanism,
        wrapped: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let template = data_template(false);
        let object = self.session.unwrap_key(&key_wrap(mechanism), key, wrapped, &template)?;
        let value = self.session.get_attributes(object, &[AttributeType::Value]);
        self.session.destroy_object(object)?;
        match value?.pop() {
            Some(Attribute::Value(value)) => Ok(Zeroizing::new(value)),
            _ => Err(Error::InvalidValue),
        }
    }

    /// Wraps and unwraps a new random value to check that the session works. Returns it wrapped.
    pub(super) fn self_test(&self, arena: &Arc<Arena>) -> Result<Vec<u8>, SessionError> {
        let value = arena.random(self.entropy, AES_256_KEY_BYTES).map_err(RootError::from)?;
        let sealed = self.wrap(&value, TEST_AAD)?;
        if !RingProvider.equal(value.expose(), self.unwrap(&sealed, TEST_AAD, arena)?.expose()) {
            return Err(RootError::RoundTripMismatch(self.key.id.clone()).into());
        }
        Ok(sealed)
    }

    /// Like [`Sealer::self_test`], and checks that the token rejects a value that was altered or is
    /// meant for another purpose.
    pub(super) fn strict_test(&self, arena: &Arc<Arena>) -> Result<(), SessionError> {
        let mut sealed = self.self_test(arena)?;
        let ignores_purpose = self.unwrap(&sealed, &TEST_AAD[1..], arena).is_ok();
        if let Some(last) = sealed.last_mut() {
            *last ^= 1;
        }
        if ignores_purpose || self.unwrap(&sealed, TEST_AAD, arena).is_ok() {
            return Err(SessionError::broken("it accepts a value that was altered"));
        }
        Ok(())
    }
}

fn binding(mechanism: Pkcs11Mechanism, aad: &[u8]) -> Vec<u8> {
    [BINDING_LABEL, &[0, mechanism.code()], aad].concat()
}

fn key_wrap(mechanism: Pkcs11Mechanism) -> Mechanism<'static> {
    match mechanism {
        Pkcs11Mechanism::AesKeyWrapPad => Mechanism::AesKeyWrapPad,
        _ => Mechanism::AesKeyWrap,
    }
}

/// Returns the attributes of a key object that lives in the session only and contains plain data.
fn data_template(sensitive: bool) -> Vec<Attribute> {
    vec![
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(KeyType::GENERIC_SECRET),
        Attribute::Token(false),
        Attribute::Private(true),
        Attribute::Sensitive(sensitive),
        Attribute::Extractable(true),
    ]
}
