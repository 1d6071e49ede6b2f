//! Which of the console's credentials may decide a request. The Region has the last word: only it
//! knows who else could hold an approver's certificate.

use keyward_api::responses::TwoPersonRule;

use super::Approval;
use super::request::find;
use crate::actor::Actor;
use crate::html::short_name;
use crate::problem::Problem;
use crate::visit::Visit;

pub(super) struct Decider<'a> {
    pub actor: &'a Actor,
    pub may_deny: bool,
    pub why_not_approve: Option<String>,
    /// Whether this credential's person could have made the request.
    pub is_requester: bool,
}

impl Decider<'_> {
    pub fn may(&self, approves: bool) -> bool {
        if approves { self.why_not_approve.is_none() } else { self.may_deny }
    }
}

/// Returns each credential. Those that may do most come first.
pub(super) async fn deciders<'a>(
    visit: &'a Visit,
    approval: &Approval,
    rule: &TwoPersonRule,
) -> Result<Vec<Decider<'a>>, Problem> {
    let (mut all, actors) = (Vec::new(), visit.actors().collect::<Vec<_>>());
    for (actor, is_operator) in actors {
        let (arn, name) = (actor.arn(), short_name(actor.arn()));
        let is_in = |arns: &[String]| arns.iter().any(|one| one == arn);
        let has_asked =
            approval.open.requester == arn || approval.parameter("sessionOf") == Some(arn);
        let is_requester = has_asked || approval.open.holders.as_deref().is_some_and(is_in);
        let is_approver = is_in(&rule.approvers);
        // The Region lists to an approver the requests that they may decide, and their own.
        let may_deny = is_operator
            || (is_approver
                && find(actor, approval.open.approval_id.as_str(), visit).await?.is_some());
        let why_not_approve = match () {
            () if has_asked => {
                Some(format!("{name} has made this request, and cannot approve it."))
            }
            () if is_requester => Some(format!(
                "{name} could hold the requester's credential, and so is no second person."
            )),
            () if may_deny => None,
            () if is_approver => Some(format!(
                "{name} decides only requests from their own account, and never an operator's."
            )),
            () => Some(format!("{name} is neither an operator nor an approver.")),
        };
        all.push(Decider { actor, may_deny, why_not_approve, is_requester });
    }
    all.sort_by_key(|one| (!one.may(true), !one.may_deny));
    Ok(all)
}
