//! `keyward cluster recover`: continues a Region with a single member, after its majority was lost.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use keyward_audit::Value;
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_node::config::{Config, ConfigFile, Overrides};
use keyward_raft::{StoresSummary, force_single_member, read_stopped_stores};
use keyward_state::{RestoreSource, Store};
use keyward_terminal::output::{Format, date, errln, outln, print_fields};
use keyward_terminal::{Failure, fields};

use crate::cluster::stopped::StoppedNode;

/// The options of `keyward cluster recover`.
#[derive(Args, Clone, Debug)]
pub struct RecoverArgs {
    #[command(flatten)]
    node: ConfigFile,
    /// Ids of all other nodes, which are then lost to the Region permanently
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    lost: Vec<NodeId>,
}

impl RecoverArgs {
    /// Makes the checks of [`recover`]. If it would go on, returns the survivor's configuration file and
    /// its data directory.
    pub async fn confirmed(&self, format: Format) -> Result<Option<(PathBuf, PathBuf)>, Failure> {
        let confirmed = confirm(self, format, false).await?;
        Ok(confirmed.map(|(node, _)| (self.node.config.clone(), node.config.node.data)))
    }

    /// Reads the state and the log of the survivor.
    pub async fn read_survivor(&self) -> Result<RestoreSource, Failure> {
        let config = Config::load(&self.node.config, &Overrides::default());
        let data = config.map_err(Failure::from_error)?.node.data;
        keyward_node::data_version::check(&data).await?;
        let read = move || {
            let mut source = None;
            read_stopped_stores::<RealEnv>(&data, &mut |rows, unapplied| {
                RestoreSource::read(rows, unapplied).map(|read| source = Some(read))
            })?;
            source.ok_or_else(|| std::io::Error::other("it has no state"))
        };
        let read = RealEnv.blocking(read).await;
        read.map_err(|error| Failure::new(format!("cannot read the data directory: {error}")))
    }
}

/// Returns the stopped node, if `--lost` names every other one. Without `--lost`, it only shows what would
/// be lost. `is_in_place` is false if a store will be restored instead, which then shows its own plan.
async fn confirm(
    args: &RecoverArgs,
    format: Format,
    is_in_place: bool,
) -> Result<Option<(StoppedNode, String)>, Failure> {
    let node = StoppedNode::open(&args.node.config).await?;
    let running = node.statuses_of(&node.check_lost_majority().await?).await?;
    let (me, found) = (node.id, &node.found);
    if let Some(ahead) = running.iter().find(|status| status.committed > found.last.0) {
        return Err(Failure::new(format!(
            "node {} is running and has acknowledged changes up to entry {}, but this disk ends at \
             entry {}: the changes in between would be lost. Nothing was changed",
            ahead.node, ahead.committed, found.last.0
        ))
        .next(format!("stop node {} and recover on that machine instead", ahead.node)));
    }
    let others: BTreeSet<NodeId> =
        found.members.keys().copied().filter(|node| *node != me).collect();
    if is_in_place || args.lost.is_empty() {
        print_summary(format, me, found, &others, is_in_place);
    }
    let named: BTreeSet<NodeId> = args.lost.iter().copied().collect();
    let expected = others.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    if named.is_empty() {
        errln!(
            "Nothing was changed. If those nodes are lost permanently, repeat this command with all \
             its options, and add --lost {expected}"
        );
        return Ok(None);
    }
    if named != others {
        return Err(Failure::usage(
            "--lost must name every other node, and only those; nothing was changed",
        )
        .next(format!("--lost {expected}")));
    }
    Ok(Some((node, expected)))
}

