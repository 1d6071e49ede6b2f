//! **A ciphertext can be decrypted until its material is deleted on purpose** (invariant 2). At the
//! end, every node decrypts the ciphertexts that callers received. Decrypt calls during the run are
//! checked in `simulation.rs`.

use std::sync::Arc;

use keyward_api::{DescribeKeyRequest, EncryptRequest, Response};
use keyward_model::ErrorCode;

use crate::final_checks::call_until_served;
use crate::reference_model::{Change, ObservedKeyState};
use crate::simulation::{Simulation, decrypt, described_key, view_of};

/// Enables all keys, and decrypts every sample on every node. Ciphertexts of deleted keys must fail
/// everywhere.
pub async fn all_decrypt(sim: &Arc<Simulation>) {
    let members = sim.cluster.members();
    let (keys, samples) = {
        let model = sim.model.lock();
        (model.keys.len(), [model.samples.as_slice(), &model.rotation_samples].concat())
    };
    let deleted: Vec<bool> = {
        let model = sim.model.lock();
        model.keys.iter().map(|key| key.deleted_since.is_some()).collect()
    };
    let alive = || (0..keys).filter(|key| !deleted[*key]);
    for key in alive() {
        let key_id = sim.model.lock().keys[key].id.clone();
        let shown = call_until_served(sim, members[0], || {
            DescribeKeyRequest { key_id: key_id.clone(), ..Default::default() }.into()
        })
        .await;
        let key_view = shown.as_ref().ok().and_then(described_key).map(view_of);
        if key_view == Some(ObservedKeyState::Pending) {
            sim.change(Change::CancelDeletion(key)).await;
        }
        if !sim.change(Change::SetEnabled(key, true)).await {
            sim.model.lock().add_violation(format!("KEY {key} COULD NOT BE ENABLED at the end"));
        }
    }
    for index in members.iter().copied() {
        for sample in &samples {
            let result = call_until_served(sim, index, || decrypt(sample).into()).await;
            let what = match &result {
                Err((ErrorCode::AccessDeniedException, _)) if deleted[sample.key] => continue,
                Ok(_) if deleted[sample.key] => "decrypts although its key is deleted".to_owned(),
                Ok(Response::Decrypt(response)) if response.plaintext == sample.plaintext => {
                    continue;
                }
                Ok(_) => "decrypts to a wrong plaintext".to_owned(),
                Err(why) => format!("does not decrypt: {why:?}"),
            };
            let node = sim.cluster.id(index);
            let what = format!("A WRONG DECRYPT at the end: a ciphertext {what}, on node {node}");
            sim.model.lock().add_violation(what);
        }
    }
    // Every key must still encrypt.
    for key in alive() {
        let key_id = sim.model.lock().keys[key].id.clone();
        let request = || {
            let plaintext = vec![7; 16];
            EncryptRequest { key_id: key_id.clone(), plaintext, ..EncryptRequest::default() }.into()
        };
        if let Err(why) = call_until_served(sim, members[key % members.len()], request).await {
            sim.model
                .lock()
                .add_violation(format!("KEY {key_id} DOES NOT ENCRYPT at the end: {why:?}"));
        }
    }
}
