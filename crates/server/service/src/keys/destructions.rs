//! Executes deletions and expiries whose dates have passed, unless the date is an old timer: one
//! that a lost change may have cancelled, or that passed while nobody could cancel it.

use keyward_audit::Value;
use keyward_env::LogLimit;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KeyId, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Destruction, ObjectCommand, State};

use super::Keys;

/// Maximum number of destructions in one round of housekeeping, so that a round stays short.
const DESTRUCTIONS_PER_ROUND: usize = 64;
/// How long an old timer waits for an operator: the shortest waiting period of KMS.
const WAIT_DAYS: u32 = 7;
/// A node that has not served for this long, in Region time, has missed that time.
const GAP_MS: i64 = 60_000;

/// Since when this node has seen Region time pass without a gap.
#[derive(Debug)]
pub(crate) struct Witness {
    /// The beginning, and the last observation without the offset of a development Region's clock.
    seen: Option<(Timestamp, Timestamp)>,
    /// The clock offset of a development Region, at the last observation or at the start. Dates
    /// that an operator passes by advancing the clock do not count as old timers.
    offset_ms: i64,
}

impl Witness {
    pub(crate) fn new(state: &State) -> Self {
        Self { seen: None, offset_ms: state.clock_offset_ms }
    }

    fn observe(&mut self, now: Timestamp, offset_ms: i64) -> Timestamp {
        let unbroken = self.seen.filter(|(_, last)| (now.0 - last.0).abs() <= GAP_MS);
        let since = unbroken.map_or(Timestamp(now.0 + self.offset_ms), |(since, _)| since);
        (self.seen, self.offset_ms) = (Some((since, now)), offset_ms);
        since
    }
}

/// Returns when a destruction may be executed without an operator, by a node that has seen the time
/// since `watched_since`.
fn allowed_from(state: &State, due: &Destruction, watched_since: Timestamp) -> Timestamp {
    let start = state.history_start.as_deref();
    let returned = start.filter(|start| start.pending.contains(&(due.date, due.key)));
    let missed = (due.date < watched_since).then_some(watched_since);
    match returned.map(|start| start.began).max(missed) {
        _ if on(Bug::OldTimerDestroys) => due.date,
        Some(since) => since.max(due.date).plus_days(WAIT_DAYS).max(state.end_of_wait(due)),
        None => state.end_of_wait(due),
    }
}

impl<E: NodeEnv> Keys<E> {
    /// Notes that this node serves now. Returns since when it has done so, or `None` if it does not.
    pub(crate) fn witness_time(&self) -> Option<Timestamp> {
        // Nobody can cancel a deletion in a paused Region, so a pause counts as an outage.
        let state = self.host.node.admit_now().ok().filter(|state| !state.is_paused())?;
        Some(self.witness.lock().observe(self.host.now(), state.clock_offset_ms))
    }

    /// Executes the destructions that are allowed, by Region time and by the clocks of a majority.
    pub(crate) async fn execute_destructions(&self, state: &State) {
        let node = &self.host.node;
        // The state of a recovered node does not say yet that its timers are old.
        let Some(since) = self.witness_time().filter(|_| !node.is_recovering()) else { return };
        let by_one_clock = on(Bug::DeletionByOneClock);
        let own_clock = Timestamp(self.host.env().wall_now_ms() + state.clock_offset_ms);
        let now = if by_one_clock { own_clock } else { node.region_now() };
        // The record of an expiry would be lost while the trail fails.
        let can_record = self.host.audit.check().is_ok();
        let doubt_ms = if on(Bug::OldTimerDestroys) { 0 } else { node.time_in_doubt_ms() };
        let due = state.destructions_due(Timestamp(now.0 - doubt_ms));
        let due = due.filter(|due| can_record || due.material.is_none());
        let due =
            due.filter(|due| due.material.is_some() || !self.waits_for_objects(state, due.key));
        let due = due.map(|due| (allowed_from(state, &due, since), due));
        let due: Vec<_> =
            due.filter(|(from, _)| *from <= now).take(DESTRUCTIONS_PER_ROUND).collect();
        // After an advanced clock, a node with a lease may not even know of the schedule yet.
        if !due.is_empty() && node.fence_applied(crate::host::STEP_TIMEOUT).await.is_err() {
            return;
        }
        for (from, due) in due {
            let key = due.key;
            if node.state().history_start != state.history_start {
                return;
            } else if !by_one_clock && !node.majority_past(from) {
                tracing::debug!(%key, "waiting until a majority of clocks has passed the date");
            } else if let Err(error) = self.destroy(state, due, self.host.step_deadline()).await {
                tracing::warn!(%key, %error, "failed to delete a key or its material; trying again");
            }
        }
    }

