//! Configuration of an audit trail.

use std::path::PathBuf;

use keyward_model::{NodeId, Region};
use serde::{Deserialize, Serialize};

/// Default size of a segment in bytes: small enough to copy easily, and large enough that the trail
/// seldom needs a new segment.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;
/// Minimum size of a segment in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 4096;
/// Default of [`TrailConfig::budget_bytes`]: about 10,000 records at once, and then 10 a second.
pub const BUDGET_BYTES_DEFAULT: u64 = 16 * 1024 * 1024;

/// Configuration of an audit trail.
#[derive(Clone, Debug)]
pub struct TrailConfig {
    /// The directory for the segments. No other trail may use it.
    pub dir: PathBuf,
    /// The node that the trail belongs to. Every record contains it.
    pub node: NodeId,
    /// The node's Region. The trail's own records contain it.
    pub region: Region,
    /// Size of a segment in bytes, which is allocated when the segment is created. Only a segment
    /// whose first record is larger than that exceeds it. The minimum is [`SEGMENT_BYTES_MIN`]:
    /// smaller values are treated as this minimum.
    pub segment_bytes: u64,
    /// When records are synced.
    pub sync: SyncMode,
    /// How long segments are kept.
    pub retention: Retention,
    /// Whether closed segments are compressed with gzip.
    pub compress: bool,
    /// The size in bytes of an account's budgets ([`crate::Trail::append_within_budget`]). Each
    /// second refills a thousandth.
    pub budget_bytes: u64,
}

impl TrailConfig {
    /// Returns the default configuration of a trail in `dir`: segments of 64 MiB, synced within 100
    /// ms, never removed.
    #[must_use]
    pub fn new(dir: PathBuf, node: NodeId, region: Region) -> Self {
        Self {
            dir,
            node,
            region,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            sync: SyncMode::default(),
            retention: Retention::default(),
            compress: false,
            budget_bytes: BUDGET_BYTES_DEFAULT,
        }
    }
}

/// When records are synced to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncMode {
    /// Within 100 ms. A call completes once the operating system has its record. The record
    /// survives the death of the process, but a power failure can lose the last 100 ms.
    #[default]
    Soon,
    /// Each record is synced before its call completes.
    Always,
}

/// How long segments are kept. The trail removes whole segments, the oldest first, and never the
/// current one. It records each removal, and waits until the node has committed it
/// ([`crate::Trail::allow_removal`]). By default it removes none. The node decides by age
/// ([`crate::Trail::release_before`]), because the times in records can be wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Retention {
    /// Maximum size in bytes of all segments together.
    pub bytes: Option<u64>,
}
