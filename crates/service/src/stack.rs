//! The stack of tower layers that every API calls. [`stack`] lists them from the outside in:
//! metrics, audit, load shedding, deadline, and the operations. Each layer has one concern.

use std::future::{Future, Ready};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::Either;
use keyward_api::{Operation, Plane, Response};
use keyward_env::{Env, RealEnv};
use keyward_model::limits::{CALL_TIMEOUT_MAX, CALLS_IN_FLIGHT_MAX, WAITS_IN_FLIGHT_MAX};
use keyward_model::{ErrorCode, KmsError};
use keyward_raft::BoxFuture;
use metrics::{Counter, Histogram};
use tower::{Layer, Service, ServiceBuilder};

use crate::audit::{AuditLayer, AuditService};
use crate::authenticate::{authenticate, log_rejection};
use crate::call::{Call, Caller};
use crate::kms::Kms;

/// The type of the whole stack.
pub type Stack<E> = Measure<E, AuditService<E, LoadShed<Deadline<E, Serve<E>>>>>;

/// Builds the stack on a node's service.
pub fn stack<E: Env>(kms: Arc<Kms<E>>) -> Stack<E> {
    let env = kms.node().env().clone();
    ServiceBuilder::new()
        .layer(MeasureLayer(env.clone()))
        .layer(AuditLayer(Arc::clone(&kms)))
        .layer(LoadShedLayer)
        .layer(DeadlineLayer(env))
        .service(Serve { kms, serve: |kms, call| Box::pin(async move { kms.serve(call).await }) })
}

/// [`stack`] in production. It is not generic, so the operations are compiled in this crate, and
/// not in the server of each protocol.
pub fn stack_on_host(kms: Arc<Kms<RealEnv>>) -> Stack<RealEnv> {
    stack(kms)
}

impl<E: Env> Kms<E> {
    /// Rejects a caller that cannot be authenticated, before the API reads the request. Returns
    /// `Ok` if this node has no lease and cannot decide that now. The caller is authenticated again
    /// when the call is served.
    pub fn check_caller(&self, caller: &Caller) -> Result<(), KmsError> {
        let node = self.node();
        let (now, epoch) = (node.env().boot_now(), node.lease_epoch());
        let Ok(state) = node.admit_at(now) else { return Ok(()) };
        let Err(error) = authenticate(&state, caller, node.wall_at(now)) else { return Ok(()) };
        if !node.still_serving() || node.lease_epoch() != epoch {
            return Ok(());
        }
        log_rejection(now)(&error);
        Err(error)
    }
}

/// A layer of the stack, or the service at its bottom. It is always ready, and all calls share it,
/// so no call needs a clone.
pub trait Handler {
    /// The future of a call.
    type Future: Future<Output = Result<Response, KmsError>> + Send + Unpin + 'static;

    /// Starts to serve a call.
    fn handle(&self, call: Call) -> Self::Future;
}

/// The service at the bottom of the stack: it executes the operations.
pub struct Serve<E: Env> {
    kms: Arc<Kms<E>>,
    /// A pointer, so that only the crate that builds the stack compiles the operations.
    serve: fn(Arc<Kms<E>>, Call) -> ServeFuture,
}

type ServeFuture = BoxFuture<'static, Result<Response, KmsError>>;

impl<E: Env> Clone for Serve<E> {
    fn clone(&self) -> Self {
        Self { kms: Arc::clone(&self.kms), serve: self.serve }
    }
}

impl<E: Env> Handler for Serve<E> {
    type Future = ServeFuture;

    fn handle(&self, call: Call) -> Self::Future {
        (self.serve)(Arc::clone(&self.kms), call)
    }
}

macro_rules! layer {
    ($layer:ident$(<$E:ident>)? => $service:ident, $self:ident, $inner:ident, $make:expr) => {
        impl<$($E: Env,)? S> Layer<S> for $layer$(<$E>)? {
            type Service = $service<$($E,)? S>;
            fn layer(&$self, $inner: S) -> Self::Service { $make }
        }
    };
}

/// Enforces the caller's deadline. A change that was already proposed may still take effect, and
/// the error says so.
#[derive(Clone)]
pub struct Deadline<E, S> {
    env: E,
    inner: S,
}

struct DeadlineLayer<E>(E);
layer!(DeadlineLayer<E> => Deadline, self, inner, Deadline { env: self.0.clone(), inner });

impl<E: Env, S: Handler> Handler for Deadline<E, S> {
    type Future = DeadlineFuture<E, S::Future>;

    fn handle(&self, mut call: Call) -> Self::Future {
        call.timeout = call.timeout.min(CALL_TIMEOUT_MAX);
        let timeout = call.timeout;
        let changes = call.request.operation().plane() == Plane::Manage;
        DeadlineFuture {
            future: self.inner.handle(call),
            env: self.env.clone(),
            timeout,
            changes,
            timer: None,
        }
    }
}

/// The future of a call with a deadline. Most calls complete without waiting, and need no timer.
pub struct DeadlineFuture<E, F> {
    future: F,
    env: E,
    timeout: Duration,
    changes: bool,
    timer: Option<BoxFuture<'static, ()>>,
}

impl<E, F: Unpin> Unpin for DeadlineFuture<E, F> {}

