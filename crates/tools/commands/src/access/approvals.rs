//! `keyward approval`: the two-person rule.

use clap::Subcommand;
use keyward_terminal::Failure;
use keyward_terminal::output::{Format, outln, print_fields};
use serde_json::json;

use super::{Actions, Request, items};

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
    /// Allow one call of another person's request
    #[command(after_help = "Example:\n  keyward approval approve 3f9c0c6a7f4c2b1e")]
    Approve {
        /// Approval id, from `keyward approval list`
        id: String,
        /// For a new certificate: the PublicKeySha256 that its holder has given you in person.
        /// Never copy it from the request. Without it, the certificate counts as the requester's
        #[arg(long, value_name = "SHA256")]
        holder_key: Option<String>,
    },
    /// Deny a request
    Deny {
        /// Approval id, from `keyward approval list`
        id: String,
    },
}

impl ApprovalCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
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
            Self::Approve { id, holder_key } => (
                Request::new("ApproveRequest")
                    .with("ApprovalId", &id)
                    .optional("HolderKeySha256", holder_key),
                "approved: the requester can now repeat the call, once",
            ),
            Self::Deny { id } => (Request::new("DenyRequest").with("ApprovalId", &id), "denied"),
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
    for mut approval in items(&approvals).iter().cloned() {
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
                "Operation",
                "Parameters",
                "DecidedBy",
                "Expiration",
            ],
        );
    }
    Ok(())
}
