//! The way from any sources to the planner. `backup restore`, `backup rehearse` and `cluster recover` all
//! take it.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use clap::{Args, FromArgMatches};
use keyward_backup::catalog::Snapshot;
use keyward_backup::earlier;
use keyward_backup::layout::SNAPSHOTS;
use keyward_backup::store::{S3Options, Store, file_failure};
use keyward_model::Timestamp;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, Failure};

use super::chain::{Chain, Choice, Gaps};
use super::sources::{self, StoreSource};
use crate::snapshot::{RestoreArgs, Restored, data_directory};

/// The options of `keyward backup restore`, and of its other spelling, `keyward snapshot restore`.
#[derive(Args)]
pub struct RestoreFromStore {
    /// A backup store (a directory, or s3://BUCKET/PREFIX), a snapshot file, or the data directory of a
    /// lost node. Give it once for each source. The base is the first snapshot file, or else the newest
    /// state of the stores, or else the newest directory. The keys and revocations of all others are merged
    #[arg(long, env = "KEYWARD_BACKUP_STORE", value_name = "SOURCE", required = true)]
    from: Vec<String>,
    /// First install this kit of `keyward setup kits`, and afterwards start the node
    #[arg(long, value_name = "FILE", conflicts_with = "rehearsal")]
    kit: Option<PathBuf>,
    #[command(flatten)]
    wanted: Wanted,
    #[command(flatten)]
    restore: RestoreArgs,
    #[command(flatten)]
    s3: S3Options,
}

impl RestoreFromStore {
    /// Puts a source before those of `--from`.
    pub(crate) fn with_first_source(mut self, source: String) -> Self {
        self.from.insert(0, source);
        self
    }
}

/// Which state of the stores is the base.
#[derive(Args, Default)]
pub struct Wanted {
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
}

/// A restore whose sources are named.
pub struct Restore {
    /// The files and data directories to restore from, including the base if it is a file.
    pub args: RestoreArgs,
    pub stores: Vec<Store>,
    pub wanted: Wanted,
}

/// Parses the options of a restore that another command makes.
pub fn parse_options<'a>(
    options: impl IntoIterator<Item = (&'a str, OsString)>,
) -> Result<RestoreArgs, Failure> {
    let words = options.into_iter().map(|(option, value)| {
        [option.into(), value]
            .into_iter()
            .filter(|it| !it.is_empty())
            .collect::<Vec<_>>()
            .join("=".as_ref())
    });
    let command = RestoreArgs::augment_args(clap::Command::new("restore").no_binary_name(true));
    let matches = command.try_get_matches_from(words);
    matches.and_then(|it| RestoreArgs::from_arg_matches(&it)).map_err(Failure::from_error)
}

pub async fn restore(connect: &ConnectArgs, options: RestoreFromStore) -> Result<(), Failure> {
    let RestoreFromStore { from, kit, wanted, restore: args, s3 } = options;
    let mut restore = Restore { args, stores: Vec::new(), wanted };
    restore.add_sources(connect, &from, &s3)?;
    let begin = |kit: PathBuf| crate::setup::Restoring::begin(&kit, &mut restore.args);
    let machine = kit.map(begin).transpose()?;
    restore.run(connect, Some(connect.output), &std::env::temp_dir()).await?;
    machine.map_or(Ok(()), crate::setup::Restoring::start)
}

/// What [`Restore::run`] has done.
pub struct Outcome {
    pub restored: Restored,
    /// The header of the base, and the path or URL of its snapshot.
    pub base: (keyward_snapshot::Header, String),
}

impl Restore {
    /// Adds the values of `--from`.
    pub fn add_sources(
        &mut self,
        connect: &ConnectArgs,
        sources: &[String],
        s3: &S3Options,
    ) -> Result<(), Failure> {
        let is_chosen = self.wanted.at.is_some() || self.wanted.snapshot_name.is_some();
        for source in sources {
            let path = PathBuf::from(source);
            if path.is_file() && !is_chosen && self.args.file == Path::new("") {
                self.args.file = path;
            } else if path.is_file() || data_directory(&path).join("state").is_dir() {
                self.args.tombstones.push(path);
            } else if source.contains("://") || path.exists() {
                self.stores.push(keyward_backup::open(connect, source, s3)?);
            } else {
                return Err(Failure::new(format!("{source} does not exist")).next(
                    "pass --from a store, a snapshot file or a data directory, or mount its volume",
                ));
            }
        }
        Ok(())
    }

