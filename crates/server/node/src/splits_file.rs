//! The file of a node's splits. A replaced file would leave its blocks behind, so this one is overwritten in place.
//!
//! It has two slots of the same size, and each change goes into the first and then into the second. So one of them
//! is whole after a power cut. A slot has a format, a length, the content and its SHA-256.

use std::collections::BTreeMap;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_splits::{Disk, SharedSplits, Splits};
use keyward_terminal::Failure;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::config::{Config, SPLITS_FILE};

const FORMAT: &[u8] = b"keyward-splits-1";
const SLOT_BYTES: usize = 64 * 1024;

/// The splits that this process uses, by data directory. A new root is only in their memory at first.
static OPEN: Mutex<BTreeMap<PathBuf, Arc<SharedSplits>>> = Mutex::new(BTreeMap::new());

struct SplitsFile {
    path: PathBuf,
    /// Opened and locked at the first write.
    file: Option<File>,
}

fn content_of(slot: &[u8]) -> Option<&[u8]> {
    let (length, rest) = slot.strip_prefix(FORMAT)?.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    rest.starts_with(&fingerprint(content)).then_some(content)
}

fn slot_of(content: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut slot = Zeroizing::new(Vec::with_capacity(SLOT_BYTES));
    let length = u16::try_from(content.len()).map_err(io::Error::other)?.to_be_bytes();
    for part in [FORMAT, &length, content, &fingerprint(content)] {
        slot.extend_from_slice(part);
    }
    slot.resize(SLOT_BYTES, 0);
    Ok(slot)
}

impl SplitsFile {
    fn write(&mut self, content: &[u8]) -> io::Result<()> {
        // Somebody may have deleted or replaced the file.
        let inode = |it: io::Result<Metadata>| it.ok().map(|it| (it.dev(), it.ino()));
        let file = match &self.file {
            Some(file) if inode(file.metadata()) == inode(self.path.metadata()) => file,
            Some(_) => self.file.insert(self.open()?),
            None => {
                self.path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
                self.file.insert(self.open()?)
            }
        };
        file.set_len(2 * SLOT_BYTES as u64)?;
        let write = |slot: &[u8], at: usize| {
            file.write_all_at(slot, at as u64).and_then(|()| file.sync_data())
        };
        let mut both = Zeroizing::new(vec![0; 2 * SLOT_BYTES]);
        file.read_exact_at(&mut both, 0)?;
        // After a crash, the second slot may be torn or older. It must be right while the first one is written.
        let (first, second) = both.split_at(SLOT_BYTES);
        if first != second && content_of(first).is_some() {
            write(first, SLOT_BYTES)?;
        }
        let slot = slot_of(content)?;
        write(&slot, 0).and_then(|()| write(&slot, SLOT_BYTES))
    }

    fn open(&self) -> io::Result<File> {
        if !self.path.exists() {
            crate::files::write_durably(&self.path, &slot_of(&[])?.repeat(2), 0o600)
                .map_err(|failure| io::Error::other(failure.message().to_owned()))?;
        }
        let file = OpenOptions::new().read(true).write(true).open(&self.path)?;
        file.try_lock().map_err(|_| io::Error::other("another keyward process uses it"))?;
        Ok(file)
    }
}

impl Disk for SplitsFile {
    fn save(&mut self, content: &[u8]) -> Result<(), String> {
        self.write(content).map_err(|e| format!("cannot write {}: {e}", self.path.display()))
    }

    fn has(&self, content: &[u8]) -> bool {
        let both = std::fs::read(&self.path).map(Zeroizing::new).unwrap_or_default();
        both.chunks(SLOT_BYTES).map(content_of).eq([Some(content); 2])
    }
}

