//! The commands of `docs/govern/policies.md`, and their calls of actions.

mod approvals;
mod explain;
mod identities;
mod key_access;
mod oidc_providers;
mod policies;
mod policy_review;

mod request_review;
mod search;
mod services;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_api::actions::Call;
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_api::responses::{Paged, SessionCredentials};
use keyward_client::Client;
use keyward_model::AccountId;
use keyward_terminal::output::{Format, format_fields, print_done, print_fields, print_secret};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields, with_spinner};
use serde_json::Value;

pub use explain::WhoCanArgs;
pub(crate) use explain::parse_issuer;
pub use key_access::KeyAccessArgs;
pub use keyward_api::actions::Request;
pub use search::{KeySearchArgs, PrincipalSearchArgs, list_keys};

const CALLER_HELP: &str = "These commands call with the certificate on the command line. Otherwise they prefer \
     KEYWARD_OPERATOR_CERT to KEYWARD_CERT.";

/// The commands for identities, policies and approvals.
#[derive(Subcommand)]
pub enum AccessCommand {
    /// Manage IAM users
    #[command(after_help = CALLER_HELP)]
    User(InAccount<identities::UserCommand>),
    /// Manage groups of users
    #[command(after_help = CALLER_HELP)]
    Group(InAccount<identities::GroupCommand>),
    /// Manage and assume roles
    #[command(after_help = CALLER_HELP)]
    Role(InAccount<identities::RoleCommand>),
    /// Manage IAM policies, simulate calls, and find mistakes in policies
    #[command(after_help = CALLER_HELP)]
    Policy(InAccount<policies::PolicyCommand>),
    /// Manage OpenID Connect providers, whose tokens workloads exchange for a role's session
    #[command(after_help = CALLER_HELP)]
    OidcProvider(InAccount<oidc_providers::OidcProviderCommand>),
    /// Register and restrict services, which use keys for their callers (operators only)
    #[command(subcommand)]
    Service(services::ServiceCommand),
    /// Show what decided a past call, and one change that would alter the result
    #[command(after_help = "Example:\n  keyward explain 1234abcd-12ab-34cd-56ef-1234567890ab")]
    Explain {
        /// Id of the request, from the message of a denial or from the audit trail
        request_id: String,
    },
    /// Require a second person for operations, and approve or deny requests
    #[command(subcommand, after_help = CALLER_HELP)]
    Approval(approvals::ApprovalCommand),
}

/// A command, and the account that it applies to.
#[derive(Args)]
pub struct InAccount<C: Subcommand> {
    /// Id of the account (operators only) [default: your own]
    #[arg(long, global = true)]
    pub account: Option<AccountId>,
    #[command(subcommand)]
    pub command: C,
}

impl AccessCommand {
    /// Returns the commands that list what this command can refer to.
    pub fn list_commands(&self) -> &'static str {
        match self {
            Self::User(_) => "keyward user list",
            Self::Group(_) => "keyward group list, keyward user list",
            Self::Role(_) => "keyward role list",
            Self::Policy(_) => "keyward policy list, keyward user|group|role|key list",
            Self::OidcProvider(_) => "keyward oidc-provider list",
            Self::Service(_) => "keyward service list",
            Self::Explain { .. } => "keyward audit query",
            Self::Approval(_) => "keyward approval list, keyward principal list",
        }
    }

    /// Returns the file with the policy that the command sends.
    pub fn policy_file(&self) -> Option<&PathBuf> {
        use identities::RoleCommand as Role;
        use policies::PolicyCommand as Policy;
        match self {
            Self::Role(args) => match &args.command {
                Role::Create { trust: file, .. } | Role::SetTrust { file, .. } => Some(file),
                Role::Assume { policy, .. } => policy.as_ref(),
                _ => None,
            },
            Self::Policy(args) => match &args.command {
                Policy::Create { file, .. }
                | Policy::Update { file, .. }
                | Policy::Put { file, .. } => Some(file),
                Policy::Lint(args) => args.file.as_ref(),
                Policy::Preview(args) => Some(&args.file),
                _ => None,
            },
            _ => None,
        }
    }

    pub async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let actions = |account| Actions::as_operator(connect, account);
        match self {
            Self::User(args) => args.command.run(&actions(args.account)?).await,
            Self::Group(args) => args.command.run(&actions(args.account)?).await,
            Self::Role(args) => args.command.run(connect, args.account).await,
            Self::Policy(args) => args.command.run(&actions(args.account)?).await,
            Self::OidcProvider(args) => args.command.run(&actions(args.account)?).await,
            Self::Service(command) => {
                let (client, format) = (connect.operator()?, connect.output);
                command.run(&Actions { client, account: None, format }).await
            }
            Self::Explain { request_id } => explain::explain(&actions(None)?, &request_id).await,
            Self::Approval(command) => command.run(connect, &actions(None)?).await,
        }
    }
}

