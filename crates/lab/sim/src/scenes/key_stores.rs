//! Faults of custom key stores. Each scene has a token, a proxy, keys in both, and an ordinary key.

mod stage;

use std::sync::Arc;
use std::time::Duration;

use keyward_api::{
    CancelKeyDeletionRequest, DisableKeyRequest, EnableKeyRequest, Request,
    ScheduleKeyDeletionRequest,
};

use self::stage::{CALLS_IN_FLIGHT_MAX, Stage, Step};
use super::{Scene, SceneContext};
use crate::cluster::CrashKind;
use crate::faults::advance_clock;
use crate::key_stores::{Condition, Device, Expected, UsedKey};
use crate::simulation::WINDOW_DAYS;
use crate::sleep;

/// A delay within every timeout of a store.
const TOLERATED: Duration = Duration::from_millis(100);
/// A delay beyond the timeouts of encryption.
const TOO_SLOW: Duration = Duration::from_millis(2500);
/// A delay beyond the deadline of CreateKey.
const AFTER_DEADLINE: Duration = Duration::from_secs(7);
/// How long a fault lasts at least.
const FAULT_LASTS: Duration = Duration::from_millis(1500);
/// A key that the Region has never known, as after a restore from a snapshot.
const ORPHAN: &str = "0b5e55ed-0000-4000-8000-000000000001";

impl SceneContext {
    /// Plays a scene with key stores. Records by itself which moment was not reached.
    pub(super) async fn with_key_stores(&mut self, scene: Scene) -> Option<()> {
        let sim = Arc::clone(&self.sim);
        let mut stage = Stage::new(self);
        let played = async {
            stage.set_up().await?;
            match scene {
                Scene::FaultyStores => stage.faulty_stores().await?,
                Scene::StoreLogins => stage.logins().await?,
                Scene::RevokedStores => stage.revocations().await?,
                _ => stage.orphans().await?,
            }
            stage.check_token_keys().await
        };
        let played = played.await;
        let violations = stage.end();
        let nodes = sim.cluster.describe();
        let stopped = played.err().map(|why| format!("{why}; {nodes}"));
        violations.into_iter().chain(stopped).for_each(|what| sim.model.lock().add_violation(what));
        Some(())
    }
}

