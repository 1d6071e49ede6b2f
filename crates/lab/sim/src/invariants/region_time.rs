//! **Region time is right** (`docs/decisions/0011-region-time.md`). The leader stamps every log
//! entry with Region time. These stamps never run ahead of what a majority of wall clocks shows,
//! whatever a single clock shows. They never go backwards in the log, and are the same on every
//! node. A node that serves uses Region time, not its own clock.

use std::collections::BTreeMap;

use keyward_model::Timestamp;
use keyward_state::State;

use crate::cluster::Cluster;
use crate::reference_model::ReferenceModel;

/// How far a stamp may be ahead, in milliseconds. A clock that is up to 5 % fast extrapolates a
/// reading for ten seconds. Rounding adds as much again.
const STAMP_SLACK_MS: i64 = 1_000;
/// How far a node's time may be ahead, in milliseconds. A node receives Region time from the
/// leader. It counts from before its request, although the response may take 2.5 s. Until the next
/// response, it extrapolates on a clock that is up to 5 % fast.
const NODE_SLACK_MS: i64 = 8_000;
/// How far Region time may be behind, in milliseconds. While the leader has readings of only two
/// clocks, the earlier one counts. If that clock is far behind, Region time stands still.
const BEHIND_MS_MAX: i64 = 120_000;

/// The stamps that were seen so far.
#[derive(Debug, Default)]
pub struct RegionTimeCheck {
    /// The stamp and the clock offset that nodes showed, by the index of their last applied entry.
    stamps: BTreeMap<u64, (Timestamp, i64)>,
    /// The largest lead over the true time that at least two clocks have had at once.
    ahead_ms: i64,
}

impl RegionTimeCheck {
    pub(super) fn check(&mut self, cluster: &Cluster, model: &mut ReferenceModel) {
        let true_ms = cluster.wall_clocks.true_ms();
        if self.stamps.is_empty() {
            // The Region began with only the first node, so Region time may have followed that
            // node's clock, however far ahead it was.
            self.ahead_ms = cluster.wall_clocks.recent_lead_ms(0);
        }
        let ahead_ms = |machine| cluster.wall_clocks.recent_lead_ms(machine);
        let mut ahead: Vec<i64> = cluster.members().into_iter().map(ahead_ms).collect();
        ahead.sort_unstable();
        // Region time may follow the clock that is second furthest ahead, but not the first one. Of
        // two readings, the earlier one counts, and of three, the middle one. This also holds for
        // five clocks, of which the leader may know any three.
        self.ahead_ms = self.ahead_ms.max(ahead[ahead.len() - 2]);
        let latest_ms = true_ms + self.ahead_ms;
        for index in cluster.machines() {
            let Some(running) = cluster.running(index) else { continue };
            let node = running.kms.node();
            let state = node.state();
            if state.region.is_none() {
                continue;
            }
            let stamped_ms = state.time.0 - state.clock_offset_ms;
            if stamped_ms > latest_ms + STAMP_SLACK_MS {
                let ahead_ms = stamped_ms - true_ms;
                model.add_violation(format!(
                    "REGION TIME ran ahead: entry {} on node {} is stamped {ahead_ms} ms ahead, and a majority \
                     of clocks was never more than {} ms ahead",
                    state.applied,
                    cluster.id(index),
                    self.ahead_ms
                ));
            }
            self.never_backwards(&state, model);
            // A node serves only once it knows the time.
            if node.admit_now().is_ok() {
                let off_ms = node.wall_now().0 - true_ms;
                let most_ms = self.ahead_ms + NODE_SLACK_MS;
                if off_ms > most_ms
                    || (off_ms < -BEHIND_MS_MAX && !cluster.wall_clocks.was_powered_off())
                {
                    model.add_violation(format!(
                        "A NODE USES A WRONG TIME: node {} serves, and its time is {off_ms} ms ahead of the \
                         true time",
                        cluster.id(index)
                    ));
                }
            }
        }
    }

    fn never_backwards(&mut self, state: &State, model: &mut ReferenceModel) {
        let seen = (state.time, state.clock_offset_ms);
        let first_seen = *self.stamps.entry(state.applied).or_insert(seen);
        let before = self.stamps.range(..state.applied).next_back().map(|(_, seen)| seen.0);
        let after = self.stamps.range(state.applied + 1..).next().map(|(_, seen)| seen.0);
        if first_seen != seen
            || before.is_some_and(|before| before > state.time)
            || after.is_some_and(|after| after < state.time)
        {
            model.add_violation(format!(
                "REGION TIME went backwards: entry {} has {seen:?}, and had {first_seen:?}; before it {before:?}, \
                 after it {after:?}",
                state.applied
            ));
        }
    }
}
