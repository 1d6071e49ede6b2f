//! `keyward audit verify` and `keyward audit heads`.

use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::join_all;
use keyward_audit::{RealFiles, Verification, node_of};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::NodeId;
use keyward_terminal::output::{Format, outln, print_columns, print_done, print_json};
use keyward_terminal::{ConnectArgs, Failure, fields, with_spinner};
use keyward_usage::{Gap, GapKind};

use super::remote::{RegionHeads, about_node, verify_node};
use super::signing::{FileSigner, FileVerifier, write_new};
use super::verify_export::verify_export;
use super::{coverage, print_one_line};
use crate::gaps::Strictness;

/// The options of `keyward audit verify`.
#[derive(Args)]
pub struct VerifyArgs {
    /// Only this node [default: all members, or the node that the files in --directory name]
    #[arg(long)]
    node: Option<NodeId>,
    /// Check the files in this directory, on this machine
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Use the heads that `keyward audit heads` saved, and call no node
    #[arg(long, value_name = "FILE", group = "signed", requires_all = ["directory", "public_key"])]
    heads: Option<PathBuf>,
    /// Check the files that `keyward audit export` wrote, and call no node
    #[arg(long, value_name = "DIR", group = "signed", requires = "public_key")]
    #[arg(conflicts_with_all = ["directory", "node"])]
    export: Option<PathBuf>,
    /// Public key of the signer of the heads or the export (PEM)
    #[arg(long, value_name = "FILE", requires = "signed")]
    public_key: Option<PathBuf>,
    #[command(flatten)]
    strictness: Strictness,
}

/// The options of `keyward audit heads`.
#[derive(Args)]
pub struct HeadsArgs {
    /// The new file. Its signature is written to FILE.sig
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// RSA private key (PEM, PKCS #8)
    #[arg(long, value_name = "FILE")]
    signing_key: PathBuf,
}

pub async fn save_heads(connect: &ConnectArgs, args: HeadsArgs) -> Result<(), Failure> {
    let signer = FileSigner::read(&args.signing_key)?;
    let heads = RegionHeads::fetch(&connect.operator()?).await?;
    let json = serde_json::to_vec_pretty(&heads).map_err(Failure::from_error)?;
    write_new(&args.out, &json)?;
    signer.sign(&args.out, &json)?;
    print_done(connect.output, &format!("the heads were saved to {}", args.out.display()));
    Ok(())
}

fn load_heads(path: &Path, key: &FileVerifier) -> Result<RegionHeads, Failure> {
    let load = || {
        let file = Input::file(path, Kind::REPORT).and_then(|file| file.text());
        let json = file.map_err(|error| error.detail())?;
        key.verify(path, json.as_bytes())?;
        serde_json::from_str(&json).map_err(|error| error.to_string())
    };
    load().map_err(|why| Failure::new(format!("cannot use the heads in {}: {why}", path.display())))
}

pub async fn verify(connect: &ConnectArgs, args: VerifyArgs) -> Result<(), Failure> {
    let key = args.public_key.as_deref().map(FileVerifier::read).transpose()?;
    let heads = match (key, args.export, args.heads) {
        (Some(key), Some(export), _) => {
            return verify_export(connect.output, export, key, args.strictness).await;
        }
        (Some(key), _, Some(path)) => load_heads(&path, &key)?,
        _ => RegionHeads::fetch(&connect.operator()?).await?,
    };
    let mut gaps: Vec<Gap>;
    let (reader, results) = if let Some(directory) = args.directory {
        let (node, result) = verify_directory(&heads, args.node, directory.clone()).await?;
        let results = vec![(node, Ok(result))];
        gaps = coverage::removed_in(&directory, node).into_iter().collect();
        gaps.extend(lost_or_unchecked(&heads, &results));
        ("This machine compared the files", results)
    } else {
        let client = &connect.operator()?;
        let nodes = heads.select(args.node.as_slice());
        let checks =
            nodes.iter().map(|node| async move { (*node, verify_node(client, *node).await) });
        let results = with_spinner("verifying", join_all(checks)).await;
        gaps = not_verified(client, &heads, &results, args.node.is_none()).await?;
        ("Each node compared its files", results)
    };
    print_results(connect.output, &results, &gaps);
    if connect.output == Format::Table {
        outln!("{reader} with the heads that {} had committed at {}.", heads.region, heads.time);
    }
    let failed = results.iter().filter(|(_, result)| status(result) != "intact");
    let failed: Vec<_> = failed
        .map(|(node, result)| format!("the trail of node {node} is {}", status(result)))
        .collect();
    let complete = args.strictness.report(&gaps).map_err(|failure| {
        failure.next(
            "check each member with --node, and each former one with --directory, or omit --strict",
        )
    });
    if failed.is_empty() {
        return complete;
    }
    Err(Failure::new(failed.join("; "))
        .next("see \"If verification fails\" in docs/govern/audit.md"))
}

