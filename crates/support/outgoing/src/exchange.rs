//! One request of HTTP/1.1 on a connection of its own. Follows no redirect, and decompresses nothing.

use http::{Request, StatusCode, response};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// The largest head of a response.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The connection broke, or the server speaks no HTTP.
    #[error(transparent)]
    Http(#[from] hyper::Error),
    /// The body exceeds this limit.
    #[error("the response has more than {0} bytes")]
    TooLong(usize),
}

/// Sends a request. `limit` gives the most bytes of the body for a status, or `None` to leave the
/// body unread. The caller limits the time.
pub async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
    limit: impl FnOnce(StatusCode) -> Option<usize>,
) -> Result<(response::Parts, Bytes), ExchangeError> {
    let (mut sender, connection) =
        Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(stream)).await?;
    let receive = async {
        let (head, mut body) = sender.send_request(request).await?.into_parts();
        let (mut bytes, limit) = (Vec::new(), limit(head.status));
        while let Some(max) = limit
            && let Some(frame) = body.frame().await
        {
            let piece = frame?.into_data().unwrap_or_default();
            if bytes.len() + piece.len() > max {
                return Err(ExchangeError::TooLong(max));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok((head, bytes.into()))
    };
    // The connection is no task of its own, so it ends with this future. `receive` gets its errors.
    let drive = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        received = receive => received,
        never = drive => never,
    }
}
