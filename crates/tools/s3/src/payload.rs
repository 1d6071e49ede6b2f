//! Reads a body of a declared size, and decodes `aws-chunked`.
//!
//! The decoder of `s3s` needs the caller's secret, and holds each chunk in memory, whatever its size.

use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use keyward_env::{Env, RealEnv};
use s3s::{Body, S3Error, S3Result, s3_error};
use tokio::sync::OwnedSemaphorePermit;

use crate::checksum::Verifier;
use crate::keyward::Caller;
use crate::limits::{Budget, Shares};
use crate::request::Request;
use crate::store::BATCH;

/// How long a client can send or receive nothing in the middle of a body.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const LINE_BYTES_MAX: usize = 256;
/// The bytes of large XML bodies in memory: for a principal, for an account, and in total.
pub const DOCUMENT_BYTES: Shares = Shares { member: 3 << 20, group: 6 << 20, total: 18 << 20 };
/// Bodies up to this size are smaller than a connection's buffer, and need no budget.
pub const SMALL_DOCUMENT_BYTES: u64 = 64 << 10;
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the next bytes of a body, or `None` at its end.
pub async fn receive(body: &mut Body) -> S3Result<Option<Bytes>> {
    let next = RealEnv
        .timeout(STALL_TIMEOUT, body.next())
        .await
        .ok_or_else(|| s3_error!(RequestTimeout, "The body stalled for {STALL_TIMEOUT:?}."))?;
    // The source of a copy fails with an error of its own.
    next.transpose().map_err(|error| error.downcast().map_or_else(|_| incomplete(), |error| *error))
}

/// Reads and verifies a whole XML or JSON body. The permits account for its memory.
pub async fn read_document(
    request: &Request,
    body: Body,
    caller: &Caller,
    budget: &Budget,
) -> S3Result<(Bytes, Vec<OwnedSemaphorePermit>)> {
    let mut payload = Payload::of(request, body)?;
    let mut verifier = Verifier::for_request(request, None)?;
    let read = async {
        let permits = match payload.remaining {
            0..=SMALL_DOCUMENT_BYTES => Vec::new(),
            size => budget.take(&caller.account, &caller.arn, size as u32).await,
        };
        let mut all = Vec::with_capacity(payload.remaining as usize);
        while payload.remaining > 0 {
            let batch = payload.read().await?;
            verifier.update(&batch);
            all.extend(batch);
        }
        verifier.finish(payload.finish().await?)?;
        Ok((all.into(), permits))
    };
    let late = || s3_error!(RequestTimeout, "Reading the body took over {DOCUMENT_TIMEOUT:?}.");
    RealEnv.timeout(DOCUMENT_TIMEOUT, read).await.ok_or_else(late)?
}

pub struct Payload {
    body: Body,
    buffer: Bytes,
    /// The declared bytes that are not read yet.
    pub remaining: u64,
    /// The bytes that remain of the current chunk. `None` without `aws-chunked`.
    in_chunk: Option<u64>,
    trailer_name: Option<String>,
}

impl Payload {
    pub fn new(body: Body, size: u64) -> Self {
        Self { body, buffer: Bytes::new(), remaining: size, in_chunk: None, trailer_name: None }
    }

    pub fn of(request: &Request, body: Body) -> S3Result<Self> {
        let name =
            if request.is_chunked() { "x-amz-decoded-content-length" } else { "content-length" };
        let is_empty =
            !request.operation.is_upload() && request.header("transfer-encoding").is_none();
        let size =
            request.header(name).and_then(|size| size.parse().ok()).or(is_empty.then_some(0));
        let size =
            size.ok_or_else(|| s3_error!(MissingContentLength, "Provide the header {name}."))?;
        let limit = request.operation.body_limit();
        if size > limit {
            return Err(s3_error!(
                EntityTooLarge,
                "The body has {size} bytes. The limit is {limit}."
            ));
        }
        Ok(Self {
            in_chunk: request.is_chunked().then_some(0),
            trailer_name: request.header("x-amz-trailer").map(Into::into),
            ..Self::new(body, size)
        })
    }

    /// Returns whether the body has more bytes. If so, some are in the buffer.
    async fn fill(&mut self) -> S3Result<bool> {
        while self.buffer.is_empty() {
            let Some(bytes) = receive(&mut self.body).await? else { return Ok(false) };
            self.buffer = bytes;
        }
        Ok(true)
    }

