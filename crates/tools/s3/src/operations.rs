//! The supported operations, with their permissions and parameters. All others are rejected.

use keyward_sigv4::Query;

use self::Level::{Bucket, Object, Service};
use crate::names::NULL_VERSION;
use crate::payload::{DOCUMENT_BYTES, SMALL_DOCUMENT_BYTES};

/// What the path of a request names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Service,
    Bucket,
    Object,
}

pub struct Operation {
    pub name: &'static str,
    method: &'static str,
    pub level: Level,
    /// The query parameter that distinguishes the operation from others. Empty for none.
    selector: &'static str,
    /// The permission that the caller needs on the path. DeleteObjects needs it on each key.
    pub action: &'static str,
    /// The accepted query parameters and headers.
    parameters: &'static [Names],
}

/// A name that ends with a hyphen is a prefix.
type Names = &'static [&'static str];

pub const COPY_SOURCE: &str = "x-amz-copy-source";
pub const EXPECTED_OWNER: &str = "x-amz-expected-bucket-owner";
pub const SSE: &str = "x-amz-server-side-encryption";
pub const AES256: &str = "AES256";
pub const AWS_KMS: &str = "aws:kms";
pub const SSE_KEY_ID: &str = "x-amz-server-side-encryption-aws-kms-key-id";
pub const SSE_CONTEXT: &str = "x-amz-server-side-encryption-context";
pub const SSE_BUCKET_KEY: &str = "x-amz-server-side-encryption-bucket-key-enabled";

/// The parameters that policies see as the condition keys `s3:NAME`.
pub const CONDITIONS: Names = &["prefix", "delimiter", "max-keys", SSE, SSE_KEY_ID, "x-amz-acl"];

const ALWAYS: Names = &[
    "x-amz-date",
    "x-amz-content-sha256",
    "x-amz-security-token",
    "x-amz-user-agent",
    EXPECTED_OWNER,
    // These have no effect, except that reads of objects obey `x-amz-checksum-mode`.
    "x-amz-api-version",
    "x-amz-te",
    "x-amz-request-payer",
    "x-amz-checksum-mode",
    "x-amz-cf-id",
];
/// The query parameters that make a read of an object another operation of S3, or change its result.
const OBJECT_SELECTORS: Names = &[
    "acl",
    "annotation",
    "annotationName",
    "attributes",
    "legal-hold",
    "partNumber",
    "renameObject",
    "restore",
    "retention",
    "select",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
];
const CHECKSUM: Names = &[
    "x-amz-sdk-checksum-algorithm",
    "x-amz-checksum-crc32",
    "x-amz-checksum-crc32c",
    "x-amz-checksum-crc64nvme",
    "x-amz-checksum-sha1",
    "x-amz-checksum-sha256",
];
const STREAM: Names = &[
    "x-amz-decoded-content-length",
    "x-amz-trailer",
    "x-amz-checksum-algorithm",
    "x-amz-checksum-type",
];
const CREATE: Names = &[
    SSE,
    SSE_KEY_ID,
    SSE_CONTEXT,
    SSE_BUCKET_KEY,
    "x-amz-meta-",
    "x-amz-tagging",
    "x-amz-acl",
    "x-amz-storage-class",
    "x-amz-object-lock-legal-hold",
    // Only CopyObject obeys these. The others have nothing to copy.
    "x-amz-metadata-directive",
    "x-amz-tagging-directive",
];
const MATCH: Names = &["if-match", "if-none-match"];
const READ: Names = &[
    "if-modified-since",
    "if-unmodified-since",
    "if-range",
    "range",
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
];
const COPY: Names = &[
    COPY_SOURCE,
    "x-amz-copy-source-if-match",
    "x-amz-copy-source-if-none-match",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-source-expected-bucket-owner",
];
/// The parameters of listings. Optional attributes are accepted, as no object has any.
const LIST: Names = &["prefix", "delimiter", "encoding-type", "x-amz-optional-object-attributes"];
/// The parameters of deletions. Bypassing retention is accepted, as no object is locked.
const DELETE: Names = &["x-amz-bypass-governance-retention"];

