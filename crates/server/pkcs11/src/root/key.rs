//! The key of a root in its token: how it is found, checked and generated.
//!
//! A root is one AES key, whose `CKA_ID` is the root's id. Or it is two RSA keys, one that decrypts
//! and one that signs. Then the id is a marker and a digest of both public keys, so nobody can
//! substitute one of them, or an AES key for both.

use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass};
use keyward_env::Entropy;
use keyward_hsm::{AES_256_KEY_BYTES, CryptoProvider, RingProvider, RootId, RootKind};

use super::error::{Pkcs11Error, SessionError};
use super::mechanism::{KeyKind, Pkcs11Mechanism};
use super::rsa::{self, RsaKey, RsaUse};
use crate::module::{Mechanism, ObjectHandle, Session};

const ID_BYTES: usize = 16;
/// The prefix of every RSA root's id. An AES key can be given any id, so one with this prefix is
/// rejected.
const RSA_MARKER: &[u8] = b"rsa1";
const ID_LABEL: &[u8] = b"keyward pkcs11 rsa root v1";
/// Follows the root's label in the label of its signing key. NetHSM's module takes only letters and
/// digits.
const SIGNING_SUFFIX: &str = "sign";
/// Maximum number of RSA keys of each use that are read to find a root whose label has changed.
const SEARCHED_MAX: usize = 64;

pub(super) struct RootKey {
    pub(super) id: RootId,
    pub(super) parts: KeyParts,
}

pub(super) enum KeyParts {
    Aes { handle: ObjectHandle, encrypts: bool, wraps: bool },
    Rsa { decrypting: RsaKey, signing: RsaKey },
}

fn unfit(label: &str, requirement: &'static str) -> SessionError {
    Pkcs11Error::KeyUnsuitable { label: label.to_owned(), requirement }.into()
}

fn search(
    session: &Session,
    (class, key_type): (ObjectClass, KeyType),
    attributes: &[Attribute],
) -> Result<Vec<ObjectHandle>, SessionError> {
    let kind = [Attribute::Class(class), Attribute::KeyType(key_type), Attribute::Token(true)];
    Ok(session.find_objects(&[&kind, attributes].concat())?)
}

const AES: (ObjectClass, KeyType) = (ObjectClass::SECRET_KEY, KeyType::AES);
const RSA: (ObjectClass, KeyType) = (ObjectClass::PRIVATE_KEY, KeyType::RSA);

fn labelled(
    session: &Session,
    kind: (ObjectClass, KeyType),
    label: &str,
) -> Result<Option<ObjectHandle>, SessionError> {
    match search(session, kind, &[Attribute::Label(label.into())])?[..] {
        [] => Ok(None),
        [key] => Ok(Some(key)),
        _ => Err(Pkcs11Error::KeyAmbiguous(label.to_owned()).into()),
    }
}

pub(super) fn read_rsa(
    session: &Session,
    private: ObjectHandle,
    usage: RsaUse,
    label: &str,
) -> Result<RsaKey, SessionError> {
    RsaKey::read(session, private, usage)?.map_err(|requirement| unfit(label, requirement))
}

fn rsa_id(decrypting: &RsaKey, signing: &RsaKey) -> RootId {
    let digest = RingProvider.sha256(&[ID_LABEL, decrypting.public.spki(), signing.public.spki()]);
    let id = [RSA_MARKER, &digest].concat();
    RootId::new(RootKind::Pkcs11, std::array::from_fn(|at| id[at]))
}

impl RootKey {
    /// Returns the key with the id `expected`. If there is none, returns the key with the label.
    pub(super) fn find(
        session: &Session,
        label: &str,
        expected: Option<&RootId>,
    ) -> Result<Option<Self>, SessionError> {
        // The label comes first, since every token can search for it quickly.
        let by_label = Self::find_by_label(session, label);
        match (by_label, expected) {
            (Ok(Some(key)), Some(id)) if key.id == *id => Ok(Some(key)),
            (by_label, Some(id)) => {
                Self::find_by_id(session, label, id).map(Some).map_or(by_label, Ok)
            }
            (by_label, None) => by_label,
        }
    }

