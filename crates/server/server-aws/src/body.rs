//! Receives the body of a request, within limits on size, memory and time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use keyward_api::request_timeout;
use keyward_connection::{IdentityLimits, Reservation, Resource};
use keyward_env::{Env, RealEnv};
use keyward_model::KmsError;
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_service::SecretBody;
use zeroize::Zeroizing;

use crate::request::throttled;

/// How long a client may take to send the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of a request.
pub(crate) struct RequestBody {
    /// What the client has yet to send on its connection.
    incoming: Option<Incoming>,
    /// Empty until the body is received, and if that has failed.
    pub(crate) bytes: SecretBody,
    /// Counts the body against the limits of the client's address until the request has its response.
    memory: Option<Reservation>,
}

impl RequestBody {
    /// Creates a body that the client sends on its connection.
    pub(crate) fn incoming(body: Incoming) -> Self {
        Self { incoming: Some(body), bytes: Vec::new().into(), memory: None }
    }

    /// Creates a body that another Region has forwarded.
    pub(crate) fn forwarded(bytes: SecretBody) -> Self {
        Self { incoming: None, bytes, memory: None }
    }

    /// Returns the most bytes that the client has yet to send.
    pub(crate) fn unread_bytes(&self) -> usize {
        // The size is unknown if the client sends the body in chunks.
        self.incoming.as_ref().map_or(0, |body| {
            let size = body.size_hint().upper();
            size.map_or(REQUEST_BYTES_MAX, |size| usize::try_from(size).unwrap_or(usize::MAX))
        })
    }

    /// Receives the body, unless that was tried before. Its size counts against `limits`.
    pub(crate) async fn receive(&mut self, limits: &Arc<IdentityLimits>) -> Result<(), KmsError> {
        if self.memory.is_some() {
            return Ok(());
        }
        let size = self.unread_bytes().max(self.bytes.len());
        let incoming = self.incoming.take();
        if size > REQUEST_BYTES_MAX {
            return Err(reject_as_too_large(incoming));
        }
        self.memory = Some(limits.reserve(Resource::RequestBytes, size).ok_or_else(|| {
            throttled("too many large requests from this address are in progress")
        })?);
        if let Some(body) = incoming {
            let mut read = pin!(read(body, size));
            // A body that has arrived with its headers needs no timer.
            let received = match poll_fn(|context| Poll::Ready(read.as_mut().poll(context))).await {
                Poll::Ready(received) => Some(received),
                Poll::Pending => Box::pin(RealEnv.timeout(BODY_TIMEOUT, read)).await,
            };
            self.bytes = received.ok_or_else(|| request_timeout(BODY_TIMEOUT))??;
        }
        Ok(())
    }
}

/// Returns the error, and discards the rest of the body in the background. Many clients read the
/// response only after they have sent the whole request.
fn reject_as_too_large(rest: Option<Incoming>) -> KmsError {
    if let Some(mut body) = rest {
        RealEnv.spawn(async move {
            let discard = async { while let Some(Ok(_)) = body.frame().await {} };
            RealEnv.timeout(BODY_TIMEOUT, discard).await;
        });
    }
    KmsError::validation(format!("the request has more than {REQUEST_BYTES_MAX} bytes"))
}

/// Copies the body into one buffer. A list of tiny chunks would take far more memory than
/// `size_max`.
async fn read(mut body: Incoming, size_max: usize) -> Result<SecretBody, KmsError> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(size_max));
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            KmsError::validation(format!("the request did not arrive: {error}"))
        })?;
        let Some(chunk) = frame.data_ref() else { continue };
        if bytes.len() + chunk.len() > size_max {
            return Err(reject_as_too_large(Some(body)));
        }
        bytes.extend_from_slice(chunk);
    }
    Ok(std::mem::take(&mut *bytes).into())
}
