//! `keyward user`, `keyward group` and `keyward role`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use keyward_model::AccountId;
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::Value;

use super::policies::policy_arn;
use super::{Actions, Request, items, text};
use crate::keys::{parse_pair, read_policy};

const USER: &str = "User";
pub(super) const GROUP: &str = "Group";
const ROLE: &str = "Role";

/// A user, group or role.
#[derive(Clone)]
pub struct Identity {
    /// The kind, as in the names of IAM's actions.
    pub(super) kind: &'static str,
    name: String,
}

impl FromStr for Identity {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (prefix, name) = text.split_once('/').unwrap_or_default();
        let kind = [USER, GROUP, ROLE].into_iter().find(|kind| kind.eq_ignore_ascii_case(prefix));
        Ok(Self {
            kind: kind.ok_or("expected user/NAME, group/NAME or role/NAME")?,
            name: name.to_owned(),
        })
    }
}

impl Identity {
    /// Returns a request that names this identity. `*` in `action` stands for the kind.
    pub(super) fn request(&self, action: &str) -> Request {
        Request::new(&action.replace('*', self.kind))
            .with(&format!("{}Name", self.kind), &self.name)
    }
}

/// The commands of `keyward user`.
#[derive(Subcommand)]
pub enum UserCommand {
    /// Create a user, without permissions or credentials
    #[command(after_help = "Example:
  keyward user create ada --tag team=shop
  keyward policy attach KeywardKeyUser user/ada
  keyward access-key create arn:aws:iam::111122223333:user/ada               for the AWS CLI and SDKs
  keyward principal renew arn:aws:iam::111122223333:user/ada --out ada       a certificate")]
    Create(CreateArgs),
    #[command(flatten)]
    Common(CommonCommand),
    #[command(flatten)]
    Tags(TagCommand),
}

/// The commands of `keyward group`.
#[derive(Subcommand)]
pub enum GroupCommand {
    /// Create a group
    #[command(after_help = "Example:\n  keyward group create analysts")]
    Create {
        /// Name of the group
        name: String,
    },
    #[command(flatten)]
    Common(CommonCommand),
    /// Add a user to a group. The group's policies then apply to the user
    #[command(after_help = "Example:\n  keyward group add-user analysts ada")]
    AddUser(Membership),
    /// Remove a user from a group
    RemoveUser(Membership),
}

#[derive(Args)]
pub struct Membership {
    /// Name of the group
    group: String,
    /// Name of the user
    user: String,
}

/// The commands of `keyward role`.
#[derive(Subcommand)]
pub enum RoleCommand {
    /// Create a role
    #[command(after_help = r#"Example:
  keyward role create reader --trust trust.json

trust.json:
  {"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "sts:AssumeRole",
    "Principal": {"AWS": "arn:aws:iam::111122223333:user/ada"}}}"#)]
    Create {
        #[command(flatten)]
        common: CreateArgs,
        /// Trust policy, which says who may assume the role; - for standard input
        #[arg(long, value_name = "FILE")]
        trust: PathBuf,
        /// Description of the role
        #[arg(long)]
        description: Option<String>,
        /// Maximum lifetime of a session in seconds (3600 to 43200) [default: 3600]
        #[arg(long, value_name = "SECONDS")]
        max_session: Option<u32>,
    },
    #[command(flatten)]
    Common(CommonCommand),
    /// Replace the trust policy. Existing sessions stay valid
    #[command(after_help = "Example:\n  keyward role set-trust reader trust.json")]
    SetTrust {
        /// Name of the role
        name: String,
        /// Trust policy; - for standard input
        file: PathBuf,
    },
    #[command(flatten)]
    Tags(TagCommand),
    /// Print temporary credentials of a role, for the AWS CLI and SDKs. Never calls as an operator
    #[command(after_help = "Examples:
  keyward role assume reader
  keyward role assume arn:aws:iam::444455556666:role/reader --external-id shop --valid 900")]
    Assume {
        /// Name or ARN of the role
        role: String,
        /// Name of the session in the audit trail
        #[arg(long, default_value = "keyward", value_name = "NAME")]
        session_name: String,
        /// Lifetime of the session in seconds [default: 3600]
        #[arg(long, value_name = "SECONDS")]
        valid: Option<u32>,
        /// Value of sts:ExternalId, if the trust policy requires it
        #[arg(long, value_name = "ID")]
        external_id: Option<String>,
        /// Session policy, which limits the role's permissions; - for standard input
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
        /// Tag of the session. Can be given several times
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
    },
}

