//! `keyward cluster readdress`: gives a stopped node the new addresses of the members, if so many
//! have changed that the nodes cannot find each other.

use std::collections::BTreeMap;

use clap::Args;
use keyward_audit::Value;
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_node::config::ConfigFile;
use keyward_raft::readdress as write_addresses;
use keyward_splits::Splits;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{Failure, fields};

use crate::cluster::stopped::StoppedNode;

/// The options of `keyward cluster readdress`.
#[derive(Args, Clone, Debug)]
pub struct ReaddressArgs {
    #[command(flatten)]
    node: ConfigFile,
    /// New address of each node that has moved. Without arguments, the command shows the addresses
    /// that this node knows
    #[arg(value_name = "NODE=HOST:PORT", value_parser = parse_node_address)]
    nodes: Vec<(NodeId, String)>,
}

fn parse_node_address(text: &str) -> Result<(NodeId, String), String> {
    let parts = text.split_once('=').and_then(|(node, address)| {
        keyward_client::host_and_port(address)?;
        Some((node.parse().ok()?, address.to_owned()))
    });
    parts.ok_or_else(|| "expected NODE=HOST:PORT, for example 2=kms-2.example.com:7100".to_owned())
}

/// Sets the addresses of the nodes on this host, whose node is stopped.
pub async fn readdress(args: ReaddressArgs, format: Format) -> Result<(), Failure> {
    let node = StoppedNode::open(&args.node.config).await?;
    if args.nodes.is_empty() {
        let known: BTreeMap<String, &String> =
            node.found.members.iter().map(|(id, (address, _))| (id.to_string(), address)).collect();
        match format {
            Format::Json => print_fields(format, &fields![NodeId = node.id, Members = known]),
            Format::Table => {
                outln!("Node {} knows these members:", node.id);
                known.iter().for_each(|(id, address)| outln!("  {id}={address}"));
            }
        }
        return Ok(());
    }
    node.check_lost_majority().await?;
    let addresses: BTreeMap<NodeId, String> = args.nodes.iter().cloned().collect();
    if addresses.len() != args.nodes.len() {
        return Err(Failure::usage("a node is named twice; nothing was changed"));
    }
    let (me, own) = (node.id, node.config.address());
    let known = |id: &NodeId| node.found.members.get(id).map(|(address, _)| address.as_str());
    if let Some(unknown) = addresses.keys().find(|id| known(id).is_none()) {
        let ids: Vec<String> = node.found.members.keys().map(ToString::to_string).collect();
        return Err(Failure::usage(format!(
            "node {unknown} is not a member of this Region, which has {}; nothing was changed",
            ids.join(", ")
        )));
    }
    let new_address = addresses.get(&me).map(String::as_str).or(known(&me));
    if new_address != Some(&own) {
        return Err(Failure::usage(format!(
            "this is node {me}, but its configuration says that it is at {own}; nothing was \
             changed"
        ))
        .next(format!(
            "pass {me}={own}, or correct node.listen or node.advertise in {}",
            args.node.config.display()
        )));
    }
    let list = args.nodes.iter().map(|(id, address)| format!("{id}={address}"));
    let list = list.collect::<Vec<_>>().join(" ");
    node.record("ReaddressNodes", &[("addresses", Value::Str(&list))]).await?;
    let moved = addresses.clone();
    let in_splits =
        move |splits: &mut Splits| moved.iter().try_for_each(|(id, at)| splits.readdress(*id, at));
    keyward_node::unlock::step(&node.config, in_splits).await?;
    let StoppedNode { log, found, .. } = node;
    let written = RealEnv.blocking(move || write_addresses(&log, &found, &addresses)).await;
    written.map_err(|e| Failure::new(format!("cannot write the log: {e}")))?;
    match format {
        Format::Json => print_fields(format, &fields![NodeId = me, Addresses = list]),
        Format::Table => outln!(
            "Node {me} now has the new addresses. Run the same command on each other node, then start \
             all nodes (systemctl start keyward)."
        ),
    }
    Ok(())
}