    fn find_by_label(session: &Session, label: &str) -> Result<Option<Self>, SessionError> {
        if let Some(handle) = labelled(session, AES, label)? {
            return Self::read_aes(session, handle, label).map(Some);
        }
        let Some(decrypting) = labelled(session, RSA, label)? else { return Ok(None) };
        let signing_label = format!("{label}{SIGNING_SUFFIX}");
        let signing = labelled(session, RSA, &signing_label)?.ok_or_else(|| {
            unfit(
                label,
                "it needs a second RSA key, whose label is the same with \"sign\" appended",
            )
        })?;
        Ok(Some(Self::of_rsa(
            read_rsa(session, decrypting, RsaUse::Decrypt, label)?,
            read_rsa(session, signing, RsaUse::Sign, &signing_label)?,
        )))
    }

    /// Ignores errors: they may be about keys of others, and some tokens reject a search for an id.
    fn find_by_id(session: &Session, label: &str, id: &RootId) -> Option<Self> {
        let (_, digits) = id.as_str().split_once(':')?;
        let bytes = hex::decode(digits).ok()?;
        if !bytes.starts_with(RSA_MARKER) {
            let wanted = [Attribute::Id(bytes), Attribute::Label(label.into())];
            return [&wanted[..], &wanted[..1]].into_iter().find_map(|attributes| {
                let [handle] = search(session, AES, attributes).ok()?[..] else { return None };
                Self::read_aes(session, handle, label).ok().filter(|key| key.id == *id)
            });
        }
        let keys = |attribute, usage| -> Vec<RsaKey> {
            let handles = search(session, RSA, &[attribute]).unwrap_or_default();
            let read = |handle| RsaKey::read(session, handle, usage).ok()?.ok();
            handles.into_iter().take(SEARCHED_MAX).filter_map(read).collect()
        };
        let decrypting = keys(Attribute::Decrypt(true), RsaUse::Decrypt);
        let mut signing = keys(Attribute::Sign(true), RsaUse::Sign);
        decrypting.into_iter().find_map(|key| {
            let at = signing.iter().position(|signing| rsa_id(&key, signing) == *id)?;
            Some(Self::of_rsa(key, signing.swap_remove(at)))
        })
    }

    fn of_rsa(decrypting: RsaKey, signing: RsaKey) -> Self {
        Self { id: rsa_id(&decrypting, &signing), parts: KeyParts::Rsa { decrypting, signing } }
    }

    fn read_aes(
        session: &Session,
        handle: ObjectHandle,
        label: &str,
    ) -> Result<Self, SessionError> {
        let (mut id, mut bytes, mut uses) = (None, None, [false; 4]);
        for attribute in session.get_attributes(
            handle,
            &[
                AttributeType::Sensitive,
                AttributeType::Extractable,
                AttributeType::ValueLen,
                AttributeType::Id,
                AttributeType::Encrypt,
                AttributeType::Decrypt,
                AttributeType::Wrap,
                AttributeType::Unwrap,
            ],
        )? {
            match attribute {
                Attribute::Sensitive(false) => return Err(unfit(label, "it must be sensitive")),
                Attribute::Extractable(true) => {
                    return Err(unfit(label, "it must not be extractable"));
                }
                Attribute::ValueLen(len) => bytes = Some(u64::from(len)),
                Attribute::Id(bytes) => id = <[u8; ID_BYTES]>::try_from(bytes).ok(),
                Attribute::Encrypt(can) => uses[0] = can,
                Attribute::Decrypt(can) => uses[1] = can,
                Attribute::Wrap(can) => uses[2] = can,
                Attribute::Unwrap(can) => uses[3] = can,
                _ => {}
            }
        }
        if bytes != Some(AES_256_KEY_BYTES as u64) {
            return Err(unfit(label, "it must be an AES key of 256 bits"));
        }
        let id = id
            .filter(|id| !id.starts_with(RSA_MARKER))
            .ok_or_else(|| unfit(label, "its id (CKA_ID) must be 16 random bytes"))?;
        let [encrypts, decrypts, wraps, unwraps] = uses;
        let parts =
            KeyParts::Aes { handle, encrypts: encrypts && decrypts, wraps: wraps && unwraps };
        Ok(Self { id: RootId::new(RootKind::Pkcs11, id), parts })
    }

    pub(super) fn allows(&self, mechanism: Pkcs11Mechanism) -> bool {
        matches!(
            (&self.parts, mechanism.key_kind()),
            (KeyParts::Aes { encrypts: true, .. }, KeyKind::EncryptingAes)
                | (KeyParts::Aes { wraps: true, .. }, KeyKind::WrappingAes)
                | (KeyParts::Rsa { .. }, KeyKind::Rsa)
        )
    }
}

