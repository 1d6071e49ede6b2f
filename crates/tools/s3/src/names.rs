//! Decodes the names in a path and in `x-amz-copy-source`. As in S3, and unlike in other URLs, a `+`
//! stands for a space in both.

use percent_encoding::percent_decode_str;
use s3s::path::{ParseS3PathError, S3Path};
use s3s::{S3Result, s3_error};

use crate::error::not_implemented;
use crate::operations::{COPY_SOURCE, Level};

/// The id of the only version of an object in a bucket without versioning.
pub const NULL_VERSION: &str = "null";
pub const ENCODING_RULE: &str = "URL-encoded UTF-8 without NUL. Write % as %25, and + as %2B";

/// Returns `None` unless the text follows [`ENCODING_RULE`].
pub fn decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let name = percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned();
    (text.split('%').skip(1).all(is_escape) && !name.contains('\0')).then_some(name)
}

/// Returns the level, the bucket and the key of a decoded path.
pub fn split_path(path: &str) -> S3Result<(Level, String, String)> {
    match s3s::path::parse_path_style(path) {
        Ok(S3Path::Root) => Ok((Level::Service, String::new(), String::new())),
        Ok(S3Path::Bucket { bucket }) => Ok((Level::Bucket, bucket.into(), String::new())),
        Ok(S3Path::Object { bucket, key }) => Ok((Level::Object, bucket.into(), key.into())),
        Err(ParseS3PathError::KeyTooLong) => {
            Err(s3_error!(KeyTooLongError, "A key has at most 1,024 bytes."))
        }
        Err(_) => Err(s3_error!(
            InvalidBucketName,
            "A bucket name has 3 to 63 lowercase letters, digits, dots and hyphens."
        )),
    }
}

/// Returns the bucket and the key in a value of `x-amz-copy-source`.
pub fn split_source(header: &str) -> S3Result<(String, String)> {
    let (path, query) = header.split_once('?').unwrap_or((header, "versionId=null"));
    let invalid = |rule: &str| s3_error!(InvalidArgument, "{COPY_SOURCE} must be {rule}.");
    let path = decode(path).ok_or_else(|| invalid(ENCODING_RULE))?;
    let path = path.trim_prefix('/');
    let version = query.strip_prefix("versionId=");
    let version = version.ok_or_else(|| invalid("URL-encoded. Write ? as %3F"))?;
    if version != NULL_VERSION || path.starts_with("arn:") {
        return Err(not_implemented("versions and access points"));
    }
    match split_path(&format!("/{path}")) {
        Ok((Level::Object, bucket, key)) => Ok((bucket, key)),
        _ => Err(invalid("BUCKET/KEY")),
    }
}
