//! A root key in a PKCS#11 token: a hardware module, a network HSM, or SoftHSM in tests.
//!
//! The token generates the key as sensitive and not extractable, so it never leaves the token.
//! Domain keys are sent to the token and back. They are in plaintext between this process and the
//! token's library.
//!
//! Calls into the library block and may hang. Each root has two threads for them, which take calls
//! from a queue of 16. A caller waits for the configured timeout, then gets an error. So a hanging
//! token costs two threads and at most 18 calls, and all later calls fail immediately.

mod error;
mod module;
mod pin;
mod pool;
mod token;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cryptoki::mechanism::{Mechanism, MechanismType};
use keyward_env::Entropy;

pub use self::error::Pkcs11Error;
use self::module::Module;
pub use self::module::finalize_pkcs11_modules;
use self::pin::Pin;
pub use self::pin::PinSource;
use self::pool::{SessionPool, SessionWork};
use self::token::TokenConnector;
use super::core::root_arena;
use super::{RootFuture, RootId, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::watch::{RootClock, with_timeout};

/// Selects a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenName {
    /// By its label.
    Label(String),
    /// By its serial number.
    Serial(String),
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Label(label) => write!(f, "the label {label:?}"),
            Self::Serial(serial) => write!(f, "the serial number {serial:?}"),
        }
    }
}

/// The mechanism that a token wraps with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pkcs11Mechanism {
    /// `CKM_AES_GCM` (SP 800-38D) with a random 96-bit initialization vector and a 128-bit tag.
    AesGcm,
    /// `CKM_AES_KEY_WRAP` (RFC 3394).
    AesKeyWrap,
    /// `CKM_AES_KEY_WRAP_PAD` (RFC 5649).
    AesKeyWrapPad,
}

impl Pkcs11Mechanism {
    /// All mechanisms, in order of preference.
    const ALL: [Self; 3] = [Self::AesGcm, Self::AesKeyWrap, Self::AesKeyWrapPad];

    const fn code(self) -> u8 {
        match self {
            Self::AesGcm => 1,
            Self::AesKeyWrap => 2,
            Self::AesKeyWrapPad => 3,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    const fn kind(self) -> MechanismType {
        match self {
            Self::AesGcm => MechanismType::AES_GCM,
            Self::AesKeyWrap => MechanismType::AES_KEY_WRAP,
            Self::AesKeyWrapPad => MechanismType::AES_KEY_WRAP_PAD,
        }
    }

    fn key_wrap(self) -> Mechanism<'static> {
        match self {
            Self::AesKeyWrapPad => Mechanism::AesKeyWrapPad,
            Self::AesGcm | Self::AesKeyWrap => Mechanism::AesKeyWrap,
        }
    }
}

/// Configuration of a PKCS#11 root.
pub struct Pkcs11Config {
    /// Path of the module's library.
    pub module: PathBuf,
    /// The token.
    pub token: TokenName,
    /// The label of the root's key in the token.
    pub key_label: String,
    /// The source of the user's PIN.
    pub pin: PinSource,
    /// The operator's confirmation that the PIN is right, although a wrong PIN was entered since
    /// the last login. Set it for one start only.
    pub pin_retry: bool,
    /// Maximum time that a call waits for the token, including the time in the queue.
    pub timeout: Duration,
    /// The mechanism to wrap with, and to create the key for. `None` selects the first of AES-GCM,
    /// AES key wrap and AES key wrap with padding that the token supports and the key allows.
    /// Values that were wrapped with another mechanism can still be unwrapped, as far as the key
    /// allows it.
    pub mechanism: Option<Pkcs11Mechanism>,
}

/// Default of [`Pkcs11Config::timeout`].
pub const PKCS11_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// A root key in a PKCS#11 token.
///
/// After a failure of the session, the token or the module, the call that notices it reconnects
/// once. Later calls reconnect with a backoff of 0.1 to 10 s. Each reconnect reads the PIN again.
///
/// The process does not try a rejected PIN again until the PIN's source contains another one, and
/// after a restart only with the operator's confirmation ([`Pkcs11Config::pin_retry`]). It never
/// tries a PIN that might lock the token.
pub struct Pkcs11Root {
    id: RootId,
    pool: SessionPool,
    arena: Arc<Arena>,
    clock: Arc<dyn RootClock>,
    timeout: Duration,
}

impl Pkcs11Root {
    /// Opens the root whose key is in the token. Blocks for at most `config.timeout`, or twice that
    /// if the module must be loaded, so do not call it on async threads. `allow_unlocked` is as in
    /// [`crate::ArenaConfig`].
    ///
    /// # Errors
    /// [`RootError::Pkcs11`], [`RootError::Timeout`], and [`RootError::Input`] for the PIN file.
    pub fn open(
        config: Pkcs11Config,
        clock: Arc<dyn RootClock>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        Self::start(config, clock, entropy, allow_unlocked, false)
    }

