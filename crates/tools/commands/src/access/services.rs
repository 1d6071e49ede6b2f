//! `keyward service`: registers service principals, and limits their sessions.

use clap::{Args, Subcommand};
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::ScopeOfService;
use keyward_model::{ErrorCode, PrincipalArn, Risk, SERVICE_ARN_PREFIX};
use keyward_proto::v1;
use keyward_terminal::output::{check_secret_output, print_list};
use keyward_terminal::{Failure, row};

use super::{Actions, Request};
use crate::{access_keys, principals, risks};

/// The commands of `keyward service`.
#[derive(Subcommand)]
pub enum ServiceCommand {
    /// Register a service, and print its first access key. The secret is shown only once
    #[command(after_help = r#"Examples:
  keyward service register backup.example --context-name backup:vault
  keyward service register s3.amazonaws.com --operation GenerateDataKey,Decrypt --context-name aws:s3:arn

A key policy names it as {"Service": "backup.example"}. `keyward access-key` and `keyward principal disable` take its ARN.

Under the two-person rule, this command needs two approvals, and a third with options: repeat it after each."#)]
    Register {
        /// DNS name of the service
        #[arg(value_name = "NAME", value_parser = parse_service)]
        arn: String,
        #[command(flatten)]
        scope: Scope,
    },
    /// Replace all limits of a service's sessions, also of those that have begun
    #[command(after_help = "Example:
  keyward service restrict s3.amazonaws.com --operation GenerateDataKey,Decrypt --context-name aws:s3:arn")]
    Restrict {
        /// DNS name of the service
        #[arg(value_name = "NAME", value_parser = parse_service)]
        arn: String,
        #[command(flatten)]
        scope: Scope,
    },
    /// List the services, and the limits of their sessions
    List,
}

/// What the sessions of a service may do.
#[derive(Args, Default, PartialEq)]
pub struct Scope {
    /// KMS operations that its sessions may call, separated by commas. None may change anything
    /// [default: those that use keys, DescribeKey and GetPublicKey]
    #[arg(long = "operation", value_name = "OPERATION", value_delimiter = ',')]
    operations: Vec<String>,
    /// Name that the encryption context must have whenever a session uses a key
    #[arg(long, value_name = "NAME")]
    context_name: Option<String>,
    /// Need no --context-name. A session can then use its caller's keys on data that is not the service's own
    #[arg(long, conflicts_with = "context_name")]
    any_context: bool,
    /// No limits. A session can then create grants and change policies, which outlive it
    #[arg(long, conflicts_with_all = ["operations", "context_name", "any_context"])]
    unrestricted: bool,
}

impl Scope {
    fn request(&self, arn: &str) -> Request<calls::SetServiceScope> {
        Request::new(calls::SetServiceScope)
            .with(p::Principal, arn)
            .list(p::Operations, &self.operations)
            .optional(p::ContextName, self.context_name.as_ref())
            .optional(p::Unrestricted, self.unrestricted.then_some(true))
    }

    /// Returns whether these are the limits that a new service has.
    fn is_default(&self) -> bool {
        self.operations.is_empty() && self.context_name.is_none() && !self.unrestricted
    }

    /// Fails if these limits are a risk, and lack its flag.
    async fn check(&self, actions: &Actions, arn: &str) -> Result<(), Failure> {
        match self.context_name.is_some() || self.any_context || self.unrestricted {
            true => Ok(()),
            false => {
                risks::refuse_if_new(&actions.client, Risk::AnyContextService, name_of(arn)).await
            }
        }
    }

    /// Returns whether an item of ListServiceScopes has these limits.
    fn is_in_force(&self, listed: Option<&ScopeOfService>) -> bool {
        let Some(listed) = listed else { return false };
        let mut operations = self.operations.clone();
        operations.sort();
        operations.dedup();
        listed.unrestricted == self.unrestricted
            && listed.context_name == self.context_name
            && match operations.is_empty() {
                true => listed.has_default_operations != self.unrestricted,
                false => listed.operations == Some(operations),
            }
    }
}

