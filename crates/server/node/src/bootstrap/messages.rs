//! The requests that the bootstrap secret allows. They are JSON. Only a refresh holds a secret.

use std::io;
use std::time::Duration;

use keyward_connection::{BootstrapError, BootstrapSecret, ask_with_secret};
use keyward_env::{Env, RealEnv};
use keyward_founding::{Answer, Question};
use keyward_service::ClaimedCertificate;
use keyward_splits::{Inquiry, Refresh};
use serde::{Deserialize, Serialize};

/// How long a request may take, with its name lookup and its connection.
const TIMEOUT: Duration = Duration::from_secs(8);

/// What the holder of the bootstrap secret may ask a node.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// An empty node asks a peer.
    Question(Question),
    /// Somebody asks for the certificate for the key of this signing request.
    Claim(Vec<u8>),
    /// The operator lets a node with `bootstrap.await_operator` take part in a founding.
    Found,
    /// The empty node at this address splits its root.
    Refresh(String, Refresh),
}

/// What the node responds.
#[derive(Serialize, Deserialize)]
pub enum Response {
    /// The answer to a peer's question.
    Answer(Answer),
    /// The certificate that was claimed.
    Claimed(ClaimedCertificate),
    /// The node cannot answer yet, for this reason.
    Later(String),
    /// The node refuses the request, for this reason.
    Rejected(String),
    /// The node no longer waits for the operator.
    Released,
    /// The node belongs to a Region.
    Founded,
    /// The node has taken a step of a refresh.
    Refreshed(Option<Inquiry>),
}

/// Sends a request to the node at `address`.
pub async fn send(
    address: &str,
    secret: &BootstrapSecret,
    request: &Request,
) -> Result<Response, BootstrapError> {
    let target = keyward_client::host_and_port(address);
    let target = target.ok_or_else(|| io::Error::other("the address is not HOST:PORT"))?;
    let request = zeroize::Zeroizing::new(serde_json::to_vec(request).map_err(io::Error::other)?);
    let response = RealEnv.timeout(TIMEOUT, ask_with_secret(target, secret, &request)).await;
    let response = response.ok_or_else(|| io::Error::from(io::ErrorKind::TimedOut))??;
    Ok(serde_json::from_slice(&response).map_err(io::Error::other)?)
}
