//! `keyward root`: the commands that read a root's options, its token or a share.
//! `keyward_commands::roots` has those that only call a Region.

use std::io::IsTerminal;

use clap::Subcommand;
use keyward_client::Client;
use keyward_commands::risks;
use keyward_commands::roots::{RootCall, remove, roots};
use keyward_hsm::Sharing;
use keyward_input::{Input, Kind};
use keyward_model::Risk;
use keyward_proto::v1;
use keyward_roots::RootSpec;
use keyward_terminal::output::{Format, outln, print_done, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, prompt};

use crate::root_probe::{ProbeArgs, probe};

/// The commands of `keyward root`.
#[derive(Subcommand)]
pub enum RootCommand {
    #[command(flatten)]
    Call(RootCall),
    /// Say whether a PKCS#11 token on this host works as a root or for a custom key store, and how
    /// fast it is. Changes nothing in the token
    Probe(ProbeArgs),
    /// Add a root to a node: open an existing one, or create it. Returns once every domain key is
    /// sealed for it
    #[command(after_help = "Examples:
  keyward root add 2 peers
  keyward root add 2 pkcs11 --module /usr/lib/softhsm/libsofthsm2.so --token-label keyward --key-label root-2 \\
      --pin-file /etc/keyward/pin
  keyward root add 2 tpm --path /etc/keyward/root.tpm --pcrs 0,7
  keyward root add 2 aws-kms --path /etc/keyward/root.kms --credentials-file /etc/keyward/root.credentials \\
      --key-arn arn:aws:kms:us-east-1:111122223333:alias/keyward-root
  keyward root add 2 shamir --path /etc/keyward/shares.root --needed 2 \\
      --keeper arn:aws:iam::111122223333:user/ada --keeper arn:aws:iam::111122223333:user/max \\
      --keeper arn:aws:iam::111122223333:user/lee

Each keeper of a share is an operator, and is the only one who can take that share: keyward root take-share")]
    Add {
        /// Id of the node
        node: u64,
        /// Accept that the node's disk opens every key, if this is the Region's first root in a file
        #[arg(long, global = true)]
        root_in_file: bool,
        #[command(subcommand)]
        spec: RootSpec,
    },
    /// Replace a root: add the new one, then remove the old one. For a Shamir root, use `add`, and
    /// `remove` once all shares are taken
    #[command(
        after_help = "Example:\n  keyward root rotate 2 file:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a peers"
    )]
    Rotate {
        /// Id of the node
        node: u64,
        /// Id of the old root, from `keyward root list`
        root: String,
        /// Accept that the node's disk opens every key, if this is the Region's first root in a file
        #[arg(long, global = true)]
        root_in_file: bool,
        #[command(subcommand)]
        spec: RootSpec,
    },
    /// Unlock a node whose root is of the kind peers, if it is alone or has moved
    #[command(after_help = "Examples:
  keyward root unlock kms-1.example.com:7100 --recovery-key /media/safe/recovery.key
  keyward root unlock kms-4.example.com:7100 --node 2")]
    Unlock(crate::unlock::UnlockArgs),
    /// Submit a share to unlock a Shamir root. The command prompts for the share, and does not show
    /// it
    #[command(after_help = "Example:\n  keyward root submit-share 2 \
                            shamir:3f9c0c6a7f4c2b1e8d5a6b7c8d9e0f1a")]
    SubmitShare {
        /// Id of the node
        node: u64,
        /// Id of the root, from `keyward root list`
        root: String,
    },
}

/// Adds a root to a node. All paths are those of the node.
async fn add(
    client: &Client,
    node: u64,
    mut spec: RootSpec,
    root_in_file: bool,
) -> Result<String, Failure> {
    let is_file = matches!(spec, RootSpec::File(_));
    if is_file && !root_in_file {
        risks::refuse_if_new(client, Risk::RootInFile, "").await?;
    }
    let keepers = match &mut spec {
        RootSpec::Shamir(root) => {
            root.shares = Some(u8::try_from(root.keepers.len()).unwrap_or(u8::MAX));
            root.keepers.clone()
        }
        RootSpec::Tpm(root) if root.any_boot_state => {
            root.pcrs = Some(Vec::new());
            Vec::new()
        }
        _ => Vec::new(),
    };
    let spec = toml::to_string(&spec).map_err(|e| Failure::new(e.to_string()))?;
    let request = v1::AddRootRequest { node_id: node, spec, keepers };
    let added = client.call(request).await?;
    if is_file && root_in_file {
        risks::record(client, Risk::RootInFile, "").await?;
    }
    // The root was added, even if this call fails.
    for root in roots(client).await.unwrap_or_default().roots {
        if root.root_id == added.root_id && !root.reason.is_empty() {
            keyward_terminal::output::errln!("warning: {}", root.reason);
        }
    }
    Ok(added.root_id)
}

pub async fn root(
    connect: &ConnectArgs,
    format: Format,
    command: RootCommand,
) -> Result<(), Failure> {
    match command {
        RootCommand::Call(command) => command.run(connect, format).await?,
        RootCommand::Probe(args) => probe(format, args).await?,
        RootCommand::Unlock(args) => crate::unlock::unlock(connect, args).await?,
        RootCommand::Add { node, spec, root_in_file } => {
            let shares = matches!(spec, RootSpec::Shamir(_));
            let id = add(&connect.operator()?, node, spec, root_in_file).await?;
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
        RootCommand::Rotate { node, root, spec, root_in_file } => {
            let client = &connect.operator()?;
            let id = add(client, node, spec, root_in_file).await?;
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
