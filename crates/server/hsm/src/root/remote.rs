//! A root that needs a key in another key service.

use std::path::Path;
use std::sync::Arc;

use keyward_env::Entropy;

use super::core::{RootCore, root_arena};
use super::split_file::{RootBinding, SplitFile};
use super::{RootFuture, RootId, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::provider::AES_256_KEY_BYTES;

/// Which key of the other service a call uses, and what it authenticates.
#[derive(Clone, Copy)]
pub struct RemoteCall<'a> {
    /// What [`RemoteKey::bind`] returned when the root was created.
    pub binding: &'a RootBinding,
    /// The root.
    pub root: &'a RootId,
    /// The additional authenticated data.
    pub aad: &'a [u8],
}

/// A key in another service. It only gets bytes that are encrypted already.
pub trait RemoteKey: Send + Sync + 'static {
    /// Finds the key of a new root, and returns a name for it that cannot move to another key.
    fn bind<'a>(&'a self, root: &'a RootId) -> RootFuture<'a, RootBinding>;

    /// Encrypts with the key.
    fn encrypt<'a>(&'a self, call: RemoteCall<'a>, inner: &'a [u8]) -> RootFuture<'a, Vec<u8>>;

    /// Decrypts with the key. Fails with [`RootError::UnwrapFailed`] if `outer` is not from
    /// [`RemoteKey::encrypt`] with the same `call`.
    fn decrypt<'a>(&'a self, call: RemoteCall<'a>, outer: &'a [u8]) -> RootFuture<'a, Vec<u8>>;
}

/// A root that wraps twice: with a random key in its file, and then with the other service's key.
/// So that service sees no domain key, and none of its responses can become a wrong one.
pub struct RemoteRoot {
    file: SplitFile,
    key: Arc<dyn RemoteKey>,
    core: RootCore,
}

impl RemoteRoot {
    /// Generates the local key, and writes its file once the service has encrypted and decrypted.
    /// `allow_unlocked` is as in [`crate::ArenaConfig`].
    ///
    /// # Errors
    /// [`RootError::Exists`], and the errors of `key`. No file is left behind.
    pub async fn create(
        path: &Path,
        key: Arc<dyn RemoteKey>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let secret = arena.random(&*entropy, AES_256_KEY_BYTES)?;
        let core = RootCore::new(RootKind::AwsKms, &secret, arena, Arc::clone(&entropy))?;
        let (id, binding) = (core.id().clone(), key.bind(core.id()).await?);
        let root = Self { file: SplitFile { path: path.into(), id, secret, binding }, key, core };
        root.round_trip(&*entropy).await?;
        root.file.write()?;
        Ok(root)
    }

    /// Opens a root that [`RemoteRoot::create`] made, if the service encrypts and decrypts for it.
    ///
    /// # Errors
    /// [`RootError::Missing`] and [`RootError::Params`] for the file, and the errors of `key`.
    pub async fn open(
        path: &Path,
        key: Arc<dyn RemoteKey>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let file = SplitFile::read(path, RootKind::AwsKms, &arena)?;
        let core = RootCore::new(RootKind::AwsKms, &file.secret, arena, Arc::clone(&entropy))?;
        file.check_id(core.id())?;
        let root = Self { file, key, core };
        root.round_trip(&*entropy).await?;
        Ok(root)
    }

    async fn round_trip(&self, entropy: &dyn Entropy) -> Result<(), RootError> {
        const AAD: &[u8] = b"keyward root self-test";
        let arena = self.core.arena();
        self.wrap(&arena.random(entropy, AES_256_KEY_BYTES)?, AAD).await.map(drop)
    }

    fn call<'a>(&'a self, aad: &'a [u8]) -> RemoteCall<'a> {
        RemoteCall { binding: &self.file.binding, root: &self.file.id, aad }
    }
}

impl RootProvider for RemoteRoot {
    /// Decrypts the result once, since a ciphertext that does not open would lose a domain key.
    fn wrap<'a>(&'a self, plaintext: &'a Secret, aad: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let inner = self.core.wrap(plaintext, aad)?;
            let outer = self.key.encrypt(self.call(aad), &inner).await?;
            match self.key.decrypt(self.call(aad), &outer).await? == inner {
                true => Ok(outer),
                false => Err(RootError::RoundTripMismatch(self.file.id.clone())),
            }
        })
    }

    fn unwrap<'a>(
        &'a self,
        sealed: &'a [u8],
        aad: &'a [u8],
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, Secret> {
        Box::pin(async move {
            let inner = self.key.decrypt(self.call(aad), sealed).await?;
            self.core.unwrap(&inner, aad, arena)
        })
    }

    fn identity(&self) -> &RootId {
        self.core.id()
    }

    fn kind(&self) -> RootKind {
        RootKind::AwsKms
    }

    /// Checks only the file. Each probe also unwraps, which calls the service.
    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move { self.file.check_unchanged(RootKind::AwsKms, self.core.arena()) })
    }
}
