//! Collects the body of a request to the key service.
//!
//! Most bodies arrive together with their headers, and need no checks here. The other bodies (one
//! in six, if the client is on the same machine) could fill the memory if they never end. So their
//! caller is checked before the rest arrives, they have a deadline, and the bytes that have arrived
//! count against a limit of the caller's identity.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::Body;
use hyper::body::Incoming;
use keyward_env::{Env, RealEnv};
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_model::{ErrorCode, KmsError, Reason};
use keyward_raft::BoxFuture;

use keyward_connection::{IdentityLimits, Reservation, Resource};

/// The length of the prefix of each message: a compression flag and the message's length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The memory that an unfinished request takes besides its body, roughly. With this, an identity
/// can have as many unfinished requests as a node can have calls in flight.
const OVERHEAD_BYTES: usize = 8 * 1024;

/// Requests above this size count against the limit until they have a response, because a call can
/// wait for a lease before its caller is checked. Valid requests that use a key are smaller.
const LARGE_BYTES: usize = 32 * 1024;

/// Counts a request that has arrived, if it is large.
pub(crate) fn reserve_large(
    limits: &Arc<IdentityLimits>,
    bytes: usize,
) -> Result<Option<Reservation>, KmsError> {
    if bytes <= LARGE_BYTES {
        return Ok(None);
    }
    limits.reserve(Resource::RequestBytes, bytes).map(Some).ok_or_else(too_many_bytes)
}

/// A body that is being received.
pub(crate) struct RequestBody<B = Incoming> {
    body: B,
    /// The first frame. Most bodies have no other one.
    first: Bytes,
    /// All frames, if there are several.
    all: BytesMut,
    /// Set if the body did not arrive together with its headers.
    unfinished: Option<Unfinished>,
}

struct Unfinished {
    reservation: Reservation,
    deadline: BoxFuture<'static, ()>,
}

impl<B: Body<Data = Bytes, Error: Display> + Unpin> RequestBody<B> {
    pub(crate) fn new(body: B) -> Self {
        Self { body, first: Bytes::new(), all: BytesMut::new(), unfinished: None }
    }

    /// Returns the whole body. If it does not arrive at once, `admit` decides whether to wait for
    /// it, and for how long.
    pub(crate) fn poll_all(
        &mut self,
        context: &mut Context<'_>,
        limits: &Arc<IdentityLimits>,
        admit: impl FnOnce() -> Result<Duration, KmsError>,
    ) -> Poll<Result<Bytes, KmsError>> {
        while let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            match frame {
                None if self.all.is_empty() => {
                    return Poll::Ready(Ok(std::mem::take(&mut self.first)));
                }
                None => return Poll::Ready(Ok(std::mem::take(&mut self.all).freeze())),
                Some(Ok(frame)) => {
                    // gRPC requests have no trailers.
                    let Ok(data) = frame.into_data() else { continue };
                    self.add(data)?;
                }
                Some(Err(error)) => {
                    let message = format!("the request did not arrive: {error}");
                    return Poll::Ready(Err(KmsError::validation(message)));
                }
            }
        }
        // Copies the first frame, because it is part of a larger buffer that would stay in memory.
        self.all.extend_from_slice(&std::mem::take(&mut self.first));
        let bytes = OVERHEAD_BYTES + self.all.capacity();
        let unfinished = match &mut self.unfinished {
            Some(unfinished) => unfinished,
            none => {
                let timeout = admit()?;
                let reservation =
                    limits.reserve(Resource::RequestBytes, bytes).ok_or_else(too_many_bytes)?;
                let deadline = Box::pin(async move { RealEnv.sleep(timeout).await });
                none.insert(Unfinished { reservation, deadline })
            }
        };
        if !unfinished.reservation.grow_to(bytes) {
            return Poll::Ready(Err(too_many_bytes()));
        }
        ready!(unfinished.deadline.as_mut().poll(context));
        let message = "the request did not arrive before its deadline";
        Poll::Ready(Err(KmsError::new(ErrorCode::DependencyTimeoutException, message)
            .because(Reason::RequestTimeout)))
    }

    fn add(&mut self, data: Bytes) -> Result<(), KmsError> {
        if self.first.len() + self.all.len() + data.len() > PREFIX_BYTES + REQUEST_BYTES_MAX {
            return Err(KmsError::validation(format!(
                "the request has more than {REQUEST_BYTES_MAX} bytes"
            )));
        }
        if self.first.is_empty() && self.all.is_empty() {
            self.first = data;
        } else {
            self.all.extend_from_slice(&std::mem::take(&mut self.first));
            self.all.extend_from_slice(&data);
        }
        Ok(())
    }
}

