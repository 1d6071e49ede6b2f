//! Writes, reads, tags and deletes objects.

use std::ops::Range;
use std::sync::Arc;

use http::StatusCode;
use s3s::{Body, S3Error, S3Response, S3Result, dto, s3_error};

use super::headers::{self, Headers};
use super::multipart::part_number;
use super::{Call, Response, check_owner, empty, etag, preconditions};
use crate::checksum::{Checksum, Verifier};
use crate::error::{custom, no_such_key, not_implemented};
use crate::format::{Codec, Subject};
use crate::keyward::{Denial, Permission, RESOURCES_MAX};
use crate::names::NULL_VERSION;
use crate::operations::EXPECTED_OWNER;
use crate::payload::Payload;
use crate::request::{Request, arn};
use crate::store::{Attributes, Object, Pairs, Pin, Usage};
use crate::transfer::{self, Written};

const DELETE_KEYS_MAX: usize = 1000;

impl Call {
    /// Requires one more permission, on an object or on the bucket.
    pub(super) async fn require(&self, action: &str, key: &str, conditions: &Pairs) -> S3Result {
        let bucket = self.bucket()?;
        let permission = Permission {
            action,
            resources: &[arn(&bucket.name, key)],
            bucket: Some(bucket),
            conditions,
        };
        self.server.keyward.authorize(&self.request, permission).await.map(drop)
    }

    pub(super) async fn authorize_tags(&self, attributes: &Attributes) -> S3Result {
        if attributes.tags.is_empty() {
            return Ok(());
        }
        self.require("s3:PutObjectTagging", &self.request.key, &self.request.conditions()).await
    }

    /// Returns an object. Only a caller that may list the key learns that it is missing.
    pub(super) async fn find(&self, key: &str) -> S3Result<(Object, Arc<Pin>)> {
        let name = key.to_owned();
        if let Some(found) = self.store(move |store, bucket, _| store.object(bucket, &name)).await?
        {
            return Ok(found);
        }
        self.require("s3:ListBucket", "", &[("s3:prefix".into(), key.into())].into()).await?;
        Err(no_such_key())
    }

    /// Gets the key of an object as the caller, and verifies the object's manifest.
    pub(super) async fn open(
        &self,
        key: &str,
        object: &Object,
    ) -> S3Result<(Codec, Option<Checksum>)> {
        let codec = self
            .server
            .keys
            .open(&self.caller, self.bucket()?, key, object.envelope.as_ref())
            .await?;
        let checksum = codec.open(Subject::Object(&object.contents), &object.manifest)?;
        Ok((codec, checksum))
    }

    pub(super) async fn write_object(
        &self,
        attributes: Attributes,
        payload: Payload,
        verifier: Verifier,
    ) -> S3Result<(Object, Checksum)> {
        self.authorize_tags(&attributes).await?;
        let space = self.server.store.reserve(self.bucket()?, Usage::file(payload.remaining))?;
        let (codec, envelope) =
            self.server.keys.create(&self.caller, self.bucket()?, &self.request).await?;
        let Written { file, checksum, etag } =
            transfer::write(&self.server.store, (&codec, envelope.as_ref()), 0, payload, verifier)
                .await?;
        let contents = vec![file.content.clone()];
        let manifest = codec.seal(Subject::Object(&contents), Some(&checksum));
        let object = Object {
            etag,
            modified: crate::now(),
            attributes,
            envelope,
            contents,
            manifest,
            upload: None,
        };
        self.store(|store, bucket, request| {
            store.put_object(
                bucket,
                &request.key,
                &object,
                file,
                preconditions::for_change(request),
            )?;
            space.keep();
            Ok((object, checksum))
        })
        .await
    }

    pub async fn put_object(&self, input: dto::PutObjectInput) -> Response<dto::PutObjectOutput> {
        let request = &self.request;
        let payload = Payload::of(request, input.body.map(Body::from).unwrap_or_default())?;
        let verifier = Verifier::for_request(request, None)?;
        let (object, checksum) =
            self.write_object(headers::attributes(request)?, payload, verifier).await?;
        let mut headers = Headers::encryption(request, object.envelope.as_ref());
        headers.set_checksum(&checksum);
        headers.respond(dto::PutObjectOutput { e_tag: etag(&object.etag), ..Default::default() })
    }

