//! `keyward audit query`: searches the trails of all nodes, of a store, or one directory.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use futures_util::{StreamExt, stream};
use keyward_audit::read::list;
use keyward_audit::{
    Filter, Order, RealFiles, SUMMARY_EVENT, TrailEntry, event_time, node_of, read,
};
use keyward_model::{NodeId, Timestamp};
use keyward_terminal::output::{Format, errln};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};
use keyward_usage::{Gap, GapKind};

use super::coverage::{self, time_of};
use super::remote::about_node;
use super::sources::{FoundPage, TrailSource};
use super::{Printer, RecordFilter, TimeRange, configured_directory};
use crate::LocalNode;
use crate::gaps::Strictness;

/// How many trails are read at a time.
const NODES_AT_ONCE: usize = 8;

/// The options of a search in the trails of several nodes.
#[derive(Args)]
pub struct SearchArgs {
    #[command(flatten)]
    matching: RecordFilter,
    #[command(flatten)]
    range: TimeRange,
    /// Maximum number of records
    #[arg(long, value_name = "RECORDS")]
    limit: Option<std::num::NonZeroUsize>,
    /// Print the newest records first
    #[arg(long)]
    newest: bool,
    /// Ids of the nodes, separated by commas [default: all, also former ones]
    #[arg(long, value_delimiter = ',')]
    node: Vec<NodeId>,
    #[command(flatten)]
    strictness: Strictness,
}

