//! Streams of calls (`DataPlane.Stream`). Each client has one stream to each process. The shipped
//! [`Multiplex`] serves it in a task of that process, so a stream dies and freezes with the
//! process. At times a client aborts or closes its stream.
//!
//! The gRPC layer is left out: calls are not translated, and there is no network between client and
//! node. The same holds for calls without a stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use keyward_api::{Request, Response};
use keyward_model::KmsError;
use keyward_service::{Call, Multiplex, Pipeline};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::audit_disk::RequestId;
use crate::cluster::Running;
use crate::env::SimEnv;
use crate::rng::SimRng;
use crate::runtime::ProcessId;
use crate::simulation::Simulation;

/// How many calls may wait to be read from a stream, as in the client. More calls wait for room.
const TO_READ_MAX: usize = 256;
/// How often a call is sent if its stream turns out to have ended.
const TRIES_MAX: usize = 2;

/// Receives the response to a call as it leaves the node.
type OnResponse = Box<dyn FnOnce(Result<Response, KmsError>) + Send>;

/// A call on a stream, and the receiver of its response.
struct SentCall {
    call: Call,
    on_response: OnResponse,
}

/// How a client ends a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamEnd {
    /// At once. Calls in flight get no response.
    Abort,
    /// After the responses to all calls in flight. No new calls are sent.
    Close,
}

/// The client's side of a stream.
struct ClientStream {
    calls: mpsc::Sender<SentCall>,
    abort: oneshot::Sender<()>,
}

/// The streams of a run, by process and by the serial number of the client's certificate.
pub struct Streams {
    enabled: bool,
    open: Mutex<BTreeMap<(ProcessId, Vec<u8>), ClientStream>>,
}

impl Streams {
    /// Creates an empty set. `enabled` says whether clients use streams.
    #[must_use]
    pub fn new(enabled: bool) -> Self {
        Self { enabled, open: Mutex::default() }
    }

    /// Returns true if a request goes over a stream: clients use streams, and `DataPlane.Stream`
    /// has the operation.
    #[must_use]
    pub fn carries(&self, request: &Request) -> bool {
        self.enabled
            && matches!(
                request,
                Request::Encrypt(_)
                    | Request::Decrypt(_)
                    | Request::ReEncrypt(_)
                    | Request::GenerateDataKey(_)
                    | Request::GenerateDataKeyWithoutPlaintext(_)
                    | Request::GenerateRandom(_)
            )
    }

    /// Sends a call to the given process on its client's stream. Runs in a task of that process.
    /// Calls `note` as the response leaves. Returns `None` if the stream ended first.
    pub async fn call<T: Send + 'static>(
        &self,
        sim: &Arc<Simulation>,
        on: (usize, &Running),
        call: Call,
        note: impl FnOnce(Result<Response, KmsError>) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let (this, serial) = (Arc::clone(sim), call.caller.serial.clone());
        let on_response = Box::new(move |result| {
            this.model.lock().counters.stream_calls += 1;
            drop(sender.send(note(result)));
        });
        let mut request = SentCall { call, on_response };
        for _ in 0..TRIES_MAX {
            match self.stream(sim, on, &serial).send(request).await {
                Ok(()) => break,
                Err(mpsc::error::SendError(unsent)) => request = unsent,
            }
        }
        let response = receiver.await.ok();
        sim.model.lock().counters.interrupted_stream_calls += u64::from(response.is_none());
        response
    }

    /// Returns the stream of a client to a process. Opens a new one if the last one has ended.
    fn stream(
        &self,
        sim: &Arc<Simulation>,
        (index, running): (usize, &Running),
        serial: &[u8],
    ) -> mpsc::Sender<SentCall> {
        let mut open = self.open.lock();
        let id = (running.process, serial.to_vec());
        if let Some(stream) = open.get(&id).filter(|stream| !stream.calls.is_closed()) {
            return stream.calls.clone();
        }
        // This also removes the streams of dead processes.
        open.retain(|_, stream| !stream.calls.is_closed());
        let (calls, received) = mpsc::channel(TO_READ_MAX);
        let (abort, aborted) = oneshot::channel();
        open.insert(id, ClientStream { calls: calls.clone(), abort });
        drop(open);
        let pipeline = Pipeline::clone(&running.pipeline);
        let served = serve(Arc::clone(sim), index, pipeline, received, aborted);
        drop(sim.cluster.world.spawn_in(running.process, served));
        calls
    }

    /// Ends a random stream. Returns false if there is none.
    pub fn end_one(&self, rng: &mut SimRng, how: StreamEnd) -> bool {
        let mut open = self.open.lock();
        open.retain(|_, stream| !stream.calls.is_closed());
        if open.is_empty() {
            return false;
        }
        let at = rng.index(open.len());
        let Some(id) = open.keys().nth(at).cloned() else { return false };
        let stream = open.remove(&id);
        drop(open);
        if let (Some(stream), StreamEnd::Abort) = (stream, how) {
            // The process may have died.
            let _ = stream.abort.send(());
        }
        true
    }
}

/// Serves a stream on a node until it ends.
async fn serve(
    sim: Arc<Simulation>,
    index: usize,
    pipeline: Pipeline<SimEnv>,
    mut calls: mpsc::Receiver<SentCall>,
    aborted: oneshot::Receiver<()>,
) {
    let in_flight = Mutex::new(BTreeSet::new());
    let aborted = Box::pin(async move {
        if aborted.await.is_err() {
            std::future::pending::<()>().await;
        }
    });
    let calls = stream::poll_fn(|cx| {
        calls.poll_recv(cx).map(|received| {
            let SentCall { call, on_response } = received?;
            let id = call.trace.request_id;
            in_flight.lock().insert(id);
            Some(((id, on_response), Ok(call)))
        })
    });
    let mut responses = Multiplex::new(pipeline, calls).take_until(aborted);
    while let Some(((id, on_response), result)) = responses.next().await {
        in_flight.lock().remove(&id);
        on_response(result);
    }
    let closed = responses.take_future().is_some();
    drop(responses);
    check_ended_stream(&sim, index, closed, &in_flight.into_inner());
}

/// Checks a stream that has ended. A closed stream must have completed every call. An aborted call
/// must be in the audit trail.
fn check_ended_stream(
    sim: &Simulation,
    index: usize,
    closed: bool,
    in_flight: &BTreeSet<RequestId>,
) {
    let disk = sim.cluster.audit_disk(index);
    let (mut trails, now) = (sim.invariants.trails(), sim.cluster.world.now());
    let mut model = sim.model.lock();
    if closed && !in_flight.is_empty() {
        let (node, calls) = (sim.cluster.id(index), in_flight.len());
        model.add_violation(format!(
            "A CLOSED STREAM ENDED with {calls} calls in flight on node {node}"
        ));
    }
    for id in in_flight {
        trails.record_abort((index, &disk), *id, now, &mut model);
    }
}
