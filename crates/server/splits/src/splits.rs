//! A node's splits, and the steps that both roles share.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_env::Entropy;
use keyward_env::sabotage::{Bug, on};
use keyward_hsm::PeersRoot;
use keyward_model::NodeId;

use crate::book::{Book, Pair};
use crate::{Pad, Peer, Release, SplitId, Ticket, decode, encode};

/// The most nodes with which one shares splits.
const PAIRS_MAX: usize = 32;
/// How many removed nodes are remembered. Only messages that were under way at the removal need that.
const ERASED_MAX: usize = 64;

/// Where a node keeps its splits.
pub trait Disk: Send + 'static {
    /// Overwrites the former content. Returns once the new one would survive a power cut.
    ///
    /// # Errors
    /// Either content may be on the disk then.
    fn save(&mut self, content: &[u8]) -> Result<(), String>;

    /// Returns whether a node that starts now would read this content, and nothing in it is damaged.
    fn has(&self, content: &[u8]) -> bool;
}

/// Why a step was not taken.
#[derive(Debug, thiserror::Error)]
pub enum SplitError {
    /// The disk or the locked memory has failed.
    #[error("{0}")]
    Failed(String),
    /// The bytes are not those of splits.
    #[error("the splits cannot be decoded")]
    Format,
    /// There is no room for another node.
    #[error("a node shares splits with at most {PAIRS_MAX} others")]
    Full,
    /// The other node was removed.
    #[error("node {0} was removed")]
    Removed(NodeId),
    /// The message is for a split that was replaced, or has never existed.
    #[error("the split is not the current one")]
    Outdated,
    /// The pad gives another key than the root's.
    #[error("the pad does not open the root")]
    WrongPad,
    /// This node has no open root to split.
    #[error("this node is locked")]
    Locked,
}

/// The splits of one node. Each method that changes them blocks until they are on the disk.
pub struct Splits {
    pub(crate) book: Book,
    disk: Box<dyn Disk>,
    /// Whether a write has failed, so that the disk may differ from `book`.
    pub(crate) is_dirty: bool,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) allow_unlocked: bool,
    /// The node's own open roots, the oldest first.
    pub(crate) roots: Vec<Arc<PeersRoot>>,
    /// The split that has unlocked this node.
    pub(crate) unlocked_by: Option<SplitId>,
    /// What this process sends with an invitation.
    pub(crate) joining_pads: BTreeMap<String, Pad>,
    /// The ticket of each owner's last inquiry.
    pub(crate) tickets: BTreeMap<Peer, Ticket>,
}

impl Book {
    /// Returns the pair with a peer, and creates it if there is none.
    pub(crate) fn pair(&mut self, peer: &Peer) -> Result<&mut Pair, SplitError> {
        if let Some((node, _)) = self.erased.iter().find(|it| Some(it.0) == peer.node)
            && !on(Bug::ErasedSplitReturns)
        {
            return Err(SplitError::Removed(*node));
        }
        let at = match self.position(peer) {
            Some(at) => at,
            None if self.pairs.len() >= PAIRS_MAX => return Err(SplitError::Full),
            None => {
                let (peer, masks) = (peer.clone(), Vec::new());
                let pair = Pair { peer, masks, pad: None, is_joining: false, is_released: false };
                self.pairs.push(pair);
                self.pairs.len() - 1
            }
        };
        self.pairs[at].peer.node = peer.node;
        Ok(&mut self.pairs[at])
    }

    /// Finds a peer by its id, or else by the address that it had before it had an id.
    pub(crate) fn position(&self, peer: &Peer) -> Option<usize> {
        let mut peers = self.pairs.iter().map(|it| &it.peer);
        let by_id = peers.clone().position(|it| it.node.is_some() && it.node == peer.node);
        by_id.or_else(|| peers.position(|it| it.node.is_none() && it.address == peer.address))
    }
}

