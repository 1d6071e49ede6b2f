//! `keyward audit export`. This machine follows the chain of the exported records up to a committed
//! head before it signs them.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyward_audit::{
    ChainHash, ChainHead, Filter, Order, RealFiles, SUMMARY_EVENT, TrailEntry, TrailReader,
    Verification, read,
};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, NodeId};
use keyward_terminal::output::{errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, with_spinner};
use keyward_usage::{Gap, GapKind};

use super::cloudtrail::{ChainPart, ExportSummary, ExportWriter};
use super::coverage::{self, time_of};
use super::remote::{NodeRecords, RegionHeads, verify_node};
use super::signing::FileSigner;
use super::verify::verify_directory;
use super::{POLL_INTERVAL, TimeRange, format_time, parse_time};
use crate::gaps::{Strictness, incomplete, lacks_records};

/// The options of `keyward audit export`.
#[derive(Args)]
pub struct ExportArgs {
    /// The directory to create
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// RSA private key that signs the digests (PEM, PKCS #8)
    #[arg(long, value_name = "FILE")]
    signing_key: PathBuf,
    #[command(flatten)]
    range: TimeRange,
    /// Ids of the nodes, separated by commas [default: all members]
    #[arg(long, value_delimiter = ',')]
    node: Vec<NodeId>,
    /// Export the files in this directory, such as those of a former member
    #[arg(long, value_name = "DIR", conflicts_with = "node")]
    directory: Option<PathBuf>,
    /// Account id for paths and digests. It is no filter: the export has all accounts' records
    #[arg(long, value_name = "ID", default_value = "000000000000")]
    trail_account: AccountId,
    /// The S3 bucket that the digests name
    #[arg(long, value_name = "NAME", default_value = "keyward-audit")]
    bucket: String,
    #[command(flatten)]
    strictness: Strictness,
}

struct Export {
    client: Client,
    timeout: Duration,
    range: Filter,
    writer: ExportWriter,
    summary: ExportSummary,
}

/// Consecutive records of one node.
enum Records {
    Remote(Box<NodeRecords>),
    Local(Box<TrailReader>),
}

impl Records {
    async fn try_next(&mut self, client: &Client) -> Result<Option<TrailEntry>, Failure> {
        match self {
            Self::Local(reader) => reader.next().transpose().map_err(Failure::from_error),
            Self::Remote(records) => {
                let record = records.try_next(client).await?;
                Ok(record.map(|record| TrailEntry { sequence: record.sequence, line: record.json }))
            }
        }
    }
}

fn broken(node: NodeId, why: impl Display) -> Failure {
    Failure::new(format!("nothing was exported: the trail of node {node} is broken: {why}"))
        .next("run `keyward audit verify`, or select other nodes with --node")
}

/// Returns the head before the oldest record, if the trail is intact. A forger could have moved
/// records out of the time range, so the whole trail counts.
fn intact_start(node: NodeId, verified: &Verification) -> Result<ChainHead, Failure> {
    match verified.findings.first() {
        Some(finding) => Err(broken(node, finding)),
        None => Ok(verified.start.unwrap_or_default()),
    }
}

