//! The calls into a vendor's library. Only the child runs this.

use std::path::PathBuf;
use std::sync::OnceLock;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::RvError;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::mechanism::rsa::{PkcsMgfType, PkcsOaepParams, PkcsOaepSource, PkcsPssParams};
use cryptoki::mechanism::{Mechanism as Raw, MechanismType};
use cryptoki::object::{self, Attribute};
use cryptoki::session::{Session, SessionState, UserType};
use cryptoki::types::RawAuthPin;
use serde::Serialize;
use zeroize::{Zeroize, Zeroizing};

use super::frame::Frame;
use super::messages::{Call, Request, SessionInfo, Template};
use super::{Digest, Error, Mechanism, ObjectHandle, PinFlags, TokenInfo};

/// Room for the longest vector that a token writes.
type Vector = [u8; 16];

pub(super) struct Library {
    path: PathBuf,
    context: OnceLock<Pkcs11>,
}

fn respond(value: impl Serialize) -> Result<Frame, Error> {
    Frame::new(&Ok::<_, Error>(value))
}

impl Library {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, context: OnceLock::new() }
    }

    fn load(&self) -> Result<(), Error> {
        let context =
            Pkcs11::new(&self.path).map_err(|error| Error::NotLoaded(error.to_string()))?;
        let context = self.context.get_or_init(|| context);
        match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Err(cryptoki::error::Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => Ok(()),
            outcome => outcome.map_err(|error| Error::NotInitialized(error.to_string())),
        }
    }

    pub(super) fn finalize(&self) {
        drop(self.context.get().cloned().map(Pkcs11::finalize));
    }

    pub(super) fn handle(
        &self,
        session: &mut Option<Session>,
        request: Request<'_>,
    ) -> Result<Frame, Error> {
        let context = self.context.get().ok_or(Error::InvalidValue);
        match request {
            Request::Load => self.load().and_then(respond),
            Request::Tokens => {
                let context = context?;
                let tokens = context.get_slots_with_token()?.into_iter().filter_map(|slot| {
                    let info = context.get_token_info(slot).ok()?;
                    info.token_initialized().then(|| (slot.id(), describe(&info)))
                });
                respond(tokens.collect::<Vec<_>>())
            }
            Request::TokenInfo { slot } => {
                respond(describe(&context?.get_token_info(slot.try_into()?)?))
            }
            Request::Mechanisms { slot } => {
                let offered = context?.get_mechanism_list(slot.try_into()?)?;
                respond(offered.iter().map(|mechanism| **mechanism).collect::<Vec<_>>())
            }
            Request::Open { slot, writes } => {
                let (context, slot) = (context?, slot.try_into()?);
                *session = Some(match (!writes).then(|| context.open_ro_session_no_drop(slot)) {
                    Some(Ok(session)) => session,
                    _ => context.open_rw_session_no_drop(slot)?,
                });
                respond(())
            }
            Request::Close => session.take().ok_or(Error::InvalidValue)?.close().map(respond)?,
            Request::InSession(call) => {
                in_session(session.as_ref().ok_or(Error::InvalidValue)?, call)
            }
        }
    }
}

fn in_session(session: &Session, call: Call<'_>) -> Result<Frame, Error> {
    let iv = &mut Vector::default();
    let number = |handle: object::ObjectHandle| ObjectHandle(handle.handle());
    match call {
        Call::Info => {
            let info = session.get_session_info()?;
            let is_logged_in =
                matches!(info.session_state(), SessionState::RoUser | SessionState::RwUser);
            respond(SessionInfo { is_logged_in, writes: info.read_write() })
        }
        // The `cryptoki` crate wipes this copy on drop.
        Call::LogIn(pin) => session
            .login_with_raw(UserType::User, &RawAuthPin::new(Box::new(pin.to_vec())))
            .map(respond)?,
        Call::LogOut => session.logout().map(respond)?,
        Call::Random(bytes) => {
            respond(&*Zeroizing::new(session.generate_random_vec(bytes.into())?))
        }
        Call::Find(template) => {
            let found = session.find_objects(&template.attributes()?)?;
            respond(found.into_iter().map(number).collect::<Vec<_>>())
        }
        Call::Attributes(object, types) => {
            let types: Vec<_> =
                types.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            respond(Template::new(&Wiped(session.get_attributes(object.raw(), &types)?).0)?)
        }
        Call::Create(template) => {
            respond(number(session.create_object(&Wiped(template.attributes()?).0)?))
        }
        Call::Destroy(object) => session.destroy_object(object.raw()).map(respond)?,
        Call::Generate(mechanism, template) => {
            respond(number(session.generate_key(&mechanism.raw(iv)?, &template.attributes()?)?))
        }
        Call::GeneratePair(mechanism, public, private) => {
            let (public, private) = (public.attributes()?, private.attributes()?);
            let pair = session.generate_key_pair(&mechanism.raw(iv)?, &public, &private)?;
            respond((number(pair.0), number(pair.1)))
        }
        Call::Encrypt(mechanism, key, plaintext) => {
            let output = session.encrypt(&mechanism.raw(iv)?, key.raw(), plaintext)?;
            respond((&iv[..], output))
        }
        Call::Decrypt(mechanism, key, ciphertext) => respond(&*Zeroizing::new(session.decrypt(
            &mechanism.raw(iv)?,
            key.raw(),
            ciphertext,
        )?)),
        Call::Sign(mechanism, key, data) => {
            respond(session.sign(&mechanism.raw(iv)?, key.raw(), data)?)
        }
        Call::Wrap(mechanism, key, wrapped) => {
            respond(session.wrap_key(&mechanism.raw(iv)?, key.raw(), wrapped.raw())?)
        }
        Call::Unwrap(mechanism, key, wrapped, template) => {
            let (mechanism, template) = (mechanism.raw(iv)?, template.attributes()?);
            respond(number(session.unwrap_key(&mechanism, key.raw(), wrapped, &template)?))
        }
    }
}

