//! The data directory: an index, and content files. All methods but [`Store::run`] block.
//!
//! A file is durable before the index refers to it, and is removed after the index has stopped
//! referring to it. So a crash can only leave unused files.

mod files;
mod index;
mod list;
mod rows;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use keyward_env::{Env, RealEnv};
use parking_lot::{Mutex, RwLock};
use s3s::{S3Result, s3_error};

pub use self::files::{BATCH, NewFile, Pin, Reader};
use self::index::{INDEX_FILE, Index, Row, Transaction};
pub use self::list::{Listing, Page};
pub use self::rows::*;
use self::usage::Accounts;
pub use self::usage::Usage;
use crate::error::{StoreError, StoreResult, no_such_bucket, no_such_key, no_such_upload};
use crate::format::Content;

const VERSION: u32 = 1;

pub struct Store {
    objects: PathBuf,
    index: Index,
    /// Locked for reading between the lookup of an object and its pin.
    lookups: RwLock<()>,
    pins: Mutex<BTreeMap<String, Weak<Pin>>>,
    accounts: Arc<Mutex<Accounts>>,
    _lock: File,
}

impl Store {
    pub fn open(directory: &Path) -> StoreResult<Arc<Self>> {
        let create = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
        create(directory)?;
        let lock = File::open(directory)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::other("it is locked: stop the other keyward-s3 that uses it")
            }
            TryLockError::Error(error) => error,
        })?;
        let objects = directory.join("objects");
        // With a new index, all content files would be removed as unused.
        if objects.exists()
            && !fs::metadata(directory.join(INDEX_FILE)).is_ok_and(|file| file.len() > 0)
        {
            return Err(StoreError::Damaged(format!("{INDEX_FILE} is missing or empty")));
        }
        let index = Index::open(directory)?;
        match index.read(|rows| rows.get("version"))? {
            None => index.write(|rows| rows.put("version", &Version(VERSION)))?,
            Some(Version(VERSION)) => {}
            Some(Version(other)) => {
                let message = format!("it has format {other}, not {VERSION}: upgrade keyward-s3");
                return Err(io::Error::other(message).into());
            }
        }
        for byte in 0..=u8::MAX {
            create(&objects.join(hex::encode([byte])))?;
        }
        File::open(&objects)?.sync_all()?;
        lock.sync_all()?;
        let store = Self {
            objects,
            index,
            lookups: RwLock::default(),
            pins: Mutex::default(),
            accounts: Arc::default(),
            _lock: lock,
        };
        store.remove_orphans()?;
        Ok(Arc::new(store))
    }

    /// Runs work on a blocking thread. The work finishes even if the client disconnects.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> StoreResult<T> + Send + 'static,
    ) -> S3Result<T> {
        let store = self.clone();
        Ok(RealEnv.blocking(move || work(&store)).await?)
    }

    pub fn get<R: Row>(&self, name: &str) -> StoreResult<Option<R>> {
        self.index.read(|rows| rows.get(name))
    }

    /// Returns the names and creation times of an account's buckets.
    pub fn buckets(&self, owner: &str) -> StoreResult<Vec<(String, i64)>> {
        self.index.read(|rows| {
            let owned = |(name, bucket): (_, Bucket)| {
                (bucket.owner == owner).then_some((name, bucket.created))
            };
            rows.scan("", b"")?.filter_map(|row| row.map(owned).transpose()).collect()
        })
    }

    pub fn create_bucket(&self, bucket: &Bucket) -> StoreResult {
        self.index.require_reserve()?;
        let create = |rows: &mut Transaction<'_>| match rows.get::<Bucket>(&bucket.name)? {
            None => {
                let space = self.reserve(bucket, Usage::ROW)?;
                rows.put(&bucket.name, bucket).map(|()| space)
            }
            Some(old) if old.owner == bucket.owner => {
                Err(s3_error!(BucketAlreadyOwnedByYou, "You already own this bucket.").into())
            }
            Some(_) => {
                Err(s3_error!(BucketAlreadyExists, "The name is taken. Choose another.").into())
            }
        };
        self.index.write(create)?.keep();
        Ok(())
    }

    pub fn update_bucket(&self, bucket: &Bucket, update: impl Fn(&mut Bucket)) -> StoreResult {
        self.index.write_with_reserve(|rows| {
            let mut bucket = rows.current(bucket)?;
            update(&mut bucket);
            rows.put(&bucket.name, &bucket)
        })
    }

    /// Deletes a bucket without objects, and aborts its uploads.
    pub fn delete_bucket(&self, bucket: &Bucket) -> StoreResult {
        let (unused, uploads) = self.index.write_with_reserve(|rows| {
            let prefix = rows.current(bucket)?.object_row("");
            if rows.scan::<Object>(&prefix, b"")?.next().is_some() {
                return Err(s3_error!(BucketNotEmpty, "Delete the bucket's objects first.").into());
            }
            let (mut unused, mut uploads) = (Vec::new(), 0);
            // One at a time, because nothing limits the number of uploads.
            let first =
                |rows: &Transaction<'_>| rows.scan::<Upload>(&prefix, b"")?.next().transpose();
            while let Some((_, upload)) = first(rows)? {
                unused.extend(contents(rows.remove_upload(bucket, &upload)?));
                uploads += 1;
            }
            rows.remove::<Bucket>(&bucket.name)?;
            Ok((unused, uploads))
        })?;
        self.free_rows(bucket, 1 + uploads);
        self.free(bucket, unused);
        Ok(())
    }

    /// Returns an object, whose files stay until the pin is dropped.
    pub fn object(
        self: &Arc<Self>,
        bucket: &Bucket,
        key: &str,
    ) -> StoreResult<Option<(Object, Arc<Pin>)>> {
        let _lookup = self.lookups.read();
        Ok(self.get::<Object>(&bucket.object_row(key))?.map(|object| {
            let pin = self.pin(&object.contents);
            (object, pin)
        }))
    }

    /// Stores an object if `check` accepts the current one.
    pub fn put_object(
        &self,
        bucket: &Bucket,
        key: &str,
        object: &Object,
        mut file: NewFile,
        check: impl Fn(Option<&Object>) -> S3Result,
    ) -> StoreResult {
        let replaced = self.index.write(|rows| rows.replace(bucket, key, Some(object), check))?;
        self.free(bucket, replaced);
        file.is_committed = true;
        Ok(())
    }

    pub fn delete_objects(
        &self,
        bucket: &Bucket,
        keys: &[String],
        check: impl Fn(Option<&Object>) -> S3Result,
    ) -> StoreResult {
        // Each commit must fit in the reserve.
        for keys in keys.chunks(100) {
            let unused: Vec<_> = self.index.write_with_reserve(|rows| {
                keys.iter().map(|key| rows.replace(bucket, key, None, &check)).collect()
            })?;
            unused.into_iter().for_each(|contents| self.free(bucket, contents));
        }
        Ok(())
    }

    pub fn set_tags(&self, bucket: &Bucket, key: &str, tags: Pairs) -> StoreResult {
        self.index.require_reserve()?;
        self.index.write(|rows| {
            let mut object: Object = rows.get(&bucket.object_row(key))?.ok_or_else(no_such_key)?;
            object.attributes.tags = tags;
            rows.put(&bucket.object_row(key), &object)
        })
    }

    pub fn create_upload(&self, bucket: &Bucket, upload: &Upload) -> StoreResult {
        self.index.require_reserve()?;
        let space = self.reserve(bucket, Usage::ROW)?;
        self.index.write(|rows| {
            rows.put(&rows.current(bucket)?.upload_row(&upload.key, &upload.id), upload)
        })?;
        space.keep();
        Ok(())
    }

    pub fn put_part(
        &self,
        bucket: &Bucket,
        upload: &Upload,
        part: &Part,
        mut file: NewFile,
    ) -> StoreResult {
        let replaced = self.index.write(|rows| {
            rows.require_upload(bucket, upload)?;
            let name = upload.part_row(part.content.number);
            let old = rows.get::<Part>(&name)?;
            if let Some(old) = &old {
                rows.remove::<UsedFile>(&old.content.file)?;
            }
            rows.put(&name, part)?;
            rows.put(&part.content.file, &UsedFile)?;
            Ok(contents(old))
        })?;
        self.free(bucket, replaced);
        file.is_committed = true;
        Ok(())
    }

    pub fn parts(&self, upload: &Upload, first: u16, limit: usize) -> StoreResult<Vec<Part>> {
        self.index.read(|rows| {
            let scan = rows.scan(&upload.id, upload.part_row(first).as_bytes())?;
            scan.take(limit).map(|row| Ok(row?.1)).collect()
        })
    }

    /// Replaces an upload with the object that `assemble` makes from some of its parts.
    pub fn complete_upload(
        &self,
        bucket: &Bucket,
        upload: &Upload,
        assemble: impl FnOnce(&[Part]) -> S3Result<Object>,
        check: impl Fn(Option<&Object>) -> S3Result,
    ) -> StoreResult<Object> {
        let (object, replaced, mut parts) = self.index.write(|rows| {
            let parts = rows.remove_upload(bucket, upload)?;
            let object = assemble(&parts)?;
            let replaced = rows.replace(bucket, &upload.key, Some(&object), check)?;
            Ok((object, replaced, contents(parts)))
        })?;
        parts.retain(|part| {
            object.contents.binary_search_by_key(&part.number, |used| used.number).is_err()
        });
        self.free_rows(bucket, 1);
        self.free(bucket, replaced);
        self.free(bucket, parts);
        Ok(object)
    }

    pub fn abort_upload(&self, bucket: &Bucket, upload: &Upload) -> StoreResult {
        let parts = self.index.write_with_reserve(|rows| rows.remove_upload(bucket, upload))?;
        self.free_rows(bucket, 1);
        self.free(bucket, contents(parts));
        Ok(())
    }
}