/// Generates keys, and keeps a list of their objects so that they can be destroyed again.
pub(super) struct KeyMaker<'a> {
    session: &'a Session,
    entropy: &'a dyn Entropy,
    /// Whether the keys outlast the session.
    pub(super) permanent: bool,
    made: Vec<ObjectHandle>,
    /// Public objects. In some tokens they go with their private object.
    made_public: Vec<ObjectHandle>,
    /// The label of a root, and the signing key that was made for it.
    signing: Option<(String, [ObjectHandle; 2])>,
}

impl<'a> KeyMaker<'a> {
    pub(super) fn new(session: &'a Session, entropy: &'a dyn Entropy, permanent: bool) -> Self {
        Self {
            session,
            entropy,
            permanent,
            made: Vec::new(),
            made_public: Vec::new(),
            signing: None,
        }
    }

    pub(super) fn root_key(&mut self, kind: KeyKind, label: &str) -> Result<RootKey, SessionError> {
        if kind != KeyKind::Rsa {
            let handle = self.aes(label, kind == KeyKind::EncryptingAes)?;
            return RootKey::read_aes(self.session, handle, label);
        }
        // The root exists once its decrypting key does, so that key comes last. A signing key may be
        // left from an attempt that was interrupted.
        let signing_label = format!("{label}{SIGNING_SUFFIX}");
        let signing = match labelled(self.session, RSA, &signing_label)? {
            Some(handle) => handle,
            None => {
                let pair = self.largest_rsa(&signing_label, RsaUse::Sign)?;
                self.signing = Some((label.to_owned(), pair));
                pair[0]
            }
        };
        let signing = read_rsa(self.session, signing, RsaUse::Sign, &signing_label)?;
        let pair = self.largest_rsa(label, RsaUse::Decrypt)?;
        self.keep_pair(pair);
        Ok(RootKey::of_rsa(read_rsa(self.session, pair[0], RsaUse::Decrypt, label)?, signing))
    }

    /// The key either encrypts data or wraps keys. A key that does both would reveal what it wraps:
    /// a user of the token could wrap a key, then decrypt it as if it were data.
    pub(super) fn aes(
        &mut self,
        label: &str,
        encrypts: bool,
    ) -> Result<ObjectHandle, SessionError> {
        let mut id = [0; ID_BYTES];
        self.entropy.fill(&mut id);
        let key = self.session.generate_key(
            &Mechanism::AesKeyGen,
            &[
                Attribute::Token(self.permanent),
                Attribute::Private(true),
                Attribute::Sensitive(true),
                Attribute::Extractable(false),
                Attribute::ValueLen((AES_256_KEY_BYTES as u64).into()),
                Attribute::Label(label.into()),
                Attribute::Id(id.to_vec()),
                Attribute::Encrypt(encrypts),
                Attribute::Decrypt(encrypts),
                Attribute::Wrap(!encrypts),
                Attribute::Unwrap(!encrypts),
                Attribute::Sign(false),
                Attribute::Verify(false),
                Attribute::Derive(false),
            ],
        )?;
        self.made.push(key);
        Ok(key)
    }

    /// Generates a 3072-bit RSA key pair, or else a 2048-bit one, which is the limit of many TPMs.
    fn largest_rsa(&self, label: &str, usage: RsaUse) -> Result<[ObjectHandle; 2], SessionError> {
        let generate = |bits| rsa::generate(self.session, label, usage, bits, self.permanent);
        Ok(generate(3072).or_else(|_| generate(2048))?)
    }

    /// Adds a private and a public object to the list.
    pub(super) fn keep_pair(&mut self, [private, public]: [ObjectHandle; 2]) {
        self.made.push(private);
        self.made_public.push(public);
    }

    /// Destroys all keys in the list. A signing key stays if a concurrent attempt has taken it over
    /// and completed the root.
    pub(super) fn destroy(&mut self) -> Result<(), SessionError> {
        self.destroy_listed()?;
        if let Some((label, pair)) = self.signing.take()
            && search(self.session, RSA, &[Attribute::Label(label.into())])?.is_empty()
        {
            self.keep_pair(pair);
        }
        self.destroy_listed()
    }

    fn destroy_listed(&mut self) -> Result<(), SessionError> {
        let destroy = |key| self.session.destroy_object(key);
        let results: Vec<_> = self.made.drain(..).map(destroy).collect();
        for key in self.made_public.drain(..) {
            let _ = destroy(key);
        }
        results.into_iter().collect::<Result<(), _>>().map_err(|error| {
            SessionError::broken(&format!(
                "it does not destroy a key that was made for a trial ({}): remove that key with \
                 the token's own tools",
                SessionError::from(error).reason()
            ))
        })
    }
}
