//! Removes deleted secrets from the commands in the log.

use keyward_model::KeyId;
use keyward_sealed::SealedToken;

use super::Command;
use crate::state::State;

impl Command {
    /// Removes imported material, a store's credential or an object's content from the command unless
    /// `state` still has it. `state` must include the command. Returns whether the command changed.
    pub fn scrub_import(&mut self, state: &State) -> bool {
        match self {
            Self::ImportMaterial { key, material, token, .. }
                if !token.as_bytes().is_empty() && !state.has_token(key, material) =>
            {
                *token = SealedToken::from_bytes(Vec::new());
                true
            }
            Self::KeyStore(command) => command.scrub_credential(state),
            Self::Object(command) => command.scrub(state),
            _ => false,
        }
    }

    /// Removes the sealed material of deleted keys from a command in the log. Applying the log
    /// still leads to the same state, because the deletion of these keys follows in the same log.
    ///
    /// Returns whether there was material to remove.
    pub fn scrub(&mut self, is_deleted: &dyn Fn(&KeyId) -> bool) -> bool {
        match self {
            Self::CreateKey { key, token, .. } | Self::IntroduceMaterial { key, token, .. }
                if !token.as_bytes().is_empty() && is_deleted(key) =>
            {
                *token = SealedToken::from_bytes(Vec::new());
                true
            }
            Self::MergeFeed { keys, .. } => {
                let mut found = false;
                for update in keys.iter_mut().filter(|update| is_deleted(&update.view.key)) {
                    for (_, token) in &mut update.tokens {
                        found |= !token.as_bytes().is_empty();
                        *token = SealedToken::from_bytes(Vec::new());
                    }
                }
                found
            }
            Self::KeyStore(command) => command.scrub_material(is_deleted),
            _ => false,
        }
    }
}
