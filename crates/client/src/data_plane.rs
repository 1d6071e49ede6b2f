//! Many calls on one stream, for programs that make thousands of calls a second.

use crate::error::stream_end;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_proto::v1::data_plane_client::DataPlaneClient;
use keyward_proto::v1::stream_request::Call;
use keyward_proto::v1::stream_response::Outcome;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::DetailedError;
use crate::{CallError, Client, Retry};

/// The most calls that are queued on one stream. Further callers wait.
const QUEUED_CALLS_MAX: usize = 256;
/// The time that is added to a call's timeout. The server responds a little before the timeout in
/// the request.
const MARGIN: Duration = Duration::from_millis(250);

/// A client for the data plane's operations that sends its calls over streams. A call on a stream
/// costs a fraction of a unary call. Many tasks can share one client and make calls concurrently.
///
/// The client opens a stream when it is first needed. If a node becomes unavailable, the client
/// opens a stream to another node, and repeats the calls that have no response.
pub struct DataPlane {
    client: Arc<Client>,
    /// The streams to the nodes, in the order of [`Client::endpoints`].
    nodes: Vec<NodeStream>,
}

/// The stream to one node.
#[derive(Default)]
struct NodeStream {
    /// The last stream that was opened. It may have ended.
    last: Mutex<Option<Arc<CallStream>>>,
    /// Held while a stream is being opened.
    opening: tokio::sync::Mutex<()>,
}

/// A stream of calls, which may have ended.
struct CallStream {
    /// `None` once the stream takes no more calls. It then ends after its last response.
    requests: Mutex<Option<mpsc::Sender<v1::StreamRequest>>>,
    next_id: AtomicU64,
    /// The calls that wait for a response, by id. None once the stream has ended.
    pending: Mutex<Option<BTreeMap<u64, oneshot::Sender<Outcome>>>>,
    /// Why the stream ended.
    end: Mutex<Option<Status>>,
}

impl CallStream {
    /// Passes responses to their callers until the stream ends.
    async fn receive(self: Arc<Self>, mut responses: Streaming<v1::StreamResponse>) {
        let end = loop {
            match responses.message().await {
                Ok(Some(response)) => {
                    let caller =
                        self.pending.lock().as_mut().and_then(|all| all.remove(&response.id));
                    if let (Some(caller), Some(outcome)) = (caller, response.outcome) {
                        // The caller may have timed out.
                        drop(caller.send(outcome));
                    }
                }
                Ok(None) => break stream_end("the node closed the stream", true),
                // This status lets the client open another stream, whatever the error was.
                Err(status) => {
                    let (why, _) = crate::error::transport::explain(&status);
                    break stream_end(format!("the stream broke: {why}"), false);
                }
            }
        };
        *self.end.lock() = Some(end);
        drop(self.pending.lock().take());
    }

    fn end_status(&self) -> Status {
        let end = self.end.lock().clone();
        end.unwrap_or_else(|| stream_end("the stream to the node has ended", false))
    }

    async fn call(&self, call: Call, timeout: Duration) -> Result<Outcome, Status> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let requests = self.requests.lock().clone().ok_or_else(|| self.end_status())?;
        let (caller, outcome) = oneshot::channel();
        match &mut *self.pending.lock() {
            Some(pending) => drop(pending.insert(id, caller)),
            None => return Err(self.end_status()),
        }
        let timeout_milliseconds = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let request = v1::StreamRequest { id, timeout_milliseconds, call: Some(call) };
        let response = async {
            let sent = requests.send(request).await;
            drop(requests);
            if sent.is_err() {
                return Err(self.end_status());
            }
            outcome.await.map_err(|_| self.end_status())
        };
        match RealEnv.timeout(timeout + MARGIN, response).await {
            Some(outcome) => outcome,
            None => {
                if let Some(pending) = &mut *self.pending.lock() {
                    pending.remove(&id);
                }
                Err(Status::deadline_exceeded("the call timed out"))
            }
        }
    }
}

impl DataPlane {
    /// Returns a client that opens its streams on the connections of `client`.
    #[must_use]
    pub fn new(client: Arc<Client>) -> Self {
        let nodes = client.endpoints().iter().map(|_| NodeStream::default()).collect();
        Self { client, nodes }
    }

