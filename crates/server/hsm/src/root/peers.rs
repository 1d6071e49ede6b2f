//! A root whose key is never on a disk whole (`docs/decisions/0043-peers-root.md`).

use std::sync::Arc;

use keyward_env::Entropy;
use zeroize::Zeroizing;

use super::core::{RootCore, root_arena, wrap_with_core};
use super::{RootFuture, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;

/// One half of a root key. Alone, it is random.
pub type Half = [u8; 32];

/// A random root key in locked memory. It leaves only in two halves, for two different disks.
pub struct PeersRoot {
    key: Secret,
    entropy: Arc<dyn Entropy>,
    core: RootCore,
}

impl PeersRoot {
    /// Generates a root key.
    ///
    /// # Errors
    /// [`RootError::Arena`] if memory for it cannot be locked and `allow_unlocked` is off.
    pub fn generate(entropy: Arc<dyn Entropy>, allow_unlocked: bool) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        Self::from_key(arena.random(&*entropy, size_of::<Half>())?, arena, entropy)
    }

    /// Returns the root of two halves. Only its id shows whether they belong together.
    ///
    /// # Errors
    /// As [`Self::generate`].
    pub fn combine(
        (masked, pad): (&Half, &Half),
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let mut key = arena.copy_in(masked)?;
        key.expose_mut().iter_mut().zip(pad).for_each(|(byte, pad)| *byte ^= pad);
        Self::from_key(key, arena, entropy)
    }

    fn from_key(
        key: Secret,
        arena: Arc<Arena>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, RootError> {
        let core = RootCore::new(RootKind::Peers, &key, arena, Arc::clone(&entropy))?;
        Ok(Self { key, entropy, core })
    }

    /// Draws a random pad. Returns the XOR of the key and the pad, and the pad.
    #[must_use]
    pub fn split(&self) -> (Half, Zeroizing<Half>) {
        let mut pad = Zeroizing::new(Half::default());
        self.entropy.fill(&mut *pad);
        (std::array::from_fn(|at| self.key.expose()[at] ^ pad[at]), pad)
    }
}

impl RootProvider for PeersRoot {
    wrap_with_core!();

    fn kind(&self) -> RootKind {
        RootKind::Peers
    }

    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move { self.core.self_test() })
    }
}
