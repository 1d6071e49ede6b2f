//! Forwards each request at the published port to the Region for which it is signed.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, HOST};
use http::{HeaderValue, Request, Response, Version};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use keyward_env::{Env, RealEnv};
use keyward_outgoing::{Client, Limits, Reach, SendError, Server};
use tokio::net::{TcpListener, TcpStream};

use super::{AWS_OFFSET, DevRegion, DevRegionConfig, POLL_INTERVAL, control};

/// The maximum size of a body. It is above the nodes' limits, so that callers get the nodes'
/// errors.
const BODY_BYTES_MAX: usize = 16 << 20;
const HEAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// One client's connections to the nodes, by port. They close when the client's connection does.
type Nodes = BTreeMap<u16, Client>;

pub(super) struct Router {
    pub regions: Vec<DevRegion>,
    /// The first Region's S3 server, which is the only one here to speak TLS.
    pub s3_port: Option<u16>,
    /// The directory of `dev up`, if the control API is on.
    pub control: Option<PathBuf>,
}

fn ports(config: &DevRegionConfig) -> impl Iterator<Item = u16> {
    (1..=config.nodes).map(|node| config.port_base + AWS_OFFSET + node)
}

impl Router {
    pub async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    let this = Arc::clone(&self);
                    // An error ends the connection, which is all that either side needs to know.
                    RealEnv.spawn(async move { drop(this.serve(client).await) });
                }
                Err(_) => RealEnv.sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream) -> io::Result<()> {
        let mut first = [0];
        RealEnv
            .timeout(HEAD_TIMEOUT, client.peek(&mut first))
            .await
            .ok_or(io::ErrorKind::TimedOut)??;
        client.set_nodelay(true)?;
        if let Some(port) = self.s3_port.filter(|_| first == [TLS_HANDSHAKE]) {
            let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
            server.set_nodelay(true)?;
            return tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
        let node = |port| {
            let server =
                Server { host: "127.0.0.1".into(), port, tls: None, reach: Reach::Loopback };
            (port, Client::new(server, Limits::USUAL))
        };
        let nodes: Arc<Nodes> =
            Arc::new(self.regions.iter().flat_map(|it| ports(&it.config)).map(node).collect());
        let service = hyper::service::service_fn(move |request| {
            let (this, nodes) = (Arc::clone(&self), Arc::clone(&nodes));
            async move { this.respond(request, &nodes).await.map(|response| response.map(Full::new)) }
        });
        let mut http = Builder::new(TokioExecutor::new());
        http.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        http.serve_connection(TokioIo::new(client), service).await.map_err(io::Error::other)
    }

    /// SDKs sign the requests to IAM for us-east-1, whichever Region they use.
    fn region_of(&self, head: &http::request::Parts) -> &DevRegionConfig {
        let header = head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        let text = header.or(head.uri.query()).unwrap_or_default().replace("%2F", "/");
        let is_named = |it: &&DevRegion| {
            let scope = |service| format!("/{}/{service}/aws4_request", it.config.region);
            ["kms", "sts"].iter().any(|service| text.contains(&scope(service)))
        };
        &self.regions.iter().find(is_named).unwrap_or(&self.regions[0]).config
    }

    /// Sends a request to the first node that accepts it. If that node breaks the connection, so does
    /// the error here: clients must meet the faults that a test injects.
    async fn respond(
        &self,
        request: Request<Incoming>,
        nodes: &Nodes,
    ) -> io::Result<Response<Bytes>> {
        if request.uri().path().starts_with(control::PREFIX) {
            return Ok(control::serve(request, self.control.as_deref()).await);
        }
        let (mut head, body) = request.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX)
            .collect()
            .await
            .map_err(io::Error::other)?
            .to_bytes();
        if let (Version::HTTP_2, Some(host), Some(path)) =
            (head.version, head.uri.authority(), head.uri.path_and_query())
        {
            head.headers
                .insert(HOST, HeaderValue::from_str(host.as_str()).map_err(io::Error::other)?);
            (head.uri, head.version) = (path.clone().into(), Version::HTTP_11);
        }
        for port in ports(self.region_of(&head)) {
            let request = Request::from_parts(head.clone(), keyward_outgoing::body(body.clone()));
            let mut reply = match nodes[&port].send(request).await {
                Err(SendError::Dial(_) | SendError::Open(_)) => continue,
                sent => sent.map_err(io::Error::other)?,
            };
            let body = reply.bytes(BODY_BYTES_MAX).await.map_err(io::Error::other)?;
            let response = Response::from_parts(reply.head.clone(), body.into());
            reply.keep();
            return Ok(response);
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}