impl Stage<'_> {
    /// One store after the other has every fault. All keys outside it must keep working.
    async fn faulty_stores(&mut self) -> Step {
        for device in [Arc::clone(&self.token), Arc::clone(&self.proxy)] {
            let keys = self.keys_in(&device);
            device.set(Condition::Slow(TOLERATED));
            sleep(FAULT_LASTS).await;
            device.set(Condition::Healthy);
            self.lose_key(&device, &keys[0]).await?;
            self.respond_wrongly(&device, &keys).await?;
            self.hang_under_load(&device, &keys).await?;
            self.begin_fault(&device, Condition::Slow(TOO_SLOW));
            self.until_fails(&keys[0]).await?;
            device.set(Condition::Gone);
            self.until_explained(&device).await?;
            self.recover().await?;
        }
        // Nodes start and lead without having seen the stores work.
        self.disturb_region();
        self.token.set(Condition::Gone);
        self.proxy.set(Condition::Hung);
        let leader = self.leader().await?;
        self.context.sim.cluster.kill(leader, CrashKind::PowerCut);
        self.leader().await?;
        self.context.heal();
        self.until_works(&self.keys[..1]).await?;
        self.recover().await
    }

    fn begin_fault(&self, device: &Arc<Device>, condition: Condition) {
        self.keys_in(device).iter().for_each(|key| key.expect(Expected::Unknown));
        device.set(condition);
    }

    /// Somebody deletes a key in the store, and restores it. The store's other keys keep working.
    async fn lose_key(&self, device: &Device, key: &Arc<UsedKey>) -> Step {
        let (_, name) = key.store.as_ref().expect("a key in a store");
        key.expect(Expected::Unknown);
        let lost = device.state().keys.remove_entry(name);
        self.until_fails(key).await?;
        sleep(FAULT_LASTS).await;
        device.state().keys.extend(lost);
        key.expect(Expected::Works);
        Ok(())
    }

    async fn respond_wrongly(&self, device: &Arc<Device>, keys: &[Arc<UsedKey>]) -> Step {
        self.begin_fault(device, Condition::Wrong);
        let operations = if Arc::ptr_eq(device, &self.token) { 3 } else { 2 };
        self.until("wrong responses to every operation", || {
            device.state().wrong.values().filter(|count| **count >= 3).count() == operations
        })
        .await?;
        self.until_fails(&keys[0]).await?;
        self.recover().await
    }

    /// The store hangs, and one node gets more calls for it than it may have in flight.
    async fn hang_under_load(&mut self, device: &Arc<Device>, keys: &[Arc<UsedKey>]) -> Step {
        self.begin_fault(device, Condition::Hung);
        let machine = self.any_machine();
        for _ in 0..CALLS_IN_FLIGHT_MAX * 3 / 2 {
            keys[0].call(machine, &mut self.context.rng);
        }
        self.until("a full store", || device.state().peak >= CALLS_IN_FLIGHT_MAX / 2).await?;
        self.until("a throttled call", || keys[0].knowledge().seen.throttled > 0).await?;
        self.until_explained(device).await?;
        self.recover().await
    }

    /// A node crashes during a login. Then the PIN changes, and an operator gives a wrong one.
    async fn logins(&mut self) -> Step {
        let (token, store) = (Arc::clone(&self.token), self.token_store.clone());
        self.disturb_region();
        token.state().login_epoch += 1;
        let crashed = self.kill_during_login().await?;
        self.advance_minutes().await?;
        let others = self.context.sim.cluster.others(crashed);
        let key = &self.keys_in(&token)[0];
        key.expect(Expected::Unknown);
        self.until_recovers("the others do not log in after a crash", || {
            others.iter().all(|other| key.knowledge().seen.served.contains(other))
        })
        .await?;
        self.recover().await?;

        // All nodes notice at once. Neither a new leader nor a new connection tries the PIN again.
        self.begin_fault(&token, Condition::Healthy);
        self.change_pin("the second PIN");
        self.until_state(&store, "FAILED", Some("INVALID_CREDENTIALS")).await?;
        sleep(FAULT_LASTS).await;
        self.disturb_region();
        self.context.restart(self.leader().await?).await;
        self.leader().await?;
        self.reconnect(&store, None).await?;
        self.until_state(&store, "FAILED", Some("INVALID_CREDENTIALS")).await?;

        // Nobody learns what the token has said to this PIN.
        let connecting = self.reconnect(&store, Some("a mistyped PIN"));
        futures_util::future::join(connecting, self.kill_during_login()).await.1?;
        self.context.heal();
        self.advance_minutes().await?;
        self.until_state(&store, "FAILED", Some("INTERNAL_ERROR")).await?;

        self.reconnect(&store, Some("the second PIN")).await?;
        self.recover().await?;
        self.until("two wrong PINs", || self.wrong_pins().len() == 2).await
    }

    /// Kills the next node that logs in, before it has the response. Returns its machine.
    async fn kill_during_login(&self) -> Step<usize> {
        let before = self.token.state().logins.len();
        self.until("a login", || self.token.state().logins.len() > before).await?;
        let (machine, _) = self.token.state().logins[before];
        self.context.sim.cluster.kill(machine, CrashKind::Kill);
        Ok(machine)
    }

    /// Disables a key in one store, and disconnects the other store. The seed decides which is
    /// which.
    async fn revocations(&mut self) -> Step {
        let mut devices = [Arc::clone(&self.token), Arc::clone(&self.proxy)];
        devices.rotate_left(self.context.rng.index(2));
        let keys = self.keys_in(&devices[0]);
        let key_id = keys[0].id.clone();
        self.revoke(DisableKeyRequest { key_id: key_id.clone() }, &keys[..1]).await?;
        self.call(EnableKeyRequest { key_id }).await?;
        self.recover().await?;

        let store = self.store_of(&devices[1]).to_owned();
        self.revoke(stage::disconnect(&store), &self.keys_in(&devices[1])).await?;
        self.call(stage::connect(&store)).await?;
        self.recover().await
    }

    /// Makes a change while a follower with a lease does not hear the leader.
    async fn revoke(&mut self, request: impl Into<Request> + Clone, keys: &[Arc<UsedKey>]) -> Step {
        let leader = self.leader().await?;
        let deaf = self.context.rng.pick(&self.context.sim.cluster.others(leader));
        self.disturb_region();
        self.context.cut(leader, deaf);
        self.call_through(leader, request).await?;
        keys.iter().for_each(|key| key.expect(Expected::Revoked));
        sleep(FAULT_LASTS).await;
        self.context.heal();
        self.until("rejected calls", || keys.iter().all(|key| key.knowledge().seen.kept_out > 6))
            .await?;
        self.disturb_region();
        Ok(())
    }

    /// Keys are generated in the token but never created, and a key is deleted while the token is
    /// gone.
    async fn orphans(&mut self) -> Step {
        let token = Arc::clone(&self.token);
        self.plant_orphan(ORPHAN);
        let abandoned = self.crash_after_generating(Duration::ZERO).await?;
        // This crash comes before, during or after the commit.
        let pause = self.context.rng.between_ms(28, 60);
        self.crash_after_generating(pause).await?;
        // This key appears after its creation has failed. It must be destroyed or reported.
        self.begin_fault(&token, Condition::Slow(AFTER_DEADLINE));
        let machine = self.any_machine();
        let late = self.generate_through(machine).await?;
        self.recover().await?;

        let (deleted, kept) =
            (self.create_token_key(None).await?, self.create_token_key(None).await?);
        self.allow_deletion(&deleted);
        for key_id in [deleted.clone(), kept.clone()] {
            let pending_window_in_days = Some(WINDOW_DAYS);
            self.call(ScheduleKeyDeletionRequest { key_id, pending_window_in_days }).await?;
        }
        self.call(CancelKeyDeletionRequest { key_id: kept }).await?;
        self.disturb_region();
        token.set(Condition::Gone);
        let leader = self.leader().await?;
        let is_advanced = advance_clock(&self.context.sim, leader).await;
        self.until("a deleted key", || is_advanced && !self.is_live(&deleted)).await?;
        self.context.restart(leader).await;
        self.recover().await?;
        let is_destroyed = |key: &String| !token.state().keys.contains_key(key);
        self.until_recovers("a deleted key is not destroyed", || is_destroyed(&deleted)).await?;
        self.until("uncreated keys", || !self.is_live(&abandoned) && !self.is_live(&late)).await?;
        self.until_recovers("an abandoned key is not destroyed", || is_destroyed(&abandoned)).await
    }

    /// Restarts a node `pause` after the token has generated a key for it. Returns the key's id.
    async fn crash_after_generating(&mut self, pause: Duration) -> Step<String> {
        self.disturb_region();
        let machine = self.any_machine();
        let key = self.generate_through(machine).await?;
        sleep(pause).await;
        self.context.restart(machine).await;
        self.recover().await?;
        Ok(key)
    }
}