/// Shows what would be lost. Recovers the Region only if `--lost` names every other node.
pub async fn recover(args: RecoverArgs, format: Format) -> Result<(), Failure> {
    let Some((node, expected)) = confirm(&args, format, true).await? else { return Ok(()) };
    let (me, found) = (node.id, &node.found);
    let mut history = [0; 16];
    RealEnv.entropy().fill(&mut history);
    let last = i64::try_from(found.last.0).unwrap_or(i64::MAX);
    let details = [("lostNodes", Value::Str(&expected)), ("lastEntry", Value::Int(last))];
    node.record("RecoverRegion", &details).await?;
    let is_locked = keyward_node::splits_file::of(&node.config)?.view().is_locked;
    let StoppedNode { log, found, config, .. } = node;
    let done: std::io::Result<()> = RealEnv
        .blocking(move || {
            let log: &dyn Store = &log;
            force_single_member::<RealEnv>(log, &found, me, history)
        })
        .await;
    done.map_err(|e| Failure::new(format!("cannot write the log: {e}")))?;
    if format == Format::Table {
        outln!(
            "\nNode {me} is now the only member. Start it (systemctl start keyward), then invite new \
             nodes (keyward cluster invite).\nNodes {expected} suspend if they come back. Their data \
             directories may hold keys that this node lacks. To use their machines again, move \
             these directories aside, and join them as new nodes."
        );
        if is_locked {
            outln!(
                "Until a second node has joined, unlock this one after each start: keyward root unlock {} --recovery-key FILE",
                config.address()
            );
        }
    }
    Ok(())
}

fn print_summary(
    format: Format,
    me: NodeId,
    found: &StoresSummary,
    others: &BTreeSet<NodeId>,
    is_in_place: bool,
) {
    let seconds = found.time.0.div_euclid(1000);
    let time = date(Some(&prost_types::Timestamp { seconds, nanos: 0 }));
    let addresses: Vec<String> = others
        .iter()
        .filter_map(|node| {
            found.members.get(node).map(|(address, _)| format!("{node} ({address})"))
        })
        .collect();
    if format == Format::Json {
        print_fields(
            format,
            &fields![
                NodeId = me,
                LostNodes = addresses,
                LastEntry = found.last.0,
                LastTerm = found.last.1,
                Applied = found.applied,
                LastTime = time,
                Keys = found.keys
            ],
        );
        return;
    }
    if !is_in_place {
        return outln!(
            "The Region would be restored on this machine, as a new node, from the store and the disk of node {me}:
  last entry      {} of term {}
  last change     {time}
Lost permanently: {}{}
What may be lost: every change that neither of them has. Run this command on every survivor, without --lost. Recover
on the node whose last entry has the highest term and, among those, the highest number.",
            found.last.0,
            found.last.1,
            addresses.join(", "),
            incomplete_voter_change(found),
        );
    }
    outln!(
        "Node {me} would become the only member, with the data on its disk:
  last entry      {} of term {} ({} applied)
  last change     {time}
  keys            {}
Lost permanently: {}{}
What may be lost: every change that was acknowledged after entry {} and did not reach this node, such as keys
that were created, disabled, rotated or deleted, and principals that were disabled. Data that was encrypted
under a lost key can never be decrypted.
Before you continue: this command cannot query stopped nodes. Run it on every survivor, without --lost. Recover
on the node whose last entry has the highest term and, among those, the highest number. If the Region has backups,
pass --store: they may have changes that no survivor has.
What may be gained: changes in this node's log that were never acknowledged take effect.",
        found.last.0,
        found.last.1,
        found.applied,
        found.keys,
        addresses.join(", "),
        incomplete_voter_change(found),
        found.last.0,
    );
}

/// Returns a warning if a change of the voters is incomplete. Then nodes that are only down may be
/// enough to continue without a recovery.
fn incomplete_voter_change(found: &StoresSummary) -> String {
    let list = |nodes: &BTreeSet<NodeId>| {
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    match &found.voters[..] {
        [old, new] => format!(
            "\nA change of the voters is incomplete: from nodes {} to nodes {}. If some of these \
             nodes are only down, start them instead. Once a majority of the old voters and a \
             majority of the new ones is running, the Region continues without any loss.",
            list(old),
            list(new)
        ),
        _ => String::new(),
    }
}