/// A node, and what its verification has found.
pub type NodeResult = (NodeId, Result<Verification, Failure>);

/// Returns what a verification by the nodes does not cover. `heads` are from before it.
pub async fn not_verified(
    client: &Client,
    heads: &RegionHeads,
    results: &[NodeResult],
    is_of_all_members: bool,
) -> Result<Vec<Gap>, Failure> {
    let (later, mut gaps) = (RegionHeads::fetch(client).await?, Vec::new());
    for (node, result) in results {
        if result.is_ok() {
            gaps.extend(coverage::removed_on(client, &later, *node).await);
        }
    }
    if is_of_all_members {
        gaps.extend(coverage::other_nodes(&later, &heads.members));
    }
    gaps.extend(lost_or_unchecked(heads, results));
    Ok(gaps)
}

fn lost_or_unchecked(heads: &RegionHeads, results: &[NodeResult]) -> Vec<Gap> {
    let mut gaps = coverage::crashes(heads, &results.iter().map(|(node, _)| *node).collect());
    gaps.extend(results.iter().filter_map(|(node, result)| unchecked(*node, result)));
    gaps
}

/// Returns the number of records after the last committed head, if the trail is intact.
pub fn uncommitted(found: &Verification) -> Option<u64> {
    let start = found.start.unwrap_or_default().sequence;
    found
        .findings
        .is_empty()
        .then_some(found.last.sequence.saturating_sub(found.covered.max(start)))
}

pub async fn verify_directory(
    heads: &RegionHeads,
    node: Option<NodeId>,
    directory: PathBuf,
) -> Result<(NodeId, Verification), Failure> {
    let named = node_of(&RealFiles, &directory).map_err(Failure::from_error)?;
    let node = node.or(named).ok_or_else(|| {
        Failure::new(format!("{} has no readable audit segment", directory.display()))
            .next("check the path, or name the node with --node")
    })?;
    let chain = heads.chains.get(&node).filter(|chain| !chain.heads.is_empty());
    let check = Verification::new(chain.ok_or_else(|| {
        Failure::new(format!("{} has no committed head of node {node}", heads.region)).next(
            "check --node, and that the heads are from the same Region and period as the files",
        )
    })?);
    let result =
        with_spinner("verifying", RealEnv.blocking(move || check.run(&RealFiles, &directory)));
    Ok((node, result.await.map_err(Failure::from_error)?))
}

/// Returns the gap for a node that was not checked, or for its records from before the chain. The
/// newest records of a node that runs are always uncommitted, so they have only their column.
fn unchecked(node: NodeId, result: &Result<Verification, Failure>) -> Option<Gap> {
    match result {
        Ok(found) => coverage::unchained(node, found.unchained),
        Err(_) => {
            Some(Gap::new(GapKind::Unavailable, node, format!("node {node} was not checked")))
        }
    }
}

fn status(result: &Result<Verification, Failure>) -> &'static str {
    match result {
        Ok(result) if result.findings.is_empty() => "intact",
        Ok(_) => "broken",
        Err(_) => "not checked",
    }
}

fn print_results(format: Format, results: &[NodeResult], gaps: &[Gap]) {
    let nodes = Vec::from_iter(results.iter().map(|(node, result)| {
        let found = result.as_ref().ok();
        fields![
            Node = node,
            Status = status(result),
            First = found.map(|it| it.start.unwrap_or_default().sequence + 1),
            Last = found.map(|it| it.last.sequence),
            Uncommitted = found.map(uncommitted),
            NotChained = found.map(|it| it.unchained),
            Findings = found.map(|it| &it.findings),
            OmittedFindings = found.map(|it| it.omitted_findings),
            Error = result.as_ref().err().map(ToString::to_string)
        ]
    }));
    if format == Format::Json {
        return print_json(fields![Nodes = nodes, NotCovered = gaps]);
    }
    print_columns(&["Node", "Status", "First", "Last", "Uncommitted", "NotChained"], &nodes);
    for (node, result) in results {
        match result {
            Ok(found) => {
                found
                    .findings
                    .iter()
                    .for_each(|one| print_one_line(&format!("node {node}: {one}")));
                if found.omitted_findings > 0 {
                    print_one_line(&format!(
                        "node {node}: {} more findings",
                        found.omitted_findings
                    ));
                }
            }
            Err(failure) => print_one_line(&about_node(*node, &failure.to_string())),
        }
    }
}
