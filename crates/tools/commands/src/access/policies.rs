//! `keyward policy`: managed policies, inline policies and permissions boundaries.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_api::actions::Call;
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::responses::IamEntity;
use keyward_model::limits::POLICY_VERSIONS_MAX;
use keyward_model::well_known::{FIRST_POLICIES, LATER_POLICIES};
use keyward_terminal::output::print_list;
use keyward_terminal::{Failure, row};

use super::explain::{LintArgs, SimulateArgs};
use super::identities::{GROUP, Identity};
use super::key_access::PreviewArgs;
use super::{Actions, Request};
use crate::keys::{print_policy, read_policy};

/// The commands of `keyward policy`.
#[derive(Subcommand)]
pub enum PolicyCommand {
    /// Create a managed policy
    #[command(after_help = r#"Example:
  keyward policy create read read.json

read.json:
  {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "kms:Decrypt", "Resource": "KEY-ARN"}}"#)]
    Create {
        /// Name of the policy
        name: String,
        /// Policy document; - for standard input
        file: PathBuf,
        /// Description of the policy
        #[arg(long)]
        description: Option<String>,
    },
    /// Give a managed policy a new default version. If it has five versions, deletes the oldest
    /// first
    #[command(after_help = "Example:\n  keyward policy update read read.json")]
    Update {
        /// Name or ARN of the policy
        policy: String,
        /// Policy document; - for standard input
        file: PathBuf,
    },
    /// List the managed policies, including the built-in ones
    List,
    /// Print a policy document
    #[command(after_help = "Examples:
  keyward policy show KeywardKeyUser
  keyward policy show read user/ada      an inline policy")]
    Show {
        /// Name or ARN of the policy
        policy: String,
        /// For an inline policy: user/NAME, group/NAME or role/NAME
        identity: Option<Identity>,
    },
    /// Delete a managed policy that is not in use, with all its versions
    Delete {
        /// Name or ARN of the policy
        policy: String,
    },
    /// Attach a managed policy to a user, group or role
    #[command(after_help = "Example:\n  keyward policy attach KeywardKeyUser user/ada")]
    Attach(Attachment),
    /// Detach a managed policy
    Detach(Attachment),
    /// Add or replace an inline policy of a user, group or role
    #[command(after_help = "Example:\n  keyward policy put read user/ada read.json")]
    Put {
        /// Name of the inline policy
        name: String,
        /// user/NAME, group/NAME or role/NAME
        identity: Identity,
        /// Policy document; - for standard input
        file: PathBuf,
    },
    /// Remove an inline policy
    Remove {
        /// Name of the inline policy
        name: String,
        /// user/NAME, group/NAME or role/NAME
        identity: Identity,
    },
    /// Limit the permissions of a user or role to those of a managed policy
    #[command(after_help = "Example:\n  keyward policy set-boundary KeywardKeyUser role/ci")]
    SetBoundary {
        /// Name or ARN of the policy
        policy: String,
        /// user/NAME or role/NAME
        #[arg(value_parser = parse_principal)]
        principal: Identity,
    },
    /// Remove the permissions boundary of a user or role
    RemoveBoundary {
        /// user/NAME or role/NAME
        #[arg(value_parser = parse_principal)]
        principal: Identity,
    },
    /// Show whether a call would be allowed, and why. Exits with status 1 if it would be denied
    #[command(after_help = "Examples:
  keyward policy simulate user/ada decrypt --key-id alias/orders --context kms:EncryptionContext:dept=shop
  keyward policy simulate user/ada sts:AssumeRole --resource arn:aws:iam::111122223333:role/reader
  keyward policy simulate role/orders sts:AssumeRoleWithWebIdentity --issuer https://cluster.example --subject system:serviceaccount:shop:orders")]
    Simulate(SimulateArgs),
    /// Find common mistakes in policies and grants. Exits with status 1 if there are warnings
    #[command(after_help = "Examples:
  keyward policy lint                    the whole account
  keyward policy lint --key-id alias/orders
  keyward policy lint --file trust.json")]
    Lint(LintArgs),
    /// Show who would gain or lose access to a key with another key policy. Changes nothing
    #[command(after_help = "Example:
  keyward policy preview alias/orders policy.json

narrowed, widened and changed mean that an action stays allowed, but under other conditions.")]
    Preview(PreviewArgs),
}

#[derive(Args)]
pub struct Attachment {
    /// Name or ARN of the policy. The name of one of Keyward's own built-in policies always means
    /// that policy
    policy: String,
    /// user/NAME, group/NAME or role/NAME
    identity: Identity,
}

fn parse_principal(text: &str) -> Result<Identity, &'static str> {
    let identity = text.parse::<Identity>().ok();
    identity.filter(|identity| identity.kind != GROUP).ok_or("expected user/NAME or role/NAME")
}

