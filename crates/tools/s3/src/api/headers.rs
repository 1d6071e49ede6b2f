//! The headers that describe an object, in requests and responses.

use http::{HeaderMap, HeaderName};
use s3s::{S3Error, S3Response, S3Result, s3_error};

use super::Response;
use crate::checksum::Checksum;
use crate::operations::{AES256, AWS_KMS, SSE, SSE_BUCKET_KEY, SSE_CONTEXT, SSE_KEY_ID};
use crate::request::Request;
use crate::store::{Attributes, Envelope, Object, Pairs};

const STORED: [&str; 5] =
    ["cache-control", "content-disposition", "content-language", "content-type", "expires"];
const METADATA_BYTES_MAX: usize = 2048;

/// Returns the attributes that a request gives its new object.
pub fn attributes(request: &Request) -> S3Result<Attributes> {
    let mut headers = request.headers.clone();
    headers.retain(|name, _| name.starts_with("x-amz-meta-") || STORED.contains(&name.as_str()));
    let sizes = headers
        .iter()
        .filter_map(|(name, value)| Some(name.strip_prefix("x-amz-meta-")?.len() + value.len()));
    if sizes.sum::<usize>() > METADATA_BYTES_MAX {
        return Err(s3_error!(
            MetadataTooLarge,
            "The metadata exceeds {METADATA_BYTES_MAX} bytes."
        ));
    }
    headers.entry("content-type".into()).or_insert_with(|| "binary/octet-stream".into());
    let encodings = request.header("content-encoding").unwrap_or_default().split(',');
    let encodings =
        encodings.filter(|name| name.trim() != "aws-chunked").collect::<Vec<_>>().join(",");
    if !encodings.is_empty() {
        headers.insert("content-encoding".into(), encodings.trim().into());
    }
    let query = keyward_sigv4::parse_query(request.header("x-amz-tagging").unwrap_or_default());
    Ok(Attributes { headers, tags: tags(query.ok_or_else(invalid_tags)?)? })
}

pub fn tags(pairs: impl IntoIterator<Item = (String, String)>) -> S3Result<Pairs> {
    let fits =
        |text: &str, limit| text.chars().count() <= limit && !text.contains(char::is_control);
    let mut tags = Pairs::new();
    for (key, value) in pairs {
        let is_valid =
            !key.is_empty() && !key.starts_with("aws:") && fits(&key, 128) && fits(&value, 256);
        if !is_valid || tags.insert(key, value).is_some() || tags.len() > 10 {
            return Err(invalid_tags());
        }
    }
    Ok(tags)
}

fn invalid_tags() -> S3Error {
    s3_error!(
        InvalidTag,
        "An object has at most 10 tags. Keys are unique, have 1 to 128 printable characters, and \
         do not begin with aws:. Values have at most 256."
    )
}

/// The headers of a response.
#[derive(Default)]
pub struct Headers(Pairs);

impl Headers {
    /// Returns the headers that describe the encryption of an object.
    pub fn encryption(request: &Request, envelope: Option<&Envelope>) -> Self {
        let mut headers = Self::default();
        if envelope.is_some_and(Envelope::is_aes256) {
            headers.set(SSE, AES256);
        } else if let Some(envelope) = envelope {
            headers.set(SSE, AWS_KMS);
            headers.set(SSE_KEY_ID, &envelope.key_arn);
            if envelope.bucket_key {
                headers.set(SSE_BUCKET_KEY, true);
            }
            if let Some(context) = request.header(SSE_CONTEXT) {
                headers.set(SSE_CONTEXT, context);
            }
        }
        headers
    }

    /// Returns the headers of GetObject and HeadObject.
    pub fn object(request: &Request, object: &Object) -> Self {
        let mut headers = Self::encryption(request, object.envelope.as_ref());
        headers.0.extend(object.attributes.headers.clone());
        for (name, value) in &request.query {
            if let Some(name) = name.strip_prefix("response-") {
                headers.set(name, value);
            }
        }
        headers.set("etag", format!("\"{}\"", object.etag));
        headers.set("last-modified", keyward_sigv4::http_date(object.modified));
        headers.set("accept-ranges", "bytes");
        if !object.attributes.tags.is_empty() {
            headers.set("x-amz-tagging-count", object.attributes.tags.len());
        }
        headers
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.0.insert(name.into(), value.to_string());
    }

    pub fn set_checksum(&mut self, checksum: &Checksum) {
        self.set(&checksum.algorithm.header(), &checksum.value);
        self.set("x-amz-checksum-type", checksum.type_name());
    }

    pub fn encode(&self) -> S3Result<HeaderMap> {
        let encode = |(name, value): (&String, &String)| {
            let header = name.parse::<HeaderName>().ok().zip(value.as_bytes().try_into().ok());
            header.ok_or_else(|| s3_error!(InvalidArgument, "The value of {name} is invalid."))
        };
        self.0.iter().map(encode).collect()
    }

    pub fn respond<T>(&self, output: T) -> Response<T> {
        Ok(S3Response::with_headers(output, self.encode()?))
    }
}
