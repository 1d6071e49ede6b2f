//! `keyward user`, `keyward group` and `keyward role`.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use keyward_api::actions::Call;
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::responses::Paged;
use keyward_api::responses::{Described, IamEntity};
use keyward_model::AccountId;
use keyward_terminal::output::{Format, print_columns, print_json};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields, value};
use serde_json::Value;

use super::policies::policy_arn;
use super::{Actions, Request};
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
    /// Returns a request about this identity. `of_users` is the action that does the same for users.
    pub(super) fn request<A: Takes<p::UserName>>(&self, of_users: A) -> Request<A> {
        Request::new(of_users).on(self.kind, &self.name)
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
            Self::Create(args) => {
                let request = Request::new(calls::CreateUser).with(p::UserName, &args.name);
                create(actions, USER, args.add_to(request, actions).await?).await
            }
            Self::Common(command) => command.run(actions, USER).await,
            Self::Tags(command) => command.run(actions, USER).await,
        }
    }
}

impl GroupCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        match self {
            Self::Create { name } => {
                create(actions, GROUP, Request::new(calls::CreateGroup).with(p::GroupName, name))
                    .await
            }
            Self::Common(command) => command.run(actions, GROUP).await,
            Self::AddUser(Membership { group, user }) => {
                let request = Request::new(calls::AddUserToGroup).with(p::GroupName, group);
                actions.change(request.with(p::UserName, user), "added").await
            }
            Self::RemoveUser(Membership { group, user }) => {
                let request = Request::new(calls::RemoveUserFromGroup).with(p::GroupName, group);
                actions.change(request.with(p::UserName, user), "removed").await
            }
        }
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
                let request = Request::new(calls::CreateRole).with(p::RoleName, &common.name);
                let request = common
                    .add_to(request, actions)
                    .await?
                    .with(p::AssumeRolePolicyDocument, &read_policy(&trust)?)
                    .optional(p::Description, description)
                    .optional(p::MaxSessionDuration, max_session);
                create(actions, ROLE, request).await
            }
            Self::Common(command) => command.run(actions, ROLE).await,
            Self::SetTrust { name, file } => {
                let request = Request::new(calls::UpdateAssumeRolePolicy)
                    .with(p::RoleName, &name)
                    .with(p::PolicyDocument, &read_policy(&file)?);
                actions.change(request, "the trust policy was replaced").await
            }
            Self::Tags(command) => command.run(actions, ROLE).await,
            Self::Assume { role, session_name, valid, external_id, policy, tags } => {
                let request = Request::new(calls::AssumeRole)
                    .with(p::RoleArn, &actions.arn("role", &role).await?)
                    .with(p::RoleSessionName, &session_name)
                    .optional(p::DurationSeconds, valid)
                    .optional(p::ExternalId, external_id)
                    .optional(p::Policy, policy.as_deref().map(read_policy).transpose()?)
                    .pairs(p::Tags, &tags);
                keyward_terminal::output::check_secret_output()?;
                let session = actions.call(request).await?;
                let arn = session.assumed_role_user.map(|user| user.arn);
                actions.print_session(arn, &session.credentials, "assume the role again")
            }
        }
    }
}

impl CreateArgs {
    async fn add_to<A>(self, request: Request<A>, actions: &Actions) -> Result<Request<A>, Failure>
    where
        A: Takes<p::Path> + Takes<p::Tags> + Takes<p::PermissionsBoundary>,
    {
        let request = request.optional(p::Path, self.path).pairs(p::Tags, &self.tags);
        Ok(match self.boundary {
            Some(policy) => {
                request.with(p::PermissionsBoundary, &policy_arn(actions, &policy).await?)
            }
            None => request,
        })
    }
}