fn contents(parts: impl IntoIterator<Item = Part>) -> Vec<Content> {
    parts.into_iter().map(|part| part.content).collect()
}

impl Transaction<'_> {
    fn current(&self, bucket: &Bucket) -> StoreResult<Bucket> {
        let current = self.get::<Bucket>(&bucket.name)?.filter(|current| current.id == bucket.id);
        Ok(current.ok_or_else(no_such_bucket)?)
    }

    /// Stores or deletes an object. Returns the files of the previous object.
    fn replace(
        &mut self,
        bucket: &Bucket,
        key: &str,
        new: Option<&Object>,
        check: impl Fn(Option<&Object>) -> S3Result,
    ) -> StoreResult<Vec<Content>> {
        let name = self.current(bucket)?.object_row(key);
        let old = self.get::<Object>(&name)?;
        check(old.as_ref())?;
        let unused = old.map(|old| old.contents).unwrap_or_default();
        unused.iter().try_for_each(|content| self.remove::<UsedFile>(&content.file))?;
        match new {
            Some(new) => {
                new.contents.iter().try_for_each(|content| self.put(&content.file, &UsedFile))?;
                self.put(&name, new)?;
            }
            None => self.remove::<Object>(&name)?,
        }
        Ok(unused)
    }

    fn require_upload(&self, bucket: &Bucket, upload: &Upload) -> StoreResult {
        self.get::<Upload>(&bucket.upload_row(&upload.key, &upload.id))?
            .ok_or_else(no_such_upload)?;
        Ok(())
    }

    /// Removes an upload, and returns its parts in order.
    fn remove_upload(&mut self, bucket: &Bucket, upload: &Upload) -> StoreResult<Vec<Part>> {
        self.require_upload(bucket, upload)?;
        self.remove::<Upload>(&bucket.upload_row(&upload.key, &upload.id))?;
        let parts: Vec<Part> =
            self.scan(&upload.id, b"")?.map(|row| Ok(row?.1)).collect::<StoreResult<_>>()?;
        for Part { content, .. } in &parts {
            self.remove::<Part>(&upload.part_row(content.number))?;
            self.remove::<UsedFile>(&content.file)?;
        }
        Ok(parts)
    }
}
