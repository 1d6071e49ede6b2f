//! A load over HTTP/1.1 with TLS. It sends a prepared request, so it leaves most of the machine to the
//! server.

use keyward_load::CallFailure;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::CallError;
use keyward_env::{Env, RealEnv};
use keyward_load::{Job, Operation, Workload};
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::sdk::{connect, exchange};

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
        let failed = |code: Option<String>, message: String| {
            CallFailure::from(CallError {
                code,
                message,
                retryable: true,
                outcome_unknown: false,
                throttle: None,
            })
        };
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
        match RealEnv.timeout(CALL_TIMEOUT, call).await {
            None => Err(failed(None, "the call timed out".to_owned())),
            Some(Err(error)) => Err(failed(None, error.to_string())),
            Some(Ok((200, _))) => Ok(()),
            Some(Ok((status, _))) => Err(failed(Some(format!("status {status}")), String::new())),
        }
    }
}
