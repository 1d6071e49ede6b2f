//! Receives the body of a request, within limits on size, memory and time.

use std::sync::Arc;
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
pub(crate) enum RequestBody {
    /// The client sends it on its connection.
    Incoming(Incoming),
    /// Another Region has forwarded it.
    Forwarded(SecretBody),
}

impl RequestBody {
    /// Receives the body. Its size counts against `limits` until the reservation is dropped.
    pub(crate) async fn receive(
        self,
        limits: &Arc<IdentityLimits>,
    ) -> Result<(SecretBody, Reservation), KmsError> {
        let size = match &self {
            // The size is unknown if the client sends the body in chunks.
            Self::Incoming(body) => body
                .size_hint()
                .upper()
                .map_or(REQUEST_BYTES_MAX, |size| usize::try_from(size).unwrap_or(usize::MAX)),
            Self::Forwarded(body) => body.len(),
        };
        if size > REQUEST_BYTES_MAX {
            return Err(self.reject_as_too_large());
        }
        let reservation = limits.reserve(Resource::RequestBytes, size).ok_or_else(|| {
            throttled("too many large requests from this address are in progress")
        })?;
        let body = match self {
            Self::Incoming(body) => {
                let received = RealEnv.timeout(BODY_TIMEOUT, read(body, size)).await;
                received.ok_or_else(|| request_timeout(BODY_TIMEOUT))??
            }
            Self::Forwarded(body) => body,
        };
        Ok((body, reservation))
    }

    /// Returns the error, and discards the rest of the body in the background. Many clients read
    /// the response only after they have sent the whole request.
    fn reject_as_too_large(self) -> KmsError {
        if let Self::Incoming(mut body) = self {
            RealEnv.spawn(async move {
                let discard = async { while let Some(Ok(_)) = body.frame().await {} };
                RealEnv.timeout(BODY_TIMEOUT, discard).await;
            });
        }
        KmsError::validation(format!("the request has more than {REQUEST_BYTES_MAX} bytes"))
    }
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
            return Err(RequestBody::Incoming(body).reject_as_too_large());
        }
        bytes.extend_from_slice(chunk);
    }
    Ok(std::mem::take(&mut *bytes).into())
}
