//! Reads the policies of identities, as far as the caller may.

use futures_util::future::try_join_all;
use keyward_api::actions::Call;
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::responses::{AttachedPolicy, FoundIdentity};
use keyward_commands::Request;
use keyward_commands::access::all_pages;
use keyward_commands::audit::account_events::AccountEvents;

use crate::actor::{Actor, May, Permissions};
use crate::html::{Shell, account_of, short_name};
use crate::problem::Problem;
use crate::visit::Visit;

const ACTIONS: [&str; 16] = [
    "keyward:LookupEvents",
    "keyward:ReviewAccess",
    "iam:ListAccessKeys",
    "iam:GetAccessKeyLastUsed",
    "keyward:SearchIdentities",
    "keyward:ExplainRequest",
    "keyward:SimulateRequest",
    "keyward:GetUsage",
    "iam:GetRole",
    "iam:ListGroupPolicies",
    "iam:ListAttachedGroupPolicies",
    "iam:GetUserPolicy",
    "iam:GetRolePolicy",
    "iam:GetGroupPolicy",
    "iam:GetPolicy",
    "iam:GetPolicyVersion",
];

/// The analyst. It makes no call that its permissions rule out.
pub(crate) struct Reader<'a> {
    actor: &'a Actor,
    permissions: Permissions,
}

/// A user, a group or a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder<'a> {
    /// As in the names of IAM's actions: `User`, `Group` or `Role`.
    pub kind: &'static str,
    pub name: &'a str,
}

/// A policy that applies to an identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub name: String,
    /// The policy's ARN. An inline policy has none.
    pub arn: Option<String>,
    /// The group through which it applies.
    pub group: Option<String>,
    pub is_boundary: bool,
}

/// A principal, with the policies that apply to it.
pub(crate) struct Entity {
    /// A row of SearchIdentities.
    pub row: FoundIdentity,
    /// How many linked Regions have another principal with this ARN.
    pub namesakes: usize,
    pub policies: Vec<Held>,
    /// Why the list of the entity's policies may be incomplete.
    pub incomplete: Option<Problem>,
}

impl<'a> Holder<'a> {
    /// Creates a holder. `kind` is `user`, `group` or `role`.
    pub fn new(kind: &str, name: &'a str) -> Option<Self> {
        let kind = ["User", "Group", "Role"].into_iter().find(|it| it.to_lowercase() == kind)?;
        Some(Self { kind, name })
    }

    /// Returns the holder for the ARN of a user, a role, or a role's session.
    pub fn of(arn: &'a str) -> Option<Self> {
        match short_name(arn).split_once('/')? {
            ("assumed-role", path) => Self::new("role", path.split('/').next()?),
            (kind, path) => Self::new(kind, path.rsplit('/').next()?),
        }
    }

    /// Returns a name such as `user/ada`.
    pub fn short_name(self) -> String {
        format!("{}/{}", self.kind.to_lowercase(), self.name)
    }

    /// `of_users` is the action that does the same for users.
    fn request<A: Takes<p::UserName>>(self, of_users: A) -> Request<A> {
        Request::new(of_users).on(self.kind, self.name)
    }
}

impl<'a> Reader<'a> {
    pub async fn new(visit: &'a Visit) -> Result<Self, Problem> {
        let actor = visit.analyst()?;
        Ok(Self { actor, permissions: actor.permissions(None, &ACTIONS).await? })
    }

    pub fn arn(&self) -> &str {
        self.actor.arn()
    }

    /// Fails if the reader may not take `action`, which must be one of `ACTIONS`.
    pub fn require(&self, action: &str) -> Result<(), Problem> {
        match self.permissions.of(action) {
            May::No(reason) => Err(Problem::not_allowed(reason).next(
                "Ask for the policy `KeywardAccessAuditor`, or start the console with an \
                 operator's certificate.",
            )),
            May::Yes | May::WithApproval => Ok(()),
        }
    }

