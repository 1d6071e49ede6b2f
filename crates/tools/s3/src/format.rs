//! The format of content files and manifests (`docs/decisions/0020-s3-server.md`).

use std::sync::Arc;

use keyward_env::{Entropy, OsEntropy};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf;
use serde::{Deserialize, Deserializer, Serialize};
use zeroize::Zeroizing;

use crate::checksum::Checksum;
use crate::error::{StoreError, StoreResult};

/// The plaintext bytes in each chunk of a file but the last.
pub const CHUNK: u64 = 64 * 1024;

/// A plaintext data key or Bucket Key. It is wiped when its last user drops it.
pub type DataKey = Arc<Zeroizing<Vec<u8>>>;

/// Returns 128 random bits in hexadecimal digits.
pub fn random_id() -> String {
    let mut id = [0; 16];
    OsEntropy.fill(&mut id);
    hex::encode(id)
}

/// A content file: an object, or one of its parts.
#[derive(Clone, Serialize, Deserialize)]
pub struct Content {
    /// The random name of the file, which is also the salt of the file's key.
    pub file: String,
    /// The part number, or 0 for an object that was uploaded in one request.
    pub number: u16,
    /// The size of the plaintext.
    #[serde(deserialize_with = "possible_size")]
    pub size: u64,
}

/// Rejects a size above 5 TiB, which only a damaged row has. So sums of sizes do not overflow.
fn possible_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        size if size <= 5 << 40 => Ok(size),
        _ => Err(serde::de::Error::custom("no file is that large")),
    }
}

/// Holds the checksum of an object or a part. If encrypted, it also authenticates the list of
/// content files.
#[derive(Clone, Serialize, Deserialize)]
pub enum Manifest {
    Plain(Option<Checksum>),
    Sealed { salt: String, ciphertext: String },
}

/// What a manifest describes. The manifest of a part is never valid for an object.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    Object(&'a [Content]),
    Part(&'a Content),
}

/// Encodes and decodes the data of one object.
#[derive(Clone)]
pub struct Codec {
    /// `BUCKET/KEY`. Bucket names have no slash.
    pub path: String,
    /// `None` for an unencrypted object.
    pub key: Option<DataKey>,
}

impl Codec {
    fn derive(&self, label: &str, salt: &str, number: u16) -> Option<LessSafeKey> {
        let secret =
            hkdf::Salt::new(hkdf::HKDF_SHA256, salt.as_bytes()).extract(self.key.as_ref()?);
        let info = [
            b"keyward-s3 1 ",
            label.as_bytes(),
            b"\0",
            &number.to_be_bytes(),
            self.path.as_bytes(),
        ];
        Some(LessSafeKey::new(secret.expand(&info, &AES_256_GCM).expect("a short key").into()))
    }

    /// Returns the size of the tag or the CRC after each chunk.
    pub fn overhead(&self) -> u64 {
        if self.key.is_some() { 16 } else { 4 }
    }

    pub fn file_size(&self, content: &Content) -> u64 {
        content.size + content.size.div_ceil(CHUNK) * self.overhead()
    }

    pub fn chunks(&self, content: &Content) -> ChunkCodec {
        ChunkCodec {
            key: self.derive("content", &content.file, content.number),
            content: content.clone(),
        }
    }

    /// Returns the key and the associated data of a manifest.
    fn manifest_key(&self, subject: Subject<'_>, salt: &str) -> Option<(LessSafeKey, Aad<String>)> {
        let (label, contents) = match subject {
            Subject::Object(contents) => ("object", contents),
            Subject::Part(content) => ("part", std::slice::from_ref(content)),
        };
        let lines = contents.iter().map(|Content { file, number, size }| {
            format!("{number} {size} {} {file}\n", file.len())
        });
        Some((self.derive(label, salt, 0)?, Aad::from(lines.collect::<String>())))
    }

    pub fn seal(&self, subject: Subject<'_>, checksum: Option<&Checksum>) -> Manifest {
        let salt = random_id();
        let Some((key, list)) = self.manifest_key(subject, &salt) else {
            return Manifest::Plain(checksum.cloned());
        };
        let mut data = serde_json::to_vec(&checksum).expect("plain data");
        key.seal_in_place_append_tag(nonce(0, true), list, &mut data).expect("a short message");
        Manifest::Sealed { salt, ciphertext: hex::encode(data) }
    }

    /// Verifies a manifest, and returns its checksum.
    pub fn open(&self, subject: Subject<'_>, manifest: &Manifest) -> StoreResult<Option<Checksum>> {
        let open = || match manifest {
            Manifest::Plain(checksum) => self.key.is_none().then(|| checksum.clone()),
            Manifest::Sealed { salt, ciphertext } => {
                let (key, list) = self.manifest_key(subject, salt)?;
                let mut data = hex::decode(ciphertext).ok()?;
                serde_json::from_slice(key.open_in_place(nonce(0, true), list, &mut data).ok()?)
                    .ok()
            }
        };
        open().ok_or_else(|| {
            StoreError::Damaged(format!("the manifest of {:?} is invalid", self.path))
        })
    }
}

