//! The recovery key as one more holder. Its pad lies beside the mask, sealed for it.

use std::sync::Arc;

use keyward_hsm::{PeersRoot, RecoverySecret, RootProvider, open_pad, seal_pad};

use crate::book::Recovery;
use crate::{Pad, SplitError, Splits, decode, encode};

/// Opens the pad that a node has sealed for a recovery key. `None` if it is for another key.
#[must_use]
pub fn open_recovery_pad(key: &RecoverySecret, sealed_pad: &[u8]) -> Option<Pad> {
    decode(&open_pad(key, sealed_pad).ok()?).ok()
}

impl Splits {
    /// Makes sure that this recovery key opens all open roots, and that no other one does.
    ///
    /// # Errors
    /// This node is locked, or the disk fails.
    pub fn seal_for_recovery(&mut self, public_key: &[u8]) -> Result<(), SplitError> {
        let known = self.book.recovery.as_ref();
        if known.is_some_and(|it| it.public_key == public_key && self.covers(&it.mask)) {
            return Ok(());
        }
        let ((mask, pad), public_key) = (self.split()?, public_key.to_vec());
        let sealed_pad = seal_pad(&*self.entropy, &public_key, &encode(&pad)?)
            .map_err(|error| SplitError::Failed(error.to_string()))?;
        let roots = Vec::from_iter(self.roots.iter().map(|it| it.identity().clone()));
        self.change(|book| {
            for root in roots {
                book.first_recovery_keys.entry(root).or_insert_with(|| public_key.clone());
            }
            book.recovery = Some(Recovery { public_key, mask, sealed_pad });
            Ok(())
        })
    }

    /// Returns the roots of a disk, if this recovery key opens them. Changes nothing.
    #[must_use]
    pub fn open_with_recovery_key(&self, key: &RecoverySecret) -> Option<Vec<Arc<PeersRoot>>> {
        let recovery = self.book.recovery.as_ref()?;
        let pad = open_recovery_pad(key, &recovery.sealed_pad)?;
        recovery.mask.open(&pad, &self.entropy, self.allow_unlocked).ok()
    }
}