    /// Returns the account that an operator must name to reach this ARN.
    pub fn other_account<'t>(&self, arn: &'t str) -> Option<&'t str> {
        let is_operator = self.actor.profile.is_operator == Some(true);
        account_of(arn).filter(|account| is_operator && account_of(self.arn()) != Some(account))
    }

    /// Adds `--account` to a command, if an operator must name the account of `arn`.
    pub fn command(&self, arn: &str, command: Shell) -> Shell {
        command.option("--account", self.other_account(arn))
    }

    /// Searches for the newest events of a principal.
    pub fn events(&self, arn: &str, limit: usize) -> Result<AccountEvents<'_>, Problem> {
        self.require("keyward:LookupEvents")?;
        let request = Request::new(calls::LookupEvents)
            .with(p::Principal, arn)
            .optional(p::Account, self.other_account(arn));
        Ok(AccountEvents::new(self.actor.client()?, request, true, limit))
    }

    /// Calls one of `ACTIONS` in the account of an ARN.
    pub async fn call<A: Call>(
        &self,
        arn: &str,
        request: Request<A>,
    ) -> Result<A::Response, Problem> {
        let (name, _) = request.clone().into_parts();
        let action = ACTIONS.iter().find(|action| action.split(':').nth(1) == Some(&name));
        let action = action.copied().unwrap_or_default();
        self.require(action)?;
        let account = self.other_account(arn);
        let is_own = account_of(arn).is_none_or(|it| account_of(self.arn()) == Some(it));
        if action.starts_with("iam:") && account.is_none() && !is_own {
            return Err(Problem::not_allowed("The policies of another account are private."));
        }
        self.actor.call(request.optional(p::Account, account)).await
    }

    async fn policies_of_group(&self, arn: &str, name: &str) -> Result<Vec<Held>, Problem> {
        let group = Holder { kind: "Group", name };
        let (inline, attached) = tokio::try_join!(
            all_pages(group.request(calls::ListUserPolicies), |page| self.call(arn, page)),
            all_pages(group.request(calls::ListAttachedUserPolicies), |page| self.call(arn, page)),
        )?;
        Ok(held(&inline.policy_names, &attached.attached_policies, Some(name)))
    }

    /// Looks up an entity by its ARN, a session's ARN, or a name such as `user/ada`.
    pub async fn entity(&self, name: &str) -> Result<Entity, Problem> {
        // To look up one principal needs no permission.
        let found =
            self.actor.call(Request::new(calls::SearchIdentities).with(p::Principal, name)).await?;
        let rows = found.identities.as_slice();
        let region = self.actor.profile.region.as_deref();
        let row = rows.iter().find(|row| row.home_region.as_deref() == region).or(rows.first());
        let row =
            row.ok_or_else(|| Problem::not_found(format!("There is no principal {name}.")))?;
        let mut policies = held(
            row.inline_policies.as_deref().unwrap_or_default(),
            row.attached_policies.as_deref().unwrap_or_default(),
            None,
        );
        let hidden = row.hidden.iter().map(String::as_str);
        let hidden: Vec<_> = hidden.filter(|action| action.starts_with("iam:")).collect();
        let mut incomplete = (!hidden.is_empty()).then(|| {
            Problem::not_allowed(format!(
                "To see all its policies, you need {}.",
                hidden.join(", ")
            ))
        });
        let groups = row.groups.as_deref().unwrap_or_default().iter();
        let groups =
            groups.map(|it| self.policies_of_group(row.arn.as_str(), it.group_name.as_str()));
        match try_join_all(groups).await {
            Ok(of_groups) => policies.extend(of_groups.concat()),
            Err(problem) => incomplete = Some(problem),
        }
        policies.extend(row.permissions_boundary.as_deref().map(|arn| Held {
            name: arn.rsplit('/').next().unwrap_or(arn).to_owned(),
            arn: Some(arn.to_owned()),
            group: None,
            is_boundary: true,
        }));
        Ok(Entity { row: row.clone(), namesakes: rows.len() - 1, policies, incomplete })
    }

    /// Returns an inline policy of a holder in the account of an ARN.
    pub async fn inline(
        &self,
        arn: &str,
        holder: Holder<'_>,
        name: &str,
    ) -> Result<String, Problem> {
        let found =
            self.call(arn, holder.request(calls::GetUserPolicy).with(p::PolicyName, name)).await?;
        Ok(found.policy_document)
    }

    /// Returns the version of a managed policy that is in force.
    pub async fn managed(&self, arn: &str) -> Result<String, Problem> {
        let policy = self.call(arn, Request::new(calls::GetPolicy).with(p::PolicyArn, arn)).await?;
        let version = policy.entity().default_version_id.unwrap_or_default();
        let request = Request::new(calls::GetPolicyVersion)
            .with(p::PolicyArn, arn)
            .with(p::VersionId, version);
        Ok(self.call(arn, request).await?.policy_version.document.unwrap_or_default())
    }

    /// Returns the trust policy of a role in the account of an ARN.
    pub async fn trust(&self, arn: &str, name: &str) -> Result<String, Problem> {
        let role = self.call(arn, Holder { kind: "Role", name }.request(calls::GetUser)).await?;
        let policy = role.entity().assume_role_policy_document;
        policy.ok_or_else(|| Problem::not_found("The role has no trust policy."))
    }
}

fn held(inline: &[String], attached: &[AttachedPolicy], group: Option<&str>) -> Vec<Held> {
    let held = |name: &str, arn: Option<&str>| Held {
        name: name.to_owned(),
        arn: arn.map(str::to_owned),
        group: group.map(str::to_owned),
        is_boundary: false,
    };
    let attached = attached.iter().map(|it| held(&it.policy_name, Some(&it.policy_arn)));
    inline.iter().map(|name| held(name, None)).chain(attached).collect()
}

/// Returns whether a managed policy is one of those that nobody can change.
pub(crate) fn is_built_in(arn: &str) -> bool {
    arn.starts_with("arn:aws:iam::aws:")
}
