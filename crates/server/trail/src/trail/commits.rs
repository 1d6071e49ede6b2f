//! What a node commits about its trail, and how it searches and checks the trail while it runs.

use std::sync::atomic::Ordering;

use keyward_audit::read::list;
use keyward_audit::verify::has_head;
use keyward_audit::{ChainHead, Filter, ReadError, Verification};
use keyward_env::sabotage::{Bug, on};

use super::Trail;
use crate::page::{RecordPage, read_page};

/// What a node must commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrailCheckpoint {
    /// The newest record that survives a power failure.
    pub head: ChainHead,
    /// Retention waits for [`Trail::allow_removal`] of the records before this one.
    pub keep_from: u64,
}

impl Trail {
    /// Returns what the node must commit. Does not wait for the disk.
    #[must_use]
    pub fn checkpoint(&self) -> TrailCheckpoint {
        let end = {
            let queue = self.0.queue.lock();
            if on(Bug::UnsyncedAuditHead) { queue.head } else { queue.tail }
        };
        let removal = self.0.removal.lock().filter(|removal| removal.record < end.sequence);
        TrailCheckpoint {
            head: ChainHead { sequence: end.sequence - 1, hash: end.hash },
            keep_from: removal.map_or(0, |removal| removal.keep_from),
        }
    }

    /// Lets retention remove records before `first`. The node must have committed that number.
    pub fn allow_removal(&self, first: u64) {
        if self.0.kept_from.fetch_max(first, Ordering::AcqRel) < first {
            self.0.archive.notify_one();
        }
    }

    /// Begins the removal of the records before `first`, because they are old, or another place has them.
    pub fn release_before(&self, first: u64) {
        if self.0.released.fetch_max(first, Ordering::AcqRel) < first {
            self.0.archive.notify_one();
        }
    }

    /// Removes the oldest segments that together have `bytes`, as far as their records are before `first_kept`.
    /// Blocks on the disk.
    pub fn release_bytes(&self, bytes: u64, first_kept: u64) -> Result<(), ReadError> {
        let (mut freed, dir) = (0, &self.0.config.dir);
        for pair in self.segments()?.windows(2).take_while(|pair| pair[1] <= first_kept) {
            if freed >= bytes {
                break;
            }
            let opened = keyward_audit::segment::open(&*self.0.files, dir, pair[0]);
            // The archiver has just removed it, so the caller's figure is outdated.
            let Ok(length) = opened.and_then(|(_, file)| file.length()) else { break };
            freed += length;
            self.release_before(pair[1]);
        }
        Ok(())
    }

    /// Writes and syncs all records that were appended so far, unless the trail is failing. Blocks
    /// on the disk.
    pub fn flush(&self) {
        self.0.write_and_sync();
    }

    /// Returns the sequence number of the first record that this process appended or will append.
    #[must_use]
    pub fn opened_at(&self) -> u64 {
        self.0.opened_at
    }

    /// Returns the sequence number at which the oldest segment begins. Blocks on the disk.
    pub fn oldest(&self) -> Result<u64, ReadError> {
        Ok(self.segments()?.first().copied().unwrap_or(self.0.opened_at))
    }

    /// Returns the sequence number at which each segment begins, in order. Blocks on the disk.
    pub fn segments(&self) -> Result<Vec<u64>, ReadError> {
        list(&*self.0.files, &self.0.config.dir)
    }

    /// Returns true if the segment with this head is intact and matches it. Blocks on the disk.
    pub fn has_head(&self, head: ChainHead) -> Result<bool, ReadError> {
        has_head(&*self.0.files, &self.0.config.dir, head)
    }

    /// Returns a page of records. Reads one segment, and further ones while `goes_on` returns true.
    /// Blocks on the disk.
    pub fn query(
        &self,
        filter: &Filter,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<RecordPage, ReadError> {
        // A search without an end must not run after the records of its own pages.
        let sequences = match filter.sequences.clone().unwrap_or(1..u64::MAX) {
            open if open.end == u64::MAX => open.start..self.next_sequence(),
            sequences => sequences,
        };
        read_page(&self.0, filter, sequences, goes_on)
    }

    /// Continues a verification with one segment, and further ones while `goes_on` returns true.
    /// Blocks on the disk.
    pub fn verify(
        &self,
        verification: &mut Verification,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<(), ReadError> {
        let dir = &self.0.config.dir;
        verification.advance(&*self.0.files, dir, &|| self.0.kept_from(), goes_on)?;
        if verification.done {
            verification.check_end(dir, self.next_sequence());
        }
        Ok(())
    }
}
