//! A root key in a PKCS#11 token: a hardware module, a network HSM, or SoftHSM in tests.
//!
//! The token generates the key as sensitive and not extractable, so it never leaves the token.
//! Domain keys are sent to the token and back. They are in plaintext between this process and the
//! token's library.
//!
//! Calls into the library block and may hang. Each root has two threads for them, which take calls
//! from a queue of 16. A caller waits for the configured timeout, then gets an error. So a hanging
//! token costs two threads and at most 18 calls, and all later calls fail immediately.
//!
//! `token.rs` finds the token and logs in, `key.rs` finds or generates the key, `trial.rs` picks a
//! mechanism, and `sealer.rs` wraps with it. `probe.rs` reports what a token can do.

mod error;
mod key;
mod mechanism;
mod notes;
mod pin;
mod pool;
mod probe;
mod rsa;
mod sealer;
mod token;
mod trial;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::Entropy;
use keyward_hsm::{
    Arena, RootClock, RootError, RootFuture, RootId, RootKind, RootProvider, Secret, with_timeout,
};

pub use self::error::Pkcs11Error;
use self::error::SessionError;
pub use self::mechanism::Pkcs11Mechanism;
pub use self::notes::TokenNotes;
pub(crate) use self::pin::PinGuard;
pub use self::pin::PinSource;
pub(crate) use self::pool::start_thread;
use self::pool::{SessionPool, SessionWork};
pub use self::probe::{TokenFinding, TokenReport, probe_token};
pub(crate) use self::rsa::rsa_spki;
use self::token::{GENERATION_TIME, TokenConnector};

/// Selects a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenName {
    /// By its label.
    Label(String),
    /// By its serial number, or else by the label that it had.
    Serial(String),
    /// By its label, and by its serial number if several tokens have that label.
    LabelAndSerial(String, String),
}

impl fmt::Display for TokenName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Label(label) | Self::LabelAndSerial(label, _) => write!(f, "the label {label:?}"),
            Self::Serial(serial) => write!(f, "the serial number {serial:?}"),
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
    /// The mechanism to wrap with, and to create the key for. `None` selects the one in `notes`, or
    /// else the first of [`Pkcs11Mechanism::ALL`] that works. Values that were wrapped with another
    /// mechanism can still be unwrapped, as far as the key allows it.
    pub mechanism: Option<Pkcs11Mechanism>,
    /// The root's id, if it is known. The key is then found even if its label has changed, or if
    /// several tokens have the same label.
    pub root: Option<RootId>,
    /// What the root has learned before. It adds to these notes for as long as it is open.
    pub notes: TokenNotes,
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
    /// [`keyward_hsm::ArenaConfig`].
    ///
    /// # Errors
    /// [`RootError::Driver`], [`RootError::Timeout`], and [`RootError::Input`] for the PIN file.
    pub fn open(
        config: Pkcs11Config,
        clock: Arc<dyn RootClock>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        Self::start(config, clock, entropy, allow_unlocked, false)
    }

    /// Generates the root key in the token, then opens it like [`Pkcs11Root::open`]. Blocks for
    /// up to five minutes, since some tokens generate RSA keys slowly.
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
        let timeout = config.timeout;
        let connector = TokenConnector::new(config, entropy, allow_unlocked)?;
        let arena = Arc::clone(&connector.arena);
        let pool = SessionPool::new(connector, Arc::clone(&clock))?;
        let id =
            pool.identify(create, if create { timeout.max(GENERATION_TIME) } else { timeout })?;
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
            self.call(Box::new(move |session| session.sealer().wrap(&secret, &aad))).await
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
            self.call(Box::new(move |session| {
                match session.sealer().unwrap(&sealed, &aad, &arena) {
                    // Many tokens return a general error even if only the tag is wrong. If the session
                    // passes its self-test, the sealed bytes were wrong.
                    Err(SessionError::Broken(_)) if session.sealer().self_test(&own).is_ok() => {
                        Err(SessionError::Permanent(RootError::UnwrapFailed(id.clone())))
                    }
                    result => result,
                }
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
            self.call(Box::new(move |session| session.sealer().self_test(&arena).map(drop))).await
        })
    }
}
