//! The commands of `keyward root` that only call a Region. `keyward_host` adds those that read a root's options or a share.

use clap::Subcommand;
use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, check_secret_output, format_fields, outln, print_done, print_json, print_list,
    print_secret,
};
use keyward_terminal::{ConnectArgs, Failure, fields, row};
use serde_json::json;

#[derive(Subcommand)]
pub enum RootCall {
    /// List the roots of every node, and their health
    List,
    /// List the roots, and fail if one is unavailable or lacks a copy of a domain key. For scripts
    Status,
    /// Say which kinds of root a new node or a new root may have
    ///
    /// Members keep their roots, and `keyward diagnose` reports those of other kinds. A restore can use any root.
    #[command(
        after_help = "Examples:\n  keyward root admit pkcs11 tpm\n  keyward root admit --all"
    )]
    Admit {
        /// peers, file, passphrase, pkcs11, tpm, aws-kms or shamir. They replace the kinds that were admitted
        #[arg(value_name = "KIND", required_unless_present = "all")]
        kinds: Vec<String>,
        /// Admit every kind again
        #[arg(long, conflicts_with = "kinds")]
        all: bool,
    },
    /// Replace all roots in files and passphrases by roots that the other nodes unlock, while the Region serves
    ///
    /// The Region needs a recovery key, and all its nodes must run. If the command is interrupted, run it again.
    /// Under the two-person rule, it asks for two approvals for each node, one at a time.
    #[command(after_help = "Example:\n  keyward root move-to-peers")]
    MoveToPeers,
    /// Remove a root from a node. The last root of a node cannot be removed
    #[command(
        after_help = "Example:\n  keyward root remove 2 file:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a"
    )]
    Remove {
        /// Id of the node
        node: u64,
        /// Id of the root, from `keyward root list`
        root: String,
    },
    /// Take your own share of a new Shamir root. It is shown only once
    #[command(after_help = "Example:
  keyward root take-share 2 shamir:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a

The share belongs to the operator whose certificate is used (--operator-cert). `keyward root list` shows which shares
were taken.")]
    TakeShare {
        /// Id of the node
        node: u64,
        /// Id of the root, from `keyward root list`
        root: String,
    },
}

/// Lists the roots of all nodes.
pub async fn roots(client: &Client) -> Result<v1::ListRootsResponse, Failure> {
    let request = v1::ListRootsRequest {};
    Ok(client.call(request).await?)
}

fn print_roots(format: Format, listed: &v1::ListRootsResponse) {
    let share = |share: &v1::RootShare| match format {
        Format::Table => json!(format!("{} ({})", share.keeper, share.state)),
        Format::Json => fields![Keeper = share.keeper, State = share.state].into(),
    };
    let rows: Vec<_> = listed
        .roots
        .iter()
        .map(|root| {
            row![
                Node = root.node_id,
                Root = root.root_id,
                Health = root.health,
                Registered = root.registered,
                Copies = format!("{}/{}", root.copies, root.domain_keys),
                Place = root.location,
                Reason = root.reason,
                Shares = Vec::from_iter(root.shares.iter().map(share)),
                Admitted = !root.not_admitted,
                FreshDisk = listed.fresh_nodes.contains(&root.node_id)
            ]
        })
        .collect();
    match (format, listed.admitted_kinds.join(", ")) {
        (Format::Json, _) => {
            print_json(fields![Roots = rows, AdmittedKinds = listed.admitted_kinds])
        }
        (Format::Table, kinds) => {
            print_list(format, "Roots", &rows);
            let is_used = |it: &&v1::Root| {
                it.root_id.starts_with("peers:") && !listed.fresh_nodes.contains(&it.node_id)
            };
            let mut used = Vec::from_iter(
                listed.roots.iter().filter(is_used).map(|it| it.node_id.to_string()),
            );
            used.dedup();
            if !used.is_empty() {
                outln!(
                    "\nThe disk of node {} has had another root, which may still open keys. Replace each such node by \
                     one with a fresh disk (docs/operate/nodes.md#retire).",
                    used.join(", ")
                );
            }
            if !kinds.is_empty() {
                outln!("\nThe Region admits only these kinds: {kinds}");
            }
        }
    }
    if format == Format::Table && !listed.missing_nodes.is_empty() {
        let nodes: Vec<String> = listed.missing_nodes.iter().map(ToString::to_string).collect();
        outln!("\nno response from node {}", nodes.join(", "));
    }
    if format == Format::Table && !listed.cycle_warning.is_empty() {
        outln!("\n{}", listed.cycle_warning);
    }
}

fn check_cycle(listed: &v1::ListRootsResponse) -> Result<(), Failure> {
    match listed.cycle_warning.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(&listed.cycle_warning)),
    }
}

/// Removes a root from a node.
pub async fn remove(client: &Client, node: u64, root: String) -> Result<(), Failure> {
    let request = v1::RemoveRootRequest { node_id: node, root_id: root };
    client.call(request).await?;
    // Only a removal can close a cycle. It has succeeded, even if this call fails.
    let listed = roots(client).await.unwrap_or_default();
    check_cycle(&listed).map_err(|failure| failure.about("after the removal of this root"))
}

impl RootCall {
    pub async fn run(self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        match self {
            Self::List => print_roots(format, &roots(&connect.operator()?).await?),
            Self::Status => {
                let listed = roots(&connect.operator()?).await?;
                print_roots(format, &listed);
                check_cycle(&listed)?;
                // The health of a root is unknown until its first probe. That is no failure: each copy
                // of a domain key was opened as soon as it was sealed for the new root.
                let is_healthy = |root: &v1::Root| {
                    matches!(root.health.as_str(), "healthy" | "unknown")
                        && root.registered
                        && root.copies == root.domain_keys
                };
                if !listed.missing_nodes.is_empty() || !listed.roots.iter().all(is_healthy) {
                    return Err(Failure::new("not every root is healthy"));
                }
            }
            Self::Admit { kinds, all: _ } => {
                // Nobody should have to approve a misspelled kind.
                keyward_model::root_kinds::check_names(&kinds)
                    .map_err(|error| Failure::usage(error.message.to_string()))?;
                let client = connect.operator()?;
                client.call(v1::SetRootKindsRequest { kinds }).await?;
                print_roots(format, &roots(&client).await?);
            }
            Self::MoveToPeers => {
                let client = connect.operator()?;
                crate::move_to_peers::move_to_peers(&client).await?;
                print_roots(format, &roots(&client).await?);
            }
            Self::Remove { node, root } => {
                remove(&connect.operator()?, node, root).await?;
                print_done(
                    format,
                    "removed; its key file or token stays, but is not used any more",
                );
            }
            Self::TakeShare { node, root } => {
                let client = connect.operator()?;
                check_secret_output()?;
                let request = v1::TakeShareRequest { node_id: node, root_id: root };
                let share = client.call(request).await?;
                let fields = fields![Share = share.share, Number = share.index, Left = share.left];
                print_secret(
                    &format_fields(format, &fields),
                    "the share is lost, because it is handed out only once. If the other shares do not \
                 suffice (`keyward root list`), remove this root and add another one",
                )?;
            }
        }
        Ok(())
    }
}
