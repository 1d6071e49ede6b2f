//! `keyward recovery-key`: the key that opens a Region's snapshots after all its roots are lost
//! (`docs/decisions/0026-recovery-keys.md`).

use std::path::{Path, PathBuf};

use clap::Subcommand;
use keyward_authority::fingerprint;
use keyward_client::{Client, Retry};
use keyward_commands::recovery_key::{RecoveryKeyCall, fetch, no_key, print_key};
use keyward_node::recovery_key::{Created, PublicPart, create, read_public};
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, pem};
use serde_json::json;

/// The commands of `keyward recovery-key`.
#[derive(Subcommand)]
pub enum RecoveryKeyCommand {
    /// Create a recovery key, whole or in shares, and its public part FILE.pub. Needs no
    /// connection. The key pins the authority in --ca (KEYWARD_CA)
    #[command(after_help = "Examples:
  keyward recovery-key create /media/safe/recovery.key --ca /etc/keyward/ca.pem
  keyward recovery-key create recovery.key --shares 5 --needed 3")]
    Create {
        /// New file for the key. Shares go to FILE.1, FILE.2 and so on
        file: PathBuf,
        /// Split the key into this many shares, 2 to 16
        #[arg(long, requires = "needed", value_name = "COUNT")]
        shares: Option<u8>,
        /// Number of shares that give the key
        #[arg(long, requires = "shares", value_name = "COUNT")]
        needed: Option<u8>,
    },
    /// Set or replace the Region's recovery key: every later snapshot opens with it (operators
    /// only)
    #[command(after_help = "Example:\n  keyward recovery-key set recovery.key.pub")]
    Set {
        /// The public part
        file: PathBuf,
    },
    /// Pin the Region's authority in a recovery key that was created without --ca. Asks the Region,
    /// as an operator, unless --authority is given
    #[command(after_help = "Examples:
  keyward recovery-key pin recovery.key
  keyward recovery-key pin recovery.key.2 --authority ca.pem")]
    Pin {
        /// The key, or some of its shares. The files are rewritten
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Certificate (PEM) of the authority that the Region had when the key was set
        #[arg(long, value_name = "FILE")]
        authority: Option<PathBuf>,
        /// Replace another pin. The key then rejects the snapshots of that authority
        #[arg(long)]
        force: bool,
    },
    #[command(flatten)]
    Call(RecoveryKeyCall),
}

/// Runs a command.
pub async fn recovery_key(
    connect: &ConnectArgs,
    command: RecoveryKeyCommand,
) -> Result<(), Failure> {
    let format = connect.output;
    match command {
        RecoveryKeyCommand::Create { file, shares, needed } => {
            let authority = connect.ca.as_deref().map(only_authority).transpose()?;
            print_created(format, &create(&file, needed.zip(shares), authority.as_deref())?);
        }
        RecoveryKeyCommand::Set { file } => {
            let (public, client) = (read_public(&file)?, connect.operator()?);
            register(&client, &public).await?;
            print_key(format, fetch(&client).await?.as_ref());
            if public.pin.is_none() {
                errln!("{NOT_PINNED}");
            }
        }
        RecoveryKeyCommand::Call(command) => command.run(connect, format).await?,
        RecoveryKeyCommand::Pin { files, authority, force } => {
            let pin = match authority {
                Some(file) => {
                    let pin = fingerprint(&only_authority(&file)?);
                    keyward_node::recovery_key::write_pin(&files, pin, None, force).map(|()| pin)?
                }
                None => pin_by_region(&connect.operator()?, &files, force).await?,
            };
            let pinned = json!(hex::encode(pin));
            print_fields(format, &fields![Files = files, PinnedAuthority = pinned]);
        }
    }
    Ok(())
}

const NOT_PINNED: &str = "Once the key is set, run `keyward recovery-key pin` on it, or on each share. Until then, \
     a restore needs the Region's CA file too.";

fn only_authority(file: &Path) -> Result<Vec<u8>, Failure> {
    let [authority] = <[_; 1]>::try_from(pem::authorities(file)?).map_err(|all| {
        Failure::new(format!("{} has {} authorities", file.display(), all.len()))
            .next("a recovery key is for one Region: pass a file with only its authority")
    })?;
    Ok(authority)
}

fn print_created(format: Format, created: &Created) {
    print_fields(
        format,
        &fields![
            Fingerprint = created.public.fingerprint(),
            PinnedAuthority = created.public.pin.map(hex::encode),
            SecretFiles = created.secrets,
            PublicFile = created.public_file
        ],
    );
    if created.public.pin.is_none() {
        errln!("{NOT_PINNED}");
    }
    if format == Format::Table {
        errln!(
            "The key opens nothing until you set it: keyward recovery-key set {}\nKeep the secret \
             files offline, apart from the nodes and the snapshots.",
            created.public_file.display()
        );
    }
}

/// Sets the Region's recovery key.
async fn register(client: &Client, public: &PublicPart) -> Result<(), Failure> {
    let request = v1::SetRecoveryKeyRequest {
        public_key: public.key.clone(),
        authority_sha256: public.pin.map(hex::encode),
    };
    client.call_with(Retry::Safe, request).await?;
    Ok(())
}

/// Pins the Region's authority in the files of its recovery key.
pub async fn pin(client: &Client, files: &[PathBuf]) -> Result<(), Failure> {
    pin_by_region(client, files, false).await.map(drop)
}

async fn pin_by_region(
    client: &Client,
    files: &[PathBuf],
    force: bool,
) -> Result<keyward_node::recovery_key::Pin, Failure> {
    let key = fetch(client).await?.ok_or_else(no_key)?;
    let pin = hex::FromHex::from_hex(&key.authority_sha256)
        .map_err(|e| Failure::new(format!("the Region names an invalid authority: {e}")))?;
    keyward_node::recovery_key::write_pin(files, pin, Some(&key.fingerprint), force).map(|()| pin)
}
