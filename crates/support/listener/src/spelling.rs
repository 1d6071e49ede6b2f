//! The spelling of header names in HTTP/1.1 responses.
//!
//! Header names are case-insensitive, and hyper writes them in lower case. But some clients
//! recognize only AWS's spelling: libmongocrypt needs `Content-Length`.

use std::convert::Infallible;
use std::future::ready;
use std::sync::OnceLock;

use hyper::body::Incoming;
use hyper::http::Extensions;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;

/// The spellings of some header names.
pub struct Spelling(Extensions);

impl Spelling {
    /// Takes the names as they are to be written. hyper has no constructor for its map of spellings,
    /// and creates one only for a request that it receives. So it gets a request from memory.
    pub async fn of(names: &[&str]) -> Self {
        let headers: String = names.iter().map(|name| format!("{name}: 0\r\n")).collect();
        let request = format!("GET / HTTP/1.1\r\n{headers}\r\n");
        let received = OnceLock::new();
        let service = service_fn(|request: Request<Incoming>| {
            received.get_or_init(|| request.into_parts().0.extensions);
            ready(Ok::<_, Infallible>(Response::new(String::new())))
        });
        let stream = TokioIo::new(tokio::io::join(request.as_bytes(), tokio::io::sink()));
        let mut settings = http1::Builder::new();
        settings.preserve_header_case(true).half_close(true);
        let served = settings.serve_connection(stream, service).await;
        debug_assert!(served.is_ok(), "invalid header names: {names:?}");
        Self(received.into_inner().unwrap_or_default())
    }

    /// Gives a response these spellings, also for the headers that hyper adds. It replaces the
    /// response's extensions.
    pub fn apply<B>(&self, response: &mut Response<B>) {
        response.extensions_mut().clone_from(&self.0);
    }
}
