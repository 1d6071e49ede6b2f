//! Going back to a chosen time. The newest state is merged as a source, after it has lost the changes
//! that neither add key material nor take access away.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{KeyId, KeyState, KmsError};

use super::sources::RestoreSource;
use crate::keys::rows::Key;
use crate::state::State;
use crate::store::Batch;
use crate::tx::Tx;

impl RestoreSource {
    /// Takes back the changes since `then` that a return to that state undoes. Of the keys, access keys
    /// and IAM entities in `undo`, also takes back the restrictions.
    ///
    /// Returns the other keys whose policy or tags have changed. That may have revoked something, so
    /// they must come back disabled.
    ///
    /// # Errors
    /// `then` has nothing with one of these names, or the name is that of a key which was deleted since.
    pub fn go_back_to(
        &mut self,
        then: &State,
        undo: &[String],
    ) -> Result<BTreeSet<KeyId>, KmsError> {
        let mut in_doubt = BTreeSet::new();
        for state in std::iter::once(&mut self.applied).chain(&mut self.with_log) {
            in_doubt.extend(go_back(state, then, undo)?);
        }
        Ok(in_doubt)
    }
}

fn go_back(state: &mut State, then: &State, undo: &[String]) -> Result<BTreeSet<KeyId>, KmsError> {
    state.keep_backup_rule(then);
    let batch = &mut Batch::default();
    let mut tx = Tx::new(state, batch, state.time);
    let mut undone = BTreeSet::new();
    for name in undo {
        undone.extend(tx.undo(then, name)?);
    }
    let mut in_doubt = BTreeSet::new();
    for key in then.keys() {
        if tx.take_back_key(then, key, undone.contains(&key.id)) {
            in_doubt.insert(key.id);
        }
    }
    for alias in tx.state.aliases().clone().values().filter(|it| then.key(&it.target).is_some()) {
        tx.keys().remove_alias(alias);
    }
    for alias in then.aliases().values() {
        if tx.state.key(&alias.target).is_some() {
            tx.state.index_alias(Arc::clone(alias));
        }
    }
    let (home, newest) = (then.region_id(), tx.state.clone());
    for old in then.entities().get(&home).into_iter().flat_map(|all| all.rows.values()) {
        let new = newest.entity(&home, &old.arn).filter(|new| new.id == old.id && *new != old);
        // `may_allow_more` knows nothing of an issuer's audiences and keys.
        let is_provider = old.kind == keyward_model::EntityKind::OidcProvider;
        if new.is_some_and(|new| !is_provider && !newest.may_allow_more(old, new)) {
            tx.state.index_entity(Arc::clone(old));
        }
    }
    Ok(in_doubt)
}

impl Tx<'_, State> {
    /// Restores the rows of the named principal, entity or access key from `then`. If `name` is a
    /// KMS key, changes nothing and returns its id.
    fn undo(&mut self, then: &State, name: &str) -> Result<Option<KeyId>, KmsError> {
        let key = name.rsplit_once(":key/").map_or(name, |(_, id)| id).parse().ok();
        if let Some(key) = key.filter(|key| then.key(key).is_some()) {
            return match self.state.tombstone(&key) {
                None => Ok(Some(key)),
                Some(_) => Err(KmsError::validation(format!(
                    "key {key} was deleted since: name it with --resurrect instead of --undo"
                ))),
            };
        }
        let principal = then.principal_rows().get(name).cloned();
        let entity = then.entity(&then.region_id(), name).cloned();
        let access_key = then.access_key(name).cloned();
        let found = [
            principal.map(|row| self.state.index_principal(row)),
            entity.map(|row| self.state.index_entity(row)),
            access_key.map(|row| self.state.index_access_key(row)),
        ];
        if found == [None; 3] {
            return Err(KmsError::validation(format!(
                "at that time, the Region had no key, access key, principal or IAM entity '{}': pass \
                 --undo an id or ARN from the plan",
                name.escape_debug()
            )));
        }
        Ok(None)
    }

    /// Returns whether a change that may have been a revocation is taken back without consent.
    fn take_back_key(&mut self, then: &State, old: &Key, is_undone: bool) -> bool {
        let Some(new) = self.state.key(&old.id).cloned() else { return false };
        let was_on =
            matches!(old.state, KeyState::Enabled | KeyState::Updating | KeyState::PendingImport);
        let is_on = matches!(new.state, KeyState::Enabled | KeyState::Updating);
        let state = match (was_on, is_on) {
            (true, false) if is_undone => KeyState::Enabled,
            (false, true) => KeyState::Disabled,
            _ => new.state,
        };
        // An import enables a key, so one without material cannot be kept disabled.
        let old = if new.needs_import() && !is_undone { &*new } else { old };
        let Key { policy, tags, description, .. } = old.clone();
        self.state.index_key(Arc::new(Key {
            state,
            policy,
            tags,
            description,
            ..Key::clone(&new)
        }));
        for grant in self.state.grants_of(old.id, None).cloned().collect::<Vec<_>>() {
            if is_undone || then.grant(old.id, grant.id).is_none() {
                self.keys().remove_grant(&grant);
            }
        }
        for grant in then.grants_of(old.id, None).filter(|_| is_undone) {
            self.state.index_grant(Arc::clone(grant));
        }
        !is_undone && (&old.policy, &old.tags) != (&new.policy, &new.tags)
    }
}