/// The first matching line counts.
#[rustfmt::skip]
static OPERATIONS: &[Operation] = &[
    // These report settings that never change. `api/constants.rs` has the responses.
    line("GetBucketAcl", "GET", Bucket, "acl", "s3:GetBucketAcl", &[]),
    line("GetBucketVersioning", "GET", Bucket, "versioning", "s3:GetBucketVersioning", &[]),
    line("GetBucketLogging", "GET", Bucket, "logging", "s3:GetBucketLogging", &[]),
    line("GetBucketNotificationConfiguration", "GET", Bucket, "notification",
         "s3:GetBucketNotification", &[]),
    line("GetBucketAccelerateConfiguration", "GET", Bucket, "accelerate",
         "s3:GetAccelerateConfiguration", &[]),
    line("GetBucketRequestPayment", "GET", Bucket, "requestPayment",
         "s3:GetBucketRequestPayment", &[]),
    line("GetBucketOwnershipControls", "GET", Bucket, "ownershipControls",
         "s3:GetBucketOwnershipControls", &[]),
    line("GetBucketTagging", "GET", Bucket, "tagging", "s3:GetBucketTagging", &[]),
    line("GetBucketCors", "GET", Bucket, "cors", "s3:GetBucketCORS", &[]),
    line("GetBucketWebsite", "GET", Bucket, "website", "s3:GetBucketWebsite", &[]),
    line("GetBucketLifecycleConfiguration", "GET", Bucket, "lifecycle",
         "s3:GetLifecycleConfiguration", &[]),
    line("GetBucketReplication", "GET", Bucket, "replication",
         "s3:GetReplicationConfiguration", &[]),
    line("GetObjectLockConfiguration", "GET", Bucket, "object-lock",
         "s3:GetBucketObjectLockConfiguration", &[]),
    line("GetPublicAccessBlock", "GET", Bucket, "publicAccessBlock",
         "s3:GetBucketPublicAccessBlock", &[]),
    line("GetObjectAcl", "GET", Object, "acl", "s3:GetObjectAcl", &[]),
    line("GetObjectRetention", "GET", Object, "retention", "s3:GetObjectRetention", &[]),
    line("GetObjectLegalHold", "GET", Object, "legal-hold", "s3:GetObjectLegalHold", &[]),

    line("ListBuckets",             "GET",    Service, "",          "s3:ListAllMyBuckets",
         &[&["prefix", "bucket-region", "max-buckets", "continuation-token"]]),
    line("GetBucketLocation",       "GET",    Bucket, "location",   "s3:GetBucketLocation", &[]),
    line("GetBucketEncryption",     "GET",    Bucket, "encryption", "s3:GetEncryptionConfiguration",
         &[]),
    line("PutBucketEncryption",     "PUT",    Bucket, "encryption", "s3:PutEncryptionConfiguration",
         &[CHECKSUM]),
    line("DeleteBucketEncryption",  "DELETE", Bucket, "encryption", "s3:PutEncryptionConfiguration",
         &[]),
    line("GetBucketPolicy",         "GET",    Bucket, "policy",     "s3:GetBucketPolicy", &[]),
    line("PutBucketPolicy",         "PUT",    Bucket, "policy",     "s3:PutBucketPolicy",
         &[CHECKSUM, &["x-amz-confirm-remove-self-bucket-access"]]),
    line("DeleteBucketPolicy",      "DELETE", Bucket, "policy",     "s3:DeleteBucketPolicy", &[]),
    line("ListMultipartUploads",    "GET",    Bucket, "uploads",    "s3:ListBucketMultipartUploads",
         &[LIST, &["key-marker", "upload-id-marker", "max-uploads"]]),
    line("ListObjectsV2",           "GET",    Bucket, "list-type",  "s3:ListBucket",
         &[LIST, &["max-keys", "continuation-token", "start-after", "fetch-owner"]]),
    line("ListObjects",             "GET",    Bucket, "",           "s3:ListBucket",
         &[LIST, &["max-keys", "marker", "fetch-owner"]]),
    line("DeleteObjects",           "POST",   Bucket, "delete",     "s3:DeleteObject",
         &[CHECKSUM, DELETE]),
    line("HeadBucket",              "HEAD",   Bucket, "",           "s3:ListBucket", &[]),
    line("CreateBucket",            "PUT",    Bucket, "",           "s3:CreateBucket",
         &[CHECKSUM, &["x-amz-acl", "x-amz-object-ownership", "x-amz-bucket-object-lock-enabled",
                       "x-amz-bucket-namespace"]]),
    line("DeleteBucket",            "DELETE", Bucket, "",           "s3:DeleteBucket", &[]),
    line("GetObjectTagging",        "GET",    Object, "tagging",    "s3:GetObjectTagging", &[]),
    line("PutObjectTagging",        "PUT",    Object, "tagging",    "s3:PutObjectTagging",
         &[CHECKSUM]),
    line("DeleteObjectTagging",     "DELETE", Object, "tagging",    "s3:DeleteObjectTagging", &[]),
    line("CreateMultipartUpload",   "POST",   Object, "uploads",    "s3:PutObject",
         &[CREATE, &["x-amz-checksum-algorithm", "x-amz-checksum-type"]]),
    line("UploadPartCopy",          "PUT",    Object, "uploadId",   "s3:PutObject",
         &[COPY, &["partNumber", "x-amz-copy-source-range"]]),
    line("UploadPart",              "PUT",    Object, "uploadId",   "s3:PutObject",
         &[STREAM, CHECKSUM, &["partNumber"]]),
    line("CompleteMultipartUpload", "POST",   Object, "uploadId",   "s3:PutObject",
         &[CHECKSUM, MATCH, &["x-amz-checksum-type", "x-amz-mp-object-size"]]),
    line("AbortMultipartUpload",    "DELETE", Object, "uploadId",   "s3:AbortMultipartUpload", &[]),
    line("ListParts",               "GET",    Object, "uploadId",   "s3:ListMultipartUploadParts",
         &[&["max-parts", "part-number-marker"]]),
    line("CopyObject",              "PUT",    Object, "",           "s3:PutObject",
         &[COPY, CREATE, MATCH,
           &["x-amz-checksum-algorithm", "x-amz-object-annotation-directive"]]),
    line("PutObject",               "PUT",    Object, "",           "s3:PutObject",
         &[STREAM, CHECKSUM, CREATE, MATCH]),
    line("GetObject",               "GET",    Object, "",           "s3:GetObject", &[READ, MATCH]),
    line("HeadObject",              "HEAD",   Object, "",           "s3:GetObject", &[READ, MATCH]),
    line("DeleteObject",            "DELETE", Object, "",           "s3:DeleteObject",
         &[DELETE, &["if-match"]]),
];

