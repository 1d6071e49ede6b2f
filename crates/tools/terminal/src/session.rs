//! The options with which a command calls without a certificate (`docs/develop/web-identity.md`).
//!
//! The SDKs' variables are not options of the parser. A pod may have them for AWS itself, so they
//! count only if no certificate is named, and no value of theirs can fail such a command.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use keyward_client::{Client, KeySource, SessionCaller, SessionConfig, SessionConfigError};
use keyward_credentials::{CredentialsError, Endpoint, Origin, Provider, Service, profile_region};
use keyward_env::BoxFuture;

use crate::{ConnectArgs, Exit, Failure, pem};

const HEADING: &str = "Without a certificate (--endpoint is then the AWS port)";
const ROLE_ARN: &str = "AWS_ROLE_ARN";
const TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";

/// The options with which a command calls without a certificate.
#[derive(Args, Clone, Debug, Default)]
pub struct SessionArgs {
    /// Role to assume with a web identity token [default: AWS_ROLE_ARN]
    #[arg(long, global = true, value_name = "ARN", help_heading = HEADING)]
    role_arn: Option<String>,
    /// File with the token of a pod or CI job [default: AWS_WEB_IDENTITY_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    web_identity_token_file: Option<PathBuf>,
    /// Name of the session in the audit trail [default: AWS_ROLE_SESSION_NAME, or keyward]
    #[arg(long, global = true, value_name = "NAME", help_heading = HEADING)]
    role_session_name: Option<String>,
    /// Call with the AWS credentials and the Region of the environment or of the AWS profile
    #[arg(
        long,
        global = true,
        conflicts_with_all = ["role_arn", "web_identity_token_file", "role_session_name"],
        help_heading = HEADING
    )]
    aws_credentials: bool,
}

/// Returns the first of these variables that is set. As in the SDKs, an empty one is not.
fn variable(names: &[&str]) -> Option<PathBuf> {
    names.iter().filter_map(std::env::var_os).find(|value| !value.is_empty()).map(Into::into)
}

fn text_variable(names: &[&str]) -> Option<String> {
    variable(names).map(|value| value.to_string_lossy().into_owned())
}

fn missing(what: &str, next: &str) -> Failure {
    Failure::usage(format!("{what} is missing")).next(next)
}

impl SessionArgs {
    fn is_given(&self) -> bool {
        self.aws_credentials
            || self.role_arn.is_some()
            || self.web_identity_token_file.is_some()
            || self.role_session_name.is_some()
    }

    fn web_identity(&self) -> Result<SessionCaller, Failure> {
        let next = "a web identity needs a role and the file of its token. To call with a \
                    certificate instead, set KEYWARD_CERT and KEYWARD_KEY";
        let role_arn = self.role_arn.clone().or_else(|| text_variable(&[ROLE_ARN]));
        let token_file = self.web_identity_token_file.clone().or_else(|| variable(&[TOKEN_FILE]));
        let name =
            self.role_session_name.clone().or_else(|| text_variable(&["AWS_ROLE_SESSION_NAME"]));
        Ok(SessionCaller::WebIdentity {
            role_arn: role_arn.ok_or_else(|| missing(&format!("--role-arn ({ROLE_ARN})"), next))?,
            token_file: token_file.ok_or_else(|| {
                missing(&format!("--web-identity-token-file ({TOKEN_FILE})"), next)
            })?,
            session_name: name.unwrap_or_else(|| "keyward".to_owned()),
        })
    }
}

impl From<CredentialsError> for Failure {
    fn from(error: CredentialsError) -> Self {
        match error {
            CredentialsError::File(error) => error.into(),
            CredentialsError::Settings(why) => Self::usage(why),
            error => Self::new(error.to_string()),
        }
    }
}

struct AwsCredentials {
    provider: Provider,
    region: String,
}

impl KeySource for AwsCredentials {
    fn access_key(&self) -> BoxFuture<'_, Result<SessionCaller, String>> {
        Box::pin(async {
            let keys = self.provider.keys().await.map_err(|error| error.to_string())?;
            Ok(SessionCaller::AccessKey {
                id: keys.id.to_string(),
                secret: keys.secret.clone(),
                session_token: keys.token.clone(),
                region: self.region.clone(),
            })
        })
    }
}

