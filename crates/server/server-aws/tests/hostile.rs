//! Attacks on a real server, in this process. `tests/clients` runs AWS's own clients.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

#[path = "../../service/tests/service/common.rs"]
mod common;

#[path = "../../../../tests/support/aws.rs"]
mod aws;

#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;

mod protocol;

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use keyward_authority::{Authority, Issuer, signing_request};
use keyward_connection::{PrivateKeyPem, Terminator, TlsFiles};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_model::Timestamp;
use keyward_server_aws::{AwsServer, AwsServerConfig};
use keyward_service::{AccessKeyScope, Caller, Kms};
use tokio::net::{TcpSocket, TcpStream};

use aws::{RequestSigner, send};
use common::{OPERATOR, TIMEOUT, USER, caller, region_of_one};

const REGION: &str = "eu-west-1";

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).unwrap()).collect();
    let text = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"));
    text.into_bytes()
}

/// Returns the TLS of a node. The tests connect without TLS, so any certificate will do.
fn terminator() -> Terminator {
    let now = Timestamp(RealEnv.wall_now_ms());
    let authority = Authority::generate(REGION, &OsEntropy, now).unwrap();
    let (private_key, request) = signing_request().unwrap();
    let hosts = ["127.0.0.1".to_owned()];
    let issued = authority.issue_node(&request, 1, &hosts, &OsEntropy, now).unwrap();
    let files = TlsFiles {
        certificate: pem("CERTIFICATE", &issued.certificate),
        private_key: PrivateKeyPem::new(pem("PRIVATE KEY", &private_key)),
        authority: pem("CERTIFICATE", authority.certificate()),
    };
    Terminator::new(&files).unwrap()
}

/// A Region of one node, which serves AWS's protocols on this host.
struct Server {
    kms: Arc<Kms<RealEnv>>,
    operator: Arc<Caller>,
    address: SocketAddr,
    /// The access key of [`USER`].
    id: String,
    secret: String,
    _directory: tempfile::TempDir,
}

impl Server {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let kms = region_of_one(directory.path()).await;
        let operator = caller(OPERATOR, Issuer::Own);
        let (id, secret) = kms
            .operate("CreateAccessKey", &operator, TIMEOUT, |call| {
                kms.identities.create_access_key(call, USER, AccessKeyScope::Local)
            })
            .await
            .unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let config = AwsServerConfig {
            listen: address,
            tls: false,
            region: REGION.parse().unwrap(),
            terminator: terminator(),
        };
        let server = AwsServer::bind(config).await.unwrap();
        RealEnv.spawn(server.serve(Arc::clone(&kms), Box::pin(std::future::pending())));
        let secret = secret.as_str().to_owned();
        Self { kms, operator, address, id, secret, _directory: directory }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    fn signer(&self) -> RequestSigner<'_> {
        RequestSigner::new(&self.id, &self.secret, REGION)
    }

    /// Calls an operation of KMS, or GetCallerIdentity of STS. Returns the whole response.
    async fn call(&self, connection: &mut TcpStream, operation: &str) -> String {
        let request = match operation {
            "GetCallerIdentity" => RequestSigner { service: "sts", ..self.signer() }
                .request("", b"Action=GetCallerIdentity&Version=2011-06-15"),
            _ => self.signer().request(operation, b"{}"),
        };
        send(connection, &request).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_connection_rejects_a_disabled_access_key_and_a_disabled_principal() {
    let server = Server::start().await;
    let (kms, operator) = (&server.kms, &server.operator);
    let mut connection = server.connect().await;
    let accepted = server.call(&mut connection, "ListKeys").await;
    assert!(accepted.starts_with("HTTP/1.1 200") && accepted.contains("\"Keys\":[]"), "{accepted}");
    let identity = server.call(&mut connection, "GetCallerIdentity").await;
    assert!(identity.contains(&format!("<Arn>{USER}</Arn>")), "{identity}");
    // Only the cache and this test have the secret. The locked memory for secrets is limited, so
    // open connections must not hold it.
    let key = kms.identities.find_access_key(&server.id, None).await.unwrap().unwrap();
    assert_eq!(Arc::strong_count(key.secret.as_ref().unwrap()), 2);

    kms.operate("SetAccessKeyStatus", operator, TIMEOUT, |call| {
        kms.identities.set_access_key_status(call, server.id.clone(), "Inactive")
    })
    .await
    .unwrap();
    let rejected = server.call(&mut connection, "ListKeys").await;
    assert!(rejected.contains("UnrecognizedClientException"), "{rejected}");
    kms.operate("SetAccessKeyStatus", operator, TIMEOUT, |call| {
        kms.identities.set_access_key_status(call, server.id.clone(), "Active")
    })
    .await
    .unwrap();
    let accepted = server.call(&mut connection, "ListKeys").await;
    assert!(accepted.starts_with("HTTP/1.1 200"), "{accepted}");

    kms.operate("DisablePrincipal", operator, TIMEOUT, |call| {
        kms.identities.set_principal_disabled(call, USER, true)
    })
    .await
    .unwrap();
    let rejected = server.call(&mut connection, "ListKeys").await;
    assert!(rejected.contains("UnrecognizedClientException"), "{rejected}");
    let rejected = server.call(&mut connection, "GetCallerIdentity").await;
    assert!(rejected.contains("InvalidClientTokenId"), "{rejected}");
}

/// No quota limits GetCallerIdentity, and each call leaves an audit record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_caller_identity_cannot_fill_the_disk() {
    let server = Server::start().await;
    let mut connection = server.connect().await;
    let (began, mut served) = (RealEnv.boot_now(), 0);
    for _ in 0..1500 {
        let response = server.call(&mut connection, "GetCallerIdentity").await;
        served += u64::from(response.starts_with("HTTP/1.1 200"));
    }
    let seconds = (RealEnv.boot_now() - began).as_secs();
    assert!((1000..1020 + 10 * seconds).contains(&served), "{served} calls in {seconds} s");
    // Quotas limit the use of keys.
    assert!(server.call(&mut connection, "ListKeys").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_at_many_addresses_cannot_hold_all_connections() {
    let server = Server::start().await;
    let mut known = server.connect().await;
    assert!(server.call(&mut known, "ListKeys").await.starts_with("HTTP/1.1 200"));
    let mut strangers = Vec::new();
    for number in 0..1500_u16 {
        let socket = TcpSocket::new_v4().unwrap();
        let last = u8::try_from(number % 12).unwrap();
        socket.bind(([127, 0, 1, last], 0).into()).unwrap();
        let connected = socket.connect(server.address);
        let connected = RealEnv.timeout(Duration::from_secs(1), connected).await;
        strangers.extend(connected.and_then(Result::ok));
    }
    assert!(strangers.len() > 1200, "{} connections", strangers.len());
    let is_open = |stranger: &&TcpStream| matches!(stranger.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock);
    // The server closes the others as it accepts connections.
    for tries in 0.. {
        RealEnv.sleep(Duration::from_millis(500)).await;
        let open = strangers.iter().filter(is_open).count();
        if open <= 1024 {
            break;
        }
        assert!(tries < 4, "{open} connections are still open");
    }
    let mut new = server.connect().await;
    for connection in [&mut known, &mut new] {
        assert!(server.call(connection, "ListKeys").await.starts_with("HTTP/1.1 200"));
    }
}
