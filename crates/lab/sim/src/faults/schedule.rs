//! The faults of a run, and the faults to leave out of it. `shrink.rs` leaves out faults until only
//! those remain that a failure needs.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use parking_lot::Mutex;

/// A fault, or a group of faults, that can be left out of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Failures of the disks of audit trails.
    Audit,
    /// Wall clocks that are set wrong.
    Clocks,
    /// Disks that are full or fail to sync.
    Disks,
    /// Leadership transfers that fail at the worst moment.
    Transfers,
    /// Stale, foreign and corrupt disks, and replaced nodes.
    StaleDisks,
    /// Links of one node that break permanently.
    Links,
    /// Membership changes, and faults at their worst moment.
    Members,
    /// Root devices that fail, and changes of roots.
    Roots,
    /// Nodes that receive a stop signal.
    Stops,
    /// Streams of calls that clients abort and close.
    Streams,
    /// Network conditions: messages that are lost, duplicated and delayed.
    Network,
    /// One fault, identified by its sequence number.
    Numbered(u32),
}

/// The names of the groups.
const NAMED: [(&str, FaultKind); 11] = [
    ("audit", FaultKind::Audit),
    ("clocks", FaultKind::Clocks),
    ("disks", FaultKind::Disks),
    ("transfers", FaultKind::Transfers),
    ("stale-disks", FaultKind::StaleDisks),
    ("links", FaultKind::Links),
    ("members", FaultKind::Members),
    ("roots", FaultKind::Roots),
    ("stops", FaultKind::Stops),
    ("streams", FaultKind::Streams),
    ("network", FaultKind::Network),
];

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMED.iter().find(|(_, kind)| kind == self) {
            Some((name, _)) => f.write_str(name),
            None => match self {
                Self::Numbered(number) => number.fmt(f),
                _ => Ok(()),
            },
        }
    }
}

/// A set of faults, written as `clocks,network,3,7`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExcludedFaults(pub BTreeSet<FaultKind>);

impl FromStr for ExcludedFaults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let one = |part: &str| match NAMED.iter().find(|(name, _)| *name == part) {
            Some((_, kind)) => Ok(*kind),
            None => part.parse().map(FaultKind::Numbered).map_err(|_| {
                let names = NAMED.map(|(name, _)| name).join(", ");
                format!("unknown fault '{part}': expected {names}, or the number of a fault")
            }),
        };
        text.split(',').map(one).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for ExcludedFaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, kind) in self.0.iter().enumerate() {
            write!(f, "{}{kind}", if position > 0 { "," } else { "" })?;
        }
        Ok(())
    }
}

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// When it was injected, in the world's time.
    pub at: Duration,
    /// Its kind, by which [`ExcludedFaults`] can leave it out.
    pub kind: FaultKind,
    /// What happened.
    pub what: String,
}

/// The faults of a run.
#[derive(Debug, Default)]
pub struct FaultSchedule {
    excluded: ExcludedFaults,
    injected: Mutex<Vec<Fault>>,
}

impl FaultSchedule {
    /// Creates a schedule that leaves out these faults.
    #[must_use]
    pub fn without(excluded: ExcludedFaults) -> Self {
        Self { excluded, injected: Mutex::default() }
    }

    /// Returns true if faults of this kind are left out.
    #[must_use]
    pub fn excludes(&self, kind: FaultKind) -> bool {
        self.excluded.0.contains(&kind)
    }

    /// Records a fault that is injected now.
    pub fn record(&self, fault: Fault) {
        self.injected.lock().push(fault);
    }

    /// Returns all recorded faults, and clears them.
    #[must_use]
    pub fn take(&self) -> Vec<Fault> {
        std::mem::take(&mut self.injected.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_of_faults_is_parsed_as_it_is_written() {
        let text =
            "audit,clocks,disks,transfers,stale-disks,links,members,roots,stops,streams,network,17";
        let excluded: ExcludedFaults = text.parse().unwrap();
        assert_eq!(excluded.to_string(), text);
        let wrong = "clocks,moon".parse::<ExcludedFaults>().unwrap_err();
        assert!(wrong.contains("'moon'") && wrong.contains("network"), "{wrong}");
        assert!("".parse::<ExcludedFaults>().is_err() && "-1".parse::<ExcludedFaults>().is_err());
    }
}
