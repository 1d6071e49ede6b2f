//! HTTP/1.1 and HTTP/2 on accepted connections. A protocol can change each setting in the builder
//! that it gets.

use std::error::Error;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper_util::rt::TokioTimer;
use hyper_util::server::conn::auto;

use crate::idle_timer::IdleTimer;
use crate::{InPlace, rarely};

/// The most bytes of a request's headers.
pub const HEADER_BYTES_MAX: u32 = 16 * 1024;
/// How long an HTTP/1.1 connection may take until the headers of the next request have arrived.
/// Most SDKs close idle connections earlier, after 60 or 90 s. So a client rarely sends a request
/// just when the server closes the connection.
pub const NEXT_REQUEST_TIMEOUT: Duration = Duration::from_secs(100);
/// The HTTP/2 flow-control window of a request: the most bytes that a client can send before the
/// server reads them.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// The flow-control window of all requests on an HTTP/2 connection together.
const CONNECTION_WINDOW_BYTES: u32 = 512 * 1024;
/// The server sends an HTTP/2 ping when it has received nothing for this long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// The server closes an HTTP/2 connection that does not respond to a ping within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Applies the settings of a version. hyper's builders have the same methods, but no common trait.
macro_rules! configure {
    (http1, $builder:expr) => {
        $builder
            .timer(TokioTimer::new())
            .header_read_timeout(NEXT_REQUEST_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX as usize)
    };
    (http2, $builder:expr) => {
        $builder
            .timer(TokioTimer::new())
            .max_header_list_size(HEADER_BYTES_MAX)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
    };
}

/// Returns the settings for a protocol that has only HTTP/1.1.
#[must_use]
pub fn http1() -> http1::Builder {
    configure!(http1, http1::Builder::new()).clone()
}

/// Returns the settings for a protocol that has only HTTP/2.
#[must_use]
pub fn http2(requests: InPlace) -> http2::Builder<InPlace> {
    configure!(http2, http2::Builder::new(requests)).clone()
}

/// Returns the settings for one connection, whose first bytes show its version.
#[must_use]
pub fn http1_or_2(requests: InPlace) -> auto::Builder<InPlace> {
    let mut builder = auto::Builder::new(requests);
    configure!(http1, builder.http1()).timer(IdleTimer::default());
    configure!(http2, builder.http2());
    builder
}

/// Serves a connection until it ends. Once `finish` completes, `shut_down` gets the connection, to
/// call its `graceful_shutdown`: hyper's trait for that excludes borrowed streams. Returns false if
/// the connection broke.
#[expect(clippy::manual_async_fn, reason = "callers cannot prove `Send` for hyper's boxed errors")]
pub fn serve<C, E>(
    connection: C,
    address: IpAddr,
    finish: impl Future<Output = ()> + Send,
    shut_down: impl FnOnce(Pin<&mut C>) + Send,
) -> impl Future<Output = bool> + Send
where
    C: Future<Output = Result<(), E>> + Send,
    E: Into<Box<dyn Error + Send + Sync>> + Send,
{
    async move {
        let mut connection = pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = rarely(finish) => {
                shut_down(connection.as_mut());
                connection.await
            }
        };
        let Err(error) = ended else { return true };
        let error: Box<dyn Error + Send + Sync> = error.into();
        tracing::debug!(%address, error = keyward_model::describe(&*error), "a connection broke");
        false
    }
}
