//! Reads the head of a request: its operation, its parameters, and the proof of its signature.

use std::net::IpAddr;

use http::StatusCode;
use http::request::Parts;
use keyward_sigv4::{self as sigv4, Authorization, ParseError, Query};
use s3s::{S3Error, S3Result, s3_error};

use crate::error::{custom, not_implemented};
use crate::names::{self, ENCODING_RULE};
use crate::operations::{CHOICES, CONDITIONS, COPY_SOURCE, Level, Operation};
use crate::store::Pairs;

const HEAD_BYTES_MAX: usize = 16 << 10;
/// The longest canonical request of a presigned URL that Keyward accepts.
const PRESIGNED_BYTES_MAX: usize = 20 << 10;
const EXPIRES_SECONDS_MAX: u32 = 7 * 24 * 3600;
const CONTENT_SHA256: &str = "x-amz-content-sha256";
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
const CHUNKED: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";
const SIGNATURE_PARAMETERS: [&str; 6] = [
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
];

/// A supported request. Its signature is not verified yet.
pub struct Request {
    /// The head as the client sent it, for peers.
    pub head: Parts,
    pub source_ip: IpAddr,
    pub operation: &'static Operation,
    /// Empty if the path names no bucket.
    pub bucket: String,
    /// Empty if the path names no object.
    pub key: String,
    /// The query parameters, except those that begin with `x-amz-` or have no effect.
    pub query: Query,
    /// The headers, and those that a presigned URL has in its query.
    pub headers: Pairs,
    pub proof: Proof,
}

/// What Keyward needs to verify a signature.
pub struct Proof {
    pub access_key_id: String,
    /// The Region in the credential scope.
    pub region: String,
    pub is_presigned: bool,
    /// The parameters for AuthorizeRequest and CreateForwardAccessSession.
    pub form: Query,
}

impl Request {
    pub fn parse(head: Parts, source_ip: IpAddr) -> S3Result<Self> {
        let path = names::decode(head.uri.path())
            .ok_or_else(|| s3_error!(InvalidURI, "The path must be {ENCODING_RULE}."))?;
        let mut query =
            sigv4::parse_query(head.uri.query().unwrap_or_default()).ok_or_else(|| {
                s3_error!(InvalidURI, "The query must be UTF-8 without repeated names.")
            })?;
        let mut headers = read_headers(&head, &query)?;
        let (level, bucket, key) = names::split_path(&path)?;
        let has_source = headers.contains_key(COPY_SOURCE);
        let operation = Operation::find(head.method.as_str(), level, &query, has_source)
            .ok_or_else(|| {
                not_implemented(match (head.method.as_str(), level) {
                    ("POST", Level::Bucket) => "POST forms. Use a presigned URL for PutObject",
                    _ => "this operation. Check that the client uses path-style addressing",
                })
            })?;
        let proof = Proof::read(&head, &path, &query, &headers)?;
        query.retain(|name, value| !is_amz(name) && !operation.ignores(name, value));
        // Some clients send these without a value if they have none.
        headers.retain(|name, value| {
            !value.is_empty() || !matches!(name.as_str(), "x-amz-acl" | "x-amz-storage-class")
        });
        let request = Self { head, source_ip, operation, bucket, key, query, headers, proof };
        request.check_support()?;
        Ok(request)
    }

    fn check_support(&self) -> S3Result {
        let Operation { name: operation, .. } = self.operation;
        let is_header = |name: &&String| {
            is_amz(name)
                || name.starts_with("if-")
                || matches!(name.as_str(), "range" | "content-range")
        };
        if let Some(name) =
            self.query.keys().find(|name| is_header(name) || !self.operation.accepts(name))
        {
            return Err(not_implemented(format!("the query parameter {name:?} in this request")));
        }
        if let Some(name) =
            self.headers.keys().filter(is_header).find(|name| !self.operation.accepts(name))
        {
            return Err(not_implemented(match name.contains("encryption-customer") {
                true => "SSE-C. Use server-side encryption with AES256 or aws:kms".into(),
                false => format!("the header {name} in {operation}"),
            }));
        }
        for (name, choices) in CHOICES {
            if let Some(value) = self.header(name).filter(|value| !choices.contains(value)) {
                return Err(not_implemented(format!(
                    "{name}: {value}. Use {}",
                    choices.join(" or ")
                )));
            }
        }
        if !self.head.method.is_safe() && self.header("if-none-match").is_some_and(|tag| tag != "*")
        {
            return Err(not_implemented(format!("an ETag in If-None-Match in {operation}. Use *")));
        }
        let claims_chunks = self.header("x-amz-trailer").is_some()
            || self.operation.is_upload()
                && self.header("content-encoding").is_some_and(|list| list.contains("aws-chunked"));
        match self.header(CONTENT_SHA256).unwrap_or(UNSIGNED) {
            CHUNKED if self.operation.is_upload() => Ok(()),
            other if other.starts_with("STREAMING-") => Err(not_implemented(format!(
                "{other} in {operation}. Turn off payload signing or chunked encoding"
            ))),
            _ if claims_chunks => {
                Err(s3_error!(InvalidRequest, "aws-chunked needs {CONTENT_SHA256}: {CHUNKED}."))
            }
            other if other == UNSIGNED || self.payload_hash().is_some() => Ok(()),
            _ => Err(s3_error!(InvalidArgument, "{CONTENT_SHA256} must be a hash or {UNSIGNED}.")),
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str)
    }

