//! The audit trail. A call appends a record, and may complete once the returned future is ready.
//!
//! ```text
//! calls         append a line to the ring, a mapped file     (one short lock, no I/O)
//! writer        writes the ring's contents to the segment    (not on an async thread)
//! maintenance   syncs the segment within 100 ms, recovers from failures
//! archiver      removes and compresses old segments
//! later         appends summaries and deferred records
//! ```

mod append_future;
mod commits;
mod later;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use keyward_audit::chain::BodyHash;
use keyward_audit::{Files, RECORD_BYTES_MAX, Record, Value, segment};
use keyward_env::Env;
use keyward_model::Timestamp;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::budget::Budgets;
use crate::config::{SyncMode, TrailConfig};
use crate::error::AuditError;
use crate::index::{IndexMac, SegmentIndex};
use crate::recovery::{TrailRecovery, recover};
use crate::retention::{self, PendingRemoval};
use crate::ring::{self, Ring, RingCursor};
use crate::writer::SegmentWriter;

pub use append_future::AppendFuture;
pub use commits::TrailCheckpoint;

/// Time that the writer waits after the first unwritten record, so that it can write more records
/// at once. Each write takes two thread switches, which cost as much CPU as 20 records.
const WRITE_DELAY: Duration = Duration::from_millis(10);
/// Time between the first write and the sync that covers it. The rest of the promised 100 ms is for
/// the disk.
const SYNC_DELAY: Duration = Duration::from_millis(40);
/// Time between attempts to recover a failed trail.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum time that a call waits for free space in the ring.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between preparations of the ring's next bytes, if nothing is appended, and between checks
/// that the trail's files still exist.
const PREPARE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum size in bytes of the frame that [`segment::frame`] adds to a record's body.
const FRAME_BYTES_MAX: usize = 256;
/// Name of the event that a removed segment was restored.
const RESTORE_EVENT: &str = "RestoreAuditSegment";
/// A line buffer that a large record has grown beyond this capacity is freed.
const BUFFER_CAPACITY_MAX: usize = 64 * 1024;

/// Whether the trail accepts records.
#[derive(Clone, Debug)]
pub enum Health {
    /// The trail accepts records.
    Healthy,
    /// The trail accepts no records. The node must reject calls, and another node should become
    /// leader.
    Failing {
        /// When the failure began, on the node's wall clock.
        since: Timestamp,
        /// The latest error.
        reason: AuditError,
    },
}

impl Health {
    /// Returns true if the trail accepts records.
    #[must_use]
    pub const fn is_healthy(&self) -> bool {
        matches!(self, Self::Healthy)
    }
}

/// The audit trail of one node. Dropping it also closes it, but [`Trail::close`] waits until all
/// records are written, and returns errors.
pub struct Trail(Arc<TrailInner>);

/// The state that calls, the writer and the maintenance task share.
pub(crate) struct TrailInner {
    pub(crate) config: TrailConfig,
    pub(crate) files: Arc<dyn Files>,
    /// See [`Trail::set_clock`].
    clock: Mutex<Box<dyn Fn() -> Timestamp + Send>>,
    boot_now: Box<dyn Fn() -> Duration + Send + Sync>,
    /// Lock order: a budget before `queue`.
    budgets: Budgets,
    /// Lock order: `deferred` before `queue`.
    deferred: Mutex<later::Deferred>,
    /// Wakes the task that appends summaries and deferred records.
    later: Notify,
    /// A random number that is drawn when the trail is opened. It makes event ids unique across
    /// restarts.
    boot: u64,
    ring: Ring,
    queue: Mutex<Queue>,
    /// The sequence number of the first record that may not be on disk. Calls read it only with
    /// [`SyncMode::Always`].
    first_unsynced: AtomicU64,
    failing: AtomicBool,
    /// Lock order: `writer` before `queue`.
    writer: Mutex<SegmentWriter>,
    /// Notified when a sync has ended.
    sync_ended: Condvar,
    /// Wakes the writer task.
    work: Notify,
    /// Wakes the maintenance task.
    maintenance: Notify,
    /// Wakes the archiver task.
    pub(crate) archive: Notify,
    pub(crate) removal: Mutex<Option<PendingRemoval>>,
    /// The oldest record that must exist, as the node has committed it. Zero while it is unknown.
    kept_from: AtomicU64,
    /// See [`Trail::release_before`].
    released: AtomicU64,
    /// The sequence number of this run's first record.
    opened_at: u64,
    /// The indexes of closed segments, by their ranges of sequence numbers.
    pub(crate) indexes: Mutex<BTreeMap<(u64, u64), Arc<SegmentIndex>>>,
    pub(crate) bookmarks: crate::page::Bookmarks,
    /// See [`Trail::set_index_mac`].
    pub(crate) index_mac: Mutex<Option<IndexMac>>,
    /// Notified when space in the ring is freed.
    freed: Notify,
    health: watch::Sender<Health>,
    /// The result of closing the trail, once it is closed.
    finished: watch::Sender<Option<Result<(), AuditError>>>,
}

