//! Files that are replaced in one step: after a crash, a reader finds the old content or the new
//! one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{NamedTempFile, TempPath};

/// A new version of a file, which replaces the old one atomically. If this value is dropped before
/// it is written, no temporary file is left behind.
pub struct AtomicFile {
    draft: NamedTempFile,
    /// The path of the file that is replaced.
    path: PathBuf,
}

impl AtomicFile {
    /// Creates a temporary file beside `path`. If `path` exists, the new version gets its
    /// permissions.
    pub fn open(path: &Path) -> io::Result<Self> {
        let opened = Self::with_mode(path, 0o666)?;
        if let Ok(old) = fs::metadata(path) {
            opened.draft.as_file().set_permissions(old.permissions())?;
        }
        Ok(opened)
    }

    /// Creates a temporary file beside `path`, with at most these permissions, whatever the old
    /// version has.
    pub fn with_mode(path: &Path, mode: u32) -> io::Result<Self> {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}.new", std::process::id()));
        let new = PathBuf::from(name);
        // The name is not random. In a container, each start has the same process id, and so
        // removes what a killed process has left, which can be a secret.
        let _ = fs::remove_file(&new);
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        let draft = NamedTempFile::from_parts(file, TempPath::try_from_path(new)?);
        Ok(Self { draft, path: path.to_owned() })
    }

    /// Returns the temporary file and its path, to write the content in pieces or to check it.
    #[must_use]
    pub fn draft(&self) -> (&File, &Path) {
        (self.draft.as_file(), self.draft.path())
    }

    /// Writes the content and replaces the old file. If that fails, the old file stays as it is.
    pub fn write(mut self, content: &[u8]) -> io::Result<()> {
        self.draft.as_file_mut().write_all(content)?;
        self.commit()
    }

    /// Replaces the old file with what was written to the draft.
    pub fn commit(self) -> io::Result<()> {
        self.draft.as_file().sync_all()?;
        self.draft.persist(&self.path)?;
        let directory = self.path.parent().filter(|directory| *directory != Path::new(""));
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    }
}

/// Replaces a file atomically. If that fails, the old file stays as it is.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    AtomicFile::open(path)?.write(content)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn permissions_are_kept_unless_a_mode_is_given() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        replace_file(&path, b"public").unwrap();
        assert_eq!(mode(), 0o640);
        AtomicFile::with_mode(&path, 0o600).unwrap().write(b"secret").unwrap();
        assert_eq!((mode(), fs::read(&path).unwrap()), (0o600, b"secret".to_vec()));
    }

    #[test]
    fn no_draft_is_left_behind() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let count = || fs::read_dir(&directory).unwrap().count();
        // A killed process drops nothing.
        std::mem::forget(AtomicFile::open(&path).unwrap());
        drop(AtomicFile::open(&path).unwrap());
        assert_eq!(count(), 0);
        fs::create_dir(&path).unwrap();
        assert_eq!(replace_file(&path, b"new").unwrap_err().kind(), io::ErrorKind::IsADirectory);
        assert_eq!(count(), 1);
    }
}
