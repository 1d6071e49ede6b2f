//! The keys that a node last fetched from the issuer of an OpenID Connect provider. With them, all
//! nodes verify tokens while the issuer is down. Each Region fetches its own.

use std::sync::Arc;

use keyward_model::{AccountId, KmsError, Timestamp};
use serde::{Deserialize, Serialize};

use super::entity::Entity;
use crate::budgets::sizes::Charged;
use crate::codec;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;
use crate::outcome::{DONE, Outcome};
use crate::tables::{encoded, table};
use crate::tx::Tx;

/// The largest key set that is stored, in bytes.
pub const ISSUER_KEYS_BYTES_MAX: usize = 96 << 10;

/// A provider with its settings for fetching. Keys count only for the source that they came from.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeySource {
    /// The provider's home Region.
    #[serde(with = "codec::Requires::<8>")]
    pub home: HomeId,
    /// The provider's ARN.
    pub arn: String,
    /// The provider's unique id.
    pub id: String,
    /// When the provider's CA, thumbprints or pasted keys last changed.
    pub keys_changed: Timestamp,
}

impl KeySource {
    /// Returns the source of a provider. `None` for other entities, and for tombstones.
    #[must_use]
    pub fn of(entity: &Entity) -> Option<Self> {
        let keys_changed = entity.provider.as_ref()?.keys_changed;
        Some(Self {
            home: entity.home,
            arn: entity.arn.clone(),
            id: entity.id.clone(),
            keys_changed,
        })
    }

    fn is(&self, entity: &Entity) -> bool {
        entity.id == self.id
            && entity.provider.as_ref().is_some_and(|one| one.keys_changed == self.keys_changed)
    }

    fn slot(&self) -> (HomeId, String) {
        (self.home, self.arn.clone())
    }
}

/// The result of a fetch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKeys {
    /// The provider.
    pub source: KeySource,
    /// The provider's account.
    pub account: AccountId,
    /// When the fetch began.
    pub fetched: Timestamp,
    /// The key set, as canonical JSON. `None` ends the earlier keys, and has no new ones.
    pub keys: Option<String>,
}

table! {
    /// The keys that were last fetched from each issuer.
    IssuerKeysTable: IssuerKeys = 29, "issuer_keys" in identities::IdentitiesPart, since WEB_IDENTITY,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row IssuerKeys, key (HomeId, String) as encoded;
    key_of |row| row.source.slot();
    replaces |part, row| part.issuer_keys.get(&row.source.slot());
    index index_issuer_keys(Arc<IssuerKeys>) = |part, row| part.issuer_keys.insert_mut(row.source.slot(), row);
    unindex |part, row| part.issuer_keys.remove_mut(&row.source.slot());
    fn put_issuer_keys;
}

/// The charge includes the parsed form of the keys that a node keeps.
impl Charged for IssuerKeys {
    fn charge(&self) -> (AccountId, u64) {
        let keys = self.keys.as_ref().map_or(0, String::len);
        (self.account, (2048 + 3 * self.source.arn.len() + 3 * keys) as u64)
    }
}

impl IdentitiesPart {
    /// Returns the provider of a source, if it is unchanged and counts in this Region.
    #[must_use]
    pub fn provider_of_keys(&self, source: &KeySource) -> Option<&Arc<Entity>> {
        self.entity(&source.home, &source.arn).filter(|entity| {
            source.is(entity)
                && self.homes().any(|home| home == entity.home)
                && self.counts_for(&entity.home, entity.account)
        })
    }

    /// Returns the stored keys of a source.
    #[must_use]
    pub fn issuer_keys(&self, source: &KeySource) -> Option<&Arc<IssuerKeys>> {
        self.issuer_keys.get(&source.slot()).filter(|row| row.source == *source)
    }

    /// Returns the stored keys of all providers.
    pub fn all_issuer_keys(&self) -> impl Iterator<Item = &Arc<IssuerKeys>> {
        self.issuer_keys.values()
    }
}

