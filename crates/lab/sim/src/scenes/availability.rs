//! Moments in which one node must not stop the others ("Who may lead" and "Membership and openraft"
//! in `docs/decisions/0006-serving-leases.md`).

use std::time::Duration;

use keyward_model::limits::CLOCK_OFFSET_MAX_MS;
use keyward_model::{KeyId, Timestamp};
use keyward_state::{Command, Envelope};

use super::{POLL_INTERVAL, SceneContext, TRANSFER_TIMEOUT};
use crate::faults::{OFFSETS_MS, must_serve, prepare_stops, stop_node, stop_nodes};
use crate::final_checks::must_heal;
use crate::sleep;

/// After this, the leader knows that an isolated node does not respond.
const KNOWN_SILENT_AFTER: Duration = Duration::from_secs(3);
/// How often nodes are stopped. The seed draws the leader for only some of the stops.
const STOP_ROUNDS: usize = 2;
/// How many leaders are stopped in a row.
const STOPPED_LEADERS: usize = 5;
/// What a follower has missed: the number of entries, and the bytes of each.
const BACKLOG: (u8, u16) = (60, 16_000);
/// How many changes a leader without connections gets, and how often: for longer than the others may
/// take to serve.
const MUTE_CHANGES: u8 = 40;
const MUTE_CHANGE_INTERVAL: Duration = Duration::from_millis(200);

impl SceneContext {
    /// The followers cannot connect to the leader, which still reaches them. They get no leases
    /// from it, so another node must lead.
    pub(super) async fn an_unreachable_leader(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let healthy = self.sim.cluster.others(leader);
        healthy.iter().for_each(|other| self.block_connections(*other, leader));
        let fault = || format!("connections to machine {leader} were blocked");
        must_serve(&self.sim, &healthy, healthy.len(), fault).await;
        Some(())
    }

    /// The leader receives nothing, so it cannot accept the disk of a follower that restarts. Its
    /// appends still arrive. The followers must verify that disk themselves, and elect a leader.
    pub(super) async fn a_deaf_leader(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (restarted, other) = self.others(leader)?;
        for follower in [restarted, other] {
            self.cut(follower, leader);
        }
        sleep(self.rng.between_ms(0, 1500)).await;
        self.restart(restarted).await;
        let fault = || format!("machine {restarted} restarted while the leader heard nobody");
        must_serve(&self.sim, &[restarted, other], 2, fault).await;
        Some(())
    }

    /// The leader can open no connection, but still responds, and goes on getting changes. A
    /// follower restarts before the election, so it needs the leader's log before it may vote.
    pub(super) async fn a_mute_leader(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (restarted, other) = self.others(leader)?;
        let cluster = &self.sim.cluster;
        let running = cluster.running(leader)?;
        for follower in [restarted, other] {
            self.block_connections(leader, follower);
        }
        let changes = self.rng.pick(&[0, 1, MUTE_CHANGES]);
        drop(cluster.world.spawn_in(running.process, async move {
            for number in 0..changes {
                // No such key exists, so only the log grows.
                let (key, description) = (KeyId::from_random([0; 16]), String::new());
                let command = Command::SetDescription { key, description };
                let envelope = Envelope::new([number; 16], Timestamp(0), command);
                let attempt = running.kms.node().propose(envelope, MUTE_CHANGE_INTERVAL);
                drop(futures_util::future::join(attempt, sleep(MUTE_CHANGE_INTERVAL)).await);
            }
        }));
        sleep(self.rng.between_ms(0, 1000)).await;
        self.restart(restarted).await;
        let fault = || format!("machine {restarted} restarted while the leader could not connect");
        must_serve(&self.sim, &[restarted, other], 2, fault).await;
        Some(())
    }

    /// One follower is isolated, and an operator requests the removal of the other one. The
    /// remaining voters would have no majority, so the Region must reject that, and keep serving.
    pub(super) async fn a_removal_without_a_majority(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (isolated, healthy) = self.others(leader)?;
        self.isolate(isolated);
        sleep(KNOWN_SILENT_AFTER).await;
        drop(self.remove(leader, self.sim.cluster.id(healthy))?);
        let fault = || format!("the removal of machine {healthy} was requested");
        must_serve(&self.sim, &[leader, healthy], 2, fault).await;
        Some(())
    }

