//! Writes, reads and removes content files. A file never changes after its commit.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use s3s::s3_error;

use super::index::require_space;
use super::{Store, UsedFile};
use crate::error::{StoreError, StoreResult};
use crate::format::{CHUNK, ChunkCodec, Codec, Content, random_id};

/// The plaintext bytes that move between the network and a blocking thread at a time.
pub const BATCH: usize = 8 * CHUNK as usize;

impl Store {
    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.objects.join(file.get(..2).unwrap_or_default()).join(file)
    }

    /// Removes a file unless the index refers to it. After a failure, the next start tries again.
    /// Returns whether the file was removed.
    fn remove_if_unused(&self, file: &str) -> bool {
        let remove = || {
            // A changed index must not be able to name other paths.
            let is_ours = file.len() == 32 && file.bytes().all(|byte| byte.is_ascii_hexdigit());
            let is_unused = is_ours && self.get::<UsedFile>(file)?.is_none();
            if is_unused {
                fs::remove_file(self.path(file))?;
            }
            StoreResult::Ok(is_unused)
        };
        remove().unwrap_or_else(|error| {
            tracing::warn!("failed to remove the unused file {file}: {error}");
            false
        })
    }

    fn remove_all(&self, contents: &[Content]) {
        for content in contents {
            self.remove_if_unused(&content.file);
        }
    }

    /// Removes the files that a crash has left.
    pub(super) fn remove_orphans(&self) -> StoreResult {
        let mut removed = 0;
        for directory in fs::read_dir(&self.objects)? {
            let directory = directory?;
            if directory.file_name().len() == 2 {
                for file in fs::read_dir(directory.path())? {
                    let name = file?.file_name();
                    removed += u64::from(self.remove_if_unused(&name.to_string_lossy()));
                }
            }
        }
        if removed > 0 {
            tracing::warn!("removed {removed} content files that the index does not list");
        }
        Ok(())
    }

    /// Removes files for a destructor, which may run on an async thread.
    fn remove_soon(self: &Arc<Self>, contents: Vec<Content>) {
        if contents.is_empty() {
            return;
        }
        let store = self.clone();
        let remove = move || store.remove_all(&contents);
        match tokio::runtime::Handle::try_current() {
            Ok(_) => drop(RealEnv.blocking(remove)),
            Err(_) => remove(),
        }
    }

    /// Removes the files of one deleted object or upload, after its last reader has finished.
    pub(super) fn discard(&self, contents: Vec<Content>) {
        // Every lookup that has found the object has pinned it after this line.
        drop(self.lookups.write());
        let pin = self.pins.lock().get(pin_name(&contents)).and_then(Weak::upgrade);
        match pin {
            Some(pin) => *pin.deleted.lock() = contents,
            None => self.remove_all(&contents),
        }
    }

    pub(super) fn pin(self: &Arc<Self>, contents: &[Content]) -> Arc<Pin> {
        let name = pin_name(contents);
        let mut pins = self.pins.lock();
        pins.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let pin =
                Arc::new(Pin { store: self.clone(), name: name.into(), deleted: Mutex::default() });
            pins.insert(name.into(), Arc::downgrade(&pin));
            pin
        })
    }

    pub fn create_file(
        self: &Arc<Self>,
        codec: &Codec,
        number: u16,
        size: u64,
    ) -> StoreResult<Writer> {
        let content = Content { file: random_id(), number, size };
        self.index.require_reserve()?;
        require_space(&self.objects, codec.file_size(&content))?;
        Ok(Writer {
            file: File::create_new(self.path(&content.file))?,
            chunks: codec.chunks(&content),
            chunk: Vec::with_capacity((size.min(CHUNK) + codec.overhead()) as usize),
            received: 0,
            new: NewFile { store: self.clone(), content, is_committed: false },
        })
    }
}

fn pin_name(contents: &[Content]) -> &str {
    contents.first().map_or("", |content| &content.file)
}

/// Keeps the files of an object on disk. A reader cannot keep 10,000 parts open instead.
pub struct Pin {
    store: Arc<Store>,
    name: String,
    deleted: Mutex<Vec<Content>>,
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.store.remove_soon(std::mem::take(self.deleted.get_mut()));
        let mut pins = self.store.pins.lock();
        if pins.get(&self.name).is_some_and(|pin| pin.strong_count() == 0) {
            pins.remove(&self.name);
        }
    }
}

