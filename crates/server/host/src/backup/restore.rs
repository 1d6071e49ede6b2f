//! `keyward backup restore`: fetches a state from a store, and restores it.

use std::collections::BTreeMap;
use std::path::Path;

use clap::Args;
use keyward_model::Timestamp;
use keyward_node::RestoreArgs;
use keyward_object_store::Store;
use keyward_state::JournalPosition;
use keyward_terminal::output::errln;
use keyward_terminal::{ConnectArgs, Failure};

use super::chain::{Chain, Choice, Gaps};
use super::layout;
use super::manifest::Manifest;
use super::{StoreArgs, parts, snapshots};
use crate::snapshot::{download_directory, read_store};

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
    /// Take this snapshot of `keyward backup list`, with the changes after it, for the newest state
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
    let (store, downloads) = (args.store.open(connect)?, download_directory()?);
    let used = args.fetch(&store, downloads.path()).await?;
    let mut contents = read_store(&store, &args.restore.header()?, downloads.path()).await?;
    // The plan calls what it cannot use lost, and must not also recommend it.
    if let (Some((name, taken_ms)), Some(_)) =
        (&mut contents.newest_snapshot, &args.restore.later.with_gaps)
        && name == used.name()
    {
        *taken_ms = used.taken_ms;
    }
    keyward_node::restore(connect, connect.output, &args.restore, Some(&contents)).await
}

impl RestoreFromStore {
    /// Returns the snapshot that the newest state begins with.
    async fn fetch(
        &mut self,
        store: &Store,
        directory: &Path,
    ) -> Result<layout::StoredSnapshot, Failure> {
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
        self.restore.later.history_ends = history_ends(store, &chain.header.history).await?;
        Ok(chain.snapshot)
    }
}

/// Returns the last snapshot of each history but `current`, and where the parts after it end.
async fn history_ends(
    store: &Store,
    current: &str,
) -> Result<Vec<(String, JournalPosition)>, Failure> {
    // `read_store` warns of a manifest that cannot be read.
    let kept = Manifest::read(store).await.ok().flatten().map(|it| it.kept).unwrap_or_default();
    let mut ends = BTreeMap::new();
    for snapshot in
        layout::snapshots(store).await?.iter().filter(|it| kept.contains(&it.object.name))
    {
        let (name, header) = (snapshot.name(), snapshots::read(store, snapshot).await?.ok());
        match header.and_then(|(header, _)| Some((header.position()?, header.history))) {
            Some((end, history)) => drop(ends.insert(history, (name.to_owned(), end))),
            None => errln!(
                "warning: {name} ends an earlier history, and is damaged or from before Region \
                 version 11. Unless it was restored or merged, it may have further keys and revocations"
            ),
        }
    }
    ends.remove(current);
    parts::scan(store, |part| match ends.get_mut(part.history()) {
        Some((_, end)) if end.number < part.end.number => *end = part.end,
        _ => {}
    })
    .await?;
    Ok(ends.into_values().collect())
}
