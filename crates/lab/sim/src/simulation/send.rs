//! Sends calls, alone or on a stream, and checks every response as it leaves the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::{Request, Response};
use keyward_model::{KmsError, NodeId};
use keyward_service::{Call, Pipeline};
use tower::ServiceExt;

use super::Simulation;
use crate::audit_disk::RequestId;
use crate::cluster::Running;
use keyward_check::Step;

/// How long a call of the harness may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long after its deadline a call may complete: clocks are up to 5 % slow, and an audit
/// record may wait for room for a second.
const LATE_MAX: Duration = Duration::from_secs(2);

/// Calls without a response: the latest time for the response, the node and the operation.
pub(super) type Waiting = BTreeMap<RequestId, (Duration, NodeId, &'static str)>;

/// A call in flight.
#[derive(Clone, Copy)]
struct CallInFlight {
    id: RequestId,
    event: &'static str,
    began: Step,
}

/// Removes a call from the waiting ones when it is dropped, with or without a response.
struct WaitingGuard<'a>(&'a Simulation, RequestId);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Simulation {
    /// Creates a call of the authorized caller.
    #[must_use]
    pub fn call(&self, request: Request, timeout: Duration) -> Call {
        Call::new(Arc::clone(&self.caller), request, timeout)
    }

    /// Sends a call to the given node, on the caller's stream if clients use streams. Runs in a
    /// task of that node. Calls `note` as the response leaves. Returns `None` if the stream ended
    /// first.
    pub async fn send<T: Send + 'static>(
        self: &Arc<Self>,
        (index, running): (usize, &Running),
        mut call: Call,
        note: impl FnOnce(Result<Response, KmsError>) -> T + Send + 'static,
    ) -> Option<T> {
        let (id, event) = (running.kms.audit().next_request_id(), call.request.operation().name());
        call.trace.request_id = id;
        let world = &self.cluster.world;
        let in_flight = CallInFlight { id, event, began: world.step() };
        let due = world.now() + call.timeout * 21 / 20 + LATE_MAX;
        self.waiting.lock().insert(id, (due, running.kms.node().id(), event));
        let _waiting = WaitingGuard(self, id);
        let this = Arc::clone(self);
        let on_response = move |result: Result<Response, KmsError>| {
            this.check_response(index, &in_flight, result.as_ref());
            note(result)
        };
        if self.streams.carries(&call.request) {
            return self.streams.call(self, (index, running), call, on_response).await;
        }
        Some(on_response(Pipeline::clone(&running.pipeline).oneshot(call).await))
    }

    /// Checks a response that leaves a node: the call must be in the audit trail, and the node must
    /// not have been removed.
    fn check_response(
        &self,
        index: usize,
        call: &CallInFlight,
        result: Result<&Response, &KmsError>,
    ) {
        let (disk, failure) = (self.cluster.audit_disk(index), result.err());
        if result.is_ok() && self.cluster.was_removed_at(index, call.began) {
            let (node, event) = (self.cluster.id(index), call.event);
            self.model.lock().add_violation(format!("A REMOVED NODE SERVES: node {node}, {event}"));
        }
        let (mut trails, now) = (self.invariants.trails(), self.cluster.world.now());
        let mut model = self.model.lock();
        trails.record_response((index, &disk), call.id, call.event, failure, now, &mut model);
        if let Some(error) = failure
            && !model.texts.errors.contains(error.message.as_str())
        {
            model.texts.errors.insert(error.message.to_string());
        }
    }

    /// Makes a call, and waits for the response. Returns `None` if the node is down or died, or the
    /// stream ended.
    pub async fn call_node(
        self: &Arc<Self>,
        index: usize,
        request: Request,
    ) -> Option<Result<Response, KmsError>> {
        let running = self.cluster.running(index)?;
        let call = self.call(request, TIMEOUT);
        let (this, process) = (Arc::clone(self), running.process);
        let response =
            async move { this.send((index, &running), call, std::convert::identity).await };
        self.cluster.world.spawn_in(process, response).await.ok().flatten()
    }

    /// Checks at the end that no call still waits long after its deadline.
    pub fn check_no_call_waits(&self) {
        let now = self.cluster.world.now();
        let waiting = self.waiting.lock();
        let late: Vec<_> = waiting.values().filter(|(due, ..)| *due < now).collect();
        if let Some((due, node, event)) = late.first() {
            self.model.lock().add_violation(format!(
                "A CALL GETS NO RESPONSE: {event} on node {node}, due at {due:?}; {} such calls",
                late.len()
            ));
        }
    }
}
