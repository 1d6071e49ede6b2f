//! `keyward backup restore`: fetches a state from a store, and restores it.

use std::path::Path;

use clap::Args;
use keyward_model::Timestamp;
use keyward_node::RestoreArgs;
use keyward_object_store::Store;
use keyward_terminal::{ConnectArgs, Failure};

use super::chain::{Chain, Choice, Gaps};
use super::layout::StoredSnapshot;
use super::{StoreArgs, sources};

/// The options of `keyward backup restore`.
#[derive(Args)]
pub struct RestoreFromStore {
    /// Go back to this time, such as 2026-11-25T12:00:00Z. Later key material, revocations and deletions
    /// are kept [default: the newest state]
    #[arg(long, value_name = "TIME", value_parser = keyward_commands::usage::parse_time)]
    at: Option<Timestamp>,
    /// Also undo the later revocations of this key, access key, principal or IAM entity. Can be given
    /// several times
    #[arg(long, value_name = "ID|ARN", requires = "at")]
    undo: Vec<String>,
    /// Begin with this snapshot of `keyward backup list`, and the changes after it. Later states are merged
    #[arg(long, value_name = "NAME")]
    snapshot_name: Option<String>,
    /// Restore although parts of the newest state are missing or damaged. The intact ones are merged
    #[arg(long)]
    accept_gaps: bool,
    #[command(flatten)]
    restore: RestoreArgs,
    #[command(flatten)]
    store: StoreArgs,
}

pub async fn restore(connect: &ConnectArgs, mut args: RestoreFromStore) -> Result<(), Failure> {
    let (store, downloads) = (args.store.open(connect)?, sources::download_directory()?);
    let fetched = args.fetch(&store, downloads.path()).await?;
    let base = args.restore.header()?;
    let contents = sources::read(&store, (&base, Some(&fetched)), downloads.path()).await?;
    keyward_node::restore(connect, connect.output, &args.restore, Some(&contents)).await
}

impl RestoreFromStore {
    /// Returns the snapshot that the newest state begins with.
    async fn fetch(&mut self, store: &Store, directory: &Path) -> Result<StoredSnapshot, Failure> {
        let (mut file, later) = (directory.join("newest"), &mut self.restore.later);
        let chain =
            Chain::find(store, Choice { name: self.snapshot_name.as_deref(), at: None }, &file)
                .await?;
        if !self.accept_gaps {
            chain.write_whole(&file).await?;
        } else if let Some(gap) = chain.write(&file, Gaps::Stop).await?.gap {
            let rest = directory.join("with-gaps");
            chain.write(&rest, Gaps::Skip).await?;
            later.with_gaps = Some((rest, gap));
        }
        if self.at.is_some() {
            later.newest = Some(std::mem::replace(&mut file, directory.join("earlier")));
            later.undo.clone_from(&self.undo);
            Chain::find(store, Choice { name: None, at: self.at }, &file)
                .await?
                .write_whole(&file)
                .await?;
        }
        self.restore.file = file;
        Ok(chain.snapshot)
    }
}
