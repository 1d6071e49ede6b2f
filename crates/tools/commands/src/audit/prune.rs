//! `keyward audit prune`: frees the disks that audit trails have filled.

use clap::Args;
use keyward_model::NodeId;
use keyward_proto::v1;
use keyward_terminal::output::{errln, print_list};
use keyward_terminal::{ConnectArgs, Failure, row};

use super::remote::RegionHeads;

/// The options of `keyward audit prune`.
#[derive(Args)]
pub struct PruneArgs {
    /// Keep the records of so many days. With 0, little more than the current file stays
    #[arg(long, value_name = "DAYS")]
    keep_days: u32,
    /// Also remove records that no backup job has copied. They are then lost
    #[arg(long)]
    without_backup: bool,
    /// Only this node; can be repeated [default: all members]
    #[arg(long, value_name = "ID")]
    node: Vec<NodeId>,
}

pub async fn prune(connect: &ConnectArgs, args: PruneArgs) -> Result<(), Failure> {
    let (client, PruneArgs { keep_days, without_backup, node }) = (connect.operator()?, args);
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    let mut was_full = false;
    for node_id in RegionHeads::fetch(&client).await?.select(&node) {
        let request = v1::PruneAuditTrailRequest { node_id, keep_days, without_backup };
        let pruned = client.call(request);
        match pruned.await.map(|response| response.removed_records) {
            Ok(Some(0)) => failures.push(
                Failure::new(format!(
                    "the disk of node {node_id} is nearly full, and none of its files may go"
                ))
                .next(format!(
                    "{}{}enlarge the disk",
                    if without_backup {
                        ""
                    } else {
                        "run `keyward backup run` at least ten seconds from now, or "
                    },
                    if keep_days == 0 { "" } else { "lower --keep-days, or " }
                )),
            ),
            Ok(removed) => {
                was_full |= removed.is_some();
                rows.push(row![
                    Node = node_id,
                    WasNearlyFull = removed.is_some(),
                    RemovedRecords = removed.unwrap_or(0)
                ]);
            }
            Err(error) => failures.push(Failure::from(error).about(format_args!("node {node_id}"))),
        }
    }
    if !rows.is_empty() {
        print_list(connect.output, "Nodes", &rows);
    }
    if was_full {
        errln!(
            "note: `keyward cluster status --check` shows in a few seconds whether that was enough"
        );
    }
    let last = failures.pop();
    failures.iter().for_each(|failure| errln!("error: {failure}"));
    last.map_or(Ok(()), Err)
}
