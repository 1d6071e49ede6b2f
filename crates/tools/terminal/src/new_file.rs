//! A new file for the result of a call. A command opens this file before it makes the call. If the
//! result could not be saved, the command fails without making the call.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FallocateFlags, OFlags};
use rustix::io::Errno;

use crate::Failure;

/// The space to reserve on the disk, in bytes: more than a certificate or a private key needs.
const RESERVED: u64 = 16 * 1024;

/// A file that gets its name once its content is written. It never replaces an existing file.
pub struct NewFile {
    file: File,
    path: PathBuf,
    /// Whether the file already has its name, because the file system does not support unnamed
    /// files. Such a file is removed if nothing is written.
    is_named: bool,
    is_written: bool,
}

impl NewFile {
    /// Creates the file and reserves space for it. Fails if the path exists.
    pub fn open(path: &Path, mode: u32) -> Result<Self, Failure> {
        if path.symlink_metadata().is_ok() {
            return Err(Failure::new(format!("{} already exists", path.display()))
                .next("choose another name, or move the file away"));
        }
        let opened = Self::open_in(path, mode).and_then(|new| {
            match rustix::fs::fallocate(&new.file, FallocateFlags::empty(), 0, RESERVED) {
                Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
                // Not every file system can reserve space.
                _ => Ok(new),
            }
        });
        opened.map_err(|error| {
            cannot_write(path, &error)
                .next("choose a file in a directory that exists and is writable")
        })
    }

    fn open_in(path: &Path, mode: u32) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.write(true).mode(mode);
        let directory = path.parent().filter(|directory| *directory != Path::new(""));
        let unnamed = options
            .clone()
            .custom_flags(OFlags::TMPFILE.bits().cast_signed())
            .open(directory.unwrap_or(Path::new(".")));
        let (file, is_named) = match unnamed {
            Ok(file) if fs::metadata(proc_path(&file)).is_ok() => (file, false),
            _ => (options.create_new(true).open(path)?, true),
        };
        Ok(Self { file, path: path.to_owned(), is_named, is_written: false })
    }

    /// Writes the content and gives the file its name.
    pub fn write(mut self, content: &[u8]) -> Result<(), Failure> {
        let written = (|| {
            self.file.write_all(content)?;
            self.file.set_len(content.len() as u64)?;
            self.file.sync_all()?;
            if !self.is_named {
                let unnamed = proc_path(&self.file);
                rustix::fs::linkat(CWD, unnamed, CWD, &self.path, AtFlags::SYMLINK_FOLLOW)?;
            }
            Ok(())
        })();
        self.is_written = written.is_ok();
        written.map_err(|error| cannot_write(&self.path, &error))
    }

    /// Returns the path that the file gets.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if self.is_named && !self.is_written {
            drop(fs::remove_file(&self.path));
        }
    }
}

/// Returns a path to an unnamed file.
fn proc_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_file_appears_when_it_is_written_and_replaces_none() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.key");
        drop(NewFile::open(&path, 0o600).unwrap());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "nothing is left behind");

        let (first, second) =
            (NewFile::open(&path, 0o600).unwrap(), NewFile::open(&path, 0o600).unwrap());
        first.write(b"content").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"content");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(second.write(b"other").is_err());
        assert!(NewFile::open(&path, 0o600).is_err_and(|e| e.to_string().contains("exists")));
        assert_eq!(fs::read(&path).unwrap(), b"content");

        let missing = directory.path().join("missing/app.key");
        let error = NewFile::open(&missing, 0o600).err().unwrap().to_string();
        assert!(error.contains("cannot write") && error.contains("next:"), "{error}");
    }

    #[test]
    fn a_file_with_a_name_is_removed_if_nothing_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("app.key");
        let named = || NewFile {
            file: File::create_new(&path).unwrap(),
            path: path.clone(),
            is_named: true,
            is_written: false,
        };
        drop(named());
        assert!(!path.exists());
        named().write(b"content").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"content");
    }
}
