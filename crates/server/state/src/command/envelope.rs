//! What the log stores with a command.

use keyward_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::Command;
use crate::ids::CommandId;
use crate::records::authors::Author;
use crate::retries::receipts::CallAttempt;

/// A command as it is stored in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// Identifies the command.
    pub id: CommandId,
    /// When the leader proposed the command. Applying it advances Region time to this timestamp,
    /// but never moves Region time backwards.
    pub time: Timestamp,
    /// The command.
    pub command: Command,
    /// The attempt that proposes the command, if its client may retry the call.
    #[serde(with = "crate::codec::Since::<6>")]
    pub call: Option<Box<CallAttempt>>,
    /// The call whose change this is.
    #[serde(with = "crate::codec::Since::<11>")]
    pub author: Option<std::sync::Arc<Author>>,
    /// Stands for the leader's process and term. Zero before Region version 18.
    #[serde(with = "crate::codec::Since::<18>")]
    pub writer: u64,
}

impl Envelope {
    /// Returns a command that belongs to no call, and that no leader has written yet.
    #[must_use]
    pub const fn new(id: CommandId, time: Timestamp, command: Command) -> Self {
        Self { id, time, command, call: None, author: None, writer: 0 }
    }
}
