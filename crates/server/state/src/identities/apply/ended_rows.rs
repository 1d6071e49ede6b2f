//! Removes rows that have served their purpose: expired sessions, and the tombstones of access keys
//! and IAM entities. The tombstones of KMS keys stay.

use std::sync::Arc;

use keyward_model::{RegionVersion, Timestamp};
use serde::{Deserialize, Serialize};

use crate::identities::IdentitiesPart;
use crate::identities::entity::{EntitiesTable, Entity};
use crate::identities::rows::{AccessKey, ForeignPrincipalsTable, Principal, PrincipalsTable};
use crate::identities::session::EXPIRED_SESSION_KEPT_MS;
use crate::ids::HomeId;
use crate::tx::Tx;

/// How long a Region with links keeps a tombstone, even if all linked Regions have it. One of them
/// may be restored from an earlier backup, and must then receive the deletion again.
pub const TOMBSTONE_KEPT_DAYS: u32 = 7;

/// Names a row that can be removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndedRow {
    /// A deleted access key, or an expired session.
    AccessKey(String),
    /// A deleted entity, by its home Region and its ARN, with its principal.
    Entity(HomeId, String),
}

/// Decides which rows can be removed.
struct Rules<'a> {
    state: &'a IdentitiesPart,
    now: Timestamp,
    /// The index up to which every linked Region has applied this Region's feed.
    delivered: u64,
}

impl<'a> Rules<'a> {
    /// Returns whether this is the last row of the feed. That row must stay, or the next change
    /// would reuse its index.
    fn is_last(&self, feed_index: u64) -> bool {
        feed_index > 0 && feed_index == self.state.feed_head()
    }

    fn is_everywhere(&self, feed_index: u64, changed_at: Timestamp) -> bool {
        let is_alone = self.state.peer_regions().next().is_none();
        let is_old =
            changed_at.plus_days(TOMBSTONE_KEPT_DAYS) <= self.state.clock.witnessed(self.now);
        !self.is_last(feed_index) && (is_alone || (is_old && feed_index <= self.delivered))
    }

    fn has_access_key_ended(&self, key: &AccessKey) -> bool {
        if key.session.is_some() {
            let now = self.state.clock.settled(self.now);
            return key.is_expired(Timestamp(now.0 - EXPIRED_SESSION_KEPT_MS))
                && !self.is_last(key.feed_index);
        }
        key.replication.as_ref().is_some_and(|replication| replication.deleted)
            && self.is_everywhere(key.feed_index, key.changed_at)
    }

    fn principal(&self, entity: &Entity) -> Option<&'a Principal> {
        let arn = entity.principal_arn()?;
        match entity.home == self.state.region_id() {
            true => self.state.principal(&arn).map(|own| &**own),
            false => self.state.foreign_principal(&arn, &entity.home).map(|row| &row.principal),
        }
    }

    fn has_entity_ended(&self, entity: &Entity) -> bool {
        if !entity.deleted {
            return false;
        }
        // The feed has only this Region's own entities.
        let feed_index = if entity.home == self.state.region_id() { entity.feed_index } else { 0 };
        // An earlier version would take a later principal of that name for the disabled one.
        let are_links_new =
            || self.state.peer_regions().all(|peer| peer.version >= RegionVersion::GUARDS);
        self.is_everywhere(feed_index, entity.changed_at)
            && self.principal(entity).is_none_or(|principal| {
                principal.created == entity.created
                    && principal.is_disabled()
                    && self.is_everywhere(principal.feed_index, principal.changed_at)
                    && principal.certificates.values().all(|record| record.not_after <= self.now)
                    && are_links_new()
            })
    }
}

impl IdentitiesPart {
    /// Returns the rows that can be removed at `now`. Every linked Region has applied this Region's
    /// feed up to the index `delivered`. This reads all access keys and entities.
    pub fn ended_rows(&self, now: Timestamp, delivered: u64) -> impl Iterator<Item = EndedRow> {
        let rules = move || Rules { state: self, now, delivered };
        let keys = self.access_keys.values().filter(move |key| rules().has_access_key_ended(key));
        let entities = self.entities.values().flat_map(|entities| entities.rows.values());
        let entities = entities.filter(move |entity| rules().has_entity_ended(entity));
        keys.map(|key| EndedRow::AccessKey(key.id.clone()))
            .chain(entities.map(|entity| EndedRow::Entity(entity.home, entity.arn.clone())))
    }
}

impl Tx<'_, IdentitiesPart> {
    fn remove_name(&mut self, entity: &Entity, principal: Option<Principal>) -> Option<Principal> {
        self.remove::<EntitiesTable>(entity);
        let principal = principal?;
        if entity.home == self.state.region_id() {
            self.remove::<PrincipalsTable>(&principal);
            return Some(principal);
        }
        let row = self.state.foreign_principal(&principal.arn, &entity.home).cloned()?;
        self.remove::<ForeignPrincipalsTable>(&row);
        None
    }

    /// Removes a row if it has ended. Returns the principal of this Region that has gone with it.
    pub(crate) fn remove_ended_row(&mut self, row: &EndedRow, delivered: u64) -> Option<Principal> {
        let rules = Rules { state: self.state, now: self.date(), delivered };
        match row {
            EndedRow::AccessKey(id) => {
                let key = rules.state.access_keys.get(id);
                if let Some(key) = key.filter(|key| rules.has_access_key_ended(key)).cloned() {
                    self.remove_access_key(&key);
                }
            }
            EndedRow::Entity(home, arn) => {
                let entity = rules.state.entity_row(home, arn);
                if let Some(entity) = entity.filter(|one| rules.has_entity_ended(one)) {
                    let principal = rules.principal(entity).cloned();
                    return self.remove_name(&Arc::clone(entity), principal);
                }
            }
        }
        None
    }
}