impl Splits {
    /// Returns the splits of a node that starts, with what its disk has.
    ///
    /// # Errors
    /// The content is not that of [`Disk::save`].
    pub fn open(
        content: Option<&[u8]>,
        disk: Box<dyn Disk>,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, SplitError> {
        Ok(Self {
            book: content.map(decode).transpose()?.unwrap_or_default(),
            disk,
            // The last process may have ended before its write was synced.
            is_dirty: content.is_some(),
            entropy,
            allow_unlocked,
            roots: Vec::new(),
            unlocked_by: None,
            joining_pads: BTreeMap::new(),
            tickets: BTreeMap::new(),
        })
    }

    /// Changes the book on the disk, and then in memory. Afterwards both agree, also without a change.
    pub(crate) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut Book) -> Result<T, SplitError>,
    ) -> Result<T, SplitError> {
        let mut book = self.book.clone();
        let result = change(&mut book)?;
        let content = encode(&book)?;
        if self.is_dirty || content != encode(&self.book)? {
            self.is_dirty = true;
            self.disk.save(&content).map_err(SplitError::Failed)?;
        }
        (self.book, self.is_dirty) = (book, false);
        Ok(result)
    }

    /// Writes the splits again if the disk has lost them. Returns whether it had.
    ///
    /// # Errors
    /// The disk fails.
    pub fn repair(&mut self) -> Result<bool, SplitError> {
        // The file of a node that has erased its data must not return.
        let is_used = !self.book.pairs.is_empty() || self.book.recovery.is_some();
        if !is_used {
            return Ok(false);
        }
        let is_lost = !self.disk.has(&encode(&self.book)?);
        self.is_dirty |= is_lost;
        self.change(|_| Ok(is_lost))
    }

    pub(crate) fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.entropy.fill(&mut bytes);
        bytes
    }

    /// Takes over the ids and addresses of all nodes that are members or are joining. Drops the splits
    /// with all others.
    ///
    /// # Errors
    /// The disk fails.
    pub fn follow(&mut self, nodes: &[(NodeId, String)]) -> Result<(), SplitError> {
        self.change(|book| {
            for (node, address) in nodes {
                let peer = Peer { node: Some(*node), address: address.clone() };
                if let Some(at) = book.position(&peer) {
                    book.pairs[at].peer = peer;
                }
            }
            let is_known = |it: &Pair| nodes.iter().any(|(node, _)| it.peer.node == Some(*node));
            // A joining node knows its first holder only by an address, from which that may have moved since.
            let known = book.pairs.iter().filter(|it| is_known(it));
            let has_holder = known.flat_map(|it| &it.masks).any(|it| it.is_confirmed);
            let may_be_first = |it: &Pair| it.peer.node.is_none() && !it.masks.is_empty();
            book.pairs.retain(|it| is_known(it) || !has_holder && may_be_first(it));
            Ok(())
        })
    }

    /// Sets the address of a node.
    ///
    /// # Errors
    /// The disk fails.
    pub fn readdress(&mut self, node: NodeId, address: &str) -> Result<(), SplitError> {
        self.change(|book| {
            let pairs = book.pairs.iter_mut().filter(|it| it.peer.node == Some(node));
            pairs.for_each(|it| address.clone_into(&mut it.peer.address));
            Ok(())
        })
    }

    /// Erases both halves that this node has of its splits with a removed node, for good. Returns whether
    /// that node's last pad was released.
    ///
    /// # Errors
    /// The disk fails.
    pub fn erase(&mut self, removed: &Peer) -> Result<bool, SplitError> {
        self.change(|book| {
            if let Some(known) = book.erased.iter().find(|it| Some(it.0) == removed.node) {
                return Ok(known.1);
            }
            let was_released =
                book.position(removed).is_some_and(|at| book.pairs.remove(at).is_released);
            book.erased.extend(removed.node.map(|node| (node, was_released)));
            book.erased.drain(..book.erased.len().saturating_sub(ERASED_MAX));
            Ok(was_released)
        })
    }

    /// Erases all splits, and forgets this node's own roots.
    ///
    /// # Errors
    /// The disk fails.
    pub fn erase_all(&mut self) -> Result<(), SplitError> {
        self.change(|book| {
            *book = Book { unrecorded: std::mem::take(&mut book.unrecorded), ..Book::default() };
            Ok(())
        })?;
        (self.roots, self.joining_pads) = Default::default();
        Ok(())
    }

    /// Notes that the audit trail has this many more releases of one kind.
    ///
    /// # Errors
    /// The disk fails.
    pub fn recorded(&mut self, release: &Release, count: u32) -> Result<(), SplitError> {
        self.change(|book| {
            let same = book.unrecorded.iter_mut().filter(|it| it.0 == *release);
            same.for_each(|it| it.1 = it.1.saturating_sub(count));
            book.unrecorded.retain(|it| it.1 > 0);
            Ok(())
        })
    }
}