fn too_many_bytes() -> KmsError {
    let message = "too many large or unfinished requests with this certificate: try again later";
    KmsError::new(ErrorCode::ThrottlingException, message)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{StreamExt, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;
    use keyward_connection::ConnectionLimits;

    type Frames = futures_util::stream::BoxStream<'static, Result<Frame<Bytes>, Infallible>>;

    fn frames(frames: &[&'static [u8]]) -> Frames {
        let frames: Vec<_> =
            frames.iter().map(|data| Ok(Frame::data(Bytes::from_static(data)))).collect();
        stream::iter(frames).boxed()
    }

    /// A body that begins with `data` and never ends.
    fn endless(data: &'static [u8]) -> RequestBody<StreamBody<Frames>> {
        RequestBody::new(StreamBody::new(frames(&[data]).chain(stream::pending()).boxed()))
    }

    fn identity() -> Reservation {
        ConnectionLimits::default().open("a".to_owned()).expect("a connection")
    }

    async fn receive(
        body: &mut RequestBody<StreamBody<Frames>>,
        identity: &Reservation,
        admit: impl Fn() -> Result<Duration, KmsError>,
    ) -> Result<Bytes, KmsError> {
        std::future::poll_fn(|context| body.poll_all(context, identity.limits(), &admit)).await
    }

    #[tokio::test]
    async fn a_body_that_arrives_at_once_is_not_checked() {
        let identity = identity();
        let unchecked = || unreachable!("it has arrived");
        for parts in [&[&b""[..]][..], &[b"body"], &[b"bo", b"", b"dy"], &[]] {
            let mut body = RequestBody::new(StreamBody::new(frames(parts)));
            let received = receive(&mut body, &identity, unchecked).await;
            assert_eq!(received.expect("a body"), parts.concat());
        }
        let large = vec![0; PREFIX_BYTES + REQUEST_BYTES_MAX + 1].leak();
        let mut body = RequestBody::new(StreamBody::new(frames(&[large])));
        let error = receive(&mut body, &identity, unchecked).await.expect_err("too large");
        assert_eq!(error.code, ErrorCode::ValidationException);
    }

    #[tokio::test]
    async fn a_slow_body_needs_an_accepted_caller_and_has_a_deadline() {
        let identity = identity();
        let rejection = KmsError::new(ErrorCode::UnrecognizedClientException, "disabled");
        let rejected = receive(&mut endless(b"b"), &identity, || Err(rejection.clone())).await;
        assert_eq!(rejected.expect_err("a rejected caller"), rejection);
        let soon = || Ok(Duration::from_millis(20));
        let late = receive(&mut endless(b"b"), &identity, soon).await.expect_err("a deadline");
        assert_eq!(late.code, ErrorCode::DependencyTimeoutException);
    }

    #[tokio::test]
    async fn the_slow_bodies_of_an_identity_hold_a_limited_amount() {
        let identity = identity();
        let data = vec![0; 250_000].leak();
        let mut bodies = Vec::new();
        let mut context = Context::from_waker(std::task::Waker::noop());
        let error = loop {
            let mut body = endless(data);
            let wait = || Ok(Duration::from_secs(60));
            match body.poll_all(&mut context, identity.limits(), wait) {
                Poll::Pending => bodies.push(body),
                Poll::Ready(result) => break result.expect_err("a limit"),
            }
            assert!(bodies.len() < 1000, "there is no limit");
        };
        assert_eq!(error.code, ErrorCode::ThrottlingException);
        assert!(bodies.len() > 100, "{} bodies", bodies.len());
        assert!(reserve_large(identity.limits(), 260_000).is_err());
        drop(bodies);
        assert!(reserve_large(identity.limits(), 260_000).is_ok_and(|large| large.is_some()));
        assert!(reserve_large(identity.limits(), LARGE_BYTES).is_ok_and(|large| large.is_none()));
    }
}
