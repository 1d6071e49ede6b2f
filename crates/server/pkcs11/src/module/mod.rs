//! PKCS#11 modules. Each has one child process, which all roots and stores with keys in its tokens
//! share. After a crash or a hang, the next search for a token starts another.
//!
//! Some modules must be restarted after their token was disconnected. Such a restart ends an *epoch*.
//! It does not interrupt a caller that holds the guard of [`Module::enter`].
//!
//! # Files
//! * In the parent: `process.rs` and `session.rs`. In the child: `child.rs` and `library.rs`.
//! * In both: `messages.rs`, `frame.rs` and `error.rs`.

mod child;
mod error;
mod frame;
mod library;
mod messages;
mod process;
mod session;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};

pub use self::child::serve_if_child;
pub(crate) use self::error::{Error, RvError};
use self::messages::Request;
pub(crate) use self::messages::{Digest, Mechanism, ObjectHandle, PinFlags, TokenInfo};
use self::process::Process;
pub(crate) use self::session::{Session, Slot};
use crate::Pkcs11Error;
use crate::root::PinGuard;

/// All modules that were used. They stay, with what is known about their PINs.
static MODULES: Mutex<Vec<Arc<Module>>> = Mutex::new(Vec::new());

/// A token's label and serial number. All tokens in one TPM have the same serial number.
type TokenId = (String, String);

fn token_id(info: &TokenInfo) -> TokenId {
    (info.label.clone(), info.serial.clone())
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
pub(crate) struct RootUse {
    _count: Arc<()>,
}

/// Maximum time that restarting or finalizing a module waits for the calls inside it.
const INSIDE_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Module {
    /// The paths under which it was loaded. An upgrade of its package can lead their links to another file.
    paths: Mutex<Vec<PathBuf>>,
    /// Locked while a process starts.
    process: Mutex<Option<Arc<Process>>>,
    /// The longest timeout of its roots, in seconds.
    patience: Arc<AtomicU64>,
    /// The epoch. It changes only while no call is inside the module.
    epoch: RecursiveRwLock<u64>,
    /// The results of earlier logins.
    pins: Mutex<BTreeMap<TokenId, Arc<Mutex<PinGuard>>>>,
    claims: Mutex<BTreeMap<TokenId, Weak<TokenUser>>>,
    /// Counts the roots that use this module: each holds a clone of the `Arc`.
    roots: Arc<()>,
}

/// Finalizes every PKCS#11 module, so that its device is free once this process has exited. Later
/// searches for a token block.
pub fn finalize_pkcs11_modules() {
    let modules = MODULES.lock().clone();
    for module in modules {
        // A child that hangs while it starts ends with this process.
        if let Some(process) = module.process.try_lock_for(INSIDE_MAX) {
            process.as_ref().inspect(|process| process.stop());
            std::mem::forget(process);
        }
    }
}

fn file_of(path: &Path) -> Result<PathBuf, Error> {
    path.canonicalize().map_err(|error| Error::NotLoaded(error.to_string()))
}

impl Module {
    /// Returns a module whose process runs. It counts as hanging only after `patience`, or later.
    pub(crate) fn load(path: &Path, patience: Duration) -> Result<Arc<Self>, Error> {
        let file = file_of(path)?;
        let module = {
            let mut all = MODULES.lock();
            let is_same = |it: &PathBuf| file_of(it).is_ok_and(|it| it == file);
            all.iter().find(|it| it.paths.lock().iter().any(is_same)).cloned().unwrap_or_else(
                || {
                    let new = Arc::new(Self {
                        paths: Mutex::new(vec![path.to_owned()]),
                        ..Self::default()
                    });
                    all.push(Arc::clone(&new));
                    new
                },
            )
        };
        module.add_path(path);
        module.patience.fetch_max(patience.as_secs(), Ordering::Relaxed);
        module.process()?;
        Ok(module)
    }

    fn process(&self) -> Result<Arc<Process>, Error> {
        let mut process = self.process.lock();
        match process.as_ref().filter(|process| process.is_running()) {
            Some(running) => Ok(Arc::clone(running)),
            None => Ok(Arc::clone(process.insert(Process::start(&self.file()?, &self.patience)?))),
        }
    }

    fn add_path(&self, path: &Path) {
        let mut paths = self.paths.lock();
        if paths.iter().all(|known| known != path) {
            paths.push(path.to_owned());
        }
    }

    /// Returns the file to which the first of its paths that still exists leads now.
    fn file(&self) -> Result<PathBuf, Error> {
        let paths = self.paths.lock();
        file_of(
            paths
                .iter()
                .find(|path| path.exists())
                .or(paths.first())
                .map_or(Path::new(""), PathBuf::as_path),
        )
    }

    /// Enters the module. The returned epoch does not change while the guard is held.
    pub(crate) fn enter(&self) -> RecursiveRwLockReadGuard<'_, u64> {
        self.epoch.read()
    }

    /// Starts another process, unless another thread has done so since the epoch `seen`.
    /// Waits for the calls inside the module, but fails if one of them hangs.
    pub(crate) fn restart(&self, seen: u64) -> Result<(), Pkcs11Error> {
        let Some(mut epoch) = self.epoch.try_write_for(INSIDE_MAX) else {
            return Err(Pkcs11Error::Failed("another call is inside the module".to_owned()));
        };
        if *epoch != seen {
            return Ok(());
        }
        *epoch += 1;
        self.process.lock().as_ref().inspect(|process| process.stop());
        self.process().map(drop).map_err(|error| Pkcs11Error::Failed(error.to_string()))
    }

    /// Returns all initialized tokens, except those that are being removed right now.
    pub(crate) fn tokens(&self) -> Result<Vec<(Slot, TokenInfo)>, Error> {
        let process = self.process()?;
        let tokens: Vec<(u64, TokenInfo)> = process.call(&Request::Tokens)?.value()?;
        let in_slot = |(id, info)| (Slot { process: Arc::clone(&process), id }, info);
        Ok(tokens.into_iter().map(in_slot).collect())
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
    pub(crate) fn has_stores(&self) -> bool {
        let claims = self.claims.lock();
        claims.values().filter_map(Weak::upgrade).any(|user| *user == TokenUser::Store)
    }

    pub(crate) fn use_for_root(&self) -> RootUse {
        RootUse { _count: Arc::clone(&self.roots) }
    }

    /// Returns whether a root uses this module. A restart would end its sessions.
    pub(crate) fn has_roots(&self) -> bool {
        Arc::strong_count(&self.roots) > 1
    }

    /// Calls `work` with the PIN guard of a token.
    pub(crate) fn with_pins<T>(
        &self,
        info: &TokenInfo,
        work: impl FnOnce(&mut PinGuard) -> T,
    ) -> T {
        let guard = Arc::clone(self.pins.lock().entry(token_id(info)).or_default());
        work(&mut guard.lock())
    }
}