struct Queue {
    /// The end of the newest record.
    head: RingCursor,
    /// The end of the synced records. The ring's bytes before it are free.
    tail: RingCursor,
    /// The wakers of the calls that wait for the disk, one entry for each unsynced record. The
    /// first entry belongs to record `TrailInner::first_unsynced`. Empty unless
    /// [`SyncMode::Always`] is set.
    waiters: VecDeque<Option<Waker>>,
    /// Whether the writer was notified, and will check the ring again before it sleeps.
    writer_notified: bool,
    /// Why the trail accepts no records, while it is failing.
    failure: Option<AuditError>,
    closed: bool,
}

thread_local! {
    /// The buffer in which a line is built: first the record's body, then the parts around it, once
    /// its sequence number is known. Each thread reuses one buffer.
    static LINE: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Trail {
    /// Opens the trail in a directory, which is created if it does not exist. Blocks on the disk:
    /// call it before the node serves requests, or through [`Env::blocking`].
    ///
    /// Opening truncates a half-written record that a crash left, and recovers the records that
    /// only the ring has. It then writes and syncs a new segment, so a trail that opens is known to
    /// work. Finally it starts the writer and the maintenance task in the runtime of `env`.
    ///
    /// # Errors
    /// [`AuditError::DiskFull`] and [`AuditError::File`]. A node must not start without its trail.
    pub fn open<E: Env>(
        env: &E,
        files: Arc<dyn Files>,
        config: TrailConfig,
    ) -> Result<(Self, TrailRecovery), AuditError> {
        let mut recovery = recover(&*files, &config.dir, config.node)?;
        let first =
            RingCursor { position: 0, sequence: recovery.next_sequence, hash: recovery.hash };
        let mut recovered = ring::recover_lines(&*files, &config.dir, first.sequence)
            .map_err(AuditError::file("read", ring::path(&config.dir)))?;
        let head = ring::retain_chained(&mut recovered, first);
        recovery.from_ring = head.sequence - first.sequence;
        recovery.next_sequence = head.sequence;
        let writer = SegmentWriter::open(Arc::clone(&files), &config, first, &recovered, head)?;
        // The old ring may be replaced only now, since its contents are in the segment.
        let ring = Ring::create(&*files, &config)?;
        let mut boot = [0; 8];
        env.entropy().fill(&mut boot);
        let (clock, boot_clock) = (env.clone(), env.clone());
        let inner = Arc::new(TrailInner {
            boot_now: Box::new(move || boot_clock.boot_now()),
            budgets: Budgets::new(config.budget_bytes),
            deferred: Mutex::default(),
            later: Notify::new(),
            config,
            files,
            clock: Mutex::new(Box::new(move || Timestamp(clock.wall_now_ms()))),
            boot: u64::from_be_bytes(boot),
            ring,
            queue: Mutex::new(Queue {
                head,
                tail: head,
                waiters: VecDeque::new(),
                writer_notified: false,
                failure: None,
                closed: false,
            }),
            first_unsynced: AtomicU64::new(head.sequence),
            failing: AtomicBool::new(false),
            writer: Mutex::new(writer),
            sync_ended: Condvar::new(),
            work: Notify::new(),
            maintenance: Notify::new(),
            archive: Notify::new(),
            removal: Mutex::default(),
            kept_from: AtomicU64::new(0),
            released: AtomicU64::new(0),
            opened_at: head.sequence,
            indexes: Mutex::default(),
            bookmarks: Default::default(),
            index_mac: Mutex::default(),
            freed: Notify::new(),
            health: watch::Sender::new(Health::Healthy),
            finished: watch::Sender::new(None),
        });
        env.spawn(run_writer(env.clone(), Arc::clone(&inner)));
        env.spawn(run_maintenance(env.clone(), Arc::clone(&inner)));
        env.spawn(retention::run_archiver(env.clone(), Arc::clone(&inner)));
        env.spawn(later::run(env.clone(), Arc::clone(&inner)));
        Ok((Self(inner), recovery))
    }

    /// Appends a record, so that it survives the death of the process. The call must not be
    /// completed before the returned future is ready. The future is ready immediately, except with
    /// [`SyncMode::Always`]. This method copies the record under a lock that all calls share, and
    /// does no I/O.
    ///
    /// # Errors
    /// [`AuditError::DiskFull`] and [`AuditError::File`] while the trail is failing,
    /// [`AuditError::Busy`] if the disk is too slow, [`AuditError::TooLarge`],
    /// [`AuditError::Closed`]. After an error the record is in no file, and never will be.
    pub fn append(&self, record: &Record<'_>) -> Result<AppendFuture, AuditError> {
        self.0.append(record)
    }

    /// Appends a record and waits until the call may complete. If the ring is full, this method
    /// waits for free space, for at most a second. `append` must call [`Trail::append`]. It is
    /// called again each time that space was freed.
    ///
    /// # Errors
    /// As [`Trail::append`] and [`AppendFuture`].
    pub async fn append_and_wait<E: Env>(
        &self,
        env: &E,
        append: impl Fn(&Self) -> Result<AppendFuture, AuditError>,
    ) -> Result<(), AuditError> {
        let first = append(self);
        self.finish_append(env, first, append).await
    }

    /// Like [`Trail::append_and_wait`], for a caller that has already tried to append the record.
    /// `first` is the result of that attempt.
    ///
    /// # Errors
    /// As [`Trail::append_and_wait`].
    pub async fn finish_append<E: Env>(
        &self,
        env: &E,
        first: Result<AppendFuture, AuditError>,
        append: impl Fn(&Self) -> Result<AppendFuture, AuditError>,
    ) -> Result<(), AuditError> {
        let end = env.boot_now() + BUSY_TIMEOUT;
        let mut appended = first;
        loop {
            match appended {
                Ok(future) => return future.await,
                Err(AuditError::Busy { .. }) if env.boot_now() < end => {}
                Err(error) => return Err(error),
            }
            // Created before the next attempt, so that no notification after it is missed.
            let freed = self.0.freed.notified();
            appended = append(self);
            if matches!(appended, Err(AuditError::Busy { .. })) {
                env.timeout(end.saturating_sub(env.boot_now()), freed).await;
            }
        }
    }

    /// Returns the `eventID` of a record that was appended.
    #[must_use]
    pub fn event_id(&self, record: &AppendFuture) -> [u8; 16] {
        segment::event_id(self.0.boot, record.sequence())
    }

    /// Returns the sequence number of the next record. All existing records have smaller numbers.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.0.queue.lock().head.sequence
    }

    /// Reads the records that match a filter. Blocks on the disk.
    pub fn read(
        &self,
        filter: keyward_audit::Filter,
    ) -> Result<keyward_audit::TrailReader, keyward_audit::ReadError> {
        keyward_audit::read(Arc::clone(&self.0.files), &self.0.config.dir, filter)
    }

    /// Returns the record of the call with this request id (a UUID), as JSON. Searches older and
    /// older segments while `goes_on` returns true. Blocks on the disk.
    pub fn find_request(
        &self,
        id: &str,
        goes_on: &dyn Fn() -> bool,
    ) -> Result<Option<String>, keyward_audit::ReadError> {
        keyward_audit::read::find_request(&*self.0.files, &self.0.config.dir, id, goes_on)
    }

    /// Checks that the trail accepts records. Every call begins with this check, which reads a
    /// single atomic while the trail is healthy.
    ///
    /// # Errors
    /// The error that the trail is failing with.
    pub fn check(&self) -> Result<(), AuditError> {
        if !self.0.failing.load(Ordering::Acquire) {
            return Ok(());
        }
        self.0.queue.lock().failure.clone().map_or(Ok(()), Err)
    }

    /// Returns whether the trail accepts records, or since when it does not and why.
    #[must_use]
    pub fn health(&self) -> Health {
        self.0.health.borrow().clone()
    }

    /// Returns a channel that receives changes of the health. A node whose trail fails transfers
    /// its leadership.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Health> {
        self.0.health.subscribe()
    }

    /// Writes and syncs all records, frees the unused space of the segment, and ends the trail. It
    /// accepts no records any more.
    ///
    /// # Errors
    /// The error that the trail was failing with. Records of rejected calls may then be lost.
    pub async fn close(&self) -> Result<(), AuditError> {
        let mut finished = self.0.finished.subscribe();
        self.0.begin_close();
        match finished.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(result)) => result.clone(),
            // The runtime was stopped before the trail was closed.
            Ok(None) | Err(_) => Err(AuditError::Closed),
        }
    }

    /// Replaces the wall clock, for the records that the trail writes itself.
    pub fn set_clock(&self, clock: impl Fn() -> Timestamp + Send + 'static) {
        *self.0.clock.lock() = Box::new(clock);
    }

    /// Lets the trail keep the indexes of segments on disk. `mac` authenticates a digest with a key that nobody
    /// can read from the disk, and returns `None` while it lacks that key.
    pub fn set_index_mac(&self, mac: impl Fn(&[u8]) -> Option<[u8; 32]> + Send + Sync + 'static) {
        *self.0.index_mac.lock() = Some(Arc::new(mac));
        self.0.archive.notify_one();
    }

    /// Returns the time of the trail's clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.0.now()
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        self.0.begin_close();
    }
}

