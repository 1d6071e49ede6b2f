//! Where backups are kept: a directory, or a bucket of an S3-compatible store.
//!
//! **Invariants:**
//! * An object appears whole or not at all, and is durable once the call has returned.
//! * No object gets another content.
//! * The only address that this module calls is the endpoint that it was given.
//!
//! # Files
//! * `directory.rs` is the store in a directory.
//! * `s3.rs` has the calls of S3. `s3/options.rs` reads its settings and credentials,
//!   `s3/listing.rs` lists objects and their versions, and `s3/http.rs` signs, sends and repeats requests.

mod directory;
mod s3;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use keyward_env::LocalBoxFuture;
use keyward_model::Timestamp;
use keyward_terminal::Failure;
use tempfile::NamedTempFile;

use directory::Directory;
use s3::Bucket;
pub use s3::options::S3Options;

/// How many objects are deleted at a time.
const DELETIONS: usize = 8;
/// S3's error for an object that must be restored from an archive before it can be read.
const ARCHIVED: &str = "InvalidObjectState";

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Object {
    /// The name within the store, with `/` between its parts.
    pub name: String,
    /// The size.
    pub bytes: u64,
    /// When it was written, by the store's clock.
    pub modified: Timestamp,
}

/// Whether a store was searched for objects behind delete markers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum HiddenScan {
    /// The store was searched, or it has no versions.
    Complete,
    /// The credentials may not list versions.
    Denied,
}

/// A store.
pub struct Store(Backend);

enum Backend {
    Directory(Directory),
    Bucket(Box<Bucket>),
}

type Call<'a, T> = LocalBoxFuture<'a, Result<T, Failure>>;

type Visit<'a> = &'a mut dyn FnMut(Object);

