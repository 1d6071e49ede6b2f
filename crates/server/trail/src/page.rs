//! Queries in pages, each of which takes bounded memory and time.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use keyward_audit::cloudtrail::account::event_for;
use keyward_audit::read::{Bookmark, segments};
use keyward_audit::{Filter, Order, ReadError, TrailEntry, TrailReader};
use serde::{Deserialize, Serialize};

use crate::index::may_match;
use crate::trail::TrailInner;

/// A page ends once it has this many bytes. With the largest record, it fits into the 4 MiB that
/// gRPC clients accept.
const PAGE_BYTES: usize = 1_900_000;
/// The most reports of damage in a page.
const DAMAGE_MAX: usize = 20;

/// How many readers can continue a search without reading its segment again.
const BOOKMARKS_MAX: usize = 8;

/// Where the last pages have ended, each with the first record of its segment.
#[derive(Default)]
pub(crate) struct Bookmarks(parking_lot::Mutex<VecDeque<(u64, Bookmark)>>);

impl Bookmarks {
    /// Only an exact one counts, so that each new search checks the whole segment.
    fn find(&self, segment: u64, sequence: u64) -> Option<Bookmark> {
        let all = self.0.lock();
        all.iter().find(|(first, it)| (*first, it.sequence) == (segment, sequence)).map(|it| it.1)
    }

    fn add(&self, segment: u64, bookmark: Option<Bookmark>) {
        let mut all = self.0.lock();
        bookmark.into_iter().for_each(|it| all.push_front((segment, it)));
        all.truncate(BOOKMARKS_MAX);
    }
}

/// A page of a query.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecordPage {
    /// The matching records.
    pub records: Vec<TrailEntry>,
    /// Why records may be missing.
    pub damage: Vec<String>,
    /// The [`Filter::sequences`] of the next page. `None` in the last page.
    pub remaining: Option<Range<u64>>,
}

/// Returns a page of the first matching records whose sequence numbers are in `left`.
pub(crate) fn read_page(
    trail: &TrailInner,
    filter: &Filter,
    mut left: Range<u64>,
    goes_on: &dyn Fn() -> bool,
) -> Result<RecordPage, ReadError> {
    let dir = &trail.config.dir;
    let mut segments = segments(&*trail.files, dir)?;
    let (mut page, mut bytes) = (RecordPage::default(), 0);
    let kept_from = trail.kept_from();
    if kept_from > 0 && segments.first().is_none_or(|(oldest, _)| *oldest > kept_from) {
        page.damage.push(format!("the segment with record {kept_from} is missing"));
    }
    segments.retain(|(first, next)| *first < left.end && next.is_none_or(|next| next > left.start));
    if filter.order == Order::NewestFirst {
        segments.reverse();
    }
    let skip = |left: &mut Range<u64>, read: Range<u64>| match filter.order {
        Order::OldestFirst => left.start = read.end,
        Order::NewestFirst => left.end = read.start,
    };
    for (first, next) in segments {
        if next.is_none_or(|next| may_match(trail, filter, first, next)) {
            let part = Filter { sequences: Some(left.clone()), limit: None, ..filter.clone() };
            let mut reader =
                TrailReader::new(Arc::clone(&trail.files), dir, vec![(first, next)], part)
                    .starting_at(trail.bookmarks.find(first, left.start));
            while let Some(item) = reader.next() {
                match item {
                    Ok(mut entry) => {
                        skip(&mut left, entry.sequence..entry.sequence + 1);
                        if let Some(account) = filter.account {
                            let Some(event) = event_for(account, &entry.line, filter) else {
                                continue;
                            };
                            entry.line = event;
                        }
                        bytes += entry.line.len();
                        page.records.push(entry);
                    }
                    Err(_) if page.damage.len() >= DAMAGE_MAX => {}
                    Err(error) => page.damage.push(error.to_string()),
                }
                if bytes >= PAGE_BYTES || Some(page.records.len()) == filter.limit {
                    trail.bookmarks.add(first, reader.bookmark());
                    return Ok(RecordPage {
                        remaining: (!left.is_empty()).then_some(left),
                        ..page
                    });
                }
            }
            trail.bookmarks.add(first, reader.bookmark());
        }
        skip(&mut left, first..next.unwrap_or(u64::MAX));
        if !left.is_empty() && !goes_on() {
            return Ok(RecordPage { remaining: Some(left), ..page });
        }
    }
    Ok(page)
}