/// Returns a nonce of the STREAM construction: a counter, and a flag for the last chunk.
fn nonce(index: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[3..11].copy_from_slice(&index.to_be_bytes());
    nonce[11] = is_last.into();
    Nonce::assume_unique_for_key(nonce)
}

/// Encodes and decodes the chunks of one file.
pub struct ChunkCodec {
    key: Option<LessSafeKey>,
    content: Content,
}

impl ChunkCodec {
    fn nonce(&self, index: u64) -> Nonce {
        nonce(index, (index + 1) * CHUNK >= self.content.size)
    }

    fn crc(&self, index: u64, data: &[u8]) -> [u8; 4] {
        let mut crc = crc32fast::Hasher::new();
        for part in [self.content.file.as_bytes(), self.nonce(index).as_ref(), data] {
            crc.update(part);
        }
        crc.finalize().to_be_bytes()
    }

    pub fn encode(&self, index: u64, chunk: &mut Vec<u8>) {
        match &self.key {
            Some(key) => key
                .seal_in_place_append_tag(self.nonce(index), Aad::empty(), chunk)
                .expect("a short message"),
            None => chunk.extend(self.crc(index, chunk)),
        }
    }

    /// Returns whether the chunk is intact. If so, `chunk` then begins with the plaintext.
    #[must_use]
    pub fn decode(&self, index: u64, chunk: &mut [u8]) -> bool {
        match &self.key {
            Some(key) => key.open_in_place(self.nonce(index), Aad::empty(), chunk).is_ok(),
            None => {
                chunk.split_last_chunk().is_some_and(|(data, crc)| self.crc(index, data) == *crc)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codec(path: &str, key: u8) -> Codec {
        Codec { path: path.into(), key: Some(DataKey::new(vec![key; 32].into())) }
    }

    fn content(file: &str, number: u16, size: u64) -> Content {
        Content { file: file.into(), number, size }
    }

    /// Python's `cryptography` has computed the vectors.
    #[test]
    fn the_vectors_are_valid_only_in_their_place() {
        let (own, part) = (codec("bucket/key", 7), content("file", 3, CHUNK + 5));
        let mut chunk = b"hello".to_vec();
        own.chunks(&part).encode(1, &mut chunk);
        assert_eq!(hex::encode(&chunk), "6f7d8ec487f1799473aa98145e4d4e58eca2dc416e");
        let ciphertext = "7a6e8cbbf868770ff383fabd091a2f8eaff7fe1a".into();
        let manifest = Manifest::Sealed { salt: "salt".into(), ciphertext };
        let accepts = |codec: &Codec, content: Content| {
            let chunk = codec.chunks(&content).decode(1, &mut chunk.clone());
            [chunk, codec.open(Subject::Object(&[content]), &manifest).is_ok()]
        };
        assert_eq!(accepts(&own, part.clone()), [true; 2]);
        for other in [codec("bucket/other", 7), codec("other/key", 7), codec("bucket/key", 8)] {
            assert_eq!(accepts(&other, part.clone()), [false; 2]);
        }
        for other in [
            content("other", 3, CHUNK + 5),
            content("file", 4, CHUNK + 5),
            content("file", 3, 3 * CHUNK),
        ] {
            assert_eq!(accepts(&own, other), [false; 2]);
        }
        assert!(!own.chunks(&part).decode(2, &mut chunk));
        assert!(own.open(Subject::Part(&part), &manifest).is_err());
        assert!(own.open(Subject::Object(&[]), &manifest).is_err());
        assert!(own.open(Subject::Object(&[part]), &Manifest::Plain(None)).is_err());
    }

    #[test]
    fn fuzz_s3_stored_chunks() {
        let plain = Codec { path: "bucket/key".into(), key: None };
        let codecs =
            [codec("bucket/key", 7), plain].map(|codec| codec.chunks(&content("file", 0, 5)));
        let samples = codecs.each_ref().map(|codec| {
            let mut chunk = b"hello".to_vec();
            codec.encode(0, &mut chunk);
            chunk
        });
        crate::fuzz::fuzz(&samples, |bytes| {
            let [sealed, plain] =
                codecs.each_ref().map(|codec| codec.decode(0, &mut bytes.to_vec()));
            // A fuzzer can find another CRC, but no other tag.
            assert_eq!(sealed, bytes == samples[0]);
            sealed || plain
        });
    }
}
