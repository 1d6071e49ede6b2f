//! Echo servers: the TLS of Keyward's server and tonic or axum, with a prepared response. They show
//! the lowest cost of a call.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::Bytes;
use axum::routing::post;
use axum::serve::Listener;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::{HeaderName, HeaderValue};
use keyward_connection::{Connection, PeerInfo, Terminator, TlsFiles, TlsMode};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1::data_plane_server::{DataPlane, DataPlaneServer};
use keyward_proto::v1::stream_response::Outcome;
use keyward_proto::v1::{EncryptRequest, EncryptResponse, StreamRequest, StreamResponse};
use keyward_raft::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};
use tower::Service;

/// Returns the connections to an address, once their handshakes are done.
async fn accept(listen: &str, tls: &TlsFiles, mode: TlsMode) -> mpsc::Receiver<Connection> {
    let listener = keyward_listener::Listener::bind(listen.parse().expect("an address"));
    let listener = listener.await.expect("a free address");
    let (connections, incoming) = mpsc::channel(64);
    let pass_on = move |connection, _| {
        let connections = connections.clone();
        async move { drop(connections.send(connection).await) }
    };
    let terminator = Terminator::new(tls).expect("TLS");
    RealEnv.spawn(terminator.serve(listener, mode, std::future::pending(), pass_on));
    incoming
}

/// Does `work` and returns `response` for every Encrypt call. Runs until the process ends.
pub async fn serve(listen: &str, tls: &TlsFiles, response: EncryptResponse, work: fn()) {
    let incoming = accept(listen, tls, TlsMode::Mutual).await;
    let echo = Echo(response, work);
    let server =
        Server::builder().add_service(echo.clone()).add_service(DataPlaneServer::new(echo));
    let incoming =
        ReceiverStream::new(incoming).map(|one| Ok::<_, Infallible>(EchoConnection(one)));
    server.serve_with_incoming(incoming).await.expect("the server runs");
}

/// Passes the body of every `POST /` to `work`, and returns `response` with the same headers as a
/// node. Runs until the process ends.
pub async fn serve_aws(listen: &str, tls: &TlsFiles, response: Bytes, work: fn(&[u8])) {
    let incoming = accept(listen, tls, TlsMode::ServerOnly).await;
    // hyper adds the date and the length.
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amzn-requestid", "00112233-4455-6677-8899-aabbccddeeff"),
    ]
    .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    let respond = move |body: Bytes| async move {
        work(&body);
        (headers, response)
    };
    let router = Router::new().route("/", post(respond));
    axum::serve(EchoListener(incoming), router).await.expect("the server runs");
}

/// Passes established TLS connections to axum.
struct EchoListener(mpsc::Receiver<Connection>);

impl Listener for EchoListener {
    type Io = Connection;
    type Addr = ();

    async fn accept(&mut self) -> (Connection, ()) {
        let mut connection = self.0.recv().await.expect("the listener runs");
        // Otherwise, the connection would count as a handshake in progress.
        drop(connection.take_unidentified());
        (connection, ())
    }

    fn local_addr(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A connection that tonic can serve.
struct EchoConnection(Connection);

impl Connected for EchoConnection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.0.peer().clone()
    }
}

impl AsyncRead for EchoConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for EchoConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// A gRPC service with one method, like the code that tonic generates.
#[derive(Clone)]
struct Echo(EncryptResponse, fn());

impl NamedService for Echo {
    const NAME: &'static str = "keyward.v1.KeyService";
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let echo = self.clone();
        Box::pin(async move {
            let codec = tonic_prost::ProstCodec::<EncryptResponse, EncryptRequest>::default();
            Ok(Grpc::new(codec).unary(echo, request).await)
        })
    }
}

impl UnaryService<EncryptRequest> for Echo {
    type Response = EncryptResponse;
    type Future = std::future::Ready<Result<Response<EncryptResponse>, Status>>;

    fn call(&mut self, _: Request<EncryptRequest>) -> Self::Future {
        self.1();
        std::future::ready(Ok(Response::new(self.0.clone())))
    }
}

#[tonic::async_trait]
impl DataPlane for Echo {
    type StreamStream = BoxStream<'static, Result<StreamResponse, Status>>;

    async fn stream(
        &self,
        calls: Request<Streaming<StreamRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let Self(response, work) = self.clone();
        let respond = move |call: StreamRequest| {
            work();
            let outcome = Some(Outcome::Encrypt(response.clone()));
            StreamResponse { id: call.id, request_id: vec![7; 16], outcome }
        };
        Ok(Response::new(calls.into_inner().map(move |call| call.map(&respond)).boxed()))
    }
}
