//! S3's checksums, and the verification of request bodies.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use crc_fast::CrcAlgorithm;
use http::StatusCode;
use ring::digest;
use s3s::crypto::{Checksum as _, Md5};
use s3s::{S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::error::{custom, not_implemented};
use crate::request::Request;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    Crc32,
    Crc32c,
    #[default]
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub const ALL: [Self; 5] =
        [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    pub fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    pub fn parse(name: &str) -> S3Result<Self> {
        let found = Self::ALL.into_iter().find(|known| known.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| not_implemented(format!("the checksum algorithm {name:?}")))
    }

    pub fn header(self) -> String {
        format!("x-amz-checksum-{}", self.name().to_ascii_lowercase())
    }

    /// Returns the parameters and the size of a CRC.
    pub fn crc(self) -> Option<(CrcAlgorithm, usize)> {
        match self {
            Self::Crc32 => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
            Self::Crc32c => Some((CrcAlgorithm::Crc32Iscsi, 4)),
            Self::Crc64Nvme => Some((CrcAlgorithm::Crc64Nvme, 8)),
            Self::Sha1 | Self::Sha256 => None,
        }
    }
}

/// How a multipart upload computes the checksum of its object.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Scheme {
    pub algorithm: Algorithm,
    /// Whether the checksum covers the checksums of the parts, and not their bytes.
    pub is_composite: bool,
}

impl Scheme {
    pub fn type_name(self) -> &'static str {
        if self.is_composite { "COMPOSITE" } else { "FULL_OBJECT" }
    }

    /// Computes the checksum of an object from the checksums and the sizes of its parts.
    pub fn combine(self, parts: &[(Checksum, u64)]) -> Checksum {
        let algorithm = self.algorithm;
        let bytes = |part: &Checksum| BASE64_STANDARD.decode(&part.value).unwrap_or_default();
        let value = match algorithm.crc().filter(|_| !self.is_composite) {
            Some((crc, width)) => {
                let total = parts.iter().fold(0, |total, (part, size)| {
                    let next = bytes(part).iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
                    crc_fast::checksum_combine(crc, total, next, *size)
                });
                BASE64_STANDARD.encode(&total.to_be_bytes()[8 - width..])
            }
            None => {
                let mut hasher = Hasher::new(algorithm);
                parts.iter().for_each(|(part, _)| hasher.update(&bytes(part)));
                format!("{}-{}", hasher.finish(), parts.len())
            }
        };
        Checksum { algorithm, value }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub algorithm: Algorithm,
    /// Base64. A composite checksum ends with a hyphen and the number of parts.
    pub value: String,
}

impl Checksum {
    pub fn type_name(&self) -> &'static str {
        Scheme { algorithm: self.algorithm, is_composite: self.value.contains('-') }.type_name()
    }

    /// Returns the checksum in the headers of a request.
    pub fn declared(request: &Request) -> S3Result<Option<Self>> {
        let mut found = Algorithm::ALL.into_iter().filter_map(|algorithm| {
            Some(Self { algorithm, value: request.header(&algorithm.header())?.into() })
        });
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => Err(s3_error!(InvalidRequest, "Expecting a single x-amz-checksum- header.")),
        }
    }
}

enum Hasher {
    Crc(Box<crc_fast::Digest>, usize),
    Sha(Box<digest::Context>),
}

impl Hasher {
    fn new(algorithm: Algorithm) -> Self {
        let sha = |algorithm| Self::Sha(digest::Context::new(algorithm).into());
        match algorithm.crc() {
            Some((crc, width)) => Self::Crc(crc_fast::Digest::new(crc).into(), width),
            None if algorithm == Algorithm::Sha1 => sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            None => sha(&digest::SHA256),
        }
    }

    fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc(crc, _) => crc.update(data),
            Self::Sha(sha) => sha.update(data),
        }
    }

    fn finish(self) -> String {
        match self {
            Self::Crc(crc, width) => {
                BASE64_STANDARD.encode(&crc.finalize().to_be_bytes()[8 - width..])
            }
            Self::Sha(sha) => BASE64_STANDARD.encode(sha.finish()),
        }
    }
}

/// Computes the digests of a body, and compares them with those that the client has declared.
pub struct Verifier {
    algorithm: Algorithm,
    hasher: Hasher,
    declared: Option<String>,
    md5: Option<Md5>,
    declared_md5: Option<[u8; 16]>,
    sha256: Option<(digest::Context, [u8; 32])>,
}

