//! `keyward audit query`: searches the trails of all nodes, or one directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use futures_util::future::join_all;
use keyward_audit::{Filter, Order, RealFiles, event_time, node_of, read};
use keyward_client::Client;
use keyward_console::output::{Format, errln};
use keyward_console::{ConnectArgs, Failure, with_spinner};
use keyward_model::NodeId;

use super::remote::{NodeRecords, RegionHeads};
use super::{RecordFilter, TimeRange, configured_directory, print_record};

/// The options of `keyward audit query`.
#[derive(Args)]
pub struct QueryArgs {
    #[command(flatten)]
    matching: RecordFilter,
    #[command(flatten)]
    range: TimeRange,
    /// Maximum number of records
    #[arg(long, value_name = "RECORDS")]
    limit: Option<usize>,
    /// Print the newest records first
    #[arg(long)]
    newest: bool,
    /// Ids of the nodes, separated by commas [default: all members]
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["directory", "config"])]
    node: Vec<NodeId>,
    /// Read the files in this directory, and call no node
    #[arg(long, alias = "folder", value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Read the files of the node with this configuration file, and call no node
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

pub async fn query(connect: &ConnectArgs, args: QueryArgs) -> Result<(), Failure> {
    let order = if args.newest { Order::NewestFirst } else { Order::OldestFirst };
    let filter =
        args.range.restrict(Filter { limit: args.limit, order, ..args.matching.filter() })?;
    let directory = match (args.directory, args.config) {
        (Some(directory), _) => Some(directory),
        (None, Some(config)) => Some(configured_directory(&config)?),
        (None, None) if connect.endpoint.is_empty() && args.node.is_empty() => local_directory()?,
        (None, None) => None,
    };
    let mut is_empty = true;
    let print = |line: &str| {
        is_empty = false;
        print_record(connect.output, line);
    };
    let is_complete = match directory {
        Some(directory) => query_directory(print, &directory, filter)?,
        None => query_nodes(print, &connect.operator()?, &args.node, &filter).await?,
    };
    if is_empty && connect.output == Format::Table {
        errln!(
            "no records match. A filter needs a complete value, such as an ARN or DisabledException"
        );
    }
    if is_complete {
        return Ok(());
    }
    Err(Failure::new("the result may be incomplete: see the warnings").next("keyward audit verify"))
}

/// Returns the audit directory of this machine's node, if there is one. Scripts from before version
/// 0.1.0 name neither a directory nor an endpoint.
fn local_directory() -> Result<Option<PathBuf>, Failure> {
    let config = std::env::var_os("KEYWARD_CONFIG");
    let config = PathBuf::from(config.unwrap_or_else(|| "/etc/keyward/keyward.toml".into()));
    if !config.exists() {
        return Ok(None);
    }
    let directory = configured_directory(&config)?;
    errln!("warning: searching only {}; to search all nodes, pass --endpoint", directory.display());
    Ok(Some(directory))
}

/// Prints the records. Returns false if some may be missing.
fn query_directory(
    mut print: impl FnMut(&str),
    directory: &Path,
    filter: Filter,
) -> Result<bool, Failure> {
    let mut is_complete = node_of(&RealFiles, directory).map_err(Failure::from_error)?.is_some();
    if !is_complete {
        errln!("warning: {} has no intact audit segment", directory.display());
    }
    for entry in read(Arc::new(RealFiles), directory, filter).map_err(Failure::from_error)? {
        is_complete &= entry.is_ok();
        match entry {
            Ok(entry) => print(&entry.line),
            Err(error) => errln!("warning: {error}"),
        }
    }
    Ok(is_complete)
}

/// Prints the records of the nodes, merged by time. Returns false if some may be missing.
async fn query_nodes(
    mut print: impl FnMut(&str),
    client: &Client,
    wanted: &[NodeId],
    filter: &Filter,
) -> Result<bool, Failure> {
    let nodes = RegionHeads::fetch(client).await?.select(wanted).into_iter();
    let mut nodes: Vec<_> = nodes.map(|node| NodeRecords::new(node, filter.clone())).collect();
    for _ in 0..filter.limit.unwrap_or(usize::MAX) {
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
            print(&record.json);
        }
    }
    for problem in nodes.iter().flat_map(|node| &node.problems) {
        errln!("warning: {problem}");
    }
    Ok(nodes.iter().all(|node| node.problems.is_empty()))
}
