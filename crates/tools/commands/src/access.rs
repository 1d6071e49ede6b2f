//! The commands of `docs/govern/policies.md`, and their calls of actions.

mod approvals;
mod explain;
mod identities;
mod key_access;
mod oidc_providers;
mod policies;
mod policy_review;
mod request;
mod request_review;
mod search;
mod services;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use keyward_client::Client;
use keyward_model::AccountId;
use keyward_terminal::output::{
    Format, check_secret_output, format_fields, print_done, print_fields, print_list, print_secret,
};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};
use serde_json::Value;

pub use explain::WhoCanArgs;
pub(crate) use explain::parse_issuer;
pub use key_access::KeyAccessArgs;
pub use request::Request;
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

    pub async fn call(&self, request: Request) -> Result<Value, Failure> {
        let (action, parameters) = request.optional("Account", self.account).into_parts();
        let call = Box::pin(self.client.call_action(&action, parameters));
        let json = with_spinner("waiting for the Region", call).await?;
        serde_json::from_str(&json).map_err(Failure::from_error)
    }

    /// Returns the last page, with the items of all pages in its member `list`.
    pub async fn all_pages(&self, mut request: Request, list: &str) -> Result<Value, Failure> {
        let mut all = Vec::new();
        loop {
            let mut page = self.call(request.clone()).await?;
            all.extend_from_slice(items(&page[list]));
            let Some(marker) = page["Marker"].as_str() else {
                page[list] = all.into();
                return Ok(page);
            };
            request = request.with("Marker", marker);
        }
    }

    pub async fn list(&self, request: Request, list: &str) -> Result<Value, Failure> {
        Ok(self.all_pages(request, list).await?[list].take())
    }

    pub async fn change(&self, request: Request, done: &str) -> Result<(), Failure> {
        self.call(request).await?;
        print_done(self.format, done);
        Ok(())
    }

    /// Returns the ARN of a role or a policy of the account, unless `name` is an ARN already.
    pub async fn arn(&self, kind: &str, name: &str) -> Result<String, Failure> {
        let account = match self.account {
            _ if name.starts_with("arn:") => return Ok(name.to_owned()),
            Some(account) => account.to_string(),
            None => {
                text(&self.call(Request::new("GetCallerIdentity")).await?["Account"]).to_owned()
            }
        };
        Ok(format!("arn:aws:iam::{account}:{kind}/{name}"))
    }

    /// Begins a session, and prints its credentials.
    async fn begin_session(&self, request: Request, if_lost: &str) -> Result<(), Failure> {
        check_secret_output()?;
        self.print_session(&self.call(request).await?, if_lost)
    }

    pub fn print_session(&self, session: &Value, if_lost: &str) -> Result<(), Failure> {
        let arn = session.pointer("/AssumedRoleUser/Arn").unwrap_or(&session["Arn"]);
        let mut shown = vec![("Arn", arn.clone())];
        shown.extend(fields(
            &session["Credentials"],
            &["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"],
        ));
        print_secret(&format_fields(self.format, &shown), if_lost)
    }

    /// Prints those of the named members that the object has. In a table, each item of an array
    /// gets its own line.
    fn print_object(&self, object: &Value, names: &[&str]) {
        let mut shown = Vec::new();
        for (mut name, value) in fields(object, names) {
            match value {
                Value::Array(items) if self.format == Format::Table => {
                    shown.extend(items.into_iter().map(|item| (std::mem::take(&mut name), item)));
                }
                value => shown.push((name, value)),
            }
        }
        print_fields(self.format, &shown);
    }

    /// Prints the items of all pages, and returns their number.
    async fn print_all(
        &self,
        request: Request,
        list: &str,
        columns: &[&str],
    ) -> Result<usize, Failure> {
        let all = self.list(request, list).await?;
        let row = |item: &Value| columns.iter().map(|column| item[column].clone()).collect();
        let rows: Vec<_> = items(&all).iter().map(row).collect();
        print_list(self.format, list, columns, &rows);
        Ok(rows.len())
    }
}

fn fields<'a>(object: &Value, names: &[&'a str]) -> Vec<(&'a str, Value)> {
    let all = names.iter().map(|name| (*name, object[name].clone()));
    all.filter(|(_, value)| !value.is_null()).collect()
}

pub fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

pub fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}
