//! Lists of buckets, objects and uploads.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures_util::future::join_all;
use s3s::{S3Response, S3Result, dto, s3_error};

use super::{Call, Response, etag, named, owner, timestamp};
use crate::peers::Purpose;
use crate::request::Request;
use crate::store::{Listing, Object, Page, Upload};

const PAGE_MAX: i32 = 1000;
const BUCKETS_PAGE_MAX: i32 = 10_000;

pub fn page_size(wanted: Option<i32>) -> S3Result<i32> {
    match wanted.unwrap_or(PAGE_MAX) {
        ..0 => Err(s3_error!(InvalidArgument, "The size of a page must not be negative.")),
        size => Ok(size.min(PAGE_MAX)),
    }
}

fn listing(request: &Request, after: Option<String>, size: i32) -> S3Result<Listing> {
    if request.parameter("encoding-type").is_some_and(|name| name != "url") {
        return Err(s3_error!(InvalidArgument, "encoding-type must be url."));
    }
    let text = |name| request.parameter(name).unwrap_or_default().to_owned();
    Ok(Listing {
        prefix: text("prefix"),
        delimiter: text("delimiter"),
        after: after.unwrap_or_default(),
        limit: size as usize,
    })
}

/// Encodes a key or a prefix as `encoding-type` asks.
fn encode(request: &Request, name: &str) -> String {
    request
        .parameter("encoding-type")
        .map_or_else(|| name.into(), |_| keyward_sigv4::encode_path(name))
}

fn decode_token(token: Option<&str>) -> S3Result<Option<String>> {
    let decode = |token| String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok();
    let invalid = || s3_error!(InvalidArgument, "The continuation token provided is incorrect.");
    token.map(|token| decode(token).ok_or_else(invalid)).transpose()
}

fn encode_token(after: Option<String>) -> Option<String> {
    after.map(|name| BASE64_URL_SAFE_NO_PAD.encode(name))
}

impl Call {
    fn encode(&self, name: Option<String>) -> Option<String> {
        name.map(|name| encode(&self.request, &name))
    }

    fn prefixes(&self, names: Vec<String>) -> Option<Vec<dto::CommonPrefix>> {
        Some(
            names
                .into_iter()
                .map(|name| dto::CommonPrefix { prefix: self.encode(Some(name)) })
                .collect(),
        )
    }

    /// Returns the buckets of the caller's account in this Region.
    pub async fn own_buckets(&self) -> S3Result<Vec<(String, i64)>> {
        let account = self.caller.account.clone();
        self.server.store.run(move |store| store.buckets(&account)).await
    }

    pub async fn list_buckets(
        &self,
        input: dto::ListBucketsInput,
    ) -> Response<dto::ListBucketsOutput> {
        let size @ 1..=BUCKETS_PAGE_MAX = input.max_buckets.unwrap_or(BUCKETS_PAGE_MAX) else {
            return Err(s3_error!(InvalidArgument, "max-buckets must be 1 to {BUCKETS_PAGE_MAX}."));
        };
        let after = decode_token(input.continuation_token.as_deref())?.unwrap_or_default();
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let peers = &self.server.peers.by_region;
        let queries: Vec<_> =
            peers.values().map(|peer| peer.query(&self.request, Purpose::ListBuckets)).collect();
        let own = (&self.server.region, Ok(self.own_buckets().await?));
        let mut buckets = Vec::new();
        let responses = join_all(queries).await;
        for (region, found) in peers.keys().zip(responses).chain([own]) {
            let found = match &input.bucket_region {
                // The other Regions stay usable while a peer is down.
                None => found.unwrap_or_default(),
                Some(wanted) if wanted == region => found?,
                Some(_) => continue,
            };
            let wanted =
                found.into_iter().filter(|(name, _)| name.starts_with(prefix) && *name > after);
            buckets.extend(wanted.map(|(name, created)| dto::Bucket {
                name: Some(name),
                creation_date: timestamp(created),
                bucket_region: Some(region.clone()),
            }));
        }
        buckets.sort_by(|a, b| a.name.cmp(&b.name));
        let is_truncated = buckets.len() > size as usize;
        buckets.truncate(size as usize);
        let next = buckets.last().filter(|_| is_truncated).and_then(|last| last.name.clone());
        Ok(S3Response::new(dto::ListBucketsOutput {
            buckets: Some(buckets),
            continuation_token: encode_token(next),
            owner: owner(&self.caller.account),
            prefix: input.prefix,
        }))
    }

