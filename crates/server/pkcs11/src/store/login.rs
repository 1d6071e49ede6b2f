//! Finds a token, and logs in to it.
//!
//! A login belongs to the process and the token, and lasts until the last session is closed
//! (PKCS#11 3.1, section 5.6). During it, the token checks no PIN. So only one store or root uses a
//! token at a time.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use keyward_key_store::{Fault, SecretBytes, StoreError};
use parking_lot::Mutex;

use super::error::{logged_out, store_error};
use super::handles::Handles;
use super::queue::{Queue, now};
use super::softhsm::SoftHsm;
use super::{Place, Result};
use crate::gcm;
use crate::module::{Session, Slot, TokenClaim, TokenInfo, TokenUser};

/// Maximum time that a login waits for an earlier one to end. Calls that are in flight keep a
/// connection for a while after its store was disconnected.
const END_WAIT: Duration = Duration::from_secs(3);
/// Maximum time that a login waits for the sessions of one that has ended.
const LOGOUT_WAIT: Duration = Duration::from_millis(500);
const LOGOUT_POLL: Duration = Duration::from_millis(20);

/// The logins of all stores. Each is alive until its last thread has closed its session.
static LOGINS: Mutex<Vec<Weak<Login>>> = Mutex::new(Vec::new());

/// What the threads of one login share.
pub(super) struct Login {
    pub(super) place: Arc<Place>,
    pub(super) queue: Arc<Queue>,
    pub(super) slot: Slot,
    /// The module's epoch that the slot, the sessions and the handles belong to.
    pub(super) epoch: u64,
    pub(super) handles: Handles,
    /// Whether the caller or this token generates the IV, once that is known.
    pub(super) iv: OnceLock<gcm::Iv>,
    /// When the token last failed a good ciphertext in the same way as a forged one.
    pub(super) misjudged_at: Mutex<Option<Instant>>,
    pub(super) softhsm: Option<SoftHsm>,
    _claim: TokenClaim,
}

fn logged_in(who: &str) -> StoreError {
    let detail = format!("{who} is logged in to the token: give each store a token of its own");
    StoreError::new(Fault::LoggedIn, detail)
}

/// Reports a module that fails to initialize as an absent token. Many modules do not initialize
/// without their device, nor does SoftHSM without its directory.
pub(super) fn not_initialized(cause: &dyn std::fmt::Display) -> StoreError {
    let detail = format!(
        "the token is absent, since its module does not initialize: check the device and the \
         module's configuration ({cause})"
    );
    StoreError::new(Fault::Unreachable, detail)
}

pub(super) fn is_logged_in(session: &Session) -> Result<bool> {
    Ok(session.info().map_err(store_error)?.is_logged_in)
}

impl Place {
    /// The caller must have entered the module.
    fn find_token(&self) -> Result<(Slot, TokenInfo)> {
        let label = &self.target.label;
        let mut tokens = self.module.tokens().map_err(|error| match store_error(error) {
            // This call needs no login, so the module's last restart has failed.
            error if error.fault == Fault::LoggedOut => not_initialized(&error),
            error => error,
        })?;
        tokens.retain(|(_, info)| info.label.as_str() == label);
        if tokens.is_empty() {
            let detail = format!(
                "no token with the label {label:?} is present: connect it, or restart the node if \
                 its module lists tokens only when it starts"
            );
            return Err(StoreError::new(Fault::Unreachable, detail));
        }
        if tokens.len() > 1 {
            tokens.retain(|(_, info)| Some(info.serial.as_str()) == self.target.serial.as_deref());
        }
        tokens.pop().filter(|_| tokens.is_empty()).ok_or_else(|| {
            let detail = format!(
                "several tokens have the label {label:?}: register the serial number of one of them"
            );
            StoreError::new(Fault::Configuration, detail)
        })
    }

