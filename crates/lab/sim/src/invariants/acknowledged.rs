//! **No acknowledged change is lost** (invariant 1). At the end, every node shows the last
//! acknowledged value of each key and alias, or one whose outcome is unknown. Every acknowledged
//! rotation has created a material.

use std::sync::Arc;

use keyward_api::{DescribeKeyRequest, Response};
use keyward_model::ErrorCode;

use super::ObservedResponse;
use crate::final_checks::call_until_served;
use crate::reference_model::{ObservedKeyState, alias_name};
use crate::simulation::{Simulation, view_of};

/// Reads all keys and aliases from every node.
pub async fn nothing_is_lost(sim: &Arc<Simulation>) {
    let world = &sim.cluster.world;
    for index in sim.cluster.members() {
        let node = sim.cluster.id(index);
        let source = format!("node {node} at the end");
        let (keys, aliases) = {
            let model = sim.model.lock();
            (model.keys.len(), model.aliases.len())
        };
        for key in 0..keys {
            let key_id = sim.model.lock().keys[key].id.clone();
            let began = world.step();
            let shown = call_until_served(sim, index, || {
                DescribeKeyRequest { key_id: key_id.clone(), ..Default::default() }.into()
            })
            .await;
            let observed = ObservedResponse {
                began,
                ended: world.step(),
                node: Some(node),
                source: source.clone(),
            };
            let mut model = sim.model.lock();
            match &shown {
                Ok(Response::DescribeKey(response)) => {
                    let metadata = response.key_metadata.as_ref().expect("metadata");
                    let view = view_of(metadata);
                    model.check_state(key, view, &observed);
                    model.commands.shown(key, view, observed.began, observed.ended);
                    model.check_description(key, &metadata.description, &observed);
                }
                // The key was deleted, or it is lost. `check_state` finds out which.
                Err((ErrorCode::NotFoundException, _)) => {
                    model.check_state(key, ObservedKeyState::Absent, &observed);
                    model.commands.shown(
                        key,
                        ObservedKeyState::Absent,
                        observed.began,
                        observed.ended,
                    );
                }
                other => model.add_violation(format!("LOST KEY {key_id} on {source}: {other:?}")),
            }
        }
        for alias in 0..aliases {
            let began = world.step();
            let request =
                || DescribeKeyRequest { key_id: alias_name(alias), ..Default::default() }.into();
            let shown = call_until_served(sim, index, request).await;
            let observed = ObservedResponse {
                began,
                ended: world.step(),
                node: Some(node),
                source: source.clone(),
            };
            let mut model = sim.model.lock();
            match &shown {
                Ok(Response::DescribeKey(response)) => {
                    let metadata = response.key_metadata.as_ref().expect("metadata");
                    model.check_alias(alias, Some(&metadata.key_id), &observed);
                    let to = model.keys.iter().position(|key| key.id == metadata.key_id);
                    model.commands.points(alias, to, observed.began, observed.ended);
                }
                Err((ErrorCode::NotFoundException, _)) => {
                    model.check_alias(alias, None, &observed);
                    model.commands.points(alias, None, observed.began, observed.ended);
                }
                other => {
                    model.add_violation(format!("AN ALIAS CANNOT BE READ on {source}: {other:?}"))
                }
            }
        }
        materials_match_rotations(sim, index, &source);
    }
}

/// Checks that every acknowledged rotation created a material, and nothing else did.
fn materials_match_rotations(sim: &Simulation, index: usize, source: &str) {
    let Some(running) = sim.cluster.running(index) else { return };
    let state = running.kms.node().state();
    let mut model = sim.model.lock();
    let mut found = Vec::new();
    for key in &model.keys {
        let Some(row) = key.id.parse().ok().and_then(|id| state.key(&id)) else { continue };
        let (acknowledged, possible) = key.rotations;
        let materials = row.materials.len();
        if !(acknowledged + 1..=possible + 1).contains(&materials) {
            found.push(format!(
                "LOST OR SURPLUS ROTATION of key {} on {source}: {materials} materials after {acknowledged} \
                 acknowledged and {possible} possible rotations",
                key.id
            ));
        }
    }
    for what in found {
        model.add_violation(what);
    }
}