    pub async fn get_object(&self) -> Response<dto::GetObjectOutput> {
        let (headers, body) = self.read_object(true).await?;
        headers.respond(dto::GetObjectOutput { body: body.map(Into::into), ..Default::default() })
    }

    pub async fn head_object(&self) -> Response<dto::HeadObjectOutput> {
        self.read_object(false).await?.0.respond(Default::default())
    }

    async fn read_object(&self, wants_body: bool) -> S3Result<(Headers, Option<Body>)> {
        let request = &self.request;
        let (object, pin) = self.find(&request.key).await?;
        let (size, mut headers) = (object.size(), Headers::object(request, &object));
        if !preconditions::is_modified(request, "", &object)? {
            let mut error = custom(StatusCode::NOT_MODIFIED, "NotModified", "Not Modified");
            error.set_headers(headers.encode()?);
            return Err(error);
        }
        let range = requested_range(request, &object)?;
        if let Some(Range { start, end }) = range.as_ref().filter(|range| !range.is_empty()) {
            headers.set("content-range", format!("bytes {start}-{}/{size}", end - 1));
        }
        if request.parameter("partNumber").is_some()
            && object.contents.iter().any(|content| content.number > 0)
        {
            headers.set("x-amz-mp-parts-count", object.contents.len());
        }
        let range = range.unwrap_or(0..size);
        headers.set("content-length", range.end - range.start);
        let wants_checksum = request.header("x-amz-checksum-mode").is_some() && range == (0..size);
        let mut body = None;
        if wants_body || wants_checksum {
            let is_refusal = |error: &S3Error| {
                error.status_code().is_some_and(|status| status.is_client_error())
            };
            let (codec, checksum) = match self.open(&request.key, &object).await {
                // AWS CLI v2 asks for the checksum before each download. HeadObject has no body for
                // KMS's reason, so it omits the checksum, and the following GetObject explains.
                Err(error) if !wants_body && is_refusal(&error) => return Ok((headers, None)),
                opened => opened?,
            };
            if let Some(checksum) = checksum.filter(|_| wants_checksum) {
                headers.set_checksum(&checksum);
            }
            if wants_body {
                body = Some(transfer::read(pin, codec, object.contents, range).await?);
            }
        }
        Ok((headers, body))
    }

    pub async fn delete_object(&self) -> Response<dto::DeleteObjectOutput> {
        self.delete(vec![self.request.key.clone()]).await?;
        empty()
    }

    async fn delete(&self, keys: Vec<String>) -> S3Result {
        self.store(move |store, bucket, request| {
            store.delete_objects(bucket, &keys, preconditions::for_change(request))
        })
        .await
    }

