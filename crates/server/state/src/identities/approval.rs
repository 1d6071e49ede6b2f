//! The two-person rule.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use super::holders::Holders;
use super::session::PrincipalRef;
use crate::ids::CallId;
use crate::outcome::ApprovalStatus;
use crate::tables::{meta_row, raw, table};

/// The calls that need a second person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRule {
    /// Names of operations, or of groups of them.
    pub operations: BTreeSet<String>,
    /// The principals that may approve, in addition to operators.
    pub approvers: Vec<PrincipalRef>,
    /// How long after its request an approval expires.
    pub valid_seconds: u32,
}

meta_row! {
    ApprovalRuleRow: "approval_rule" in identities::IdentitiesPart, since OLDEST, backup AtOnce;
    fn put_approval_rule(Option<ApprovalRule>) = |part, row| part.approval_rule = row.map(Arc::new)
}

/// A call that waits for a second person, or for its repetition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The approval's id.
    pub id: String,
    /// The caller.
    pub requester: PrincipalRef,
    /// The principal that began the caller's session, or else the caller.
    pub source: PrincipalArn,
    /// Whether the caller is an operator.
    pub is_of_operator: bool,
    /// The operation.
    pub operation: String,
    /// The parameters, as approvers see them.
    pub parameters: Vec<(String, String)>,
    /// When the approval expires, in Region time.
    pub expires: Timestamp,
    /// The decision.
    pub status: ApprovalStatus,
    /// SHA-256 of the whole request in a frozen encoding.
    #[serde(with = "crate::codec::Since::<5>")]
    pub digest: Option<[u8; 32]>,
    /// Who could hold the caller's credential.
    #[serde(with = "crate::codec::Since::<5>")]
    pub holders: Holders,
    /// Who could hold the approver's credential.
    #[serde(with = "crate::codec::Since::<5>")]
    pub approver_holders: Holders,
    /// The call that has used the approval, and has not made its change yet. Only its retries can
    /// use the approval again. In a command, the call that asks.
    #[serde(with = "crate::codec::Since::<6>")]
    pub used_by: Option<CallId>,
    /// Why the requester wants the call. Empty if it has not said.
    #[serde(with = "crate::codec::Since::<15>")]
    pub reason: String,
}

table! {
    /// Calls that wait for a second person.
    ApprovalsTable: Approvals = 22, "approvals" in identities::IdentitiesPart, since OLDEST,
    backup WithOthers, restore Changes, link Changes, budget Counts;
    row Approval, key String as raw;
    key_of |approval| approval.id.clone();
    replaces |part, approval| part.approvals.get(&approval.id);
    index index_approval(Arc<Approval>) = |part, row| Arc::make_mut(&mut part.approvals).insert(row.id.clone(), row);
    unindex |part, approval| Arc::make_mut(&mut part.approvals).remove(&approval.id);
    fn put_approval;
}

impl Approval {
    /// Returns whether this is the approval of the call `new`.
    pub(crate) fn covers(&self, new: &Self) -> bool {
        let is_same_request = match self.digest {
            Some(_) => self.digest == new.digest && self.holders == new.holders,
            None => self.parameters == new.parameters,
        };
        let is_by_one_person = self.status.approver().is_some_and(|by| {
            self.approver_holders.clone().with([by]).common(&new.holders).is_some()
        });
        self.operation == new.operation && is_same_request && !is_by_one_person
    }
}

/// What an approver has proved, besides their ARN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproverProof {
    /// Who could hold the approver's credential.
    pub holders: Holders,
    /// Whether the approver has received the request's public key from its holder.
    pub knows_holder_key: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_approval_from_before_finalizing_does_not_serve_a_credential_of_its_approver() {
        let [ada, approver, other]: [PrincipalArn; 3] = ["ada", "approver", "other"]
            .map(|name| format!("arn:aws:iam::111122223333:user/{name}").parse().unwrap());
        let earlier = Approval {
            id: "a".to_owned(),
            requester: PrincipalRef { arn: ada.clone(), home: [1; 16], created: Timestamp(0) },
            source: ada.clone(),
            is_of_operator: false,
            operation: "DisableKey".to_owned(),
            parameters: vec![("keyId".to_owned(), "k".to_owned())],
            expires: Timestamp(1),
            status: ApprovalStatus::Approved(approver.clone()),
            digest: None,
            holders: Holders::default(),
            approver_holders: Holders::default(),
            used_by: None,
            reason: String::new(),
        };
        let call = |obtained_by| Approval {
            digest: Some([1; 32]),
            holders: Holders::default().with([&ada, obtained_by]),
            ..earlier.clone()
        };
        assert!(earlier.covers(&call(&other)));
        assert!(!earlier.covers(&call(&approver)));
        assert!(!earlier.covers(&Approval { parameters: Vec::new(), ..call(&other) }));
    }
}
