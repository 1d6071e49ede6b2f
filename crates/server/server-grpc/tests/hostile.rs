//! Attacks on a real server, in this process. `tests/region/hostile.rs` attacks whole Regions.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

#[path = "../../../../tests/support/fixed_roots.rs"]
mod fixed_roots;
#[path = "../../../../tests/support/no_peers.rs"]
mod no_peers;

use std::convert::Infallible;
use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use bytes::Bytes;
use fixed_roots::FixedRootStore;
use futures_util::{StreamExt, future, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use hyper_util::rt::TokioIo;
use keyward_audit::RealFiles;
use keyward_authority::{Authority, Issuer, signing_request};
use keyward_connection::{PrivateKeyPem, TlsFiles};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_hsm::{ARENA_BYTES_MIN, ArenaConfig, Hsm, HsmConfig, MemoryRoot, RootProvider};
use keyward_model::{PrincipalArn, Region, Timestamp};
use keyward_proto::v1;
use keyward_proto::v1::data_plane_client::DataPlaneClient;
use keyward_proto::v1::join_service_client::JoinServiceClient;
use keyward_proto::v1::key_service_client::KeyServiceClient;
use keyward_proto::v1::operator_service_client::OperatorServiceClient;
use keyward_proto::v1::peer_service_client::PeerServiceClient;
use keyward_proto::v1::stream_request::Call;
use keyward_proto::v1::stream_response::Outcome;
use keyward_raft::{Node, NodeConfig};
use keyward_server_grpc::{GrpcServer, ServerConfig};
use keyward_service::{Audit, Caller, InitializationRequest, Kms, NodeCredentials};
use keyward_state::{MemStore, Purpose, Timers};
use keyward_trail::{Trail, TrailConfig};
use no_peers::NoPeers;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use tower::{Service, ServiceExt, service_fn};

const REGION: &str = "eu-west-1";
const OPERATOR: &str = "arn:aws:iam::111122223333:user/operator";
const USER: &str = "arn:aws:iam::111122223333:user/app";
const TIMEOUT: Duration = Duration::from_secs(10);

/// The certificate of the server's node. The test never renews it.
struct FixedCertificate(Vec<u8>);

impl NodeCredentials for FixedCertificate {
    fn chain(&self) -> Vec<Vec<u8>> {
        vec![self.0.clone()]
    }

    fn signing_request(&self) -> Result<Vec<u8>, String> {
        Err("this certificate stays".to_owned())
    }

    fn install(&self, _: &[Vec<u8>]) -> Result<(), String> {
        Err("this certificate stays".to_owned())
    }

    fn store_authority(&self, _: &[u8]) -> Result<(), String> {
        Err("this node has no CA file".to_owned())
    }

    fn lifetime(&self) -> Duration {
        Duration::from_secs(86_400)
    }
}

/// A certificate and its private key, DER.
struct Credentials {
    certificate: Vec<u8>,
    private_key: Vec<u8>,
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).unwrap()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// A Region of one node, which serves on this host.
struct Server {
    kms: Arc<Kms<RealEnv>>,
    authority: Authority,
    operator: Arc<Caller>,
    /// The credentials of [`USER`].
    user: Credentials,
    /// Notified when the node begins to add a root.
    adding_root: Arc<Notify>,
    port: u16,
    stop: Option<oneshot::Sender<()>>,
    directory: tempfile::TempDir,
}

impl Server {
    async fn start() -> Self {
        drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
        let directory = tempfile::tempdir().unwrap();
        let (region, now): (Region, _) =
            (REGION.parse().unwrap(), Timestamp(RealEnv.wall_now_ms()));
        let authority = Authority::generate(REGION, &OsEntropy, now).unwrap();
        let own = node_credentials(&authority, 1);
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let server = GrpcServer::bind(ServerConfig {
            listen: ([127, 0, 0, 1], port).into(),
            region: region.clone(),
            timers: Timers::DEFAULT,
            tls: TlsFiles {
                certificate: pem("CERTIFICATE", &own.certificate).into_bytes(),
                private_key: PrivateKeyPem::new(pem("PRIVATE KEY", &own.private_key).into_bytes()),
                authority: pem("CERTIFICATE", authority.certificate()).into_bytes(),
            },
            spool: directory.path().to_owned(),
        })
        .await
        .unwrap();

        let root = MemoryRoot::new(b"hostile", RealEnv.entropy(), true).unwrap();
        let adding_root = Arc::new(Notify::new());
        let roots = Arc::new(FixedRootStore {
            root: root.identity().clone(),
            adding: Some(Arc::clone(&adding_root)),
        });
        let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
        let config = HsmConfig { cache_max_entries: 16, arena };
        let hsm = Hsm::new(Arc::new(root), RealEnv.entropy(), &config).unwrap();
        let config = NodeConfig::new(1, format!("127.0.0.1:{port}"), Timers::DEFAULT);
        let (log, state) = (Arc::new(MemStore::default()), Arc::new(MemStore::default()));
        let node = Node::start(config, RealEnv, log, state, Arc::new(NoPeers)).await.unwrap();
        let config = TrailConfig::new(directory.path().join("audit"), 1, region.clone());
        let (trail, _) = Trail::open(&RealEnv, Arc::new(RealFiles), config).unwrap();
        let kms = Kms::new(node, hsm, roots, Audit::new(Some(trail), region, *b"hostile."), true);
        kms.certificates.set_credentials(Arc::new(FixedCertificate(own.certificate)));
        kms.start();
        let (stop, stopped) = oneshot::channel::<()>();
        let served = server.serve(Arc::clone(&kms), Box::pin(async { drop(stopped.await) }));
        RealEnv.spawn(async { served.await.unwrap() });

        let arn: PrincipalArn = OPERATOR.parse().unwrap();
        let operator =
            Arc::new(Caller::new(arn.clone(), vec![1; 16], now.plus_days(1), Issuer::Own));
        let request = InitializationRequest {
            recovery_key: None,
            version: keyward_state::RegionVersion::NEWEST,
            region: REGION.parse().unwrap(),
            timers: Timers::DEFAULT,
            purpose: Purpose::Dev,
            operator: arn,
            ca_certificate: authority.certificate().to_vec(),
            ca_private_key: authority.private_key(),
            outside_authorities: Vec::new(),
        };
        kms.operate("InitializeRegion", &operator, TIMEOUT, |call| {
            kms.cluster.initialize_region(call, request)
        })
        .await
        .unwrap();
        let (private_key, request) = signing_request().unwrap();
        let kinds = ["administrator".to_owned(), "user".to_owned()];
        let created = kms
            .operate("CreatePrincipal", &operator, TIMEOUT, |call| {
                kms.identities.create_principal(call, USER, &kinds, Some(&request), None)
            })
            .await;
        let certificate = created.unwrap().1.unwrap();
        let user = Credentials { certificate, private_key: private_key.to_vec() };
        Self { kms, authority, operator, user, adding_root, port, stop: Some(stop), directory }
    }

    async fn disable_user(&self) {
        self.kms
            .operate("DisablePrincipal", &self.operator, TIMEOUT, |call| {
                self.kms.identities.set_principal_disabled(call, USER, true)
            })
            .await
            .unwrap();
    }

    /// Returns a channel that connects when it is first used.
    fn channel(&self, credentials: &Credentials) -> Channel {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(pem("CERTIFICATE", self.authority.certificate())))
            .identity(Identity::from_pem(
                pem("CERTIFICATE", &credentials.certificate),
                pem("PRIVATE KEY", &credentials.private_key),
            ));
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", self.port)).unwrap();
        endpoint.tls_config(tls).unwrap().connect_lazy()
    }

    /// Returns the number of audit records, and their size in bytes.
    async fn audit_records(&self) -> (usize, usize) {
        // Records reach the files a moment after the ring.
        RealEnv.sleep(Duration::from_millis(500)).await;
        let directory = self.directory.path().join("audit");
        let records: Vec<_> =
            keyward_audit::read(Arc::new(RealFiles), &directory, keyward_audit::Filter::default())
                .unwrap()
                .map(|entry| entry.unwrap().line.len())
                .collect();
        (records.len(), records.iter().sum())
    }
}

