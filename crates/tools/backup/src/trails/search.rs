//! Searches the trails in a store. It reads only the objects whose times can match.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::cloudtrail::account::event_for;
use keyward_audit::stored::{MissingRecords, StoredPage};
use keyward_audit::{CompiledFilter, CopyContent, Filter, Order, TrailEntry};
use keyward_commands::audit::sources::{FoundPage, Nodes, TrailSource};
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_model::{NodeId, Timestamp};
use keyward_terminal::Failure;
use keyward_usage::{Gap, GapKind, time_text};

use super::objects::{self, Folders, Span, TrailObjects};
use crate::store::Store;

/// A page ends once it has this many bytes, or has taken this long.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_TIME: Duration = Duration::from_millis(400);
/// How many objects stay in memory for the next pages. One has up to 32 MiB.
const CACHED_MAX: usize = 8;
/// The most gaps in a page.
const MISSING_MAX: usize = 100;

/// An object, as far as no earlier one of its trail has the same records.
#[derive(Clone)]
struct Source {
    name: String,
    sequences: Range<u64>,
    /// Its earliest and its latest time, if they are known without reading it.
    times: Option<(Timestamp, Timestamp)>,
    written: Timestamp,
}

impl Source {
    fn may_match(&self, filter: &Filter) -> bool {
        self.times.is_none_or(|(since, until)| {
            filter.since.is_none_or(|it| until >= it) && filter.until.is_none_or(|it| since < it)
        })
    }
}

/// Consecutive records of a node, and the objects that have them: none in a gap, and several if the node has several
/// trails.
struct Stretch {
    sequences: Range<u64>,
    sources: Vec<Source>,
}

/// The stretches of each node, from its first record on.
type Index = BTreeMap<NodeId, Vec<Stretch>>;

fn stretches(sources: &[Source]) -> Vec<Stretch> {
    let bounds = sources.iter().flat_map(|it| [it.sequences.start, it.sequences.end]);
    let bounds = Vec::from_iter(BTreeSet::from_iter(bounds.chain([1])));
    let empty = |pair: &[u64]| Stretch { sequences: pair[0]..pair[1], sources: Vec::new() };
    let mut all = Vec::from_iter(bounds.windows(2).map(empty));
    for source in sources {
        let at = all.partition_point(|it| it.sequences.start < source.sequences.start);
        let own = all[at..].iter_mut().take_while(|it| it.sequences.end <= source.sequences.end);
        own.for_each(|it| it.sources.push(source.clone()));
    }
    all
}

/// The trails of a store, or of a directory that was fetched from one.
pub struct StoredTrails {
    store: Store,
    /// The last listing, and until when it counts.
    index: RefCell<Option<(Rc<Index>, Duration)>>,
    /// Whether a job still writes to the store, so that a listing gets outdated.
    is_live: bool,
    cache: RefCell<VecDeque<(String, Arc<CopyContent>)>>,
}

impl StoredTrails {
    pub fn new(store: Store, is_live: bool) -> Self {
        Self { store, index: RefCell::default(), is_live, cache: RefCell::default() }
    }

    async fn read(&self, name: &str) -> Result<Option<Arc<CopyContent>>, Failure> {
        let cached = self.cache.borrow().iter().find(|it| it.0 == name).map(|it| Arc::clone(&it.1));
        if cached.is_some() {
            return Ok(cached);
        }
        let content = objects::read(&self.store, name).await?.map(Arc::new);
        let mut cache = self.cache.borrow_mut();
        cache.extend(content.clone().filter(|it| it.is_intact).map(|it| (name.to_owned(), it)));
        if cache.len() > CACHED_MAX {
            cache.pop_front();
        }
        Ok(content)
    }