/// Calls actions in one account, and prints their results.
pub struct Actions {
    client: Client,
    account: Option<AccountId>,
    pub format: Format,
}

impl Actions {
    /// Calls with the certificate that `CALLER_HELP` describes.
    pub fn as_operator(connect: &ConnectArgs, account: Option<AccountId>) -> Result<Self, Failure> {
        Ok(Self { client: connect.operator_or_caller()?, account, format: connect.output })
    }

    /// Calls with `--cert`.
    pub fn as_principal(connect: &ConnectArgs) -> Result<Self, Failure> {
        Ok(Self { client: connect.client()?, account: None, format: connect.output })
    }

    pub async fn call<A: Call>(&self, request: Request<A>) -> Result<A::Response, Failure> {
        let call = Box::pin(self.client.act(request.optional(p::Account, self.account)));
        Ok(with_spinner("waiting for the Region", call).await?)
    }

    /// Returns the last page, with the items of all pages.
    pub async fn all_pages<A: Takes<p::Marker, Response: Paged>>(
        &self,
        request: Request<A>,
    ) -> Result<A::Response, Failure> {
        all_pages(request, |page| self.call(page)).await
    }

    pub async fn change<A: Call>(&self, request: Request<A>, done: &str) -> Result<(), Failure> {
        self.call(request).await?;
        print_done(self.format, done);
        Ok(())
    }

    /// Returns the ARN of a role or a policy of the account, unless `name` is an ARN already.
    pub async fn arn(&self, kind: &str, name: &str) -> Result<String, Failure> {
        let account = match self.account {
            _ if name.starts_with("arn:") => return Ok(name.to_owned()),
            Some(account) => account.to_string(),
            None => self.call(Request::new(calls::GetCallerIdentity)).await?.account,
        };
        Ok(format!("arn:aws:iam::{account}:{kind}/{name}"))
    }

    pub fn print_session(
        &self,
        arn: Option<String>,
        credentials: &SessionCredentials,
        if_lost: &str,
    ) -> Result<(), Failure> {
        let secrets = fields![
            AccessKeyId = credentials.access_key_id,
            SecretAccessKey = credentials.secret_access_key,
            SessionToken = credentials.session_token,
            Expiration = credentials.expiration
        ];
        let shown = fields![Arn = arn].and(secrets);
        print_secret(&format_fields(self.format, &shown), if_lost)
    }

    /// Prints the members that are not null. In a table, each item of an array gets its own line.
    fn print_object(&self, members: &Fields) {
        let mut shown = Vec::new();
        for (mut name, value) in members.iter() {
            match value.clone() {
                Value::Null => {}
                Value::Array(items) if self.format == Format::Table => {
                    shown.extend(items.into_iter().map(|item| (std::mem::take(&mut name), item)));
                }
                value => shown.push((name, value)),
            }
        }
        print_fields(self.format, &Fields::from_iter(shown));
    }
}

/// Gets each page with `call`. Returns the last one, with the items of all.
pub async fn all_pages<
    A: Takes<p::Marker, Response: Paged>,
    E,
    F: Future<Output = Result<A::Response, E>>,
>(
    mut request: Request<A>,
    call: impl Fn(Request<A>) -> F,
) -> Result<A::Response, E> {
    let mut all = Vec::new();
    loop {
        let mut page = call(request.clone()).await?;
        all.append(page.items());
        let Some(marker) = page.marker() else {
            *page.items() = all;
            return Ok(page);
        };
        request = request.with(p::Marker, marker);
    }
}

pub fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}
