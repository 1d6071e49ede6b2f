//! Moves content between the network and files. A blocking thread works on one batch while the
//! network transfers another, so a transfer holds only a few batches.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, Stream, TryStreamExt, stream};
use http_body_util::StreamBody;
use keyward_env::{Env, RealEnv};
use s3s::{Body, S3Result, s3_error};

use crate::checksum::{Checksum, Verifier};
use crate::error::StoreResult;
use crate::format::{Codec, Content, random_id};
use crate::payload::Payload;
use crate::store::{Envelope, NewFile, Pin, Reader, Store};

/// The most bytes that one request uploads or copies.
pub const CONTENT_MAX: u64 = 5 << 30;

/// A verified, durable file that the index does not refer to yet.
pub struct Written {
    pub file: NewFile,
    pub checksum: Checksum,
    pub etag: String,
}

pub async fn write(
    store: &Arc<Store>,
    (codec, envelope): (&Codec, Option<&Envelope>),
    number: u16,
    mut payload: Payload,
    mut verifier: Verifier,
) -> S3Result<Written> {
    let (codec, size) = (codec.clone(), payload.remaining);
    // An MD5 digest confirms a guess of the content. But with AES256, clients compare it as in S3.
    let etag_is_md5 = envelope.is_none_or(Envelope::is_aes256);
    if size > CONTENT_MAX {
        return Err(s3_error!(InvalidRequest, "The source exceeds 5 GiB. Copy it in parts."));
    }
    if etag_is_md5 {
        verifier.compute_md5();
    }
    let writer = store.run(move |store| store.create_file(&codec, number, size)).await?;
    let mut pending = ready(StoreResult::Ok((writer, verifier))).boxed();
    while payload.remaining > 0 {
        let batch = payload.read().await?;
        let (mut writer, mut verifier) = pending.await?;
        pending = start(move || {
            verifier.update(&batch);
            writer.write(&batch)?;
            Ok((writer, verifier))
        });
    }
    let (writer, verifier) = pending.await?;
    let (checksum, md5) = verifier.finish(payload.finish().await?)?;
    let etag = md5.filter(|_| etag_is_md5).map_or_else(random_id, hex::encode);
    Ok(Written { file: start(|| writer.finish()).await?, checksum, etag })
}

/// Returns a range of an object, after verifying its first batch. Later damage fails the body.
pub async fn read(
    pin: Arc<Pin>,
    codec: Codec,
    contents: Vec<Content>,
    range: Range<u64>,
) -> S3Result<Body> {
    let step = |mut reader: Reader| StoreResult::Ok((reader.read()?, reader));
    let first = start(move || step(Reader::new(pin, codec, &contents, range)?)).await?;
    Ok(body(stream::try_unfold(Some(ready(Ok(first)).boxed()), move |pending| async move {
        let Some(pending) = pending else { return Ok(None) };
        let (batch, reader): (Bytes, Reader) = pending.await?;
        Ok(Some((batch, (!reader.is_finished()).then(|| start(move || step(reader))))))
    })))
}

pub fn body(stream: impl Stream<Item = S3Result<Bytes>> + Send + 'static) -> Body {
    Body::http_body_unsync(StreamBody::new(stream.map_ok(http_body::Frame::data)))
}

/// Starts work on a blocking thread at once.
fn start<T: Send + 'static>(
    work: impl FnOnce() -> StoreResult<T> + Send + 'static,
) -> BoxFuture<'static, StoreResult<T>> {
    RealEnv.blocking(work).boxed()
}