impl Tx<'_, IdentitiesPart> {
    /// Does nothing if the provider has changed since the fetch, or a later fetch is stored.
    pub(crate) fn store_issuer_keys(&mut self, row: &IssuerKeys) -> Outcome {
        if row.keys.as_ref().is_some_and(|keys| keys.len() > ISSUER_KEYS_BYTES_MAX) {
            let message = format!("a key set has at most {ISSUER_KEYS_BYTES_MAX} bytes");
            return Err(KmsError::limit_exceeded(message));
        }
        let Some(provider) = self.state.provider_of_keys(&row.source) else { return DONE };
        let earlier = self.state.issuer_keys(&row.source).map(|earlier| earlier.fetched);
        if earlier >= Some(row.fetched) {
            return DONE;
        }
        // A node whose clock is ahead must not keep the others from storing their keys.
        let next = earlier.map_or(self.now, |earlier| self.now.max(Timestamp(earlier.0 + 1)));
        let (account, fetched) = (provider.account, row.fetched.min(next));
        self.put_issuer_keys(IssuerKeys { account, fetched, ..row.clone() });
        DONE
    }

    /// Removes the keys of a provider that is deleted, or trusts other certificates from now on.
    pub(super) fn remove_outdated_issuer_keys(&mut self, entity: &Entity) {
        let slot = (entity.home, entity.arn.clone());
        if let Some(row) = self.state.issuer_keys.get(&slot).filter(|row| !row.source.is(entity)) {
            self.remove::<IssuerKeysTable>(&Arc::clone(row));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identities::oidc_provider::OidcProvider;
    use crate::mem_store::MemStore;
    use crate::state::State;
    use crate::store::{Batch, Store};

    const NOW: Timestamp = Timestamp(1000);

    fn store(
        tx: &mut Tx<'_, IdentitiesPart>,
        source: &KeySource,
        fetched: i64,
        keys: &str,
    ) -> Option<String> {
        let (fetched, keys) = (Timestamp(fetched), Some(keys.to_owned()));
        let row = IssuerKeys { source: source.clone(), account: AccountId::NONE, fetched, keys };
        tx.store_issuer_keys(&row).ok()?;
        tx.state.issuer_keys(source)?.keys.clone()
    }

    fn provider(keys_changed: i64) -> Entity {
        let settings = OidcProvider { keys_changed: Timestamp(keys_changed), ..Default::default() };
        Entity::oidc_provider("111122223333".parse().unwrap(), "issuer.example", settings)
    }

    #[test]
    fn the_latest_fetch_is_stored_and_charged_until_the_provider_changes() {
        let (mut state, mut batch) = (State::default(), Batch::default());
        let (account, source) = (provider(0).account, KeySource::of(&provider(0)).unwrap());
        let tx = &mut Tx::<IdentitiesPart>::new(&mut state, &mut batch, NOW);
        assert_eq!(store(tx, &source, 1, "without a provider"), None);
        tx.state.index_entity(Arc::new(provider(0)));
        let before = tx.state.earlier.footprint.of(account);

        assert_eq!(store(tx, &source, 20, "new").as_deref(), Some("new"));
        assert_eq!(store(tx, &source, 10, "old").as_deref(), Some("new"));
        assert_eq!(store(tx, &source, 99_000, "wrong clock").as_deref(), Some("wrong clock"));
        assert_eq!(store(tx, &source, NOW.0 + 1, "next").as_deref(), Some("next"));
        assert_eq!(store(tx, &source, 2000, &" ".repeat(ISSUER_KEYS_BYTES_MAX + 1)), None);
        assert!(tx.state.earlier.footprint.of(account) > before);

        tx.remove_outdated_issuer_keys(&provider(0));
        let disk = MemStore::default();
        disk.write(tx.batch.take(), false).unwrap();
        assert!(State::load(&disk).unwrap().issuer_keys(&source).is_some());

        tx.remove_outdated_issuer_keys(&provider(1));
        tx.state.index_entity(Arc::new(provider(1)));
        assert_eq!(store(tx, &source, 3000, "with the former CA"), None);
        assert_eq!(tx.state.earlier.footprint.of(account), before);
        disk.write(tx.batch.take(), false).unwrap();
        assert_eq!(State::load(&disk).unwrap().all_issuer_keys().count(), 0);
    }
}
