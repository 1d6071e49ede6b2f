//! Critical moments of membership changes (rule 5 in `docs/decisions/0006-serving-leases.md`).

use std::time::Duration;

use keyward_model::NodeId;
use openraft_rt::AsyncRuntime;

use super::{AFTERMATH, CHANGES_UNTIL_SNAPSHOT, SceneContext};
use crate::cluster::{CrashKind, operator};
use crate::faults::{MembershipStep, Operator, advance_clock};
use crate::final_checks::must_complete;
use crate::runtime::{HARNESS, JoinHandle, SimRuntime};
use crate::simulation::Simulation;
use crate::sleep;

/// How often the scene is repeated, until the next leader finds the removal half done.
const TRIES: usize = 6;
/// How long a removal may take.
const TIMEOUT: Duration = Duration::from_secs(8);
/// After this, an isolated node has no lease any more.
const LEASE_OVER: Duration = Duration::from_secs(4);
/// The pause between the two requests for the same removal.
const REPEATED_AFTER: Duration = Duration::from_millis(100);
/// After this, a removal is announced, and waits for the end of the node's lease.
const ANNOUNCED_AFTER: Duration = Duration::from_secs(1);
/// In this time, a request reaches the leader's log.
const LOGGED_AFTER: Duration = Duration::from_millis(150);
/// How soon a joining machine must know of its removal.
const TOLD_WITHIN: Duration = Duration::from_secs(1);
/// How long the others need to elect a new leader.
const ELECTION_TIME: Duration = Duration::from_millis(1500);

/// Returns a function that finds the leader's machine, once the leader has reached `step`.
fn leader_at(step: MembershipStep, node: NodeId) -> impl Fn(&Simulation) -> Option<usize> {
    move |sim| sim.cluster.leader().filter(|leader| step.is_reached(sim, *leader, node))
}

impl SceneContext {
    /// Lets a machine join. Its node becomes a voter, or stays a non-voting member that does not
    /// hear the leader.
    pub(super) async fn join(&self, machine: usize, votes: bool) -> Option<()> {
        let cluster = &self.sim.cluster;
        if !cluster.begin_maintenance(machine) {
            return None;
        }
        let mut operator = Operator::of(&self.sim, machine);
        let invitation = operator.invite_machine().await?;
        if votes {
            return operator.become_voter(invitation).await.then_some(());
        }
        let sim = std::sync::Arc::clone(&self.sim);
        let joins_later = async move { Operator::of(&sim, machine).become_voter(invitation).await };
        drop(cluster.world.spawn_in(HARNESS, joins_later));
        self.until(|sim| {
            let leader = sim.cluster.leader()?;
            let node = sim.cluster.running(leader)?.kms;
            node.node().has_member(sim.cluster.id(machine)).then_some(())
        })
        .await?;
        self.isolate(machine);
        Some(())
    }

    /// Makes the nodes of all spare machines voters.
    pub(super) async fn join_all(&self) -> Option<()> {
        while let Some(spare) = self.sim.cluster.next_spare() {
            self.join(spare, true).await?;
        }
        Some(())
    }

    /// Requests the removal of a node through a machine. The task returns true if the removal was
    /// acknowledged.
    pub(super) fn remove(&self, through: usize, node: NodeId) -> Option<JoinHandle<bool>> {
        let cluster = &self.sim.cluster;
        let running = cluster.running(through)?;
        let kms = running.kms;
        Some(cluster.world.spawn_in(running.process, async move {
            kms.operate("RemoveNode", &operator(), TIMEOUT, |call| {
                // As on a leader to which another node has passed the call, after announcing it.
                let cluster = std::sync::Arc::clone(&kms.cluster);
                let removal = SimRuntime::spawn(async move {
                    cluster
                        .remove_node(call, node, keyward_service::OldCertificates::MustStay)
                        .await
                });
                async move { removal.await.expect("the process lives") }
            })
            .await
            .is_ok()
        }))
    }

    /// Repeats the removal until it is complete, whatever its state.
    async fn complete_removal(&self, machine: usize) {
        let cluster = &self.sim.cluster;
        Operator::of(&self.sim, machine).remove(cluster.id(machine)).await;
        cluster.mark_removed(machine);
        cluster.end_maintenance(machine);
    }

