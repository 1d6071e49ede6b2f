//! The results of commands.

use keyward_model::{KeyMaterialId, KmsError, NodeId, PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

/// The decision about a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalStatus {
    /// Nobody has decided yet.
    Pending,
    /// This principal has approved the call.
    Approved(PrincipalArn),
    /// This principal has denied the call.
    Denied(PrincipalArn),
    /// This principal has approved a certificate, and confirmed that its holder made the key.
    ApprovedWithHolderKey(#[serde(with = "crate::codec::Requires::<5>")] PrincipalArn),
    /// The request has lapsed, whether it was approved or not.
    Void(#[serde(with = "crate::codec::Requires::<18>")] VoidCause),
}

/// Why an approval request has become void.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoidCause {
    /// Something that the request's review shows has changed.
    Outdated,
    /// The approver was disabled, or has lost a certificate.
    ApproverRevoked,
    /// The two-person rule was replaced, and may have other approvers.
    RuleChanged,
    /// A change that no backup has may have used or denied it.
    Restored,
    /// Region time was set back, so the age of the request is unknown.
    TimeReturned,
}

impl VoidCause {
    /// Returns the words that follow "void because".
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Outdated => "something that its review shows has changed",
            Self::ApproverRevoked => "its approver was disabled, or has lost a certificate",
            Self::RuleChanged => "the two-person rule has changed",
            Self::Restored => "the Region has returned to an older state",
            Self::TimeReturned => "Region time was set back",
        }
    }
}

impl ApprovalStatus {
    /// Returns whether the call waits or is approved.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        !matches!(self, Self::Denied(_) | Self::Void(_))
    }

    /// Returns who has approved the call.
    #[must_use]
    pub fn approver(&self) -> Option<&PrincipalArn> {
        match self {
            Self::Approved(by) | Self::ApprovedWithHolderKey(by) => Some(by),
            Self::Pending | Self::Denied(_) | Self::Void(_) => None,
        }
    }
}

/// The result of a command. The state stores recent outcomes by command id, so that a retry gets
/// the first outcome.
pub type Outcome = Result<Reply, KmsError>;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Success, without further data.
    Done,
    /// The reply to AdvanceClock: the new offset of the clock, in milliseconds.
    ClockOffset(i64),
    /// The reply to Invite.
    Invited {
        /// The id that the node gets.
        node: NodeId,
        /// When the invitation expires.
        expires: Timestamp,
    },
    /// The reply to UseInvitation: the id that the node gets.
    Node(NodeId),
    /// The reply to ScheduleDeletion: the deletion date.
    DeletionDate(Timestamp),
    /// The reply to IntroduceMaterial: the pending material. Not the command's material if a
    /// rotation was already under way.
    Introduced(KeyMaterialId),
    /// The reply to ScheduleDeletion, for a primary key with replicas: the waiting period begins
    /// when the last replica is deleted.
    WaitsForReplicas,
    /// The reply to ChangeEntity, for a policy: the number of its last version, and the time of the
    /// change.
    PolicyVersion(u32, Timestamp),
    /// The reply to UseApproval: the approval's id and status.
    Approval(String, ApprovalStatus),
    /// The reply to any command of a call: another attempt has made the change, so this one did
    /// nothing.
    Overtaken(#[serde(with = "crate::codec::Requires::<6>")] ()),
    /// The reply to the creation of a custom key store: its id.
    KeyStore(#[serde(with = "crate::codec::Requires::<9>")] keyward_model::CustomKeyStoreId),
    /// The reply to ClaimLogin.
    Login(#[serde(with = "crate::codec::Requires::<9>")] ClaimResult),
}

/// The answer to [`crate::KeyStoreCommand::ClaimLogin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimResult {
    /// The node may try the PIN once.
    Granted,
    /// Another node is trying it.
    Busy,
    /// The store has changed, or must not be contacted.
    Refused,
}

pub(crate) const DONE: Outcome = Ok(Reply::Done);
