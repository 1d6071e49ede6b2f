//! Calls without a certificate: with a web identity session, or with an access key. They go to the
//! nodes' AWS port, signed as an SDK signs them.
//!
//! * `credentials.rs` gets and renews the session, and `token.rs` reads the token's file.
//! * `bridge.rs` turns the calls of gRPC's generated clients into signed requests.
//! * `port.rs` sends a request to one node.

mod bridge;
mod credentials;
mod port;
mod token;

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use keyward_input::InputError;
use tonic::transport::Channel;
use zeroize::Zeroizing;

use self::credentials::Credentials;

use self::port::Port;

/// How the message begins if a call fails because there is no session for it.
pub const NO_SESSION: &str = "cannot get a session";

/// The AWS ports of a Region, and who calls them.
pub struct SessionConfig {
    /// `host:port` or `https://host[:port]` of the nodes' AWS ports, or of a load balancer.
    /// `http://` is only for a loopback address.
    pub endpoints: Vec<String>,
    /// The authorities of the servers' certificates, PEM. Only `http://` needs none.
    pub authority: Option<Vec<u8>>,
    /// The identity that makes the calls.
    pub caller: SessionCaller,
    /// The timeout of one call.
    pub timeout: Duration,
}

/// A caller without a certificate.
#[non_exhaustive]
pub enum SessionCaller {
    /// The client exchanges a token for a session of a role. It keeps the session in memory, and
    /// renews it with the token that the file has then.
    WebIdentity {
        /// The ARN of the role.
        role_arn: String,
        /// The name of the session in the audit trail.
        session_name: String,
        /// The file with the token of an OpenID Connect issuer.
        token_file: PathBuf,
    },
    /// An access key, or a session that another program has obtained.
    AccessKey {
        /// The id of the access key.
        id: String,
        /// The secret of the access key.
        secret: Zeroizing<String>,
        /// The token of a session.
        session_token: Option<Zeroizing<String>>,
        /// The Region that the requests are signed for.
        region: String,
    },
    /// A source of access keys that change during the client's lifetime.
    Renewed(Box<dyn KeySource>),
}

/// Supplies a client with its current access key.
pub trait KeySource: Send + Sync {
    /// Returns a [`SessionCaller::AccessKey`], or why there is none. The client asks before each
    /// call, so keep the result until it is due.
    fn access_key(
        &self,
    ) -> Pin<Box<dyn Future<Output = Result<SessionCaller, String>> + Send + '_>>;
}

/// An invalid [`SessionConfig`]. No message quotes a value that could be a misplaced token.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionConfigError {
    /// The configuration has no endpoint.
    #[error("no endpoint: give at least one host:port")]
    NoEndpoint,
    /// An endpoint has another form than those of [`SessionConfig::endpoints`].
    #[error(
        "an endpoint must be host:port or https://host:port, without a path, such as \
         kms.example.com:7443"
    )]
    Endpoint,
    /// Other machines could read the token and the plaintexts.
    #[error("{0} has no TLS, and is not a loopback address: use https://")]
    NeedsTls(String),
    /// There is no authority for an endpoint with TLS.
    #[error("the certificate of {0} cannot be verified without a CA file")]
    NoAuthority(String),
    /// The authorities are unusable.
    #[error("cannot use the CA certificate: {0}")]
    Authority(String),
    /// The role is not given by its ARN.
    #[error("the role must be an ARN, such as arn:aws:iam::111122223333:role/app")]
    RoleArn,
    /// STS would reject the name of the session.
    #[error("the name of a session must have 2 to 64 letters, digits or characters of _+=,.@-")]
    SessionName,
    /// The token was given instead of its file.
    #[error("the name of the token's file is itself a token: save it in a file, and name that")]
    TokenAsPath,
    /// The token's file is unreadable, or has no token.
    #[error("{0}")]
    Token(InputError),
    /// A part of the access key cannot be sent.
    #[error("the {0} is empty, too long, or has blanks or other characters that it cannot have")]
    AccessKey(&'static str),
}

/// The nodes and the credentials of a client without a certificate.
pub(crate) struct Session {
    ports: Vec<Port>,
    credentials: Credentials,
}

impl Session {
    pub(crate) fn new(config: SessionConfig) -> Result<Arc<Self>, SessionConfigError> {
        if config.endpoints.is_empty() {
            return Err(SessionConfigError::NoEndpoint);
        }
        let tls = config.authority.as_deref().map(port::connector).transpose()?;
        let ports = config.endpoints.iter().map(|endpoint| Port::new(endpoint, tls.as_ref()));
        let ports = ports.collect::<Result<_, _>>()?;
        Ok(Arc::new(Self { ports, credentials: Credentials::new(config.caller)? }))
    }

    /// Returns the URL of each node, and a channel to it.
    pub(crate) fn channels(self: &Arc<Self>) -> impl Iterator<Item = (String, Channel)> {
        let ports = self.ports.iter().enumerate();
        ports.map(|(node, port)| (port.url(), bridge::channel(Arc::clone(self), node)))
    }
}