    /// The leader crashes when a removal is in its log. The next leader completes
    /// the removal, and crashes as soon as it has. The removed node is isolated, and must have no
    /// lease left.
    pub(super) async fn a_removal_half_done(&mut self) -> Option<()> {
        let added = self.sim.cluster.next_spare()?;
        self.join(added, true).await?;
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let removed = self.rng.pick(&self.sim.cluster.others(leader));
            let node = self.sim.cluster.id(removed);
            drop(self.remove(leader, node)?);
            let first = self.until(leader_at(MembershipStep::Removing, node)).await?;
            // The entry is on its way to the others, which have not responded yet.
            sleep(self.rng.between_ms(1, 8)).await;
            self.sim.cluster.kill(first, CrashKind::Kill);
            let next = self.until(|sim| sim.cluster.leader()).await?;
            self.sim.cluster.boot(first);
            if !MembershipStep::Removing.is_reached(&self.sim, next, node) {
                // The removal was lost with the leader.
                continue;
            }
            if next != removed {
                // Meanwhile the node asks for a lease.
                sleep(self.rng.between_ms(30, 300)).await;
                self.isolate(removed);
                self.sim.cluster.kill(next, CrashKind::Kill);
                self.watch(next).await;
                self.heal();
            }
            self.complete_removal(removed).await;
            break;
        }
        Some(())
    }

    /// A leader that the voters do not hear removes a non-voting member, so only its own log
    /// contains the removal. The operator repeats the request there. Meanwhile the others elect
    /// a new leader, which knows of no removal. Then the links are restored.
    pub(super) async fn an_uncommitted_removal(&mut self) -> Option<()> {
        let added = self.sim.cluster.next_spare()?;
        self.join(added, false).await?;
        sleep(LEASE_OVER).await;
        let leader = self.until(|sim| sim.cluster.leader()).await?;
        let node = self.sim.cluster.id(added);
        for voter in self.sim.cluster.others(leader).into_iter().filter(|other| *other != added) {
            self.cut_both(leader, voter);
        }
        drop(self.remove(leader, node)?);
        sleep(REPEATED_AFTER).await;
        let again = self.remove(leader, node)?;
        sleep(ELECTION_TIME + self.rng.between_ms(0, 500)).await;
        self.heal();
        if again.await == Ok(true) {
            self.sim.cluster.mark_removed(added);
        }
        // If the node was removed, it must not serve calls.
        sleep(LEASE_OVER).await;
        self.complete_removal(added).await;
        Some(())
    }

    /// A leader logs the removal of a follower, and is isolated before the entry reaches anyone. It
    /// catches up from a snapshot of the next leader, and leads again. The follower is still a
    /// member, and must get its lease.
    pub(super) async fn a_replaced_removal(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (kept, other) = self.others(leader)?;
        let cluster = &self.sim.cluster;
        drop(self.remove(leader, cluster.id(kept))?);
        sleep(ANNOUNCED_AFTER).await;
        for follower in [kept, other] {
            cluster.network.block_entries(cluster.id(follower));
        }
        self.until(leader_at(MembershipStep::Removing, cluster.id(kept))).await?;
        self.heal();
        self.isolate(leader);
        // The request must have ended, or the node would repeat it as leader.
        sleep(TIMEOUT).await;
        for _ in 0..2 * CHANGES_UNTIL_SNAPSHOT {
            self.create_key_through(other).await?;
        }
        let before = cluster.installed_snapshots();
        self.heal();
        self.until(|_| (cluster.installed_snapshots() > before).then_some(())).await?;
        self.transfer_leadership(self.leader().await?, leader);
        self.until_leads(leader).await?;
        sleep(LEASE_OVER).await;
        Some(())
    }

    /// An invitation is so old that the next one deletes it. That change is logged but not committed
    /// when the leader adds the old invitation's node. The machine must be able to join again.
    pub(super) async fn an_ended_invitation(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let cluster = &self.sim.cluster;
        let machine = cluster.next_spare()?;
        cluster.begin_maintenance(machine).then_some(())?;
        let old = Operator::of(&self.sim, machine).invite_machine().await?;
        advance_clock(&self.sim, leader).await.then_some(())?;
        sleep(LEASE_OVER).await;
        // The leader begins to add the node, and waits for its response.
        cluster.freeze(machine, true, Duration::ZERO);
        let sim = std::sync::Arc::clone(&self.sim);
        let joins = cluster.world.spawn_in(HARNESS, async move {
            let mut operator = Operator::of(&sim, machine);
            let mut invitation = Some(old);
            while let Some(next) = invitation
                && !operator.become_voter(next).await
            {
                invitation = operator.invite_machine().await;
            }
        });
        sleep(LOGGED_AFTER).await;
        for follower in cluster.others(leader) {
            cluster.network.block_entries(cluster.id(follower));
        }
        let sim = std::sync::Arc::clone(&self.sim);
        let invites = async move { Operator::of(&sim, machine).invite().await };
        drop(cluster.world.spawn_in(HARNESS, invites));
        sleep(LOGGED_AFTER).await;
        cluster.freeze(machine, false, Duration::ZERO);
        sleep(LOGGED_AFTER).await;
        self.heal();
        must_complete(&self.sim, joins).await;
        Some(())
    }

    /// A follower is isolated while it has a lease, and is removed at once. A change after the
    /// removal is not fenced there, so the removal must have waited for the end of that lease.
    pub(super) async fn an_isolated_removal(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (removed, _) = self.others(leader)?;
        self.isolate(removed);
        self.remove(leader, self.sim.cluster.id(removed))?.await.ok()?.then_some(())?;
        self.create_key_through(leader).await?;
        self.sim.cluster.mark_removed(removed);
        sleep(AFTERMATH).await;
        Some(())
    }

    /// A learner gets no entries, and is removed. Its machine must learn at once that it cannot join.
    pub(super) async fn a_removed_learner(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let cluster = &self.sim.cluster;
        let learner = cluster.next_spare()?;
        let invitation = Operator::of(&self.sim, learner).invite_machine().await?;
        let (sim, node) = (std::sync::Arc::clone(&self.sim), cluster.id(learner));
        cluster.network.block_entries(node);
        let joins = cluster.world.spawn_in(HARNESS, async move {
            Operator::of(&sim, learner).become_voter(invitation).await
        });
        self.until(|_| cluster.running(leader)?.kms.node().has_member(node).then_some(())).await?;
        sleep(LOGGED_AFTER).await;
        self.remove(leader, node)?.await.ok()?.then_some(())?;
        if !matches!(crate::timeout(TOLD_WITHIN, joins).await, Some(Ok(false))) {
            let what = format!("A MEMBERSHIP CHANGE HANGS: node {node} waits after its removal");
            self.sim.model.lock().add_violation(what);
        }
        cluster.mark_removed(learner);
        Some(())
    }

    /// A leader adds a learner, and only the learner receives that entry. The other voters elect a
    /// leader that does not know the learner, and so does not fence it. The learner must have no
    /// lease.
    pub(super) async fn an_uncommitted_learner(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let voters = self.sim.cluster.others(leader);
        let cluster = &self.sim.cluster;
        let learner = cluster.next_spare()?;
        let invitation = Operator::of(&self.sim, learner).invite_machine().await?;
        let (sim, node) = (std::sync::Arc::clone(&self.sim), cluster.id(learner));
        let joins = cluster.world.spawn_in(HARNESS, async move {
            Operator::of(&sim, learner).become_voter(invitation).await;
        });
        self.until(leader_at(MembershipStep::Adding, node)).await?;
        // Fences still arrive, so the leader completes the change before the addition.
        for voter in &voters {
            cluster.network.block_appends(cluster.id(leader), cluster.id(*voter));
        }
        self.until(|_| cluster.running(leader)?.kms.node().has_member(node).then_some(())).await?;
        for voter in voters {
            self.cut_both(leader, voter);
            self.cut_both(learner, voter);
        }
        self.watch(leader).await;
        self.heal();
        must_complete(&self.sim, joins).await;
        Some(())
    }
}
