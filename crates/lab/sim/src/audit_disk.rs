//! The audit trails of simulated machines: the shipped code of the trail, on a disk in memory. The
//! disk can be full or unavailable, can fail to sync, and can lose unsynced writes. All writes pass
//! through this module, so the checks know which records the operating system has received.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::testing::{DiskFaults, FaultyFiles};
use keyward_audit::{
    ChainHash, CommittedHeads, Files, Filter, MappedFile, ReadError, SegmentFile, Verification,
};
use keyward_env::Env;
use keyward_model::{NodeId, Region};
use keyward_service::Audit;
use keyward_trail::{Trail, TrailConfig};
use parking_lot::Mutex;

use crate::env::SimEnv;
use crate::rng::SimRng;

/// The directory of a trail on its disk.
const DIRECTORY: &str = "/audit";
/// Small enough for a trail to start new segments during a run.
const SEGMENT_BYTES: u64 = 1024 * 1024;
/// The record of a completed call is on disk within this time, if process and disk work. The
/// documented limit is 100 ms. In the simulation, a disk may take 25 ms for each of three
/// operations (a write, the previous sync, the sync), and tasks may be delayed by 8 ms.
const SYNCED_WITHIN: Duration = Duration::from_millis(180);
/// The pause after which a trail retries a failed write, on a clock that may be slow.
const RETRIED_WITHIN: Duration = Duration::from_millis(600);

/// The id of a request, as in audit records.
pub type RequestId = [u8; 16];

/// What an audit record says about a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// The operation.
    pub event: String,
    /// The error code, as in audit records.
    pub error: Option<String>,
}

/// The records that the operating system has received.
type Written = Mutex<BTreeMap<RequestId, AuditEntry>>;

/// The audit disk of one machine.
#[derive(Clone)]
pub struct AuditDisk {
    files: FaultyFiles,
    written: Arc<Written>,
    /// Periods in which the process was down or frozen, or the disk was broken: start and end.
    disturbed: Arc<Mutex<Vec<(Duration, Duration)>>>,
    /// The time at which the disk broke, if it is broken now.
    broken_since: Arc<Mutex<Option<Duration>>>,
    /// Periods whose records a power cut may have lost.
    lost: Arc<Mutex<Vec<(Duration, Duration)>>>,
}

impl Default for AuditDisk {
    fn default() -> Self {
        Self {
            files: FaultyFiles::new(),
            written: Arc::default(),
            disturbed: Arc::default(),
            broken_since: Arc::default(),
            lost: Arc::default(),
        }
    }
}

impl AuditDisk {
    /// Opens the trail for a node that starts.
    ///
    /// # Errors
    /// Returns the reason if the trail cannot be opened. The node must not start then.
    pub async fn open(&self, env: &SimEnv, node: NodeId, region: Region) -> Result<Audit, String> {
        let config = TrailConfig {
            segment_bytes: SEGMENT_BYTES,
            // The invariants look for a record of every call.
            budget_bytes: u64::MAX,
            ..TrailConfig::new(PathBuf::from(DIRECTORY), node, region.clone())
        };
        let files =
            RecordingFiles { files: self.files.clone(), written: Arc::clone(&self.written) };
        let trail_env = env.clone();
        let opened = env.blocking(move || Trail::open(&trail_env, Arc::new(files), config)).await;
        let (trail, _) = opened.map_err(|error| error.to_string())?;
        let mut boot = [0; 8];
        env.entropy().fill(&mut boot);
        Ok(Audit::new(Some(trail), region, boot))
    }

    /// Returns the record of a call, if the operating system has received it.
    #[must_use]
    pub fn recorded(&self, id: &RequestId) -> Option<AuditEntry> {
        self.written.lock().get(id).cloned()
    }

    /// Breaks the disk, or repairs it.
    pub fn set_faults(&self, faults: DiskFaults, now: Duration) {
        self.files.set_faults(|before| *before = faults);
        let mut broken_since = self.broken_since.lock();
        if faults != DiskFaults::default() {
            broken_since.get_or_insert(now);
        } else if let Some(since) = broken_since.take() {
            self.add_disturbance(since, now);
        }
    }

    /// Notes a period in which no sync was possible or required, and extends it until the trail has
    /// retried its last write.
    pub fn add_disturbance(&self, from: Duration, to: Duration) {
        self.disturbed.lock().push((from, to + RETRIED_WITHIN));
    }

    /// Cuts the power, and returns the disk as the restarted machine finds it. The first unsynced
    /// writes survive, and a part of the next one. In half of the cuts, so do the writes after this
    /// hole.
    #[must_use]
    pub fn power_cut(&self, now: Duration, rng: &mut SimRng) -> Self {
        // The disk works again after the restart.
        if let Some(since) = self.broken_since.lock().take() {
            self.add_disturbance(since, now);
        }
        let mut from = now.saturating_sub(SYNCED_WITHIN);
        let disturbed = self.disturbed.lock().clone();
        for (began, ended) in disturbed.into_iter().rev() {
            if ended >= from {
                from = from.min(began.saturating_sub(SYNCED_WITHIN));
            }
        }
        self.lost.lock().push((from, now));
        let (whole, part) = (rng.index(40), rng.index(2000));
        let files = self.files.crash(|number| match number.cmp(&whole) {
            std::cmp::Ordering::Less => usize::MAX,
            std::cmp::Ordering::Equal => part,
            std::cmp::Ordering::Greater if part % 2 == 1 => usize::MAX,
            std::cmp::Ordering::Greater => 0,
        });
        Self { files, ..self.clone() }
    }