    async fn sources(&self, objects: &TrailObjects) -> Vec<Source> {
        let (mut sources, mut files) = (Vec::<Source>::new(), objects.files.iter().peekable());
        while let Some((&first, file)) = files.next() {
            let (mut span, next) =
                (objects.spans.get(&first).copied(), files.peek().map(|it| *it.0));
            let mut end = span.map(|it| it.sequences().end).or(next);
            if end.is_none() {
                let content = self.read(&file.name).await.ok().flatten();
                span = content.as_deref().and_then(Span::of);
                let last = content.and_then(|it| Some(it.records(first..u64::MAX).next_back()?.0));
                end = last.map(|last| last + 1);
            }
            let end = end.unwrap_or(first.saturating_add(1)).min(next.unwrap_or(u64::MAX));
            let times = span.map(|it| (it.since, it.until));
            sources.push(Source {
                name: file.name.clone(),
                sequences: first..end,
                times,
                written: file.modified,
            });
        }
        let in_files =
            sources.first().zip(sources.last()).map(|(a, b)| a.sequences.start..b.sequences.end);
        let (in_files, mut reached) = (in_files.unwrap_or_default(), 0);
        for (span, piece) in &objects.pieces {
            if in_files.contains(&span.first) {
                reached = reached.max(in_files.end);
            }
            let sequences = span.first.max(reached)..span.sequences().end;
            if !sequences.is_empty() {
                reached = sequences.end;
                sources.push(Source {
                    name: piece.name.clone(),
                    sequences,
                    times: Some((span.since, span.until)),
                    written: piece.modified,
                });
            }
        }
        sources
    }

    async fn index(&self) -> Result<Rc<Index>, Failure> {
        let began = RealEnv.boot_now();
        if let Some((index, _)) =
            self.index.borrow().as_ref().filter(|it| !self.is_live || began < it.1)
        {
            return Ok(Rc::clone(index));
        }
        let mut listing = objects::list(&self.store, Folders::OF_STORE).await?;
        if listing.is_empty() && !self.is_live && self.store.local_path("").is_some() {
            listing = objects::list(&self.store, Folders::FETCHED).await?;
        }
        let mut sources = BTreeMap::<NodeId, Vec<Source>>::new();
        for (trail, objects) in &listing {
            sources.entry(trail.node).or_default().extend(self.sources(objects).await);
        }
        sources.retain(|_, it| !it.is_empty());
        let index = Rc::new(sources.iter().map(|(node, it)| (*node, stretches(it))).collect());
        // Listing a large store takes at most a tenth of the time.
        let now = RealEnv.boot_now();
        *self.index.borrow_mut() = Some((Rc::clone(&index), now + 10 * (now - began)));
        Ok(index)
    }

    /// Returns a page of a node's matching records.
    pub async fn search(&self, node: NodeId, filter: &Filter) -> Result<StoredPage, Failure> {
        let page = self.search_listed(node, filter, true).await?;
        if let Some(page) = page {
            return Ok(page);
        }
        // A run has joined a piece since the listing.
        self.index.take();
        Ok(self.search_listed(node, filter, false).await?.unwrap_or_default())
    }

    /// With `may_retry`, returns `None` if a listed object has vanished.
    async fn search_listed(
        &self,
        node: NodeId,
        filter: &Filter,
        may_retry: bool,
    ) -> Result<Option<StoredPage>, Failure> {
        let (index, began) = (self.index().await?, RealEnv.boot_now());
        let all = index.get(&node).map_or(&[][..], Vec::as_slice);
        let times =
            |at: Option<usize>| all.get(at?)?.sources.iter().filter_map(|it| it.times).max();
        let last = all.last().map(|it| {
            (it.sequences.end - 1, times(all.len().checked_sub(1)).map_or(Timestamp(0), |it| it.1))
        });
        let (mut left, is_newest_first) =
            (filter.sequences.clone().unwrap_or(1..u64::MAX), filter.order == Order::NewestFirst);
        let mut places = all.partition_point(|it| it.sequences.end <= left.start)
            ..all.partition_point(|it| it.sequences.start < left.end);
        let mut page = Page {
            found: StoredPage { last, ..StoredPage::default() },
            bytes: 0,
            filter: filter.clone(),
        };
        while let Some(at) = if is_newest_first { places.next_back() } else { places.next() } {
            let Stretch { sequences, sources } = &all[at];
            let missing = |since, until, flaw| MissingRecords {
                sequences: sequences.clone(),
                since,
                until,
                flaw,
            };
            if sources.is_empty() {
                let (since, until) =
                    (times(at.checked_sub(1)).map(|it| it.1), times(Some(at + 1)).map(|it| it.0));
                page.found.missing.push(missing(since, until, None));
            }
            let (mut contents, mut flaw) = (Vec::new(), None);
            for source in sources.iter().filter(|it| it.may_match(filter)) {
                let url = self.store.url(&source.name);
                match self.read(&source.name).await {
                    Ok(None) if may_retry => return Ok(None),
                    Ok(None) => flaw = Some(format!("{url} has vanished")),
                    Err(failure) => flaw = Some(failure.message().to_owned()),
                    Ok(Some(content)) => {
                        flaw = flaw.or((!content.is_intact).then(|| format!("{url} is damaged")));
                        contents.push(content);
                    }
                }
            }
            let mut read = sequences.start.max(left.start)..sequences.end.min(left.end);
            if !contents.is_empty() || flaw.is_some() {
                let count =
                    |it: &Arc<CopyContent>| it.records(sequences.clone()).size_hint().0 as u64;
                let is_whole =
                    contents.iter().any(|it| count(it) == sequences.end - sequences.start);
                let (is_readable, wanted);
                wanted = read.clone();
                ((read, is_readable), page) =
                    RealEnv.blocking(move || (page.add(&contents, wanted), page)).await;
                if !is_whole || !is_readable {
                    let flaw = flaw.or((!is_readable).then(|| "a line is no record".to_owned()));
                    let (since, until) = times(Some(at)).unzip();
                    // A file is younger than its records, unless the clocks differ by more than a day.
                    let until = until.or(sources.iter().map(|it| it.written.plus_days(1)).max());
                    page.found.missing.push(missing(since, until, flaw));
                }
            }
            left = if is_newest_first { left.start..read.start } else { read.end..left.end };
            let is_late =
                RealEnv.boot_now() >= began + PAGE_TIME || page.found.missing.len() >= MISSING_MAX;
            if page.is_full() || is_late && !places.is_empty() {
                page.found.remaining = Some(left).filter(|it| !it.is_empty());
                break;
            }
        }
        Ok(Some(page.found))
    }
}