#[derive(Args)]
pub struct CreateArgs {
    /// Name, unique in the account
    name: String,
    /// Path in the ARN, such as /shop/
    #[arg(long)]
    path: Option<String>,
    /// Name or ARN of the managed policy that is the permissions boundary
    #[arg(long, value_name = "POLICY")]
    boundary: Option<String>,
    /// Tag. Can be given several times
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_pair)]
    tags: Vec<(String, String)>,
}

#[derive(Subcommand)]
pub enum CommonCommand {
    /// List all in the account
    List,
    /// Show the properties and policies
    Show {
        /// Name, as in `list`
        name: String,
    },
    /// Delete permanently. First remove the policies, memberships and access keys
    Delete {
        /// Name, as in `list`
        name: String,
    },
}

#[derive(Subcommand)]
pub enum TagCommand {
    /// Add or change tags, which policies read as aws:PrincipalTag/NAME
    Tag {
        /// Name, as in `list`
        name: String,
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
    },
    /// Remove tags
    Untag {
        /// Name, as in `list`
        name: String,
        #[arg(required = true, value_name = "TAG")]
        tags: Vec<String>,
    },
}

impl UserCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Create(args) => create(actions, USER, args.request(actions, USER).await?).await,
            Self::Common(command) => command.run(actions, USER).await,
            Self::Tags(command) => command.run(actions, USER).await,
        }
    }
}

impl GroupCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        let (action, Membership { group, user }, done) = match self {
            Self::Create { name } => {
                return create(
                    actions,
                    GROUP,
                    Request::new("CreateGroup").with("GroupName", &name),
                )
                .await;
            }
            Self::Common(command) => return command.run(actions, GROUP).await,
            Self::AddUser(membership) => ("AddUserToGroup", membership, "added"),
            Self::RemoveUser(membership) => ("RemoveUserFromGroup", membership, "removed"),
        };
        actions
            .change(Request::new(action).with("GroupName", &group).with("UserName", &user), done)
            .await
    }
}

impl RoleCommand {
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        account: Option<AccountId>,
    ) -> Result<(), Failure> {
        let actions = &match self {
            Self::Assume { .. } if account.is_some() => {
                return Err(Failure::usage("`role assume` has no --account")
                    .next("pass the ARN of the role"));
            }
            Self::Assume { .. } => Actions::as_principal(connect)?,
            _ => Actions::as_operator(connect, account)?,
        };
        match self {
            Self::Create { common, trust, description, max_session } => {
                let request = common
                    .request(actions, ROLE)
                    .await?
                    .with("AssumeRolePolicyDocument", &read_policy(&trust)?)
                    .optional("Description", description)
                    .optional("MaxSessionDuration", max_session);
                create(actions, ROLE, request).await
            }
            Self::Common(command) => command.run(actions, ROLE).await,
            Self::SetTrust { name, file } => {
                let request = Request::new("UpdateAssumeRolePolicy")
                    .with("RoleName", &name)
                    .with("PolicyDocument", &read_policy(&file)?);
                actions.change(request, "the trust policy was replaced").await
            }
            Self::Tags(command) => command.run(actions, ROLE).await,
            Self::Assume { role, session_name, valid, external_id, policy, tags } => {
                let request = Request::new("AssumeRole")
                    .with("RoleArn", &actions.arn("role", &role).await?)
                    .with("RoleSessionName", &session_name)
                    .optional("DurationSeconds", valid)
                    .optional("ExternalId", external_id)
                    .optional("Policy", policy.as_deref().map(read_policy).transpose()?)
                    .pairs("Tags", &tags);
                actions.begin_session(request, "assume the role again").await
            }
        }
    }
}