    /// Checks that the token is present. Some modules notice a token only when they start. But a
    /// restart ends all logins and may hang, so it must wait until nobody else uses the module.
    pub(super) fn look_for_token(&self) -> Result<()> {
        let look = || {
            let epoch = self.module.enter();
            (*epoch, self.find_token().map(drop))
        };
        let (epoch, found) = look();
        let may_help = found.as_ref().is_err_and(|error| error.fault != Fault::Configuration);
        if may_help && !self.is_module_in_use(epoch) {
            // If this fails, the second look says so, and the next search restarts it again.
            let _ = self.module.restart(epoch);
            return look().1;
        }
        found
    }

    fn is_module_in_use(&self, epoch: u64) -> bool {
        let logins = self.logins_in_module(&LOGINS.lock(), epoch);
        self.module.has_roots() || logins.iter().any(|login| !login.queue.is_closed())
    }

    fn logins_in_module(&self, all: &[Weak<Login>], epoch: u64) -> Vec<Arc<Login>> {
        let alive = all.iter().filter_map(Weak::upgrade).filter(|login| login.epoch == epoch);
        alive.filter(|login| Arc::ptr_eq(&login.place.module, &self.module)).collect()
    }

    /// Reserves the token. Returns `None` if it is better to wait for an earlier login.
    fn reserve(
        self: &Arc<Self>,
        queue: &Arc<Queue>,
        waited: Duration,
    ) -> Result<Option<Arc<Login>>> {
        let epoch = self.module.enter();
        let (slot, info) = self.find_token()?;
        let claim = self.module.claim(&info, TokenUser::Store).map_err(|_| logged_in("a root"))?;
        let mut logins = LOGINS.lock();
        let mut earlier = self.logins_in_module(&logins, *epoch);
        earlier.retain(|login| login.slot == slot);
        let is_taken = earlier.iter().any(|login| !login.queue.is_closed());
        if !earlier.is_empty() && waited < if is_taken { END_WAIT } else { LOGOUT_WAIT } {
            return Ok(None);
        }
        if is_taken {
            return Err(logged_in("another store"));
        }
        let login = Arc::new(Login {
            place: Arc::clone(self),
            queue: Arc::clone(queue),
            slot,
            epoch: *epoch,
            handles: Handles::default(),
            iv: OnceLock::new(),
            misjudged_at: Mutex::default(),
            softhsm: SoftHsm::of(&info),
            _claim: claim,
        });
        logins.retain(|login| login.strong_count() > 0);
        logins.push(Arc::downgrade(&login));
        Ok(Some(login))
    }

    /// Tries the PIN at most once, and only while `is_awaited`. Returns the first session.
    pub(super) fn log_in(
        self: &Arc<Self>,
        queue: &Arc<Queue>,
        pin: SecretBytes,
        is_awaited: impl Fn() -> bool,
    ) -> Result<(Arc<Login>, Session)> {
        let began = now();
        let login = loop {
            match self.reserve(queue, now() - began)? {
                Some(login) => break login,
                None if is_awaited() => std::thread::park_timeout(LOGOUT_POLL),
                None => return Err(logged_out()),
            }
        };
        let _inside = login.enter()?;
        let session = login.open_session()?;
        match try_pin(&session, &pin, is_awaited) {
            Ok(()) => Ok((Arc::clone(&login), session)),
            Err(error) => {
                session.close();
                Err(error)
            }
        }
    }
}

fn try_pin(session: &Session, pin: &[u8], is_awaited: impl Fn() -> bool) -> Result<()> {
    // The token is reserved. So this is what remains of a connection whose threads hang.
    if is_logged_in(session)? {
        session.logout().map_err(store_error)?;
    }
    // By now, another node may have the right to try the PIN.
    if !is_awaited() {
        return Err(logged_out());
    }
    session.login(pin).map_err(store_error)
}

impl Login {
    /// Enters the module. Fails if it was restarted.
    pub(super) fn enter(&self) -> Result<impl Sized + '_> {
        Some(self.place.module.enter()).filter(|epoch| **epoch == self.epoch).ok_or_else(logged_out)
    }

    /// The caller must have entered the module.
    pub(super) fn open_session(&self) -> Result<Session> {
        self.slot.open_session(true).map_err(store_error)
    }
}