impl TrailInner {
    pub(crate) fn now(&self) -> Timestamp {
        self.clock.lock()()
    }

    pub(crate) fn append(
        self: &Arc<Self>,
        record: &Record<'_>,
    ) -> Result<AppendFuture, AuditError> {
        LINE.with_borrow_mut(|line| {
            line.resize(segment::BEFORE_BODY_BYTES, 0);
            record.write(line);
            let future = self.enqueue(line);
            if line.capacity() > BUFFER_CAPACITY_MAX {
                *line = Vec::new();
            }
            future
        })
    }

    /// Adds the frame to a record's body (see [`segment::frame`]) and writes the line into the
    /// ring. `line` has room for the frame in front of the body.
    fn enqueue(self: &Arc<Self>, line: &mut Vec<u8>) -> Result<AppendFuture, AuditError> {
        let bytes = line.len() - segment::BEFORE_BODY_BYTES + FRAME_BYTES_MAX;
        if bytes > RECORD_BYTES_MAX {
            return Err(AuditError::TooLarge { bytes });
        }
        let body = BodyHash::new(&line[segment::BEFORE_BODY_BYTES..]);
        let mut queue = self.queue.lock();
        if let Some(failure) = &queue.failure {
            return Err(failure.clone());
        }
        if queue.closed {
            return Err(AuditError::Closed);
        }
        let RingCursor { position, sequence, hash } = queue.head;
        let (start, hash) = segment::frame(line, body, sequence, hash, self.config.node, self.boot);
        let line = &line[start..];
        let (used, bytes) = (position - queue.tail.position, line.len() as u64);
        if used + bytes > self.ring.size() {
            return Err(AuditError::Busy { bytes: used });
        }
        self.ring.write(position, line);
        queue.head = RingCursor { position: position + bytes, sequence: sequence + 1, hash };
        let waits = self.config.sync == SyncMode::Always;
        if waits {
            queue.waiters.push_back(None);
        }
        let notify = !std::mem::replace(&mut queue.writer_notified, true);
        drop(queue);
        if notify {
            self.work.notify_one();
        }
        Ok(AppendFuture { trail: waits.then(|| Arc::clone(self)), sequence, bytes: line.len() })
    }