impl PolicyCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Create { name, file, description } => {
                let request = Request::new(calls::CreatePolicy)
                    .with(p::PolicyName, &name)
                    .with(p::PolicyDocument, &read_policy(&file)?)
                    .optional(p::Description, description);
                super::identities::create(actions, "Policy", request).await
            }
            Self::Update { policy, file } => {
                let (document, arn) = (read_policy(&file)?, policy_arn(actions, &policy).await?);
                delete_old_versions(actions, &arn, POLICY_VERSIONS_MAX - 1).await?;
                let request = on_policy(calls::CreatePolicyVersion, &arn)
                    .with(p::PolicyDocument, &document)
                    .with(p::SetAsDefault, true);
                change(actions, request, "updated").await
            }
            Self::List => {
                let all = actions.all_pages(Request::new(calls::ListPolicies)).await?.policies;
                let row = |one: IamEntity| {
                    row![
                        PolicyName = one.named.name(),
                        Arn = one.arn,
                        DefaultVersionId = one.default_version_id,
                        AttachmentCount = one.attachment_count
                    ]
                };
                print_list(
                    actions.format,
                    "Policies",
                    &Vec::from_iter(all.into_iter().flatten().map(row)),
                );
                Ok(())
            }
            Self::Show { policy, identity } => show(actions, &policy, identity).await,
            Self::Delete { policy } => {
                let arn = policy_arn(actions, &policy).await?;
                let found = actions.call(on_policy(calls::GetPolicy, &arn)).await?;
                // The Region does not delete a policy that is in use, so its versions must stay.
                let IamEntity { attachment_count, permissions_boundary_usage_count, .. } =
                    found.entity();
                if [attachment_count, permissions_boundary_usage_count] == [Some(0); 2] {
                    delete_old_versions(actions, &arn, 1).await?;
                }
                change(actions, on_policy(calls::DeletePolicy, &arn), "deleted").await
            }
            Self::Attach(Attachment { policy, identity }) => {
                let arn = policy_arn(actions, &policy).await?;
                change(
                    actions,
                    identity.request(calls::AttachUserPolicy).with(p::PolicyArn, &arn),
                    "attached",
                )
                .await
            }
            Self::Detach(Attachment { policy, identity }) => {
                let arn = policy_arn(actions, &policy).await?;
                change(
                    actions,
                    identity.request(calls::DetachUserPolicy).with(p::PolicyArn, &arn),
                    "detached",
                )
                .await
            }
            Self::Put { name, identity, file } => {
                let request = identity.request(calls::PutUserPolicy).with(p::PolicyName, &name);
                change(actions, request.with(p::PolicyDocument, &read_policy(&file)?), "saved")
                    .await
            }
            Self::Remove { name, identity } => {
                change(
                    actions,
                    identity.request(calls::DeleteUserPolicy).with(p::PolicyName, &name),
                    "removed",
                )
                .await
            }
            Self::SetBoundary { policy, principal } => {
                let arn = policy_arn(actions, &policy).await?;
                let request = principal.request(calls::PutUserPermissionsBoundary);
                change(actions, request.with(p::PermissionsBoundary, &arn), "the boundary was set")
                    .await
            }
            Self::RemoveBoundary { principal } => {
                change(
                    actions,
                    principal.request(calls::DeleteUserPermissionsBoundary),
                    "the boundary was removed",
                )
                .await
            }
            Self::Simulate(args) => args.run(actions).await,
            Self::Lint(args) => args.run(actions).await,
            Self::Preview(args) => args.run(actions).await,
        }
    }
}

async fn change(actions: &Actions, request: Request<impl Call>, done: &str) -> Result<(), Failure> {
    actions.change(request, &format!("{done}, on every node of this Region")).await
}

fn on_policy<A: Takes<p::PolicyArn>>(action: A, arn: &str) -> Request<A> {
    Request::new(action).with(p::PolicyArn, arn)
}

/// Returns the ARN of the built-in policy with this name, or else that of the account's policy. For
/// the names that Region version 6 added, the account's policy comes first: it may be older.
pub(super) async fn policy_arn(actions: &Actions, name: &str) -> Result<String, Failure> {
    let mut all = FIRST_POLICIES.iter().chain(LATER_POLICIES);
    let Some(built_in) = all.find(|path| path.rsplit('/').next() == Some(name)) else {
        return actions.arn("policy", name).await;
    };
    if LATER_POLICIES.contains(built_in) {
        let own = actions.arn("policy", name).await?;
        match actions.call(on_policy(calls::GetPolicy, &own)).await {
            Err(failure)
                if matches!(
                    failure.code(),
                    Some("NotFoundException" | "AccessDeniedException")
                ) => {}
            result => return result.map(|_| own),
        }
    }
    Ok(format!("arn:aws:iam::aws:policy/{built_in}"))
}

async fn show(actions: &Actions, policy: &str, identity: Option<Identity>) -> Result<(), Failure> {
    let document = if let Some(identity) = identity {
        let request = identity.request(calls::GetUserPolicy).with(p::PolicyName, policy);
        actions.call(request).await?.policy_document
    } else {
        let arn = policy_arn(actions, policy).await?;
        let found = actions.call(on_policy(calls::GetPolicy, &arn)).await?;
        let request = on_policy(calls::GetPolicyVersion, &arn)
            .optional(p::VersionId, found.entity().default_version_id);
        actions.call(request).await?.policy_version.document.unwrap_or_default()
    };
    print_policy(&document);
    Ok(())
}

/// Deletes the oldest versions other than the default one, until at most `kept` versions are left.
async fn delete_old_versions(actions: &Actions, arn: &str, kept: usize) -> Result<(), Failure> {
    let versions = actions.all_pages(on_policy(calls::ListPolicyVersions, arn)).await?.versions;
    let unused = versions.iter().filter(|version| !version.is_default_version);
    let mut ids: Vec<&str> = unused.map(|version| version.version_id.as_str()).collect();
    ids.sort_by_key(|id| (id.len(), *id));
    ids.truncate(versions.len().saturating_sub(kept));
    for id in ids {
        actions.call(on_policy(calls::DeletePolicyVersion, arn).with(p::VersionId, id)).await?;
    }
    Ok(())
}
