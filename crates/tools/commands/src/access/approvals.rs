//! `keyward approval`: the two-person rule.

use clap::Subcommand;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{ConnectArgs, Exit, Failure};
use serde_json::{Value, json};

use super::{Actions, Request, items, policy_review, request_review, text};

/// The commands of `keyward approval`.
#[derive(Subcommand)]
pub enum ApprovalCommand {
    /// Name the operations that need a second person. Replaces the present rule (operators only)
    #[command(after_help = "Example:
  keyward approval require Destruction Access Resealing Restore

Such a call fails with an approval id. A second person approves it, and then the caller repeats the call. The rule needs
two operators. While it is on, changing it needs an approval too.")]
    Require {
        /// Operations that change something, or the groups Destruction, Access, IdentityChanges,
        /// Resealing and Restore
        #[arg(required = true, value_name = "OPERATION")]
        operations: Vec<String>,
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
    /// Show one request. For a policy or a deletion, first what changes, the warnings, and whom it concerns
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
        let (request, done) = match self {
            Self::Require { operations, approvers, valid } => (
                Request::new("SetApprovalRule")
                    .list("Operations", &operations)
                    .list("Approvers", &approvers)
                    .optional("ValidSeconds", valid),
                "the two-person rule is on",
            ),
            Self::Off => (Request::new("SetApprovalRule"), "the two-person rule is off"),
            Self::List => return list(actions).await,
            Self::Show { id } => return show(connect, actions, &id).await,
            Self::Justify { id, reason } => {
                let request =
                    Request::new("JustifyRequest").with("ApprovalId", &id).with("Reason", &reason);
                let requester = &find(actions, &id).await?["Requester"];
                // With two certificates, the request can be that of either.
                let is_preferred =
                    actions.call(Request::new("GetCallerIdentity")).await?["Arn"] == *requester;
                let caller = if is_preferred { actions } else { &Actions::as_principal(connect)? };
                return caller.change(request, "the approvers see your reason").await;
            }
            Self::Approve { id, holder_key, reason } => (
                Request::new("ApproveRequest")
                    .with("ApprovalId", &id)
                    .optional("HolderKeySha256", holder_key)
                    .optional("Reason", reason),
                "approved: the requester can now repeat the call, once",
            ),
            Self::Deny { id, reason } => (
                Request::new("DenyRequest").optional("Reason", reason).with("ApprovalId", &id),
                "denied",
            ),
        };
        actions.change(request, done).await
    }
}

async fn list(actions: &Actions) -> Result<(), Failure> {
    let mut found = actions.all_pages(Request::new("ListApprovals"), "Approvals").await?;
    let (rule, approvals) = (found["Rule"].take(), found["Approvals"].take());
    if actions.format == Format::Json {
        print_fields(Format::Json, &[("Rule", rule), ("Approvals", approvals)]);
        return Ok(());
    }
    match rule.is_null() {
        true => outln!("the two-person rule is off"),
        false => actions.print_object(&rule, &["Operations", "Approvers", "ValidSeconds"]),
    }
    for approval in items(&approvals) {
        print(actions, approval.clone());
        if new_key_policy(approval).is_some() || approval["CanReview"] == true {
            outln!("See what it changes: keyward approval show {}", text(&approval["ApprovalId"]));
        }
    }
    Ok(())
}

/// Returns the key and the policy, if the request is for PutKeyPolicy.
fn new_key_policy(approval: &Value) -> Option<(&str, &str)> {
    let parameter = |name: &str| approval["Parameters"][name].as_str();
    parameter("keyArn").zip(parameter("policy")).filter(|_| approval["Operation"] == "PutKeyPolicy")
}

async fn find(actions: &Actions, id: &str) -> Result<Value, Failure> {
    let all = actions.list(Request::new("ListApprovals"), "Approvals").await?;
    let approval = items(&all).iter().find(|one| one["ApprovalId"] == id).ok_or_else(|| {
        Failure::new(format!("you can see no request {id}"))
            .with_exit(Exit::Rejected)
            .next("see `keyward approval list`. A request also ends when it expires, or a policy that it shows changes")
    })?;
    Ok(approval.clone())
}

async fn show(connect: &ConnectArgs, actions: &Actions, id: &str) -> Result<(), Failure> {
    let approval = &find(actions, id).await?;
    let review = match new_key_policy(approval) {
        Some((key, policy)) => policy_review::fetch(connect, actions, approval, key, policy).await,
        None if approval["CanReview"] == true => {
            let found = actions.call(Request::new("ReviewRequest").with("ApprovalId", id)).await;
            found.unwrap_or_else(|why| json!({"NotShown": [why.to_string()]}))
        }
        None => Value::Null,
    };
    if actions.format == Format::Json {
        print_fields(Format::Json, &[("Approval", approval.clone()), ("Review", review)]);
    } else {
        policy_review::print(&review);
        if !review.is_null() {
            request_review::print(&review)?;
        }
        print(actions, approval.clone());
    }
    Ok(())
}

fn print(actions: &Actions, mut approval: Value) {
    // Each parameter has one line. Tables escape line breaks, so a requester cannot forge one.
    let parameters = approval["Parameters"].as_object().into_iter().flatten();
    approval["Parameters"] = parameters.map(|(name, value)| json!({ name: value })).collect();
    outln!("");
    actions.print_object(
        &approval,
        &[
            "ApprovalId",
            "Status",
            "Requester",
            "Holders",
            "Reason",
            "Operation",
            "Parameters",
            "DecidedBy",
            "Expiration",
        ],
    );
}