fn node_credentials(authority: &Authority, node: u64) -> Credentials {
    let (private_key, request) = signing_request().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let now = Timestamp(RealEnv.wall_now_ms());
    let issued = authority.issue_node(&request, node, &hosts, &OsEntropy, now).unwrap();
    Credentials { certificate: issued.certificate, private_key: private_key.to_vec() }
}

/// Begins a request whose message never ends. Returns the gRPC status of the response.
async fn send_unfinished(channel: &Channel, path: &str, bytes: usize) -> Option<String> {
    let mut message = vec![0; 5 + bytes];
    message[1..5].copy_from_slice(&250_000u32.to_be_bytes());
    let first = stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from(message)))]);
    let body = tonic::body::Body::new(StreamBody::new(first.chain(stream::pending())));
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(body)
        .unwrap();
    let response = channel.clone().ready_oneshot().await.ok()?.call(request).await.ok()?;
    let status = response.headers().get("grpc-status")?;
    Some(status.to_str().unwrap().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disabled_principal_is_rejected_before_its_request_has_arrived() {
    check_early_rejection(6 * TIMEOUT).await;
}

async fn check_early_rejection(time_max: Duration) {
    let server = Server::start().await;
    server.disable_user().await;
    for path in [
        "/keyward.v1.KeyService/CreateKey",
        "/keyward.v1.OperatorService/ClusterStatus",
        "/keyward.v1.DataPlane/Stream",
    ] {
        let channel = server.channel(&server.user);
        let rejected = send_unfinished(&channel, path, 200_000);
        let status = RealEnv.timeout(time_max, rejected).await;
        assert_eq!(status.expect("a response").as_deref(), Some("16"), "{path}");
    }
    // Others can send large requests, and slowly.
    server
        .kms
        .operate("EnablePrincipal", &server.operator, TIMEOUT, |call| {
            server.kms.identities.set_principal_disabled(call, USER, false)
        })
        .await
        .unwrap();
    let channel = server.channel(&server.user);
    let slow = send_unfinished(&channel, "/keyward.v1.KeyService/CreateKey", 200_000);
    assert!(RealEnv.timeout(Duration::from_secs(1), slow).await.is_none());
    let request = v1::CreateKeyRequest {
        description: Some("\u{1F511}".repeat(8192)),
        ..v1::CreateKeyRequest::default()
    };
    KeyServiceClient::new(channel).create_key(request).await.expect("a key");
}

fn encrypt(key: &str, context_bytes: usize) -> v1::EncryptRequest {
    v1::EncryptRequest {
        key_id: key.to_owned(),
        plaintext: b"x".to_vec(),
        encryption_context: [("a".to_owned(), "b".repeat(context_bytes))].into(),
        ..v1::EncryptRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_calls_do_not_fill_the_audit_trail() {
    let server = Server::start().await;
    let before = server.audit_records().await;

    // An accepted principal calls a service that is not for principals.
    let address = "a".repeat(10_000);
    let join = |mut client: JoinServiceClient<Channel>| {
        let request = v1::JoinRequest { address: address.clone(), ..v1::JoinRequest::default() };
        async move { client.join(request).await.expect_err("a principal cannot join").code() }
    };
    let mut denied = 0;
    for _ in 0..30 {
        let client = JoinServiceClient::new(server.channel(&server.user));
        let codes = future::join_all((0..100).map(|_| join(client.clone()))).await;
        denied += codes.iter().filter(|code| **code == Code::PermissionDenied).count();
    }
    assert!((500..1500).contains(&denied), "{denied} of 3000 calls got a response");
    // From now on, the server forgives ten rejected calls each second.
    let began = RealEnv.boot_now();
    let mut keys = KeyServiceClient::new(server.channel(&server.user));
    let created = keys.create_key(v1::CreateKeyRequest::default()).await;
    let key = created.expect("it can still use keys").into_inner().key_metadata.unwrap().key_id;

    // A principal is disabled while it has a stream.
    let mut plane = DataPlaneClient::new(server.channel(&server.user));
    let calls = {
        let key = key.clone();
        stream::iter(0..).map(move |id| {
            let call = Some(Call::Encrypt(encrypt(&key, 8000)));
            v1::StreamRequest { id, timeout_milliseconds: 0, call }
        })
    };
    let mut responses = plane.stream(calls).await.expect("a stream").into_inner();
    let is_rejected = |response: &v1::StreamResponse| matches!(&response.outcome, Some(Outcome::Error(error)) if error.code == "UnrecognizedClientException");
    assert!(!is_rejected(&responses.message().await.unwrap().expect("a response")));
    let served = server.audit_records().await.0;
    server.disable_user().await;
    let mut rejected = 0;
    while let Ok(Some(response)) = responses.message().await {
        rejected += usize::from(is_rejected(&response));
    }
    assert!((1..100).contains(&rejected), "{rejected} calls were rejected");
    let flooded = server.audit_records().await;
    assert!(served > 0 && flooded.0 > 0);

    // The disabled principal opens new connections, again and again.
    let mut completed = 0;
    for _ in 0..30 {
        let client = KeyServiceClient::new(server.channel(&server.user));
        let encrypt = || {
            let (mut client, request) = (client.clone(), encrypt(&key, 200_000));
            async move { client.encrypt(request).await.expect_err("it is disabled").code() }
        };
        let codes = future::join_all((0..100).map(|_| encrypt())).await;
        completed += codes.iter().filter(|code| **code == Code::Unauthenticated).count();
    }
    let seconds = usize::try_from((RealEnv.boot_now() - began).as_secs()).unwrap();
    let after = server.audit_records().await;
    let records = after.0 - flooded.0;
    assert!(records < 300 + 10 * seconds, "{records} records, {completed} responses, {seconds} s");
    let bytes = (after.1 - flooded.1) / records.max(1);
    assert!(bytes < 3000, "{bytes} bytes for each record");
    assert!(before.0 < after.0);

    // Once the principal is enabled again, its calls succeed at once.
    server
        .kms
        .operate("EnablePrincipal", &server.operator, TIMEOUT, |call| {
            server.kms.identities.set_principal_disabled(call, USER, false)
        })
        .await
        .unwrap();
    let mut keys = KeyServiceClient::new(server.channel(&server.user));
    keys.encrypt(encrypt(&key, 10)).await.expect("it is enabled");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_can_connect_whatever_the_names_of_outside_authorities_are() {
    let server = Server::start().await;
    // A TLS message has at most 64 KiB.
    for number in 0..12 {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let name = format!("{number}{}", "n".repeat(7_000));
        params.distinguished_name.push(rcgen::DnType::OrganizationName, name);
        let certificate = params.self_signed(&key).unwrap().der().to_vec();
        server
            .kms
            .operate("AddAuthority", &server.operator, TIMEOUT, |call| {
                server.kms.certificates.add_authority(call, certificate)
            })
            .await
            .unwrap();
    }
    RealEnv.sleep(Duration::from_millis(500)).await;
    let mut keys = KeyServiceClient::new(server.channel(&server.user));
    keys.create_key(v1::CreateKeyRequest::default()).await.expect("a connection");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_may_only_ask_whether_it_is_a_member() {
    let server = Server::start().await;
    let old = node_credentials(&server.authority, 2);
    server.kms.node().add_learner(2, "127.0.0.1:2", TIMEOUT).await.unwrap();
    server
        .kms
        .operate("RemoveNode", &server.operator, TIMEOUT, |call| {
            server.kms.cluster.remove_node(call, 2, keyward_service::OldCertificates::MustStay)
        })
        .await
        .unwrap();
    RealEnv.sleep(Duration::from_millis(500)).await;
    let call = async |credentials: &Credentials, body: &[u8]| {
        let mut request = Request::new(v1::PeerFrame { body: body.to_vec() });
        request.metadata_mut().insert("keyward-target", "1".parse().unwrap());
        let mut client = PeerServiceClient::new(server.channel(credentials));
        client.call(request).await.map(|response| response.into_inner().body)
    };
    // The schema version, the variant of the request, and for the first one a disk counter.
    let (check_disk, status) = ([1, 12, 0, 0], [1, 13]);
    let verdict = call(&old, &check_disk).await.expect("a verdict");
    let verdict = String::from_utf8_lossy(&verdict);
    assert!(verdict.contains("node 2 was removed from this Region"), "{verdict}");
    let denied = call(&old, &status).await.expect_err("no other request is allowed");
    assert!(denied.message().contains("node 2 was removed"), "{denied}");
    // The removed node knows the key of the former authority, and issues itself other certificates.
    for node in [1, 3] {
        let forged = node_credentials(&server.authority, node);
        assert!(call(&forged, &check_disk).await.is_err(), "as node {node}");
    }
}

/// Checks that a new caller is served within `time_max`, while strangers hold connections.
async fn check_new_caller_among_strangers(time_max: Duration) {
    let server = Server::start().await;
    let target = ([127, 0, 0, 1], server.port).into();
    for addresses in [1, 12, 100] {
        let mut idle = Vec::new();
        for number in 0..1500 {
            let socket = TcpSocket::new_v4().unwrap();
            let last = u8::try_from(number % addresses).unwrap();
            socket.bind(([127, 0, 1, last], 0).into()).unwrap();
            let connected = RealEnv.timeout(Duration::from_secs(1), socket.connect(target)).await;
            idle.extend(connected.and_then(Result::ok));
        }
        let began = RealEnv.boot_now();
        let mut keys = KeyServiceClient::new(server.channel(&server.user));
        keys.create_key(v1::CreateKeyRequest::default()).await.expect("a connection");
        let took = RealEnv.boot_now() - began;
        assert!(took < time_max, "{addresses} addresses: {took:?}");
        drop(idle);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_at_many_addresses_do_not_lock_out_a_new_caller() {
    check_new_caller_among_strangers(6 * TIMEOUT).await;
}

mod timing {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn strangers_at_many_addresses_do_not_delay_a_new_caller() {
        check_new_caller_among_strangers(Duration::from_secs(1)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_disabled_principal_is_rejected_at_once() {
        check_early_rejection(Duration::from_secs(2)).await;
    }
}

const DATA_FRAME: u8 = 0;
const GOAWAY_FRAME: u8 = 7;
const END_STREAM_FLAG: u8 = 1;

/// Reads a frame of HTTP/2. Its type is at index 3, and its flags are at index 4.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; 9];
    stream.read_exact(&mut frame).await?;
    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    stream.read_exact(&mut frame[9..]).await?;
    Ok(frame)
}

/// Starts a call on a pipe. Returns all bytes up to the end of its request, the pipe for the rest of
/// the conversation, and the call's result.
async fn begin_call() -> (Vec<u8>, DuplexStream, impl Future<Output = Result<(), Status>>) {
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let mut near = Some(TokioIo::new(near));
    let connector = service_fn(move |_| {
        future::ready(near.take().ok_or_else(|| io::Error::other("the connection has ended")))
    });
    let call = RealEnv.start(async move {
        let endpoint = Endpoint::from_static("http://127.0.0.1");
        let channel = endpoint.connect_with_connector(connector).await.unwrap();
        let request =
            v1::GenerateRandomRequest { number_of_bytes: Some(8), custom_key_store_id: None };
        KeyServiceClient::new(channel).generate_random(request).await.map(drop)
    });
    // The preface comes before the frames.
    let mut bytes = vec![0; 24];
    far.read_exact(&mut bytes).await.unwrap();
    loop {
        let frame = read_frame(&mut far).await.unwrap();
        bytes.extend(&frame);
        if frame[3] == DATA_FRAME && frame[4] & END_STREAM_FLAG != 0 {
            return (bytes, far, async { call.await.unwrap() });
        }
    }
}

impl Server {
    /// Connects as [`USER`], and sends `first` together with the client's end of the handshake.
    async fn connect_and_send(&self, first: &[u8]) -> TlsStream<TcpStream> {
        self.connect_as(&self.user, first).await
    }

    async fn connect_as(&self, client: &Credentials, first: &[u8]) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(self.authority.certificate().to_vec())).unwrap();
        let chain = vec![CertificateDer::from(client.certificate.clone())];
        let key = PrivateKeyDer::Pkcs8(client.private_key.clone().into());
        let mut config = ClientConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let connected = TlsConnector::from(Arc::new(config)).connect_with(name, socket, |tls| {
            io::Write::write_all(&mut tls.writer(), first).unwrap();
        });
        connected.await.unwrap()
    }
}

/// Connects with the certificate of another authority, and waits until the server's alert has
/// arrived, without reading it.
async fn connect_rejected(server: &Server) -> TlsStream<TcpStream> {
    let now = Timestamp(RealEnv.wall_now_ms());
    let foreign = node_credentials(&Authority::generate(REGION, &OsEntropy, now).unwrap(), 1);
    let stream = server.connect_as(&foreign, b"").await;
    stream.get_ref().0.peek(&mut [0]).await.unwrap();
    stream
}

/// A client whose write fails never reads the alert, and cannot tell whether its call took effect.
#[tokio::test]
async fn a_client_whose_certificate_is_rejected_can_send_its_request_and_learns_the_reason() {
    let server = Server::start().await;
    let mut stream = connect_rejected(&server).await;
    for _ in 0..16 {
        stream.write_all(&[0; 4096]).await.unwrap();
        stream.flush().await.unwrap();
        tokio::task::yield_now().await;
    }
    let error = stream.read(&mut [0]).await.unwrap_err();
    assert!(error.to_string().contains("received fatal alert"), "{error}");
}

#[tokio::test]
async fn a_client_whose_certificate_is_rejected_cannot_send_much() {
    let server = Server::start().await;
    let mut stream = connect_rejected(&server).await;
    // This is more than the buffers of both sockets hold.
    let sent = tokio::io::copy(&mut tokio::io::repeat(0).take(32 << 20), &mut stream).await;
    assert!(sent.is_err(), "the server has read everything");
}

/// A client can send a request before the server has finished the handshake. There is one thread,
/// so the server cannot read the last client's bytes before the stop.
#[tokio::test]
async fn a_server_that_stops_responds_to_every_client_that_has_connected() {
    for count in [1, 5, 20] {
        let mut server = Server::start().await;
        let calls = future::join_all((0..count).map(|_| begin_call())).await;
        let connecting = calls.iter().map(|(request, ..)| server.connect_and_send(request));
        let streams = future::join_all(connecting).await;
        drop(server.stop.take());
        let results = calls.into_iter().zip(streams).map(|((_, mut pipe, result), mut stream)| {
            RealEnv.spawn(async move {
                drop(tokio::io::copy_bidirectional(&mut pipe, &mut stream).await);
            });
            result
        });
        for result in future::join_all(results).await {
            assert!(result.is_ok(), "one of {count} calls failed: {result:?}");
        }
    }
}

/// A slow machine can only lengthen the times that this test measures.
#[tokio::test]
async fn a_server_that_stops_waits_for_a_handshake_and_for_a_first_request() {
    let mut server = Server::start().await;
    let began = RealEnv.boot_now();
    // Connections are accepted in order, so this one is accepted before the stop too.
    let mut silent = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
    let connecting = RealEnv.boot_now();
    let mut idle = server.connect_and_send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    drop(server.stop.take());
    let handshake_time = async {
        drop(silent.read(&mut [0]).await);
        RealEnv.boot_now() - began
    };
    let request_time = async {
        while read_frame(&mut idle).await.unwrap()[3] != GOAWAY_FRAME {}
        RealEnv.boot_now() - connecting
    };
    let (handshake_time, request_time) = future::join(handshake_time, request_time).await;
    assert!(handshake_time >= Duration::from_millis(500), "{handshake_time:?}");
    assert!(request_time >= Duration::from_millis(250), "{request_time:?}");
}

#[tokio::test]
async fn an_operator_that_resets_its_stream_leaves_an_audit_record() {
    let server = Server::start().await;
    let (private_key, request) = signing_request().unwrap();
    let (arn, kinds) = ("arn:aws:iam::111122223333:user/hostile", ["operator".to_owned()]);
    let created = server.kms.operate("CreatePrincipal", &server.operator, TIMEOUT, |call| {
        server.kms.identities.create_principal(call, arn, &kinds, Some(&request), None)
    });
    let certificate = created.await.unwrap().1.unwrap();
    let credentials = Credentials { certificate, private_key: private_key.to_vec() };
    let mut client = OperatorServiceClient::new(server.channel(&credentials));

    // Dropping the call resets its stream.
    tokio::select! {
        ended = client.add_root(v1::AddRootRequest { node_id: 1, ..Default::default() }) => {
            panic!("the call ended before the reset: {ended:?}");
        }
        () = server.adding_root.notified() => {}
    }

    let directory = server.directory.path().join("audit");
    let recorded = async {
        loop {
            let filter = keyward_audit::Filter::default();
            let found = keyward_audit::read(Arc::new(RealFiles), &directory, filter)
                .unwrap()
                .flatten()
                .map(|entry| entry.line)
                .find(|line| line.contains("AddRoot"));
            match found {
                Some(line) => break line,
                None => RealEnv.sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let record = RealEnv.timeout(6 * TIMEOUT, recorded).await.expect("the call has no record");
    assert!(record.contains(arn) && record.contains("the caller disconnected"), "{record}");
}
