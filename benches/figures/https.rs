//! A load over HTTP/1.1 with TLS. It sends a prepared request, so it leaves most of the machine to the
//! server.

use keyward_load::CallFailure;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::CallError;
use keyward_env::{Env, RealEnv};
use keyward_load::{Job, Operation, Workload};
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rustls::client::Resumption;
use rustls::{HandshakeKind, NamedGroup};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::sdk::{connect, exchange, roots};

pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A load that sends the same request to each endpoint in turn, and reuses its connections.
pub struct EncryptWorkload {
    tls: TlsConnector,
    endpoints: Vec<String>,
    request: Vec<u8>,
    /// The idle connections to each endpoint.
    idle: Vec<Mutex<Vec<TlsStream<TcpStream>>>>,
}

impl EncryptWorkload {
    pub fn new(tls: &TlsConnector, endpoints: Vec<String>, request: Vec<u8>) -> Arc<Self> {
        let idle = endpoints.iter().map(|_| Mutex::default()).collect();
        Arc::new(Self { tls: tls.clone(), endpoints, request, idle })
    }
}

impl Workload for EncryptWorkload {
    fn connections(&self) -> usize {
        self.endpoints.len()
    }

    fn draw(&self, number: u64, _: &mut ChaCha8Rng) -> Job {
        let connection = number as usize % self.endpoints.len();
        Job { operation: Operation::Encrypt, connection, key: 0, size: 0 }
    }

    async fn call(&self, job: Job) -> Result<(), CallFailure> {
        let call = async {
            let idle = self.idle[job.connection].lock().pop();
            let mut connection = match idle {
                Some(connection) => connection,
                None => connect(&self.tls, &self.endpoints[job.connection]).await?,
            };
            let response = exchange(&mut connection, &self.request).await?;
            self.idle[job.connection].lock().push(connection);
            Ok::<_, std::io::Error>(response)
        };
        outcome(RealEnv.timeout(CALL_TIMEOUT, call).await)
    }
}

/// Converts the status and the body of a response. `None` stands for a timeout.
#[expect(clippy::result_large_err, reason = "`Workload::call` returns this type")]
pub fn outcome(response: Option<std::io::Result<(u16, Vec<u8>)>>) -> Result<(), CallFailure> {
    let (code, message) = match response {
        None => (None, "the call timed out".to_owned()),
        Some(Err(error)) => (None, error.to_string()),
        Some(Ok((200, _))) => return Ok(()),
        Some(Ok((status, _))) => (Some(format!("status {status}")), String::new()),
    };
    Err(CallError { code, message, retryable: true, outcome_unknown: false, throttle: None }.into())
}

/// Returns a connector that prefers the hybrid key exchange, as current SDKs do.
pub fn hybrid_connector(authority_pem: &[u8], resumes: bool) -> TlsConnector {
    let config =
        rustls::ClientConfig::builder_with_provider(keyward_outgoing::tls_provider().into());
    let config = config.with_safe_default_protocol_versions().expect("TLS 1.3");
    let mut config = config.with_root_certificates(roots(authority_pem)).with_no_client_auth();
    if !resumes {
        config.resumption = Resumption::disabled();
    }
    TlsConnector::from(Arc::new(config))
}

/// A load that opens a connection for each call, as short-lived programs do.
pub struct ConnectingWorkload {
    tls: TlsConnector,
    endpoint: String,
    request: Vec<u8>,
    /// The numbers of full and of resumed handshakes.
    handshakes: [AtomicU64; 2],
}

impl ConnectingWorkload {
    pub fn new(tls: TlsConnector, endpoint: &str, request: &[u8]) -> Arc<Self> {
        let (endpoint, request) = (endpoint.to_owned(), request.to_vec());
        Arc::new(Self { tls, endpoint, request, handshakes: Default::default() })
    }

    /// Returns the share of handshakes that were resumed.
    pub fn resumed_share(&self) -> f64 {
        let [full, resumed] =
            self.handshakes.each_ref().map(|it| it.load(Ordering::Relaxed) as f64);
        resumed / (full + resumed)
    }
}

impl Workload for ConnectingWorkload {
    fn connections(&self) -> usize {
        1
    }

    fn draw(&self, _: u64, _: &mut ChaCha8Rng) -> Job {
        Job { operation: Operation::Encrypt, connection: 0, key: 0, size: 0 }
    }

    async fn call(&self, _: Job) -> Result<(), CallFailure> {
        let call = async {
            let mut connection = connect(&self.tls, &self.endpoint).await?;
            let (_, session) = connection.get_ref();
            let group = session.negotiated_key_exchange_group().map(|group| group.name());
            assert_eq!(group, Some(NamedGroup::X25519MLKEM768));
            let is_resumed = session.handshake_kind() == Some(HandshakeKind::Resumed);
            self.handshakes[usize::from(is_resumed)].fetch_add(1, Ordering::Relaxed);
            exchange(&mut connection, &self.request).await
        };
        outcome(RealEnv.timeout(CALL_TIMEOUT, call).await)
    }
}
