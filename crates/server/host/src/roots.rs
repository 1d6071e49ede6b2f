//! `keyward root`: manages the root keys, for which the domain keys are sealed.

use std::io::IsTerminal;

use clap::Subcommand;
use keyward_client::Client;
use keyward_hsm::Sharing;
use keyward_input::{Input, Kind};
use keyward_proto::v1;
use keyward_roots::RootSpec;
use keyward_terminal::output::{
    Format, check_secret_output, format_fields, outln, print_done, print_fields, print_json,
    print_list, print_secret,
};
use keyward_terminal::{ConnectArgs, Failure, fields, prompt, row};
use serde_json::json;

use crate::root_probe::{ProbeArgs, probe};

/// The commands of `keyward root`.
#[derive(Subcommand)]
pub enum RootCommand {
    /// List the roots of every node, and their health
    List,
    /// List the roots, and fail if one is unavailable or lacks a copy of a domain key. For scripts
    Status,
    /// Say whether a PKCS#11 token on this host works as a root or for a custom key store, and how
    /// fast it is. Changes nothing in the token
    Probe(ProbeArgs),
    /// Add a root to a node: open an existing one, or create it. Returns once every domain key is
    /// sealed for it
    #[command(after_help = "Examples:
  keyward root add 2 file --path /etc/keyward/second.key
  keyward root add 2 pkcs11 --module /usr/lib/softhsm/libsofthsm2.so --token-label keyward --key-label root-2 \\
      --pin-file /etc/keyward/pin
  keyward root add 2 tpm --path /etc/keyward/root.tpm
  keyward root add 2 aws-kms --path /etc/keyward/root.kms --credentials-file /etc/keyward/root.credentials \\
      --key-arn arn:aws:kms:us-east-1:111122223333:alias/keyward-root
  keyward root add 2 shamir --path /etc/keyward/shares.root --needed 2 \\
      --keeper arn:aws:iam::111122223333:user/ada --keeper arn:aws:iam::111122223333:user/max \\
      --keeper arn:aws:iam::111122223333:user/lee

Each keeper of a share is an operator, and is the only one who can take that share: keyward root take-share")]
    Add {
        /// Id of the node
        node: u64,
        #[command(subcommand)]
        spec: RootSpec,
    },
    /// Say which kinds of root a new node or a new root may have
    ///
    /// Members keep their roots, and `keyward diagnose` reports those of other kinds. A restore can use any root.
    #[command(
        after_help = "Examples:\n  keyward root admit pkcs11 tpm\n  keyward root admit --all"
    )]
    Admit {
        /// file, passphrase, pkcs11, tpm, aws-kms or shamir. They replace the kinds that were admitted
        #[arg(value_name = "KIND", required_unless_present = "all")]
        kinds: Vec<String>,
        /// Admit every kind again
        #[arg(long, conflicts_with = "kinds")]
        all: bool,
    },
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
    /// Replace a root: add the new one, then remove the old one. For a Shamir root, use `add`, and
    /// `remove` once all shares are taken
    #[command(
        after_help = "Example:\n  keyward root rotate 2 file:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a file \
                      --path /etc/keyward/root-2027.key"
    )]
    Rotate {
        /// Id of the node
        node: u64,
        /// Id of the old root, from `keyward root list`
        root: String,
        #[command(subcommand)]
        spec: RootSpec,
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
    /// Submit a share to unlock a Shamir root. The command prompts for the share, and does not show
    /// it
    #[command(after_help = "Example:\n  keyward root submit-share 2 \
                            shamir:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a")]
    #[command(alias = "give-share")]
    SubmitShare {
        /// Id of the node
        node: u64,
        /// Id of the root, from `keyward root list`
        root: String,
    },
}

async fn roots(client: &Client) -> Result<v1::ListRootsResponse, Failure> {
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
                Admitted = !root.not_admitted
            ]
        })
        .collect();
    match (format, listed.admitted_kinds.join(", ")) {
        (Format::Json, _) => {
            print_json(fields![Roots = rows, AdmittedKinds = listed.admitted_kinds])
        }
        (Format::Table, kinds) => {
            print_list(format, "Roots", &rows);
            if !kinds.is_empty() {
                outln!("\nThe Region admits only these kinds: {kinds}");
            }
        }
    }
    if format == Format::Table && !listed.missing_nodes.is_empty() {
        let nodes: Vec<String> = listed.missing_nodes.iter().map(ToString::to_string).collect();
        outln!("\nno response from node {}", nodes.join(", "));
    }
    warn_of_cycle(listed);
}

fn warn_of_cycle(listed: &v1::ListRootsResponse) {
    if !listed.cycle_warning.is_empty() {
        keyward_terminal::output::errln!("warning: {}", listed.cycle_warning);
    }
}

