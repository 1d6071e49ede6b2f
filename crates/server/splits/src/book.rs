//! What a node's disk stores of splits. All of it is encoded by position.

use std::collections::BTreeMap;
use std::fmt;

use keyward_hsm::{Half, RootId};
use keyward_model::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use crate::SplitError;

/// The most bytes that a disk must store.
pub const BOOK_BYTES_MAX: usize = 60 * 1024;

/// The random name of a split. Only its owner and its holder know it.
pub type SplitId = [u8; 16];
/// The key with which the owner and the holder of a split recognize each other.
pub type ProofKey = [u8; 32];

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// Its id. Nodes that found a Region, or that join one, know only addresses.
    pub node: Option<NodeId>,
    /// The only address to which its pad is released.
    pub address: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "node {node} at {}", self.address),
            None => f.write_str(&self.address),
        }
    }
}

/// The holder's half of a split. It is wiped when dropped.
#[derive(Clone, Serialize, Deserialize)]
pub struct Pad {
    /// The split.
    pub id: SplitId,
    /// Its key for proofs.
    pub key: ProofKey,
    /// One for each of the owner's roots. It has two while it replaces one.
    pub(crate) halves: Vec<Half>,
}

impl Drop for Pad {
    fn drop(&mut self) {
        self.halves.zeroize();
    }
}

impl fmt::Debug for Pad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pad")
    }
}

/// The owner's half of a split.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Mask {
    pub(crate) id: SplitId,
    pub(crate) key: ProofKey,
    pub(crate) halves: Vec<(RootId, Half)>,
    /// Whether the holder has said that it has the pad.
    pub(crate) is_confirmed: bool,
}

/// What a node shares with one other.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Pair {
    pub(crate) peer: Peer,
    /// The masks for which the peer may have a pad. There are two during a refresh.
    pub(crate) masks: Vec<Mask>,
    /// The pad for the peer's root.
    pub(crate) pad: Option<Pad>,
    /// Whether that pad came with the use of an invitation.
    pub(crate) is_joining: bool,
    /// Whether that pad was released. An owner that starts replaces it at once.
    pub(crate) is_released: bool,
}

/// The split whose holder is the recovery key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Recovery {
    pub(crate) public_key: Vec<u8>,
    pub(crate) mask: Mask,
    pub(crate) sealed_pad: Vec<u8>,
}

/// Releases that the audit trail lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Release {
    /// This node has sent a pad to that peer.
    To(Peer),
    /// This node has lent its root to a command on its machine.
    ToCommand,
    /// The recovery key has unlocked this node.
    ByRecoveryKey,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Book {
    pub(crate) pairs: Vec<Pair>,
    pub(crate) recovery: Option<Recovery>,
    /// The first recovery key to which each root was sealed. A copy of the disk from then opens with it.
    pub(crate) first_recovery_keys: BTreeMap<RootId, Vec<u8>>,
    /// The latest removed nodes, and whether their last pads were released.
    pub(crate) erased: Vec<(NodeId, bool)>,
    /// Each with its count, and the time of the last one in milliseconds.
    pub(crate) unrecorded: Vec<(Release, u32, i64)>,
}

impl Book {
    pub(crate) fn masks(&self) -> impl Iterator<Item = &Mask> {
        self.pairs.iter().flat_map(|it| &it.masks).chain(self.recovery.iter().map(|it| &it.mask))
    }

    pub(crate) fn note(&mut self, release: Release, now_ms: i64) {
        match self.unrecorded.iter_mut().find(|it| it.0 == release) {
            Some((_, count, last)) => (*count, *last) = (count.saturating_add(1), now_ms),
            None => self.unrecorded.push((release, 1, now_ms)),
        }
    }
}

/// Encodes a value into memory that is wiped, and that never grows.
///
/// # Errors
/// The value exceeds [`BOOK_BYTES_MAX`].
pub fn encode(value: &impl Serialize) -> Result<Zeroizing<Vec<u8>>, SplitError> {
    let encoded = [2048, 8192, BOOK_BYTES_MAX].into_iter().find_map(|room| {
        let mut bytes = Zeroizing::new(vec![0; room]);
        let length = postcard::to_slice(value, &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    });
    encoded.ok_or(SplitError::Full)
}

/// Decodes what [`encode`] has returned.
///
/// # Errors
/// The bytes are something else.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SplitError> {
    postcard::from_bytes(bytes).map_err(|_| SplitError::Format)
}
