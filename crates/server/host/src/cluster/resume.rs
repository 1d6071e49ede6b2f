//! `keyward cluster resume`: lets a suspended node take part again, with its data.

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_node::config::ConfigFile;
use keyward_terminal::output::{Format, errln, outln, print_fields};
use keyward_terminal::{Failure, fields};

use crate::cluster::stopped::StoppedNode;

/// The options of `keyward cluster resume`.
#[derive(Args, Clone, Debug)]
pub struct ResumeArgs {
    #[command(flatten)]
    node: ConfigFile,
    /// Confirm that the recovered or restored nodes are stopped for good. Without it, nothing changes
    #[arg(long)]
    yes: bool,
}

/// Shows whether the node is suspended. Ends the suspension only with `--yes`.
pub async fn resume(args: ResumeArgs, format: Format) -> Result<(), Failure> {
    let node = StoppedNode::open(&args.node.config).await?;
    let (me, was_suspended) = (node.id, node.is_suspended()?);
    let resumed = was_suspended && args.yes;
    let fields = fields![
        NodeId = me,
        Suspended = was_suspended && !resumed,
        Resumed = resumed,
        LastEntry = node.found.last.0,
        Keys = node.found.keys
    ];
    if resumed {
        node.record("ResumeNode", &[]).await?;
        let written = RealEnv.blocking(move || keyward_raft::resume(&node.log)).await;
        written.map_err(|e| Failure::new(format!("cannot write the log: {e}")))?;
    }
    print_fields(format, &fields);
    if was_suspended && !resumed {
        errln!(
            "\nNothing was changed. The Region was recovered or restored without node {me}. This \
             disk lacks what the recovered Region has acknowledged since, including revocations, \
             and nothing is merged. To continue with this disk all the same, stop the recovered \
             nodes for good, and run on each suspended node: keyward cluster resume --config {} \
             --yes",
            args.node.config.display()
        );
    } else if format == Format::Table && resumed {
        outln!(
            "\nNode {me} was resumed. Start it: systemctl start keyward\nIt suspends again if a \
             recovered or restored node still runs."
        );
    } else if format == Format::Table {
        outln!("\nNode {me} is not suspended, so nothing was changed.");
    }
    Ok(())
}
