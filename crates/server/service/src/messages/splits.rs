//! Messages about the splits of roots. No node records or replicates them.

use keyward_model::NodeId;
use keyward_splits::{Inquiry, Peer, Refresh};
use serde::{Deserialize, Serialize};

/// A request of one member to another. Serialized by position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SplitRequest {
    /// A step of a refresh of the sender's split.
    Refresh(Refresh),
    /// Asks how the receiver stands with a node that is about to be removed.
    Examine(NodeId),
    /// Erases the splits with a node that has left.
    Erase(Peer),
    /// Releases a node's pad to a new address. The sender has authorized the operator.
    Unlock(NodeId, String),
}

/// The response to a [`SplitRequest`]. Serialized by position.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SplitResponse {
    pub(crate) inquiry: Option<Inquiry>,
    /// Whether the receiver has released that node's pad, and the node has not replaced it since.
    pub(crate) has_released: bool,
    /// Whether only that node can unlock the receiver.
    pub(crate) needs_it: bool,
}