    /// Generates the root key in the token, then opens it like [`Pkcs11Root::open`]. The key's id
    /// (`CKA_ID`) is 16 random bytes, and is the root's identity.
    ///
    /// # Errors
    /// [`Pkcs11Error::KeyExists`] if the token has a key with this label, and the errors of
    /// [`Pkcs11Root::open`].
    pub fn create(
        config: Pkcs11Config,
        clock: Arc<dyn RootClock>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        Self::start(config, clock, entropy, allow_unlocked, true)
    }

    fn start(
        config: Pkcs11Config,
        clock: Arc<dyn RootClock>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
        create: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let pin = Pin::new(config.pin, &arena)?;
        let timeout = config.timeout;
        let module_path = config.module;
        let module = pool::run_with_timeout(timeout, move || Module::load(&module_path))??;
        let connector = TokenConnector {
            module,
            token: config.token,
            key_label: config.key_label,
            pin,
            pin_retry: config.pin_retry,
            mechanism: config.mechanism,
            arena: Arc::clone(&arena),
            entropy,
        };
        let pool = SessionPool::new(connector, Arc::clone(&clock))?;
        let id = pool.identify(create, timeout)?;
        Ok(Self { id, pool, arena, clock, timeout })
    }

    /// Runs `work` in one of the root's threads, and waits for it up to the configured timeout.
    async fn call<T: Send + 'static>(&self, work: SessionWork<T>) -> Result<T, RootError> {
        let result = self.pool.submit(work)?;
        with_timeout(&*self.clock, self.timeout, async {
            result.await.unwrap_or_else(|_| {
                Err(Pkcs11Error::Failed("its thread has ended".to_owned()).into())
            })
        })
        .await
    }
}

impl RootProvider for Pkcs11Root {
    fn wrap<'a>(&'a self, plaintext: &'a Secret, aad: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let (secret, aad) = (self.arena.copy_in(plaintext.expose())?, aad.to_vec());
            self.call(Box::new(move |session| session.wrap(&secret, &aad))).await
        })
    }

    fn unwrap<'a>(
        &'a self,
        sealed: &'a [u8],
        aad: &'a [u8],
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, Secret> {
        Box::pin(async move {
            let (sealed, aad, arena) = (sealed.to_vec(), aad.to_vec(), Arc::clone(arena));
            let (id, own) = (self.id.clone(), Arc::clone(&self.arena));
            self.call(Box::new(move |session| match session.unwrap(&sealed, &aad, &arena) {
                // Many tokens return a general error even if only the tag is wrong. If the session
                // passes its self-test, the sealed bytes were wrong.
                Err(token::SessionError::Broken(_)) if session.self_test(&own).is_ok() => {
                    Err(token::SessionError::Permanent(RootError::UnwrapFailed(id.clone())))
                }
                result => result,
            }))
            .await
        })
    }

    fn identity(&self) -> &RootId {
        &self.id
    }

    fn kind(&self) -> RootKind {
        RootKind::Pkcs11
    }

    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move {
            let arena = Arc::clone(&self.arena);
            self.call(Box::new(move |session| session.self_test(&arena))).await
        })
    }
}
