//! Fetches the documents of issuers over HTTPS, from the addresses that the operators allow.
//!
//! A name is resolved once, and the connection goes to an address that was checked.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use hyper::header::{ACCEPT, ACCEPT_ENCODING, CONNECTION, HOST, USER_AGENT};
use hyper::{Request, StatusCode};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_input::{Input, InputError, Kind};
use keyward_model::describe;
use keyward_outgoing::{
    Body, BodyError, Client, Limits, Reach, SendError, Server, Trust, is_untrusted,
};
use keyward_service::{FetchError, IssuerClient, IssuerRequest};
use tokio::sync::watch;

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
            exchange(server(request, addresses).await?, request).await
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

async fn server(
    request: &IssuerRequest<'_>,
    addresses: Vec<SocketAddr>,
) -> Result<Server, FetchError> {
    let (ca, thumbprints) = (request.ca.map(str::to_owned), request.thumbprints.to_vec());
    let trust = RealEnv.blocking(move || trust(ca.as_deref(), thumbprints)).await;
    let trust = trust.map_err(|error| FetchError::Certificate(error.to_string()))?;
    let tls = Some(Arc::new(trust.tls().with_no_client_auth()));
    Ok(Server {
        host: request.url.host().to_owned(),
        port: request.url.port(),
        tls,
        reach: Reach::Checked(addresses),
    })
}

async fn exchange(server: Server, request: &IssuerRequest<'_>) -> Result<Vec<u8>, FetchError> {
    let head = Request::get(&*request.url.path_and_query())
        .header(HOST, request.url.authority())
        .header(USER_AGENT, "keyward")
        .header(ACCEPT, "application/json, application/jwk-set+json, */*")
        .header(ACCEPT_ENCODING, "identity")
        .header(CONNECTION, "close")
        .body(Body::default())
        .map_err(|error| FetchError::Invalid(error.to_string()))?;
    let sent = Client::new(server, Limits::USUAL).send(head).await;
    let mut reply = sent.map_err(|error| match error {
        SendError::Open(error) if is_untrusted(&error) => {
            FetchError::Certificate(error.to_string())
        }
        SendError::Http(error) if error.is_parse() => FetchError::Invalid(describe(&error)),
        error => unreachable(&error),
    })?;
    if reply.head.status != StatusCode::OK {
        return Err(FetchError::Status(reply.head.status.as_u16()));
    }
    reply.bytes(request.bytes_max).await.map_err(|error| match error {
        BodyError::Broken(error) if !error.is_parse() => unreachable(&error),
        error => FetchError::Invalid(describe(&error)),
    })
}
