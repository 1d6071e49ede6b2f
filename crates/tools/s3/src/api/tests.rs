//! Tests what the handlers read from the head of a request.

use s3s::Body;

use super::{copy, headers, objects, preconditions};
use crate::checksum::Verifier;
use crate::format::{Content, Manifest};
use crate::fuzz::{Replay, fuzz_with};
use crate::payload::Payload;
use crate::request::Request;
use crate::store::{Attributes, Object};

const PRESIGNED: &str = "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Date=20260102T030405Z\
    &X-Amz-Credential=A/20260102/eu-west-1/s3/aws4_request&X-Amz-Expires=60\
    &X-Amz-SignedHeaders=host&X-Amz-Signature=0";

fn samples() -> [String; 6] {
    [
        "GET /bucket/a+%C3%A9\nhost: a\nrange: bytes=1-5\nx-amz-date: 20260102T030405Z\n\
         x-amz-content-sha256: UNSIGNED-PAYLOAD\nauthorization: AWS4-HMAC-SHA256 \
         Credential=A/20260102/eu-west-1/s3/aws4_request, \
         SignedHeaders=host;x-amz-content-sha256;x-amz-date, Signature=0",
        "GET /bucket/a?SIGNED\nrange: bytes=-3\nif-range: \"etag\"\nif-none-match: W/\"a\", \"b\"",
        "HEAD /bucket/a?partNumber=2&SIGNED\nif-modified-since: Fri, 02 Jan 2026 03:04:05 GMT",
        "GET /bucket?list-type=2&prefix=a%2F&max-keys=5&SIGNED",
        "PUT /bucket/a?partNumber=1&uploadId=u&x-amz-copy-source=/other/b%252B\
         &x-amz-copy-source-range=bytes=0-9&SIGNED",
        "PUT /bucket/a?x-amz-tagging=a%3Db%26c&x-amz-meta-a=b&x-amz-checksum-crc32=NhCmhg==&SIGNED\n\
         content-length: 5\ncontent-md5: XUFAKrxLKna5cZ2REBfFkg==\ncontent-encoding: gzip",
    ]
    .map(|sample| sample.replace("&SIGNED", &format!("&{PRESIGNED}")))
    .map(|sample| sample.replace("?SIGNED", &format!("?{PRESIGNED}")))
}

fn parse(bytes: &[u8]) -> Option<Request> {
    Request::parse(crate::fuzz_head::head(bytes)?, [127, 0, 0, 1].into()).ok()
}

#[test]
fn fuzz_s3_requests_and_ranges() {
    let part = |number| Content { file: String::new(), number, size: 5 };
    let object = Object {
        etag: "etag".into(),
        modified: 0,
        attributes: Attributes::default(),
        envelope: None,
        contents: vec![part(1), part(2)],
        manifest: Manifest::Plain(None),
        upload: None,
    };
    for sample in samples() {
        assert!(parse(sample.as_bytes()).is_some(), "{sample}");
    }
    fuzz_with(Replay::edits(1000), &samples(), |bytes| {
        let Some(request) = parse(bytes) else { return false };
        let names = request.copy_source().into_iter();
        for (bucket, key) in names.chain([(request.bucket.clone(), request.key.clone())]) {
            assert!(!bucket.contains('/') && !key.contains('\0') && key.len() <= 1024);
        }
        let ranges = objects::requested_range(&request, &object).into_iter().flatten();
        for range in ranges.chain(copy::source_range(&request, object.size())) {
            assert!(range.start <= range.end && range.end <= object.size());
        }
        if let Ok(payload) = Payload::of(&request, Body::empty()) {
            assert!(payload.remaining <= request.operation.body_limit());
        }
        drop((headers::attributes(&request), Verifier::for_request(&request, None)));
        drop((preconditions::is_modified(&request, "", &object), request.conditions()));
        true
    });
}