    fn begin_close(self: &Arc<Self>) {
        if !self.is_closed() && self.append_waiting(Duration::MAX) {
            tracing::error!("the audit trail closes without some summaries or deferred records");
        }
        self.queue.lock().closed = true;
        self.later.notify_one();
        self.archive.notify_one();
        self.work.notify_one();
        self.maintenance.notify_one();
    }

    /// Returns the first sequence number of the current segment. Blocks on the disk.
    pub(crate) fn current_segment(&self) -> u64 {
        self.writer.lock().current()
    }

    pub(crate) fn kept_from(&self) -> u64 {
        self.kept_from.load(Ordering::Acquire)
    }

    pub(crate) fn removable(&self) -> (crate::Retention, u64) {
        (self.config.retention, self.released.load(Ordering::Acquire))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    // --- The writer. Blocks on the disk.

    /// Writes all records in the ring to the segment. Returns the wakers of the calls that can
    /// continue, and whether the writer is idle. It is idle if no record was appended meanwhile.
    /// Then the next record notifies it.
    fn write_pending(&self) -> (Vec<Waker>, bool) {
        let mut writer = self.writer.lock();
        let end = self.queue.lock().head;
        let used = end.position - writer.synced().position;
        let sync = self.config.sync == SyncMode::Always || used > self.ring.size() / 2;
        if sync || writer.may_roll(end) {
            self.sync_ended.wait_while(&mut writer, |writer| writer.is_syncing());
        }
        if self.failing.load(Ordering::Acquire) {
            return (Vec::new(), true);
        }
        let was_covered = writer.is_covered();
        let mut written = writer.write(&self.ring, end);
        if sync {
            written = written.and_then(|()| writer.sync());
        }
        if let Err(error) = written {
            self.fail(&mut writer, error);
            return (Vec::new(), true);
        }
        if was_covered && !writer.is_covered() {
            self.maintenance.notify_one();
        }
        let synced = writer.synced();
        let mut queue = self.queue.lock();
        queue.writer_notified = queue.head != end;
        let idle = !queue.writer_notified;
        (self.release_synced(&mut queue, synced), idle)
    }

    /// Handles that all records up to `synced` are on disk: frees their space in the ring, and
    /// returns the wakers of their calls.
    fn release_synced(&self, queue: &mut Queue, synced: RingCursor) -> Vec<Waker> {
        if std::mem::replace(&mut queue.tail, synced) != synced {
            self.freed.notify_waiters();
        }
        let before = self.first_unsynced.swap(synced.sequence, Ordering::AcqRel);
        let newly_synced = usize::try_from(synced.sequence - before).unwrap_or(usize::MAX);
        queue.waiters.drain(..newly_synced.min(queue.waiters.len())).flatten().collect()
    }

    /// Makes the trail reject new records, and returns the error to all waiting calls. The records
    /// stay in the ring, since their calls may have taken effect. They are written once the trail
    /// has recovered.
    fn fail(&self, writer: &mut MutexGuard<'_, SegmentWriter>, error: AuditError) {
        writer.abandon_segment();
        let waiters = {
            let mut queue = self.queue.lock();
            queue.failure = Some(error.clone());
            queue.writer_notified = false;
            self.failing.store(true, Ordering::Release);
            std::mem::take(&mut queue.waiters)
        };
        tracing::error!(%error, "the audit trail accepts no records");
        self.report_failure(error);
        waiters.into_iter().flatten().for_each(Waker::wake);
        self.maintenance.notify_one();
    }

    fn report_failure(&self, reason: AuditError) {
        let now = self.now();
        self.health.send_modify(|health| {
            let since = match health {
                Health::Failing { since, .. } => *since,
                Health::Healthy => now,
            };
            *health = Health::Failing { since, reason };
        });
    }

    // --- Maintenance. Blocks on the disk.

    /// Syncs the written records. The writer continues at the same time.
    pub(crate) fn sync(&self) {
        let mut writer = self.writer.lock();
        self.sync_ended.wait_while(&mut writer, |writer| writer.is_syncing());
        let Some(sync) = writer.begin_sync() else { return };
        let result = MutexGuard::unlocked(&mut writer, || sync.run());
        let ended = writer.end_sync(sync, result);
        self.sync_ended.notify_all();
        match ended {
            Ok(()) => {
                let waiters = self.release_synced(&mut self.queue.lock(), writer.synced());
                waiters.into_iter().for_each(Waker::wake);
            }
            Err(error) => self.fail(&mut writer, error),
        }
    }

    /// Restores the current segment if it was removed or replaced, and records that in the trail.
    fn check_files(self: &Arc<Self>) {
        let ring = ring::path(&self.config.dir);
        if let Err(error) = self.files.open(&ring, false) {
            tracing::error!(%error, file = %ring.display(),
                "the audit ring was removed, so a crash loses the newest audit records: restart this node to create it again");
        }
        let mut writer = self.writer.lock();
        self.sync_ended.wait_while(&mut writer, |writer| writer.is_syncing());
        let first = match writer.restore_removed() {
            Ok(None) => return,
            Ok(Some(first)) => first,
            Err(error) => return self.fail(&mut writer, error),
        };
        let waiters = self.release_synced(&mut self.queue.lock(), writer.synced());
        drop(writer);
        waiters.into_iter().for_each(Waker::wake);
        let details = [("firstSequence", Value::Int(i64::try_from(first).unwrap_or(i64::MAX)))];
        let record =
            Record::service_event(RESTORE_EVENT, self.now(), &self.config.region, &details);
        if let Err(error) = self.append(&record) {
            tracing::warn!(%error, "cannot record that an audit segment was removed");
        }
    }

    /// Writes and syncs all records that were appended so far, unless the trail is failing.
    pub(crate) fn write_and_sync(&self) {
        let (waiters, _) = self.write_pending();
        waiters.into_iter().for_each(Waker::wake);
        self.sync();
    }

    /// Prepares the ring's next bytes for writing. An idle trail keeps only those in memory.
    fn prepare(&self, is_idle: bool) {
        let head = self.queue.lock().head;
        if is_idle {
            self.ring.release(head.position);
        }
        self.ring.prepare(head.position);
    }

    /// Tries to write the trail again: creates a new segment with all records in the ring, and
    /// syncs it. Returns true if this succeeds.
    fn retry(&self) -> bool {
        let mut writer = self.writer.lock();
        self.sync_ended.wait_while(&mut writer, |writer| writer.is_syncing());
        // No record is appended while the trail is failing.
        let end = self.queue.lock().head;
        match writer.replace_failed_segment(&self.ring, end) {
            Ok(()) => {
                let mut queue = self.queue.lock();
                let waiters = self.release_synced(&mut queue, end);
                queue.failure = None;
                self.failing.store(false, Ordering::Release);
                drop(queue);
                waiters.into_iter().for_each(Waker::wake);
                tracing::info!("the audit trail accepts records again");
                self.health.send_replace(Health::Healthy);
                true
            }
            Err(error) => {
                self.queue.lock().failure = Some(error.clone());
                self.report_failure(error);
                false
            }
        }
    }

    /// Syncs the last records, frees the unused space of the segment, and removes the ring.
    fn finish(&self) {
        let mut writer = self.writer.lock();
        self.sync_ended.wait_while(&mut writer, |writer| writer.is_syncing());
        let failure = self.queue.lock().failure.clone();
        let result = failure.map_or(Ok(()), Err).and_then(|()| writer.finish());
        if result.is_ok() {
            // A ring that cannot be removed does no harm: the segments contain all of its records.
            let _ = self.files.remove(&ring::path(&self.config.dir));
        }
        self.finished.send_replace(Some(result));
    }
}

pub(crate) async fn run_blocking<E: Env, T: Send + 'static>(
    env: &E,
    inner: &Arc<TrailInner>,
    work: impl FnOnce(&Arc<TrailInner>) -> T + Send + 'static,
) -> T {
    let inner = Arc::clone(inner);
    env.blocking(move || work(&inner)).await
}

