//! Multipart uploads. Each part stays in its own file, so completing an upload copies no content.

use keyward_env::{Env, RealEnv};
use s3s::crypto::{Checksum as _, Md5};
use s3s::{Body, S3Response, S3Result, dto, s3_error};

use super::headers::{self, Headers};
use super::listing::page_size;
use super::{Call, Response, empty, etag, named, owner, preconditions, set_checksum, timestamp};
use crate::checksum::{self, Algorithm, Checksum, Scheme, Verifier};
use crate::error::no_such_upload;
use crate::format::{Codec, Subject, random_id};
use crate::payload::Payload;
use crate::request::Request;
use crate::store::{CompletedUpload, Object, Part, Upload, Usage};
use crate::transfer::{self, Written};
use crate::{now, xml};

const PARTS_MAX: u16 = 10_000;
/// The least bytes in each part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;

pub fn part_number(request: &Request) -> S3Result<u16> {
    match request.parameter("partNumber").map(str::parse) {
        Some(Ok(number @ 1..=PARTS_MAX)) => Ok(number),
        _ => Err(s3_error!(InvalidArgument, "The part number must be 1 to {PARTS_MAX}.")),
    }
}

fn checksum_scheme(request: &Request) -> S3Result<Option<Scheme>> {
    let algorithm = request.header("x-amz-checksum-algorithm").map(Algorithm::parse).transpose()?;
    let (algorithm, is_composite) = match (algorithm, request.header("x-amz-checksum-type")) {
        (None, None) => return Ok(None),
        (Some(algorithm), None | Some("COMPOSITE")) if algorithm != Algorithm::Crc64Nvme => {
            (algorithm, true)
        }
        (Some(algorithm), None | Some("FULL_OBJECT")) if algorithm.crc().is_some() => {
            (algorithm, false)
        }
        _ => {
            return Err(s3_error!(
                InvalidRequest,
                "FULL_OBJECT needs a CRC algorithm, and COMPOSITE any algorithm but CRC64NVME."
            ));
        }
    };
    Ok(Some(Scheme { algorithm, is_composite }))
}

impl Call {
    pub async fn create_multipart_upload(&self) -> Response<dto::CreateMultipartUploadOutput> {
        let request = &self.request;
        let (attributes, checksum) = (headers::attributes(request)?, checksum_scheme(request)?);
        self.authorize_tags(&attributes).await?;
        let (_, envelope) = self.server.keys.create(&self.caller, self.bucket()?, request).await?;
        let headers = Headers::encryption(request, envelope.as_ref());
        // The uploads of a key are listed by their ids, oldest first.
        let id = format!("{:012x}{}", RealEnv.wall_now_ms(), random_id());
        let upload = Upload {
            id: id.clone(),
            key: request.key.clone(),
            initiator: self.caller.arn.clone(),
            created: now(),
            attributes,
            envelope,
            checksum,
            conditions: request.conditions(),
        };
        self.store(move |store, bucket, _| store.create_upload(bucket, &upload)).await?;
        headers.respond(dto::CreateMultipartUploadOutput {
            bucket: Some(request.bucket.clone()),
            key: xml::echo(&request.key),
            upload_id: Some(id),
            checksum_algorithm: checksum.and_then(|scheme| named(scheme.algorithm.name())),
            checksum_type: checksum.and_then(|scheme| named(scheme.type_name())),
            ..Default::default()
        })
    }

    async fn upload_codec(&self) -> S3Result<Codec> {
        let Upload { key, envelope, .. } = self.upload()?;
        self.server.keys.open(&self.caller, self.bucket()?, key, envelope.as_ref()).await
    }

    pub(super) async fn write_part(
        &self,
        payload: Payload,
        verifier: Verifier,
    ) -> S3Result<(Part, Checksum)> {
        let (upload, number) = (self.upload()?.clone(), part_number(&self.request)?);
        let space = self.server.store.reserve(self.bucket()?, Usage::file(payload.remaining))?;
        let codec = self.upload_codec().await?;
        let Written { file, checksum, etag } = transfer::write(
            &self.server.store,
            (&codec, upload.envelope.as_ref()),
            number,
            payload,
            verifier,
        )
        .await?;
        let manifest = codec.seal(Subject::Part(&file.content), Some(&checksum));
        let part = Part { etag, modified: now(), content: file.content.clone(), manifest };
        self.store(move |store, bucket, _| {
            store.put_part(bucket, &upload, &part, file)?;
            space.keep();
            Ok((part, checksum))
        })
        .await
    }