pub async fn export(connect: &ConnectArgs, args: ExportArgs) -> Result<(), Failure> {
    let range = args.range.restrict(Filter::default())?;
    let (signer, client) = (FileSigner::read(&args.signing_key)?, connect.operator()?);
    let heads = RegionHeads::fetch(&client).await?;
    let summary = ExportSummary {
        region: heads.region.to_string(),
        nodes: args.directory.as_ref().map_or_else(|| heads.select(&args.node), |_| [].into()),
        since: range.since.map(|time| format_time(time.0 / 1000)),
        until: range.until.map(|time| format_time(time.0 / 1000)),
        exported: heads.time.clone(),
        ..ExportSummary::default()
    };
    std::fs::create_dir(&args.out).map_err(|error| {
        Failure::new(format!("cannot create {}: {error}", args.out.display()))
            .next("pass a new directory as --out")
    })?;
    let writer =
        ExportWriter::new(args.out.clone(), args.trail_account, heads.region.clone(), args.bucket);
    let timeout = Duration::from_secs(connect.timeout);
    let wants_all = args.node.is_empty() && args.directory.is_none();
    let export = Export { client, timeout, range, writer, summary };
    let result = with_spinner("exporting", export.run(&heads, args.directory, &signer)).await;
    let summary = result.inspect_err(|_| drop(std::fs::remove_dir_all(&args.out)))?;
    if summary.records == 0 && summary.not_covered.is_empty() {
        errln!("warning: the export has no records: check --since and --until");
    }
    print_fields(connect.output, &summary.fields(connect.output));
    // Whoever names the nodes wants no former member.
    let is_wanted = |gap: &&Gap| wants_all || gap.kind != GapKind::FormerMember;
    let reported = args.strictness.report(&summary.not_covered);
    match summary.not_covered.iter().filter(is_wanted).any(lacks_records) {
        true => Err(incomplete().about("the export was written").next(
            "export the other records with --directory, from `keyward backup fetch --audit`. To leave out former members, name the nodes with --node",
        )),
        false => reported,
    }
}

impl Export {
    async fn run(
        mut self,
        heads: &RegionHeads,
        directory: Option<PathBuf>,
        signer: &FileSigner,
    ) -> Result<ExportSummary, Failure> {
        for node in self.summary.nodes.clone() {
            self.add_node(node).await?;
        }
        if let Some(directory) = directory {
            self.add_directory(heads, directory).await?;
        }
        self.add_gaps(heads).await?;
        self.writer.finish(&mut self.summary, signer)?;
        Ok(self.summary)
    }

    /// Completes what the export does not cover. `began` has the members and the time at its start.
    async fn add_gaps(&mut self, began: &RegionHeads) -> Result<(), Failure> {
        let ExportSummary { nodes, not_covered: gaps, .. } = &mut self.summary;
        let heads = RegionHeads::fetch(&self.client).await?;
        for node in nodes.intersection(&began.members) {
            if !gaps.iter().any(|gap| (gap.kind, gap.node) == (GapKind::Retention, Some(*node))) {
                gaps.extend(coverage::removed_on(&self.client, &heads, *node).await);
            }
        }
        gaps.extend(coverage::crashes(&heads, nodes));
        gaps.extend(coverage::other_nodes(&heads, nodes));
        // The node's time is rounded to whole seconds.
        let now = parse_time(&began.time).ok();
        if self.range.until.zip(now).is_some_and(|(until, now)| until.0 >= now.0 + 1000) {
            let why = format!("the period had not ended at {}", began.time);
            gaps.push(Gap::new(GapKind::Future, None, why).during(now, self.range.until));
        }
        gaps.retain(|gap| gap.overlaps(self.range.since, self.range.until));
        Ok(())
    }

    async fn add_directory(
        &mut self,
        heads: &RegionHeads,
        directory: PathBuf,
    ) -> Result<(), Failure> {
        let (node, verified) = verify_directory(heads, None, directory.clone()).await?;
        let start = intact_start(node, &verified)?;
        let mut committed = heads.chains.get(&node).into_iter().flat_map(|chain| &chain.heads);
        let head = *committed.find(|head| head.sequence == verified.covered).unwrap_or(&start);
        if let omitted @ 1.. = verified.last.sequence.saturating_sub(head.sequence) {
            let why = format!(
                "the last {omitted} records of node {node} are not exported: no committed head covers them"
            );
            self.summary.not_covered.push(Gap::new(GapKind::Unprotected, node, why));
        }
        self.summary.not_covered.extend(coverage::removed_in(&directory, node));
        self.summary.nodes.insert(node);
        let filter = Filter { sequences: Some(0..head.sequence + 1), ..Filter::default() };
        let reader = read(Arc::new(RealFiles), &directory, filter).map_err(Failure::from_error)?;
        self.add_records(node, Records::Local(Box::new(reader)), 0, start, head).await
    }

