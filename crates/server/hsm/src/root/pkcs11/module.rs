//! PKCS#11 modules. Each is loaded and initialized once for the process, as the standard requires
//! (PKCS#11 3.1, section 5.4), and all roots and stores with keys in its tokens share it.
//!
//! Some modules must be initialized again after their token was disconnected. This invalidates
//! every session handle, and the module may give the same numbers to new handles. So each handle
//! belongs to an *epoch*, which ends when the module is initialized again. Before a caller uses a
//! handle, it takes the guard of [`Module::enter`], and compares the current epoch with the
//! handle's.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::session::Session;
use cryptoki::slot::{Slot, TokenInfo};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::error::Pkcs11Error;
use super::pin::PinGuard;
use super::pool::join_ending_threads;

/// All modules of this process. They stay loaded: a library that is unloaded while its own threads
/// run crashes.
static MODULES: Mutex<BTreeMap<PathBuf, Arc<Loaded>>> = Mutex::new(BTreeMap::new());

/// Locked while the module is being loaded. So a module that hangs then blocks no other one.
type Loaded = Mutex<Option<Arc<Module>>>;

/// A token's label and serial number. All tokens in one TPM have the same serial number.
type TokenId = (String, String);

fn token_id(info: &TokenInfo) -> TokenId {
    (info.label().to_owned(), info.serial_number().to_owned())
}

/// Who logs in to a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenUser {
    Root,
    Store,
}

/// Keeps the other kind of [`TokenUser`] away from a token, until it is dropped.
pub(crate) struct TokenClaim {
    _user: Arc<TokenUser>,
}

/// Says that a root uses a module, until it is dropped.
pub(super) struct RootUse {
    _count: Arc<()>,
}

/// Maximum time that restarting or finalizing a module waits for the calls inside it.
const INSIDE_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Module {
    context: Pkcs11,
    /// The epoch. It changes only while no call is inside the module.
    epoch: RwLock<u64>,
    /// The results of earlier logins.
    pins: Mutex<BTreeMap<TokenId, Arc<Mutex<PinGuard>>>>,
    claims: Mutex<BTreeMap<TokenId, Weak<TokenUser>>>,
    /// Each root has a clone.
    roots: Arc<()>,
}

/// Finalizes every PKCS#11 module before the process exits. Exit handlers free a module's memory,
/// and a thread inside the module would crash then. This function waits at most half a second for
/// the calls inside each module, finalizes the module, and blocks all later calls until the process
/// exits. It also waits for threads that are ending, since each of them frees its own thread-local
/// part of a module's memory.
pub fn finalize_pkcs11_modules() {
    let modules: Vec<Arc<Loaded>> = MODULES.lock().values().map(Arc::clone).collect();
    for loaded in modules {
        // A module that hangs while it is being loaded holds this lock.
        let Some(module) = loaded.try_lock_for(INSIDE_MAX).and_then(|module| module.clone()) else {
            continue;
        };
        if let Some(epoch) = module.epoch.try_write_for(INSIDE_MAX) {
            // The module may already be finalized.
            let _ = module.context.clone().finalize();
            std::mem::forget(epoch);
        }
    }
    join_ending_threads();
}

fn initialize(context: &Pkcs11) -> Result<(), Error> {
    match context.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
        Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => Ok(()),
        outcome => outcome,
    }
}

impl Module {
    pub(crate) fn load(path: &Path) -> Result<Arc<Self>, Pkcs11Error> {
        Self::load_or(path, |error| error, |error| error)
    }

