//! `keyward backup run --follow`. One loop makes the ordinary runs. Another one stores and confirms the
//! parts, so that neither a large snapshot nor the audit trails delay a new key. Two more follow the audit trails, and
//! answer searches in their copies.

use std::convert::Infallible;
use std::time::Duration;

use keyward_backup_file::{Header, Part};
use keyward_client::Client;
use keyward_commands::certificates::current_authority;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::output::{self, errln};
use keyward_terminal::{ConnectArgs, Exit, Failure};
use tokio::sync::{Notify, watch};

use crate::catalog::{Snapshot, StoreCatalog, Trust};
use crate::chain_ends::ChainEnds;
use crate::parts::StoredPart;
use crate::record::{confirm, message_of};
use crate::run::{RunArgs, run_once};
use crate::store::Store;
use crate::trails::search::StoredTrails;
use crate::trails::{self, serve};

/// The shortest time between two parts. Each takes two of the 200 calls a second that a job has.
const PACE: Duration = Duration::from_millis(11);
/// The pause after a failure. Between attempts to take a snapshot, it doubles up to the maximum.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// How often a lasting failure is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// After this many parts, or `BYTES_MAX` bytes, a snapshot is taken early, because a restore reads
/// all parts.
const PARTS_MAX: u64 = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// After this many failed reads from a Region that responds, the part counts as too large for the
/// link.
const READS_MAX: u32 = 3;

struct Job<'a> {
    connect: &'a ConnectArgs,
    args: &'a RunArgs,
    /// The stored snapshot that the parts continue. `None` while they need a new one.
    base: watch::Sender<Option<Header>>,
    is_run_due: Notify,
    /// How many runs have ended.
    runs: watch::Sender<u64>,
}

/// Prints a lasting failure now and then.
pub(crate) struct Complaints {
    about: &'static str,
    /// When the present failure was last printed.
    printed: Option<Duration>,
}

impl Complaints {
    const fn new(about: &'static str) -> Self {
        Self { about, printed: None }
    }

    pub(crate) fn add(&mut self, failure: Failure) {
        if self.printed.is_none_or(|at| RealEnv.boot_now() >= at + REPORT_INTERVAL) {
            self.printed = Some(RealEnv.boot_now());
            output::report(&failure.about(self.about));
        }
    }
}

/// The parts that continue one snapshot.
struct Follower {
    /// Describes the last state that the store can restore.
    reached: Header,
    /// `None` until the first check.
    ends: Option<ChainEnds>,
    is_confirmed: bool,
    /// The last change of a part whose write has failed. The store may have it, and another job may be far ahead.
    unstored: Option<u64>,
    /// The parts since the last early snapshot, and their bytes.
    stored: (u64, usize),
    failed_reads: u32,
    complaints: Complaints,
}

/// Runs the backup job continuously. Returns only if the options are wrong.
pub async fn follow(
    connect: &ConnectArgs,
    args: &RunArgs,
    interval: Duration,
) -> Result<(), Failure> {
    let job = Job {
        connect,
        args,
        base: watch::Sender::new(None),
        is_run_due: Notify::new(),
        runs: watch::Sender::new(0),
    };
    tokio::select! {
        failure = job.repeat_runs(interval) => Err(failure),
        never = job.store_parts() => match never {},
        never = job.follow_trails() => match never {},
        never = job.serve_trails() => match never {},
    }
}