/// A file that is removed when dropped, unless the index refers to it by then.
pub struct NewFile {
    store: Arc<Store>,
    pub content: Content,
    pub(super) is_committed: bool,
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_committed {
            self.store.remove_soon(vec![self.content.clone()]);
        }
    }
}

pub struct Writer {
    file: File,
    chunks: ChunkCodec,
    chunk: Vec<u8>,
    received: u64,
    new: NewFile,
}

impl Writer {
    pub fn write(&mut self, mut data: &[u8]) -> StoreResult {
        // More data would repeat the nonce of the last chunk.
        if self.received + data.len() as u64 > self.new.content.size {
            return Err(self.wrong_size());
        }
        while !data.is_empty() {
            let (now, later) = data.split_at(data.len().min(CHUNK as usize - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            self.received += now.len() as u64;
            data = later;
            if self.chunk.len() as u64 == CHUNK || self.received == self.new.content.size {
                self.chunks.encode((self.received - 1) / CHUNK, &mut self.chunk);
                self.file.write_all(&self.chunk)?;
                self.chunk.clear();
            }
        }
        Ok(())
    }

    /// Makes the file and its name durable.
    pub fn finish(self) -> StoreResult<NewFile> {
        if self.received != self.new.content.size {
            return Err(self.wrong_size());
        }
        self.file.sync_all()?;
        File::open(self.new.store.path(&self.new.content.file).with_file_name(""))?.sync_all()?;
        Ok(self.new)
    }

    fn wrong_size(&self) -> StoreError {
        s3_error!(IncompleteBody, "The body must have {} bytes.", self.new.content.size).into()
    }
}

/// Reads a range of an object. It returns only verified bytes.
pub struct Reader {
    pin: Arc<Pin>,
    codec: Codec,
    /// The files to read, each with the range of its plaintext that remains.
    remaining: VecDeque<(Content, Range<u64>)>,
}

impl Reader {
    /// Checks the lengths of all files in the range.
    pub fn new(
        pin: Arc<Pin>,
        codec: Codec,
        contents: &[Content],
        range: Range<u64>,
    ) -> StoreResult<Self> {
        let mut reader = Self { pin, codec, remaining: VecDeque::new() };
        let mut offset = 0;
        for content in contents {
            let within = |at: u64| at.saturating_sub(offset).min(content.size);
            let wanted = within(range.start)..within(range.end);
            offset += content.size;
            if !wanted.is_empty() {
                reader.open(content)?;
                reader.remaining.push_back((content.clone(), wanted));
            }
        }
        Ok(reader)
    }

    fn open(&self, content: &Content) -> StoreResult<File> {
        let file =
            File::open(self.pin.store.path(&content.file)).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => self.damaged(content, "is missing"),
                _ => error.into(),
            })?;
        let (actual, expected) = (file.metadata()?.len(), self.codec.file_size(content));
        if actual != expected {
            return Err(self.damaged(content, &format!("has {actual} bytes, not {expected}")));
        }
        Ok(file)
    }

    fn damaged(&self, content: &Content, problem: &str) -> StoreError {
        let path = self.pin.store.path(&content.file);
        StoreError::Damaged(format!(
            "file {} of object {:?} {problem}",
            path.display(),
            self.codec.path
        ))
    }

    pub fn is_finished(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Returns up to [`BATCH`] bytes.
    pub fn read(&mut self) -> StoreResult<Bytes> {
        let Some((content, range)) = self.remaining.pop_front() else { return Ok(Bytes::new()) };
        let (file, chunks) = (self.open(&content)?, self.codec.chunks(&content));
        let overhead = self.codec.overhead();
        let start = range.start - range.start % CHUNK;
        let end = range.end.min(start + BATCH as u64);
        let mut batch =
            vec![0; (end.next_multiple_of(CHUNK).min(content.size) - start + overhead) as usize];
        // Each chunk overwrites the tag of the previous chunk, so the plaintext is contiguous.
        for index in start / CHUNK..end.div_ceil(CHUNK) {
            let length = CHUNK.min(content.size - index * CHUNK) + overhead;
            let chunk = &mut batch[(index * CHUNK - start) as usize..][..length as usize];
            file.read_exact_at(chunk, index * (CHUNK + overhead))?;
            if !chunks.decode(index, chunk) {
                return Err(self.damaged(&content, &format!("has changed in chunk {index}")));
            }
        }
        if end < range.end {
            self.remaining.push_front((content, end..range.end));
        }
        Ok(Bytes::from(batch).slice((range.start - start) as usize..(end - start) as usize))
    }
}
