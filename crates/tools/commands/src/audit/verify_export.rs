//! `keyward audit verify --export`: checks an export. It trusts only the signer's public key.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use keyward_audit::ChainHead;
use keyward_env::{Env, RealEnv};
use keyward_terminal::output::{Format, print_fields};
use keyward_terminal::{Failure, fields, with_spinner};
use serde::Deserialize;
use serde_json::Value;

use super::cloudtrail::{
    ChainPart, ExportSummary, LOG_START, LogFile, as_recorded, checksum, signing_string,
};
use super::print_one_line;
use super::signing::{FileVerifier, sha256, signature_path};
use crate::gaps::Strictness;

/// No file of an export is this large, in decompressed bytes.
const FILE_BYTES_MAX: u64 = 64 * 1024 * 1024;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DigestFile {
    digest_end_time: String,
    digest_s3_bucket: String,
    digest_s3_object: String,
    previous_digest_signature: Option<String>,
    log_files: Vec<LogFile>,
    keyward: ExportSummary,
}

pub async fn verify_export(
    format: Format,
    directory: PathBuf,
    key: FileVerifier,
    strictness: Strictness,
) -> Result<(), Failure> {
    let name = directory.display().to_string();
    let checked = with_spinner("verifying", RealEnv.blocking(move || check(&directory, &key)));
    let (summary, findings) =
        checked.await.map_err(|error| Failure::new(format!("cannot read {name}: {error}")))?;
    let mut fields = summary.as_ref().map(|summary| summary.fields(format)).unwrap_or_default();
    fields.add(fields![Status = if findings.is_empty() { "intact" } else { "broken" }]);
    if format == Format::Json {
        let findings = findings
            .iter()
            .map(|(file, problem)| fields![File = file.to_string_lossy(), Problem = problem]);
        fields.add(fields![Findings = findings.collect::<Vec<_>>()]);
    }
    print_fields(format, &fields);
    for (file, problem) in findings.iter().filter(|_| format == Format::Table) {
        print_one_line(&format!("{}: {problem}", file.display()));
    }
    let complete = strictness.report(&summary.unwrap_or_default().not_covered);
    if findings.is_empty() {
        return complete;
    }
    Err(Failure::new(format!("the export in {name} is broken"))
        .next("check --public-key, or export the records again"))
}

type Findings = Vec<(PathBuf, String)>;

fn check(directory: &Path, key: &FileVerifier) -> io::Result<(Option<ExportSummary>, Findings)> {
    let mut unsigned = BTreeSet::new();
    list_files(directory, &mut unsigned)?;
    let is_digest = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.contains("_CloudTrail-Digest_") && name.ends_with(".json.gz")
    };
    let digests: Vec<_> = unsigned.iter().filter(is_digest).cloned().collect();
    let (mut findings, mut summary, mut previous) = (Findings::new(), None, None);
    for path in &digests {
        unsigned.remove(path);
        unsigned.remove(&signature_path(path));
        let (digest, signature) = match read_digest(directory, path, key) {
            Ok(read) => read,
            Err(problem) => {
                findings.push((path.clone(), problem));
                continue;
            }
        };
        if previous.replace(signature) != digest.previous_digest_signature {
            findings.push((path.clone(), "the previous digest is missing or invalid".to_owned()));
        }
        for log in &digest.log_files {
            let path = directory.join(&log.s3_object);
            unsigned.remove(&path);
            match decompress(&path) {
                Ok(bytes) if sha256(&bytes) == log.hash_value => {}
                Ok(bytes) => findings.push((path, locate_change(&bytes, log.keyward))),
                Err(problem) => findings.push((path, problem)),
            }
        }
        summary = Some(digest.keyward);
    }
    let expected = summary.as_ref().map_or(1, |summary| summary.digests);
    if digests.len() < expected {
        let problem = format!("digests are missing: expected {expected}, found {}", digests.len());
        findings.push((directory.to_owned(), problem));
    }
    findings.extend(
        unsigned
            .into_iter()
            .map(|path| (path, "the file is not listed in a valid digest".to_owned())),
    );
    Ok((summary, findings))
}

fn list_files(directory: &Path, files: &mut BTreeSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            list_files(&entry.path(), files)?;
        } else {
            files.insert(entry.path());
        }
    }
    Ok(())
}

fn decompress(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| MultiGzDecoder::new(file).take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read the file: {error}"))?;
    Ok(bytes)
}

/// Returns a digest and its valid signature.
fn read_digest(
    directory: &Path,
    path: &Path,
    key: &FileVerifier,
) -> Result<(DigestFile, String), String> {
    let bytes = decompress(path)?;
    let digest: DigestFile =
        serde_json::from_slice(&bytes).map_err(|error| format!("not a digest: {error}"))?;
    let (bucket, object) = (&digest.digest_s3_bucket, &digest.digest_s3_object);
    let previous = digest.previous_digest_signature.as_deref();
    let message = signing_string(&digest.digest_end_time, bucket, object, &bytes, previous);
    let signature = key.verify(path, message.as_bytes())?;
    if directory.join(object) != path {
        return Err(format!("the digest was moved from {object}"));
    }
    Ok((digest, signature))
}

/// Follows the checksums in a changed log file, and describes the first record that does not fit.
fn locate_change(bytes: &[u8], ChainPart { node, previous, last }: ChainPart) -> String {
    let (mut offset, mut intact, mut sum) = (LOG_START.len(), previous, String::new());
    loop {
        let rest = bytes.get(offset..).unwrap_or_default();
        let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<Value>();
        let mut event = values.next().and_then(Result::ok).unwrap_or_default();
        let text = String::from_utf8_lossy(&rest[..values.byte_offset()]);
        let own = event.pointer_mut("/additionalEventData/keyward").and_then(Value::as_object_mut);
        let (stated, sequence) = own.map_or((None, None), |own| {
            (own.remove("checksum"), own.get("sequence").and_then(Value::as_u64))
        });
        // The copy of an event for the key's owner has the same sequence number as the caller's
        // event.
        let is_copy = !sum.is_empty() && sequence == Some(intact.sequence);
        let sequence = intact.sequence + u64::from(!is_copy);
        if sequence > last.sequence {
            let first = previous.sequence + 1;
            return format!(
                "the file with records {first} to {} of node {node} was changed",
                last.sequence
            );
        }
        let hash = match stated {
            Some(stated) => {
                sum = checksum(&sum, &event);
                (stated == *sum).then_some(intact.hash)
            }
            None => as_recorded(&text).and_then(|record| intact.hash.follow(record.as_bytes())),
        };
        let Some(hash) = hash else {
            return format!(
                "byte {offset}: record {sequence} of node {node} was changed or removed"
            );
        };
        (offset, intact) = (offset + values.byte_offset() + 1, ChainHead { sequence, hash });
    }
}
