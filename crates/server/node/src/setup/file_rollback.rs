//! Undoes changes to a node's files if its setup fails: removes new files, and moves old ones back.

use std::fs;
use std::path::{Path, PathBuf};

use keyward_terminal::Failure;

use super::record::Record;
use crate::config::{Config, SPLITS_FILE};

/// The directory in which a restore fills the stores, in the data directory.
const DRAFT_DIRECTORY: &str = ".restoring";

/// A guard that undoes the recorded changes when it is dropped, unless they were committed.
#[derive(Default)]
pub struct FileRollback {
    /// Paths that did not exist before the command.
    created: Vec<PathBuf>,
    /// Directories that did not exist. Others may use them too, so they are removed only if empty.
    directories: Vec<PathBuf>,
    /// Moved files: the old path and the new one.
    moved: Vec<(PathBuf, PathBuf)>,
    /// Files that get another content, with their former one.
    rewritten: Vec<(PathBuf, Vec<u8>)>,
    /// The node whose data directory was empty before the command, and must be emptied again.
    node_to_empty: Option<Config>,
    committed: bool,
}

/// Checks that the node's data directory is empty or missing.
pub fn check_empty(config: &Config) -> Result<(), Failure> {
    let data = &config.node.data;
    if !data.exists() {
        return Ok(());
    }
    let mut holds = config.data_entries().map_err(io_error("read", data))?;
    holds.retain(|name| name != DRAFT_DIRECTORY);
    if Record::load(config).ok().flatten().is_some_and(|record| record.has_only_waited()) {
        holds.retain(|name| data.join(name) != Record::path(config));
    }
    if holds.is_empty() {
        return Ok(());
    }
    let (data, holds) = (data.display(), holds.join(", "));
    Err(Failure::new(format!(
        "{data} is not empty ({holds}): it belongs to a running or a lost node"
    ))
    .next(
        "if that node is lost, move the directory away (mv DIR DIR.lost), and pass it, so \
         that its newer keys and its deletions are kept: --from DIR.lost",
    ))
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    move |why| Failure::new(format!("cannot {what} {}: {why}", path.display()))
}

impl FileRollback {
    /// Begins a restore into the node's data directory, which must be empty. Creates the directory
    /// in which the stores are filled, and returns its path.
    pub fn begin_restore(&mut self, config: &Config) -> Result<PathBuf, Failure> {
        check_empty(config)?;
        let data = &config.node.data;
        self.will_create_directories_above(data);
        self.will_create(data);
        fs::create_dir_all(data).map_err(io_error("create", data))?;
        let draft = data.join(DRAFT_DIRECTORY);
        if draft.exists() {
            // An interrupted restore left the draft behind.
            fs::remove_dir_all(&draft).map_err(io_error("remove", &draft))?;
        }
        fs::create_dir(&draft).map_err(io_error("create", &draft))?;
        self.created.push(draft.clone());
        Ok(draft)
    }

    /// Records a file that was created.
    pub fn created(&mut self, path: &Path) {
        self.created.push(path.to_owned());
    }

    /// Records the content of a file that will get another one.
    pub fn will_rewrite(&mut self, path: &Path, content: &[u8]) {
        self.rewritten.push((path.to_owned(), content.to_vec()));
    }

    /// Records a path that other code will create.
    pub fn will_create(&mut self, path: &Path) {
        if !path.exists() {
            self.created.push(path.to_owned());
        }
    }

    /// Records the directories that are missing above a path that will be created.
    pub fn will_create_directories_above(&mut self, path: &Path) {
        let missing = path.ancestors().skip(1).take_while(|above| !above.exists());
        self.directories.extend(missing.map(Path::to_owned));
    }

    /// Prepares for writing a file: creates its directory, and moves an existing file aside. Returns
    /// the new path of that file.
    pub fn make_room(&mut self, path: &Path) -> Result<Option<PathBuf>, Failure> {
        let aside = self.move_aside(path)?;
        self.will_create_directories_above(path);
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory).map_err(io_error("create", directory))?;
        }
        self.will_create(path);
        Ok(aside)
    }

    /// Records a data directory that other code will fill. If the directory exists already, the
    /// rollback empties it and does not remove it, because it may be a mounted volume.
    pub fn will_fill_data_directory(&mut self, config: &Config) {
        self.will_create(&config.node.data);
        self.node_to_empty = config.node.data.exists().then(|| config.clone());
    }

    /// Records a root that other code will create.
    pub fn will_create_root(&mut self, config: &Config) {
        self.will_create(&config.node.data.join(SPLITS_FILE));
        if let Some(path) = config.root.new_file() {
            self.will_create(path);
        }
    }

    /// Moves a file of a lost node aside, if it exists. Returns the new path.
    pub fn move_aside(&mut self, path: &Path) -> Result<Option<PathBuf>, Failure> {
        if !path.exists() {
            return Ok(None);
        }
        let aside = (1..).map(|number| {
            let mut name = path.as_os_str().to_owned();
            name.push(format!(".lost-{number}"));
            PathBuf::from(name)
        });
        let Some(aside) = aside.take(1000).find(|aside| !aside.exists()) else {
            let why = "the names .lost-1 to .lost-1000 are taken";
            return Err(Failure::new(format!("cannot move {} aside: {why}", path.display())));
        };
        fs::rename(path, &aside).map_err(io_error("move", path))?;
        self.moved.push((path.to_owned(), aside.clone()));
        Ok(Some(aside))
    }

    /// Moves the stores into the data directory, and keeps all changes. The log is moved first:
    /// after a crash between the two moves, the node finds a log without a state, reports this and
    /// exits.
    pub fn finish(mut self, config: &Config, draft: &Path) -> Result<(), Failure> {
        let data = &config.node.data;
        for name in ["log", "state"] {
            let target = data.join(name);
            fs::rename(draft.join(name), &target).map_err(io_error("write", &target))?;
            self.created.push(target);
        }
        fs::remove_dir_all(draft).map_err(io_error("remove", draft))?;
        let synced = fs::File::open(data).and_then(|directory| directory.sync_all());
        synced.map_err(io_error("sync", data))?;
        self.commit();
        Ok(())
    }

    /// Keeps all changes.
    pub fn commit(&mut self) {
        self.committed = true;
    }
}

impl Drop for FileRollback {
    fn drop(&mut self) {
        if self.committed {
            return;
        }
        let filled = self.node_to_empty.iter().flat_map(|config| {
            let entries = config.data_entries().unwrap_or_default();
            entries.into_iter().map(|name| config.node.data.join(name))
        });
        for path in filled.chain(self.created.iter().rev().cloned()) {
            if path.is_dir() {
                drop(fs::remove_dir_all(path));
            } else {
                drop(fs::remove_file(path));
            }
        }
        for (target, aside) in self.moved.iter().rev() {
            drop(fs::rename(aside, target));
        }
        for (path, content) in &self.rewritten {
            drop(keyward_terminal::replace_file(path, content));
        }
        self.directories.sort();
        self.directories.iter().rev().for_each(|directory| drop(fs::remove_dir(directory)));
    }
}
