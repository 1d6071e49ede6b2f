//! The disk space that lets a node start, and serve operators, when its disk is full.
//!
//! The node itself leaves a *reserve* free. Other programs do not, so it also allocates *ballast*: two
//! files that it deletes when it needs their space. A program that keeps writing takes that space too,
//! so only a start deletes the second one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::config::Config;

/// Room for a new segment and its ring, a compaction, and a snapshot.
const RESERVE_BYTES: u64 = 512 << 20;
/// Ballast is not needed yet on a disk whose free space exceeds this multiple of the reserve.
const AMPLE_RESERVES: u64 = 16;
const BALLAST: [&str; 2] = ["ballast-1", "ballast-2"];

/// The space on the disk of a directory, in bytes.
struct Space {
    free: u64,
    reserve: u64,
}

impl Space {
    /// Returns `None` if the disk cannot be queried. Reporting an unusable directory is left to the
    /// stores and the audit trail.
    fn of(directory: &Path, config: &Config) -> Option<Self> {
        let disk = statvfs(directory).ok()?;
        let [size, free] =
            [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
        Some(Self {
            free,
            reserve: config.audit.reserve_bytes.unwrap_or(RESERVE_BYTES.min(size / 4)),
        })
    }

    const fn ballast(&self) -> u64 {
        self.reserve / 4
    }
}

/// Returns one directory on each disk of the node.
fn disks(config: &Config) -> impl Iterator<Item = (Space, PathBuf)> {
    let mut directories = vec![config.node.data.clone(), config.audit_directory()];
    directories.dedup_by_key(|directory| fs::metadata(directory).map(|it| it.dev()).ok());
    directories
        .into_iter()
        .filter_map(|directory| Some((Space::of(&directory, config)?, directory)))
}

fn allocated(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |it| it.blocks() * 512)
}

fn release(file: &Path) {
    if fs::remove_file(file).is_ok() {
        tracing::warn!(file = %file.display(), "the disk is full, so this node uses the space of its ballast");
    }
}

/// Frees the ballast on full disks, for a start. Blocks.
pub(crate) fn make_room(config: &Config) {
    for (_, directory) in disks(config).filter(|(space, _)| space.free < 2 * space.ballast()) {
        BALLAST.iter().for_each(|name| release(&directory.join(name)));
    }
}

/// Returns a size for audit segments with which the node can start. Blocks.
pub(crate) fn segment_bytes(config: &Config) -> u64 {
    let short = Space::of(&config.audit_directory(), config).filter(|it| it.free < it.reserve);
    config.audit.segment_bytes.min(short.map_or(u64::MAX, |space| (space.free / 8).max(1 << 20)))
}

/// Returns how many bytes the audit trail's disk lacks to be clear of its reserve. Blocks.
pub(crate) fn shortage(config: &Config) -> u64 {
    Space::of(&config.audit_directory(), config).map_or(0, |space| {
        // A removal takes a few seconds, in which the node can begin further segments.
        let margin = (space.reserve / 2).max(config.audit.segment_bytes.min(space.reserve));
        space.reserve.saturating_add(margin).saturating_sub(space.free)
    })
}

/// Allocates or frees ballast. Returns whether only the reserve is left of the audit trail's disk. Blocks.
pub(crate) fn maintain(config: &Config) -> bool {
    for (space, directory) in disks(config) {
        let files = BALLAST.map(|name| directory.join(name));
        // The second file is a part of the reserve, so every node that serves has room for it.
        let missing = files
            .iter()
            .zip([space.ballast(), 0])
            .rfind(|(file, _)| allocated(file) < space.ballast());
        let ample = space.reserve.saturating_mul(AMPLE_RESERVES);
        if space.free < space.ballast() {
            release(&files[0]);
        } else if let Some((path, besides_reserve)) = missing
            && (space.reserve.saturating_add(besides_reserve)..ample).contains(&space.free)
        {
            // The file stays empty, so a copy of the directory does not grow.
            let allocate =
                |file| Ok(fallocate(file, FallocateFlags::KEEP_SIZE, 0, space.ballast())?);
            if let Err(error) = fs::File::create(path).and_then(allocate) {
                tracing::debug!(%error, "failed to allocate ballast");
            }
        }
    }
    disks(config).last().is_some_and(|(space, directory)| {
        space.free + allocated(&directory.join(BALLAST[1])).min(space.ballast()) < space.reserve
    })
}
