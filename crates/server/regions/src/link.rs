//! The links of a Region, as its leader knows them. They are in memory, and each new leader learns
//! them again.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::Region;
use keyward_state::{Cursor, HistoryId, PeerRegion, State};
use parking_lot::Mutex;

use crate::confirmations::{Confirmation, Confirmations};
use crate::messages::{FeedPage, MissingObjects, PullRequest};

/// The most unshipped changes that are counted. A change is unshipped until the other Region has
/// applied it.
const UNSHIPPED_MAX: usize = 100_000;

/// How long another history of a Region must keep pulling until it is reported, and how long it
/// must pause to count as gone. After a restore, this Region needs a moment to follow the new one.
const OTHER_HISTORY_TIME: Duration = Duration::from_secs(10);

/// Returns whether `history` is the one of `peer` whose feed this Region reads, as far as the link
/// can tell. Only that history's confirmations count.
pub(crate) fn is_followed(peer: &PeerRegion, history: HistoryId) -> bool {
    peer.is_unread() || peer.cursor.history == history || on(Bug::CopyConfirmsMaterial)
}

/// One link, as this node knows it.
#[derive(Clone, Debug, Default)]
pub struct Link {
    /// When the other Region last responded to a pull, on this node's boot clock.
    pub last_contact: Option<Duration>,
    /// Why the last pull failed, if it did.
    pub failing: Option<String>,
    /// Index of the last change in the other Region's feed, according to its last response.
    pub head: u64,
    /// Region time of the other Region in its last response, in milliseconds.
    pub now_ms: i64,
    /// When the other Region last pulled from this one, on this node's boot clock.
    pub last_pull: Option<Duration>,
    /// Up to where the other Region has applied and fenced this Region's feed.
    applied: Cursor,
    /// Whether the other Region cannot use all of that yet, because it waits for a backup.
    pub awaits_backup: bool,
    /// The keys whose objects the other Region has not all stored, although it has applied their changes.
    pub missing_objects: MissingObjects,
    /// The history of the other Region that has reported `applied`.
    applied_by: HistoryId,
    /// When a history of the other Region that this one does not follow pulled first and last.
    other_history: Option<(Duration, Duration)>,
    /// The confirmations of `applied_by`, for the history that `applied` names.
    confirmations: Confirmations,
    /// Where the other Region's feed ended when this Region last read all of it.
    read_to_end: Cursor,
    /// Whether this Region has read the other Region's feed to its end.
    pub caught_up: bool,
    /// Whether this Region began a new history because the other Region had received changes that
    /// this Region has lost.
    pub began_history: bool,
    /// When the other Region last replaced its authority, on this node's boot clock.
    pub authority_replaced: Option<Duration>,
    /// Number of requests that this node has forwarded, and that wait for their responses.
    pub(crate) forwarded: usize,
    /// Index of the endpoint that this node forwards requests to. `None` until an endpoint fails.
    pub(crate) forward_endpoint: Option<usize>,
}

impl Link {
    pub(crate) fn note_pull(&mut self, request: &PullRequest, is_followed: bool, now: Duration) {
        if is_followed {
            if (self.applied.history, self.applied_by) != (request.applied.history, request.history)
            {
                self.confirmations = Confirmations::default();
            }
            (self.applied, self.applied_by) = (request.applied, request.history);
            let is_copy = request.history != self.read_to_end.history;
            let head = if is_copy && on(Bug::CopyConfirmsMaterial) { 0 } else { request.own_head };
            let new = Confirmation { applied: request.applied.index, head };
            self.confirmations.note(new, self.read_of_confirming_history());
            self.awaits_backup = request.awaits_backup;
            self.missing_objects.clone_from(&request.missing_objects);
            self.last_pull = Some(now);
            return;
        }
        let unbroken = self.other_history.filter(|(_, last)| now < *last + OTHER_HISTORY_TIME);
        self.other_history = Some((unbroken.map_or(now, |(first, _)| first), now));
    }

    /// Notes a page of the other Region's feed, after which this Region is at `cursor`.
    pub(crate) fn note_page(&mut self, page: &FeedPage, cursor: Cursor) {
        // Passing an earlier head is not enough: a row moves to the end whenever it changes.
        if page.head == 0 || cursor.history == page.history && cursor.index >= page.head {
            (self.read_to_end, self.caught_up) = (cursor, true);
        }
    }

    fn read_of_confirming_history(&self) -> u64 {
        if self.read_to_end.history == self.applied_by { self.read_to_end.index } else { 0 }
    }

    /// Returns whether a history of the other Region that this one does not follow keeps pulling.
    #[must_use]
    pub fn has_other_history(&self, now: Duration) -> bool {
        self.other_history.is_some_and(|(first, last)| {
            first + OTHER_HISTORY_TIME <= last && now < last + OTHER_HISTORY_TIME
        })
    }
}

/// All links of this node's Region.
#[derive(Debug, Default)]
pub struct Links {
    links: Mutex<BTreeMap<Region, Link>>,
}

