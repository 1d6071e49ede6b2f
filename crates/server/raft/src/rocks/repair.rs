//! Removes what a power cut left of unsynced writes, and nothing else
//! (`docs/decisions/0024-power-cuts.md`).
//!
//! RocksDB appends to its manifest and its write-ahead logs, so only their ends can be unsynced. A
//! repair cuts each file at its first damage. It is tried on a copy first, and is valid only if the
//! rows match their checksum and include every write that is known to have been synced.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use rocksdb::{DB, DBRecoveryMode, Options};
use rustix::fs::{FlockOperation, fcntl_lock};

use super::records::Intact;
use super::sync_mark::SyncMark;
use super::{INCOMING, Totals, damaged, other, sync_directory};

/// A manifest or a write-ahead log.
struct Appended {
    name: String,
    length: u64,
    /// The length after the repair.
    kept: u64,
}

impl Appended {
    fn is_cut(&self) -> bool {
        self.kept < self.length
    }
}

/// The state of a database's files.
pub(super) struct Survey {
    path: PathBuf,
    /// Whether each write was synced before the next one began.
    syncs_every_write: bool,
    /// The number of writes that the database must have.
    pub(super) synced: u64,
    /// The manifest, and then the write-ahead logs, the oldest first.
    files: Vec<Appended>,
}

impl Survey {
    /// Reads the files of the database in `path`.
    pub(super) fn of(path: &Path, syncs_every_write: bool) -> io::Result<Self> {
        let synced = SyncMark::read(path)?;
        let mut survey =
            Self { path: path.to_owned(), syncs_every_write, synced, files: Vec::new() };
        let names = names(path)?;
        let current = fs::read_to_string(path.join("CURRENT")).unwrap_or_default();
        // RocksDB reports a missing manifest.
        let Some(manifest) = names.iter().find(|name| *name == current.trim()) else {
            return Ok(survey);
        };
        let number = |name: &str| name.strip_suffix(".log")?.parse::<u64>().ok();
        let mut logs: Vec<_> = names.iter().filter(|name| number(name).is_some()).collect();
        logs.sort_by_key(|name| number(name));
        for name in [manifest].into_iter().chain(logs) {
            let bytes = fs::read(path.join(name))?;
            let intact = Intact::of(&bytes);
            if syncs_every_write && name != manifest && intact.has_later_batch(&bytes) {
                let at = intact.length;
                let what = format!("{name} is damaged after byte {at}, where it was synced");
                return Err(damaged(path, &what));
            }
            let (length, kept) = (bytes.len() as u64, intact.length as u64);
            survey.files.push(Appended { name: name.clone(), length, kept });
        }
        Ok(survey)
    }

    /// Returns whether the files can be opened as they are. Of two write-ahead logs, the first may
    /// have lost whole records.
    pub(super) fn is_clean(&self) -> bool {
        self.files.len() <= 2 && !self.files.iter().any(Appended::is_cut)
    }

    /// Finds the repair that keeps the most, and returns a repaired copy in a subdirectory of
    /// `parent`. Does not change the database.
    pub(super) fn try_repair(&mut self, parent: &Path) -> io::Result<Trial> {
        let cuts = self.files.iter().filter(|file| file.is_cut());
        let cuts: Vec<_> = cuts
            .map(|file| format!("{} is damaged after byte {}. ", file.name, file.kept))
            .collect();
        let path = self.path.clone();
        let failed = |what: &str| damaged(&path, &(cuts.concat() + what));
        loop {
            let trial = Trial::create(self, parent)?;
            let totals = trial.totals().map_err(|error| {
                let (copy, original) = (trial.path.to_string_lossy(), path.to_string_lossy());
                failed(&error.to_string().replace(&*copy, &original))
            })?;
            // Rows do not match if a write-ahead log continues one that has lost its end.
            let may_drop = !totals.rows_match && !self.syncs_every_write;
            // The oldest one is deleted only after the manifest is synced. So if it does not continue
            // a damaged manifest, the damage is not from a power cut.
            let needed = 1 + usize::from(self.files.first().is_some_and(Appended::is_cut));
            match self.files.iter_mut().skip(needed).rfind(|log| log.kept > 0) {
                Some(newest) if may_drop => newest.kept = 0,
                _ => {
                    return totals.check(self.synced).map(|()| trial).map_err(|what| failed(&what));
                }
            }
        }
    }
}

/// Repairs the database in `path`, if necessary. Returns the number of writes that it must have.
pub(super) fn repair(path: &Path, syncs_every_write: bool) -> io::Result<u64> {
    let mut survey = Survey::of(path, syncs_every_write)?;
    if !survey.is_clean() {
        drop(survey.try_repair(path.parent().unwrap_or(path))?);
        // The newest first, so that an interrupted repair has the same result when it is repeated.
        for cut in survey.files.iter().rev().filter(|file| file.is_cut()) {
            let name = path.join(&cut.name);
            let file = File::options().write(true).open(&name)?;
            file.set_len(cut.kept)?;
            file.sync_all()?;
            tracing::warn!(file = %name.display(), offset = cut.kept, bytes = cut.length - cut.kept,
                "removed the damaged end of a file, as a power cut leaves it");
        }
        sync_directory(path)?;
    }
    Ok(survey.synced)
}

/// Takes RocksDB's own lock, until the file is dropped. The files of a running node must not be
/// repaired or removed.
pub(super) fn lock(path: &Path) -> io::Result<File> {
    let name = path.join("LOCK");
    let file = File::options().write(true).create(true).truncate(false).open(&name)?;
    fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| other(format!("cannot lock {}: {error}", name.display())))?;
    Ok(file)
}

fn names(path: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
}

/// Returns the options for reading a database without changing it.
pub(super) fn read_only() -> Options {
    let mut options = Options::default();
    // Without this, RocksDB crashes if the manifest names a write-ahead log.
    options.set_track_and_verify_wals_in_manifest(true);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_max_open_files(256);
    options
}

/// A repaired copy of a database, for reading. Unchanged files are links. Removed when dropped.
pub(super) struct Trial {
    pub(super) path: PathBuf,
}

impl Trial {
    fn create(survey: &Survey, parent: &Path) -> io::Result<Self> {
        let mut number = 0_u64;
        let trial = loop {
            // After a crash, the next start removes a directory of this name.
            let path = parent.join(format!("{INCOMING}keyward-{}-{number}", std::process::id()));
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => break Self { path },
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => {
                    return Err(other(format!("cannot create {}: {error}", path.display())));
                }
            }
        };
        let original = fs::canonicalize(&survey.path)?;
        for name in names(&original)? {
            let (from, to) = (original.join(&name), trial.path.join(&name));
            match survey.files.iter().find(|file| file.name == name && file.is_cut()) {
                Some(cut) => {
                    io::copy(&mut File::open(from)?.take(cut.kept), &mut File::create_new(to)?)?;
                }
                None => symlink(from, to)?,
            }
        }
        Ok(trial)
    }

    fn totals(&self) -> Result<Totals, rocksdb::Error> {
        let families = DB::list_cf(&Options::default(), &self.path)?;
        let db = DB::open_cf_for_read_only(&read_only(), &self.path, &families, false)?;
        Totals::read(&db, families.iter().map(String::as_str))
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(directory = %self.path.display(), %error, "failed to remove a copy");
        }
    }
}