    /// Downloads below `directory`. With a `format`, shows the plan and the result.
    pub async fn run(
        self,
        connect: &ConnectArgs,
        format: Option<Format>,
        directory: &Path,
    ) -> Result<Outcome, Failure> {
        let Self { mut args, stores: named, wanted } = self;
        let mut location = args.file.display().to_string();
        let temporary = || {
            tempfile::TempDir::with_prefix_in("keyward-restore-", directory)
                .map_err(file_failure("create a directory in", directory))
        };
        if named.is_empty() {
            if wanted.at.is_some() || wanted.snapshot_name.is_some() {
                return Err(Failure::usage(
                    "--at and --snapshot-name choose a state of a store, but no source is one",
                )
                .next("name the store with --from, or omit that option"));
            }
            let made = location.is_empty().then(temporary).transpose()?;
            if let Some(made) = &made {
                args.file = made.path().join("base");
                crate::snapshot::snapshot_newest_directory(&args, &args.file).await?;
            }
            let restored = crate::snapshot::restore(connect, format, &args, None).await?;
            return Ok(Outcome { restored, base: (args.header()?, location) });
        }
        let downloads = temporary()?;
        let mut stores = Vec::new();
        for store in named {
            stores.push(StoreSource::read(store).await?);
        }
        // An empty store may be an unmounted volume, with newer backups than the other stores.
        if let Some(empty) = stores.iter().find(|it| it.newest().is_none() && stores.len() > 1) {
            return Err(Failure::new(format!("{} has no snapshot", empty.store.url("")))
                .next("correct its name, or mount its volume. If its backups are gone, omit it"));
        }
        sources::sort(&mut stores);
        let (mut fetched, mut guess) = (None, None);
        if location.is_empty() {
            let (source, snapshot) =
                wanted.fetch(&stores, (&mut args, format.is_none()), downloads.path()).await?;
            (fetched, location) = (Some(snapshot), source.store.url(&snapshot.object.object.name));
            guess = earlier::guess_of_newest(&source.contents.catalog).or(sources::tie(&stores));
        }
        let base = args.header()?;
        let mut contents = sources::read(&stores, (&base, fetched), downloads.path()).await?;
        contents
            .guesses
            .extend(guess.filter(|_| wanted.snapshot_name.is_none() && wanted.at.is_none()));
        let restored = crate::snapshot::restore(connect, format, &args, Some(&contents)).await?;
        Ok(Outcome { restored, base: (base, location) })
    }
}

impl Wanted {
    /// Downloads the base. Returns the snapshot that the newest state begins with, and its store.
    async fn fetch<'a>(
        &self,
        stores: &'a [Rc<StoreSource>],
        (args, is_rehearsal): (&mut RestoreArgs, bool),
        directory: &Path,
    ) -> Result<(&'a StoreSource, &'a Snapshot), Failure> {
        let (name, mut file) = (self.snapshot_name.as_deref(), directory.join("newest"));
        let is_named = |it: &Snapshot| name.is_none_or(|name| it.object.name() == name);
        let found = stores.iter().find(|it| it.contents.catalog.snapshots().iter().any(is_named));
        let source: &StoreSource = found.unwrap_or(&stores[0]);
        let chain = Chain::find(source.with_catalog(), Choice { name, at: None }, &file).await?;
        let recoverable = source.contents.manifest.as_ref().and_then(|it| it.recoverable.as_ref());
        if let Some(last) = recoverable.and_then(|it| it.strip_prefix(SNAPSHOTS)?.strip_prefix('/'))
            && args.has_recovery_key()
            && !chain.header.has_recovery_key()
        {
            let [name, root] = if is_rehearsal {
                ["--name", "--config"]
            } else {
                ["--snapshot-name", "--roots-of"]
            };
            return Err(Failure::new(format!(
                "the Region had no recovery key when {} was saved",
                chain.snapshot.object.name()
            ))
            .next(format!(
                "pass {name} {last}, the last snapshot that a recovery key opens. If a node's \
                 root is left, pass {root} instead of --recovery-key"
            )));
        }
        if !self.accept_gaps {
            chain.write_whole(&file).await?;
        } else if let Some(gap) = chain.write(&file, Gaps::Stop).await?.gap {
            let rest = directory.join("with-gaps");
            chain.write(&rest, Gaps::Skip).await?;
            args.later.with_gaps = Some((rest, gap));
        }
        if let Some(at) = self.at {
            args.later.newest = Some(std::mem::replace(&mut file, directory.join("earlier")));
            args.later.undo.clone_from(&self.undo);
            let then = sources::closest(stores, at).await?;
            let choice = Choice { name: None, at: self.at };
            Chain::find(then.with_catalog(), choice, &file).await?.write_whole(&file).await?;
        }
        args.file = file;
        Ok((source, chain.snapshot))
    }
}
