//! The commands of `keyward recovery-key` that only call a Region. `keyward_host` adds those that open the key's files.

use clap::Subcommand;
use keyward_client::Client;
use keyward_model::Risk;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, errln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields};

use crate::risks;

/// What to do about a Region without a recovery key.
pub const HOW_TO_SET: &str =
    "keyward recovery-key create recovery.key && keyward recovery-key set recovery.key.pub";

#[derive(Subcommand)]
pub enum RecoveryKeyCall {
    /// Show the Region's recovery key (operators only)
    #[command(after_help = "Example:\n  keyward recovery-key show")]
    Show,
    /// Remove the Region's recovery key: later snapshots open only with roots (operators only)
    #[command(after_help = "Example:\n  keyward recovery-key remove --keys-may-be-lost")]
    Remove {
        /// Accept that no later backup opens once the nodes are lost
        #[arg(long)]
        keys_may_be_lost: bool,
    },
}

impl RecoveryKeyCall {
    pub async fn run(self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        match self {
            Self::Show => print_key(format, fetch(&connect.operator()?).await?.as_ref()),
            Self::Remove { keys_may_be_lost: false } => {
                return Err(risks::refusal(Risk::NoRecoveryKey));
            }
            Self::Remove { keys_may_be_lost: true } => {
                let client = connect.operator()?;
                let fingerprint = fetch(&client).await?.ok_or_else(no_key)?.fingerprint;
                let request = v1::RemoveRecoveryKeyRequest { fingerprint: fingerprint.clone() };
                client.call(request).await?;
                risks::record(&client, Risk::NoRecoveryKey, "").await?;
                print_fields(format, &fields![Removed = fingerprint]);
            }
        }
        Ok(())
    }
}

/// Returns the error for a Region without a recovery key.
#[must_use]
pub fn no_key() -> Failure {
    Failure::new("the Region has no recovery key").next(HOW_TO_SET)
}

pub fn print_key(format: Format, key: Option<&v1::RecoveryKey>) {
    print_fields(
        format,
        &fields![
            Fingerprint = key.map(|key| &key.fingerprint),
            Set = key.map(|key| date(key.set_at.as_ref())),
            PinnedAuthority = key.map(|key| &key.authority_sha256),
            AuthorityReplaced = key.map(|key| key.authority_replaced)
        ],
    );
    if key.is_none() {
        errln!("warning: {}", no_key());
    }
}

/// Returns the Region's recovery key.
pub async fn fetch(client: &Client) -> Result<Option<v1::RecoveryKey>, Failure> {
    let request = v1::GetRecoveryKeyRequest {};
    let call = client.call(request);
    Ok(call.await?.recovery_key)
}
