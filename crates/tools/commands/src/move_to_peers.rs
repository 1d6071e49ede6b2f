//! `keyward root move-to-peers`. Each step is one call, and the command continues where it has stopped.

use keyward_client::Client;
use keyward_model::RegionVersion;
use keyward_model::root_kinds::PEERS;
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;

use crate::roots::{remove, roots};

fn kind(root: &v1::Root) -> &str {
    root.root_id.split_once(':').map_or("", |(kind, _)| kind)
}

/// Gives each node with a weaker root one of the kind `peers`, and then removes the weaker ones.
pub async fn move_to_peers(client: &Client) -> Result<(), Failure> {
    let version = client.call(v1::ClusterStatusRequest::default()).await?.region_version;
    if version < RegionVersion::PEER_ROOTS.number().into() {
        let why = format!(
            "a Region of version {version} has no root of the kind peers, and nothing was changed"
        );
        return Err(
            Failure::new(why).next("upgrade all nodes, and run `keyward cluster upgrade finalize`")
        );
    }
    let listed = roots(client).await?;
    if let Some(node) = listed.missing_nodes.first() {
        return Err(Failure::new(format!("node {node} does not respond, and nothing was changed"))
            .next(format!("start it, or remove it (`keyward cluster remove {node}`)")));
    }
    let is_weak = |root: &&v1::Root| ["file", "passphrase"].contains(&kind(root));
    let mut nodes = Vec::from_iter(listed.roots.iter().filter(is_weak).map(|it| it.node_id));
    nodes.dedup();
    if !listed.admitted_kinds.is_empty() && listed.admitted_kinds.iter().all(|it| it != PEERS) {
        let kinds = [&listed.admitted_kinds[..], &[PEERS.to_owned()]].concat();
        return Err(Failure::new(
            "the Region admits no root of the kind peers, and nothing was changed",
        )
        .next(format!("keyward root admit {}", kinds.join(" "))));
    }
    for node_id in nodes {
        if !listed.roots.iter().any(|it| it.node_id == node_id && kind(it) == PEERS) {
            let (spec, keepers) = (format!("provider = \"{PEERS}\"\n"), Vec::new());
            let added = client.call(v1::AddRootRequest { node_id, spec, keepers }).await?;
            errln!("node {node_id} has the new root {}", added.root_id);
        }
    }
    for root in listed.roots.iter().filter(is_weak) {
        remove(client, root.node_id, root.root_id.clone()).await?;
        errln!(
            "node {} no longer uses {}. Delete that file once you need no snapshot from before the recovery key",
            root.node_id,
            root.location
        );
    }
    errln!(
        "A restore takes its root from [root] in the node's configuration, or in region.toml: leave only provider = \"peers\" there"
    );
    Ok(())
}
