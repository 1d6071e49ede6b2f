//! Messages about the roots of a node.

use keyward_hsm::RootId;
use keyward_model::PrincipalArn;
use keyward_state::codec;
use serde::{Deserialize, Serialize};

/// A share of a split root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootShare {
    /// The only principal that can take the share.
    pub keeper: PrincipalArn,
    /// The state of the share.
    pub state: ShareState,
}

/// The state of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareState {
    /// The share is in the node's memory, and its keeper has not taken it yet.
    Waiting,
    /// The keeper has taken the share.
    Taken,
    /// The share is lost, because the node restarted before the keeper took it.
    Lost,
}

impl ShareState {
    /// Returns the name of the state, for display.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "not taken",
            Self::Taken => "taken",
            Self::Lost => "lost",
        }
    }
}

/// An operator's command about the roots of one node. Serialized by position.
#[derive(Clone, Serialize, Deserialize)]
pub enum RootCommand {
    /// Lists the roots.
    List,
    /// Adds a root.
    Add {
        /// The root's specification, as in the node's configuration.
        spec: String,
    },
    /// Removes a root.
    Remove {
        /// The root.
        root: RootId,
    },
    /// Submits a share of a split root.
    SubmitShare {
        /// The root.
        root: RootId,
        /// The text of the share.
        share: String,
    },
    /// No longer sent. It keeps the positions of the later variants.
    NextShare {
        /// The root.
        root: RootId,
    },
    /// Creates a split root.
    AddInShares {
        /// The root's specification, as in the node's configuration.
        spec: String,
        /// The keeper of each share.
        keepers: Vec<PrincipalArn>,
    },
    /// Takes the keeper's own share. The sender has authenticated the keeper.
    TakeShare {
        /// The root.
        root: RootId,
        /// The keeper.
        keeper: PrincipalArn,
    },
    /// Lists the shares of all split roots, with their keepers.
    ListShares,
}

impl std::fmt::Debug for RootCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RootCommand")
    }
}

/// The result of a [`RootCommand`]. Serialized by position.
#[derive(Serialize, Deserialize)]
pub enum RootResponse {
    /// The roots of the node.
    Roots(Vec<RootInfo>),
    /// The id of the added root.
    Added(RootId),
    /// The command succeeded.
    Done,
    /// The number of submitted and of required shares.
    Progress(u8, u8),
    /// A share: its number, its text, and the number of shares that keepers have not taken yet.
    Share(u8, String, u8),
    /// The shares of each split root.
    Shares(Vec<(RootId, Vec<RootShare>)>),
}

impl std::fmt::Debug for RootResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RootResponse")
    }
}

/// A root of a node, for operators.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RootInfo {
    pub id: RootId,
    pub location: String,
    /// `healthy`, `failing`, `unknown`, or `absent` if the root could not be opened.
    pub health: String,
    /// Why the root fails. Empty if it does not.
    pub reason: String,
    /// Whether the root is registered in the replicated state.
    pub registered: bool,
    /// The number of domain keys that are sealed to the root.
    pub copies: u64,
    /// The number of all domain keys.
    pub domain_keys: u64,
    /// The Regions without which the root does not open, as in the header `keyward-needs`.
    #[serde(with = "codec::Since::<9>")]
    pub needs: Vec<String>,
}

impl RootInfo {
    /// Returns whether the root has failed its last probe, or could not be opened.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        matches!(self.health.as_str(), "failing" | "absent")
    }
}
