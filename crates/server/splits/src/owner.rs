//! What a node does for its own roots.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_env::Entropy;
use keyward_env::sabotage::{Bug, on};
use keyward_hsm::{PeersRoot, RootId, RootProvider};
use serde::{Deserialize, Serialize};

use crate::book::Mask;
use crate::holder::ROOTS_MAX;
use crate::{Pad, Peer, Release, SplitError, SplitId, Splits};

/// Both halves of a split, with which a running node lends its roots to a command on its machine.
#[derive(Serialize, Deserialize)]
pub struct Loan(Mask, Pad);

impl Loan {
    /// Returns the roots.
    ///
    /// # Errors
    /// The halves do not match, or memory cannot be locked.
    pub fn open(
        &self,
        entropy: &Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Vec<Arc<PeersRoot>>, SplitError> {
        self.0.open(&self.1, entropy, allow_unlocked)
    }
}

impl Mask {
    pub(crate) fn open(
        &self,
        pad: &Pad,
        entropy: &Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Vec<Arc<PeersRoot>>, SplitError> {
        if self.halves.len() != pad.halves.len() {
            return Err(SplitError::WrongPad);
        }
        let open = |((id, masked), pad): (&(RootId, _), _)| {
            let root = PeersRoot::combine((masked, pad), Arc::clone(entropy), allow_unlocked);
            let root = root.map_err(|error| SplitError::Failed(error.to_string()))?;
            (root.identity() == id).then(|| Arc::new(root)).ok_or(SplitError::WrongPad)
        };
        self.halves.iter().zip(&pad.halves).map(open).collect()
    }
}

impl Splits {
    /// Makes a split of all open roots.
    pub(crate) fn split(&self) -> Result<(Mask, Pad), SplitError> {
        if self.roots.is_empty() {
            return Err(SplitError::Locked);
        }
        let (id, key) = (self.random(), self.random());
        let mut mask = Mask { id, key, halves: Vec::new(), is_confirmed: false };
        let mut pad = Pad { id, key, halves: Vec::with_capacity(ROOTS_MAX) };
        for root in &self.roots {
            let (masked, half) = root.split();
            mask.halves.push((root.identity().clone(), masked));
            pad.halves.push(*half);
        }
        Ok((mask, pad))
    }

    /// Returns whether a mask is for exactly the open roots.
    pub(crate) fn covers(&self, mask: &Mask) -> bool {
        mask.halves.iter().map(|it| &it.0).eq(self.roots.iter().map(|it| it.identity()))
    }

    /// Returns whether this node has a root that it has not opened.
    #[must_use]
    pub fn is_locked(&self) -> bool {
        self.roots.is_empty() && self.book.masks().next().is_some()
    }

    /// Generates a root. It is only in memory until a holder has a pad for it.
    ///
    /// # Errors
    /// This node is locked or has two roots, or memory cannot be locked.
    pub fn add_root(&mut self) -> Result<Arc<PeersRoot>, SplitError> {
        if self.is_locked() {
            return Err(SplitError::Locked);
        }
        if self.roots.len() >= ROOTS_MAX {
            let why = format!("this node has {ROOTS_MAX} roots of the kind peers: remove one");
            return Err(SplitError::Failed(why));
        }
        let root = PeersRoot::generate(Arc::clone(&self.entropy), self.allow_unlocked);
        let root = Arc::new(root.map_err(|error| SplitError::Failed(error.to_string()))?);
        self.roots.push(Arc::clone(&root));
        self.joining_pads.clear();
        Ok(root)
    }

    /// Gives up all roots but these. Each holder's mask loses the others at its next refresh, and a mask that
    /// has only others goes at once.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep_roots(&mut self, kept: &[RootId]) -> Result<(), SplitError> {
        self.change(|book| {
            let is_of_use = |mask: &Mask| mask.halves.iter().any(|it| kept.contains(&it.0));
            book.pairs.iter_mut().for_each(|pair| pair.masks.retain(is_of_use));
            book.recovery.take_if(|it| !is_of_use(&it.mask));
            book.first_recovery_keys.retain(|root, _| kept.contains(root));
            Ok(())
        })?;
        self.roots.retain(|root| kept.contains(root.identity()));
        Ok(())
    }

