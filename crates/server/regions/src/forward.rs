//! Forwarding a client's signed request to the Region that its credential scope names. Every node
//! forwards requests, and every node of the other Region serves them.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use keyward_model::limits::CALL_TIMEOUT_DEFAULT;
use keyward_model::{ErrorCode, KmsError, Region};
use keyward_raft::NodeEnv;
use keyward_state::{PeerRegion, codec};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::link::Links;
use crate::messages::{RegionRequest, RegionResponse, decode, encode};
use crate::pull::{REASON_CHARS_MAX, RegionTransport};

/// Maximum size of the response to a forwarded request, in bytes.
pub const FORWARDED_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of requests that one node forwards to one Region at once. A node accepts 1024
/// requests from all nodes of a Region together, and pulls need some of them.
const IN_FLIGHT_MAX: usize = 100;
/// How long a node of the other Region may take to respond to a probe, including the connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other Region may take to serve a request, including the round trip.
const RESPONSE_TIMEOUT: Duration = CALL_TIMEOUT_DEFAULT.saturating_add(Duration::from_secs(2));
/// After this time, a request is not sent to further nodes.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The most bytes that the encoding adds to the body of a message, or to a header.
const FRAMING_BYTES_MAX: usize = 64;

/// The body of a request or a response. It can contain plaintexts, so it is wiped when dropped.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretBody(Vec<u8>);

impl From<Vec<u8>> for SecretBody {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl Deref for SecretBody {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for SecretBody {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for SecretBody {
    fn drop(&mut self) {
        // `Vec::zeroize` would write the bytes one at a time.
        self.0.resize(self.0.capacity(), 0);
        zeroize::zeroize_bytes(&mut self.0);
    }
}

impl fmt::Debug for SecretBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.len())
    }
}

/// A client's signed request in one of AWS's protocols.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedRequest {
    /// The client's address.
    pub source: IpAddr,
    /// The names and values of the HTTP headers.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The body.
    pub body: SecretBody,
    /// Whether the client used TLS.
    #[serde(with = "keyward_state::codec::Since::<3>")]
    pub is_secure: bool,
}

impl ForwardedRequest {
    fn into_message(self) -> Zeroizing<Vec<u8>> {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len());
        let capacity = headers.chain([self.body.len()]).map(|size| size + FRAMING_BYTES_MAX).sum();
        Zeroizing::new(codec::encode_with_capacity(&RegionRequest::Forward(self), capacity))
    }
}

/// The response to a [`ForwardedRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedResponse {
    /// The request id in the audit trail of the Region that served the request.
    pub request_id: [u8; 16],
    /// The body, or the error.
    pub result: Result<SecretBody, KmsError>,
}

impl ForwardedResponse {
    /// Encodes the response as a [`RegionResponse`]. The caller must wipe the message.
    #[must_use]
    pub fn into_message(self) -> Vec<u8> {
        let capacity = self.result.as_ref().map_or(0, |body| body.len()) + FRAMING_BYTES_MAX;
        codec::encode_with_capacity(&RegionResponse::Forwarded(self), capacity)
    }
}

/// Counts a request against [`IN_FLIGHT_MAX`] until it is dropped.
struct InFlight<'a> {
    links: &'a Links,
    region: &'a Region,
}

impl<'a> InFlight<'a> {
    fn begin(links: &'a Links, region: &'a Region) -> Result<Self, KmsError> {
        let mut count = 0;
        links.update(region, |link| {
            link.forwarded += 1;
            count = link.forwarded;
        });
        let in_flight = Self { links, region };
        if count > IN_FLIGHT_MAX {
            return Err(KmsError::new(
                ErrorCode::ThrottlingException,
                format!("too many requests for Region {region} are in progress: try again later"),
            ));
        }
        Ok(in_flight)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.links.update(self.region, |link| link.forwarded -= 1);
    }
}

/// Sends a request to a node of the Region `peer`, and returns its response. `changes` says whether
/// the request can change something. Such a request is sent only once, to a node that has just
/// responded to a probe. `node` is this node's id, which spreads the nodes over the endpoints.
///
/// # Errors
/// No node responded, or too many requests are in flight. All errors are retryable.
pub async fn forward(
    env: &impl NodeEnv,
    links: &Links,
    transport: &dyn RegionTransport,
    node: u64,
    peer: &Arc<PeerRegion>,
    request: ForwardedRequest,
    changes: bool,
) -> Result<ForwardedResponse, KmsError> {
    let region = &peer.region;
    let _in_flight = InFlight::begin(links, region)?;
    let message = request.into_message();
    let end = env.boot_now() + FAILOVER_TIMEOUT;
    let first = links.get(region).forward_endpoint.unwrap_or(usize::try_from(node).unwrap_or(0));
    let nodes = peer.endpoints.len();
    let mut failure = "no endpoint is known".to_owned();
    for turn in 0..nodes {
        let index = (first % nodes + turn) % nodes;
        let send = |body, timeout| send(transport, peer, index, body, timeout);
        let probed = match changes {
            true => send(encode(&RegionRequest::Probe), PROBE_TIMEOUT).await.map(drop),
            false => Ok(()),
        };
        let may_have_changed = changes && probed.is_ok();
        failure = match probed {
            Ok(()) => match send(message.to_vec(), RESPONSE_TIMEOUT).await {
                Ok(RegionResponse::Forwarded(response)) => return Ok(response),
                Ok(_) => "response type does not match the request".to_owned(),
                Err(reason) => reason,
            },
            Err(reason) => reason,
        };
        links.update(region, |link| link.forward_endpoint = Some(index + 1));
        if may_have_changed {
            return Err(KmsError::unknown_outcome(format!(
                "Region {region} did not respond, and the change may have taken effect: \
                 {failure:.REASON_CHARS_MAX$}"
            )));
        }
        if env.boot_now() >= end {
            break;
        }
    }
    Err(KmsError::new(
        ErrorCode::DependencyTimeoutException,
        format!("Region {region} is unavailable: {failure:.REASON_CHARS_MAX$}; try again later"),
    ))
}

/// Sends a message to one endpoint. A rejection is an error.
async fn send(
    transport: &dyn RegionTransport,
    peer: &Arc<PeerRegion>,
    endpoint: usize,
    body: Vec<u8>,
    timeout: Duration,
) -> Result<RegionResponse, String> {
    let endpoint = peer.endpoints[endpoint].clone();
    let bytes = Zeroizing::new(transport.forward(Arc::clone(peer), endpoint, body, timeout).await?);
    match decode(&bytes).map_err(|error| error.to_string())? {
        RegionResponse::Rejected(reason) => Err(reason),
        response => Ok(response),
    }
}
