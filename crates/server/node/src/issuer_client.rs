//! Fetches the documents of issuers over HTTPS, from the addresses that the operators allow.
//!
//! A name is resolved once, and the connection goes to an address that was checked. The client uses
//! no proxy, follows no redirect, and decompresses nothing.

mod trust;

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_model::describe;
use keyward_service::{FetchError, IssuerClient, IssuerRequest};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::Config;
use crate::outbound;

/// The time after which the next address is tried too (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The largest head of a response.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// The client of a node. It follows the configuration when that is reloaded.
pub(crate) struct HttpsIssuers(pub(crate) watch::Receiver<Config>);

impl IssuerClient for HttpsIssuers {
    fn get<'a>(
        &'a self,
        request: &'a IssuerRequest<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, FetchError>> {
        Box::pin(async move {
            let addresses = self.allowed_addresses(request).await?;
            exchange(connect(request, &addresses).await?, request).await
        })
    }
}

impl HttpsIssuers {
    async fn allowed_addresses(
        &self,
        request: &IssuerRequest<'_>,
    ) -> Result<Vec<SocketAddr>, FetchError> {
        let list = self.0.borrow().web_identity.allowed_addresses.clone();
        let (host, port) = (request.url.host().to_owned(), request.url.port());
        outbound::check_port(&list, port).map_err(FetchError::NotAllowed)?;
        // A lookup cannot be cancelled. With the turn, an account's slow names use few threads.
        let turn = request.turn.clone();
        let lookup = RealEnv.blocking(move || {
            let _turn = turn;
            (host, port).to_socket_addrs()
        });
        let found: Vec<_> = lookup.await.map_err(|error| unreachable(&error))?.collect();
        outbound::select(&list, &found).map_err(FetchError::NotAllowed)
    }
}

fn unreachable(error: &(dyn std::error::Error + 'static)) -> FetchError {
    FetchError::Unreachable(describe(error))
}

/// Connects to the first of `addresses` that responds. There is at least one.
async fn connect(
    request: &IssuerRequest<'_>,
    addresses: &[SocketAddr],
) -> Result<TlsStream<TcpStream>, FetchError> {
    let name = ServerName::try_from(request.url.host().to_owned()).map_err(|e| unreachable(&e))?;
    let (ca, thumbprints) = (request.ca.map(str::to_owned), request.thumbprints.to_vec());
    let tls = RealEnv.blocking(move || trust::client_config(ca.as_deref(), thumbprints)).await;
    let tls = TlsConnector::from(Arc::new(tls.map_err(FetchError::Certificate)?));
    let tcp = outbound::connect(addresses, NEXT_ADDRESS_DELAY).await;
    let tcp = tcp.map_err(FetchError::Unreachable)?;
    tls.connect(name, tcp).await.map_err(|error| {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                FetchError::Certificate(error.to_string())
            }
            _ => unreachable(&error),
        }
    })
}

async fn exchange(
    stream: TlsStream<TcpStream>,
    request: &IssuerRequest<'_>,
) -> Result<Vec<u8>, FetchError> {
    let head = Request::get(&*request.url.path_and_query())
        .header(HOST, request.url.authority())
        .header(USER_AGENT, "keyward")
        .header(ACCEPT, "application/json, application/jwk-set+json, */*")
        .header(ACCEPT_ENCODING, "identity")
        .header(CONNECTION, "close")
        .body(String::new())
        .map_err(|error| FetchError::Invalid(error.to_string()))?;
    let failed = |error: hyper::Error| match error.is_parse() {
        true => FetchError::Invalid(describe(&error)),
        false => unreachable(&error),
    };
    let (mut sender, connection) = hyper::client::conn::http1::Builder::new()
        .max_buf_size(HEAD_BYTES_MAX)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    let receive = async {
        let response = sender.send_request(head).await.map_err(failed)?;
        if response.status() != StatusCode::OK {
            return Err(FetchError::Status(response.status().as_u16()));
        }
        let (mut body, mut bytes, max) = (response.into_body(), Vec::new(), request.bytes_max);
        while let Some(frame) = body.frame().await {
            let piece = frame.map_err(failed)?.into_data().unwrap_or_default();
            if bytes.len() + piece.len() > max {
                return Err(FetchError::Invalid(format!("the response has more than {max} bytes")));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    };
    // The connection is no task of its own, so it ends with this future. `receive` gets its errors.
    let drive = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        received = receive => received,
        never = drive => never,
    }
}
