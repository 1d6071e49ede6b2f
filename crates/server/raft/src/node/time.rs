//! Region time as this node knows it, and the leader's records of its jumps.

use keyward_state::{RegionVersion, TimeCommand};

use super::*;
use crate::region_time::{CLOCK_OFFSET_MAX_MS, LeaderClocks};

impl<E: NodeEnv> Node<E> {
    /// Returns the time for a new command: Region time or, until this leader has computed that, the
    /// latest time in the log.
    pub(super) fn command_time(&self) -> Timestamp {
        let state = self.visible.load();
        match self.update_region_time() {
            Some(time) => Timestamp(time.saturating_add(state.clock_offset_ms)),
            None => state.date(),
        }
    }

    /// Returns what this leader needs to compute Region time, or `None` if this node does not lead.
    pub(super) fn leader_clocks(&self) -> Option<LeaderClocks> {
        Some(LeaderClocks {
            leader: self.leases.leader_term()?,
            me: self.id(),
            voters: self.leases.voters(),
            wall_ms: self.env.wall_now_ms(),
            now: self.env.boot_now(),
        })
    }

    /// Advances Region time as leader, and returns it without the offset of a development Region's
    /// clock. Returns `None` until this leader knows the clocks of a majority, and until it has
    /// applied its own first entry: before that, its state may lack the latest time in the log.
    pub(super) fn update_region_time(&self) -> Option<i64> {
        let clocks = self.leader_clocks().filter(|_| self.leases.has_applied_own_entry())?;
        let state = self.visible.load();
        self.time.advance(&clocks, state.date().0.saturating_sub(state.clock_offset_ms))
    }

    /// Returns Region time, with the offset by which a development Region has advanced its clock.
    /// Use it for the deletion dates and rotation periods of keys.
    #[must_use]
    pub fn region_now(&self) -> Timestamp {
        Timestamp(self.wall_now().0.saturating_add(self.visible.load().clock_offset_ms))
    }

    /// Returns Region time without that offset: the wall-clock time on which the Region's majority
    /// agrees. Use it to check whether certificates have expired. A node that has not learned
    /// Region time since its start returns its own wall clock, or the latest time in the log if
    /// that is later. Such a node serves no calls.
    #[must_use]
    pub fn wall_now(&self) -> Timestamp {
        self.wall_at(self.env.boot_now())
    }

    /// Like [`Self::wall_now`], at a time just read from [`keyward_env::Env::boot_now`].
    #[must_use]
    pub fn wall_at(&self, now: Duration) -> Timestamp {
        let region_ms = self.time.now(now);
        Timestamp(region_ms.unwrap_or_else(|| {
            let state = self.visible.load();
            let latest_ms = state.date().0.saturating_sub(state.clock_offset_ms);
            self.env.wall_now_ms().max(latest_ms)
        }))
    }

    /// Returns the time for an audit record: this node's clock, unless that is known to be wrong.
    #[must_use]
    pub fn record_time(&self) -> Timestamp {
        Timestamp(self.time.corrected(self.env.wall_now_ms(), self.env.boot_now()))
    }

    /// Returns how far Region time is ahead of the clocks of a majority, if that is more than a few
    /// seconds. Otherwise returns zero.
    #[must_use]
    pub fn time_lead_ms(&self) -> i64 {
        self.time.lead_ms.load(Ordering::Relaxed)
    }

