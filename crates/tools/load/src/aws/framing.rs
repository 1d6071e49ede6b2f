//! Reads one HTTP/1.1 response (RFC 9112, section 6).

use std::io;
use std::mem::MaybeUninit;
use std::ops::Range;

use httparse::Status;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::response::{ERROR_TYPE, NoResponse, RESPONSE_BYTES_MAX};

const HEADERS_MAX: usize = 100;
const READ_BYTES_MIN: usize = 2048;

/// What the client needs of a response's head.
pub(super) struct Head {
    pub status: u16,
    pub error_type: Option<Vec<u8>>,
    /// Whether the connection can have another request.
    pub keeps_alive: bool,
    length: Option<usize>,
    is_chunked: bool,
}

/// Returns the head and its length, if it is complete.
fn parse_head(bytes: &[u8]) -> Result<Option<(Head, usize)>, NoResponse> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut []);
    let parsed = httparse::ParserConfig::default().parse_response_with_uninit_headers(
        &mut response,
        bytes,
        &mut headers,
    );
    let Status::Complete(end) = parsed.map_err(|_| NoResponse::NotHttp1)? else { return Ok(None) };
    let mut head = Head {
        status: response.code.unwrap_or_default(),
        error_type: None,
        keeps_alive: response.version == Some(1),
        length: None,
        is_chunked: false,
    };
    for header in &*response.headers {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        let has = |word: &[u8]| {
            header
                .value
                .split(|byte| *byte == b',')
                .any(|one| one.trim_ascii().eq_ignore_ascii_case(word))
        };
        if is("content-length") {
            let length = str::from_utf8(header.value).ok().and_then(|text| text.parse().ok());
            head.length = Some(length.ok_or(NoResponse::NotHttp1)?);
        } else if is("transfer-encoding") {
            head.is_chunked = has(b"chunked");
        } else if is("connection") {
            head.keeps_alive &= !has(b"close");
        } else if is(ERROR_TYPE) {
            head.error_type = Some(header.value.to_vec());
        }
    }
    Ok(Some((head, end)))
}

/// Reads a response into `buffer`. Returns its head, and the position of its body.
pub(super) async fn read_response(
    socket: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> Result<(Head, Range<usize>), NoResponse> {
    buffer.clear();
    let mut reader = Reader { socket, buffer, at: 0 };
    reader.more().await?;
    let mut head = loop {
        match parse_head(reader.rest())? {
            None => reader.more().await?,
            Some((head, length)) => {
                reader.at += length;
                if head.status >= 200 {
                    break head;
                }
            }
        }
    };
    let body = match head.length {
        _ if matches!(head.status, 204 | 304) => 0..0,
        _ if head.is_chunked => Box::pin(reader.chunks()).await?,
        Some(length) => reader.take(length).await?,
        None => {
            head.keeps_alive = false;
            reader.until_closed().await?
        }
    };
    // Further bytes would be taken for the next response.
    head.keeps_alive &= reader.rest().is_empty();
    Ok((head, body))
}

struct Reader<'a, S> {
    socket: &'a mut S,
    buffer: &'a mut Vec<u8>,
    /// The number of bytes that are consumed.
    at: usize,
}

