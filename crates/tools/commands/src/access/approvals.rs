//! `keyward approval`: the two-person rule.

use clap::Subcommand;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::guards::Approval;
use keyward_api::responses::{OpenRequest, OpenRequests};
use keyward_model::Risk;
use keyward_terminal::output::{Format, outln, print_done, print_fields};
use keyward_terminal::{ConnectArgs, Exit, Failure, fields};
use serde_json::json;

use super::policy_review::Review;
use super::{Actions, Request, policy_review, request_review};
use crate::risks;

/// The commands of `keyward approval`.
#[derive(Subcommand)]
pub enum ApprovalCommand {
    /// Demand a second person for every call that could read or destroy a key. Replaces the present rule (operators only)
    #[command(after_help = "Example:
  keyward approval require

Such a call fails with an approval id. A second person approves it, and then the caller repeats the call. The rule needs
two operators. While it is on, changing it needs an approval too.")]
    Require {
        /// Operations that change something, or the groups Destruction, Access, IdentityChanges,
        /// Resealing and Restore [default: all groups]
        #[arg(value_name = "OPERATION")]
        operations: Vec<String>,
        /// Accept a list with which one person can still read or destroy a key
        #[arg(long, requires = "operations")]
        allow_gaps: bool,
        /// Principal that may approve requests of its account, as operators may. Can be given
        /// several times
        #[arg(long = "approver", value_name = "ARN")]
        approvers: Vec<String>,
        /// Time from a request until its approval expires, in seconds [default: 86400]
        #[arg(long, value_name = "SECONDS")]
        valid: Option<u32>,
    },
    /// Turn the rule off. This needs an approval (operators only)
    Off,
    /// Show the rule, and the requests with their parameters
    List,
    /// Show one request: first what it changes, the warnings, and whom it concerns
    Show {
        /// Approval id, from `keyward approval list`
        id: String,
    },
    /// Tell the approvers why you ask. A request takes one reason
    #[command(
        after_help = "Example:\n  keyward approval justify 3f9c0c6a7f4c2b1e 'The shop is closed, ticket 4711'"
    )]
    Justify {
        /// Approval id of your own request
        id: String,
        /// One line of at most 1,000 characters
        reason: String,
    },
    /// Allow one call of another person's request
    #[command(after_help = "Example:\n  keyward approval approve 3f9c0c6a7f4c2b1e")]
    Approve {
        /// Approval id, from `keyward approval list`
        id: String,
        /// For a new certificate: the PublicKeySha256 that its holder has given you in person.
        /// Never copy it from the request. Without it, the certificate counts as the requester's
        #[arg(long, value_name = "SHA256")]
        holder_key: Option<String>,
        /// Why; the audit trail records it
        #[arg(long)]
        reason: Option<String>,
    },
    /// Deny a request
    Deny {
        /// Approval id, from `keyward approval list`
        id: String,
        /// Why; the audit trail records it
        #[arg(long)]
        reason: Option<String>,
    },
}

impl ApprovalCommand {
    pub(super) async fn run(self, connect: &ConnectArgs, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Require { mut operations, allow_gaps, approvers, valid } => {
                if operations.is_empty() {
                    operations.extend(Approval::GROUPS.map(|(_, name)| name.to_owned()));
                }
                let has_gaps = Approval::leaves_gaps(operations.iter());
                if has_gaps && !allow_gaps {
                    return Err(risks::refusal(Risk::PartialApproval));
                }
                let request = Request::new(calls::SetApprovalRule)
                    .list(p::Operations, &operations)
                    .list(p::Approvers, &approvers)
                    .optional(p::ValidSeconds, valid);
                actions.call(request).await?;
                if has_gaps {
                    risks::record(&actions.client, Risk::PartialApproval, "").await?;
                }
                print_done(actions.format, "the two-person rule is on");
                Ok(())
            }
            Self::Off => {
                actions
                    .change(Request::new(calls::SetApprovalRule), "the two-person rule is off")
                    .await
            }
            Self::List => list(actions).await,
            Self::Show { id } => show(connect, actions, &id).await,
            Self::Justify { id, reason } => {
                let request = Request::new(calls::JustifyRequest)
                    .with(p::ApprovalId, &id)
                    .with(p::Reason, &reason);
                let requester = &find(actions, &id).await?.requester;
                // With two certificates, the request can be that of either.
                let is_preferred =
                    actions.call(Request::new(calls::GetCallerIdentity)).await?.arn == *requester;
                let caller = if is_preferred { actions } else { &Actions::as_principal(connect)? };
                caller.change(request, "the approvers see your reason").await
            }
            Self::Approve { id, holder_key, reason } => {
                let request = Request::new(calls::ApproveRequest)
                    .with(p::ApprovalId, &id)
                    .optional(p::HolderKeySha256, holder_key)
                    .optional(p::Reason, reason);
                actions
                    .change(request, "approved: the requester can now repeat the call, once")
                    .await
            }
            Self::Deny { id, reason } => {
                let request = Request::new(calls::DenyRequest)
                    .optional(p::Reason, reason)
                    .with(p::ApprovalId, &id);
                actions.change(request, "denied").await
            }
        }
    }
}

