//! What a report does not cover. Reports of usage and of the audit trail share this type.

use keyward_model::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// Why a report does not cover something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GapKind {
    /// Retention has removed the data.
    Retention,
    /// The node is no longer a member.
    FormerMember,
    /// The node did not respond, or its files are damaged.
    Unavailable,
    /// The node stopped with data that was only in its memory.
    Crash,
    /// Calls were only counted.
    Summarized,
    /// The hash chain does not protect some records.
    Unprotected,
    /// The options of the command left out the node.
    NotSelected,
    /// The period had not ended.
    Future,
    /// An earlier version did not note what is missing. Also any kind of a later version.
    #[serde(other)]
    Unknown,
}

/// Something that a report does not cover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Gap {
    /// The cause.
    pub kind: GapKind,
    /// The node. `None` for the whole Region.
    pub node: Option<NodeId>,
    /// The start, as [`time_text`] writes it. `None` if it is unknown.
    pub since: Option<String>,
    /// The end, in the same format as `since`. `None` if it is unknown.
    pub until: Option<String>,
    /// A human-readable description.
    pub message: String,
}

impl Gap {
    /// Creates a gap of an unknown period.
    #[must_use]
    pub fn new(kind: GapKind, node: impl Into<Option<NodeId>>, message: impl Into<String>) -> Self {
        Self { kind, node: node.into(), since: None, until: None, message: message.into() }
    }

    /// Sets the period.
    #[must_use]
    pub fn during(self, since: Option<Timestamp>, until: Option<Timestamp>) -> Self {
        Self { since: since.map(time_text), until: until.map(time_text), ..self }
    }

    /// Returns whether the gap can concern the time from `since`, and before `until`.
    #[must_use]
    pub fn overlaps(&self, since: Option<Timestamp>, until: Option<Timestamp>) -> bool {
        since.zip(self.until.as_ref()).is_none_or(|(since, end)| time_text(since) < *end)
            && until.zip(self.since.as_ref()).is_none_or(|(until, start)| *start < time_text(until))
    }
}

/// Returns a time in RFC 3339, with milliseconds. The order of these texts is the order of the times.
#[must_use]
pub fn time_text(time: Timestamp) -> String {
    // RFC 3339 can express times up to the year 9999.
    let at = time::OffsetDateTime::UNIX_EPOCH
        + time::Duration::milliseconds(time.0.clamp(0, 253_402_300_799_999));
    format!(
        "{}T{:02}:{:02}:{:02}.{:03}Z",
        at.date(),
        at.hour(),
        at.minute(),
        at.second(),
        at.millisecond()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_concerns_only_its_period() {
        assert_eq!(time_text(Timestamp(1_618_253_910_023)), "2021-04-12T18:58:30.023Z");
        let (at, gap) = (|ms| Some(Timestamp(ms)), Gap::new(GapKind::Crash, 1, ""));
        assert!(gap.overlaps(at(1), at(2)));
        let gap = gap.during(at(10), at(20));
        assert!(
            gap.overlaps(None, None) && gap.overlaps(at(19), None) && gap.overlaps(None, at(11))
        );
        assert!(!gap.overlaps(at(20), None) && !gap.overlaps(None, at(10)));
    }
}