    pub async fn delete_objects(
        &self,
        input: dto::DeleteObjectsInput,
    ) -> Response<dto::DeleteObjectsOutput> {
        let dto::Delete { objects, quiet } = input.delete;
        let mut keys = Vec::new();
        for object in objects {
            let dto::ObjectIdentifier { key, e_tag, last_modified_time, size, version_id } = object;
            let has_condition = e_tag.is_some() || last_modified_time.is_some() || size.is_some();
            if has_condition || version_id.is_some_and(|id| id != NULL_VERSION) {
                return Err(not_implemented("versions and conditions in DeleteObjects"));
            }
            keys.push(key);
        }
        if !(1..=DELETE_KEYS_MAX).contains(&keys.len())
            || keys.iter().any(|key| key.is_empty() || !s3s::path::check_key(key))
        {
            return Err(s3_error!(MalformedXML, "Give 1 to 1,000 keys of 1 to 1,024 bytes."));
        }
        let (mut allowed, mut errors) = (Vec::new(), Vec::new());
        for batch in keys.chunks(RESOURCES_MAX) {
            let denials = self.denials(batch).await?;
            let is_mixed = !denials.is_empty() && denials.len() != batch.len();
            let mut denials = denials.into_iter();
            for key in batch {
                // XML does not preserve every character, so a denial cannot be matched by its ARN.
                let denial = if is_mixed {
                    self.denials(std::slice::from_ref(key)).await?.pop()
                } else {
                    denials.next()
                };
                match denial {
                    None => allowed.push(key.clone()),
                    Some(Denial { message }) => errors.push(dto::Error {
                        code: Some("AccessDenied".into()),
                        key: Some(key.clone()),
                        message: Some(message),
                        version_id: None,
                    }),
                }
            }
        }
        if !allowed.is_empty() {
            check_owner(&self.request, EXPECTED_OWNER, &self.bucket()?.owner)?;
            self.delete(allowed.clone()).await?;
        }
        let deleted = allowed
            .into_iter()
            .map(|key| dto::DeletedObject { key: Some(key), ..Default::default() });
        Ok(S3Response::new(dto::DeleteObjectsOutput {
            deleted: (quiet != Some(true)).then(|| deleted.collect()),
            errors: Some(errors),
            ..Default::default()
        }))
    }

    async fn denials(&self, keys: &[String]) -> S3Result<Vec<Denial>> {
        let bucket = self.bucket()?;
        let resources: Vec<_> = keys.iter().map(|key| arn(&bucket.name, key)).collect();
        let permission = Permission {
            action: self.request.operation.action,
            resources: &resources,
            bucket: Some(bucket),
            conditions: &Pairs::new(),
        };
        Ok(self.server.keyward.decide(&self.request, permission).await?.1)
    }

    pub async fn get_object_tagging(&self) -> Response<dto::GetObjectTaggingOutput> {
        let tags = self.find(&self.request.key).await?.0.attributes.tags.into_iter();
        let tag_set =
            tags.map(|(key, value)| dto::Tag { key: Some(key), value: Some(value) }).collect();
        Ok(S3Response::new(dto::GetObjectTaggingOutput { tag_set, version_id: None }))
    }

    pub async fn put_object_tagging(
        &self,
        input: dto::PutObjectTaggingInput,
    ) -> Response<dto::PutObjectTaggingOutput> {
        let pair = |tag: dto::Tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default());
        let tags = headers::tags(input.tagging.tag_set.into_iter().map(pair))?;
        self.set_tags(tags).await
    }

    pub async fn delete_object_tagging(&self) -> Response<dto::DeleteObjectTaggingOutput> {
        self.set_tags(Pairs::new()).await
    }

    async fn set_tags<T: Default>(&self, tags: Pairs) -> Response<T> {
        self.find(&self.request.key).await?;
        self.store(|store, bucket, request| store.set_tags(bucket, &request.key, tags)).await?;
        empty()
    }
}

/// Returns the bytes that `Range` or `partNumber` select.
pub(super) fn requested_range(request: &Request, object: &Object) -> S3Result<Option<Range<u64>>> {
    // A date never matches, because an object can change twice within a second.
    let is_current =
        request.header("if-range").is_none_or(|etag| preconditions::matches(etag, object));
    match (request.header("range").filter(|_| is_current), request.parameter("partNumber")) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(s3_error!(InvalidRequest, "Give either Range or partNumber.")),
        (Some(range), None) => {
            // Like S3, this ignores an invalid range, and a list of ranges (RFC 9110, section 14.2).
            let Ok(range) = dto::Range::parse(range) else { return Ok(None) };
            let size = object.size();
            range.check(size).map(Some).map_err(|_| {
                s3_error!(InvalidRange, "The range is outside the object's {size} bytes.")
            })
        }
        (None, Some(_)) => {
            let index = usize::from(part_number(request)? - 1);
            let content = object.contents.get(index).ok_or_else(|| {
                let message = format!("The object has {} parts.", object.contents.len());
                custom(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidPartNumber", message)
            })?;
            let start: u64 = object.contents[..index].iter().map(|content| content.size).sum();
            Ok(Some(start..start + content.size))
        }
    }
}