impl Verifier {
    /// Creates a verifier that only computes a checksum, and compares it with nothing.
    pub fn new(algorithm: Algorithm) -> Self {
        let hasher = Hasher::new(algorithm);
        Self { algorithm, hasher, declared: None, md5: None, declared_md5: None, sha256: None }
    }

    /// Verifies the body of a request. `required` is the algorithm of its multipart upload.
    pub fn for_request(request: &Request, required: Option<Algorithm>) -> S3Result<Self> {
        // The checksum headers of this operation describe the object, not the body.
        let declared = Checksum::declared(request)?
            .filter(|_| request.operation.name != "CompleteMultipartUpload");
        let trailer =
            request.header("x-amz-trailer").map(|name| name.trim_start_matches("x-amz-checksum-"));
        let for_content =
            request.header("x-amz-checksum-algorithm").filter(|_| request.operation.is_upload());
        let named = [trailer, request.header("x-amz-sdk-checksum-algorithm"), for_content];
        let mut algorithms =
            named.into_iter().flatten().map(Algorithm::parse).collect::<S3Result<Vec<_>>>()?;
        algorithms.extend(declared.as_ref().map(|checksum| checksum.algorithm));
        let algorithm = required.or(algorithms.first().copied()).unwrap_or_default();
        if let Some(other) = algorithms.iter().find(|other| **other != algorithm) {
            let (expected, actual) = (algorithm.name(), other.name());
            return Err(s3_error!(
                InvalidRequest,
                "Checksum type mismatch: expected {expected}, but the request has {actual}."
            ));
        }
        let declared_md5 = request.header("content-md5").map(|text| {
            let md5 = BASE64_STANDARD.decode(text).ok().and_then(|md5| md5.try_into().ok());
            md5.ok_or_else(|| s3_error!(InvalidDigest, "The Content-MD5 you specified is invalid."))
        });
        Ok(Self {
            declared: declared.map(|checksum| checksum.value),
            md5: declared_md5.is_some().then(Md5::new),
            declared_md5: declared_md5.transpose()?,
            sha256: request
                .payload_hash()
                .map(|hash| (digest::Context::new(&digest::SHA256), hash)),
            ..Self::new(algorithm)
        })
    }

    pub fn compute_md5(&mut self) {
        self.md5.get_or_insert_default();
    }

    pub fn update(&mut self, data: &[u8]) {
        self.hasher.update(data);
        if let Some(md5) = &mut self.md5 {
            md5.update(data);
        }
        if let Some((sha256, _)) = &mut self.sha256 {
            sha256.update(data);
        }
    }

    /// Returns the checksum, and the MD5 digest if it was computed.
    pub fn finish(self, trailer: Option<String>) -> S3Result<(Checksum, Option<[u8; 16]>)> {
        if self.sha256.is_some_and(|(actual, declared)| actual.finish().as_ref() != declared) {
            let message =
                "The provided 'x-amz-content-sha256' header does not match what was computed.";
            return Err(custom(StatusCode::BAD_REQUEST, "XAmzContentSHA256Mismatch", message));
        }
        let (value, md5) = (self.hasher.finish(), self.md5.map(Md5::finalize));
        if self.declared_md5.is_some() && self.declared_md5 != md5 {
            return Err(mismatch("Content-MD5"));
        }
        if self.declared.iter().chain(&trailer).any(|declared| *declared != value) {
            return Err(mismatch(self.algorithm.name()));
        }
        Ok((Checksum { algorithm: self.algorithm, value }, md5))
    }
}

pub fn mismatch(name: &str) -> s3s::S3Error {
    s3_error!(BadDigest, "The {name} you specified did not match the calculated checksum.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crcs_of_parts_combine_to_the_standard_check_values() {
        for (algorithm, check) in
            Algorithm::ALL.into_iter().zip(["cbf43926", "e3069283", "ae8b14860a799888"])
        {
            let parts = ["1234", "56789", ""].map(|text| {
                let mut verifier = Verifier::new(algorithm);
                verifier.update(text.as_bytes());
                (verifier.finish(None).unwrap().0, text.len() as u64)
            });
            let total = Scheme { algorithm, is_composite: false }.combine(&parts);
            assert_eq!(hex::encode(BASE64_STANDARD.decode(total.value).unwrap()), check);
        }
    }
}