    /// A follower has missed a megabyte, and gets it at 2 to 10 Mbit/s, with up to 150 ms more for a
    /// round trip. Little may be sent twice.
    pub(super) async fn a_slow_link(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (slow, _) = self.others(leader)?;
        self.isolate(slow);
        let cluster = &self.sim.cluster;
        let running = cluster.running(leader)?;
        let fill = async move {
            for number in 0..BACKLOG.0 {
                // No such key exists, so only the log grows.
                let (key, description) =
                    (KeyId::from_random([0; 16]), "d".repeat(BACKLOG.1.into()));
                let command = Command::SetDescription { key, description };
                let envelope = Envelope::new([number; 16], Timestamp(0), command);
                drop(running.kms.node().propose(envelope, super::STEP_TIMEOUT).await.ok()?);
            }
            Some(())
        };
        cluster.world.spawn_in(running.process, fill).await.ok()??;
        let (network, from, to) = (&cluster.network, cluster.id(leader), cluster.id(slow));
        network.heal();
        network.limit_bandwidth(from, to, self.rng.pick(&[250_000, 1_250_000]));
        network.delay_responses(to, from, Duration::from_millis(self.rng.pick(&[50, 150])));
        let last = self.last_log(leader)?;
        let has_all = self.until(|_| self.last_log(slow).filter(|it| *it >= last)).await.is_some();
        let (sent, backlog) = (network.carried(), u64::from(BACKLOG.0) * u64::from(BACKLOG.1));
        if !has_all || 2 * sent > 3 * backlog {
            let what = format!("{sent} bytes were sent for {backlog}; caught up: {has_all}");
            self.sim.model.lock().add_violation(format!("NO PROGRESS ON A SLOW LINK: {what}"));
        }
        network.heal();
        Some(())
    }

    /// Nodes receive a stop signal, and are started again.
    pub(super) async fn planned_stops(&mut self) -> Option<()> {
        self.leader().await?;
        for _ in 0..STOP_ROUNDS {
            stop_nodes(&self.sim, self.rng.fork()).await;
        }
        Some(())
    }

    /// Leaders receive a stop signal while one wall clock is wrong. A leader with a wrong clock
    /// transfers leadership, which must not add a second election to a stop.
    pub(super) async fn stops_with_a_wrong_clock(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let cluster = &self.sim.cluster;
        // Of equally good nodes, a leader chooses the first.
        let wrong = cluster.others(leader).into_iter().min()?;
        cluster.wall_clocks.set_offset(wrong, self.rng.pick(OFFSETS_MS));
        prepare_stops(&self.sim).await;
        for _ in 0..STOPPED_LEADERS {
            let leader = self.until(|sim| sim.cluster.leader()).await?;
            stop_node(&self.sim, leader, &mut self.rng, async {}).await;
        }
        Some(())
    }

    /// The leader's wall clock is wrong. The first voter with a right clock still reports that clock,
    /// but accepts no connection. So the leader must choose the other one.
    pub(super) async fn a_silent_successor(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (one, another) = self.others(leader)?;
        let (silent, healthy) = (one.min(another), one.max(another));
        for node in [leader, healthy] {
            self.block_connections(node, silent);
        }
        sleep(KNOWN_SILENT_AFTER).await;
        let wrong = Vec::from_iter(OFFSETS_MS.iter().filter(|ms| ms.abs() > CLOCK_OFFSET_MAX_MS));
        self.sim.cluster.wall_clocks.set_offset(leader, *self.rng.pick(&wrong));
        let fault = || format!("the leader's clock went wrong while machine {silent} was silent");
        must_serve(&self.sim, &[leader, healthy], 2, fault).await;
        Some(())
    }

    /// A stopping leader has begun a transfer for another reason, such as its clock. The target has
    /// just started, and ignores the request. The leader must stay until another node leads.
    pub(super) async fn a_stop_during_a_transfer(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (restarted, _) = self.others(leader)?;
        self.restart(restarted).await;
        must_heal(&self.sim).await;
        let cluster = &self.sim.cluster;
        let (kms, to) = (cluster.running(leader)?.kms, cluster.id(restarted));
        let transfer = async move {
            let transfer = kms.node().transfer_leadership(Some(to), TRANSFER_TIMEOUT);
            // The transfer has begun, and this node's part in it ends with the request.
            drop(crate::timeout(POLL_INTERVAL, transfer).await);
        };
        stop_node(&self.sim, leader, &mut self.rng, transfer).await;
        Some(())
    }
}
