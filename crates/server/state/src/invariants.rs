//! What the rows of a state must have in common. The simulator and `snapshot verify` check that. A start
//! and a restore do not, because a contradiction must not keep anybody from the other keys.

use std::fmt::Display;

use keyward_model::KeyState;
use keyward_sealed::SealedToken;

use crate::state::State;

#[derive(Default)]
struct Found(Vec<String>);

impl Found {
    fn unless(&mut self, holds: bool, kind: &str, name: impl Display, fault: &str) {
        if !holds {
            self.0.push(format!("{kind} {name} {fault}"));
        }
    }
}

impl State {
    /// Describes each row that contradicts another one. It reads the whole state.
    #[must_use]
    pub fn contradictions(&self) -> Vec<String> {
        let mut found = Found::default();
        for part in [keys, aliases_and_grants, identities, links, stores, cluster] {
            part(self, &mut found);
        }
        found.0
    }

    fn can_open(&self, token: &SealedToken) -> bool {
        token.domain_key_id().is_some_and(|id| self.domain_keys.contains_key(&id))
    }
}

fn keys(state: &State, found: &mut Found) {
    for key in state.keys() {
        let mut unless = |holds, fault| found.unless(holds, "key", key.id, fault);
        let needs_none = key.key_type.origin.is_imported() || key.store.is_some();
        unless(
            (key.current as usize) < key.materials.len()
                || (key.materials.is_empty() && needs_none),
            "has no current material",
        );
        unless(
            key.deletion_date.is_none() || key.state == KeyState::PendingDeletion,
            "has a deletion date, and is not pending deletion",
        );
        unless(
            state.alias_names(key.id).count() == key.aliases as usize,
            "has a wrong count of aliases",
        );
    }
}

fn aliases_and_grants(state: &State, found: &mut Found) {
    for alias in state.aliases.values() {
        let has_key = state.key(&alias.target).is_some_and(|key| key.account == alias.account);
        found.unless(has_key, "the name", &alias.name, "leads to no key of its account");
    }
    for key in state.grants.keys() {
        found.unless(state.key(key).is_some(), "key", key, "has grants, and does not exist");
    }
}

fn identities(state: &State, found: &mut Found) {
    // The tombstone of an access key has no secret.
    for key in state.access_keys.values().filter(|key| key.secret.domain_key_id().is_some()) {
        found.unless(state.can_open(&key.secret), "access key", &key.id, "lacks its domain key");
    }
}

fn links(state: &State, found: &mut Found) {
    for key in state.keys().filter(|key| key.id.is_multi_region()) {
        let has_row = state.multi_region.get(&key.id).is_some_and(|row| row.account == key.account);
        found.unless(has_row, "key", key.id, "has no row for its replication");
    }
    for row in state.multi_region.values() {
        let is_sent = state.feed.get(&row.feed_index) == Some(&crate::state::FeedRef::Key(row.key));
        found.unless(is_sent, "key", row.key, "is missing in the feed to other Regions");
    }
    if let Some(key) = &state.region_key {
        found.unless(
            state.can_open(&key.private_key),
            "the Region's",
            "transfer key",
            "lacks its domain key",
        );
    }
}

fn stores(state: &State, found: &mut Found) {
    for (key, stored) in state.keys().filter_map(|key| Some((key, key.store.as_ref()?))) {
        let has_store = state.key_store(&stored.store).is_some_and(|it| it.account == key.account);
        found.unless(has_store, "key", key.id, "is in no custom key store of its account");
    }
    for store in state.key_stores() {
        found.unless(
            state.can_open(&store.credential),
            "custom key store",
            store.id,
            "lacks its domain key",
        );
    }
}

fn cluster(state: &State, found: &mut Found) {
    if let Some(facts) = &state.region {
        let active = facts.active_domain_key;
        found.unless(
            state.domain_keys.contains_key(&active),
            "domain key",
            active,
            "is active, and does not exist",
        );
        found.unless(
            state.can_open(&facts.ca_private_key),
            "the Region's",
            "CA",
            "lacks its domain key",
        );
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyward_model::{KeyId, Timestamp};

    use super::*;
    use crate::rows::Alias;

    #[test]
    fn an_alias_without_its_key_is_named() {
        let mut state = State::default();
        assert!(state.contradictions().is_empty());
        state.index_alias(Arc::new(Alias {
            account: "111122223333".parse().unwrap(),
            name: "alias/a".parse().unwrap(),
            target: KeyId::from_random([1; 16]),
            created: Timestamp(0),
            updated: Timestamp(0),
        }));
        assert_eq!(state.contradictions(), ["the name alias/a leads to no key of its account"]);
    }
}
