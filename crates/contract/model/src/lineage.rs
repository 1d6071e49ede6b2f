//! The position of a state in the history of its Region. Nodes and backup jobs order states by it.

use serde::{Deserialize, Serialize};

use crate::schema::Requires;

/// Identifies a history of a Region. A new history begins when the Region is recovered or restored,
/// because the Region may then have lost changes that other Regions have.
pub type HistoryId = [u8; 16];

/// A place in the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The number of changes so far.
    #[serde(with = "Requires::<11>")]
    pub number: u64,
    /// Follows from the random ids of these changes. A Region that has started from old disks uses a
    /// number again, but with another mark.
    pub mark: u64,
}

/// The position of a state in the history of its Region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The history to which the state belongs.
    pub history: HistoryId,
    /// The position of the state's last change in the journal.
    pub position: JournalPosition,
    /// Identifies the stretch that contains that change. A stretch is a run of consecutive changes
    /// made by one leader process in one term. Absent before Region version 18.
    pub stretch: Option<u64>,
}

impl Place {
    /// Returns the text by which an audit record names the place. `None` before Region version 18.
    #[must_use]
    pub fn label(&self) -> Option<String> {
        let (history, number) = (hex::encode(self.history), self.position.number);
        Some(format!("{history}/{:x}/{number}", self.stretch?))
    }

    /// Reads a [`Self::label`], which has no mark.
    #[must_use]
    pub fn from_label(label: &str) -> Option<Self> {
        let (history, rest) = label.split_once('/')?;
        let (stretch, number) = rest.split_once('/')?;
        Some(Self {
            history: hex::decode(history).ok()?.try_into().ok()?,
            position: JournalPosition { number: number.parse().ok()?, mark: 0 },
            stretch: Some(u64::from_str_radix(stretch, 16).ok()?),
        })
    }
}

/// Orders states without a clock. A state never sorts before one that it descends from or has
/// merged. If two histories branched from the same state and have the same rank, the one with more
/// changes sorts last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    /// The rank of the state's history. It is higher than the ranks of the histories that this one
    /// was restored from or found in a backup store.
    pub rank: u64,
    /// The number of the state's last change.
    pub number: u64,
    /// The history to which the state belongs.
    pub history: HistoryId,
    /// The stretch that contains the state's last change: the run of consecutive changes that one
    /// leader process made in one term.
    pub stretch: u64,
}

/// Sorts states or histories, oldest first. `of` returns the precedence and the time of each. The time only
/// gives a place to what has no precedence.
pub fn sort_by_precedence<T, Time: Copy + Ord>(
    all: &mut [T],
    of: impl Fn(&T) -> (Option<Precedence>, Time),
) {
    let keys: Vec<_> = all.iter().map(&of).collect();
    all.sort_by_cached_key(|one| {
        let (own, time) = of(one);
        let of_earlier = || keys.iter().filter(|it| it.1 < time).filter_map(|it| it.0).max();
        (own.or_else(of_earlier), own.is_none(), time)
    });
}
