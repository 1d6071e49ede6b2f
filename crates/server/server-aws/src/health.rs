//! `/livez` and `/readyz`, for balancers. Anybody can ask, so a response has no reason.

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use keyward_env::RealEnv;
use keyward_service::Kms;

/// A request that needs no signature, and is neither recorded nor counted.
#[derive(Clone, Copy)]
pub(crate) enum HealthCheck {
    Live,
    Ready,
}

impl HealthCheck {
    /// Returns the check that a request asks for, if any.
    pub(crate) fn of<B>(request: &Request<B>) -> Option<Self> {
        match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD | &Method::OPTIONS, "/livez") => Some(Self::Live),
            // HAProxy's default check is `OPTIONS /`.
            (&Method::GET | &Method::HEAD | &Method::OPTIONS, "/readyz")
            | (&Method::OPTIONS, "/") => Some(Self::Ready),
            _ => None,
        }
    }

    pub(crate) async fn respond(self, kms: &Kms<RealEnv>, is_head: bool) -> Response<Full<Bytes>> {
        let (status, text) = match self {
            Self::Live if kms.node().fatal_error().is_none() => (StatusCode::OK, "alive\n"),
            Self::Live => (StatusCode::SERVICE_UNAVAILABLE, "not alive\n"),
            Self::Ready if kms.check_ready().await.is_ok() => (StatusCode::OK, "ready\n"),
            Self::Ready => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
        };
        // On HTTP/2, hyper would send the body of a response to HEAD.
        let mut response = Response::new(Full::from(if is_head { "" } else { text }));
        *response.status_mut() = status;
        response.headers_mut().extend([
            (CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8")),
            (CACHE_CONTROL, HeaderValue::from_static("no-store")),
        ]);
        response
    }
}