/// The headers that accept only some values. ACLs are always disabled, as by default in S3.
pub const CHOICES: &[(&str, Names)] = &[
    (SSE, &[AES256, AWS_KMS]),
    (SSE_BUCKET_KEY, &["true", "false"]),
    ("x-amz-acl", &["private", "bucket-owner-full-control", "bucket-owner-read"]),
    ("x-amz-bucket-object-lock-enabled", &["false", "False", "FALSE"]),
    ("x-amz-object-lock-legal-hold", &["OFF"]),
    ("x-amz-bucket-namespace", &["global"]),
    ("x-amz-object-ownership", &["BucketOwnerEnforced"]),
    ("x-amz-storage-class", &["STANDARD"]),
    // The SDK for C++ sends the second form.
    ("x-amz-checksum-mode", &["ENABLED", "enabled"]),
    ("x-amz-checksum-type", &["COMPOSITE", "FULL_OBJECT"]),
    ("x-amz-metadata-directive", &["COPY", "REPLACE"]),
    ("x-amz-tagging-directive", &["COPY", "REPLACE"]),
    // Objects have no annotations, so both values give the same copy. AWS CLI v2 sends this header.
    ("x-amz-object-annotation-directive", &["COPY", "EXCLUDE"]),
];

/// Returns the actions that can apply to a resource in a bucket policy.
pub fn actions_on(resource: &str) -> Vec<&'static str> {
    let applies = |operation: &&Operation| match (operation.name, operation.level) {
        ("CreateBucket" | "DeleteObjects", _) | (_, Service) => false,
        (_, Bucket) => !resource.contains('/'),
        (_, Object) => resource.contains(['/', '*']),
    };
    OPERATIONS.iter().filter(applies).map(|operation| operation.action).collect()
}

const fn line(
    name: &'static str,
    method: &'static str,
    level: Level,
    selector: &'static str,
    action: &'static str,
    parameters: &'static [Names],
) -> Operation {
    Operation { name, method, level, selector, action, parameters }
}

impl Operation {
    pub fn find(
        method: &str,
        level: Level,
        query: &Query,
        has_source: bool,
    ) -> Option<&'static Self> {
        OPERATIONS.iter().find(|operation| {
            (operation.method, operation.level) == (method, level)
                && (operation.selector.is_empty() || query.contains_key(operation.selector))
                && operation.accepts(COPY_SOURCE) == has_source
        })
    }

    pub fn accepts(&self, name: &str) -> bool {
        let mut known = self.parameters.iter().copied().flatten().chain(ALWAYS);
        name == self.selector
            || known.any(|known| name == *known || known.ends_with('-') && name.starts_with(known))
    }

    /// Returns whether a query parameter has no effect, as in S3. Names with `x-` are for logs, and
    /// people add any name to the URL of an object to bypass a cache.
    pub fn ignores(&self, name: &str, value: &str) -> bool {
        match name {
            "versionId" => self.level == Object && value == NULL_VERSION,
            _ if name.starts_with("x-") => true,
            _ => {
                matches!(self.name, "GetObject" | "HeadObject")
                    && !self.accepts(name)
                    && !OBJECT_SELECTORS.contains(&name)
            }
        }
    }

    /// Returns whether the body is the content of an object or a part.
    pub fn is_upload(&self) -> bool {
        self.parameters.contains(&STREAM)
    }

    /// Returns whether IAM policies decide alone, so that no bucket policy locks its owner out.
    pub fn ignores_bucket_policy(&self) -> bool {
        self.selector == "policy"
    }

    /// Returns the most bytes in the body.
    pub fn body_limit(&self) -> u64 {
        match self.name {
            "PutObject" | "UploadPart" => crate::transfer::CONTENT_MAX,
            "CompleteMultipartUpload" | "DeleteObjects" => DOCUMENT_BYTES.member as u64,
            _ => SMALL_DOCUMENT_BYTES,
        }
    }
}
