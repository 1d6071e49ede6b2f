//! Explains calls that the HTTP/2 library resets. It does so for an `:authority` that is no host
//! name, has no setting against it, and tells only the client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use keyward_env::{Env, LogLimit, RealEnv};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;

static LOG_LIMIT: LogLimit = LogLimit::new();

/// Returns a stream that logs a warning when a reset of a malformed call is written to it.
pub fn logged(stream: UnixStream) -> impl AsyncRead + AsyncWrite + Unpin {
    let (reader, writer) = stream.into_split();
    tokio::io::join(reader, Writer(writer))
}

/// Looks for the frame RST_STREAM with PROTOCOL_ERROR, on any stream (RFC 9113, section 6.4).
fn has_reset(frames: &[u8]) -> bool {
    frames.windows(13).any(|frame| matches!(frame, [0, 0, 4, 3, 0, _, _, _, _, 0, 0, 0, 1]))
}

struct Writer(OwnedWriteHalf);

impl AsyncWrite for Writer {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        frames: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write(context, frames));
        if has_reset(frames)
            && let Some(suppressed) = LOG_LIMIT.allow(RealEnv.boot_now())
        {
            tracing::warn!(
                suppressed,
                "rejected a malformed call, probably with the socket's path as :authority: use \
                 Kubernetes 1.32 or later, or set the client's authority to localhost"
            );
        }
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