    pub async fn upload_part(
        &self,
        input: dto::UploadPartInput,
    ) -> Response<dto::UploadPartOutput> {
        let (request, upload) = (&self.request, self.upload()?);
        let payload = Payload::of(request, input.body.map(Body::from).unwrap_or_default())?;
        let verifier =
            Verifier::for_request(request, upload.checksum.map(|scheme| scheme.algorithm))?;
        let (part, checksum) = self.write_part(payload, verifier).await?;
        let mut output = dto::UploadPartOutput { e_tag: etag(&part.etag), ..Default::default() };
        set_checksum!(output, Some(checksum));
        Headers::encryption(request, upload.envelope.as_ref()).respond(output)
    }

    pub async fn complete_multipart_upload(
        &self,
        input: dto::CompleteMultipartUploadInput,
    ) -> Response<dto::CompleteMultipartUploadOutput> {
        let listed = input.multipart_upload.and_then(|upload| upload.parts).unwrap_or_default();
        if listed.is_empty() {
            return Err(s3_error!(MalformedXML, "You must specify at least one part."));
        }
        if !listed.is_sorted_by(|a, b| a.part_number < b.part_number) {
            return Err(s3_error!(InvalidPartOrder, "List the parts in ascending order."));
        }
        let (checksum, object) = match self.upload.clone() {
            Some(upload) => self.complete(upload, listed).await?,
            None => self.find_completed(input.upload_id, &listed).await?,
        };
        let path = self.request.head.uri.path();
        let mut output = dto::CompleteMultipartUploadOutput {
            location: self.request.header("host").map(|host| format!("https://{host}{path}")),
            bucket: Some(input.bucket),
            key: xml::echo(&input.key),
            e_tag: etag(&object.etag),
            checksum_type: checksum.as_ref().and_then(|checksum| named(checksum.type_name())),
            ..Default::default()
        };
        set_checksum!(output, checksum);
        Headers::encryption(&self.request, object.envelope.as_ref()).respond(output)
    }

    async fn complete(
        &self,
        upload: Upload,
        listed: Vec<dto::CompletedPart>,
    ) -> S3Result<(Option<Checksum>, Object)> {
        let codec = self.upload_codec().await?;
        self.store(move |store, bucket, request| {
            let assemble = |parts: &[Part]| assemble(request, &upload, &codec, &listed, parts);
            let object = store.complete_upload(
                bucket,
                &upload,
                assemble,
                preconditions::for_change(request),
            )?;
            Ok((codec.open(Subject::Object(&object.contents), &object.manifest)?, object))
        })
        .await
    }

    /// Returns the result of an earlier CompleteMultipartUpload. A client repeats that request if
    /// the response was lost.
    async fn find_completed(
        &self,
        upload_id: String,
        listed: &[dto::CompletedPart],
    ) -> S3Result<(Option<Checksum>, Object)> {
        let found =
            self.store(|store, bucket, request| store.get(&bucket.object_row(&request.key)));
        let is_result = |object: &Object| {
            let numbers = object.contents.iter().map(|content| Some(i32::from(content.number)));
            object.upload.as_ref().is_some_and(|upload| upload.id == upload_id)
                && object.etag == object_etag(listed)
                && numbers.eq(listed.iter().map(|part| part.part_number))
        };
        let object = found.await?.filter(is_result).ok_or_else(no_such_upload)?;
        let (_, checksum) = self.open(&self.request.key, &object).await?;
        check_declared(&self.request, object.size(), checksum.as_ref())?;
        Ok((checksum, object))
    }

    pub async fn abort_multipart_upload(&self) -> Response<dto::AbortMultipartUploadOutput> {
        let upload = self.upload()?.clone();
        self.store(move |store, bucket, _| store.abort_upload(bucket, &upload)).await?;
        empty()
    }

    pub async fn list_parts(&self, input: dto::ListPartsInput) -> Response<dto::ListPartsOutput> {
        let (upload, size) = (self.upload()?.clone(), page_size(input.max_parts)?);
        let (scheme, initiator) = (upload.checksum, upload.initiator.clone());
        let codec = if scheme.is_some() { Some(self.upload_codec().await?) } else { None };
        let after = input.part_number_marker.unwrap_or(0).clamp(0, PARTS_MAX.into());
        let describe = move |part: Part| {
            let mut element = dto::Part {
                part_number: Some(part.content.number.into()),
                size: part.content.size.try_into().ok(),
                e_tag: etag(&part.etag),
                last_modified: timestamp(part.modified),
                ..Default::default()
            };
            if let Some(codec) = &codec {
                set_checksum!(element, codec.open(Subject::Part(&part.content), &part.manifest)?);
            }
            Ok(element)
        };
        let parts = self.store(move |store, _, _| {
            store
                .parts(&upload, after as u16 + 1, size as usize + 1)?
                .into_iter()
                .map(describe)
                .collect()
        });
        let mut parts: Vec<_> = parts.await?;
        let is_truncated = Some(size > 0 && parts.len() > size as usize);
        parts.truncate(size as usize);
        Ok(S3Response::new(dto::ListPartsOutput {
            bucket: Some(input.bucket),
            key: xml::echo(&input.key),
            upload_id: Some(input.upload_id),
            initiator: Some(dto::Initiator { id: Some(initiator), display_name: None }),
            owner: owner(&self.bucket()?.owner),
            storage_class: named("STANDARD"),
            checksum_algorithm: scheme.and_then(|scheme| named(scheme.algorithm.name())),
            checksum_type: scheme.and_then(|scheme| named(scheme.type_name())),
            max_parts: Some(size),
            part_number_marker: Some(after),
            next_part_number_marker: parts.last().and_then(|part| part.part_number),
            is_truncated,
            parts: Some(parts),
            ..Default::default()
        }))
    }
}