impl CreateArgs {
    async fn request(self, actions: &Actions, kind: &'static str) -> Result<Request, Failure> {
        let request = Identity { kind, name: self.name }.request("Create*");
        let request = request.optional("Path", self.path).pairs("Tags", &self.tags);
        Ok(match self.boundary {
            Some(policy) => {
                request.with("PermissionsBoundary", &policy_arn(actions, &policy).await?)
            }
            None => request,
        })
    }
}

impl CommonCommand {
    async fn run(self, actions: &Actions, kind: &'static str) -> Result<(), Failure> {
        match self {
            Self::List => {
                let request = Request::new(&format!("List{kind}s"));
                let columns = [&format!("{kind}Name"), "Arn", "CreateDate"];
                actions.print_all(request, &format!("{kind}s"), &columns).await.map(drop)
            }
            Self::Show { name } => show(actions, &Identity { kind, name }).await,
            Self::Delete { name } => {
                actions.change(Identity { kind, name }.request("Delete*"), "deleted").await
            }
        }
    }
}

impl TagCommand {
    async fn run(self, actions: &Actions, kind: &'static str) -> Result<(), Failure> {
        let (request, done) = match self {
            Self::Tag { name, tags } => {
                (Identity { kind, name }.request("Tag*").pairs("Tags", &tags), "tagged")
            }
            Self::Untag { name, tags } => {
                (Identity { kind, name }.request("Untag*").list("TagKeys", &tags), "untagged")
            }
        };
        actions.change(request, done).await
    }
}

async fn create(actions: &Actions, kind: &str, request: Request) -> Result<(), Failure> {
    let created = actions.call(request).await?;
    actions.print_object(&created[kind], &[&format!("{kind}Name"), "Arn", "CreateDate"]);
    Ok(())
}

async fn show(actions: &Actions, identity: &Identity) -> Result<(), Failure> {
    let kind = identity.kind;
    let column =
        |all: &Value, name: &str| items(all).iter().map(|item| item[name].clone()).collect();
    let mut response = actions.all_pages(identity.request("Get*"), "Users").await?;
    let mut shown = response[kind].take();
    let attached =
        actions.list(identity.request("ListAttached*Policies"), "AttachedPolicies").await?;
    shown["AttachedPolicies"] = column(&attached, "PolicyArn");
    shown["InlinePolicies"] =
        actions.list(identity.request("List*Policies"), "PolicyNames").await?;
    shown["PermissionsBoundary"] = shown["PermissionsBoundary"]["PermissionsBoundaryArn"].clone();
    if kind == GROUP {
        shown["Users"] = column(&response["Users"], "UserName");
    } else {
        let tags = items(&shown["Tags"]).iter();
        shown["Tags"] = tags.map(|tag| (text(&tag["Key"]), text(&tag["Value"]))).collect();
    }
    if kind == USER {
        let groups = actions.list(identity.request("ListGroupsForUser"), "Groups").await?;
        shown["Groups"] = column(&groups, "GroupName");
    }
    // On one line.
    if let Ok(trust) = text(&shown["AssumeRolePolicyDocument"]).parse::<Value>() {
        shown["TrustPolicy"] = trust.to_string().into();
    }
    actions.print_object(
        &shown,
        &[
            &format!("{kind}Name"),
            &format!("{kind}Id"),
            "Arn",
            "CreateDate",
            "Description",
            "MaxSessionDuration",
            "Tags",
            "Groups",
            "Users",
            "AttachedPolicies",
            "InlinePolicies",
            "PermissionsBoundary",
            "TrustPolicy",
        ],
    );
    Ok(())
}
