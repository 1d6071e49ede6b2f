//! Makes the base of a restore whose only sources are data directories.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use keyward_env::{Env, RealEnv};
use keyward_node::config::TimerProfile;
use keyward_raft::{POSITION_ROW, read_stopped_stores, state_position};
use keyward_service::snapshot_of_stopped_node;
use keyward_state::{Batch, MemStore, State, Store, StoreSnapshot, Table, sort_by_precedence};
use keyward_terminal::Failure;

use super::sources::{data_directory, read_directory};
use super::{RestoreArgs, target};
use crate::cluster::config_file::PlainRoot;
use crate::snapshot::offline_hsm::OfflineHsm;
use crate::snapshot::restore_error::io_error;

/// Writes a snapshot of the newest of the directories to `file`. They all stay sources, so the changes
/// that are only in a log are merged.
pub async fn snapshot_newest_directory(args: &RestoreArgs, file: &Path) -> Result<(), Failure> {
    const NEXT: &str = "pass the configuration of the node whose directory it is: --roots-of FILE";
    if args.has_recovery_key() {
        return Err(Failure::usage("a recovery key opens backups, but no data directory").next(
            format!(
                "add a store or a snapshot with --from. If none is left, omit the key, and {NEXT}"
            ),
        ));
    }
    // Only the restore of the snapshot creates a root.
    let args = &args.with_default_root(Some(PlainRoot::File));
    let mut states: Vec<(PathBuf, State)> = Vec::new();
    for directory in args.tombstones.iter().map(|source| data_directory(source)) {
        let (path, region_id) = (directory.clone(), states.first().map(|it| it.1.region_id()));
        let source = RealEnv.blocking(move || read_directory(path, region_id)).await?;
        states.extend(source.content.states().next().map(|state| (directory, state.clone())));
    }
    sort_by_precedence(&mut states, |(_, it)| {
        (it.precedence(), (it.journal().changes.total, it.time))
    });
    let newest = states.pop().and_then(|(path, it)| Some((path, it.region.clone()?, it)));
    let Some((directory, facts, state)) = newest else {
        return Err(Failure::usage("no source has a Region's state").next("name one with --from"));
    };
    let config = crate::cluster::config_file::planned_config(
        &args.node,
        &facts.region,
        TimerProfile::Default,
    )?;
    target::check_node(args, &config)?;
    let hsm = OfflineHsm::open(&config, &target::roots_to_open(args), "").await?.hsm;
    let opened = OfflineHsm::open_domain_keys(&hsm, &state).await;
    opened.map_err(|error| Failure::from_error(error).about(directory.display()).next(NEXT))?;
    let mut out = BufWriter::new(File::create_new(file).map_err(io_error("create", file))?);
    let path = directory.clone();
    let write = move || {
        read_stopped_stores::<RealEnv>(&path, &mut |rows, _| {
            let (position, entropy) = (position_of(rows)?, RealEnv.entropy());
            snapshot_of_stopped_node((rows, &position, &state), (&hsm, &*entropy), &mut out)
                .map_err(io::Error::other)
        })?;
        out.flush()
    };
    Ok(RealEnv.blocking(write).await.map_err(io_error("take a snapshot of", &directory))?)
}

fn position_of(rows: &dyn StoreSnapshot) -> io::Result<keyward_raft::StatePosition> {
    let (store, mut batch) = (MemStore::default(), Batch::default());
    if let Some(row) = rows.get(Table::Meta, POSITION_ROW)? {
        batch.put(Table::Meta, POSITION_ROW, row);
    }
    store.write(batch, false)?;
    state_position(&store)
}
