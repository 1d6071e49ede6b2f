//! Slots and sessions in a module's process. Once that has ended, all their calls fail. So a number
//! of one process never reaches the next.

use std::cell::Cell;
use std::ffi::c_ulong;
use std::marker::PhantomData;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use cryptoki::mechanism::MechanismType;
use cryptoki::object::{Attribute, AttributeType};
use zeroize::Zeroizing;

use super::frame::Frame;
use super::messages::{Call, Request, SessionInfo, Template};
use super::process::Process;
use super::{Error, Mechanism, ObjectHandle, TokenInfo};

type Result<T> = std::result::Result<T, Error>;

pub(crate) struct Slot {
    pub(super) process: Arc<Process>,
    pub(super) id: u64,
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.process, &other.process) && self.id == other.id
    }
}

impl Slot {
    pub(crate) fn token_info(&self) -> Result<TokenInfo> {
        self.process.call(&Request::TokenInfo { slot: self.id })?.value()
    }

    pub(crate) fn mechanisms(&self) -> Result<Vec<MechanismType>> {
        let numbers: Vec<c_ulong> =
            self.process.call(&Request::Mechanisms { slot: self.id })?.value()?;
        Ok(numbers.into_iter().filter_map(|number| number.try_into().ok()).collect())
    }

    /// The session is read-write if `writes` is set, or if the token refuses read-only sessions, as
    /// AWS CloudHSM does.
    pub(crate) fn open_session(&self, writes: bool) -> Result<Session> {
        let (process, channel) = (Arc::clone(&self.process), self.process.channel()?);
        process.call_on(&channel, &Request::Open { slot: self.id, writes })?.value::<()>()?;
        Ok(Session { process, channel, one_thread: PhantomData })
    }
}

/// Dropping a session closes it too, without waiting.
pub(crate) struct Session {
    process: Arc<Process>,
    channel: UnixStream,
    one_thread: PhantomData<Cell<()>>,
}

impl Session {
    fn call(&self, call: Call<'_>) -> Result<Frame> {
        self.process.call_on(&self.channel, &Request::InSession(call))
    }

    fn bytes(&self, call: Call<'_>) -> Result<Vec<u8>> {
        self.call(call)?.value().map(<[u8]>::to_vec)
    }

    /// Returns no error, because the token may have closed the session already.
    pub(crate) fn close(self) {
        let _ = self.process.call_on(&self.channel, &Request::Close);
    }

    pub(crate) fn info(&self) -> Result<SessionInfo> {
        self.call(Call::Info)?.value()
    }

    pub(crate) fn login(&self, pin: &[u8]) -> Result<()> {
        self.call(Call::LogIn(pin))?.value()
    }

    pub(crate) fn logout(&self) -> Result<()> {
        self.call(Call::LogOut)?.value()
    }

    pub(crate) fn random(&self, bytes: usize) -> Result<Zeroizing<Vec<u8>>> {
        let random =
            self.bytes(Call::Random(bytes.try_into().map_err(|_| Error::NotSupported)?))?;
        (random.len() == bytes).then_some(Zeroizing::new(random)).ok_or(Error::InvalidValue)
    }

    pub(crate) fn find_objects(&self, template: &[Attribute]) -> Result<Vec<ObjectHandle>> {
        self.call(Call::Find(Template::new(template)?))?.value()
    }

    pub(crate) fn get_attributes(
        &self,
        object: ObjectHandle,
        types: &[AttributeType],
    ) -> Result<Vec<Attribute>> {
        let types = types.iter().map(|kind| (*kind).into()).collect();
        self.call(Call::Attributes(object, types))?.value::<Template<'_>>()?.attributes()
    }

    pub(crate) fn create_object(&self, template: &[Attribute]) -> Result<ObjectHandle> {
        self.call(Call::Create(Template::new(template)?))?.value()
    }

    pub(crate) fn destroy_object(&self, object: ObjectHandle) -> Result<()> {
        self.call(Call::Destroy(object))?.value()
    }

    pub(crate) fn generate_key(
        &self,
        mechanism: &Mechanism<'_>,
        template: &[Attribute],
    ) -> Result<ObjectHandle> {
        self.call(Call::Generate(*mechanism, Template::new(template)?))?.value()
    }

    /// Generates a key pair. Returns the handles of the public and the private key.
    pub(crate) fn generate_key_pair(
        &self,
        mechanism: &Mechanism<'_>,
        public: &[Attribute],
        private: &[Attribute],
    ) -> Result<(ObjectHandle, ObjectHandle)> {
        self.call(Call::GeneratePair(*mechanism, Template::new(public)?, Template::new(private)?))?
            .value()
    }

    /// Returns the mechanism's vector as the token has left it, and the output.
    pub(crate) fn encrypt(
        &self,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        plaintext: &[u8],
    ) -> Result<(Vec<u8>, Vec<u8>)> {
        self.call(Call::Encrypt(*mechanism, key, plaintext))?.value()
    }

    pub(crate) fn decrypt(
        &self,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>> {
        self.bytes(Call::Decrypt(*mechanism, key, ciphertext)).map(Zeroizing::new)
    }

    pub(crate) fn sign(
        &self,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        data: &[u8],
    ) -> Result<Vec<u8>> {
        self.bytes(Call::Sign(*mechanism, key, data))
    }

    pub(crate) fn wrap_key(
        &self,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        wrapped: ObjectHandle,
    ) -> Result<Vec<u8>> {
        self.bytes(Call::Wrap(*mechanism, key, wrapped))
    }

    pub(crate) fn unwrap_key(
        &self,
        mechanism: &Mechanism<'_>,
        key: ObjectHandle,
        wrapped: &[u8],
        template: &[Attribute],
    ) -> Result<ObjectHandle> {
        self.call(Call::Unwrap(*mechanism, key, wrapped, Template::new(template)?))?.value()
    }
}