/// Returns the failure of an operation on a local file.
pub fn file_failure(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure + use<> {
    let what = format!("cannot {action} {}", path.display());
    move |error| Failure::new(format!("{what}: {error}"))
}

/// Returns whether a read has failed because the object is in an archive, such as S3's Glacier.
#[must_use]
pub fn is_archived(failure: &Failure) -> bool {
    failure.code() == Some(ARCHIVED)
}

fn already_exists(url: &str) -> Failure {
    Failure::new(format!("{url} already exists: another backup writes to this store"))
        .next("run one backup at a time")
}

impl Store {
    /// Checks the location, which is a path or `s3://BUCKET/PREFIX`. Calls nothing. A request to S3
    /// fails once it has made no progress for `timeout`.
    pub fn open(location: &str, options: &S3Options, timeout: Duration) -> Result<Self, Failure> {
        if let Some(path) = location.strip_prefix("s3://") {
            return Ok(Self(Backend::Bucket(Box::new(Bucket::new(path, options, timeout)?))));
        }
        if location.is_empty() || location.contains("://") || location.starts_with("s3:") {
            return Err(Failure::usage("the store is neither a directory nor s3://BUCKET/PREFIX")
                .next("the URL of an S3-compatible store goes into --s3-endpoint"));
        }
        Self::in_directory(location.as_ref())
    }

    /// Returns the store in a directory.
    pub fn in_directory(path: &Path) -> Result<Self, Failure> {
        let root = std::path::absolute(path).map_err(file_failure("find", path))?;
        Ok(Self(Backend::Directory(Directory::new(root))))
    }

    /// Prepares the store for writing. A directory is created, and locked until the result is dropped.
    /// Waits at most `patience` for another writer.
    pub fn begin_writing(&self, patience: Duration) -> Call<'_, Option<File>> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => directory.lock(patience).await.map(Some),
                Backend::Bucket(bucket) => bucket.check_writable().map(|()| None),
            }
        })
    }

    /// Returns the path or URL of an object, or with an empty name that of the store.
    #[must_use]
    pub fn url(&self, name: &str) -> String {
        let url = match &self.0 {
            Backend::Directory(directory) => directory.path(name).display().to_string(),
            Backend::Bucket(bucket) => bucket.url(name),
        };
        url.trim_end_matches('/').to_owned()
    }

    /// Returns the path of an object or a folder, if the store is a directory.
    #[must_use]
    pub fn local_path(&self, name: &str) -> Option<PathBuf> {
        match &self.0 {
            Backend::Directory(directory) => Some(directory.path(name)),
            Backend::Bucket(_) => None,
        }
    }

    /// Identifies the file system, if the store is a directory.
    #[must_use]
    pub fn file_system(&self) -> Option<String> {
        keyward_env::machine::file_system_of(&self.local_path("")?)
    }

    /// Returns the Region that Keyward's S3 server works for, if that has answered a call of this store.
    #[must_use]
    pub fn serving_region(&self) -> Option<String> {
        match &self.0 {
            Backend::Directory(_) => None,
            Backend::Bucket(bucket) => bucket.serving_region(),
        }
    }

    /// Returns the objects in a folder and in its subfolders, in any order.
    pub fn list<'a>(&'a self, folder: &'a str) -> Call<'a, Vec<Object>> {
        Box::pin(async move {
            let mut objects = Vec::new();
            self.scan(folder, &mut |object| objects.push(object)).await?;
            Ok(objects)
        })
    }

    /// Like [`Self::list`], without holding the objects in memory.
    pub fn scan<'a>(&'a self, folder: &'a str, visit: Visit<'a>) -> Call<'a, ()> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => directory.scan(folder, visit),
                Backend::Bucket(bucket) => bucket.scan(folder, visit).await,
            }
        })
    }

    /// Visits the objects that [`Self::scan`] omits because a delete marker hides them.
    pub fn scan_hidden<'a>(&'a self, folder: &'a str, visit: Visit<'a>) -> Call<'a, HiddenScan> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(_) => Ok(HiddenScan::Complete),
                Backend::Bucket(bucket) => bucket.scan_hidden(folder, visit).await,
            }
        })
    }

    /// Returns whether an object exists.
    pub fn has<'a>(&'a self, name: &'a str) -> Call<'a, bool> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => {
                    let path = directory.path(name);
                    path.try_exists().map_err(file_failure("find", &path))
                }
                Backend::Bucket(bucket) => bucket.has(name).await,
            }
        })
    }

    /// Reads an object of at most `limit` bytes, if it exists.
    pub fn read<'a>(&'a self, name: &'a str, limit: u64) -> Call<'a, Option<Vec<u8>>> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => {
                    directory.aside(name, move |it, name| it.read(name, limit)).await
                }
                Backend::Bucket(bucket) => bucket.read(name, limit).await,
            }
        })
    }

    /// Reads at least the first `bytes` bytes of an object, or all of a shorter one.
    pub fn read_start<'a>(&'a self, name: &'a str, bytes: u64) -> Call<'a, Vec<u8>> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => directory.read_start(name, bytes),
                Backend::Bucket(bucket) => bucket.read_start(name, bytes).await,
            }
        })
    }

    /// Writes the content of an object to an empty file.
    pub fn download<'a>(&'a self, name: &'a str, file: &'a File) -> Call<'a, ()> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => directory.download(name, file),
                Backend::Bucket(bucket) => bucket.download(name, file).await,
            }
        })
    }

    /// Creates a temporary file for [`Self::put_draft`]: in the directory, or for S3 in `TMPDIR`.
    pub fn draft(&self) -> Result<NamedTempFile, Failure> {
        match &self.0 {
            Backend::Directory(directory) => directory.draft(),
            Backend::Bucket(_) => NamedTempFile::with_prefix("keyward-backup-").map_err(|error| {
                file_failure("create a file in", &std::env::temp_dir())(error)
                    .next("set TMPDIR to a writable directory with room for one snapshot")
            }),
        }
    }

    /// Stores a draft as an object. Fails if that exists.
    pub fn put_draft<'a>(&'a self, name: &'a str, draft: NamedTempFile) -> Call<'a, ()> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) if directory.path(name).exists() => {
                    Err(already_exists(&self.url(name)))
                }
                Backend::Directory(directory) => directory.put(name, draft),
                Backend::Bucket(bucket) => bucket.put(name, &draft).await,
            }
        })
    }

    /// Stores an object. Fails if it exists.
    pub fn put<'a>(&'a self, name: &'a str, bytes: &'a [u8]) -> Call<'a, ()> {
        Box::pin(async move {
            let mut draft = self.draft()?;
            draft.write_all(bytes).map_err(file_failure("write", draft.path()))?;
            self.put_draft(name, draft).await
        })
    }

    /// Stores an object whose name no other content can have. This needs no [`Self::begin_writing`].
    pub fn add<'a>(&'a self, name: &'a str, bytes: &'a [u8]) -> Call<'a, ()> {
        match &self.0 {
            Backend::Directory(directory) => Box::pin(async move { directory.add(name, bytes) }),
            Backend::Bucket(_) => self.put(name, bytes),
        }
    }

    /// Deletes objects, several at a time. Stops at the first failure.
    pub async fn delete_all(
        &self,
        names: impl IntoIterator<Item = &String>,
    ) -> Result<(), Failure> {
        stream::iter(names)
            .map(Ok)
            .try_for_each_concurrent(DELETIONS, |name| self.delete(name))
            .await
    }

    /// Deletes an object, if it exists.
    pub fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        Box::pin(async move {
            match &self.0 {
                Backend::Directory(directory) => directory.aside(name, Directory::delete).await,
                Backend::Bucket(bucket) => bucket.delete(name).await,
            }
        })
    }
}
