//! CloudTrail's log files and digest files (CloudTrail user guide, "CloudTrail digest file
//! structure"). Data for which CloudTrail has no field is in the members named `keyward`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;
use keyward_audit::{ChainHead, cloudtrail_events};
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, NodeId, Region, Timestamp};
use keyward_terminal::output::Format;
use keyward_terminal::{Failure, Fields, fields};
use keyward_usage::{Gap, GapKind};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::format_time;
use super::signing::{FileSigner, sha256, write_new};

pub const LOG_START: &str = "{\"Records\":[";
pub const LOG_END: &str = "]}";
/// A log file ends once it has this many bytes, before compression.
const LOG_BYTES: usize = 16 * 1024 * 1024;
const HOUR_SECONDS: i64 = 3600;

/// A digest's entry for a log file, which has consecutive records of one node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogFile {
    s3_bucket: String,
    pub s3_object: String,
    pub hash_value: String,
    hash_algorithm: String,
    oldest_event_time: String,
    newest_event_time: String,
    pub keyward: ChainPart,
}

/// A part of a node's chain.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ChainPart {
    pub node: NodeId,
    /// The record before the first one.
    pub previous: ChainHead,
    pub last: ChainHead,
}

/// What an export contains. Each digest repeats it, so that the removal of digests is detected.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ExportSummary {
    pub region: String,
    pub nodes: BTreeSet<NodeId>,
    pub since: Option<String>,
    pub until: Option<String>,
    pub exported: String,
    pub records: u64,
    pub not_chained: u64,
    pub digests: usize,
    #[serde(default = "unstated")]
    pub not_covered: Vec<Gap>,
}

fn unstated() -> Vec<Gap> {
    let message = "the version that wrote this export did not state what it lacks";
    vec![Gap::new(GapKind::Unknown, None, message)]
}

impl ExportSummary {
    /// A table has only the number of gaps, because warnings describe them.
    pub fn fields(&self, format: Format) -> Fields {
        let gaps = match format {
            Format::Json => json!(self.not_covered),
            Format::Table => json!(self.not_covered.len()),
        };
        fields![
            Region = self.region,
            Nodes = self.nodes,
            Since = self.since,
            Until = self.until,
            Exported = self.exported,
            Records = self.records,
            NotChained = self.not_chained,
            Digests = self.digests,
            Complete = self.not_covered.is_empty(),
            NotCovered = gaps
        ]
    }
}

/// Returns the text that the signature of a digest covers. `previous` is the signature of the
/// previous digest.
pub fn signing_string(
    end: &str,
    bucket: &str,
    object: &str,
    digest: &[u8],
    previous: Option<&str>,
) -> String {
    format!("{end}\n{bucket}/{object}\n{}\n{}", sha256(digest), previous.unwrap_or("null"))
}

/// Returns the checksum of an event that has none yet, and of all events before it in its file. It
/// is not signed, and only tells where a file with a wrong hash was changed.
pub fn checksum(previous: &str, event: &Value) -> String {
    sha256(format!("{previous}{event}").as_bytes())[..16].to_owned()
}

/// Returns the record for an event of an export by version 0.1.0. The chain hash covers the result.
pub fn as_recorded(record: &str) -> Option<String> {
    // A caller's text cannot contain this pattern, because its quotes are escaped.
    let (start, rest) = record.split_once("Z\",\"keywardMilliseconds\":\"")?;
    let (milliseconds, end) = rest.split_once('"')?;
    Some(format!("{start}.{milliseconds}Z\"{end}"))
}

/// A log file that is not written yet. Its times are in seconds.
struct OpenLog {
    text: String,
    /// The checksum of the last event.
    checksum: String,
    part: ChainPart,
    oldest: i64,
    newest: i64,
}

/// Writes log files, and then one digest for each hour that has records.
pub struct ExportWriter {
    directory: PathBuf,
    account: AccountId,
    region: Region,
    bucket: String,
    open: Option<OpenLog>,
    hours: BTreeMap<i64, Vec<LogFile>>,
}

impl ExportWriter {
    pub fn new(directory: PathBuf, account: AccountId, region: Region, bucket: String) -> Self {
        Self { directory, account, region, bucket, open: None, hours: BTreeMap::new() }
    }