fn parse_service(name: &str) -> Result<String, &'static str> {
    let arn = format!("{SERVICE_ARN_PREFIX}{name}");
    arn.parse::<PrincipalArn>()
        .map_err(|_| "expected a DNS name in lower case, such as backup.example")?;
    Ok(arn)
}

impl ServiceCommand {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        let (arn, scope) = match self {
            Self::List => return list(actions).await,
            Self::Register { arn, scope } => {
                scope.check(actions, &arn).await?;
                register(actions, &arn, &scope).await?;
                (arn, scope)
            }
            Self::Restrict { scope, .. } if scope == Scope::default() => {
                return Err(risks::refusal(Risk::UnrestrictedService).about("no limit is named"));
            }
            Self::Restrict { arn, scope } => {
                scope.check(actions, &arn).await?;
                actions
                    .change(scope.request(&arn), "changed, on every node of this Region")
                    .await?;
                (arn, scope)
            }
        };
        let risk = match scope {
            Scope { unrestricted: true, .. } => Risk::UnrestrictedService,
            Scope { any_context: true, .. } => Risk::AnyContextService,
            _ => return Ok(()),
        };
        risks::record(&actions.client, risk, name_of(&arn)).await
    }
}

fn name_of(arn: &str) -> &str {
    arn.trim_start_matches(SERVICE_ARN_PREFIX)
}

/// Returns the limits of this Region's services, and then of the linked Regions' services.
async fn scopes(actions: &Actions) -> Result<Vec<ScopeOfService>, Failure> {
    Ok(actions.all_pages(Request::new(calls::ListServiceScopes)).await?.services)
}

fn scope_of<'a>(scopes: &'a [ScopeOfService], arn: &str) -> Option<&'a ScopeOfService> {
    scopes.iter().find(|scope| scope.arn == arn)
}

async fn list(actions: &Actions) -> Result<(), Failure> {
    let (known, scopes) =
        (principals::all_principals(&actions.client).await?, scopes(actions).await?);
    let mut rows = Vec::new();
    for principal in &known {
        let Some(name) = principal.arn.strip_prefix(SERVICE_ARN_PREFIX) else { continue };
        let is_its = |scope: &&ScopeOfService| {
            scope.arn == principal.arn && scope.home_region == principal.home_region
        };
        let scope = scopes.iter().find(is_its);
        let operations = match scope.and_then(|it| it.operations.as_ref()) {
            None => "all".to_owned(),
            _ if scope.is_some_and(|it| it.has_default_operations) => "default".to_owned(),
            Some(names) => names.join(","),
        };
        rows.push(row![
            Name = name,
            Arn = principal.arn,
            State = if principal.disabled { "disabled" } else { "enabled" },
            HomeRegion = principal.home_region,
            Operations = operations,
            ContextName = scope.and_then(|it| it.context_name.as_ref())
        ]);
    }
    print_list(actions.format, "Services", &rows);
    Ok(())
}

/// Takes the steps that an earlier run has not taken. Repeating one would need another approval.
async fn register(actions: &Actions, arn: &str, scope: &Scope) -> Result<(), Failure> {
    let client = &actions.client;
    check_secret_output()?;
    if principals::all_principals(client).await?.iter().all(|principal| principal.arn != arn) {
        // The Region checks the limits before it looks for the service. So invalid ones create nothing.
        if !scope.is_default()
            && let Err(error) = actions.call(scope.request(arn)).await
            && error.code() != Some(ErrorCode::NotFoundException.name())
        {
            return Err(error);
        }
        let request = v1::CreatePrincipalRequest {
            arn: arn.to_owned(),
            kinds: vec!["service".to_owned()],
            ..Default::default()
        };
        client.call(request).await?;
    } else if !access_keys::all_access_keys(client, Some(arn.to_owned())).await?.is_empty() {
        return Err(Failure::new("the service is already registered").next(format!(
            "for another access key: keyward access-key create {arn}; for other limits: keyward \
             service restrict"
        )));
    }
    // The limits come first, so that the access key never has more.
    if !scope.is_default() && !scope.is_in_force(scope_of(&scopes(actions).await?, arn)) {
        actions.call(scope.request(arn)).await?;
    }
    access_keys::create(client, actions.format, arn.to_owned(), false).await
}