impl<E: Env, F> Future for DeadlineFuture<E, F>
where
    F: Future<Output = Result<Response, KmsError>> + Unpin,
{
    type Output = Result<Response, KmsError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let Poll::Ready(result) = Pin::new(&mut this.future).poll(cx) {
            return Poll::Ready(result);
        }
        let timer = this.timer.get_or_insert_with(|| {
            // A change also checks its deadline itself, and its own error says more about the
            // outcome. So this timer gives it a little more time.
            let grace = if this.changes { Duration::from_millis(50) } else { Duration::ZERO };
            let (env, wait) = (this.env.clone(), this.timeout + grace);
            Box::pin(async move { env.sleep(wait).await })
        });
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(if this.changes {
            KmsError::unknown_outcome(
                "the deadline passed while the change was in progress: it may have taken effect",
            )
        } else {
            KmsError::new(
                ErrorCode::DependencyTimeoutException,
                "the deadline passed before the call was served: try again, or allow more time",
            )
        }))
    }
}

/// Rejects calls immediately when too many are in flight, instead of queueing them.
#[derive(Clone)]
pub struct LoadShed<S> {
    in_flight: Arc<AtomicUsize>,
    waits: Arc<AtomicUsize>,
    inner: S,
}

struct LoadShedLayer;
layer!(LoadShedLayer => LoadShed, self, inner, LoadShed { in_flight: Arc::default(), waits: Arc::default(), inner });

/// Counts a call as in flight until it is dropped, whether the call completes or not.
struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<S: Handler> Handler for LoadShed<S> {
    type Future = Either<Ready<Result<Response, KmsError>>, LoadShedFuture<S::Future>>;

    fn handle(&self, call: Call) -> Self::Future {
        let (calls, max) = match call.request.operation() {
            Operation::WaitForChange => (&self.waits, WAITS_IN_FLIGHT_MAX),
            _ => (&self.in_flight, CALLS_IN_FLIGHT_MAX),
        };
        let guard = InFlightGuard(Arc::clone(calls));
        if calls.fetch_add(1, Ordering::Relaxed) >= max {
            drop(guard);
            return Either::Left(std::future::ready(Err(KmsError::new(
                ErrorCode::ThrottlingException,
                format!(
                    "this node has reached its limit of {max} such calls in flight: try again later"
                ),
            ))));
        }
        Either::Right(LoadShedFuture { future: self.inner.handle(call), _guard: guard })
    }
}

/// The future of a call that counts as in flight.
pub struct LoadShedFuture<F> {
    future: F,
    _guard: InFlightGuard,
}

impl<F: Future + Unpin> Future for LoadShedFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        Pin::new(&mut self.future).poll(cx)
    }
}

/// The metrics of one operation: a counter for each outcome, and a histogram of durations. Each
/// metric is registered by the first call that needs it.
struct OperationMetrics {
    ok: OnceLock<Counter>,
    errors: [OnceLock<Counter>; ErrorCode::ALL.len()],
    seconds: OnceLock<Histogram>,
}

impl OperationMetrics {
    const fn new() -> Self {
        let errors = [const { OnceLock::new() }; ErrorCode::ALL.len()];
        Self { ok: OnceLock::new(), errors, seconds: OnceLock::new() }
    }

    fn record(&self, operation: Operation, error: Option<ErrorCode>, duration: Duration) {
        let operation = operation.name();
        let (counter, outcome) = match error {
            Some(code) => (&self.errors[code as usize], code.name()),
            None => (&self.ok, "ok"),
        };
        let new_counter = || metrics::counter!("keyward_calls_total", "operation" => operation, "outcome" => outcome);
        counter.get_or_init(new_counter).increment(1);
        let new_histogram =
            || metrics::histogram!("keyward_call_seconds", "operation" => operation);
        self.seconds.get_or_init(new_histogram).record(duration.as_secs_f64());
    }
}

/// Counts and times calls, by operation and outcome.
#[derive(Clone)]
pub struct Measure<E, S> {
    env: E,
    metrics: Arc<[OperationMetrics; Operation::ALL.len()]>,
    inner: S,
}

struct MeasureLayer<E>(E);
layer!(MeasureLayer<E> => Measure, self, inner, Measure {
    env: self.0.clone(),
    metrics: Arc::new([const { OperationMetrics::new() }; Operation::ALL.len()]),
    inner,
});

impl<E: Env, S: Handler> Handler for Measure<E, S> {
    type Future = MeasureFuture<E, S::Future>;

    fn handle(&self, call: Call) -> Self::Future {
        let operation = call.request.operation();
        let started = self.env.boot_now();
        let future = self.inner.handle(call);
        MeasureFuture {
            future,
            env: self.env.clone(),
            metrics: Arc::clone(&self.metrics),
            operation,
            started,
        }
    }
}

impl<E: Env, S: Handler> Service<Call> for Measure<E, S> {
    type Response = Response;
    type Error = KmsError;
    type Future = MeasureFuture<E, S::Future>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), KmsError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: Call) -> Self::Future {
        self.handle(call)
    }
}

/// The future of a call that is counted and timed when it ends.
pub struct MeasureFuture<E, F> {
    future: F,
    env: E,
    metrics: Arc<[OperationMetrics; Operation::ALL.len()]>,
    operation: Operation,
    started: Duration,
}

impl<E, F: Unpin> Unpin for MeasureFuture<E, F> {}

impl<E: Env, F> Future for MeasureFuture<E, F>
where
    F: Future<Output = Result<Response, KmsError>> + Unpin,
{
    type Output = Result<Response, KmsError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let result = ready!(Pin::new(&mut this.future).poll(cx));
        let duration = this.env.boot_now().saturating_sub(this.started);
        let error = result.as_ref().err().map(|error| error.code);
        this.metrics[this.operation as usize].record(this.operation, error, duration);
        Poll::Ready(result)
    }
}
