//! Watches the other members and their clocks. Each node asks all others, so the gauges of members
//! are right without a leader too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_env::{Env, RealEnv};
use keyward_model::NodeId;
use keyward_model::limits::CLOCK_OFFSET_WARNING_MS;
use keyward_raft::{Member, Node};
use keyward_service::Kms;

use super::INTERVAL;
use super::alarm::{Alarm, Line, REPEAT_FAULT, Timing};
use crate::observe::{Metrics, replace_series};

/// How long a member may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay keeps a quick restart of a member out of the log.
const TIMING: Timing = Timing { delay: Duration::from_secs(5), repeat: REPEAT_FAULT };

#[derive(Default)]
struct Alarms {
    down: BTreeMap<NodeId, Alarm>,
    clocks: BTreeMap<NodeId, Alarm>,
    no_majority: Alarm,
}

pub async fn watch(kms: Arc<Kms<RealEnv>>, metrics: Option<Metrics>) {
    let (node, mut alarms) = (kms.node(), Alarms::default());
    while !node.is_stopped() && !kms.is_stopping() {
        // The others would reject a node that is not a member.
        let members = if node.has_member(node.id()) { node.members() } else { Vec::new() };
        let statuses = join_all(members.iter().map(|one| node.status_of(one, TIMEOUT))).await;
        let members: Vec<_> =
            members.into_iter().zip(statuses.iter().map(Option::is_some)).collect();
        replace_series(metrics.as_ref(), "members", || {
            let now = RealEnv.boot_now();
            alarms.update_members(&members, now);
            alarms.update_clocks(node, now);
        });
        RealEnv.sleep(INTERVAL).await;
    }
    // A stopping node no longer knows the state of the members, so remove their metrics.
    replace_series(metrics.as_ref(), "members", || {});
}

impl Alarms {
    /// Takes each member, and whether it has responded.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    fn update_members(&mut self, members: &[(Member, bool)], now: Duration) {
        let voters = members.iter().filter(|(member, _)| member.voter).count();
        let voters_up = members.iter().filter(|(member, is_up)| member.voter && *is_up).count();
        metrics::gauge!("keyward_raft_voters").set(voters as f64);
        metrics::gauge!("keyward_raft_voters_up").set(voters_up as f64);
        self.down.retain(|node, _| members.iter().any(|(member, _)| member.node == *node));
        for (Member { node, address, .. }, is_up) in members {
            metrics::gauge!("keyward_member_up", "member" => node.to_string())
                .set(u8::from(*is_up));
            match self.down.entry(*node).or_default().update(!is_up, now, TIMING) {
                Some(Line::Raised) => {
                    tracing::warn!(node, %address, voters, voters_up, "a member does not respond");
                }
                Some(Line::Cleared) => {
                    tracing::info!(node, voters, voters_up, "a member responds again");
                }
                None => {}
            }
        }
        match self.no_majority.update(voters > 0 && voters_up <= voters / 2, now, TIMING) {
            Some(Line::Raised) => {
                tracing::error!(voters, voters_up, "no majority of the voters responds");
            }
            Some(Line::Cleared) => {
                tracing::info!(voters, voters_up, "a majority of the voters responds again");
            }
            None => {}
        }
    }

    /// Only the leader knows the clocks.
    #[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    fn update_clocks(&mut self, own: &Node<RealEnv>, now: Duration) {
        let mut offsets = own.status().clock_offsets_ms;
        offsets.retain(|(node, _)| own.leads() && own.has_member(*node));
        self.clocks.retain(|node, _| offsets.iter().any(|(known, _)| known == node));
        for (node, offset_ms) in offsets {
            metrics::gauge!("keyward_clock_offset_seconds", "member" => node.to_string())
                .set(offset_ms as f64 / 1000.0);
            let is_wrong = offset_ms.saturating_abs() > CLOCK_OFFSET_WARNING_MS;
            match self.clocks.entry(node).or_default().update(is_wrong, now, TIMING) {
                Some(Line::Raised) => tracing::warn!(
                    node,
                    offset_ms,
                    "the clock of a member is wrong: set it (chrony or ntpd keeps it right)"
                ),
                Some(Line::Cleared) => tracing::info!(node, "the clock of a member is right again"),
                None => {}
            }
        }
    }
}