    /// Returns the open stream to a node, or opens one.
    async fn stream_to(&self, node: usize) -> Result<Arc<CallStream>, Status> {
        let node_stream = &self.nodes[node];
        let find_open = || {
            let last = node_stream.last.lock();
            last.as_ref().filter(|stream| stream.pending.lock().is_some()).cloned()
        };
        if let Some(stream) = find_open() {
            return Ok(stream);
        }
        let _one_at_a_time = node_stream.opening.lock().await;
        if let Some(stream) = find_open() {
            return Ok(stream);
        }
        let (requests, outgoing) = mpsc::channel(QUEUED_CALLS_MAX);
        let mut client = DataPlaneClient::new(self.client.channel(node));
        let opened =
            RealEnv.timeout(self.client.timeout(), client.stream(ReceiverStream::new(outgoing)));
        let responses = match opened.await {
            Some(response) => response?.into_inner(),
            None => return Err(Status::deadline_exceeded("the call timed out")),
        };
        let stream = Arc::new(CallStream {
            requests: Mutex::new(Some(requests)),
            next_id: AtomicU64::new(0),
            pending: Mutex::new(Some(BTreeMap::new())),
            end: Mutex::new(None),
        });
        RealEnv.spawn(Arc::clone(&stream).receive(responses));
        *node_stream.last.lock() = Some(Arc::clone(&stream));
        Ok(stream)
    }

    /// Calls the preferred node once, without retries. If that node does not serve, the next call
    /// goes to the next node.
    ///
    /// # Errors
    /// Fails if the server returns an error or does not respond.
    pub async fn once(&self, call: Call) -> Result<Outcome, CallError> {
        Ok(self.call_once(call).await?)
    }

    /// Like [`Self::once`], with the details of an error.
    ///
    /// # Errors
    /// Fails if the server returns an error or does not respond.
    pub async fn call_once(&self, call: Call) -> Result<Outcome, DetailedError> {
        let node = self.client.preferred();
        let result = self.call_node(node, call).await;
        self.client.update_preferred(node, &result);
        result
    }

    async fn call_node(&self, node: usize, call: Call) -> Result<Outcome, DetailedError> {
        let result = match self.stream_to(node).await {
            Ok(stream) => stream.call(call, self.client.timeout()).await,
            Err(status) => Err(status),
        };
        let error = match result {
            Ok(Outcome::Error(detail)) => DetailedError::from_detail(detail),
            Ok(outcome) => return Ok(outcome),
            Err(status) => self.client.call_error(node, status),
        };
        if self.client.reconnect_after(&error)
            && let Some(stream) = self.nodes[node].last.lock().take()
        {
            drop(stream.requests.lock().take());
        }
        Err(error)
    }

    async fn run(&self, call: Call) -> Result<Outcome, CallError> {
        self.client
            .with_failover(Retry::Safe, |node| self.call_node(node, call.clone()))
            .await
            .map_err(CallError::from)
    }
}

/// Defines a method for each operation.
macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident: $operation:ident, $request:ident => $response:ident;)+) => {
        impl DataPlane {
            $($(#[$doc])*
            ///
            /// # Errors
            /// Fails if the server returns an error, or if no node responds.
            pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, CallError> {
                match self.run(Call::$operation(request)).await? {
                    Outcome::$operation(response) => Ok(response),
                    _ => {
                        let why = "the response type does not match the operation";
                        Err(Status::internal(why).into())
                    }
                }
            })+
        }
    };
}

operations! {
    /// Encrypts up to 4,096 bytes.
    encrypt: Encrypt, EncryptRequest => EncryptResponse;
    /// Decrypts a ciphertext.
    decrypt: Decrypt, DecryptRequest => DecryptResponse;
    /// Decrypts a ciphertext and encrypts it again, under another key or encryption context.
    re_encrypt: ReEncrypt, ReEncryptRequest => ReEncryptResponse;
    /// Generates a data key.
    generate_data_key: GenerateDataKey, GenerateDataKeyRequest => GenerateDataKeyResponse;
    /// Generates a data key and returns only its encrypted form.
    generate_data_key_without_plaintext: GenerateDataKeyWithoutPlaintext,
        GenerateDataKeyWithoutPlaintextRequest => GenerateDataKeyWithoutPlaintextResponse;
    /// Generates random bytes.
    generate_random: GenerateRandom, GenerateRandomRequest => GenerateRandomResponse;
}