    /// Returns the signed SHA-256 hash of the body.
    pub fn payload_hash(&self) -> Option<[u8; 32]> {
        hex::FromHex::from_hex(self.header(CONTENT_SHA256)?).ok()
    }

    pub fn is_chunked(&self) -> bool {
        self.header(CONTENT_SHA256) == Some(CHUNKED)
    }

    /// Returns the values of S3's condition keys. Only signed parameters count.
    pub fn conditions(&self) -> Pairs {
        let value = |name| if is_amz(name) { self.header(name) } else { self.parameter(name) };
        CONDITIONS
            .iter()
            .filter_map(|name| Some((format!("s3:{name}"), value(name)?.into())))
            .collect()
    }

    /// Returns the bucket and the key that the caller asks to copy.
    pub fn copy_source(&self) -> S3Result<(String, String)> {
        names::split_source(self.header(COPY_SOURCE).unwrap_or_default())
    }
}

/// Returns the ARN of an object, or of the bucket if `key` is empty.
pub fn arn(bucket: &str, key: &str) -> String {
    match (bucket, key) {
        ("", _) => "arn:aws:s3:::*".into(),
        (_, "") => format!("arn:aws:s3:::{bucket}"),
        _ => format!("arn:aws:s3:::{bucket}/{key}"),
    }
}

fn is_amz(name: &str) -> bool {
    name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("x-amz-"))
}

/// Joins repeated headers with commas, as the signature does.
fn read_headers(head: &Parts, query: &Query) -> S3Result<Pairs> {
    let size: usize =
        head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if size + head.uri.query().map_or(0, str::len) > HEAD_BYTES_MAX {
        let message = format!("The headers and the query exceed {HEAD_BYTES_MAX} bytes.");
        return Err(custom(StatusCode::BAD_REQUEST, "RequestHeaderSectionTooLarge", message));
    }
    let invalid = |name: &str| s3_error!(InvalidArgument, "The header {name:?} is invalid.");
    let mut all = head.headers.clone();
    for (name, value) in query {
        if is_amz(name) && !SIGNATURE_PARAMETERS.contains(&name.as_str()) {
            let header: http::HeaderName = name.parse().map_err(|_| invalid(name))?;
            if all
                .insert(header, value.as_bytes().try_into().map_err(|_| invalid(name))?)
                .is_some_and(|old| old != value)
            {
                return Err(invalid(name));
            }
        }
    }
    let join = |name: &http::HeaderName| {
        let values: Vec<_> = all.get_all(name).iter().map(|value| value.as_bytes()).collect();
        Ok((
            name.to_string(),
            String::from_utf8(values.join(&b',')).map_err(|_| invalid(name.as_str()))?,
        ))
    };
    all.keys().map(join).collect()
}

