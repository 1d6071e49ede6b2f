//! How the shared HTTPS client reaches one proxy, and what its failures mean for a store.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode};
use keyward_key_store::{Fault, StoreError, StoreFuture};
use keyward_model::describe;
use keyward_outgoing::{BodyError, Client, Dialed, Limits, Route, SendError, tls_error};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use crate::response::invalid;

/// The most connections to a proxy. Further requests wait.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// How long a connection may keep opening after its caller has given up, for use by a later
/// request. Opening takes three round trips, so a distant proxy could otherwise never be reached.
const OPEN_GRACE: Duration = Duration::from_secs(2);
/// The largest body of a response.
const RESPONSE_BYTES_MAX: usize = 32 << 10;

/// Opens connections to one proxy, if the node's settings allow that.
pub trait Dialer: Send + Sync + 'static {
    /// Connects, and returns the settings for the handshake too.
    fn dial(&self) -> StoreFuture<'_, (TcpStream, Arc<ClientConfig>)>;

    /// Returns a number that changes with the settings. Older connections are not used again.
    fn generation(&self) -> u64;
}

struct ToProxy(ServerName<'static>, Box<dyn Dialer>);

impl Route for ToProxy {
    type Error = StoreError;

    fn dial(&self) -> StoreFuture<'_, Dialed> {
        Box::pin(async {
            let (tcp, config) = self.1.dial().await?;
            Ok(Dialed { tcp, tls: Some((self.0.clone(), config)) })
        })
    }

    fn generation(&self) -> u64 {
        self.1.generation()
    }
}

pub(crate) struct Https(Client<StoreError>);

impl Https {
    pub(crate) fn new(host: ServerName<'static>, dialer: Box<dyn Dialer>) -> Self {
        let limits = Limits {
            busy: CONNECTIONS_MAX,
            idle: CONNECTIONS_MAX,
            open_grace: OPEN_GRACE,
            ..Limits::USUAL
        };
        Self(Client::new(ToProxy(host, dialer), limits))
    }

    /// Sends a request, which must be safe to repeat. Returns the status and the body.
    pub(crate) async fn exchange(
        &self,
        request: Request<String>,
    ) -> Result<(StatusCode, Vec<u8>), StoreError> {
        let sent = self.0.send_repeatable(request.map(Into::into)).await;
        let mut reply = sent.map_err(|error| match error {
            SendError::Dial(error) => error,
            SendError::Open(error) => broken(&error),
            SendError::Http(error) if error.is_parse() => invalid(error),
            SendError::Http(error) => broken(&error),
        })?;
        let body = reply.bytes(RESPONSE_BYTES_MAX).await.map_err(|error| match error {
            BodyError::Broken(_) => invalid("its body is incomplete"),
            BodyError::TooLong(max) => invalid(format!("it has more than {max} bytes")),
        })?;
        let status = reply.head.status;
        reply.keep();
        Ok((status, body))
    }
}

/// Explains why a connection has ended. With TLS 1.3, a proxy rejects the client's certificate only
/// after the handshake.
fn broken(error: &(dyn Error + 'static)) -> StoreError {
    match tls_error(error) {
        Some(tls) => StoreError::new(Fault::Tls, format!("TLS failed: {}", describe(tls))),
        None => {
            let why = format!("the proxy has closed the connection: {}", describe(error));
            StoreError::new(Fault::Unreachable, why)
        }
    }
}
