//! Watches the rotation of a key. As soon as a node encrypts with the new material, the probe
//! encrypts there and decrypts on every other node at once. No node may lack the material (rule 8
//! in `docs/decisions/0006-serving-leases.md`).

use std::sync::Arc;
use std::time::Duration;

use crate::cluster::Running;
use crate::reference_model::CiphertextSample;
use crate::simulation::{KeyUse, Simulation};
use crate::sleep;

/// The pause between two checks of what nodes encrypt with.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long the probe waits for a node that encrypts with the new material.
const PROBED_FOR: Duration = Duration::from_millis(2500);
/// How long a call of the probe may take.
const TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the material that the node of each machine encrypts with, as its position among the
/// materials of the key.
fn current(sim: &Simulation, key_id: &str) -> Vec<Option<u32>> {
    let id = key_id.parse().ok();
    let of_node = |running: Running| {
        let state = running.kms.node().state();
        id.and_then(|id| state.key(&id).map(|key| key.current))
    };
    let cluster = &sim.cluster;
    cluster.machines().map(|index| cluster.running(index).and_then(of_node)).collect()
}

/// Probes a rotation of `key` that is about to begin.
pub async fn probe_rotation(sim: Arc<Simulation>, key: usize) {
    let world = Arc::clone(&sim.cluster.world);
    let key_id = sim.model.lock().keys[key].id.clone();
    let Some(before) = current(&sim, &key_id).into_iter().flatten().max() else { return };
    let end = world.now() + PROBED_FOR;
    while world.now() < end {
        let now = current(&sim, &key_id);
        if let Some(first) = now.iter().position(|position| position.is_some_and(|p| p > before)) {
            return decrypt_elsewhere(&sim, key, first).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn decrypt_elsewhere(sim: &Arc<Simulation>, key: usize, first: usize) {
    let Some(running) = sim.cluster.running(first) else { return };
    let plaintext = format!("right after a rotation of key {key}").into_bytes();
    let (this, bytes) = (Arc::clone(sim), plaintext.clone());
    let encrypted = sim.cluster.world.spawn_in(running.process, async move {
        this.use_key((first, &running), KeyUse::Encrypt(key), &bytes, TIMEOUT).await
    });
    let Ok(Some(blob)) = encrypted.await else { return };
    let number = {
        let mut model = sim.model.lock();
        model.counters.rotation_probes += 1;
        model.rotation_samples.push(CiphertextSample { key, blob, plaintext });
        model.rotation_samples.len() - 1
    };
    for index in sim.cluster.machines().filter(|index| *index != first) {
        let Some(running) = sim.cluster.running(index) else { continue };
        let this = Arc::clone(sim);
        drop(sim.cluster.world.spawn_in(running.process, async move {
            this.use_key((index, &running), KeyUse::DecryptRotationSample(number), &[], TIMEOUT)
                .await
        }));
    }
}