    /// Erases the masks that lack an open root, such as those for a removed node. Call it before a new root is
    /// recorded: a node that was unlocked without that root would lose it at its next refresh.
    ///
    /// # Errors
    /// The disk fails.
    pub fn erase_partial_masks(&mut self) -> Result<(), SplitError> {
        let roots = self.roots.clone();
        let is_whole = |mask: &Mask| {
            roots.iter().all(|root| mask.halves.iter().any(|it| it.0 == *root.identity()))
        };
        self.change(|book| {
            book.pairs.iter_mut().for_each(|pair| pair.masks.retain(is_whole));
            book.recovery.take_if(|it| !is_whole(&it.mask));
            Ok(())
        })
    }

    /// Stores a new mask beside the one for the pad that the holder has, and returns the new pad.
    ///
    /// # Errors
    /// This node is locked, the holder was removed, or the disk fails.
    pub fn offer(&mut self, holder: &Peer, held: Option<SplitId>) -> Result<Pad, SplitError> {
        let (mask, pad) = self.split()?;
        self.change(|book| {
            let masks = &mut book.pair(holder)?.masks;
            masks.retain(|it| Some(it.id) == held && !on(Bug::MaskErasedEarly));
            masks.push(mask);
            Ok(pad)
        })
    }

    /// Notes that a holder has stored this pad, and erases the former mask.
    ///
    /// # Errors
    /// The holder was removed, or the disk fails.
    pub fn confirm(&mut self, holder: &Peer, id: &SplitId) -> Result<(), SplitError> {
        self.change(|book| {
            let masks = &mut book.pair(holder)?.masks;
            masks.retain(|it| it.id == *id);
            masks.first_mut().map(|it| it.is_confirmed = true).ok_or(SplitError::Outdated)
        })
    }

    /// Returns the pads that go with an invitation, by address. The member that takes the call stores its own.
    ///
    /// # Errors
    /// This node is locked, or the disk fails.
    pub fn offer_for_joining(
        &mut self,
        members: &[String],
    ) -> Result<BTreeMap<String, Pad>, SplitError> {
        // An earlier attempt may have reached a member, so its pad stays.
        for address in members {
            if !self.joining_pads.contains_key(address) {
                let pad =
                    self.offer(&Peer { node: None, address: address.clone() }, self.unlocked_by)?;
                self.joining_pads.insert(address.clone(), pad);
            }
        }
        Ok(self.joining_pads.clone())
    }

    /// Opens this node's roots with a pad.
    ///
    /// # Errors
    /// The pad is for no mask of this node, or does not match it.
    pub fn unlock(&mut self, pad: &Pad, now_ms: i64) -> Result<(), SplitError> {
        let mask = self.book.masks().find(|it| it.id == pad.id).ok_or(SplitError::Outdated)?;
        let roots = mask.open(pad, &self.entropy, self.allow_unlocked)?;
        if !self.is_locked() {
            return Ok(());
        }
        if self.book.recovery.as_ref().is_some_and(|it| it.mask.id == pad.id) {
            self.change(|book| {
                book.note(Release::ByRecoveryKey, now_ms);
                Ok(())
            })?;
        }
        (self.roots, self.unlocked_by) = (roots, Some(pad.id));
        Ok(())
    }

    /// Records that a command on this machine gets the roots, and then returns them.
    ///
    /// # Errors
    /// This node is locked, or the disk fails.
    pub fn lend(&mut self, now_ms: i64) -> Result<Loan, SplitError> {
        let (mask, pad) = self.split()?;
        self.change(|book| {
            book.note(Release::ToCommand, now_ms);
            Ok(Loan(mask, pad))
        })
    }
}