    async fn add_node(&mut self, node: NodeId) -> Result<(), Failure> {
        let start = intact_start(node, &verify_node(&self.client, node).await?)?;
        let first = self.find(node, Order::OldestFirst).await?;
        let Some((first, last)) = first.zip(self.find(node, Order::NewestFirst).await?) else {
            return Ok(());
        };
        let head = self.wait_for_head(node, last).await?;
        let sequences = Some(first.saturating_sub(1)..head.sequence.saturating_add(1));
        let records = NodeRecords::new(node, Filter { sequences, ..Filter::default() });
        self.add_records(node, Records::Remote(Box::new(records)), first, start, head).await
    }

    /// Adds the records in the time range, and checks that the chain leads to `head`. The chain
    /// begins with the record before `first`, or else after `previous`.
    async fn add_records(
        &mut self,
        node: NodeId,
        mut records: Records,
        first: u64,
        mut previous: ChainHead,
        head: ChainHead,
    ) -> Result<(), Failure> {
        let (mut is_first, mut has_summary, mut unchained) = (true, false, 0);
        let summary = format!("\"eventName\":\"{SUMMARY_EVENT}\",\"awsRegion\":");
        while let Some(record) = records.try_next(&self.client).await? {
            let (sequence, line) = (record.sequence, record.line.as_str());
            if std::mem::take(&mut is_first) && sequence < first {
                previous = ChainHead { sequence, hash: ChainHash::stated_in(line.as_bytes()) };
                continue;
            }
            if sequence != previous.sequence + 1 {
                return Err(Failure::new(format!("node {node} removed records during the export"))
                    .next("try again; if retention removed them, pass a later --since"));
            }
            let Some((hash, time)) = previous.hash.follow(line.as_bytes()).zip(time_of(line))
            else {
                return Err(broken(
                    node,
                    format!("record {sequence} does not match its chain hash"),
                ));
            };
            let part = ChainPart { node, previous, last: ChainHead { sequence, hash } };
            if self.range.since.is_none_or(|since| time >= since)
                && self.range.until.is_none_or(|until| time < until)
            {
                self.summary.records += self.writer.add(part, time, line)?;
                unchained += u64::from(hash == ChainHash::default());
                has_summary |=
                    line.contains(&summary) && line.contains("\"serviceEventDetails\":{");
            }
            previous = part.last;
        }
        if previous != head {
            return Err(broken(
                node,
                format!("record {} is not the committed head", head.sequence),
            ));
        }
        self.summary.not_chained += unchained;
        self.summary.not_covered.extend(coverage::unchained(node, unchained));
        self.summary.not_covered.extend(has_summary.then(|| coverage::summarized(node)));
        Ok(())
    }

    /// Returns the sequence number of a node's first or last record in the time range.
    async fn find(&self, node: NodeId, order: Order) -> Result<Option<u64>, Failure> {
        let filter = Filter { order, limit: Some(1), ..self.range.clone() };
        let record = NodeRecords::new(node, filter).try_next(&self.client).await?;
        Ok(record.map(|record| record.sequence))
    }

    /// Returns the first committed head that covers a record.
    async fn wait_for_head(&self, node: NodeId, sequence: u64) -> Result<ChainHead, Failure> {
        let deadline = RealEnv.boot_now() + self.timeout;
        while RealEnv.boot_now() < deadline {
            let chain = RegionHeads::fetch(&self.client).await?.chains.remove(&node);
            let mut heads = chain.unwrap_or_default().heads.into_iter();
            if let Some(head) = heads.find(|head| head.sequence >= sequence) {
                return Ok(head);
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Err(Failure::new(format!("node {node} has not committed audit record {sequence}"))
            .next("check `keyward cluster status`, or pass an earlier --until"))
    }
}
