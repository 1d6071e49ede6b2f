//! `keyward audit query`: searches the trails of all nodes, or one directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use futures_util::future::join_all;
use keyward_audit::{Filter, Order, RealFiles, SUMMARY_EVENT, event_time, node_of, read};
use keyward_client::Client;
use keyward_model::{NodeId, Timestamp};
use keyward_terminal::output::{Format, errln};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};
use keyward_usage::{Gap, GapKind};

use super::coverage::{self, time_of};
use super::remote::{NodeRecords, RegionHeads};
use super::{Printer, RecordFilter, TimeRange, configured_directory};
use crate::LocalNode;
use crate::gaps::Strictness;

/// The options of `keyward audit query`.
#[derive(Args)]
pub struct QueryArgs {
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
    /// Ids of the nodes, separated by commas [default: all members]
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["directory", "config"])]
    node: Vec<NodeId>,
    /// Read the files in this directory, and call no node
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Read the files of the node with this configuration file, and call no node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    strictness: Strictness,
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

pub async fn query(
    connect: &ConnectArgs,
    node: &dyn LocalNode,
    args: QueryArgs,
) -> Result<(), Failure> {
    let order = if args.newest { Order::NewestFirst } else { Order::OldestFirst };
    let printer = args.matching.printer(connect.output);
    let filter = args.range.restrict(Filter {
        limit: args.limit.map(usize::from),
        order,
        ..args.matching.filter(connect).await?
    })?;
    let directory = match (args.directory, args.config) {
        (Some(directory), _) => Some(directory),
        (None, Some(config)) => Some(configured_directory(node, &config)?),
        (None, None) => None,
    };
    let mut results = Results { printer, filter, lines: 0, last: None };
    let mut gaps = match directory {
        Some(directory) => query_directory(&mut results, &directory)?,
        None => query_nodes(&mut results, &connect.operator()?, &args.node).await?,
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
    args.strictness.report(&gaps)?;
    if gaps.iter().all(|gap| gap.kind != GapKind::Unavailable) {
        return Ok(());
    }
    Err(Failure::new("the result may be incomplete: see the warnings").next("keyward audit verify"))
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

/// Prints the records of the nodes, merged by time, and returns what they do not cover.
async fn query_nodes(
    results: &mut Results,
    client: &Client,
    wanted: &[NodeId],
) -> Result<Vec<Gap>, Failure> {
    let (selected, filter) =
        (RegionHeads::fetch(client).await?.select(wanted), results.filter.clone());
    let mut nodes: Vec<_> =
        selected.iter().map(|node| NodeRecords::new(*node, filter.clone())).collect();
    let mut printed = vec![None; nodes.len()];
    while results.room() > 0 {
        if nodes.iter().any(NodeRecords::needs_page) {
            let pages: Vec<_> = nodes.iter_mut().map(|node| node.fill(client)).collect();
            with_spinner("searching", join_all(pages)).await;
        }
        let fronts = nodes
            .iter()
            .enumerate()
            .filter_map(|(at, node)| Some((event_time(&node.page.front()?.json), at)));
        let next = if filter.order == Order::NewestFirst { fronts.max() } else { fronts.min() };
        let Some((_, at)) = next else { break };
        if let Some(record) = nodes[at].page.pop_front() {
            results.print(&record.json);
            printed[at] = (results.room() == 0).then_some(record.sequence);
        }
    }
    let (heads, results) = (&RegionHeads::fetch(client).await?, &*results);
    let of_nodes = nodes.into_iter().zip(printed).map(|(records, printed)| async move {
        let unread = printed.or(records.page.front().map(|record| record.sequence));
        gaps_of(client, heads, records, results.summaries(unread)).await
    });
    let mut gaps = with_spinner("searching", join_all(of_nodes)).await.concat();
    gaps.extend(coverage::crashes(heads, &selected));
    if wanted.is_empty() {
        gaps.extend(coverage::other_nodes(heads, &selected));
    }
    Ok(gaps)
}

/// Returns what the search on one node does not cover.
async fn gaps_of(
    client: &Client,
    heads: &RegionHeads,
    searched: NodeRecords,
    summaries: Filter,
) -> Vec<Gap> {
    let (node, mut problems, mut gaps) = (searched.node, searched.problems, Vec::new());
    if problems.is_empty() {
        let mut summaries = NodeRecords::new(node, summaries);
        summaries.fill(client).await;
        gaps.extend(summaries.page.front().map(|_| coverage::summarized(node)));
        problems = summaries.problems;
    }
    gaps.extend(coverage::removed_on(client, heads, node).await);
    gaps.extend(problems.into_iter().map(|why| Gap::new(GapKind::Unavailable, node, why)));
    gaps
}
