//! The two-person rule.

use std::sync::Arc;

use keyward_model::limits::{
    APPROVALS_PER_ACCOUNT_MAX, APPROVALS_PER_PRINCIPAL_MAX, RETRY_WINDOW_MS,
};
use keyward_model::{ErrorCode, KeyId, KmsError, PrincipalArn, RegionVersion, Timestamp};

use crate::identities::IdentitiesPart;
use crate::identities::approval::{Approval, ApprovalsTable, ApproverProof};
use crate::outcome::{ApprovalStatus, DONE, Outcome, Reply, VoidCause};
use crate::tx::Tx;

pub(crate) fn invalid_state(message: String) -> Outcome {
    Err(KmsError::new(ErrorCode::KMSInvalidStateException, message))
}

pub(crate) fn has_same_policies(states: [&IdentitiesPart; 2], request: &Approval) -> bool {
    let [seen, now] = states.map(|state| state.policy_changes(&request.asked()));
    seen.len() == now.len() && seen.iter().zip(&now).all(|(a, b)| a.has_texts_of(b))
}

impl Tx<'_, IdentitiesPart> {
    pub(crate) fn remove_approvals(&mut self, matches: impl Fn(&Approval) -> bool) {
        let all = Arc::clone(&self.state.approvals);
        for approval in all.values().filter(|one| matches(one)) {
            self.remove::<ApprovalsTable>(approval);
        }
    }

    /// Ends the approvals that an approver has given. An attempt in progress keeps none.
    pub(crate) fn revoke_approvals(&mut self, matches: impl Fn(&PrincipalArn) -> bool) {
        let is_given = |one: &Approval| one.status.approver().is_some_and(&matches);
        if self.state.version() >= RegionVersion::VOID_REQUESTS {
            self.void_approvals(VoidCause::ApproverRevoked, is_given);
        }
        self.remove_approvals(is_given);
    }

    /// Ends all requests. They are listed as void for as long as the rule keeps a request.
    pub(crate) fn end_approvals(&mut self, cause: VoidCause) {
        let rule = self.state.approval_rule().as_deref();
        let seconds = rule.map(|rule| i64::from(rule.valid_seconds));
        let Some(seconds) =
            seconds.filter(|_| self.state.version() >= RegionVersion::VOID_REQUESTS)
        else {
            return self.remove_approvals(|_| true);
        };
        let latest = Timestamp(self.date().0 + seconds * 1000);
        for one in Arc::clone(&self.state.approvals).values() {
            let status =
                if one.status.is_live() { ApprovalStatus::Void(cause) } else { one.status.clone() };
            let expires = one.expires.min(latest);
            self.put_approval(Approval { status, expires, ..Approval::clone(one) });
        }
    }

    pub(crate) fn void_approvals(&mut self, cause: VoidCause, matches: impl Fn(&Approval) -> bool) {
        let (all, now) = (Arc::clone(&self.state.approvals), self.date());
        let is_open = |one: &Approval| one.status.is_live() && now < one.expires;
        for one in all.values().filter(|one| is_open(one) && matches(one)) {
            self.put_approval(Approval {
                status: ApprovalStatus::Void(cause),
                ..Approval::clone(one)
            });
        }
    }

    /// Before Region version 18, ends the requests that approvers may have compared with the key's former
    /// policy.
    pub(crate) fn end_policy_approvals(&mut self, key: KeyId) {
        if !(RegionVersion::CLAIMS..RegionVersion::VOID_REQUESTS).contains(&self.state.version()) {
            return;
        }
        let resource = format!(":key/{key}");
        self.remove_approvals(|one| {
            one.operation == "PutKeyPolicy"
                && one.used_by.is_none()
                && !matches!(one.status, ApprovalStatus::Denied(_))
                && one
                    .parameters
                    .iter()
                    .any(|(name, arn)| name == "keyArn" && arn.ends_with(&resource))
        });
    }

    /// Makes a change in IAM. Before Region version 18, ends the requests that show a policy that it changes.
    pub(crate) fn ending_outdated_approvals(
        &mut self,
        change: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        if self.state.approvals.is_empty()
            || !(RegionVersion::IAM_REVIEWS..RegionVersion::VOID_REQUESTS)
                .contains(&self.state.version())
        {
            return change(self);
        }
        let before = self.state.clone();
        let reply = change(self)?;
        let after = self.state.clone();
        self.remove_approvals(|one| {
            one.used_by.is_none()
                && one.status.is_live()
                && !has_same_policies([&before, &after], one)
        });
        Ok(reply)
    }

    /// Returns the status of the approval for a call, and removes the approval if it is decided.
    /// A call with an id keeps it until its change is made. Stores `new` if the call has no approval
    /// yet.
    pub(crate) fn use_approval(&mut self, new: &Approval) -> Outcome {
        if let Some(rule) = &self.state.approval_rule {
            self.state.check_made_at(Timestamp(
                new.expires.0.saturating_sub(i64::from(rule.valid_seconds) * 1000),
            ))?;
        }
        let (now, approvals) = (self.date(), Arc::clone(&self.state.approvals));
        // Before Region version 5, disabling an approver does not remove their approvals.
        let is_open = |one: &&Arc<Approval>| {
            now < one.expires
                && one
                    .status
                    .approver()
                    .is_none_or(|by| self.state.principal(by).is_some_and(|by| !by.is_disabled()))
        };
        let open: Vec<_> = approvals.values().filter(is_open).collect();
        let own =
            || open.iter().filter(|one| one.requester == new.requester && one.source == new.source);
        let is_void = |one: &&&Arc<Approval>| matches!(one.status, ApprovalStatus::Void(_));
        let usable = own().filter(|one| {
            !is_void(one)
                && one.covers(new)
                && (one.used_by.is_none() || one.used_by == new.used_by)
        });
        if let Some(known) = usable.min_by_key(|one| one.used_by.is_none()) {
            if new.used_by.is_some() && known.status.approver().is_some() {
                let expires = known.expires.min(Timestamp(now.0 + RETRY_WINDOW_MS));
                let used_by = new.used_by;
                self.put_approval(Approval { used_by, expires, ..Approval::clone(known) });
            } else if known.status != ApprovalStatus::Pending {
                self.remove_approvals(|one| one.id == known.id);
            }
            return Ok(Reply::Approval(known.id.clone(), known.status.clone()));
        }
        let waits = |one: &&&Arc<Approval>| one.status.is_live() && one.used_by.is_none();
        let of_account =
            open.iter().filter(|one| one.requester.arn.account() == new.requester.arn.account());
        let is_full =
            of_account.filter(waits).count() >= APPROVALS_PER_ACCOUNT_MAX && !new.is_of_operator;
        if is_full || own().filter(waits).count() >= APPROVALS_PER_PRINCIPAL_MAX {
            return Err(KmsError::limit_exceeded(
                "too many calls wait for approval: ask an approver to deny some (`keyward approval list`)",
            ));
        }
        // A requester can void its own requests, so those need a limit too.
        // One that a call has used stays, to refuse that call's change.
        let void = || own().filter(|one| is_void(one) && one.used_by.is_none());
        let has_many = void().count() >= APPROVALS_PER_PRINCIPAL_MAX;
        let replaced = Vec::from_iter(void().filter(|one| has_many || one.covers(new)));
        self.remove_approvals(|one| {
            open.binary_search_by(|open| open.id.cmp(&one.id)).is_err()
                || replaced.iter().any(|it| it.id == one.id)
        });
        self.put_approval(Approval { used_by: None, ..new.clone() });
        Ok(Reply::Approval(new.id.clone(), ApprovalStatus::Pending))
    }

    pub(crate) fn decide_approval(
        &mut self,
        id: &str,
        by: &PrincipalArn,
        approved: bool,
        proof: &ApproverProof,
    ) -> Outcome {
        let known = self.state.approvals.get(id);
        let known = known.filter(|one| self.date() < one.expires && one.used_by.is_none());
        let known = known.ok_or_else(|| {
            KmsError::not_found(format!("approval {id} was used, or has expired"))
        })?;
        if approved && [&known.requester.arn, &known.source].contains(&by) {
            return Err(KmsError::access_denied(format!(
                "User: {by} cannot approve its own request: ask a second person"
            )));
        }
        let requester = known.holders.clone().with([&known.requester.arn, &known.source]);
        if approved && let Some(person) = requester.common(&proof.holders) {
            return Err(KmsError::access_denied(format!(
                "User: {by} cannot approve this request, because {person} could hold both this \
                 certificate and the requester's credential: ask another approver, or get a \
                 certificate for a key of your own (`keyward certificate request --help`)"
            )));
        }
        let status = match (&known.status, approved) {
            (ApprovalStatus::Denied(by), _) => {
                return invalid_state(format!("{by} has already denied approval {id}"));
            }
            (ApprovalStatus::Void(cause), _) => {
                return invalid_state(format!(
                    "request {id} is void because {}: the requester asks again by repeating the call",
                    cause.text()
                ));
            }
            (_, true) if proof.knows_holder_key => {
                ApprovalStatus::ApprovedWithHolderKey(by.clone())
            }
            (_, true) => ApprovalStatus::Approved(by.clone()),
            (_, false) => ApprovalStatus::Denied(by.clone()),
        };
        let approver_holders = proof.holders.clone();
        self.put_approval(Approval { status, approver_holders, ..Approval::clone(known) });
        DONE
    }

    /// Sets the reason of a pending request. A reason cannot be changed once set, because an
    /// approver may have read it.
    pub(crate) fn justify_approval(&mut self, id: &str, reason: &str) -> Outcome {
        let is_open = |one: &Approval| {
            one.status == ApprovalStatus::Pending && (one.reason.is_empty() || one.reason == reason)
        };
        let Some(known) = self.state.approvals.get(id).filter(|one| is_open(one)) else {
            return invalid_state(format!("request {id} is decided, or has a reason already"));
        };
        self.put_approval(Approval { reason: reason.to_owned(), ..Approval::clone(known) });
        DONE
    }
}

impl IdentitiesPart {
    /// Puts a removed approval back into a copy of the state, for [`Self::with_removed_row`].
    pub(crate) fn recall_approval(&mut self, approval: &Arc<Approval>) {
        if !self.approvals.contains_key(&approval.id) {
            self.index_approval(Arc::clone(approval));
        }
    }
}
