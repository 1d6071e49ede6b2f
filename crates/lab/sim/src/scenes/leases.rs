//! Critical moments of leases (rules 1 to 3 in `docs/decisions/0006-serving-leases.md`).

use std::sync::Arc;
use std::time::Duration;

use keyward_api::{CreateKeyRequest, DisableKeyRequest, EncryptRequest};

use super::{AFTERMATH, SETTLE_TIME, SceneContext};
use crate::cluster::CrashKind;
use crate::runtime::HARNESS;
use crate::simulation::described_key;
use crate::sleep;

/// The number of tries. Several are needed, because only some requests arrive at the right time.
const TRIES: usize = 4;
/// How long a disk holds a call: longer than a lease, and shorter than the call's deadline.
const HELD_FOR: Duration = Duration::from_secs(4);

impl SceneContext {
    /// The time that a grant was in flight must not extend the lease.
    pub(super) async fn a_late_grant(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (follower, _) = self.others(leader)?;
        let (cluster, delay) = (&self.sim.cluster, self.rng.between_ms(700, 1500));
        cluster.network.delay_responses(cluster.id(leader), cluster.id(follower), delay);
        sleep(delay).await;
        self.isolate(follower);
        self.create_key_through(leader).await?;
        sleep(AFTERMATH).await;
        Some(())
    }

    /// A follower admits the first use of a key, and waits for its disk to read the key's material.
    /// Its lease ends meanwhile, and the key is disabled. The call must not succeed after that.
    pub(super) async fn a_held_call(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (follower, _) = self.others(leader)?;
        let created = self.sim.call_node(leader, CreateKeyRequest::default().into()).await?.ok()?;
        let key_id = described_key(&created)?.key_id.clone();
        sleep(SETTLE_TIME).await;

        let world = &self.sim.cluster.world;
        self.sim.cluster.stall_disk(follower, HELD_FOR);
        let released = world.now() + HELD_FOR;
        self.isolate(follower);
        let (sim, plaintext) = (Arc::clone(&self.sim), b"a held plaintext".to_vec());
        let encrypt = EncryptRequest { key_id: key_id.clone(), plaintext, ..Default::default() };
        let held =
            world.spawn_in(HARNESS, async move { sim.call_node(follower, encrypt.into()).await });
        self.sim.call_node(leader, DisableKeyRequest { key_id }.into()).await?.ok()?;
        if world.now() >= released {
            return None;
        }
        if held.await.ok()??.is_ok() {
            let what = format!("A HELD CALL OUTLIVES ITS LEASE: Encrypt on machine {follower}");
            self.sim.model.lock().add_violation(what);
        }
        Some(())
    }

    /// A change is acknowledged before any follower has applied it. Then the leader is lost, and one
    /// follower forgets its fence in a restart. Its next grant must have a fence after that change.
    pub(super) async fn an_early_request(&mut self) -> Option<()> {
        for _ in 0..TRIES {
            let leader = self.leader().await?;
            let (next, restarted) = self.others(leader)?;
            let (cluster, delay) = (&self.sim.cluster, self.rng.between_ms(15, 35));
            let block_appends =
                |from, to| cluster.network.block_appends(cluster.id(from), cluster.id(to));
            let receives_entry_after = async |machine, index| {
                self.until(|_| self.last_log(machine).filter(|last| *last > index)).await
            };
            let before = self.last_log(leader)?;
            block_appends(leader, restarted);
            let hide_commit = async {
                receives_entry_after(next, before).await;
                block_appends(leader, next);
            };
            futures_util::join!(self.create_key_through(leader), hide_commit).0?;
            self.isolate(leader);
            let before = self.last_log(next)?;
            cluster.kill(restarted, CrashKind::Kill);
            sleep(Duration::from_millis(2)).await;
            cluster.boot(restarted);
            cluster.network.delay_responses(cluster.id(restarted), cluster.id(next), delay);
            receives_entry_after(restarted, before).await?;
            block_appends(next, restarted);
            sleep(AFTERMATH).await;
            self.heal();
        }
        Some(())
    }

    /// A leader without a majority must not extend leases, because the next leader does not wait
    /// for such extensions.
    pub(super) async fn a_follower_with_the_old_leader(&mut self) -> Option<()> {
        self.join_all().await?;
        let leader = self.leader().await?;
        let mut majority = self.sim.cluster.others(leader);
        let follower = majority.swap_remove(self.rng.index(majority.len()));
        for other in majority {
            self.cut_both(leader, other);
            self.cut_both(follower, other);
        }
        self.watch(leader).await;
        self.watch(leader).await;
        Some(())
    }

    /// The leader hears only one follower, two seconds late. Then it is isolated. The
    /// acknowledgements in flight arrive after the next leader's first change, and must not renew
    /// the self-lease.
    pub(super) async fn a_late_acknowledgement(&mut self) -> Option<()> {
        let leader = self.leader().await?;
        let (late, unheard) = self.others(leader)?;
        let (cluster, delay) = (&self.sim.cluster, self.rng.between_ms(1700, 2000));
        cluster.network.delay_responses(cluster.id(late), cluster.id(leader), delay);
        self.cut(unheard, leader);
        sleep(self.rng.between_ms(150, 300)).await;
        self.isolate(leader);
        self.watch(leader).await;
        Some(())
    }
}