/// Reads the splits in a data directory, which may be that of another machine. Blocks.
pub fn read(data: &Path, allow_unlocked: bool) -> Result<Splits, Failure> {
    let path = data.join(SPLITS_FILE);
    let damaged = || {
        Failure::new(format!("{} is damaged", path.display())).next(
            "if this node has a root of another kind than peers, delete the file. Otherwise replace the node",
        )
    };
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => Some(Zeroizing::new(bytes)),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => None,
        Err(e) => return Err(Failure::new(format!("cannot read {}: {e}", path.display()))),
    };
    let content =
        bytes.as_ref().map(|it| it.chunks(SLOT_BYTES).find_map(content_of).ok_or_else(damaged));
    let disk = Box::new(SplitsFile { path: path.clone(), file: None });
    let content = content.transpose()?.filter(|it| !it.is_empty());
    Splits::open(content, disk, RealEnv.entropy(), allow_unlocked).map_err(|_| damaged())
}

/// Returns the splits of this machine's node. They are read once in each process.
pub fn of(config: &Config) -> Result<Arc<SharedSplits>, Failure> {
    let (data, mut open) = (&config.node.data, OPEN.lock());
    if let Some(splits) = open.get(data) {
        return Ok(Arc::clone(splits));
    }
    let splits = SharedSplits::new(read(data, config.hsm.allow_unlocked)?);
    open.insert(data.clone(), Arc::clone(&splits));
    Ok(splits)
}

/// Leaves the file to another process.
pub fn close(config: &Config) {
    OPEN.lock().remove(&config.node.data);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_files_of_the_first_format_unlock_each_other() {
        let directory = tempfile::tempdir().unwrap();
        let open = |(name, slot): (usize, &str)| {
            let (data, mut slot) =
                (directory.path().join(name.to_string()), hex::decode(slot).unwrap());
            slot.resize(SLOT_BYTES, 0);
            std::fs::create_dir(&data).unwrap();
            std::fs::write(data.join(SPLITS_FILE), slot.repeat(2)).unwrap();
            read(&data, true).unwrap()
        };
        let mut both =
            Vec::from_iter(include_str!("../tests/splits-1.txt").lines().enumerate().map(open));
        for (owner, holder) in [(0, 1), (1, 0)] {
            let (split, _) = both[holder].view().pairs[0].held.unwrap();
            let pad = both[holder].release(&split, "", 0).unwrap();
            assert!(both[owner].is_locked() && both[owner].view().sealed_pad.is_some());
            both[owner].unlock(&pad, 0).unwrap();
            assert!(!both[owner].is_locked());
        }
    }

    #[test]
    fn a_joining_node_keeps_its_only_split_if_the_holder_moves() {
        let directory = tempfile::tempdir().unwrap();
        let open = |name| read(&directory.path().join(name), true).unwrap();
        let (mut joining, mut holder) = (open("joining"), open("holder"));
        joining.add_root().unwrap();
        let pad =
            joining.offer_for_joining(&["former".to_owned()]).unwrap().remove("former").unwrap();
        let (split, owner) =
            (pad.id, keyward_splits::Peer { node: Some(2), address: "new".to_owned() });
        holder.hold_for_joining(&owner, pad).unwrap();
        joining.follow(&[(1, "moved".to_owned())]).unwrap();
        drop(joining);
        open("joining").unlock(&holder.release(&split, "new", 0).unwrap(), 0).unwrap();
    }

    #[test]
    fn a_write_that_is_cut_anywhere_leaves_the_old_content_or_the_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SPLITS_FILE);
        let image = |content: &[u8]| {
            SplitsFile { path: path.clone(), file: None }.save(content).unwrap();
            std::fs::read(&path).unwrap()
        };
        let (old, new) = (image(&[1; 900]), image(&[2; 700]));
        assert!(!new.windows(16).any(|it| it == [1; 16]), "the old content is left");
        for cut in (0..1000).chain(SLOT_BYTES..SLOT_BYTES + 1000) {
            let torn = [&new[..cut], &old[cut..]].concat();
            let content = torn.chunks(SLOT_BYTES).find_map(content_of).unwrap();
            assert!(content == [2; 700] || content == [1; 900] && cut < SLOT_BYTES, "{cut}");
        }
    }
}