    /// Like [`Self::load`], but tells a file that does not load from a module that does not
    /// initialize.
    pub(crate) fn load_or<E>(
        path: &Path,
        not_loaded: impl Fn(Pkcs11Error) -> E,
        not_initialized: impl Fn(Pkcs11Error) -> E,
    ) -> Result<Arc<Self>, E> {
        let failed = |reason: &dyn std::fmt::Display| Pkcs11Error::Module {
            module: path.to_owned(),
            reason: reason.to_string(),
        };
        let real = path.canonicalize().map_err(|error| not_loaded(failed(&error)))?;
        let loaded = Arc::clone(MODULES.lock().entry(real.clone()).or_default());
        let mut loaded = loaded.lock();
        if let Some(module) = &*loaded {
            return Ok(Arc::clone(module));
        }
        let context = Pkcs11::new(&real).map_err(|error| not_loaded(failed(&error)))?;
        initialize(&context).map_err(|error| not_initialized(failed(&error)))?;
        let module = Arc::new(Self {
            context,
            epoch: RwLock::new(0),
            pins: Mutex::default(),
            claims: Mutex::default(),
            roots: Arc::default(),
        });
        *loaded = Some(Arc::clone(&module));
        Ok(module)
    }

    pub(crate) fn context(&self) -> &Pkcs11 {
        &self.context
    }

    /// Enters the module. The returned epoch does not change while the guard is held.
    pub(crate) fn enter(&self) -> RwLockReadGuard<'_, u64> {
        self.epoch.read_recursive()
    }

    /// Initializes the module again, unless another thread has done so since the epoch `seen`.
    /// Waits for the calls inside the module, but fails if one of them hangs.
    pub(crate) fn restart(&self, seen: u64) -> Result<(), Pkcs11Error> {
        let Some(mut epoch) = self.epoch.try_write_for(INSIDE_MAX) else {
            return Err(Pkcs11Error::Failed("another call is inside the module".to_owned()));
        };
        if *epoch != seen {
            return Ok(());
        }
        *epoch += 1;
        // The module may already be finalized. Only the next call matters.
        let _ = self.context.clone().finalize();
        initialize(&self.context).map_err(|error| Pkcs11Error::Failed(error.to_string()))
    }

    /// Returns all initialized tokens, except those that are being removed right now.
    pub(crate) fn tokens(&self) -> Result<Vec<(Slot, TokenInfo)>, Error> {
        let with_info = |slot| Some((slot, self.context.get_token_info(slot).ok()?));
        let tokens = self.context.get_slots_with_token()?.into_iter().filter_map(with_info);
        Ok(tokens.filter(|(_, info)| info.token_initialized()).collect())
    }

    /// Opens a session that is not closed on drop. It is read-write if `writes` is set, or if the
    /// token refuses read-only sessions, as AWS CloudHSM does.
    pub(crate) fn open_session(&self, slot: Slot, writes: bool) -> Result<Session, Error> {
        if !writes && let Ok(session) = self.context.open_ro_session_no_drop(slot) {
            return Ok(session);
        }
        self.context.open_rw_session_no_drop(slot)
    }

    /// Claims a token before a login. Fails with the other kind of user if that has a claim. A
    /// login counts for the whole process, so the second user's PIN would never be checked.
    pub(crate) fn claim(&self, info: &TokenInfo, user: TokenUser) -> Result<TokenClaim, TokenUser> {
        let mut claims = self.claims.lock();
        let entry = claims.entry(token_id(info)).or_default();
        let holder = entry.upgrade().unwrap_or_else(|| Arc::new(user));
        *entry = Arc::downgrade(&holder);
        if *holder == user { Ok(TokenClaim { _user: holder }) } else { Err(*holder) }
    }

    /// Returns whether a store is logged in to a token of this module. A restart would log it out.
    pub(super) fn has_stores(&self) -> bool {
        let claims = self.claims.lock();
        claims.values().filter_map(Weak::upgrade).any(|user| *user == TokenUser::Store)
    }

    pub(super) fn use_for_root(&self) -> RootUse {
        RootUse { _count: Arc::clone(&self.roots) }
    }

    /// Returns whether a root uses this module. A restart would end its sessions.
    pub(crate) fn has_roots(&self) -> bool {
        Arc::strong_count(&self.roots) > 1
    }

    /// Calls `work` with the PIN guard of a token.
    pub(super) fn with_pins<T>(
        &self,
        info: &TokenInfo,
        work: impl FnOnce(&mut PinGuard) -> T,
    ) -> T {
        let guard = Arc::clone(self.pins.lock().entry(token_id(info)).or_default());
        work(&mut guard.lock())
    }
}