/// Adds a root to a node. All paths are those of the node.
async fn add(client: &Client, node: u64, mut spec: RootSpec) -> Result<String, Failure> {
    let keepers = match &mut spec {
        RootSpec::Shamir(root) => {
            root.shares = Some(u8::try_from(root.keepers.len()).unwrap_or(u8::MAX));
            root.keepers.clone()
        }
        _ => Vec::new(),
    };
    let spec = toml::to_string(&spec).map_err(|e| Failure::new(e.to_string()))?;
    let request = v1::AddRootRequest { node_id: node, spec, keepers };
    let added = client.call(request).await?;
    // The root was added, even if this call fails.
    for root in roots(client).await.unwrap_or_default().roots {
        if root.root_id == added.root_id && !root.reason.is_empty() {
            keyward_terminal::output::errln!("warning: {}", root.reason);
        }
    }
    Ok(added.root_id)
}

async fn remove(client: &Client, node: u64, root: String) -> Result<(), Failure> {
    let request = v1::RemoveRootRequest { node_id: node, root_id: root };
    client.call(request).await?;
    // Only a removal can close a cycle. It has succeeded, even if this call fails.
    if let Ok(listed) = roots(client).await {
        warn_of_cycle(&listed);
    }
    Ok(())
}

pub async fn root(
    connect: &ConnectArgs,
    format: Format,
    command: RootCommand,
) -> Result<(), Failure> {
    match command {
        RootCommand::Probe(args) => probe(format, args).await?,
        RootCommand::List => print_roots(format, &roots(&connect.operator()?).await?),
        RootCommand::Status => {
            let listed = roots(&connect.operator()?).await?;
            print_roots(format, &listed);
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
        RootCommand::Add { node, spec } => {
            let shares = matches!(spec, RootSpec::Shamir(_));
            let id = add(&connect.operator()?, node, spec).await?;
            print_fields(format, &fields![NodeId = node, RootId = id]);
            if shares && format == Format::Table {
                outln!(
                    "\nNow each keeper must take a share, with the keeper's own certificate: \
                     keyward root take-share {node} {id}\nUntil then, the share is only in the \
                     memory of node {node}, and a restart loses it. `keyward root list` shows \
                     which shares were taken."
                );
            }
        }
        RootCommand::Admit { kinds, all: _ } => {
            // Nobody should have to approve a misspelled kind.
            keyward_state::RootKinds::new(&kinds)
                .map_err(|error| Failure::new(error.message.to_string()))?;
            let client = connect.operator()?;
            client.call(v1::SetRootKindsRequest { kinds }).await?;
            print_roots(format, &roots(&client).await?);
        }
        RootCommand::Remove { node, root } => {
            remove(&connect.operator()?, node, root).await?;
            print_done(format, "removed; its key file or token stays, but is not used any more");
        }
        RootCommand::Rotate { node, root, spec } => {
            let client = &connect.operator()?;
            let id = add(client, node, spec).await?;
            remove(client, node, root.clone()).await.map_err(|failure| {
                failure.next(format!(
                    "{id} was added, but the old one was not removed: keyward root remove {node} \
                     {root}"
                ))
            })?;
            print_fields(format, &fields![NodeId = node, RootId = id, Removed = root]);
            if format == Format::Table {
                outln!(
                    "\nUntil the next snapshot, backups open only with the old root or the recovery key."
                );
            }
        }
        RootCommand::TakeShare { node, root } => {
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
        RootCommand::SubmitShare { node, root } => {
            let client = connect.operator()?;
            let sharing = Sharing::new().map_err(Failure::from_error)?;
            let input = match std::io::stdin().is_terminal() {
                true => prompt::paste("Share", &|input| sharing.find(input).is_ok())?,
                false => Input::argument("-", Kind::TOKEN)?,
            };
            // Without a share the node is still asked, since the root may need none.
            let found = sharing.find(&input);
            let share = found.as_ref().map(|share| String::from_utf8_lossy(share.expose()));
            let share = share.unwrap_or_default().into_owned();
            let request = v1::SubmitShareRequest { node_id: node, root_id: root, share };
            let progress = client.call(request).await.map_err(|error| match found {
                Err(why) if error.reason() == keyward_model::Reason::InvalidShare => {
                    Failure::from(error).with_message_of(&why)
                }
                _ => error.into(),
            })?;
            if progress.given >= progress.needed {
                print_done(format, "the root is open");
            } else {
                print_done(
                    format,
                    &format!("{} of {} shares were submitted", progress.given, progress.needed),
                );
            }
        }
    }
    Ok(())
}
