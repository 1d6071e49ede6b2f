//! A root key in a file that other users cannot read.

use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_env::Entropy;

use super::core::{RootCore, root_arena, root_id, wrap_with_core};
use super::{RootFuture, RootKind, RootProvider};
use crate::arena::{Arena, Secret};
use crate::error::RootError;

const ROOT_KEY_BYTES: usize = 32;
/// File mode: the owner reads and writes, others have no access.
const OWNER_ONLY: u32 = 0o600;
/// The bits of a file mode that are about reading and writing.
const READ_AND_WRITE: u32 = 0o666;

/// A root key of 32 random bytes in a file of mode 0600. It is as safe as
/// the disk and the user account that hold it. Back it up separately from the data that it
/// protects.
pub struct FileRoot {
    path: PathBuf,
    core: RootCore,
}

impl FileRoot {
    /// Generates a root key and writes it to a new file. Creates the file's directory with mode
    /// 0700 if it does not exist. `allow_unlocked` is as in [`crate::ArenaConfig`].
    ///
    /// # Errors
    /// [`RootError::Exists`] if the file exists: a root is never overwritten. [`RootError::File`]
    /// if a file operation fails. Then no file is left behind.
    pub fn create(
        path: &Path,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let root_key = arena.random(&*entropy, ROOT_KEY_BYTES)?;
        write_new(path, root_key.expose())?;
        Self::from_key(path, &root_key, arena, entropy)
    }

    /// Reads the root key from a file that [`FileRoot::create`] made.
    ///
    /// # Errors
    /// [`RootError::Missing`], [`RootError::Input`], [`RootError::PermissionsTooOpen`] and
    /// [`RootError::WrongLength`], which name the file and the fix.
    pub fn open(
        path: &Path,
        entropy: Arc<dyn Entropy>,
        allow_unlocked: bool,
    ) -> Result<Self, RootError> {
        let arena = root_arena(allow_unlocked)?;
        let root_key = read_key(path, &arena)?;
        Self::from_key(path, &root_key, arena, entropy)
    }

    fn from_key(
        path: &Path,
        root_key: &Secret,
        arena: Arc<Arena>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, RootError> {
        let core = RootCore::new(RootKind::File, root_key, arena, entropy)?;
        Ok(Self { path: path.to_owned(), core })
    }

    /// Checks that the file still exists, is still protected and still contains this root, so that
    /// the next start will succeed.
    fn check_file(&self) -> Result<(), RootError> {
        let root_key = read_key(&self.path, self.core.arena())?;
        if root_id(RootKind::File, &root_key)? == *self.core.id() {
            Ok(())
        } else {
            Err(RootError::Changed { path: self.path.clone(), root: self.core.id().clone() })
        }
    }
}

impl RootProvider for FileRoot {
    wrap_with_core!();

    fn kind(&self) -> RootKind {
        RootKind::File
    }

    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move {
            self.check_file()?;
            self.core.self_test()
        })
    }
}

fn file_error(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> RootError {
    let path = path.to_owned();
    move |source| match source.kind() {
        ErrorKind::NotFound if what == "open" => RootError::Missing { path },
        ErrorKind::AlreadyExists => RootError::Exists { path },
        _ => RootError::File { what, path, source },
    }
}

/// Writes a new file of mode 0600. Syncs the file, its directory, and the parents of directories
/// that it had to create. Domain keys will be sealed under this root, and would be lost if a power
/// failure removed its file. Removes the file if one of these steps fails.
pub(super) fn write_new(path: &Path, contents: &[u8]) -> Result<(), RootError> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = dir.unwrap_or_else(|| Path::new("."));
    let missing_dirs = dir.ancestors().take_while(|above| !above.exists()).count();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(file_error("create the directory of", path))?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(OWNER_ONLY)
        .open(path)
        .map_err(file_error("create", path))?;
    let written = file
        .write_all(contents)
        .and_then(|()| file.sync_all())
        .and_then(|()| dir.ancestors().take(missing_dirs + 1).try_for_each(sync_dir));
    written.map_err(|source| {
        // An incomplete root key is worse than none: the next start would reject it.
        let _ = std::fs::remove_file(path);
        file_error("write", path)(source)
    })
}

fn sync_dir(dir: &Path) -> std::io::Result<()> {
    // The last ancestor of a relative path is empty, and stands for the working directory.
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir)?.sync_all()
}