async fn list(actions: &Actions) -> Result<(), Failure> {
    let OpenRequests { rule, approvals, .. } =
        actions.all_pages(Request::new(calls::ListApprovals)).await?;
    if actions.format == Format::Json {
        print_fields(Format::Json, &fields![Rule = rule, Approvals = approvals]);
        return Ok(());
    }
    match rule {
        None => outln!("the two-person rule is off"),
        Some(rule) => actions.print_object(&fields![
            Operations = rule.operations,
            Approvers = rule.approvers,
            ValidSeconds = rule.valid_seconds
        ]),
    }
    for approval in &approvals {
        print(actions, approval);
        if new_key_policy(approval).is_some() || approval.can_review {
            outln!("See what it changes: keyward approval show {}", approval.approval_id.as_str());
        }
    }
    Ok(())
}

/// Returns the key and the policy, if the request is for PutKeyPolicy.
fn new_key_policy(approval: &OpenRequest) -> Option<(&str, &str)> {
    let parameter = |name: &str| approval.parameters.get(name).map(String::as_str);
    parameter("keyArn").zip(parameter("policy")).filter(|_| approval.operation == "PutKeyPolicy")
}

async fn find(actions: &Actions, id: &str) -> Result<OpenRequest, Failure> {
    let all = actions.all_pages(Request::new(calls::ListApprovals)).await?.approvals;
    let approval = all.iter().find(|one| one.approval_id == id).ok_or_else(|| {
        Failure::new(format!("you can see no request {id}"))
            .with_exit(Exit::Rejected)
            .next("see `keyward approval list`. A request ends when it is used or expires, or when the rule is turned off. Only operators see those of operators and of other accounts")
    })?;
    Ok(approval.clone())
}

async fn show(connect: &ConnectArgs, actions: &Actions, id: &str) -> Result<(), Failure> {
    let approval = &find(actions, id).await?;
    let (mut of_policy, mut of_other) = (None, None);
    match new_key_policy(approval).filter(|_| approval.void_because.is_none()) {
        Some((key, policy)) => {
            of_policy = Some(policy_review::fetch(connect, actions, approval, key, policy).await)
        }
        None if approval.can_review => {
            match actions.call(Request::new(calls::ReviewRequest).with(p::ApprovalId, id)).await {
                Ok(review) => of_other = Some(review),
                Err(why) => {
                    of_policy =
                        Some(Review { not_shown: vec![why.to_string()], ..Review::default() })
                }
            }
        }
        None => {}
    }
    if actions.format == Format::Json {
        let review = of_other.map_or(json!(of_policy), |review| json!(review));
        print_fields(Format::Json, &fields![Approval = approval, Review = review]);
    } else {
        of_policy.iter().for_each(policy_review::print);
        of_other.iter().for_each(request_review::print);
        print(actions, approval);
    }
    Ok(())
}

fn print(actions: &Actions, approval: &OpenRequest) {
    // Each parameter has one line. Tables escape line breaks, so a requester cannot forge one.
    let parameters = approval.parameters.iter().map(|(name, value)| json!({ name: value }));
    let mut shown = fields![
        ApprovalId = approval.approval_id,
        Status = approval.status,
        Requester = approval.requester,
        Holders = approval.holders,
        Reason = approval.reason,
        Operation = approval.operation
    ];
    shown.add(fields![
        Parameters = parameters.collect::<Vec<_>>(),
        DecidedBy = approval.decided_by,
        VoidBecause = approval.void_because,
        Expiration = approval.expiration
    ]);
    outln!("");
    actions.print_object(&shown);
}
