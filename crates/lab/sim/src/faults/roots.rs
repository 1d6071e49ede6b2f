//! Root devices that are slow, unreachable or wrong. Meanwhile an operator adds, removes and
//! rotates roots, and processes crash at any step of a change.

use std::sync::Arc;
use std::time::Duration;

use keyward_hsm::RootId;
use keyward_model::Reason;
use keyward_service::{RootCommand, RootResponse};

use crate::cluster::{CrashKind, operator};
use crate::rng::SimRng;
use crate::roots::DeviceMode;
use crate::simulation::Simulation;
use crate::sleep;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The probability of a crash between two steps of a change of roots, per mille.
const CRASH_PERMILLE: u64 = 120;
const DEVICE_MODES: &[DeviceMode] = &[
    DeviceMode::Healthy,
    DeviceMode::Healthy,
    DeviceMode::Slow,
    DeviceMode::Unreachable,
    DeviceMode::Unreachable,
    DeviceMode::Wrong,
];

/// Breaks devices and changes roots for `duration`.
pub async fn break_roots(sim: Arc<Simulation>, mut rng: SimRng, duration: Duration) {
    let cluster = &sim.cluster;
    let end = cluster.world.now() + duration;
    cluster.set_crash_rate(CRASH_PERMILLE);
    for number in 0u64.. {
        sleep(rng.between_ms(200, 3000)).await;
        if cluster.world.now() >= end {
            return;
        }
        let index = rng.pick(&cluster.members());
        let roots = cluster.recorded_roots(index);
        if roots.is_empty() {
            continue;
        }
        let (id, device) = roots[rng.index(roots.len())].clone();
        match rng.below(100) {
            0..=44 => {
                let mode = rng.pick(DEVICE_MODES);
                cluster.root_devices(index).set(&device, mode);
                sim.model.lock().counters.root_faults += u64::from(mode != DeviceMode::Healthy);
                continue;
            }
            45..=64 => change_roots(&sim, &mut rng, index, add(number)),
            65..=84 => change_roots(&sim, &mut rng, index, RootChange::Remove(id)),
            _ => {
                change_roots(&sim, &mut rng, index, add(number));
                sleep(rng.between_ms(100, 1500)).await;
                change_roots(&sim, &mut rng, index, RootChange::Remove(id));
            }
        }
        if rng.permille(300) {
            let (this, crash) =
                (Arc::clone(&sim), rng.pick(&[CrashKind::Kill, CrashKind::PowerCut]));
            let process = cluster.process(index);
            cluster.world.after(rng.between_ms(0, 1200), move || {
                if this.cluster.process(index) == process && !super::some_node_is_down(&this) {
                    this.cluster.restart_soon(index, crash);
                }
            });
        }
    }
}

#[derive(Clone)]
enum RootChange {
    Add(String),
    Remove(RootId),
}

fn add(number: u64) -> RootChange {
    RootChange::Add(format!("device {number}"))
}

/// Changes the roots of a node, as an operator does through any node.
fn change_roots(sim: &Arc<Simulation>, rng: &mut SimRng, index: usize, change: RootChange) {
    let (sim, through) = (Arc::clone(sim), rng.pick(&sim.cluster.members()));
    let world = Arc::clone(&sim.cluster.world);
    let work = async move {
        let cluster = &sim.cluster;
        let (node, before) = (cluster.id(index), cluster.recorded_roots(index));
        let command = match &change {
            RootChange::Add(spec) => RootCommand::Add { spec: spec.clone() },
            RootChange::Remove(root) => RootCommand::Remove { root: root.clone() },
        };
        let result = cluster
            .try_operate(through, move |kms| async move {
                kms.operate("AddRoot", &operator(), TIMEOUT, |call| {
                    kms.cluster.send_root_command(call, node, command)
                })
                .await
            })
            .await;
        let mut model = sim.model.lock();
        match (result, change) {
            (Ok(RootResponse::Done), RootChange::Remove(root)) => {
                model.counters.roots_changed += 1;
                if cluster.recorded_roots(index).is_empty() {
                    model
                        .add_violation(format!("THE LAST ROOT of node {node} was removed: {root}"));
                }
            }
            (Ok(_), _) => model.counters.roots_changed += 1,
            (Err(why), RootChange::Remove(_)) if before.len() == 1 => {
                model.counters.last_roots_kept += u64::from(why.reason() == Reason::LastRoot);
            }
            (Err(_), _) => {}
        }
    };
    drop(world.spawn_in(crate::runtime::HARNESS, work));
}