/// The status of a link, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The other Region.
    pub region: Region,
    /// Milliseconds since the other Region last responded. `None` if it has not responded to this
    /// leader.
    pub last_contact_ms: Option<u64>,
    /// Milliseconds since the other Region last pulled from this one.
    pub last_pull_ms: Option<u64>,
    /// Why the other Region does not respond.
    pub failing: Option<String>,
    /// Number of changes in the other Region that this one has not applied.
    pub behind: u64,
    /// Age of the last applied change of the other Region, in milliseconds. `None` if there is
    /// nothing to apply.
    pub behind_ms: Option<u64>,
    /// Number of changes here that the other Region has not applied, as far as this node knows.
    /// They would be lost with this Region. At most 100,000 are counted. A key whose objects are
    /// missing there counts as one.
    pub unshipped: u64,
    /// Age of the oldest unshipped change, in milliseconds.
    pub unshipped_ms: Option<u64>,
}

impl LinkStatus {
    /// Returns the replication lag of the link: the age of the oldest change that one of the two
    /// Regions lacks, or the time since the other Region last responded if that is longer. `None`
    /// if the other Region has not responded yet.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let last_contact = self.last_contact_ms?;
        let late =
            [self.behind_ms, self.unshipped_ms].into_iter().flatten().fold(last_contact, u64::max);
        Some(Duration::from_millis(late))
    }
}

impl Links {
    /// Returns a link.
    #[must_use]
    pub fn get(&self, region: &Region) -> Link {
        self.links.lock().get(region).cloned().unwrap_or_default()
    }

    /// Updates a link.
    pub fn update(&self, region: &Region, change: impl FnOnce(&mut Link)) {
        change(self.links.lock().entry(region.clone()).or_default());
    }

    /// Returns whether this Region has caught up with at least one other Region: it has read that
    /// Region's feed to its end.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.links.lock().values().any(|link| link.caught_up)
    }

    /// Returns whether `region` has applied and fenced the change with that index in this Region's
    /// feed, and `state` has all that `region` knew when it confirmed that.
    #[must_use]
    pub fn has_confirmed(&self, region: &Region, state: &State, index: u64) -> bool {
        let links = self.links.lock();
        links.get(region).zip(state.peer_region(region)).is_some_and(|(link, peer)| {
            let read = link.read_of_confirming_history();
            is_followed(peer, link.applied_by)
                && link.applied.history == state.history_id()
                && peer.cursor.index >= read
                && link.confirmations.settled(read) >= index
        })
    }

    /// Returns up to where the history of `region` that this Region follows has applied and fenced
    /// this Region's feed.
    #[must_use]
    pub fn applied(&self, region: &Region, state: &State) -> Cursor {
        let links = self.links.lock();
        let link = links.get(region).zip(state.peer_region(region));
        let followed = link.filter(|(link, peer)| is_followed(peer, link.applied_by));
        followed.map(|(link, _)| link.applied).unwrap_or_default()
    }

    /// Returns the status of every link in `state`. `now` is this node's boot clock, and
    /// `region_now_ms` is Region time.
    #[must_use]
    pub fn status(&self, state: &State, now: Duration, region_now_ms: i64) -> Vec<LinkStatus> {
        let since = |at: Option<Duration>| {
            at.map(|at| u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(u64::MAX))
        };
        let age = |ms: i64| u64::try_from(ms.max(0)).unwrap_or(0);
        let status = |peer: &std::sync::Arc<keyward_state::PeerRegion>| {
            let link = self.get(&peer.region);
            let applied = self.applied(&peer.region, state);
            let applied = if applied.history == state.history_id() { applied.index } else { 0 };
            let other_history = link.has_other_history(now).then(|| {
                "a restored or recovered copy of it pulls changes, and is not the one at its \
                 endpoints. Stop one of the two. To keep the copy, add its peer bundle here"
                    .to_owned()
            });
            let mut unshipped = state.feed_after(applied).take(UNSHIPPED_MAX).peekable();
            let oldest = unshipped.peek().map(|row| row.last_change().1);
            let incomplete = link.missing_objects.listed().filter_map(|it| state.multi_region(&it));
            let incomplete = Vec::from_iter(
                incomplete.filter(|row| row.feed_index <= applied).map(|row| row.changed_at),
            );
            let oldest = incomplete.iter().copied().chain(oldest).min();
            let missing = || state.missing_objects(&peer.region, None);
            let behind = link
                .head
                .saturating_sub(peer.cursor.index)
                .saturating_add(missing().count() as u64);
            let no_room = missing().find(|it| it.lacks_room).map(|it| {
                format!("objects of {} exceed their account's budget here: see `keyward quota budget set`", it.key)
            });
            LinkStatus {
                region: peer.region.clone(),
                last_contact_ms: since(link.last_contact),
                last_pull_ms: since(link.last_pull),
                failing: other_history
                    .into_iter()
                    .chain(no_room)
                    .chain(link.failing)
                    .reduce(|a, b| a + "; " + &b),
                behind,
                // The other Region can send any time, so the subtraction must not overflow.
                behind_ms: (behind > 0)
                    .then(|| age(link.now_ms.saturating_sub(peer.cursor.made.0))),
                unshipped: (unshipped.count() + incomplete.len()) as u64,
                unshipped_ms: oldest.map(|made| age(region_now_ms - made.0)),
            }
        };
        state.peer_regions().map(status).collect()
    }
}