impl CommonCommand {
    async fn run(self, actions: &Actions, kind: &'static str) -> Result<(), Failure> {
        match self {
            Self::List => {
                let mut all =
                    actions.all_pages(Request::new(calls::ListUsers).for_kind(kind)).await?;
                let rows = Vec::from_iter(all.items().iter().map(|one| summary(kind, one)));
                match actions.format {
                    Format::Json => {
                        print_json(Fields::from_iter([(format!("{kind}s"), value(&rows))]))
                    }
                    Format::Table => {
                        print_columns(&[&format!("{kind}Name"), "Arn", "CreateDate"], &rows)
                    }
                }
                Ok(())
            }
            Self::Show { name } => show(actions, &Identity { kind, name }).await,
            Self::Delete { name } => {
                actions.change(Identity { kind, name }.request(calls::DeleteUser), "deleted").await
            }
        }
    }
}

impl TagCommand {
    async fn run(self, actions: &Actions, kind: &'static str) -> Result<(), Failure> {
        match self {
            Self::Tag { name, tags } => {
                let request = Identity { kind, name }.request(calls::TagUser).pairs(p::Tags, &tags);
                actions.change(request, "tagged").await
            }
            Self::Untag { name, tags } => {
                let request =
                    Identity { kind, name }.request(calls::UntagUser).list(p::TagKeys, &tags);
                actions.change(request, "untagged").await
            }
        }
    }
}

pub(super) async fn create(
    actions: &Actions,
    kind: &str,
    request: Request<impl Call<Response = Described>>,
) -> Result<(), Failure> {
    let created = actions.call(request).await?.entity();
    actions.print_object(&summary(kind, &created));
    Ok(())
}

fn summary(kind: &str, entity: &IamEntity) -> Fields {
    let name = Fields::from_iter([(format!("{kind}Name"), entity.named.name().into())]);
    name.and(fields![Arn = entity.arn, CreateDate = entity.create_date])
}

async fn show(actions: &Actions, identity: &Identity) -> Result<(), Failure> {
    let kind = identity.kind;
    let names = |all: Option<Vec<IamEntity>>| {
        all.map(|all| Value::from_iter(all.iter().map(|one| one.named.name())))
    };
    let (entity, users) = if kind == GROUP {
        let found = actions
            .all_pages(Request::new(calls::GetGroup).with(p::GroupName, &identity.name))
            .await?;
        (found.group.unwrap_or_default(), found.users)
    } else {
        (actions.call(identity.request(calls::GetUser)).await?.entity(), None)
    };
    let attached = actions
        .all_pages(identity.request(calls::ListAttachedUserPolicies))
        .await?
        .attached_policies;
    let inline = actions.all_pages(identity.request(calls::ListUserPolicies)).await?.policy_names;
    let groups = match kind {
        USER => actions.all_pages(identity.request(calls::ListGroupsForUser)).await?.groups,
        _ => None,
    };
    let tags = entity.tags.iter().flatten().map(|tag| (tag.key.as_str(), tag.value.as_str()));
    let trust =
        entity.assume_role_policy_document.as_ref().and_then(|text| text.parse::<Value>().ok());
    let mut shown = fields![
        UserName = entity.named.user_name,
        UserId = entity.named.user_id,
        GroupName = entity.named.group_name,
        GroupId = entity.named.group_id,
        RoleName = entity.named.role_name,
        RoleId = entity.named.role_id
    ];
    shown.add(fields![
        Arn = entity.arn,
        CreateDate = entity.create_date,
        Description = entity.description,
        MaxSessionDuration = entity.max_session_duration,
        Tags = (kind != GROUP).then(|| Value::from_iter(tags)),
        Groups = names(groups),
        Users = names(users),
        AttachedPolicies = Vec::from_iter(attached.into_iter().map(|one| one.policy_arn)),
        InlinePolicies = inline,
        PermissionsBoundary = entity.permissions_boundary.map(|it| it.permissions_boundary_arn),
        TrustPolicy = trust.map(|it| it.to_string())
    ]);
    actions.print_object(&shown);
    Ok(())
}