fn describe(info: &cryptoki::slot::TokenInfo) -> TokenInfo {
    TokenInfo {
        label: info.label().to_owned(),
        manufacturer: info.manufacturer_id().to_owned(),
        model: info.model().to_owned(),
        serial: info.serial_number().to_owned(),
        login_required: info.login_required(),
        pin: PinFlags {
            count_low: info.user_pin_count_low(),
            final_try: info.user_pin_final_try(),
            locked: info.user_pin_locked(),
        },
    }
}

/// Attributes that may include the value of a key.
struct Wiped(Vec<Attribute>);

impl Drop for Wiped {
    fn drop(&mut self) {
        for attribute in &mut self.0 {
            if let Attribute::Value(secret) = attribute {
                secret.zeroize();
            }
        }
    }
}

impl ObjectHandle {
    #[expect(unsafe_code, reason = "the library has no other way from a number to a handle")]
    fn raw(self) -> object::ObjectHandle {
        // SAFETY: this process has returned the number, and a module rejects one that is stale.
        unsafe { object::ObjectHandle::new_from_raw(self.0) }
    }
}

impl Digest {
    /// Returns the hash, its mask function, and its length.
    const fn raw(self) -> (MechanismType, PkcsMgfType, u64) {
        match self {
            Self::Sha1 => (MechanismType::SHA1, PkcsMgfType::MGF1_SHA1, 20),
            Self::Sha256 => (MechanismType::SHA256, PkcsMgfType::MGF1_SHA256, 32),
            Self::Sha384 => (MechanismType::SHA384, PkcsMgfType::MGF1_SHA384, 48),
            Self::Sha512 => (MechanismType::SHA512, PkcsMgfType::MGF1_SHA512, 64),
        }
    }
}

impl<'a> Mechanism<'a> {
    fn raw(self, vector: &'a mut Vector) -> Result<Raw<'a>, Error> {
        Ok(match self {
            Self::AesKeyGen => Raw::AesKeyGen,
            Self::AesGcm { iv, aad } => {
                let vector = vector.get_mut(..iv.len()).ok_or(Error::NotSupported)?;
                vector.copy_from_slice(iv);
                Raw::AesGcm(GcmParams::new(vector, aad, 128.into())?)
            }
            Self::AesKeyWrap => Raw::AesKeyWrap,
            Self::AesKeyWrapPad => Raw::AesKeyWrapPad,
            Self::RsaPkcsKeyPairGen => Raw::RsaPkcsKeyPairGen,
            Self::RsaPkcs => Raw::RsaPkcs,
            Self::RsaPkcsOaep(digest) => {
                let (hash, mask, _) = digest.raw();
                Raw::RsaPkcsOaep(PkcsOaepParams::new(hash, mask, PkcsOaepSource::empty()))
            }
            Self::RsaPkcsPss(digest) => {
                let (hash_alg, mgf, bytes) = digest.raw();
                Raw::RsaPkcsPss(PkcsPssParams { hash_alg, mgf, s_len: bytes.into() })
            }
            Self::EccKeyPairGen => Raw::EccKeyPairGen,
            Self::Ecdsa => Raw::Ecdsa,
        })
    }
}
