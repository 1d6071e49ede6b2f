//! Serves many calls on one stream. Each call has an id, and responses are sent in the order in
//! which they are ready.
//!
//! A call on a stream passes through the same [pipeline](crate::Pipeline) as any other call, with its
//! own deadline, authorization, quotas and audit record. It only saves the cost of an RPC.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use keyward_api::Response;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KmsError};
use tower::Service;

use crate::access::call::Call;

/// Maximum number of calls in flight on one stream. At the limit, the next call is read when
/// another one completes.
pub const STREAM_CALLS_MAX: usize = 1024;

/// A call, or the error of an invalid one, with the id that its response will carry.
pub type StreamCall<Id> = (Id, Result<Call, KmsError>);

/// The stream of responses to the calls of another stream. It ends once all calls have been read
/// and served. If a caller is no longer accepted, for example because the principal was disabled,
/// it reads no further calls. Dropping the stream drops the calls in flight, as when a client
/// disconnects.
pub struct Multiplex<Id, S: Service<Call>, In> {
    pipeline: S,
    /// None once no more calls are read.
    calls: Option<In>,
    pending: FuturesUnordered<PendingCall<Id, S::Future>>,
}

/// A call that could not complete immediately.
struct PendingCall<Id, F> {
    /// None once the call has completed.
    id: Option<Id>,
    future: F,
}

impl<Id: Unpin, F: Future + Unpin> Future for PendingCall<Id, F> {
    type Output = (Option<Id>, F::Output);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        Pin::new(&mut this.future).poll(cx).map(|output| (this.id.take(), output))
    }
}

impl<Id, S, In> Multiplex<Id, S, In>
where
    S: Service<Call, Response = Response, Error = KmsError, Future: Unpin>,
    In: Stream<Item = StreamCall<Id>> + Unpin,
{
    /// Serves `calls` with `pipeline`, which must always be ready.
    pub fn new(pipeline: S, calls: In) -> Self {
        Self { pipeline, calls: Some(calls), pending: FuturesUnordered::new() }
    }
}

impl<Id: Unpin, S: Service<Call, Future: Unpin>, In> Multiplex<Id, S, In> {
    /// Returns a response. If the caller is not accepted, this stops reading calls: each rejected
    /// call would leave an audit record, and a stream can carry very many calls.
    fn respond<T>(
        &mut self,
        id: Id,
        result: Result<T, KmsError>,
    ) -> Poll<Option<(Id, Result<T, KmsError>)>> {
        if matches!(&result, Err(error) if error.code == ErrorCode::UnrecognizedClientException) {
            self.calls = None;
        }
        Poll::Ready(Some((id, result)))
    }

    /// [`Bug::StreamMixesResponses`]: swaps the id with that of another call.
    fn swap_id(&mut self, id: &mut Id) {
        if let Some(other) = self.pending.iter_mut().find_map(|call| call.id.as_mut()) {
            std::mem::swap(id, other);
        }
    }
}

impl<Id, S: Service<Call>, In> Unpin for Multiplex<Id, S, In> {}

impl<Id, S, In> Stream for Multiplex<Id, S, In>
where
    Id: Unpin,
    S: Service<Call, Response = Response, Error = KmsError, Future: Unpin>,
    In: Stream<Item = StreamCall<Id>> + Unpin,
{
    type Item = (Id, Result<Response, KmsError>);

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Poll::Ready(Some((Some(mut id), result))) = this.pending.poll_next_unpin(cx) {
                if on(Bug::StreamMixesResponses) {
                    this.swap_id(&mut id);
                }
                return this.respond(id, result);
            }
            if this.pending.len() >= STREAM_CALLS_MAX {
                return Poll::Pending;
            }
            let Some(calls) = &mut this.calls else {
                let done = this.pending.is_empty();
                return if done { Poll::Ready(None) } else { Poll::Pending };
            };
            let (id, call) = match calls.poll_next_unpin(cx) {
                Poll::Ready(Some((id, Ok(call)))) => (id, call),
                Poll::Ready(Some((id, Err(error)))) => {
                    return Poll::Ready(Some((id, Err(error))));
                }
                Poll::Ready(None) => {
                    this.calls = None;
                    continue;
                }
                Poll::Pending => return Poll::Pending,
            };
            let mut future = this.pipeline.call(call);
            // Most calls complete immediately.
            match Pin::new(&mut future).poll(cx) {
                Poll::Ready(result) => return this.respond(id, result),
                Poll::Pending => this.pending.push(PendingCall { id: Some(id), future }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::stream;
    use keyward_api::{GenerateRandomRequest, GenerateRandomResponse};
    use keyward_model::Timestamp;

    use super::*;
    use crate::access::call::Caller;
    use keyward_authority::Issuer;

    /// Serves this number of calls, and rejects the caller of all others.
    struct ServeFirst(usize);

    impl Service<Call> for ServeFirst {
        type Response = Response;
        type Error = KmsError;
        type Future = Ready<Result<Response, KmsError>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), KmsError>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Call) -> Self::Future {
            let Some(left) = self.0.checked_sub(1) else {
                let code = ErrorCode::UnrecognizedClientException;
                return ready(Err(KmsError::new(code, "the principal is disabled")));
            };
            self.0 = left;
            ready(Ok(GenerateRandomResponse::default().into()))
        }
    }

    #[tokio::test]
    async fn a_stream_ends_when_its_caller_is_no_longer_accepted() {
        let arn = "arn:aws:iam::111122223333:user/x".parse().unwrap();
        let caller = Arc::new(Caller::new(arn, vec![1], Timestamp(1), Issuer::Own));
        let calls = stream::iter(0..).map(|id| {
            let request = GenerateRandomRequest::default().into();
            (id, Ok(Call::new(Arc::clone(&caller), request, Duration::from_secs(1))))
        });
        let responses: Vec<_> = Multiplex::new(ServeFirst(3), calls).collect().await;
        let served: Vec<_> = responses.iter().map(|(id, result)| (*id, result.is_ok())).collect();
        assert_eq!(served, [(0, true), (1, true), (2, true), (3, false)]);
    }
}
