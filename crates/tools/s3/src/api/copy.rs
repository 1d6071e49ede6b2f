//! Copies. The server of the source decrypts as the caller, and the server of the destination
//! encrypts as the caller.

use std::ops::Range;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use s3s::{Body, HttpResponse, S3Error, S3Result, dto, s3_error};
use serde::{Deserialize, Serialize};

use super::headers::{self, Headers};
use super::{Call, Response, check_owner, etag, named, preconditions, set_checksum, timestamp};
use crate::checksum::{Algorithm, Verifier};
use crate::error::no_such_bucket;
use crate::front::Server;
use crate::keyward::Permission;
use crate::operations::SSE;
use crate::payload::Payload;
use crate::peers::{Purpose, require_success};
use crate::request::{Request, arn};
use crate::store::{Attributes, Pairs};
use crate::transfer;

/// The header in which a peer returns the [`Source`], as JSON in Base64.
const SOURCE_HEADER: &str = "x-keyward-source";
const METADATA_DIRECTIVE: &str = "x-amz-metadata-directive";
const TAGGING_DIRECTIVE: &str = "x-amz-tagging-directive";

/// What a copy takes from its source, besides the content.
#[derive(Serialize, Deserialize)]
struct Source {
    size: u64,
    algorithm: Option<Algorithm>,
    /// `None` unless the caller copies the metadata.
    headers: Option<Pairs>,
    /// `None` unless the caller copies the tags.
    tags: Option<Pairs>,
}

/// Authorizes and opens the source of a copy. Returns `None` if its bucket is not in this Region.
/// Only signed parameters select the data, so a peer cannot ask for more than the caller did.
async fn open_source(
    server: &Arc<Server>,
    request: &Arc<Request>,
) -> S3Result<Option<(Source, Body)>> {
    let (name, key) = request.copy_source()?;
    let Some(bucket) = server.bucket(&name).await? else { return Ok(None) };
    let conditions = &Pairs::new();
    let permission = Permission {
        action: "s3:GetObject",
        resources: &[arn(&name, &key)],
        bucket: Some(&bucket),
        conditions,
    };
    let caller = server.keyward.authorize(request, permission).await?;
    check_owner(request, "x-amz-source-expected-bucket-owner", &bucket.owner)?;
    let call = Call::new(server.clone(), request.clone(), caller, Some(bucket), None);
    let (object, pin) = call.find(&key).await?;
    if !preconditions::is_modified(request, "x-amz-copy-source-", &object)? {
        return Err(preconditions::failed());
    }
    let copies = |directive| {
        request.operation.name == "CopyObject" && request.header(directive) != Some("REPLACE")
    };
    if copies(TAGGING_DIRECTIVE) && !object.attributes.tags.is_empty() {
        call.require("s3:GetObjectTagging", &key, conditions).await?;
    }
    let range = source_range(request, object.size())?;
    let (codec, checksum) = call.open(&key, &object).await?;
    let source = Source {
        size: range.end - range.start,
        algorithm: checksum.map(|checksum| checksum.algorithm),
        headers: copies(METADATA_DIRECTIVE).then_some(object.attributes.headers),
        tags: copies(TAGGING_DIRECTIVE).then_some(object.attributes.tags),
    };
    Ok(Some((source, transfer::read(pin, codec, object.contents, range).await?)))
}

pub(super) fn source_range(request: &Request, size: u64) -> S3Result<Range<u64>> {
    match request.header("x-amz-copy-source-range").map(dto::Range::parse) {
        None => Ok(0..size),
        Some(Ok(dto::Range::Int { first, last: Some(last) })) if last < size => Ok(first..last + 1),
        Some(_) => Err(s3_error!(
            InvalidArgument,
            "The range must be bytes=FIRST-LAST, within the source's {size} bytes."
        )),
    }
}

/// Returns the source of a copy to the peer that has the destination.
pub async fn serve_source(server: &Arc<Server>, request: &Arc<Request>) -> S3Result<HttpResponse> {
    let (source, body) = open_source(server, request).await?.ok_or_else(no_such_bucket)?;
    http::Response::builder()
        .header("content-length", source.size)
        .header(SOURCE_HEADER, BASE64_STANDARD.encode(serde_json::json!(source).to_string()))
        .body(body)
        .map_err(S3Error::internal_error)
}

impl Call {
    async fn source(&self) -> S3Result<(Source, Body)> {
        if let Some(local) = open_source(&self.server, &self.request).await? {
            return Ok(local);
        }
        let (bucket, _) = self.request.copy_source()?;
        let response = self
            .server
            .peers
            .send(&bucket, &self.request, Purpose::ReadSource, Body::empty())
            .await?;
        let (head, body) = require_success(response).await?.into_parts();
        let parse = |header| serde_json::from_slice(&BASE64_STANDARD.decode(header).ok()?).ok();
        let source = head.headers.get(SOURCE_HEADER).and_then(parse);
        Ok((
            source
                .ok_or_else(|| s3_error!(InternalError, "The source's server sent no metadata."))?,
            body,
        ))
    }

    pub async fn copy_object(&self) -> Response<dto::CopyObjectOutput> {
        let request = &self.request;
        let own = headers::attributes(request)?;
        let algorithm =
            request.header("x-amz-checksum-algorithm").map(Algorithm::parse).transpose()?;
        let (source, body) = self.source().await?;
        let encrypts =
            request.header(SSE).is_some() || self.server.keys.default_of(self.bucket()?).is_some();
        let changes = encrypts || algorithm.is_some() || source.headers.is_none();
        if !changes && request.copy_source()? == (request.bucket.clone(), request.key.clone()) {
            return Err(s3_error!(
                InvalidRequest,
                "A copy of an object to itself must change its metadata or its encryption."
            ));
        }
        let attributes = Attributes {
            headers: source.headers.unwrap_or(own.headers),
            tags: source.tags.unwrap_or(own.tags),
        };
        let verifier = Verifier::new(algorithm.or(source.algorithm).unwrap_or_default());
        let (object, checksum) =
            self.write_object(attributes, Payload::new(body, source.size), verifier).await?;
        let mut result = dto::CopyObjectResult {
            e_tag: etag(&object.etag),
            last_modified: timestamp(object.modified),
            checksum_type: named(checksum.type_name()),
            ..Default::default()
        };
        set_checksum!(result, Some(checksum));
        let output =
            dto::CopyObjectOutput { copy_object_result: Some(result), ..Default::default() };
        Headers::encryption(request, object.envelope.as_ref()).respond(output)
    }

    pub async fn upload_part_copy(&self) -> Response<dto::UploadPartCopyOutput> {
        let upload = self.upload()?;
        let algorithm = upload.checksum.map(|scheme| scheme.algorithm);
        let (source, body) = self.source().await?;
        let verifier = Verifier::new(algorithm.unwrap_or_default());
        let (part, checksum) = self.write_part(Payload::new(body, source.size), verifier).await?;
        let mut result = dto::CopyPartResult {
            e_tag: etag(&part.etag),
            last_modified: timestamp(part.modified),
            ..Default::default()
        };
        set_checksum!(result, algorithm.and(Some(checksum)));
        let output =
            dto::UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() };
        Headers::encryption(&self.request, upload.envelope.as_ref()).respond(output)
    }
}