/// The first endpoint serves as STS, unless the settings name another.
fn aws_credentials(endpoints: &[String], ca: Option<PathBuf>) -> Result<SessionCaller, Failure> {
    let next = "--aws-credentials needs AWS_REGION, or `region` in the AWS profile";
    let region = profile_region()?.ok_or_else(|| missing("AWS_REGION", next))?;
    let url = endpoints
        .first()
        .map(|it| if it.contains("://") { it.clone() } else { format!("https://{it}") });
    let endpoint = url.and_then(|url| Endpoint::new(&url, ca, "--ca").ok());
    let service = Service { endpoint, sts: None, region: region.clone() };
    let provider = Provider::checked(Origin::Ambient, service)?;
    Ok(SessionCaller::Renewed(Box::new(AwsCredentials { provider, region })))
}

impl ConnectArgs {
    /// Returns whether the command calls without a certificate.
    #[must_use]
    pub fn has_session(&self) -> bool {
        let files = [&self.cert, &self.key, &self.operator_cert, &self.operator_key];
        let has_certificate = files.iter().any(|file| file.is_some());
        self.session.is_given() || (!has_certificate && variable(&[ROLE_ARN, TOKEN_FILE]).is_some())
    }

    /// Fails if the command, which needs a certificate, would call with a session.
    pub(crate) fn refuse_session(&self) -> Result<(), Failure> {
        if !self.has_session() {
            return Ok(());
        }
        let omit = match self.session.is_given() {
            true => "omit the options of the session, and ",
            false => "",
        };
        Err(Failure::usage("this command needs a certificate: a session cannot run it").next(
            format!(
                "{omit}set KEYWARD_OPERATOR_CERT and KEYWARD_OPERATOR_KEY (or KEYWARD_CERT and \
                 KEYWARD_KEY), with the nodes' gRPC ports in KEYWARD_ENDPOINTS"
            ),
        ))
    }

    pub(crate) fn session_client(&self) -> Result<Client, Failure> {
        if let Some(option) = ["--cert", "--operator-cert"].into_iter().find(|it| has_option(it)) {
            return Err(Failure::usage(format!("{option} and a session name two callers"))
                .next(format!("omit {option}, or the options of the session")));
        }
        let endpoints = match &self.endpoint[..] {
            [] => Vec::from_iter(text_variable(&["AWS_ENDPOINT_URL_KMS", "AWS_ENDPOINT_URL"])),
            given => given.to_vec(),
        };
        let ca = self.ca.clone().or_else(|| variable(&["AWS_CA_BUNDLE"]));
        let caller = match self.session.aws_credentials {
            true => aws_credentials(&endpoints, ca.clone())?,
            false => self.session.web_identity()?,
        };
        let authority = ca.as_deref().map(pem::read_authorities).transpose()?;
        let timeout = Duration::from_secs(self.timeout);
        Client::with_session(SessionConfig { endpoints, authority, caller, timeout })
            .map_err(failure)
    }
}

/// Returns whether the command line has an option. The parser does not tell it from its variable.
#[must_use]
pub fn has_option(option: &str) -> bool {
    std::env::args_os().any(|one| one.to_string_lossy().split('=').next() == Some(option))
}

fn failure(error: SessionConfigError) -> Failure {
    use SessionConfigError as E;
    let endpoint = "--endpoint (KEYWARD_ENDPOINTS, or AWS_ENDPOINT_URL)";
    let (exit, next) = match &error {
        E::NoEndpoint => return missing(endpoint, "give the AWS port of a node, or of several"),
        E::Endpoint | E::NeedsTls(_) => (Exit::Usage, format!("correct {endpoint}")),
        E::NoAuthority(_) => {
            (Exit::Usage, "give the Region's CA with --ca (KEYWARD_CA, or AWS_CA_BUNDLE)".into())
        }
        E::RoleArn => (Exit::Usage, format!("correct --role-arn ({ROLE_ARN})")),
        E::SessionName => {
            (Exit::Usage, "correct --role-session-name (AWS_ROLE_SESSION_NAME)".into())
        }
        E::TokenAsPath => {
            (Exit::Usage, format!("correct --web-identity-token-file ({TOKEN_FILE})"))
        }
        E::Token(_) => (Exit::Failed, format!("check --web-identity-token-file ({TOKEN_FILE})")),
        E::AccessKey(_) => (Exit::Usage, "correct the variables of --aws-credentials".into()),
        _ => return Failure::new(error.to_string()),
    };
    Failure::new(error.to_string()).with_exit(exit).next(next)
}