    /// Returns whether the deletion of a key must wait until another Region has its objects, and logs that.
    fn waits_for_objects(&self, state: &State, key: KeyId) -> bool {
        static LIMIT: LogLimit = LogLimit::new();
        let Some(region) = self.links.delays_deletion(state, key) else { return false };
        // Once a minute, since this can last for days.
        if LIMIT.allow(self.host.boot_now() / 60).is_some() {
            tracing::warn!(%key, %region, "a deletion waits until the primary's Region has the key's objects: see `keyward region status` there");
        }
        true
    }

    /// Purges the destroyed objects that are due, with the same caution.
    pub(crate) async fn purge_objects(&self, state: &State) {
        let node = &self.host.node;
        let can_act = !node.is_recovering() && self.host.audit.check().is_ok();
        let Some(since) = self.witness_time().filter(|_| can_act) else { return };
        let now = node.region_now();
        let due = state.purges_due(Timestamp(now.0 - node.time_in_doubt_ms())).map(|object| {
            let date = state.purge_date(object);
            (if date < since { since.plus_days(WAIT_DAYS) } else { date }, object)
        });
        let due: Vec<_> =
            due.filter(|(from, _)| *from <= now).take(DESTRUCTIONS_PER_ROUND).collect();
        for (from, object) in due {
            if !node.majority_past(from) {
                continue;
            }
            let (key, id) = (object.key, &*object.id);
            let command = ObjectCommand::Purge(key, id.into(), object.destroyed);
            match self.host.change(self.host.step_deadline(), command.into()).await {
                Ok(_) => self.host.record_event(
                    "PurgeObject",
                    state,
                    key,
                    &[("objectId", Value::Str(id))],
                ),
                Err(error) => {
                    return tracing::warn!(%key, id, %error, "failed to purge an object; trying again");
                }
            }
        }
    }

    /// Executes a destruction whose date has passed.
    pub(crate) async fn destroy(
        &self,
        state: &State,
        Destruction { date, key, material }: Destruction,
        deadline: std::time::Duration,
    ) -> Result<(), KmsError> {
        let Some(material) = material else {
            self.links.check_objects_for_deletion(state, key, deadline).await?;
            self.host.change(deadline, Command::DeleteKey { key, date }).await?;
            tracing::info!(%key, "a key was permanently deleted");
            self.trails.record_applied_changes();
            return Ok(());
        };
        self.host
            .change(deadline, Command::ExpireMaterial { key, material, valid_to: date })
            .await?;
        tracing::warn!(%key, %material, "imported key material has expired, and was deleted");
        let details = [("keyMaterialId", Value::Str(&material.to_string()))];
        self.host.record_event("DeleteExpiredKeyMaterial", state, key, &details);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use keyward_state::{HistoryCause, HistoryStart};

    use super::*;

    const DAY: i64 = Timestamp::DAY_MS;

    #[test]
    fn a_gap_ends_what_a_node_has_witnessed_and_an_advanced_clock_does_not() {
        let mut witness = Witness::new(&State::default());
        assert_eq!(witness.observe(Timestamp(1000), 8 * DAY), Timestamp(1000));
        assert_eq!(witness.observe(Timestamp(2000), 16 * DAY), Timestamp(1000));
        assert_eq!(witness.observe(Timestamp(DAY), 16 * DAY), Timestamp(17 * DAY));
    }

    #[test]
    fn only_an_old_timer_waits_again() {
        let key = KeyId::from_random([1; 16]);
        let from = |state: &State, date, watched_since| {
            let due = Destruction { date: Timestamp(date * DAY), key, material: None };
            allowed_from(state, &due, Timestamp(watched_since * DAY)).0 / DAY
        };
        let mut state = State::default();
        assert_eq!((from(&state, 10, 5), from(&state, 10, 12)), (10, 19));
        let (cause, pending) = (HistoryCause::Recovery, [(Timestamp(10 * DAY), key)].into());
        let start = HistoryStart { cause, began: Timestamp(DAY), pending, parent: None };
        state.cluster_for_tests().history_start = Some(start.into());
        assert_eq!((from(&state, 10, 5), from(&state, 11, 5)), (17, 11));
    }
}