impl Job<'_> {
    async fn until_base(&self, exists: bool) -> Option<Header> {
        self.base.subscribe().wait_for(|base| base.is_some() == exists).await.ok()?.clone()
    }

    async fn repeat_runs(&self, interval: Duration) -> Failure {
        let offer = |header: &Header| {
            self.base.send_modify(|base| *base = base.take().or_else(|| Some(header.clone())));
        };
        let (mut is_first, mut pause) = (true, PAUSE);
        loop {
            let began = RealEnv.boot_now();
            let until =
                |wait: Duration| RealEnv.sleep((began + wait).saturating_sub(RealEnv.boot_now()));
            let needs_snapshot = async {
                self.until_base(true).await;
                self.until_base(false).await;
            };
            // The next run continues an interrupted one.
            let result = tokio::select! {
                result = run_once(self.connect, self.args, &offer) => result,
                () = needs_snapshot => Ok(()),
            };
            match result {
                Err(failure) if is_first && failure.exit() == Exit::Usage => return failure,
                Err(failure) => drop(output::report(&failure)),
                Ok(()) => pause = PAUSE,
            }
            is_first = false;
            self.runs.send_modify(|runs| *runs += 1);
            if self.base.borrow().is_none() {
                until(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
                continue;
            }
            pause = PAUSE;
            tokio::select! {
                () = until(interval) => {}
                () = self.is_run_due.notified() => {}
                _ = self.until_base(false) => {}
            }
        }
    }

    /// Only a run can begin a trail again, so each one is followed by a new look at the store. The base shows that the
    /// store is this Region's.
    async fn follow_trails(&self) -> Infallible {
        let (mut runs, mut asked) = (self.runs.subscribe(), None);
        let mut complaints = Complaints::new("audit records are not stored");
        loop {
            self.until_base(true).await;
            // The first run copies the trails that the store lacks.
            let is_run_due = (*runs.borrow_and_update() > 0).then_some(&self.is_run_due);
            let follow = async {
                let store = self.args.open(self.connect)?;
                trails::follow::follow(
                    (self.connect, &store),
                    (is_run_due, &mut asked),
                    &mut complaints,
                )
                .await
            };
            let failure = tokio::select! {
                Err(failure) = follow => failure,
                _ = runs.changed() => continue,
                _ = self.until_base(false) => continue,
            };
            complaints.add(failure);
            RealEnv.sleep(PAUSE).await;
        }
    }

    async fn serve_trails(&self) -> Infallible {
        let mut complaints = Complaints::new("the Region cannot search the stored audit trails");
        loop {
            self.until_base(true).await;
            let served = async {
                let trails = StoredTrails::new(self.args.open(self.connect)?, true);
                serve::serve(&self.connect.operator()?, &trails).await
            };
            let Err(failure) = served.await;
            // The parts report an outage of the Region.
            let is_refused = matches!(
                failure.code(),
                Some("AccessDeniedException" | "UnsupportedOperationException")
            );
            if is_refused {
                complaints.add(failure);
            }
            RealEnv.sleep(if is_refused { PAUSE_MAX } else { PAUSE }).await;
        }
    }

    async fn store_parts(&self) -> Infallible {
        loop {
            let Some(reached) = self.until_base(true).await else { continue };
            let mut follower = Follower {
                reached,
                ends: None,
                is_confirmed: false,
                unstored: None,
                stored: (0, 0),
                failed_reads: 0,
                complaints: Complaints::new("changes are not stored"),
            };
            while let Err(failure) = follower.follow(self).await {
                follower.complaints.add(failure);
                // Without a position, the Region's upgrade is not finalized yet.
                RealEnv
                    .sleep(if follower.reached.position().is_some() { PAUSE } else { PAUSE_MAX })
                    .await;
            }
            self.base.send_replace(None);
        }
    }
}