/// The options of `keyward audit query`.
#[derive(Args)]
pub struct QueryArgs {
    #[command(flatten)]
    search: SearchArgs,
    /// Call no node, and read the files in this directory: a node's, a backup store, or that of `keyward backup fetch --audit`
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Read the files of the node with this configuration file, and call no node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// What a search reads.
pub enum Target<'a> {
    /// The files of one node.
    Directory(&'a Path),
    /// The trails of several nodes.
    Trails(&'a dyn TrailSource),
}

/// Prints records up to the limit.
struct Results {
    printer: Printer,
    filter: Filter,
    lines: usize,
    /// The time of the last printed record.
    last: Option<Timestamp>,
}

impl Results {
    fn room(&self) -> usize {
        self.filter.limit.unwrap_or(usize::MAX) - self.lines
    }

    fn print(&mut self, line: &str) {
        self.lines += self.printer.print(line, self.room());
        self.last = time_of(line);
    }

    /// Returns a filter for the summaries in the period that was searched. A limit shortens that
    /// period. `unread` is the sequence number of a record at which the search has stopped.
    fn summaries(&self, unread: Option<u64>) -> Filter {
        let Filter { mut since, mut until, order, .. } = self.filter;
        match self.last.filter(|_| self.room() == 0) {
            Some(last) if order == Order::NewestFirst => since = Some(last),
            Some(last) => until = Some(Timestamp(last.0 + 1)),
            None => {}
        }
        let sequences =
            unread.map(|at| if order == Order::NewestFirst { at..u64::MAX } else { 0..at + 1 });
        let name = Some(SUMMARY_EVENT.to_owned());
        Filter { sequences, since, until, name, order, limit: Some(1), ..Filter::default() }
    }
}

pub(super) async fn query(
    connect: &ConnectArgs,
    node: &dyn LocalNode,
    args: QueryArgs,
) -> Result<(), Failure> {
    let directory = match (args.directory, args.config) {
        (Some(directory), _) => directory,
        (None, Some(config)) => configured_directory(node, &config)?,
        (None, None) => {
            return search(connect, Target::Trails(&connect.operator()?), args.search).await;
        }
    };
    if !list(&RealFiles, &directory).map_err(Failure::from_error)?.is_empty() {
        if !args.search.node.is_empty() {
            return Err(Failure::usage("these files are those of one node").next("omit --node"));
        }
        return search(connect, Target::Directory(&directory), args.search).await;
    }
    let stored = node.stored_trails(&directory)?;
    search(connect, Target::Trails(&*stored), args.search).await
}

/// Prints the matching records, and what the search does not cover.
pub async fn search(
    connect: &ConnectArgs,
    target: Target<'_>,
    args: SearchArgs,
) -> Result<(), Failure> {
    let order = if args.newest { Order::NewestFirst } else { Order::OldestFirst };
    let printer = args.matching.printer(connect.output);
    let filter = args.range.restrict(Filter {
        limit: args.limit.map(usize::from),
        order,
        ..args.matching.filter(connect).await?
    })?;
    let mut results = Results { printer, filter, lines: 0, last: None };
    let mut gaps = match target {
        Target::Directory(directory) => query_directory(&mut results, directory)?,
        Target::Trails(source) => query_nodes(&mut results, source, &args.node).await?,
    };
    let Filter { since, until, .. } = results.summaries(None);
    gaps.retain(|gap| gap.overlaps(since, until));
    if results.lines == 0 {
        results.filter.check_unmatched().map_err(super::not_understood)?;
    }
    if results.lines == 0 && results.printer.format == Format::Table {
        if gaps.is_empty() {
            errln!(
                "no records match. A filter needs a complete value, such as an ARN or DisabledException"
            );
        } else {
            errln!("nothing was found, but the search does not cover all calls");
        }
    }
    args.strictness.report_of_trails(&gaps)
}

/// Prints the records of a directory, and returns what they do not cover.
fn query_directory(results: &mut Results, directory: &Path) -> Result<Vec<Gap>, Failure> {
    let node = node_of(&RealFiles, directory).map_err(Failure::from_error)?;
    let records =
        |filter| read(Arc::new(RealFiles), directory, filter).map_err(Failure::from_error);
    let (mut gaps, mut unread) = (Vec::new(), None);
    for entry in records(results.filter.clone())? {
        match entry {
            Ok(entry) => {
                results.print(&entry.line);
                if results.room() == 0 {
                    unread = Some(entry.sequence);
                    break;
                }
            }
            Err(error) => gaps.push(Gap::new(GapKind::Unavailable, node, error.to_string())),
        }
    }
    let Some(node) = node else {
        let why = format!("{} has no intact audit segment", directory.display());
        gaps.push(Gap::new(GapKind::Unavailable, None, why));
        return Ok(gaps);
    };
    gaps.extend(coverage::removed_in(directory, node));
    if records(results.summaries(unread))?.any(|entry| entry.is_ok()) {
        gaps.push(coverage::summarized(node));
    }
    Ok(gaps)
}

/// The matching records of one node. Holds one page at a time.
struct Cursor {
    node: NodeId,
    page: VecDeque<TrailEntry>,
    next: Option<Filter>,
    gaps: Vec<Gap>,
}

impl Cursor {
    fn new(node: NodeId, filter: Filter) -> Self {
        Self { node, page: VecDeque::new(), next: Some(filter), gaps: Vec::new() }
    }

    /// Fetches pages until there is a record, or no further page.
    async fn fill(&mut self, source: &dyn TrailSource) {
        while self.page.is_empty()
            && let Some(filter) = self.next.take()
        {
            let found = source.page(self.node, filter.clone()).await.unwrap_or_else(|failure| {
                let gap = Gap::new(
                    GapKind::Unavailable,
                    self.node,
                    about_node(self.node, failure.message()),
                );
                FoundPage { gaps: vec![gap], ..FoundPage::default() }
            });
            self.page = found.records.into();
            self.next = found.remaining.map(|rest| Filter { sequences: Some(rest), ..filter });
            for gap in found.gaps {
                // The end of a stored trail can move between two pages.
                let is_end =
                    |it: &Gap| it.kind == gap.kind && it.since.is_some() && it.until.is_none();
                self.gaps.retain(|it| *it != gap && !(is_end(it) && is_end(&gap)));
                self.gaps.push(gap);
            }
        }
    }
}

/// Prints the records of the nodes, merged by time, and returns what they do not cover.
async fn query_nodes(
    results: &mut Results,
    source: &dyn TrailSource,
    wanted: &[NodeId],
) -> Result<Vec<Gap>, Failure> {
    let (known, mut gaps) = with_spinner("listing the trails", source.nodes()).await?;
    let selected = if wanted.is_empty() { known } else { wanted.iter().copied().collect() };
    gaps.retain(|gap| gap.node.is_none_or(|node| selected.contains(&node)));
    let is_newest_first = results.filter.order == Order::NewestFirst;
    let mut nodes =
        Vec::from_iter(selected.iter().map(|it| Cursor::new(*it, results.filter.clone())));
    let mut printed = vec![None; nodes.len()];
    while results.room() > 0 {
        if nodes.iter().any(|it| it.page.is_empty() && it.next.is_some()) {
            let pages =
                stream::iter(&mut nodes).for_each_concurrent(NODES_AT_ONCE, |it| it.fill(source));
            with_spinner("searching", pages).await;
        }
        let fronts = nodes
            .iter()
            .enumerate()
            .filter_map(|(at, node)| Some((event_time(&node.page.front()?.line), at)));
        let next = if is_newest_first { fronts.max() } else { fronts.min() };
        let Some((_, at)) = next else { break };
        if let Some(record) = nodes[at].page.pop_front() {
            results.print(&record.line);
            printed[at] = (results.room() == 0).then_some(record.sequence);
        }
    }
    let results = &*results;
    let of_nodes = nodes.into_iter().zip(printed).map(|(searched, printed)| async move {
        let Cursor { node, page, mut gaps, .. } = searched;
        if gaps.iter().all(|gap| gap.kind != GapKind::Unavailable) {
            let unread = printed.or(page.front().map(|record| record.sequence));
            let mut summaries = Cursor::new(node, results.summaries(unread));
            summaries.fill(source).await;
            gaps.extend(summaries.page.front().map(|_| coverage::summarized(node)));
            gaps.extend(summaries.gaps.into_iter().filter(|gap| gap.kind == GapKind::Unavailable));
        }
        gaps
    });
    gaps.extend(
        with_spinner("searching", stream::iter(of_nodes).buffered(NODES_AT_ONCE).concat()).await,
    );
    Ok(gaps)
}
