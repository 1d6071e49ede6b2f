//! Errors of commands: what failed, and what to do next.

use std::fmt;

use keyward_client::{CallError, DetailedError};
use keyward_model::Reason;
use serde_json::{Value, json};

/// The exit status of a failed command. Scripts rely on it: see "Scripts" in
/// `docs/operate/README.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Any other failure: a file, the network, output that cannot be written, or a check with
    /// findings.
    Failed = 1,
    /// Invalid usage. clap exits with the same status.
    Usage = 2,
    /// The Region rejected the request and changed nothing.
    Rejected = 3,
    /// The outcome is unknown: the change may have taken effect.
    Unknown = 4,
    /// `cluster status --check`: the Region serves calls, but something has failed.
    Degraded = 5,
    /// `cluster status --check`: the Region serves no calls.
    NotServing = 6,
    /// A search, a review or an export lacks audit records of its period.
    Incomplete = 7,
    /// Ctrl-C has stopped the command: 128 + SIGINT, as shells report it.
    Interrupted = 130,
    /// The reader of standard output closed the pipe: 128 + SIGPIPE, as shells report it.
    ClosedPipe = 141,
    /// SIGTERM has stopped the command: 128 + SIGTERM, as shells report it.
    Terminated = 143,
}

/// The error of a failed command, with a hint on what to do next.
#[derive(Debug)]
pub struct Failure {
    message: String,
    next: Option<String>,
    exit: Exit,
    /// The AWS error name that the server returned.
    code: Option<String>,
    retryable: bool,
}

impl Failure {
    /// Returns a failure with this message.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            next: None,
            exit: Exit::Failed,
            code: None,
            retryable: false,
        }
    }

    /// Returns a failure for invalid arguments.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(message).with_exit(Exit::Usage)
    }

    /// Sets the exit status.
    #[must_use]
    pub fn with_exit(mut self, exit: Exit) -> Self {
        self.exit = exit;
        self
    }

    /// Returns the exit status.
    pub fn exit(&self) -> Exit {
        self.exit
    }

    /// Returns the name of the error with which the Region rejected the call.
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref()
    }

    /// Sets the name of the error that a server has returned.
    #[must_use]
    pub fn with_code(mut self, code: &str) -> Self {
        self.code = Some(code.to_owned());
        self
    }

    /// Returns what has failed.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns what to do next.
    pub fn hint(&self) -> Option<&str> {
        self.next.as_deref()
    }

    /// Returns the message, the separator and the hint.
    pub fn on_one_line(&self, separator: &str) -> String {
        self.next.iter().fold(self.message.clone(), |message, next| message + separator + next)
    }

    /// Returns the failure as JSON.
    pub fn to_json(&self) -> Value {
        json!({ "Error": {
            "Code": self.code,
            "Message": self.message,
            "Next": self.next,
            "Retryable": self.retryable,
            "OutcomeUnknown": self.exit == Exit::Unknown,
        }})
    }

    /// Returns a failure for an error, with the chain of its causes.
    pub fn from_error(error: impl std::error::Error + 'static) -> Self {
        Self::new(keyward_model::describe(&error))
    }

    /// Replaces the message with that of `error`, which has this failure as its cause.
    #[must_use]
    pub fn with_message_of(mut self, error: &(dyn std::error::Error + 'static)) -> Self {
        self.message = keyward_model::describe(error);
        self
    }

    /// Begins the message with the name of the file that it is about.
    #[must_use]
    pub fn about(mut self, file: impl fmt::Display) -> Self {
        self.message = format!("{file}: {}", self.message);
        self
    }

    /// If something was not found, adds a hint to the commands that list what exists.
    #[must_use]
    pub fn with_list_hint(mut self, commands: &str) -> Self {
        if self.code.as_deref() == Some("NotFoundException") && self.next.is_none() {
            self.next = Some(format!("to see what exists: {commands}"));
        }
        self
    }

    /// Sets the hint on what to do next.
    #[must_use]
    pub fn next(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        match &self.next {
            Some(next) => write!(f, "\n  next: {next}"),
            None => Ok(()),
        }
    }
}

/// Returns the next step after a denial that has an approval id or a request id.
fn denial_hint(error: &DetailedError) -> Option<String> {
    let approval = error.subject().and_then(|id| match error.reason() {
        Reason::ApprovalPending => Some(format!(
            "ask a second person to run `keyward approval approve {id}`, and then repeat this command. \
             `keyward approval list` shows the request, and `keyward approval justify {id} TEXT` tells \
             them why"
        )),
        Reason::ApprovalDenied => Some("repeating this command asks again".to_owned()),
        _ => None,
    });
    approval.or_else(|| {
        Some(format!("`keyward explain {}` shows why, to an operator or auditor", error.subject()?))
    })
}

