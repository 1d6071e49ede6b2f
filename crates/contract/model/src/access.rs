//! Authorization of other machines: what a node may request of another node, a Region of another
//! Region, and a machine that joins.
//!
//! Only this module authorizes machines. A request that [`PeerRole::may`] does not list is denied.

/// The role of a machine that sends a request. It follows from the machine's certificate and the
/// Region's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerRole {
    /// A node of this Region.
    Member,
    /// A node with a certificate of this Region, but with an id that this node does not know yet.
    /// This node may lack the latest log entries, and the sender may be the leader that sends them.
    UnknownNode,
    /// An invited machine that is a learner, but still has the certificate that it joined with.
    NewLearner,
    /// An invited machine that is not a learner yet.
    JoiningNode,
    /// A member that waits for the shares of its root, with the key that it has for that.
    LockedNode,
    /// A node that was removed, or an invited machine that never became a learner.
    RemovedNode,
    /// A machine with the certificate of an invitation.
    Invitation,
    /// A node of another Region that an operator of this Region approved.
    LinkedRegion,
    /// Any other client. Principals have this role too: they use other services than machines do.
    Other,
}

/// What a machine requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerAction {
    /// Takes part in consensus: log entries, votes, snapshots, fences, and the detection of disks
    /// that lost data.
    Consensus,
    /// Asks whether the sender's disk is up to date, and not an old copy.
    ConfirmDisk,
    /// Reads the status of a node.
    ReadStatus,
    /// Asks the leader for a serving lease.
    RenewLease,
    /// Sends a command to the leader, which proposes it.
    Propose,
    /// Fetches domain keys, sealed to the sender's HSM. The sender's root must be registered too.
    FetchDomainKeys,
    /// Sends an operator's command to the leader or to another node. The sender has authorized the
    /// operator.
    Operate,
    /// Passes on an operator's command that lists the roots, or that submits a share of one.
    Unlock,
    /// Requests shares of quotas from the leader.
    ShareQuotas,
    /// Reads the feed of changes to multi-Region keys and principals.
    ReadFeed,
    /// Fetches key material, sealed to the sender's Region. The key must be replicated to that
    /// Region.
    FetchKeyMaterial,
    /// Fetches the secrets of access keys, or over a narrow link their signing keys, sealed to the
    /// sender's Region. The access keys must belong to this Region, and must not be local.
    FetchAccessKeySecrets,
    /// Forwards a client's signed request. Only the signature identifies the caller.
    ForwardRequest,
    /// Gets a node id and a certificate for the sender's own key.
    Join,
    /// Asks to become a learner.
    Enter,
}

impl PeerAction {
    /// All actions.
    pub const ALL: [Self; 15] = [
        Self::Consensus,
        Self::ConfirmDisk,
        Self::ReadStatus,
        Self::RenewLease,
        Self::Propose,
        Self::FetchDomainKeys,
        Self::Operate,
        Self::Unlock,
        Self::ShareQuotas,
        Self::ReadFeed,
        Self::FetchKeyMaterial,
        Self::FetchAccessKeySecrets,
        Self::ForwardRequest,
        Self::Join,
        Self::Enter,
    ];
}

impl PeerRole {
    /// Returns whether this role may request `action`.
    #[must_use]
    pub const fn may(self, action: PeerAction) -> bool {
        use PeerAction as A;
        match self {
            Self::Member => matches!(
                action,
                A::Consensus
                    | A::ConfirmDisk
                    | A::ReadStatus
                    | A::RenewLease
                    | A::Propose
                    | A::FetchDomainKeys
                    | A::Operate
                    | A::Unlock
                    | A::ShareQuotas
            ),
            Self::UnknownNode => {
                matches!(action, A::Consensus | A::ConfirmDisk | A::ReadStatus | A::FetchDomainKeys)
            }
            Self::NewLearner => matches!(
                action,
                A::ConfirmDisk | A::ReadStatus | A::RenewLease | A::Propose | A::FetchDomainKeys
            ),
            Self::JoiningNode => matches!(action, A::FetchDomainKeys),
            Self::LockedNode => matches!(action, A::Unlock),
            // The response says that the node was removed, and the node stops.
            Self::RemovedNode => matches!(action, A::ConfirmDisk),
            Self::Invitation => matches!(action, A::Join | A::Enter),
            Self::LinkedRegion => matches!(
                action,
                A::ReadFeed | A::FetchKeyMaterial | A::FetchAccessKeySecrets | A::ForwardRequest
            ),
            Self::Other => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the roles again, by action, so that a change of the table above is noticed.
    #[test]
    fn each_action_is_allowed_to_exactly_these_roles() {
        use PeerRole as R;
        let all = [
            R::Member,
            R::UnknownNode,
            R::NewLearner,
            R::JoiningNode,
            R::LockedNode,
            R::RemovedNode,
            R::Invitation,
            R::LinkedRegion,
            R::Other,
        ];
        for action in PeerAction::ALL {
            let allowed: &[R] = match action {
                PeerAction::Consensus => &[R::Member, R::UnknownNode],
                PeerAction::ConfirmDisk => {
                    &[R::Member, R::UnknownNode, R::NewLearner, R::RemovedNode]
                }
                PeerAction::ReadStatus => &[R::Member, R::UnknownNode, R::NewLearner],
                PeerAction::RenewLease | PeerAction::Propose => &[R::Member, R::NewLearner],
                PeerAction::FetchDomainKeys => {
                    &[R::Member, R::UnknownNode, R::NewLearner, R::JoiningNode]
                }
                PeerAction::Operate | PeerAction::ShareQuotas => &[R::Member],
                PeerAction::Unlock => &[R::Member, R::LockedNode],
                PeerAction::ReadFeed
                | PeerAction::FetchKeyMaterial
                | PeerAction::FetchAccessKeySecrets
                | PeerAction::ForwardRequest => &[R::LinkedRegion],
                PeerAction::Join | PeerAction::Enter => &[R::Invitation],
            };
            let may: Vec<R> = all.into_iter().filter(|role| role.may(action)).collect();
            assert_eq!(may, allowed, "{action:?}");
        }
    }
}
