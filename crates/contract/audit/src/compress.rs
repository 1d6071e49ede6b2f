//! Compression of closed segments with gzip, and reading of compressed segments.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

use crate::files::{FileVersion, Files, SegmentFile};
use crate::ring::to_usize;
use crate::segment;

/// The lowest compression level that adapts its Huffman codes to the data. That matters because
/// records differ mostly in hex digits.
const LEVEL: Compression = Compression::new(2);
/// Number of bytes that are compressed or decompressed at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// A reader keeps at least this many decompressed bytes. Reading earlier ones starts again at the
/// beginning of the file.
const WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// Replaces a closed segment with its compressed copy, unless `is_cancelled` returns true first.
/// The copy is on disk before the original is removed. If a crash leaves both, readers use the
/// original. Returns the versions of the original and of the copy.
pub fn compress(
    files: &dyn Files,
    dir: &Path,
    first: u64,
    is_cancelled: impl Fn() -> bool,
) -> io::Result<Option<[FileVersion; 2]>> {
    let (original, unfinished) = (segment::path(dir, first), segment::unfinished_path(dir, first));
    let replace = || {
        let mut input = Stream { file: files.open(&original, false)?, offset: 0 };
        let output = Stream { file: files.create(&unfinished)?, offset: 0 };
        let mut encoder = GzEncoder::new(output, LEVEL);
        let mut chunk = vec![0; CHUNK_BYTES];
        while let read @ 1.. = input.read(&mut chunk)? {
            if is_cancelled() {
                return files.remove(&unfinished).map(|()| None);
            }
            encoder.write_all(&chunk[..read])?;
        }
        let copy = encoder.finish()?.file;
        copy.sync()?;
        files.rename(&unfinished, &segment::compressed_path(dir, first))?;
        let versions = [input.file.version()?, copy.version()?];
        files.sync_dir(dir)?;
        files.remove(&original).map(|()| Some(versions))
    };
    // If this removal fails too, the next start removes the file.
    replace().inspect_err(|_| drop(files.remove(&unfinished)))
}

/// Reads or writes a file sequentially.
pub struct Stream {
    /// The file.
    pub file: Arc<dyn SegmentFile>,
    /// Where the next read begins.
    pub offset: u64,
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(self.offset, bytes).inspect(|read| self.offset += *read as u64)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A compressed segment. Offsets refer to the decompressed bytes, but its length is the size on
/// disk.
pub(crate) struct CompressedFile {
    file: Arc<dyn SegmentFile>,
    window: Mutex<Window>,
}

/// The most recently decompressed bytes.
struct Window {
    decoder: MultiGzDecoder<Stream>,
    offset: u64,
    bytes: Vec<u8>,
}

impl Window {
    fn new(file: &Arc<dyn SegmentFile>) -> Self {
        let decoder = MultiGzDecoder::new(Stream { file: Arc::clone(file), offset: 0 });
        Self { decoder, offset: 0, bytes: Vec::new() }
    }
}

impl CompressedFile {
    pub(crate) fn new(file: Arc<dyn SegmentFile>) -> Self {
        Self { window: Mutex::new(Window::new(&file)), file }
    }
}

impl SegmentFile for CompressedFile {
    fn version(&self) -> io::Result<FileVersion> {
        self.file.version()
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
        let window = &mut *self.window.lock();
        if offset < window.offset {
            *window = Window::new(&self.file);
        }
        while window.offset + (window.bytes.len() as u64) < offset + bytes.len() as u64 {
            if to_usize(offset - window.offset).min(window.bytes.len()) >= 2 * WINDOW_BYTES {
                window.bytes.drain(..WINDOW_BYTES);
                window.offset += WINDOW_BYTES as u64;
            }
            if (&mut window.decoder).take(CHUNK_BYTES as u64).read_to_end(&mut window.bytes)? == 0 {
                break;
            }
        }
        window.bytes.get(to_usize(offset - window.offset)..).unwrap_or_default().read(bytes)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FaultyFiles;

    #[test]
    fn a_segment_survives_failed_compressions_and_is_read_at_any_offset() {
        let (disk, dir) = (FaultyFiles::new(), Path::new("/audit"));
        let text = (0..=250).collect::<Vec<u8>>().repeat(2 * WINDOW_BYTES / 230);
        disk.put(&segment::path(dir, 1), &text);
        compress(&disk, dir, 1, || true).unwrap();
        disk.set_faults(|faults| faults.failing_syncs = true);
        compress(&disk, dir, 1, || false).unwrap_err();
        assert_eq!(disk.names(), [segment::path(dir, 1)]);
        disk.set_faults(|faults| faults.failing_syncs = false);
        compress(&disk, dir, 1, || false).unwrap();
        assert_eq!(disk.names(), [segment::compressed_path(dir, 1)]);
        disk.sync_dir(dir).unwrap();
        let (_, file) = segment::open(&disk.crash(|_| 0), dir, 1).unwrap();
        for offset in [7, text.len() - 10, WINDOW_BYTES + 1, 3] {
            let mut bytes = [0; 100];
            let read = file.read_at(offset as u64, &mut bytes).unwrap();
            assert_eq!(bytes[..read], text[offset..text.len().min(offset + 100)]);
        }
    }
}