/// Returns the next step after an error that only a caller without a certificate gets.
fn session_hint(error: &DetailedError) -> Option<&'static str> {
    let (has_no_session, is_of_aws_port) = (error.lacks_session(), error.is_of_aws_port());
    Some(match error.code.as_deref() {
        Some("ExpiredIdentityTokenException") => {
            "put a new token into the file. Kubernetes does so only in a projected volume that is \
             mounted without subPath, and a CI job must ask for one shortly before it calls"
        }
        Some("InvalidIdentityTokenException" | "IDPRejectedClaimException") => {
            "ask an administrator of the role's account to compare the token's issuer and audience \
             with `keyward oidc-provider list` and `keyward oidc-provider show`"
        }
        Some("IDPCommunicationErrorException") => {
            "ask an operator whether the nodes can reach the issuer, and whether \
             web_identity.allowed_addresses has its address"
        }
        Some("AccessDeniedException") if has_no_session => {
            "check the role's ARN, and that its trust policy allows the token's issuer, subject and \
             audience. `keyward audit query --event AssumeRoleWithWebIdentity` and `keyward \
             explain` show why, to an operator or auditor"
        }
        Some("ExpiredTokenException") => "the session has ended: get a new one",
        Some("UnrecognizedClientException") if error.reason() == Reason::SessionEnded => {
            "get a new session. If that fails too, ask an administrator about what the message names"
        }
        code if code == Some("InvalidSignatureException")
            || error.reason() == Reason::UnknownAccessKey =>
        {
            "check that the credentials belong to the Region of these endpoints, and that this \
             machine's clock is right"
        }
        None if error.outcome_unknown => return None,
        None if error.lacks_access_key() => {
            "check the AWS profile or the variables of --aws-credentials. A role needs a trust \
             policy that allows its source, and `keyward explain` shows why it does not"
        }
        None if is_of_aws_port && error.concerns_certificate() => {
            "check that the CA file (--ca, KEYWARD_CA or AWS_CA_BUNDLE) has the authority of the \
             AWS port's certificate"
        }
        None if is_of_aws_port => {
            "check that the endpoints (--endpoint, KEYWARD_ENDPOINTS or AWS_ENDPOINT_URL) are the \
             nodes' AWS ports, and whether the nodes are running. On a slow link, raise --timeout"
        }
        None if has_no_session => "check --web-identity-token-file (AWS_WEB_IDENTITY_TOKEN_FILE)",
        _ => return None,
    })
}

