//! The rows of the index. They are stored as JSON, so the names of fields must not change. Times
//! are in seconds since the Unix epoch.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::index::Row;
use crate::checksum::Scheme;
use crate::format::{Content, Manifest};

pub type Pairs = BTreeMap<String, String>;

/// A bucket. Its row has the key `NAME`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Bucket {
    pub name: String,
    /// Random. A request that was authorized for a deleted bucket cannot reach a new bucket with
    /// the same name.
    pub id: String,
    /// The id of the account.
    pub owner: String,
    pub created: i64,
    pub policy: Option<String>,
    pub encryption: Option<DefaultEncryption>,
}

impl Bucket {
    pub fn object_row(&self, key: &str) -> String {
        format!("{}/{key}", self.id)
    }

    pub fn upload_row(&self, key: &str, upload_id: &str) -> String {
        format!("{}/{key}\0{upload_id}", self.id)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct DefaultEncryption {
    pub key_id: Option<String>,
    pub bucket_key: bool,
    /// A server that lacks this field uses `aws:kms` with the managed key instead.
    #[serde(default)]
    pub is_aes256: bool,
}

/// An encrypted data key or Bucket Key.
#[derive(Clone, Serialize, Deserialize)]
pub struct Envelope {
    pub key_arn: String,
    /// KMS's ciphertext, in Base64.
    pub encrypted_key: String,
    pub bucket_key: bool,
    /// The encryption context without `aws:s3:arn`. For `AES256`, it is the server's mark.
    pub context: Pairs,
}

/// What a client stores with an object.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Attributes {
    /// `Content-Type` and similar headers, and user metadata.
    pub headers: Pairs,
    pub tags: Pairs,
}

/// An object. Its row has the key `BUCKET-ID/KEY`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Object {
    pub etag: String,
    pub modified: i64,
    pub attributes: Attributes,
    pub envelope: Option<Envelope>,
    pub contents: Vec<Content>,
    pub manifest: Manifest,
    pub upload: Option<CompletedUpload>,
}

/// The multipart upload that created an object. A client can repeat its completion.
#[derive(Clone, Serialize, Deserialize)]
pub struct CompletedUpload {
    pub id: String,
    /// The upload's conditions, from [`Upload::conditions`].
    pub conditions: Pairs,
}

impl Object {
    pub fn size(&self) -> u64 {
        self.contents.iter().map(|content| content.size).sum()
    }
}

/// A multipart upload. Its row has the key `BUCKET-ID/KEY\0UPLOAD-ID`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Upload {
    pub id: String,
    pub key: String,
    pub initiator: String,
    pub created: i64,
    pub attributes: Attributes,
    pub envelope: Option<Envelope>,
    pub checksum: Option<Scheme>,
    /// The condition keys of CreateMultipartUpload. They also apply to the later requests.
    pub conditions: Pairs,
}

impl Upload {
    pub fn part_row(&self, number: u16) -> String {
        format!("{}/{number:05}", self.id)
    }
}

/// A part of a multipart upload. Its row has the key `UPLOAD-ID/NUMBER`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Part {
    pub etag: String,
    pub modified: i64,
    pub content: Content,
    pub manifest: Manifest,
}

/// The row `FILE`. It exists while an object or a part refers to the file.
#[derive(Serialize, Deserialize)]
pub struct UsedFile;

/// The row `version`: the version of the data directory's format.
#[derive(Serialize, Deserialize)]
pub struct Version(pub u32);

impl Row for Bucket {
    const KIND: u8 = b'b';
}

impl Row for Object {
    const KIND: u8 = b'o';
}

impl Row for Upload {
    const KIND: u8 = b'u';
}

impl Row for Part {
    const KIND: u8 = b'p';
}

impl Row for UsedFile {
    const KIND: u8 = b'f';
}

impl Row for Version {
    const KIND: u8 = b'v';
}
