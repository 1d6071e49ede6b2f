//! A file that is mapped into memory. This is the only module of this crate with `unsafe`.

use std::fs::File;
use std::io;
use std::ops::Range;

use memmap2::{Advice, MmapRaw, UncheckedAdvice};

use crate::files::MappedFile;

/// A shared mapping of a whole file.
pub(crate) struct Mapped(MmapRaw);

impl Mapped {
    pub(crate) fn new(file: &File) -> io::Result<Self> {
        let memory = MmapRaw::map_raw(file)?;
        // A child process (between fork and exec) must not share the mapping.
        let _ = memory.advise(Advice::DontFork);
        Ok(Self(memory))
    }

    fn check(&self, at: usize, len: usize) {
        let fits = at.checked_add(len).is_some_and(|end| end <= self.0.len());
        assert!(fits, "{len} bytes at {at} of a mapping of {}", self.0.len());
    }
}

#[expect(unsafe_code, reason = "there is no safe type for memory that other processes may access")]
impl MappedFile for Mapped {
    fn write(&self, at: usize, bytes: &[u8]) {
        self.check(at, bytes.len());
        // SAFETY: `check` makes sure that the range lies within the mapping, which lives as long as
        // `self`. `bytes` is other memory, since no reference into the mapping is ever created. No
        // other thread reads or writes the range at the same time: the callers of `MappedFile`
        // guarantee that, and `Ring` ensures it by its positions.
        unsafe { self.0.as_mut_ptr().add(at).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) }
    }

    fn read(&self, at: usize, bytes: &mut [u8]) {
        self.check(at, bytes.len());
        // SAFETY: as above, with source and destination exchanged.
        unsafe { self.0.as_ptr().add(at).copy_to_nonoverlapping(bytes.as_mut_ptr(), bytes.len()) }
    }

    /// After the kernel has written a page back, the page is read-only until the next write. That
    /// write faults, and may then wait for the file system's journal. This call takes the faults in
    /// advance. Kernels before 5.14 do not support it, and there a write takes the fault.
    fn prepare(&self, range: Range<usize>) {
        let _ = self.0.advise_range(Advice::PopulateWrite, range.start, range.len());
    }

    fn release(&self) {
        // SAFETY: the mapping is shared, so the next access finds the same bytes in the file.
        let _ = unsafe { self.0.unchecked_advise(UncheckedAdvice::DontNeed) };
    }
}

#[cfg(test)]
mod tests {
    use crate::{Files, RealFiles};

    #[test]
    fn released_memory_keeps_its_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ring");
        let resident_kib = || {
            let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let own = maps.split_once(path.to_str().unwrap()).unwrap().1;
            own.split_once("Rss:").unwrap().1.split_whitespace().next().unwrap().to_owned()
        };
        let (memory, mut read) = (RealFiles.map(&path, 1 << 20).unwrap(), vec![0; 1 << 20]);
        memory.write(0, &vec![7; 1 << 20]);
        assert_eq!(resident_kib(), "1024");
        memory.release();
        assert_eq!(resident_kib(), "0");
        memory.read(0, &mut read);
        assert!(read.iter().all(|byte| *byte == 7) && std::fs::read(&path).unwrap() == read);
    }
}
