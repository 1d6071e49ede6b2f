//! Fetches the documents of issuers over HTTPS, from the addresses that the operators allow.
//!
//! A name is resolved once, and the connection goes to an address that was checked.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use http_body_util::Full;
use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_input::{Input, InputError, Kind};
use keyward_model::describe;
use keyward_outgoing::{ExchangeError, NEXT_ADDRESS_DELAY, Trust, connect_checked, is_untrusted};
use keyward_service::{FetchError, IssuerClient, IssuerRequest};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::Config;
use crate::outbound;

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

/// A provider's own CA replaces the host's authorities, and its thumbprints.
fn trust(ca: Option<&str>, thumbprints: Vec<String>) -> Result<Trust, InputError> {
    match ca {
        Some(ca) => {
            Trust::read(Some(Input::memory("the provider's CA", ca.as_bytes(), Kind::PEM)?))
        }
        None => Ok(Trust::read(None)?.with_thumbprints(thumbprints)),
    }
}

/// Connects to the first of `addresses` that responds. There is at least one.
async fn connect(
    request: &IssuerRequest<'_>,
    addresses: &[SocketAddr],
) -> Result<TlsStream<TcpStream>, FetchError> {
    let name = ServerName::try_from(request.url.host().to_owned()).map_err(|e| unreachable(&e))?;
    let (ca, thumbprints) = (request.ca.map(str::to_owned), request.thumbprints.to_vec());
    let trust = RealEnv.blocking(move || trust(ca.as_deref(), thumbprints)).await;
    let trust = trust.map_err(|error| FetchError::Certificate(error.to_string()))?;
    let tls = TlsConnector::from(Arc::new(trust.tls().with_no_client_auth()));
    let tcp = connect_checked(request.url.host(), addresses, NEXT_ADDRESS_DELAY).await;
    tls.connect(name, tcp.map_err(|error| unreachable(&error))?).await.map_err(|error| {
        match is_untrusted(&error) {
            true => FetchError::Certificate(error.to_string()),
            false => unreachable(&error),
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
        .body(Full::default())
        .map_err(|error| FetchError::Invalid(error.to_string()))?;
    let limit = |status| (status == StatusCode::OK).then_some(request.bytes_max);
    match keyward_outgoing::exchange(stream, head, limit).await {
        Ok((head, body)) if head.status == StatusCode::OK => Ok(body.into()),
        Ok((head, _)) => Err(FetchError::Status(head.status.as_u16())),
        Err(ExchangeError::Http(error)) if !error.is_parse() => Err(unreachable(&error)),
        Err(error) => Err(FetchError::Invalid(describe(&error))),
    }
}