    /// Adds the one record that `part` describes. Returns the number of its events.
    pub fn add(&mut self, part: ChainPart, time: Timestamp, line: &str) -> Result<u64, Failure> {
        let (second, events) = (time.0 / 1000, cloudtrail_events(line));
        let count = events.len() as u64;
        if count == 0 {
            let (sequence, node) = (part.last.sequence, part.node);
            return Err(Failure::new(format!("record {sequence} of node {node} is malformed")));
        }
        let continues = self.open.as_ref().is_some_and(|log| {
            (log.part.node, log.part.last) == (part.node, part.previous)
                && log.oldest / HOUR_SECONDS == second / HOUR_SECONDS
                && log.text.len() < LOG_BYTES
        });
        if !continues {
            self.close_log()?;
        }
        let log = self.open.get_or_insert_with(|| OpenLog {
            text: LOG_START.to_owned(),
            checksum: String::new(),
            part,
            oldest: second,
            newest: second,
        });
        for mut event in events {
            let separator = if log.checksum.is_empty() { "" } else { "," };
            log.checksum = checksum(&log.checksum, &event);
            event["additionalEventData"]["keyward"]["checksum"] = log.checksum.as_str().into();
            log.text.extend([separator, &event.to_string()]);
        }
        log.part.last = part.last;
        (log.oldest, log.newest) = (log.oldest.min(second), log.newest.max(second));
        Ok(count)
    }

    fn close_log(&mut self) -> Result<(), Failure> {
        let Some(OpenLog { mut text, part, oldest, newest, .. }) = self.open.take() else {
            return Ok(());
        };
        text.push_str(LOG_END);
        let time = format_time(newest);
        let minute = time[..16].replace(['-', ':'], "");
        let name = format!("{minute}Z_{:04X}{:012X}", part.node, part.previous.sequence + 1);
        let object = self.object("CloudTrail", &time, &name);
        self.write(&object, &text)?;
        self.hours.entry(newest / HOUR_SECONDS).or_default().push(LogFile {
            s3_bucket: self.bucket.clone(),
            s3_object: object,
            hash_value: sha256(text.as_bytes()),
            hash_algorithm: "SHA-256".to_owned(),
            oldest_event_time: format_time(oldest),
            newest_event_time: time,
            keyward: part,
        });
        Ok(())
    }

    /// Writes and signs the digests.
    pub fn finish(
        mut self,
        summary: &mut ExportSummary,
        signer: &FileSigner,
    ) -> Result<(), Failure> {
        self.close_log()?;
        if self.hours.is_empty() {
            self.hours.insert(RealEnv.wall_now_ms() / 1000 / HOUR_SECONDS, Vec::new());
        }
        summary.digests = self.hours.len();
        let mut previous = [None, None, None, None];
        for (hour, logs) in &self.hours {
            let [start, previous_object, hash, signature] = previous;
            let end = format_time((hour + 1) * HOUR_SECONDS);
            let name = format!("keyward_{}_{}", self.region, end.replace(['-', ':'], ""));
            let object = self.object("CloudTrail-Digest", &end, &name);
            let digest = json!({
                "awsAccountId": self.account.to_string(),
                "digestStartTime": start.unwrap_or_else(|| format_time(hour * HOUR_SECONDS)),
                "digestEndTime": end,
                "digestS3Bucket": self.bucket,
                "digestS3Object": object,
                "digestPublicKeyFingerprint": signer.fingerprint(),
                "digestSignatureAlgorithm": "SHA256withRSA",
                "oldestEventTime": logs.iter().map(|log| &log.oldest_event_time).min(),
                "newestEventTime": logs.iter().map(|log| &log.newest_event_time).max(),
                "previousDigestS3Bucket": hash.as_ref().map(|_| &self.bucket),
                "previousDigestS3Object": previous_object,
                "previousDigestHashValue": hash,
                "previousDigestHashAlgorithm": hash.as_ref().map(|_| "SHA-256"),
                "previousDigestSignature": signature,
                "logFiles": logs,
                "keyward": summary,
            })
            .to_string();
            self.write(&object, &digest)?;
            let message = signing_string(
                &end,
                &self.bucket,
                &object,
                digest.as_bytes(),
                signature.as_deref(),
            );
            let signature = signer.sign(&self.directory.join(&object), message.as_bytes())?;
            previous = [end, object, sha256(digest.as_bytes()), signature].map(Some);
        }
        Ok(())
    }

    fn object(&self, kind: &str, time: &str, name: &str) -> String {
        let (account, region, day) = (self.account, &self.region, time[..10].replace('-', "/"));
        format!("AWSLogs/{account}/{kind}/{region}/{day}/{account}_{kind}_{region}_{name}.json.gz")
    }

    fn write(&self, object: &str, text: &str) -> Result<(), Failure> {
        let path = self.directory.join(object);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let compressed = std::fs::create_dir_all(path.parent().unwrap_or(&self.directory))
            .and_then(|()| encoder.write_all(text.as_bytes()))
            .and_then(|()| encoder.finish())
            .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))?;
        write_new(&path, &compressed)
    }
}