    async fn line(&mut self) -> S3Result<String> {
        let mut line = String::new();
        while !line.ends_with("\r\n") {
            require(line.len() < LINE_BYTES_MAX && self.fill().await?)?;
            line.push(self.buffer.get_u8().into());
        }
        line.truncate(line.len() - 2);
        Ok(line)
    }

    async fn chunk_size(&mut self) -> S3Result<u64> {
        u64::from_str_radix(&self.line().await?, 16).map_err(|_| incomplete())
    }

    /// Returns up to [`BATCH`] bytes.
    pub async fn read(&mut self) -> S3Result<Vec<u8>> {
        let wanted = self.remaining.min(BATCH as u64) as usize;
        let mut batch = Vec::with_capacity(wanted);
        while batch.len() < wanted {
            if self.in_chunk == Some(0) {
                let size = self.chunk_size().await?;
                require((1..=self.remaining).contains(&size))?;
                self.in_chunk = Some(size);
            }
            require(self.fill().await?)?;
            let available = self.buffer.len().min(wanted - batch.len()) as u64;
            let count = available.min(self.in_chunk.unwrap_or(available));
            batch.extend_from_slice(&self.buffer.split_to(count as usize));
            self.remaining -= count;
            self.in_chunk = self.in_chunk.map(|left| left - count);
            if self.in_chunk == Some(0) {
                require(self.line().await?.is_empty())?;
            }
        }
        Ok(batch)
    }

    /// Checks that the body ends here. Returns the checksum in its trailer.
    pub async fn finish(mut self) -> S3Result<Option<String>> {
        let mut checksum = None;
        if self.in_chunk.is_some() {
            require(self.chunk_size().await? == 0)?;
            if let Some(expected) = self.trailer_name.take() {
                let line = self.line().await?;
                let trailer =
                    line.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case(&expected));
                let (_, value) = trailer.ok_or_else(|| {
                    s3_error!(InvalidRequest, "The declared trailer {expected} is missing.")
                })?;
                checksum = Some(value.trim().to_owned());
            }
            require(self.line().await?.is_empty())?;
        }
        require(!self.fill().await?)?;
        Ok(checksum)
    }
}

fn require(is_valid: bool) -> S3Result {
    if is_valid { Ok(()) } else { Err(incomplete()) }
}

fn incomplete() -> S3Error {
    s3_error!(IncompleteBody, "The body does not have the declared length or encoding.")
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = "2\r\nhe\r\n3\r\nllo\r\n0\r\nx-amz-checksum-crc32:NhCmhg==\r\n\r\n";

    async fn decode(body: &str, frame_size: usize) -> S3Result<(Vec<u8>, Option<String>)> {
        let frames: Vec<_> =
            body.as_bytes().chunks(frame_size).map(|frame| Ok(frame.to_vec().into())).collect();
        let mut payload =
            Payload::new(crate::transfer::body(futures_util::stream::iter(frames)), 5);
        (payload.in_chunk, payload.trailer_name) = (Some(0), Some("x-amz-checksum-crc32".into()));
        Ok((payload.read().await?, payload.finish().await?))
    }

    #[tokio::test]
    async fn only_a_complete_chunked_body_is_accepted() {
        for size in 1..=BODY.len() {
            assert_eq!(
                decode(BODY, size).await.unwrap(),
                ("hello".into(), Some("NhCmhg==".into()))
            );
            assert!(decode(&BODY[..size - 1], 7).await.is_err());
        }
        for (old, new) in [
            ("3\r\nllo", "4\r\nllo!"),
            ("3\r\nllo\r\n", ""),
            ("he", "he!"),
            ("crc32", "sha1"),
            ("\r\n\r\n", "\r\n\r\n!"),
        ] {
            assert!(decode(&BODY.replace(old, new), 7).await.is_err(), "{new:?}");
        }
    }

    #[test]
    fn fuzz_s3_chunked_bodies() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(2000), &[BODY], |bytes| {
            let body = String::from_utf8_lossy(bytes);
            let [pieces, whole] =
                [3, usize::MAX].map(|size| runtime.block_on(decode(&body, size)).ok());
            assert_eq!(pieces, whole);
            whole.map(|(content, _)| assert_eq!(content.len(), 5)).is_some()
        });
    }
}