impl Follower {
    /// Stores parts until they need a new snapshot. Reads all credentials again.
    async fn follow(&mut self, job: &Job<'_>) -> Result<(), Failure> {
        let (client, store) = (job.connect.operator()?, job.args.open(job.connect)?);
        if !self.check_chain(&store, None).await? {
            return Ok(());
        }
        loop {
            let next = RealEnv.boot_now() + PACE;
            let Some(bytes) = self.confirm_and_read(&client).await? else { return Ok(()) };
            // The Region has lost the part that it gave before, and the store may have it.
            if bytes.is_empty() && self.unstored.is_some() {
                return Ok(());
            }
            if !bytes.is_empty() {
                let (part, mut reached) =
                    (Part::parse(bytes).map_err(Failure::from_error)?, self.reached.clone());
                // A part that a restore would reject is never confirmed.
                if let Err(why) = reached.advance(&part) {
                    errln!("warning: a new snapshot replaces a part, because {why}");
                    return Ok(());
                }
                // The Region may have started from disks that lack what the store has. A run finds that out.
                let last = reached.standing().number();
                let is_new_stretch = reached.lineage != self.reached.lineage;
                if (is_new_stretch && self.is_behind(&store).await?)
                    || self.unstored.replace(last).is_some_and(|it| last < it || is_new_stretch)
                {
                    return Ok(());
                }
                let name = StoredPart::object_name(&part)?;
                store.add(&name, part.bytes()).await?;
                if !self.check_chain(&store, Some(name)).await? {
                    return Ok(());
                }
                (self.reached, self.is_confirmed, self.unstored) = (reached, false, None);
                self.stored = (self.stored.0 + 1, self.stored.1 + part.bytes().len());
            }
            if self.complaints.printed.take().is_some()
                && job.connect.output == output::Format::Table
            {
                errln!("changes are stored again");
            }
            if self.stored.0 >= PARTS_MAX || self.stored.1 >= BYTES_MAX {
                self.stored = (0, 0);
                job.is_run_due.notify_one();
            }
            if let Some(rest) = next.checked_sub(RealEnv.boot_now()) {
                RealEnv.sleep(rest).await;
            }
        }
    }

    /// Returns whether the store has changes after `reached`, as it has if another job was faster.
    async fn is_behind(&self, store: &Store) -> Result<bool, Failure> {
        let (catalog, own) =
            (StoreCatalog::read(store, Trust::Labels).await?, self.reached.standing());
        let parts = catalog.last_parts().filter(|it| it.history == own.history);
        let snapshots = catalog.order.of_history(&own.history).iter().map(Snapshot::number);
        Ok(parts.map(|it| it.end.number).chain(snapshots).any(|number| number > own.number()))
    }

    /// Returns whether the store can still restore `reached`. `next` is a new part that continues it.
    async fn check_chain(&mut self, store: &Store, next: Option<String>) -> Result<bool, Failure> {
        let ends = match &mut self.ends {
            Some(ends) => ends,
            none => none.insert(ChainEnds::of_snapshot(&self.reached)?),
        };
        // A volume that has come back meanwhile hides the new part.
        let is_hidden =
            || next.as_ref().and_then(|it| store.local_path(it)).is_some_and(|it| !it.exists());
        let is_whole = ends.check(store, &self.reached).await? && !is_hidden();
        if !is_whole {
            errln!("warning: {} has lost changes, so a new snapshot is taken", store.url(""));
        }
        ends.last_part = next.or(ends.last_part.take());
        Ok(is_whole)
    }

    /// Returns the next part, which is empty if nothing has changed. `None` if a snapshot is needed.
    async fn confirm_and_read(&mut self, client: &Client) -> Result<Option<Vec<u8>>, Failure> {
        let after = Some(message_of(self.reached.position().unwrap_or_default()));
        let read = async {
            let request = v1::ReadChangesRequest { after };
            let call = client.call(request);
            call.await.map_err(Failure::from)
        };
        let confirmed = async {
            if !self.is_confirmed {
                confirm(client, &self.reached).await?;
                self.is_confirmed = true;
            }
            Ok(())
        };
        match tokio::try_join!(confirmed, read) {
            Ok(((), response)) => {
                self.failed_reads = 0;
                Ok((!response.needs_snapshot).then_some(response.part))
            }
            // The Region does not know the position.
            Err(failure) if failure.code() == Some("KMSInvalidStateException") => Ok(None),
            Err(failure) => {
                let may_be_slow = failure.code().is_none() && self.reached.position().is_some();
                self.failed_reads +=
                    u32::from(may_be_slow && current_authority(client).await.is_ok());
                if self.failed_reads >= READS_MAX { Ok(None) } else { Err(failure) }
            }
        }
    }
}