/// Returns the next step after an error that comes from a custom key store.
fn key_store_hint(error: &DetailedError) -> Option<String> {
    let hint = match error.code.as_deref()? {
        _ if error.reason() == Reason::NeedsXksKey => {
            "the store is external: name a key of its key manager with --xks-key-id ID"
        }
        _ if error.reason() == Reason::TakesNoXksKey => {
            "the store is in an HSM, which generates the key: omit --xks-key-id"
        }
        _ if error.reason() == Reason::StoreDisconnected => {
            "the key's custom key store is not connected. `keyward key show KEY` names it, \
             `keyward key-store show STORE` shows its state, and `keyward key-store connect \
             STORE` connects it"
        }
        "KMSInvalidStateException"
        | "KeyUnavailableException"
        | "DependencyTimeoutException"
        | "CustomKeyStoreInvalidStateException"
            if !error.outcome_unknown =>
        {
            let store = error.subject().filter(|_| error.reason() == Reason::StoreTrouble)?;
            return Some(format!(
                "`keyward key-store show {store}` shows the store's state and trouble"
            ));
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        DetailedError::from(error).into()
    }
}

impl From<DetailedError> for Failure {
    fn from(error: DetailedError) -> Self {
        if error.is_unreadable() {
            return Self::new(&error.message);
        }
        let (denial, key_store) = (denial_hint(&error), key_store_hint(&error));
        let next = match error.code.as_deref() {
            Some("AccessDeniedException") => denial.as_deref().or(Some(
                "`keyward principal list` (as an operator) shows what each principal may do",
            )),
            _ if key_store.is_some() => key_store.as_deref(),
            _ if error.reason() == Reason::MaterialLost => Some(
                "keep the ciphertext, every snapshot and every old data directory. `keyward \
                 region history` (as an operator) shows when the Region returned to an older state",
            ),
            _ if error.reason() == Reason::CatchingUp => Some(
                "`keyward region status` (as an operator) shows which linked Regions do not respond",
            ),
            _ if error.reason() == Reason::UnknownMethod => Some(
                "the node runs an earlier version than this command: upgrade all nodes, then run \
                 `keyward cluster upgrade finalize`",
            ),
            Some("MalformedPolicyDocumentException") => Some(
                "correct the policy. `keyward policy lint --file FILE` checks its syntax and principals",
            ),
            Some("InvalidGrantIdException" | "InvalidGrantTokenException") => {
                Some("`keyward grant list KEY` shows the grants and their ids")
            }
            Some("DeleteConflictException") => Some(
                "`keyward user|group|role show NAME` and `keyward access-key list` show what to \
                 remove first",
            ),
            Some("InvalidCiphertextException") => Some(
                "pass the encryption context that the data was encrypted with (--context). If it \
                 is right, the ciphertext is damaged, belongs to another Region, or needs rotated \
                 material that this replica lacks (`keyward key replication KEY` in the primary Region)",
            ),
            Some("KMSInvalidSignatureException" | "KMSInvalidMacException") => Some(
                "do not trust the message: it was changed, or another key or algorithm was used",
            ),
            Some("DisabledException") => Some("`keyward key enable KEY` enables the key"),
            Some("UnrecognizedClientException") => Some(
                "ask an operator to check `keyward principal list`, and to run `keyward principal \
                 enable ARN` or `keyward principal renew ARN`. If no operator has a valid \
                 certificate, run `keyward cluster recover-operator` on the host of a node. \
                 After correcting wrong clocks, wait a minute first",
            ),
            Some("KeyUnavailableException") => {
                Some("`keyward root list` shows which roots are unavailable")
            }
            Some("DependencyTimeoutException") if !error.outcome_unknown => {
                Some("`keyward cluster status` shows which nodes are reachable")
            }
            _ if error.outcome_unknown => {
                Some("check whether the change took effect before you try again")
            }
            None if error.concerns_certificate() => Some(
                "check that the CA file (--ca or KEYWARD_CA) and your certificate belong to the \
                 Region of these endpoints, and that the clocks of its nodes are right",
            ),
            None => Some(
                "check the endpoints (--endpoint or KEYWARD_ENDPOINTS), and whether the nodes are \
                 running. On a slow link, raise --timeout",
            ),
            _ => None,
        };
        let exit = match error.code {
            _ if error.outcome_unknown => Exit::Unknown,
            Some(_) => Exit::Rejected,
            None => Exit::Failed,
        };
        let message = error.to_string();
        let next = session_hint(&error).or(next).map(ToOwned::to_owned);
        Self { message, next, exit, code: error.code.clone(), retryable: error.retryable }
    }
}

impl From<keyward_input::InputError> for Failure {
    fn from(error: keyward_input::InputError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<keyward_client::ConfigError> for Failure {
    fn from(error: keyward_client::ConfigError) -> Self {
        use keyward_client::ConfigError;
        match error {
            ConfigError::Expired(_) => Self::from_error(error).next(
                "ask an operator to run `keyward principal renew ARN`. If no operator has a valid \
                 certificate, run `keyward cluster recover-operator` on the host of a node",
            ),
            // The arguments are right, but a file is not.
            ConfigError::Certificate(_) | ConfigError::Tls(_) => Self::from_error(error),
            ConfigError::NoEndpoint | ConfigError::Endpoint(_) | ConfigError::KeyMismatch => {
                Self::from_error(error).with_exit(Exit::Usage)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_client::ConfigError;

    use super::*;

    /// As in the table in docs/operate/README.md, "Scripts".
    #[test]
    fn an_invalid_argument_is_a_usage_error_and_an_expired_certificate_is_not() {
        let expired = Failure::from(ConfigError::Expired("1 May".to_owned()));
        assert_eq!(expired.exit(), Exit::Failed);
        assert!(expired.to_string().contains("recover-operator"), "{expired}");
        let unreadable = Failure::from(ConfigError::Certificate("not PEM".to_owned()));
        assert_eq!(unreadable.exit(), Exit::Failed);
        for invalid in
            [ConfigError::NoEndpoint, ConfigError::Endpoint("x".into()), ConfigError::KeyMismatch]
        {
            assert_eq!(Failure::from(invalid).exit(), Exit::Usage);
        }
    }
}