/// Writes until no record waits, and wakes the calls that can continue.
async fn write_pending<E: Env>(env: &E, inner: &Arc<TrailInner>) {
    loop {
        let (waiters, idle) = run_blocking(env, inner, |inner| inner.write_pending()).await;
        waiters.into_iter().for_each(Waker::wake);
        if idle {
            return;
        }
        wait_for_batch(env, inner).await;
    }
}

/// Waits for more records, to write them together. With [`SyncMode::Always`], calls wait for the
/// write. Then this function only lets the tasks that are ready append their records.
async fn wait_for_batch<E: Env>(env: &E, inner: &Arc<TrailInner>) {
    match inner.config.sync {
        SyncMode::Soon => env.sleep(WRITE_DELAY).await,
        SyncMode::Always => yield_now().await,
    }
}

/// Yields to the tasks that are ready on this thread.
async fn yield_now() {
    let mut notified = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut notified, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The writer task. It sleeps while there is nothing to write.
async fn run_writer<E: Env>(env: E, inner: Arc<TrailInner>) {
    loop {
        inner.work.notified().await;
        if !inner.is_closed() {
            wait_for_batch(&env, &inner).await;
        }
        write_pending(&env, &inner).await;
        if inner.is_closed() {
            // Writes the records that were appended after the writer's last check and before the
            // trail was closed.
            write_pending(&env, &inner).await;
            return run_blocking(&env, &inner, |inner| inner.finish()).await;
        }
    }
}

/// The maintenance task. The writer notifies it when there are records to sync.
async fn run_maintenance<E: Env>(env: E, inner: Arc<TrailInner>) {
    let mut files_checked_at = env.boot_now();
    loop {
        let notified = env.timeout(PREPARE_INTERVAL, inner.maintenance.notified()).await;
        while inner.failing.load(Ordering::Acquire) && !inner.is_closed() {
            env.sleep(RETRY_DELAY).await;
            run_blocking(&env, &inner, |inner| inner.retry()).await;
        }
        if inner.is_closed() {
            return;
        }
        let needs_sync = notified.is_some();
        if needs_sync {
            env.sleep(SYNC_DELAY).await;
        }
        let check_files = env.boot_now() >= files_checked_at + PREPARE_INTERVAL;
        if check_files {
            files_checked_at = env.boot_now();
        }
        let rolled = run_blocking(&env, &inner, move |inner| {
            if needs_sync {
                inner.sync();
            }
            if check_files {
                inner.check_files();
                let mark = inner.writer.lock().mark();
                if let Some(mark) = mark {
                    mark.sync();
                }
            }
            inner.prepare(!needs_sync);
            inner.writer.lock().take_rolled()
        });
        if rolled.await {
            inner.archive.notify_one();
        }
    }
}
