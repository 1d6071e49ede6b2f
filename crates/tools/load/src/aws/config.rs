//! The settings of a client, and their limits.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use keyward_credentials::{CredentialsError, Keys, Provider};
use keyward_env::{Env, RealEnv};
use parking_lot::RwLock;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::endpoint::{Authorities, Endpoint};

/// The most endpoints of a client.
pub const ENDPOINTS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 128;
const SECRET_BYTES_MAX: usize = 8192;

/// A version of HTTP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub enum HttpVersion {
    /// HTTP/1.1, which most SDKs use. A connection has one call at a time.
    #[default]
    #[serde(rename = "1.1")]
    Http1,
    /// HTTP/2. Without TLS, the server must expect it ("prior knowledge").
    #[serde(rename = "2")]
    Http2,
}

impl HttpVersion {
    /// Returns `1.1` or `2`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Http1 => "1.1",
            Self::Http2 => "2",
        }
    }
}

/// Why settings are invalid. No message quotes a value, which could be a misplaced secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain them")]
pub enum AwsConfigError {
    #[error("the URL of an endpoint {0}: use https://HOST[:PORT] or http://HOST[:PORT]")]
    Url(&'static str),
    #[error("{0} endpoints are not supported: use 1 to {ENDPOINTS_MAX}")]
    Endpoints(usize),
    #[error("an https:// endpoint needs a CA certificate, and none is usable")]
    NoAuthority,
    #[error("{0} is invalid: use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'")]
    Name(&'static str),
    #[error("{0} is invalid: use 1 to {SECRET_BYTES_MAX} ASCII characters, without spaces")]
    Secret(&'static str),
}

/// An access key, or the credentials of a session. Its copies are renewed together.
#[derive(Clone)]
pub struct Credentials(Arc<RwLock<Arc<Keys>>>);

impl Credentials {
    /// Returns credentials that never change.
    ///
    /// # Errors
    /// Fails if a value does not fit into a header.
    pub fn new(id: &str, secret: &str, token: Option<&str>) -> Result<Self, AwsConfigError> {
        check_name("AWS_ACCESS_KEY_ID", id)?;
        let checked = |name, value: &str| {
            let is_valid = (1..=SECRET_BYTES_MAX).contains(&value.len())
                && value.bytes().all(|byte| byte.is_ascii_graphic());
            is_valid.then(|| Zeroizing::new(value.to_owned())).ok_or(AwsConfigError::Secret(name))
        };
        let keys = Keys {
            id: id.to_owned().into(),
            secret: checked("AWS_SECRET_ACCESS_KEY", secret)?,
            token: token.map(|token| checked("AWS_SESSION_TOKEN", token)).transpose()?,
        };
        Ok(Self(Arc::new(RwLock::new(Arc::new(keys)))))
    }

    /// Returns the credentials of a provider. A task renews them, so that no measured call waits.
    /// It tells `warn` when renewals begin to fail.
    ///
    /// # Errors
    /// Fails if the provider has none now.
    pub async fn of(
        provider: Provider,
        warn: fn(&CredentialsError),
    ) -> Result<Self, CredentialsError> {
        let shared = Arc::new(RwLock::new(provider.keys().await?));
        let users = Arc::downgrade(&shared);
        RealEnv.spawn(async move {
            let mut is_failing = false;
            loop {
                RealEnv.sleep(Duration::from_millis(500)).await;
                let Some(shared) = users.upgrade() else { return };
                let renewed = provider.keys().await;
                match &renewed {
                    Ok(keys) => *shared.write() = Arc::clone(keys),
                    Err(error) if !is_failing => warn(error),
                    Err(_) => {}
                }
                is_failing = renewed.is_err();
            }
        });
        Ok(Self(shared))
    }

    pub(super) fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.0.read())
    }

    /// Returns whether the credentials have a session token.
    #[must_use]
    pub fn is_session(&self) -> bool {
        self.keys().token.is_some()
    }

    /// Removes the secrets from a server's text, which may quote the request. The dummy values
    /// that emulators accept, such as `test`, stay: they also occur in ordinary words.
    pub(super) fn redact(&self, text: &str) -> String {
        let keys = self.keys();
        let secrets = keys.secrets().into_iter().filter(|secret| secret.len() >= 8);
        secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "(secret)"))
    }
}

fn check_name(what: &'static str, name: &str) -> Result<(), AwsConfigError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain);
    is_valid.ok_or(AwsConfigError::Name(what))
}

/// The settings of a client.
#[derive(Clone)]
pub struct AwsConfig {
    /// The endpoints. The client uses the first one until it fails, then the next.
    pub endpoints: Vec<Endpoint>,
    /// The Region in the signatures.
    pub region: String,
    /// The caller.
    pub credentials: Credentials,
    /// Whom to trust for `https://`.
    pub authorities: Authorities,
    /// The version of HTTP.
    pub http: HttpVersion,
    /// The connections to an endpoint. HTTP/2 uses them in turn. HTTP/1.1 opens another one only if
    /// all are busy.
    pub connections: NonZeroUsize,
    /// The timeout of a call, with its wait for a connection and its retries.
    pub timeout: Duration,
}

impl AwsConfig {
    pub(super) fn check(&self) -> Result<(), AwsConfigError> {
        if !(1..=ENDPOINTS_MAX).contains(&self.endpoints.len()) {
            return Err(AwsConfigError::Endpoints(self.endpoints.len()));
        }
        if self.authorities.is_empty() && self.endpoints.iter().any(Endpoint::has_tls) {
            return Err(AwsConfigError::NoAuthority);
        }
        check_name("the Region", &self.region)
    }
}
