//! The copy of the Regions' files to which `keyward dev reset` returns. It is taken at the end of the
//! first start, while all processes are stopped.

use std::path::{Path, PathBuf};
use std::{fs, io};

use keyward_terminal::{Failure, replace_file};
use serde::{Deserialize, Serialize};

use crate::seed::Seed;
use crate::{DevRegion, directory, io_failure, s3};

const COPY: &str = "reset-copy";
/// Lists what the copy has. It is written last.
const MANIFEST: &str = "reset-copy/manifest.json";
/// Exists from the beginning of a first start until its copy is complete.
const PROMISED: &str = "seeding";
/// A marker file that exists while the saved copy is being restored.
const RESETTING: &str = "resetting";
/// What a node changes or loses in its directory. Its configuration and its log stay.
const NODE_FILES: [&str; 4] = ["data", "root.key", "node.key", "node.pem"];

#[derive(Serialize, Deserialize)]
struct Manifest {
    seed_sha256: Option<String>,
    /// Relative to the directory of `dev up`.
    paths: Vec<PathBuf>,
}

pub(crate) struct Baseline {
    directory: PathBuf,
}

impl Baseline {
    pub fn of(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    pub fn exists(&self) -> bool {
        self.directory.join(MANIFEST).exists()
    }

    /// Returns whether the first start has yet to save the copy for resets. Until it has, that
    /// start is incomplete.
    pub fn is_promised(&self) -> bool {
        self.directory.join(PROMISED).exists()
    }

    /// Records, at the beginning of a first start, whether it will save a copy for resets.
    pub fn promise(&self, takes_copy: bool) -> Result<(), Failure> {
        if self.is_promised() {
            directory::discard(&self.directory.join(COPY))?;
        }
        self.mark(PROMISED, takes_copy)
    }

    fn mark(&self, name: &str, is_set: bool) -> Result<(), Failure> {
        let path = self.directory.join(name);
        if is_set { replace_file(&path, b"") } else { remove(&path) }
            .map_err(io_failure("write", &path))
    }

    fn manifest(&self) -> Result<Manifest, Failure> {
        let path = self.directory.join(MANIFEST);
        let read = || Ok(serde_json::from_slice(&fs::read(&path)?)?);
        read().map_err(io_failure("read", &path))
    }

    /// Fails unless the Regions were created with this seed.
    pub fn check_seed(&self, seed: &Seed) -> Result<(), Failure> {
        if self.exists() && self.manifest()?.seed_sha256 == Some(seed.sha256()) {
            return Ok(());
        }
        Err(Failure::usage(format!("{} was not created with this seed", self.directory.display()))
            .next("choose an empty directory with --data, or omit --seed to keep its keys"))
    }

    pub fn save(&self, regions: &[DevRegion], seed: Option<&Seed>) -> Result<(), Failure> {
        let mut paths = vec![self.directory.join(s3::DIRECTORY)];
        for region in regions {
            paths.push(region.directory.join("pki"));
            let nodes = (1..=region.config.nodes).map(|node| region.node_directory(node));
            paths.extend(nodes.flat_map(|node| NODE_FILES.map(|name| node.join(name))));
        }
        let paths: Vec<PathBuf> = paths
            .iter()
            .filter_map(|path| Some(path.strip_prefix(&self.directory).ok()?.into()))
            .collect();
        for path in &paths {
            copy(&self.directory.join(path), &self.directory.join(COPY).join(path))
                .map_err(io_failure("copy", path))?;
        }
        let (manifest, path) = (
            Manifest { seed_sha256: seed.map(Seed::sha256), paths },
            self.directory.join(MANIFEST),
        );
        let text = serde_json::to_vec(&manifest).map_err(Failure::from_error)?;
        replace_file(&path, &text).map_err(io_failure("write", &path))?;
        self.mark(PROMISED, false)
    }

    /// Restores the saved copy. No node may be running.
    pub fn reset(&self) -> Result<(), Failure> {
        let manifest = self.manifest()?;
        self.mark(RESETTING, true)?;
        for path in &manifest.paths {
            let (saved, used) = (self.directory.join(COPY).join(path), self.directory.join(path));
            remove(&used).and_then(|()| copy(&saved, &used)).map_err(io_failure("reset", &used))?;
        }
        self.mark(RESETTING, false)
    }

    /// Completes a reset that was interrupted.
    pub fn finish_reset(&self) -> Result<(), Failure> {
        if self.directory.join(RESETTING).exists() { self.reset() } else { Ok(()) }
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match path.is_dir() {
        true => fs::remove_dir_all(path),
        false if path.exists() => fs::remove_file(path),
        false => Ok(()),
    }
}

/// Copies a file or a directory with its permissions, if it exists.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        fs::set_permissions(to, from.metadata()?.permissions())?;
        for entry in from.read_dir()? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else if from.is_file() {
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::copy(from, to)?;
    }
    Ok(())
}
