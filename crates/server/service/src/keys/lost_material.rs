//! Ciphertexts of key material that this Region lacks. After a return to older state, the material
//! may be lost. Otherwise the ciphertext was altered, or is from elsewhere.

use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError, Reason};
use keyward_state::State;

fn count() {
    metrics::counter!("keyward_lost_material_calls_total").increment(1);
}

/// Notes a ciphertext of a key that does not exist. No policy is left that could allow its caller
/// to learn more.
pub(super) fn note_unknown_key(state: &State, key: &KeyId) {
    if state.history.is_some() && state.tombstone(key).is_none() {
        count();
    }
}

/// Returns the error for a material that a linked Region may still send back.
pub(super) fn awaited_material(material: KeyMaterialId) -> KmsError {
    KmsError::new(
        ErrorCode::KeyUnavailableException,
        format!(
            "The key has no key material {material} yet. This Region was restored to an older \
             state, and is still catching up with the other Regions that have the key. Try again \
             later, or in one of those Regions."
        ),
    )
    .because(Reason::CatchingUp)
}

/// Returns the error for a material that a rotation in another Region may have made.
pub(super) fn unreplicated_material(material: KeyMaterialId) -> KmsError {
    KmsError::new(
        ErrorCode::KeyUnavailableException,
        format!(
            "The key has no key material {material} in this Region, which may lack changes of \
             the other Regions that have the key. Try again later, or in one of those Regions."
        ),
    )
    .because(Reason::CatchingUp)
}

/// Returns the error for a caller who may use the key, which lacks the ciphertext's material.
pub(super) fn unknown_material(state: &State, material: KeyMaterialId) -> KmsError {
    if state.history.is_none() {
        return KmsError::invalid_ciphertext();
    }
    count();
    KmsError::new(
        ErrorCode::InvalidCiphertextException,
        format!(
            "The key has no key material {material}. This Region was restored to an older state, \
             so the material was lost then, unless the ciphertext is damaged. Keep the ciphertext: \
             an operator can merge the material in from a later snapshot or a surviving data \
             directory."
        ),
    )
    .because(Reason::MaterialLost)
}