impl Proof {
    fn read(head: &Parts, path: &str, query: &Query, headers: &Pairs) -> S3Result<Self> {
        let is_presigned = SIGNATURE_PARAMETERS.iter().any(|name| query.contains_key(*name));
        let malformed = |message: String| {
            let code = if is_presigned {
                "AuthorizationQueryParametersError"
            } else {
                "AuthorizationHeaderMalformed"
            };
            custom(StatusCode::BAD_REQUEST, code, message)
        };
        let unreadable = |error| match error {
            ParseError::Missing if !query.contains_key("Signature") => {
                s3_error!(AccessDenied, "Anonymous access is not supported. Sign the request.")
            }
            ParseError::Missing | ParseError::Algorithm => unsupported_signature(),
            other => malformed(other.to_string()),
        };
        let (authorization, payload_hash) = if is_presigned {
            if headers.contains_key("authorization") {
                return Err(s3_error!(InvalidArgument, "Only one auth mechanism is allowed."));
            }
            let expires = query.get("X-Amz-Expires").and_then(|text| text.parse().ok());
            if !matches!(expires, Some(1..=EXPIRES_SECONDS_MAX)) {
                return Err(malformed(format!(
                    "X-Amz-Expires must be 1 to {EXPIRES_SECONDS_MAX}."
                )));
            }
            (Authorization::from_query(query).map_err(unreadable)?, UNSIGNED)
        } else {
            let authorization = Authorization::from_headers(&head.headers).map_err(unreadable)?;
            let hash = headers.get(CONTENT_SHA256).ok_or_else(|| {
                s3_error!(InvalidRequest, "Missing required header: {CONTENT_SHA256}.")
            })?;
            (authorization, hash.as_str())
        };
        if let Some(name) =
            head.headers.keys().find(|name| is_amz(name.as_str()) && !authorization.signs(name))
        {
            return Err(s3_error!(
                AccessDenied,
                "There were headers present in the request which were not signed: {name}."
            ));
        }
        let Authorization { signed_headers, signature, date, .. } = &authorization;
        let credential = authorization.credential().map_err(unreadable)?;
        let [day, region, service, terminator] = credential.scope_parts;
        if (Some(day), service, terminator) != (date.get(..8), "s3", sigv4::TERMINATOR) {
            return Err(malformed(format!("The scope must be {date:.8}/REGION/s3/aws4_request.")));
        }
        let (path, query) = (sigv4::encode_path(path), sigv4::canonical_query(query));
        let canonical =
            sigv4::canonical_request(head, &path, &query, signed_headers, payload_hash.as_bytes());
        if is_presigned && canonical.len() > PRESIGNED_BYTES_MAX {
            return Err(malformed(format!(
                "The encoded URL and its signed headers exceed {PRESIGNED_BYTES_MAX} bytes."
            )));
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let form = [
            ("AccessKeyId", Some(credential.access_key_id.to_owned())),
            (
                "StringToSign",
                Some(text(&sigv4::string_to_sign(date, credential.scope, &canonical))),
            ),
            ("Signature", Some((*signature).to_owned())),
            ("SessionToken", headers.get("x-amz-security-token").cloned()),
            ("CanonicalRequest", is_presigned.then(|| text(&canonical))),
        ];
        Ok(Self {
            access_key_id: credential.access_key_id.into(),
            region: region.into(),
            is_presigned,
            form: form
                .into_iter()
                .filter_map(|(name, value)| Some((name.into(), value?)))
                .collect(),
        })
    }
}

fn unsupported_signature() -> S3Error {
    s3_error!(
        InvalidRequest,
        "The authorization mechanism you have provided is not supported. Please use \
         AWS4-HMAC-SHA256 (Signature Version 4): aws configure set s3.signature_version s3v4"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of "Authenticating Requests: Using Query Parameters" in S3's API reference.
    const PRESIGNED: &str = "X-Amz-Algorithm=AWS4-HMAC-SHA256\
        &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
        &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
        &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

    fn parse(line: &str, header: &str) -> S3Result<Request> {
        let (method, target) = line.split_once(' ').unwrap();
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{target}&{PRESIGNED}"))
            .header("host", "examplebucket.s3.amazonaws.com")
            .header(header, "value");
        Request::parse(request.body(()).unwrap().into_parts().0, [127, 0, 0, 1].into())
    }

    #[test]
    fn the_proof_matches_awss_example() {
        let form = parse("GET /test.txt?", "accept").unwrap().proof.form;
        let secret = b"wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let key = sigv4::SigningKey::derive(secret, "20130524/us-east-1/s3/aws4_request");
        assert_eq!(key.sign(form["StringToSign"].as_bytes()), form["Signature"]);
    }

    #[test]
    fn a_small_request_cannot_cause_a_large_proof() {
        let repeated = PRESIGNED.replace("SignedHeaders=host", "SignedHeaders=host;a;A");
        let expanding = format!("prefix={}&{PRESIGNED}", "!".repeat(15_000));
        for query in [repeated, expanding] {
            let request = http::Request::get(format!("/bucket?{query}")).body(()).unwrap();
            let parsed = Request::parse(request.into_parts().0, [127, 0, 0, 1].into());
            assert_eq!(parsed.err().unwrap().code().as_str(), "AuthorizationQueryParametersError");
        }
    }

    #[test]
    fn unsigned_and_unknown_parameters_have_no_effect() {
        for (line, header, code) in [
            ("PUT /bucket/key?", COPY_SOURCE, "AccessDenied"),
            ("PUT /bucket/key?acl", "accept", "NotImplemented"),
            ("PUT /bucket/key?partNumber=1", "accept", "NotImplemented"),
            ("PUT /bucket/key?x-amz-acl=public-read", "accept", "NotImplemented"),
            ("PUT /bucket/key?", "if-unmodified-since", "NotImplemented"),
            ("DELETE /bucket?lifecycle", "accept", "NotImplemented"),
            ("GET /bucket?location&policy", "accept", "NotImplemented"),
            ("GET /bucket/key?x-amz-copy-source=other/key", "accept", "NotImplemented"),
            ("GET /bucket?prefix=a&prefix=b", "accept", "InvalidURI"),
        ] {
            assert_eq!(parse(line, header).err().unwrap().code().as_str(), code, "{line}");
        }
        assert!(parse("GET /bucket?", "prefix").unwrap().conditions().is_empty());
    }
}