/// Returns the uploaded part that the client has listed, and its checksum.
fn find_part<'a>(
    codec: &Codec,
    listed: &dto::CompletedPart,
    parts: &'a [Part],
) -> S3Result<(&'a Part, Checksum)> {
    let number = listed.part_number.unwrap_or(0);
    let invalid =
        || s3_error!(InvalidPart, "Part {number} is missing, or has another ETag or checksum.");
    let index = parts.binary_search_by_key(&number, |part| part.content.number.into());
    let part = &parts[index.map_err(|_| invalid())?];
    let checksum = codec.open(Subject::Part(&part.content), &part.manifest)?.ok_or_else(invalid)?;
    let bare = dto::CompletedPart {
        part_number: Some(number),
        e_tag: etag(&part.etag),
        ..Default::default()
    };
    let mut with_checksum = bare.clone();
    set_checksum!(with_checksum, Some(checksum.clone()));
    if [bare, with_checksum].contains(listed) { Ok((part, checksum)) } else { Err(invalid()) }
}

/// Returns the MD5 digest of the ETags of the parts, and their number.
fn object_etag(listed: &[dto::CompletedPart]) -> String {
    let mut md5 = Md5::new();
    for etag in listed.iter().flat_map(|part| &part.e_tag) {
        md5.update(&hex::decode(etag.value()).unwrap_or_default());
    }
    format!("{}-{}", hex::encode(md5.finalize()), listed.len())
}

fn assemble(
    request: &Request,
    upload: &Upload,
    codec: &Codec,
    listed: &[dto::CompletedPart],
    parts: &[Part],
) -> S3Result<Object> {
    let (mut contents, mut checksums) = (Vec::new(), Vec::new());
    for entry in listed {
        let (Part { content, .. }, checksum) = find_part(codec, entry, parts)?;
        checksums.push((checksum, content.size));
        contents.push(content.clone());
    }
    if let Some(small) = contents.iter().rev().skip(1).find(|part| part.size < PART_BYTES_MIN) {
        return Err(s3_error!(
            EntityTooSmall,
            "Part {} is too small. Each part but the last needs 5 MiB.",
            small.number
        ));
    }
    let checksum = upload.checksum.map(|scheme| scheme.combine(&checksums));
    let object = Object {
        etag: object_etag(listed),
        modified: now(),
        attributes: upload.attributes.clone(),
        envelope: upload.envelope.clone(),
        manifest: codec.seal(Subject::Object(&contents), checksum.as_ref()),
        contents,
        upload: Some(CompletedUpload {
            id: upload.id.clone(),
            conditions: upload.conditions.clone(),
        }),
    };
    check_declared(request, object.size(), checksum.as_ref())?;
    Ok(object)
}

/// Compares the object with what CompleteMultipartUpload says about it.
fn check_declared(request: &Request, size: u64, checksum: Option<&Checksum>) -> S3Result {
    if request.header("x-amz-mp-object-size").is_some_and(|declared| declared.parse() != Ok(size)) {
        return Err(s3_error!(
            InvalidRequest,
            "The parts have {size} bytes, not the declared size."
        ));
    }
    let other_scheme = || {
        s3_error!(
            InvalidRequest,
            "Use the checksum algorithm and type that CreateMultipartUpload has set."
        )
    };
    if request
        .header("x-amz-checksum-type")
        .is_some_and(|name| Some(name) != checksum.map(Checksum::type_name))
    {
        return Err(other_scheme());
    }
    let Some(declared) = Checksum::declared(request)? else { return Ok(()) };
    let actual = checksum
        .filter(|actual| actual.algorithm == declared.algorithm)
        .ok_or_else(other_scheme)?;
    // Clients can omit the number of parts.
    if *actual == declared || actual.value.split('-').next() == Some(&declared.value) {
        return Ok(());
    }
    Err(checksum::mismatch(declared.algorithm.name()))
}
