//! Root providers: the top of the key hierarchy. A root key never leaves its provider.

mod core;
mod file;
mod memory;
mod params;
mod passphrase;
mod peers;
mod remote;
mod shamir;
mod shares;
mod split_file;
mod tpm;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

pub use keyward_sealed::RootId;
use serde::{Deserialize, Serialize};

pub use self::core::root_arena;
pub use self::file::FileRoot;
pub use self::memory::MemoryRoot;
pub use self::params::ArgonParams;
pub use self::passphrase::{PASSPHRASE_BYTES_MIN, PassphraseRoot};
pub use self::peers::{Half, PeersRoot};
pub use self::remote::{RemoteCall, RemoteKey, RemoteRoot};
pub use self::shamir::{ShamirRoot, ShareProgress};
pub use self::shares::SHARE_CHARS;
pub use self::shares::{SHARES_MAX, Share, ShareText, Shares, Sharing};
pub use self::split_file::RootBinding;
pub use self::tpm::{Sealer, TpmRoot};
use crate::arena::{Arena, Secret};
use crate::error::RootError;

/// The return type of a root provider's methods: a boxed future, so that the trait is
/// dyn-compatible.
pub type RootFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, RootError>> + Send + 'a>>;

/// A root key that wraps and unwraps domain keys. The methods are asynchronous, since the key may
/// be in a hardware module or a network service. They are called at start-up, at each rotation of a
/// domain key, and for health probes, but never on the data plane.
pub trait RootProvider: Send + Sync + 'static {
    /// Wraps a secret. Unwrapping requires the same `aad`.
    ///
    /// # Errors
    /// [`RootError`] if the provider is unavailable or fails.
    fn wrap<'a>(&'a self, plaintext: &'a Secret, aad: &'a [u8]) -> RootFuture<'a, Vec<u8>>;

    /// Unwraps a value that [`RootProvider::wrap`] returned into a slot of `arena`.
    ///
    /// # Errors
    /// [`RootError::UnwrapFailed`] if the value was altered, or wrapped by another root or for
    /// another `aad`.
    fn unwrap<'a>(
        &'a self,
        sealed: &'a [u8],
        aad: &'a [u8],
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, Secret>;

    /// Returns the root's id. It changes only if the root key changes.
    fn identity(&self) -> &RootId;

    /// Returns the kind of the provider.
    fn kind(&self) -> RootKind;

    /// Says why the root protects less than its options suggest. Usually empty.
    fn warning(&self) -> String {
        String::new()
    }

    /// Checks that the provider works now and, as far as it can tell, would also work after a
    /// restart.
    ///
    /// [`FileRoot`] and [`PassphraseRoot`] read a small file on the polling thread. This takes tens
    /// of microseconds from a local disk's page cache, and may hang on a network file system. So
    /// call this only for health probes, never on the data plane.
    ///
    /// # Errors
    /// [`RootError`] that describes the problem.
    fn health(&self) -> RootFuture<'_, ()>;
}

/// The kinds of root provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RootKind {
    /// [`FileRoot`].
    File,
    /// [`PassphraseRoot`].
    Passphrase,
    /// [`MemoryRoot`].
    Memory,
    /// [`ShamirRoot`].
    Shamir,
    /// A key in a PKCS#11 token.
    Pkcs11,
    /// [`TpmRoot`].
    Tpm,
    /// [`RemoteRoot`].
    AwsKms,
    /// [`PeersRoot`].
    Peers,
}

impl RootKind {
    /// Returns the name that root ids begin with.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Passphrase => "passphrase",
            Self::Memory => "memory",
            Self::Shamir => "shamir",
            Self::Pkcs11 => "pkcs11",
            Self::Tpm => "tpm",
            Self::AwsKms => "awskms",
            Self::Peers => "peers",
        }
    }

    /// Returns whether a root is of this kind.
    #[must_use]
    pub fn is_of(self, root: &RootId) -> bool {
        root.as_str().split_once(':').is_some_and(|(name, _)| name == self.name())
    }
}

impl fmt::Display for RootKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