/// A page that is being filled.
struct Page {
    found: StoredPage,
    bytes: usize,
    filter: Filter,
}

impl Page {
    fn is_full(&self) -> bool {
        self.bytes >= PAGE_BYTES
            || self.filter.limit.is_some_and(|it| self.found.records.len() >= it)
    }

    /// Adds matching records until the page is full. Returns the sequence numbers that it has passed, and whether all
    /// their lines were records. Two trails of a node can have the same record, or different ones with one number.
    fn add(&mut self, contents: &[Arc<CopyContent>], wanted: Range<u64>) -> (Range<u64>, bool) {
        let mut records = Vec::from_iter(contents.iter().flat_map(|it| it.records(wanted.clone())));
        if contents.len() > 1 {
            records.sort_unstable();
            records.dedup();
        }
        let is_newest_first = self.filter.order == Order::NewestFirst;
        if is_newest_first {
            records.reverse();
        }
        let (compiled, mut is_readable) = (CompiledFilter::new(self.filter.clone()), true);
        for same in records.chunk_by(|one, next| one.0 == next.0) {
            for &(sequence, line) in same {
                let selected = compiled.select(sequence, line);
                is_readable &= selected.is_ok();
                let is_shown = |line: &&str| {
                    self.filter.account.is_none_or(|it| event_for(it, line, &self.filter).is_some())
                };
                if let Some(line) = selected.ok().flatten().filter(is_shown) {
                    self.bytes += line.len();
                    self.found.records.push(TrailEntry { sequence, line: line.to_owned() });
                }
            }
            if self.is_full() {
                let at = same[0].0;
                return (
                    if is_newest_first { at..wanted.end } else { wanted.start..at + 1 },
                    is_readable,
                );
            }
        }
        (wanted, is_readable)
    }
}

impl TrailSource for StoredTrails {
    fn nodes(&self) -> LocalBoxFuture<'_, Result<Nodes, Failure>> {
        Box::pin(async {
            match BTreeSet::from_iter(self.index().await?.keys().copied()) {
                nodes if nodes.is_empty() => Err(Failure::new(format!("{} has no audit trail", self.store.url("")))
                    .next("name a node's audit directory, a backup store, or the directory of `keyward backup fetch --audit`")),
                nodes => Ok((nodes, Vec::new())),
            }
        })
    }

    fn page(&self, node: NodeId, filter: Filter) -> LocalBoxFuture<'_, Result<FoundPage, Failure>> {
        Box::pin(async move {
            let StoredPage { records, remaining, missing, last } =
                self.search(node, &filter).await?;
            let (sequence, time) =
                last.ok_or_else(|| Failure::new(format!("the store has no trail of node {node}")))?;
            // Only the Region knows whether the node has later records.
            let end = format!(
                "the stored trail of node {node} ends with record {sequence} of {}",
                time_text(time)
            );
            let end = Gap::new(GapKind::Future, node, end).during(Some(time), None);
            let gaps = missing.iter().map(|it| it.gap(node, true)).chain([end]).collect();
            Ok(FoundPage { records, remaining, gaps })
        })
    }
}
