//! One GET without TLS, for the health checks and metrics of a server on this machine.

use std::error::Error;
use std::io;

use futures_util::future::join;
use http::header::{CONNECTION, HOST};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::client::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use keyward_env::BoxFuture;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tokio::net::TcpStream;

use crate::client::Body;

/// The most bytes of a body that are kept.
const TEXT_BYTES_MAX: usize = 16 << 20;
/// The characters that people type in a URL, and that a request must not have.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// A response that has arrived completely.
#[derive(Debug)]
pub struct Page {
    #[allow(missing_docs)]
    pub status: StatusCode,
    /// The first 16 MiB of the body.
    pub text: String,
}

/// Gets a path from `HOST:PORT` on a new connection, without the proxy. The caller limits the time.
pub fn get_page<'a>(address: &'a str, path: &'a str) -> BoxFuture<'a, io::Result<Page>> {
    Box::pin(async move {
        let request = Request::get(utf8_percent_encode(path, ESCAPED).to_string())
            .header(HOST, address)
            .header(CONNECTION, "close")
            .body(Body::default())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let stream = TokioIo::new(TcpStream::connect(address).await?);
        let handshake = Builder::new().title_case_headers(true).handshake(stream);
        let (mut sender, connection) = handshake.await.map_err(with_kind)?;
        let exchange = async move {
            let (head, mut body) = sender.send_request(request).await?.into_parts();
            let mut bytes = Vec::new();
            while let Some(frame) = body.frame().await {
                let piece = frame?.into_data().unwrap_or_default();
                bytes.extend_from_slice(&piece[..piece.len().min(TEXT_BYTES_MAX - bytes.len())]);
            }
            Ok(Page { status: head.status, text: String::from_utf8_lossy(&bytes).into_owned() })
        };
        // The exchange gets the errors of the connection too.
        join(exchange, connection).await.0.map_err(with_kind)
    })
}

/// Converts an error, and keeps the kind of its cause.
fn with_kind(error: hyper::Error) -> io::Error {
    let kind = match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => cause.kind(),
        None if error.is_parse() => io::ErrorKind::InvalidData,
        None => io::ErrorKind::UnexpectedEof,
    };
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Returns the outcome, and the first line of the request.
    async fn get(path: &str, response: &str) -> (io::Result<Page>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            let first = lines.next_line().await.unwrap().unwrap();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            lines.get_mut().write_all(response.as_bytes()).await.unwrap();
            first
        };
        join(get_page(&address, path), serve).await
    }

    #[tokio::test]
    async fn a_body_is_read_however_it_ends() {
        for response in [
            "HTTP/1.1 503 No\r\nContent-Length: 3\r\n\r\nabc",
            "HTTP/1.1 503 No\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
            "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 No\r\n\r\nabc",
            "HTTP/1.0 503 No\r\n\r\nabc",
        ] {
            let page = get("/", response).await.0.unwrap();
            assert_eq!((page.status.as_u16(), &*page.text), (503, "abc"), "{response}");
        }
    }

    #[tokio::test]
    async fn a_long_body_is_shortened() {
        let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", "a".repeat(TEXT_BYTES_MAX + 1));
        assert_eq!(get("/", &response).await.0.unwrap().text.len(), TEXT_BYTES_MAX);
    }

    #[tokio::test]
    async fn a_response_that_is_cut_off_or_no_http_is_an_error() {
        for (response, kind) in [
            ("", io::ErrorKind::UnexpectedEof),
            ("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabc", io::ErrorKind::UnexpectedEof),
            ("SSH-2.0-OpenSSH\r\n", io::ErrorKind::InvalidData),
        ] {
            assert_eq!(get("/", response).await.0.unwrap_err().kind(), kind, "{response}");
        }
    }

    #[tokio::test]
    async fn every_printable_character_can_be_in_a_path() {
        let response = "HTTP/1.0 200 OK\r\n\r\n";
        assert_eq!(get("/a%20?b=\"c\"", response).await.1, "GET /a%20?b=%22c%22 HTTP/1.1");
        let all = String::from_iter(('!'..='~').filter(|it| !"#?".contains(*it)));
        get(&format!("/{all}?{all}"), response).await.0.unwrap();
    }
}