    async fn objects(
        &self,
        after: Option<String>,
        size: i32,
        with_owner: bool,
    ) -> S3Result<Page<dto::Object>> {
        self.store(move |store, bucket, request| {
            store.list(bucket, &listing(request, after, size)?, |key, object: Object| dto::Object {
                key: Some(encode(request, key)),
                size: object.size().try_into().ok(),
                e_tag: etag(&object.etag),
                last_modified: timestamp(object.modified),
                owner: owner(&bucket.owner).filter(|_| with_owner),
                storage_class: named("STANDARD"),
                ..Default::default()
            })
        })
        .await
    }

    pub async fn list_objects(
        &self,
        input: dto::ListObjectsInput,
    ) -> Response<dto::ListObjectsOutput> {
        let size = page_size(input.max_keys)?;
        let page = self.objects(input.marker.clone(), size, true).await?;
        Ok(S3Response::new(dto::ListObjectsOutput {
            name: Some(input.bucket),
            prefix: self.encode(Some(input.prefix.unwrap_or_default())),
            marker: self.encode(Some(input.marker.unwrap_or_default())),
            delimiter: self.encode(input.delimiter),
            encoding_type: input.encoding_type,
            max_keys: Some(size),
            is_truncated: Some(page.next.is_some()),
            next_marker: self.encode(page.next),
            contents: Some(page.items),
            common_prefixes: self.prefixes(page.prefixes),
            ..Default::default()
        }))
    }

    pub async fn list_objects_v2(
        &self,
        input: dto::ListObjectsV2Input,
    ) -> Response<dto::ListObjectsV2Output> {
        let size = page_size(input.max_keys)?;
        let after =
            decode_token(input.continuation_token.as_deref())?.or(input.start_after.clone());
        let page = self.objects(after, size, input.fetch_owner == Some(true)).await?;
        Ok(S3Response::new(dto::ListObjectsV2Output {
            name: Some(input.bucket),
            prefix: self.encode(Some(input.prefix.unwrap_or_default())),
            start_after: self.encode(input.start_after),
            delimiter: self.encode(input.delimiter),
            encoding_type: input.encoding_type,
            continuation_token: input.continuation_token,
            max_keys: Some(size),
            key_count: (page.items.len() + page.prefixes.len()).try_into().ok(),
            is_truncated: Some(page.next.is_some()),
            next_continuation_token: encode_token(page.next),
            contents: Some(page.items),
            common_prefixes: self.prefixes(page.prefixes),
            ..Default::default()
        }))
    }

    pub async fn list_multipart_uploads(
        &self,
        input: dto::ListMultipartUploadsInput,
    ) -> Response<dto::ListMultipartUploadsOutput> {
        let size = page_size(input.max_uploads)?;
        // A tilde sorts after every upload id.
        let after_id = input.upload_id_marker.as_deref().filter(|id| !id.is_empty()).unwrap_or("~");
        let after = input.key_marker.as_ref().map(|key| format!("{key}\0{after_id}"));
        let listing = listing(&self.request, after, size)?;
        let page = self.store(move |store, bucket, request| {
            store.list(bucket, &listing, |key, upload: Upload| dto::MultipartUpload {
                key: Some(encode(request, key)),
                upload_id: Some(upload.id),
                initiated: timestamp(upload.created),
                initiator: Some(dto::Initiator { id: Some(upload.initiator), display_name: None }),
                owner: owner(&bucket.owner),
                storage_class: named("STANDARD"),
                checksum_algorithm: upload
                    .checksum
                    .and_then(|scheme| named(scheme.algorithm.name())),
                checksum_type: upload.checksum.and_then(|scheme| named(scheme.type_name())),
            })
        });
        let page = page.await?;
        let mut next = page.next.iter().flat_map(|name| name.split('\0')).map(str::to_owned);
        Ok(S3Response::new(dto::ListMultipartUploadsOutput {
            bucket: Some(input.bucket),
            prefix: self.encode(input.prefix),
            delimiter: self.encode(input.delimiter),
            key_marker: self.encode(input.key_marker),
            upload_id_marker: input.upload_id_marker,
            encoding_type: input.encoding_type,
            max_uploads: Some(size),
            is_truncated: Some(page.next.is_some()),
            next_key_marker: self.encode(next.next()),
            next_upload_id_marker: next.next(),
            uploads: Some(page.items),
            common_prefixes: self.prefixes(page.prefixes),
            ..Default::default()
        }))
    }
}