    /// Returns whether this node has learned Region time since its start. Until then it has only
    /// its own wall clock.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.time.is_known()
    }

    /// Returns the median of the voters' wall clocks, if this node leads. The clock of a joining
    /// node is compared with this median, and not with Region time: one slow clock may hold
    /// Region time back.
    #[must_use]
    pub fn median_clock(&self) -> Option<Timestamp> {
        self.leader_clocks().and_then(|clocks| self.time.median(&clocks)).map(Timestamp)
    }

    /// Returns whether this node leads, Region time has passed `date`, and a majority of the voters
    /// has shown by its own clocks that `date` has passed. Irreversible actions, such as deleting a
    /// key, require this.
    #[must_use]
    pub fn majority_past(&self, date: Timestamp) -> bool {
        let offset = self.visible.load().clock_offset_ms;
        let date = date.0.saturating_sub(offset);
        self.leader_clocks().is_some_and(|clocks| {
            self.update_region_time().is_some_and(|time| time >= date)
                && self.time.majority_past(&clocks, date)
        })
    }

    /// Returns how much of the recent Region time no monotonic clock has witnessed. Nothing may be
    /// destroyed because that time has passed.
    #[must_use]
    pub fn time_in_doubt_ms(&self) -> i64 {
        let new = self.time.new_gaps.lock().values().copied().fold(0, i64::saturating_add);
        let now = self.region_now().0;
        now.saturating_sub(self.state().clock.witnessed(Timestamp(now.saturating_sub(new))).0)
    }

    /// Returns the wall-clock time that has certainly passed, for the removal of what is old. It comes
    /// from the log, because a follower learns of a jump before it has applied the gap.
    #[must_use]
    pub fn witnessed_time(&self) -> Timestamp {
        let state = self.state();
        Timestamp(state.clock.witnessed(state.date()).0 - state.clock_offset_ms)
            .min(self.wall_now())
    }

    /// Returns Region time for a follower. That learns of no gap before the log has it, because as the
    /// next leader it would take the gap for witnessed.
    pub(super) fn time_to_grant(&self) -> Option<i64> {
        let time = self.update_region_time();
        let has_gap = !self.time.new_gaps.lock().is_empty();
        time.filter(|_| !has_gap || self.unrecorded_jump().is_none())
    }

    /// Lets Region time follow the clocks of a majority, if this node leads.
    pub(super) fn follow_clocks(self: &Arc<Self>) {
        let (Some(_), Some(clocks)) = (self.update_region_time(), self.leader_clocks()) else {
            return;
        };
        if records_jumps(&self.state())
            && let Some(ms) = self.time.follow(&clocks, self.time_in_doubt_ms())
        {
            tracing::warn!(ms, "Region time has jumped, because the clocks of a majority have");
        }
        if let Some(jump) = self.unrecorded_jump() {
            let this = Arc::clone(self);
            self.env.spawn(async move {
                this.write_jump(jump, POLL_INTERVAL_MAX).await;
            });
        }
    }

    /// Returns the command for a jump of Region time that the log lacks. Its id does not change
    /// until it is applied, so any number of tasks can write it.
    pub(super) fn unrecorded_jump(&self) -> Option<Envelope> {
        let (state, time) = (self.state(), self.command_time());
        let id = |number: u128| (u128::from(self.leases.boot()) << 64 ^ number).to_be_bytes();
        let mut gaps = self.time.new_gaps.lock();
        gaps.retain(|at, _| records_jumps(&state) && state.outcome(&id(at.as_nanos())).is_none());
        let (id, command) = match gaps.first_key_value() {
            Some((at, ms)) => (id(at.as_nanos()), TimeCommand::Gap(*ms)),
            None if records_jumps(&state) && state.date().0 - time.0 > CLOCK_OFFSET_MAX_MS => {
                let [stamp, date] =
                    [state.time, state.date()].map(|it| u128::from(it.0.unsigned_abs()));
                (id(stamp << 64 | date), TimeCommand::Return)
            }
            None => return None,
        };
        Some(Envelope::new(id, time, Command::Time(command)))
    }

    pub(super) async fn write_jump(&self, jump: Envelope, timeout: Duration) -> bool {
        let write = self.raft.client_write(self.as_writer(jump));
        matches!(self.env.timeout(timeout, write).await, Some(Ok(_)))
    }
}

/// A paused Region must record an outage too, if its version can. Otherwise that time would count
/// towards the deletion of keys.
fn records_jumps(state: &State) -> bool {
    state.region.as_ref().is_some_and(|facts| facts.version >= RegionVersion::JOURNAL)
}