impl<S: AsyncRead + Unpin> Reader<'_, S> {
    fn rest(&self) -> &[u8] {
        &self.buffer[self.at..]
    }

    async fn more(&mut self) -> Result<(), NoResponse> {
        self.buffer.reserve(READ_BYTES_MIN);
        match self.socket.read_buf(self.buffer).await? {
            0 => Err(NoResponse::Lost(io::ErrorKind::UnexpectedEof.into())),
            _ if self.buffer.len() > RESPONSE_BYTES_MAX => Err(NoResponse::TooLong),
            _ => Ok(()),
        }
    }

    async fn take(&mut self, length: usize) -> Result<Range<usize>, NoResponse> {
        if length > RESPONSE_BYTES_MAX {
            return Err(NoResponse::TooLong);
        }
        while self.rest().len() < length {
            self.more().await?;
        }
        self.at += length;
        Ok(self.at - length..self.at)
    }

    /// Returns the next line, with its end.
    async fn line(&mut self) -> Result<&[u8], NoResponse> {
        let start = self.at;
        loop {
            let byte = self.take(1).await?;
            if self.buffer[byte.start] == b'\n' {
                return Ok(&self.buffer[start..self.at]);
            }
        }
    }

    /// Joins the chunks of a body in place, and skips its trailers.
    async fn chunks(&mut self) -> Result<Range<usize>, NoResponse> {
        let mut body = self.at..self.at;
        loop {
            let size = match httparse::parse_chunk_size(self.line().await?) {
                Ok(Status::Complete((_, 0))) => break,
                Ok(Status::Complete((_, size))) => usize::try_from(size).unwrap_or(usize::MAX),
                _ => return Err(NoResponse::NotHttp1),
            };
            let chunk = self.take(size).await?;
            self.buffer.copy_within(chunk, body.end);
            body.end += size;
            if self.line().await? != b"\r\n" {
                return Err(NoResponse::NotHttp1);
            }
        }
        while self.line().await? != b"\r\n" {}
        Ok(body)
    }

    async fn until_closed(&mut self) -> Result<Range<usize>, NoResponse> {
        loop {
            match self.more().await {
                Err(NoResponse::Lost(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Ok(self.at..self.buffer.len());
                }
                other => other?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the body and whether the connection stays. The bytes arrive in two parts.
    async fn read(text: &str, cut: usize) -> Result<(String, bool), NoResponse> {
        let ((first, second), mut buffer) = (text.as_bytes().split_at(cut), Vec::new());
        let (head, body) = read_response(&mut first.chain(second), &mut buffer).await?;
        Ok((String::from_utf8_lossy(&buffer[body]).into(), head.keeps_alive))
    }

    #[tokio::test]
    async fn every_framing_is_read_wherever_it_is_cut() {
        let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n\
                       1;x\r\na\r\n2\r\nbc\r\n0\r\nTrailer: 1\r\n\r\n";
        for (text, keeps_alive) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nabc", true),
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", true),
            (chunked, true),
            ("HTTP/1.1 200 OK\r\nConnection: x, Close\r\nContent-Length: 3\r\n\r\nabc", false),
            ("HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\nabc", false),
            ("HTTP/1.1 200 OK\r\n\r\nabc", false),
        ] {
            for cut in 0..text.len() {
                assert_eq!(read(text, cut).await.unwrap(), ("abc".into(), keeps_alive), "{text}");
                assert!(!keeps_alive || read(&text[..cut], 0).await.is_err(), "{text} to {cut}");
            }
        }
        let surplus = "HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nabc";
        assert_eq!(read(surplus, 0).await.unwrap(), ("a".into(), false));
    }

    #[tokio::test]
    async fn invalid_and_endless_responses_fail() {
        let endless = format!("\r\n{}", "a".repeat(RESPONSE_BYTES_MAX));
        for (rest, expected) in [
            ("no header\r\n\r\n", "not valid"),
            ("Content-Length: -1\r\n\r\n", "not valid"),
            ("Content-Length: 18446744073709551615\r\n\r\n", "longer than"),
            ("Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n", "longer than"),
            ("Transfer-Encoding: chunked\r\n\r\n1\r\nab\r\n", "not valid"),
            (&endless, "longer than"),
        ] {
            let error = read(&format!("HTTP/1.1 200 OK\r\n{rest}"), 0).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{rest:.50}: {error}");
        }
    }

    #[test]
    fn fuzz_http_responses() {
        let samples = [
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc",
            "HTTP/1.1 400 No\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\na\r\n0\r\nA: 1\r\n\r\n",
            "HTTP/1.0 200 OK\r\nConnection: x, close\r\n\r\nabc",
        ];
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        crate::fuzz::fuzz(&samples, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let [whole, halves] = [0, text.len() / 2]
                .map(|cut| runtime.block_on(read(&text, cut)).ok().map(|(body, _)| body));
            // The limit counts all bytes that have arrived.
            assert!(whole == halves || text.len() > RESPONSE_BYTES_MAX);
            whole.is_some()
        });
    }
}