/// Checks the metadata of the opened file, then reads the root key into locked memory only.
fn read_key(path: &Path, arena: &Arc<Arena>) -> Result<Secret, RootError> {
    let mut file = File::open(path).map_err(file_error("open", path))?;
    let metadata = file.metadata().map_err(file_error("read the metadata of", path))?;
    keyward_input::check_private(path, &file)?;
    check_metadata(path, &metadata)?;
    let mut root_key = arena.zeroed(ROOT_KEY_BYTES)?;
    file.read_exact(root_key.expose_mut()).map_err(file_error("read", path))?;
    Ok(root_key)
}

fn check_metadata(path: &Path, metadata: &Metadata) -> Result<(), RootError> {
    let path = || path.to_owned();
    let (mode, expected) = (metadata.mode() & 0o7777, ROOT_KEY_BYTES as u64);
    if mode & !READ_AND_WRITE != 0 && metadata.is_file() {
        return Err(RootError::PermissionsTooOpen { path: path(), mode });
    }
    if !metadata.is_file() || metadata.len() != expected {
        return Err(RootError::WrongLength { path: path(), bytes: metadata.len(), expected });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::testing::{SeededEntropy, block_on};

    fn create(path: &Path) -> Result<FileRoot, RootError> {
        FileRoot::create(path, SeededEntropy::shared(1), true)
    }

    fn open(path: &Path) -> Result<FileRoot, RootError> {
        FileRoot::open(path, SeededEntropy::shared(2), true)
    }

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn a_new_root_is_readable_by_its_owner_only_and_opens_as_the_same_root() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/sub/directory/root.key");
        let first = create(&path).unwrap();
        let metadata = fs::metadata(&path).unwrap();
        assert_eq!((metadata.mode() & 0o7777, metadata.len()), (0o600, 32));
        assert_eq!(fs::metadata(path.parent().unwrap()).unwrap().mode() & 0o7777, 0o700);
        let second = open(&path).unwrap();
        assert_eq!(first.identity(), second.identity());
        assert!(first.identity().as_str().starts_with("file:"));
        assert!(!first.identity().as_str().contains(&hex::encode(&fs::read(&path).unwrap()[..4])));
        let secret = first.core.arena().copy_in(b"domain key").unwrap();
        let wrapped = block_on(first.wrap(&secret, b"aad")).unwrap();
        assert_eq!(
            block_on(second.unwrap(&wrapped, b"aad", second.core.arena())).unwrap().expose(),
            b"domain key"
        );
    }

    #[test]
    fn a_root_is_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.key");
        create(&path).unwrap();
        let before = fs::read(&path).unwrap();
        assert!(matches!(create(&path), Err(RootError::Exists { path: p }) if p == path));
        assert_eq!(fs::read(&path).unwrap(), before);
    }

    #[test]
    fn modes_that_give_others_access_are_rejected_with_the_command_that_fixes_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.key");
        create(&path).unwrap();
        for bit in [0o001, 0o002, 0o004, 0o010, 0o100, 0o1000, 0o2000, 0o4000] {
            chmod(&path, 0o600 | bit);
            let Err(error) = open(&path) else { panic!("mode {bit:o} was accepted") };
            assert!(error.to_string().contains(&format!("mode {:04o}", 0o600 | bit)), "{error}");
            let fix = format!("chmod 600 {}", path.display());
            assert!(error.to_string().contains(&fix), "{error}");
        }
        for private in [0o600, 0o400, 0o440, 0o660] {
            chmod(&path, private);
            assert!(open(&path).is_ok(), "{private:o}");
        }
    }

    #[test]
    fn files_of_the_wrong_length_and_directories_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        for bytes in [0, 31, 33, 4096] {
            let path = dir.path().join(format!("root-{bytes}"));
            fs::write(&path, vec![1; bytes]).unwrap();
            chmod(&path, 0o600);
            assert!(
                matches!(open(&path), Err(RootError::WrongLength { bytes: b, expected: 32, .. })
                if b == bytes as u64)
            );
        }
        assert!(matches!(open(dir.path()), Err(RootError::WrongLength { .. })));
        let missing = dir.path().join("missing");
        assert!(matches!(open(&missing), Err(RootError::Missing { path }) if path == missing));
    }

    #[test]
    fn health_detects_a_file_that_is_missing_unprotected_or_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.key");
        let root = create(&path).unwrap();
        block_on(root.health()).unwrap();
        chmod(&path, 0o644);
        assert!(block_on(root.health()).is_err_and(|e| e.to_string().contains("mode 0644")));
        chmod(&path, 0o600);
        fs::write(&path, [9; 32]).unwrap();
        assert!(matches!(block_on(root.health()), Err(RootError::Changed { .. })));
        fs::remove_file(&path).unwrap();
        assert!(matches!(block_on(root.health()), Err(RootError::Missing { .. })));
    }
}
