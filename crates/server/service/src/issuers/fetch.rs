//! Asks an issuer for its discovery document, and then for the key set that the document names.

use std::sync::Arc;

use keyward_env::BoxFuture;
use keyward_oidc::{Discovery, DocumentError, HttpsUrl, Issuer, KeySet};
use keyward_state::Entity;

use crate::compute::queues::Turn;

/// Sends GET requests to issuers.
pub trait IssuerClient: Send + Sync + 'static {
    /// Returns the body of a response with the status 200. The caller limits the time, by dropping
    /// the future.
    fn get<'a>(
        &'a self,
        request: &'a IssuerRequest<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, FetchError>>;
}

/// A request to an issuer.
pub struct IssuerRequest<'a> {
    /// The document.
    pub url: &'a HttpsUrl,
    /// The provider's own authorities, PEM. If it has some, no others count.
    pub ca: Option<&'a str>,
    /// SHA-1 of certificates that count besides the host's authorities, in hex.
    pub thumbprints: &'a [String],
    /// The largest body.
    pub bytes_max: usize,
    /// Work that continues after the future is dropped must keep a clone.
    pub turn: &'a FetchTurn,
}

/// An account's right to run one fetch.
#[derive(Clone, Default)]
pub struct FetchTurn {
    _turns: Arc<[Turn; 2]>,
}

impl From<[Turn; 2]> for FetchTurn {
    fn from(turns: [Turn; 2]) -> Self {
        Self { _turns: Arc::new(turns) }
    }
}

/// Why a request failed. The texts are only for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The operators have not allowed the address.
    #[error("web_identity.allowed_addresses does not allow {0}")]
    NotAllowed(String),
    /// The name has no address, or the connection failed.
    #[error("{0}")]
    Unreachable(String),
    /// The server's certificate is not trusted.
    #[error("{0}")]
    Certificate(String),
    /// The response has another status than 200.
    #[error("the response has the status {0}")]
    Status(u16),
    /// The response is too large, or is not the expected document.
    #[error("{0}")]
    Invalid(String),
    /// The issuer is too slow.
    #[error("the issuer did not respond in time")]
    Timeout,
}

/// A fetch that failed.
pub(super) struct Failure {
    /// The name of the document, and its URL.
    document: Option<(&'static str, HttpsUrl)>,
    error: FetchError,
}

impl Failure {
    pub(super) fn of_fetch(error: FetchError) -> Self {
        Self { document: None, error }
    }

    pub(super) fn label(&self) -> &'static str {
        match self.error {
            FetchError::NotAllowed(_) => "not_allowed",
            FetchError::Unreachable(_) => "unreachable",
            FetchError::Certificate(_) => "certificate",
            FetchError::Status(_) => "status",
            FetchError::Invalid(_) => "invalid",
            FetchError::Timeout => "timeout",
        }
    }

    pub(super) fn for_operators(&self) -> String {
        let url = self.document.as_ref().map(|(_, url)| format!("{url}: ")).unwrap_or_default();
        let error = self.error.to_string();
        url + &error.chars().filter(|c| !c.is_control()).take(500).collect::<String>()
    }

    /// Returns a text with nothing of the response. It does not tell whether a name exists in the
    /// node's network.
    pub(super) fn for_callers(&self) -> String {
        let document = self.document.as_ref().map_or("key set", |(name, _)| name);
        match self.error {
            FetchError::NotAllowed(_) | FetchError::Unreachable(_) => format!(
                "its {document} is unreachable, or the nodes' setting \
                 web_identity.allowed_addresses does not allow its address; ask an operator, or \
                 paste the key set into the provider"
            ),
            FetchError::Certificate(_) => format!(
                "the server of its {document} has a certificate that is not trusted; give the \
                 provider the server's CA, or its thumbprint"
            ),
            FetchError::Status(status @ 300..=399) => format!(
                "its {document} has the status {status}, and redirects are not followed; serve it \
                 at its own URL"
            ),
            FetchError::Status(status @ (401 | 403)) => format!(
                "its {document} has the status {status}; let anonymous callers read it, or paste \
                 the key set into the provider"
            ),
            FetchError::Status(status) => format!("its {document} has the status {status}"),
            FetchError::Invalid(_) => {
                format!(
                    "its {document} is invalid, too large or that of another URL; see the node's log"
                )
            }
            FetchError::Timeout => self.error.to_string(),
        }
    }
}

/// Fetches the keys of a provider. Returns `None` if the issuer has withdrawn them all.
pub(super) async fn key_set(
    client: &dyn IssuerClient,
    provider: &Entity,
    turn: &FetchTurn,
) -> Result<Option<KeySet>, Failure> {
    let invalid = |error: DocumentError| FetchError::Invalid(error.to_string());
    let issuer = Issuer::from_name(provider.name())
        .map_err(|error| Failure::of_fetch(FetchError::Invalid(error.to_string())))?;
    let settings = provider.provider.as_deref();
    let ca = settings.and_then(|settings| settings.ca.as_deref());
    let thumbprints = settings.map_or(&[][..], |settings| &settings.thumbprints);

    let url = issuer.discovery_url();
    let request =
        IssuerRequest { url: &url, ca, thumbprints, bytes_max: Discovery::MAX_BYTES, turn };
    let body = client.get(&request).await;
    let discovery = body.and_then(|body| Discovery::parse(&body, &issuer).map_err(invalid));
    let url = discovery
        .map_err(|error| Failure { document: Some(("discovery document", url)), error })?
        .jwks_uri;

    let request = IssuerRequest { url: &url, ca, thumbprints, bytes_max: KeySet::MAX_BYTES, turn };
    let keys = client.get(&request).await.and_then(|body| match KeySet::parse(&body) {
        Err(DocumentError::NoKeys) => Ok(None),
        parsed => parsed.map(Some).map_err(invalid),
    });
    keys.map_err(|error| Failure { document: Some(("key set", url)), error })
}
