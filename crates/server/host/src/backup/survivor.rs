//! `keyward cluster recover --store`. If the store has what the survivor lacks, both are restored instead.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use keyward_backup::store::{S3Options, file_failure};
use keyward_terminal::output::{Format, errln};
use keyward_terminal::{ConnectArgs, Failure};

use super::restore::{Restore, Wanted, parse_options};
use super::sources::StoreSource;
use crate::cluster::recover::RecoverArgs;

/// The options of `keyward cluster recover`.
#[derive(Args)]
pub struct RecoverWithStore {
    #[command(flatten)]
    recover: RecoverArgs,
    /// A store of `keyward backup run`: a directory, or s3://BUCKET/PREFIX. If it has changes that this
    /// node lacks, the command restores the store and merges this node. Can be given several times
    #[arg(long, value_name = "STORE")]
    store: Vec<String>,
    /// The Region's recovery key, if this node's root does not open the store
    #[arg(long, value_name = "FILE", requires = "store")]
    recovery_key: Vec<PathBuf>,
    #[command(flatten)]
    s3: S3Options,
}

impl RecoverWithStore {
    pub async fn run(self, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
        let Some(lacked) = self.lacked(connect).await? else {
            return crate::cluster::recover::recover(self.recover, format).await;
        };
        if format == Format::Table {
            errln!(
                "{lacked} has changes that this node lacks. So a recovery restores that, and merges this node."
            );
        }
        let Some((config, data)) = self.recover.confirmed(format).await? else { return Ok(()) };
        let mut aside = OsString::from(data.components().as_path());
        aside.push(".before-recovery");
        let aside = PathBuf::from(aside);
        let record = data.join("roots.toml").exists().then(|| aside.join("roots.toml"));
        let options = [("--config", config), ("--merge", aside.clone())].into_iter();
        let options = options.chain(record.map(|file| ("--roots-of", file)));
        let options =
            options.chain(self.recovery_key.iter().map(|it| ("--recovery-key", it.clone())));
        let args = parse_options(options.map(|(option, path)| (option, path.into())))?;
        let stores =
            self.store.iter().map(|location| keyward_backup::open(connect, location, &self.s3));
        let restore =
            Restore { args, stores: stores.collect::<Result<_, _>>()?, wanted: Wanted::default() };
        // This fails if the new name is that of a directory with files.
        std::fs::rename(&data, &aside).map_err(|error| {
            file_failure(&format!("move {} to", data.display()), &aside)(error).next(
                "move its content to another directory, and run `keyward backup restore --from STORE \
                 --from THAT_DIRECTORY`",
            )
        })?;
        let restored = restore.run(connect, Some(format), &std::env::temp_dir()).await;
        if restored.is_err() {
            std::fs::rename(&aside, &data).map_err(file_failure("move back", &aside))?;
        } else if format == Format::Table {
            errln!("The node's former data stays in {}.", aside.display());
        }
        restored.map(drop)
    }

    /// Returns the first end of the stores that the survivor lacks.
    async fn lacked(&self, connect: &ConnectArgs) -> Result<Option<String>, Failure> {
        if self.store.is_empty() {
            return Ok(None);
        }
        let survivor = self.recover.read_survivor().await?;
        let region_id = hex::encode(survivor.state().region_id());
        let mut lacked = None;
        for location in &self.store {
            let source =
                StoreSource::read(keyward_backup::open(connect, location, &self.s3)?).await?;
            source.check_region(&region_id)?;
            let (store, catalog) = source.with_catalog();
            let ends = catalog.ends(store, &region_id).await;
            if ends.iter().all(|end| end.place.is_none()) {
                return Err(Failure::new(format!(
                    "{} has no backup from Region version 11 or later, so nothing was compared or changed",
                    store.url("")
                ))
                .next("pass --store what this Region's `keyward backup run` had as --to, or omit it"));
            }
            let has = |place| survivor.has_passed(&place) || survivor.state().includes(&place);
            let end = ends.iter().find(|end| match end.place {
                Some(_) => !end.places().into_iter().any(has),
                None => end.snapshot.standing.is_none() && source.may_be_an_end(end.snapshot),
            });
            let orphan = catalog.later_orphan(store).await.map(|part| &part.name);
            let name = end.map(|end| &end.snapshot.object.object.name).or(orphan);
            lacked = lacked.or(name.map(|name| store.url(name)));
        }
        if lacked.is_none() {
            errln!("This node has all changes that {} has.", self.store.join(" and "));
        }
        Ok(lacked)
    }
}
