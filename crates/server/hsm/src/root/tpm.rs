//! A root key that only one TPM can put together.

use std::path::Path;
use std::sync::Arc;

use keyward_env::Entropy;

use super::core::{RootCore, root_arena, root_id, wrap_with_core};
use super::split_file::{RootBinding, SplitFile};
use super::{RootFuture, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;
use crate::provider::AES_256_KEY_BYTES;
use crate::secret_vec::SecretVec;

/// A device that seals a small secret, so that only the same device can unseal it.
pub trait Sealer: Send + Sync + 'static {
    /// Seals a secret. The result is all that [`Sealer::unseal`] needs.
    fn seal(&self, secret: SecretVec) -> RootFuture<'_, RootBinding>;

    /// Returns the secret that was sealed.
    fn unseal<'a>(&'a self, binding: &'a RootBinding) -> RootFuture<'a, SecretVec>;

    /// Like [`Sealer::unseal`], but a slow device may answer a cheaper question, and return nothing.
    fn probe<'a>(&'a self, binding: &'a RootBinding) -> RootFuture<'a, Option<SecretVec>>;

    /// See [`RootProvider::warning`].
    fn warning(&self) -> String;
}

/// A root key that is the XOR of two random keys (SP 800-133, section 6.3). One is in the root's
/// file, and the TPM seals the other. So the root key itself never leaves this crate.
pub struct TpmRoot {
    file: SplitFile,
    tpm: Box<dyn Sealer>,
    core: RootCore,
}

impl TpmRoot {
    /// Generates a root key, and writes its file once the TPM has shown that it can unseal.
    /// `allow_unlocked` is as in [`crate::ArenaConfig`].
    ///
    /// # Errors
    /// [`RootError::Exists`], and the errors of `tpm`. No file is left behind.
    pub async fn create(
        path: &Path,
        tpm: Box<dyn Sealer>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let secret = arena.random(&*entropy, AES_256_KEY_BYTES)?;
        let mut part = SecretVec::zeroed(AES_256_KEY_BYTES);
        entropy.fill(part.expose_mut());
        let id = root_id(RootKind::Tpm, &combine(&secret, &part, &arena)?)?;
        let binding = tpm.seal(part).await?;
        let file = SplitFile { path: path.to_owned(), id, secret, binding };
        let root = Self::unseal(file, tpm, arena, entropy).await?;
        root.file.write()?;
        Ok(root)
    }

    /// Opens a root that [`TpmRoot::create`] made.
    ///
    /// # Errors
    /// [`RootError::Missing`] and [`RootError::Params`] for the file, and the errors of `tpm`.
    pub async fn open(
        path: &Path,
        tpm: Box<dyn Sealer>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        Self::unseal(SplitFile::read(path, RootKind::Tpm, &arena)?, tpm, arena, entropy).await
    }

    async fn unseal(
        file: SplitFile,
        tpm: Box<dyn Sealer>,
        arena: Arc<Arena>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, RootError> {
        let root_key = combine(&file.secret, &tpm.unseal(&file.binding).await?, &arena)?;
        let core = RootCore::new(RootKind::Tpm, &root_key, arena, entropy)?;
        file.check_id(core.id())?;
        Ok(Self { file, tpm, core })
    }
}

fn combine(secret: &Secret, part: &SecretVec, arena: &Arc<Arena>) -> Result<Secret, RootError> {
    let mut key = arena.copy_in(part.expose())?;
    key.expose_mut().iter_mut().zip(secret.expose()).for_each(|(byte, other)| *byte ^= other);
    Ok(key)
}

impl RootProvider for TpmRoot {
    wrap_with_core!();

    fn kind(&self) -> RootKind {
        RootKind::Tpm
    }

    fn warning(&self) -> String {
        self.tpm.warning()
    }

    /// Does what the next start will do: reads the file, and lets the TPM unseal.
    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move {
            let (file, arena) = (&self.file, self.core.arena());
            file.check_unchanged(RootKind::Tpm, arena)?;
            let Some(part) = self.tpm.probe(&file.binding).await? else { return Ok(()) };
            let root_key = combine(&file.secret, &part, arena)?;
            file.check_id(&root_id(RootKind::Tpm, &root_key)?)
        })
    }
}