    /// Returns true if a power cut may have lost the record of a call that completed at this
    /// time.
    #[must_use]
    pub fn may_have_lost(&self, completed: Duration) -> bool {
        self.lost.lock().iter().any(|(from, to)| (*from..=*to).contains(&completed))
    }

    /// Describes the power cuts, for the text of a violation.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("records may be lost in: {:?}", self.lost.lock())
    }

    /// Returns true if the machine has lost power at least once.
    #[must_use]
    pub fn lost_power(&self) -> bool {
        !self.lost.lock().is_empty()
    }

    /// Returns true if the record with this chain hash would survive a power cut.
    #[must_use]
    pub fn is_durable(&self, hash: ChainHash) -> bool {
        self.files.is_durable(hash)
    }

    /// Verifies the trail through the shipped code, after repairing the disk. Returns the first
    /// finding.
    #[must_use]
    pub fn verify(&self, committed: &CommittedHeads) -> Option<String> {
        self.files.set_faults(|faults| *faults = DiskFaults::default());
        match Verification::new(committed).run(&self.files, Path::new(DIRECTORY)) {
            Ok(result) => result.findings.first().map(ToString::to_string),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Reads the whole trail through the shipped reader, after repairing the disk. Calls `line` for
    /// every record, and returns all damage.
    pub fn read(&self, mut line: impl FnMut(&str)) -> Vec<ReadError> {
        self.files.set_faults(|faults| *faults = DiskFaults::default());
        let files = Arc::new(self.files.clone());
        let reader = match keyward_audit::read(files, Path::new(DIRECTORY), Filter::default()) {
            Ok(reader) => reader,
            Err(error) => return vec![error],
        };
        let mut damage = Vec::new();
        for entry in reader {
            match entry {
                Ok(entry) => line(&entry.line),
                Err(error) => damage.push(error),
            }
        }
        damage
    }
}

/// Returns the JSON string that follows `prefix` in a record, and the rest of the record. Returns
/// `None` if the record does not contain `prefix`.
fn string_after<'a>(line: &'a str, prefix: &str) -> Option<(&'a str, &'a str)> {
    let start = line.find(prefix)? + prefix.len();
    line[start..].split_once('"')
}

/// Parses a record: the id of the request, and what the record says about the call. The JSON
/// members must come in the order in which the trail writes them.
#[must_use]
pub fn parse(line: &str) -> Option<(RequestId, AuditEntry)> {
    let (event, rest) = string_after(line, "\"eventName\":\"")?;
    let (outcome, rest) = rest.split_at(rest.find("\"requestParameters\":")?);
    let error = string_after(outcome, "\"errorCode\":\"").map(|(error, _)| error.to_owned());
    let (text, _) = string_after(rest, "\"requestID\":\"")?;
    let mut id = [0; 16];
    let mut digits = text.bytes().filter(|byte| *byte != b'-');
    for byte in &mut id {
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let (high, low) = (digit(digits.next()?)?, digit(digits.next()?)?);
        *byte = u8::try_from(high << 4 | low).ok()?;
    }
    Some((id, AuditEntry { event: event.to_owned(), error }))
}

/// Files that note every record that the trail writes into its ring file.
struct RecordingFiles {
    files: FaultyFiles,
    written: Arc<Written>,
}

impl Files for RecordingFiles {
    fn create_dir(&self, directory: &Path) -> io::Result<()> {
        self.files.create_dir(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.files.list(directory)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn SegmentFile>> {
        self.files.create(path)
    }

    fn open(&self, path: &Path, write: bool) -> io::Result<Arc<dyn SegmentFile>> {
        self.files.open(path, write)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn map(&self, path: &Path, bytes: usize) -> io::Result<Arc<dyn MappedFile>> {
        let memory = self.files.map(path, bytes)?;
        let (written, partial_line) = (Arc::clone(&self.written), Mutex::default());
        Ok(Arc::new(RecordingRing { memory, written, partial_line }))
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.files.sync_dir(directory)
    }
}

/// The ring file: the memory-mapped file that receives every record first. Records arrive one by
/// one. A record that wraps around the end of the file arrives in two pieces.
struct RecordingRing {
    memory: Arc<dyn MappedFile>,
    written: Arc<Written>,
    partial_line: Mutex<Vec<u8>>,
}

impl MappedFile for RecordingRing {
    fn write(&self, at: usize, bytes: &[u8]) {
        self.memory.write(at, bytes);
        let mut partial_line = self.partial_line.lock();
        partial_line.extend_from_slice(bytes);
        if partial_line.ends_with(b"\n") {
            // A record that is not valid UTF-8 is ignored here, and the checks report it as
            // missing.
            let text = std::str::from_utf8(&partial_line).unwrap_or_default();
            self.written.lock().extend(text.lines().filter_map(parse));
            partial_line.clear();
        }
    }

    fn read(&self, at: usize, bytes: &mut [u8]) {
        self.memory.read(at, bytes);
    }

    fn prepare(&self, range: Range<usize>) {
        self.memory.prepare(range);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_parsed() {
        let line = r#"{"a":1,"eventName":"Decrypt","errorCode":"AccessDenied","requestParameters":{"b":2},"requestID":"01020304-0506-0708-090a-0b0c0d0e0f10","x":0}"#;
        let (id, recorded) = parse(line).expect("a record");
        assert_eq!(id, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16]);
        assert_eq!(recorded.event, "Decrypt");
        assert_eq!(recorded.error.as_deref(), Some("AccessDenied"));
        assert!(parse("{}").is_none());
    }
}
