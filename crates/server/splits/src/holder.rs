//! What a node does for the roots of others.

use keyward_env::sabotage::{Bug, on};
use serde::{Deserialize, Serialize};

use crate::{Pad, Peer, Release, SplitError, SplitId, Splits};

/// The most roots of the kind `peers` that one node has.
pub(crate) const ROOTS_MAX: usize = 2;

/// Allows one new pad. So a pad that arrives late cannot replace a newer one.
pub type Ticket = [u8; 16];

/// A holder's answer to the first step of a refresh.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The split whose pad it has.
    pub held: Option<SplitId>,
    /// What the next pad must come with.
    pub ticket: Ticket,
}

/// What an owner asks of a holder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Refresh {
    /// Asks which pad the holder has.
    Inquire,
    /// Gives it a new one.
    Hold(Ticket, Pad),
}

impl Splits {
    /// Takes a step of an owner's refresh. Only an inquiry has an answer.
    ///
    /// # Errors
    /// The owner was removed, its ticket is not its last one, or the disk fails.
    pub fn answer(&mut self, owner: &Peer, step: Refresh) -> Result<Option<Inquiry>, SplitError> {
        match step {
            Refresh::Inquire => self.inquire(owner).map(Some),
            Refresh::Hold(ticket, pad) => self.hold(owner, &ticket, pad).map(|()| None),
        }
    }

    /// Tells an owner which pad this node has. No earlier offer of that owner can change that any more.
    fn inquire(&mut self, owner: &Peer) -> Result<Inquiry, SplitError> {
        let held = self.change(|book| Ok(book.pair(owner)?.pad.as_ref().map(|pad| pad.id)))?;
        let ticket = self.random();
        self.tickets.retain(|it, _| it.node != owner.node || it.node.is_none());
        self.tickets.retain(|it, _| it.node.is_some() || it.address != owner.address);
        self.tickets.insert(owner.clone(), ticket);
        Ok(Inquiry { held, ticket })
    }

    /// Stores an owner's new pad in the place of its former one.
    fn hold(&mut self, owner: &Peer, ticket: &Ticket, pad: Pad) -> Result<(), SplitError> {
        if self.tickets.get(owner) != Some(ticket) && !on(Bug::LatePadIsHeld) {
            return Err(SplitError::Outdated);
        }
        self.tickets.remove(owner);
        self.store(owner, pad, false)
    }

    /// Stores the first pad of a machine that uses an invitation.
    ///
    /// # Errors
    /// That node is past its first pad, or the disk fails.
    pub fn hold_for_joining(&mut self, owner: &Peer, pad: Pad) -> Result<(), SplitError> {
        let known = self.book.pairs.iter().find(|it| it.peer.node == owner.node);
        if known.is_some_and(|it| !it.is_joining) || self.tickets.contains_key(owner) {
            return Err(SplitError::Outdated);
        }
        self.store(owner, pad, true)
    }

    fn store(&mut self, owner: &Peer, pad: Pad, is_joining: bool) -> Result<(), SplitError> {
        if !(1..=ROOTS_MAX).contains(&pad.halves.len()) {
            return Err(SplitError::Format);
        }
        self.change(|book| {
            let pair = book.pair(owner)?;
            pair.peer.address.clone_from(&owner.address);
            (pair.pad, pair.is_joining, pair.is_released) = (Some(pad), is_joining, false);
            Ok(())
        })
    }

    /// Records the release of a pad, and then returns it. The caller has connected to `address` itself, and
    /// the other end has proved that it knows the split's key.
    ///
    /// # Errors
    /// The pad was erased or replaced meanwhile, or the disk fails.
    pub fn release(&mut self, id: &SplitId, address: &str, now_ms: i64) -> Result<Pad, SplitError> {
        self.change(|book| {
            let has_it = |pad: &Option<Pad>| pad.as_ref().is_some_and(|pad| pad.id == *id);
            let pair = book.pairs.iter_mut().find(|it| has_it(&it.pad));
            let pair = pair.ok_or(SplitError::Outdated)?;
            pair.is_released = true;
            let (node, pad) = (pair.peer.node, pair.pad.clone());
            book.note(Release::To(Peer { node, address: address.to_owned() }), now_ms);
            pad.ok_or(SplitError::Outdated)
        })
    }
}
