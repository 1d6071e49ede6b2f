//! Invitations, disk counters, and nodes that have left.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{ErrorCode, KmsError, NodeId, PrincipalArn, Reason, RegionVersion, Timestamp};

use super::rows::{DiskCounter, Invitation, InvitationId, RegionFacts};
use crate::cluster::ClusterPart;
use crate::cluster::rows::InvitationsTable;
use crate::ids::Fingerprint;
use crate::outcome::{DONE, Outcome, Reply};
use crate::tables::meta_row;
use crate::tx::Tx;

/// The most invitations, including used and expired ones.
const INVITATIONS_MAX: usize = 1000;
/// How long an expired invitation is kept, so that a late node learns why it is rejected.
const INVITATION_KEPT_MS: i64 = 7 * Timestamp::DAY_MS;

meta_row! {
    LostRow: "lost" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_lost(BTreeMap<NodeId, String>) = |part, row| part.rows.lost = Arc::new(row)
}

impl Tx<'_, ClusterPart> {
    pub(crate) fn invite(&mut self, id: InvitationId, valid_ms: i64, by: &PrincipalArn) -> Outcome {
        let oldest_expiry = self.date().0 - INVITATION_KEPT_MS;
        self.remove_invitations(|one| one.expires.0 < oldest_expiry);
        if self.state.invitations.len() >= INVITATIONS_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "there are {INVITATIONS_MAX} invitations, the most allowed: wait until some end"
                ),
            ));
        }
        // The id must never have belonged to a node of this Region.
        let taken = self
            .state
            .roots
            .values()
            .map(|root| root.node)
            .chain(self.state.counters.keys().copied())
            .chain(self.state.invitations.values().map(|invitation| invitation.node));
        let node = taken.max().unwrap_or(0) + 1;
        let expires = Timestamp(self.date().0 + valid_ms);
        self.put_invitation(Invitation {
            id,
            node,
            expires,
            by: by.clone(),
            used_by_address: None,
            used_by_key: None,
        });
        Ok(Reply::Invited { node, expires })
    }

    /// Removes the invitations that match. One whose node was admitted is kept: it allows the node
    /// to vote, and the node may ask for that late.
    pub(crate) fn remove_invitations(&mut self, matches: impl Fn(&Invitation) -> bool) {
        let is_admitted = |node| self.state.roots_of(node).next().is_some();
        let invitations = self.state.invitations.values();
        let old: Vec<Invitation> = invitations
            .filter(|invitation| matches(invitation) && !is_admitted(invitation.node))
            .cloned()
            .collect();
        if old.is_empty() {
            return;
        }
        let mut counters = BTreeMap::clone(&self.state.counters);
        for invitation in old {
            self.remove_invitation(&invitation.id);
            if invitation.used_by_address.is_some() {
                // The node's machine has a certificate with this id, so no other node may get the
                // id.
                counters.entry(invitation.node).or_default();
            }
        }
        self.put_counters(counters);
    }

    pub(crate) fn use_invitation(
        &mut self,
        id: &InvitationId,
        address: &str,
        key: Option<Fingerprint>,
    ) -> Outcome {
        let reject = |reason: String| {
            Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                format!("{reason}: ask an operator for a new one (`keyward cluster invite`)"),
            ))
        };
        let ended =
            |why: &str| reject(why.to_owned()).map_err(|it| it.because(Reason::InvitationEnded));
        let Some(invitation) = self.state.invitations.get(id).cloned() else {
            return ended("this Region does not know the invitation, or has ended it");
        };
        if let Some(other) = &invitation.used_by_address {
            // The node has missed the first response.
            if other == address && key.is_some() && key == invitation.used_by_key {
                return Ok(Reply::Node(invitation.node));
            }
            return reject(format!("the invitation was already used by the node at {other}"));
        }
        if invitation.expires <= self.date() {
            return ended("the invitation has expired");
        }
        let node = invitation.node;
        let used_by_address = Some(address.to_owned());
        self.put_invitation(Invitation { used_by_address, used_by_key: key, ..invitation });
        Ok(Reply::Node(node))
    }

    /// Records disk counters. A recorded counter never decreases.
    pub(crate) fn record_disk_counters(
        &mut self,
        received: &BTreeMap<NodeId, DiskCounter>,
    ) -> Outcome {
        let mut counters = BTreeMap::clone(&self.state.counters);
        for (node, counter) in received {
            let known = counters.entry(*node).or_default();
            if counter.counter > known.counter {
                *known = *counter;
            }
        }
        self.put_counters(counters);
        DONE
    }

    pub(crate) fn retire_node(&mut self, node: NodeId) -> Outcome {
        self.remove_node_roots(node)?;
        // The node knew their ids, and their machines would take it for a member.
        self.remove_invitations(|_| true);
        if let Some(facts) = self.state.region.clone() {
            self.put_region(RegionFacts { has_retired: true, ..RegionFacts::clone(&facts) });
        }
        DONE
    }

    /// Copies `has_retired` from a merged state with the same authority, because the retired node
    /// knows the key of the restored authority too.
    pub(crate) fn keep_retirements(&mut self, later: &ClusterPart) {
        if let (Some(own), Some(later)) = (self.state.region.clone(), &later.region)
            && later.has_retired
            && later.ca_certificate == own.ca_certificate
            && own.version >= RegionVersion::RETIREMENT
        {
            self.put_region(RegionFacts { has_retired: true, ..RegionFacts::clone(&own) });
        }
    }

    fn remove_invitation(&mut self, id: &InvitationId) {
        self.batch.delete::<InvitationsTable>(id);
        Arc::make_mut(&mut self.state.rows.invitations).remove(id);
    }
}
