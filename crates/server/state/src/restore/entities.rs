//! Gives the IAM entities of the backup their newest known rows. Of the entities that were created
//! later, only the groups and policies that those rows name are restored: they may deny something.

use std::sync::Arc;

use keyward_model::{EntityKind, PrincipalArn};

use super::revocations::EndedAccess;
use super::timeline::{Timeline, has_change};
use crate::identities::apply::principals::disable;
use crate::identities::entity::Entity;
use crate::identities::rows::{ForeignPrincipal, Principal, PrincipalKinds};
use crate::ids::HomeId;
use crate::state::State;
use crate::tx::Tx;

/// A user names groups, and a group names policies.
const REFERENCE_DEPTH: u8 = 2;

fn newest_row<'a>(timeline: &Timeline<'a>, home: &HomeId, arn: &str) -> Option<&'a Arc<Entity>> {
    let rows = timeline.news().filter_map(|state| state.entity_row(home, arn));
    rows.filter(|row| row.feed_index > 0).max_by_key(|row| row.changed_at)
}

/// Returns whether a group or a policy that an entity depends on is missing.
fn is_incomplete(state: &State, entity: &Entity, depth: u8) -> bool {
    entity.references().any(|arn| {
        let named = state.entity(&entity.home, arn);
        named.is_none_or(|named| depth > 1 && is_incomplete(state, named, depth - 1))
    })
}

/// Returns the principals that one sibling may have restricted by a change of this entity, which the
/// later change of another sibling overwrites.
fn lose_restrictions(timeline: &Timeline<'_>, entity: &Entity) -> Vec<PrincipalArn> {
    let states = timeline.news().chain([timeline.backup]);
    let rows = states.filter_map(|it| Some((it, it.entity_row(&entity.home, &entity.arn)?)));
    let rows: Vec<_> = rows.filter(|(_, row)| row.feed_index > 0).collect();
    let Some(&(winner, newest)) = rows.iter().max_by_key(|(_, row)| row.changed_at) else {
        return Vec::new();
    };
    let overwritten = rows.iter().filter(|(state, row)| {
        !newest.includes(row).unwrap_or_else(|| has_change(winner, state, row.changed_at))
            && state.may_allow_more(newest, row)
    });
    let states = overwritten.flat_map(|(state, _)| [*state, winner]);
    states.flat_map(|state| state.dependents_of(newest)).collect()
}

impl Tx<'_> {
    pub(super) fn merge_entities(&mut self, timeline: &Timeline<'_>, ended: &mut EndedAccess) {
        let homes = timeline.backup.identities.entities().values();
        let entities = || homes.clone().flat_map(|all| all.rows.values()).filter(|it| !it.deleted);
        for entity in entities() {
            let newest = newest_row(timeline, &entity.home, &entity.arn);
            let newest = newest.filter(|row| row.changed_at > entity.changed_at);
            let has_deleted = |state: &&State| match state.entity_row(&entity.home, &entity.arn) {
                Some(row) => row.created >= entity.created && (row.deleted || row.id != entity.id),
                // Tombstones are removed after a while.
                None => state.has_seen(timeline.backup, entity.created),
            };
            // The home Region of another entity sends its deletion again.
            let is_own = entity.home == self.state.region_id();
            let deleter = timeline.news().filter(|_| is_own).filter(has_deleted).last();
            // Others refer to a group or a policy by its name, so its successor takes its place.
            let has_successor = matches!(entity.kind, EntityKind::Group | EntityKind::Policy)
                && newest.is_some_and(|row| !row.deleted && row.id != entity.id);
            match (deleter.filter(|_| !has_successor), newest) {
                (Some(deleter), _) => {
                    let feed_index = self.state.feed_head() + 1;
                    let entity = Entity { feed_index, ..Entity::clone(entity) };
                    self.delete_restored_entity(&entity, deleter.time);
                    self.edit_principal(&entity, |it| it.kinds = PrincipalKinds::default());
                    if entity.kind == EntityKind::OidcProvider {
                        ended.providers.insert(entity.arn);
                        continue;
                    }
                }
                (None, Some(row)) if self.fits_version(row) => {
                    self.take_entity(timeline, row, REFERENCE_DEPTH);
                }
                (None, Some(_)) => self.close_entity(entity, ended),
                (None, None) => continue,
            }
            ended.changed_entities.insert(entity.arn.clone());
        }
        for entity in entities() {
            for arn in lose_restrictions(timeline, entity) {
                if let Some(dependent) = self.state.entity(&entity.home, arn.as_str()).cloned() {
                    self.close_entity(&dependent, ended);
                    ended.changed_entities.insert(entity.arn.clone());
                }
            }
            // One sibling may have deleted a policy that another one has attached.
            let restored = self.state.entity(&entity.home, &entity.arn);
            if restored.is_some_and(|it| is_incomplete(self.state, it, REFERENCE_DEPTH))
                && !is_incomplete(timeline.backup, entity, REFERENCE_DEPTH)
            {
                self.close_entity(entity, ended);
            }
        }
    }

    /// Stores a row of a source, after the rows that it names and the backup lacks.
    fn take_entity(&mut self, timeline: &Timeline<'_>, row: &Entity, depth: u8) {
        for arn in row.references().filter(|_| depth > 0) {
            if self.state.entity(&row.home, arn).is_none()
                && let Some(named) = newest_row(timeline, &row.home, arn)
                && self.fits_version(named)
            {
                self.take_entity(timeline, named, depth - 1);
            }
        }
        let is_own = row.home == self.state.region_id();
        let feed_index = if is_own { self.state.feed_head() + 1 } else { row.feed_index };
        self.merge_entity(&Entity { feed_index, ..row.clone() });
        self.edit_principal(row, |principal| principal.kinds = PrincipalKinds::default());
    }

    /// Disables the principal of an entity whose newest permissions cannot be restored.
    fn close_entity(&mut self, entity: &Entity, ended: &mut EndedAccess) {
        let history = self.state.history_id();
        let closed = self.edit_principal(entity, |it| disable(&mut it.disable_counts, history));
        ended.principals.extend(closed);
    }

    /// Changes the principal of an entity, if it has one, and returns its ARN.
    fn edit_principal(
        &mut self,
        entity: &Entity,
        edit: impl FnOnce(&mut Principal),
    ) -> Option<PrincipalArn> {
        let arn = entity.principal_arn()?;
        if entity.home == self.state.region_id() {
            let mut principal = Principal::clone(self.state.principal(&arn)?);
            edit(&mut principal);
            self.put_principal(principal);
        } else {
            let mut row =
                ForeignPrincipal::clone(self.state.foreign_principal(&arn, &entity.home)?);
            edit(&mut row.principal);
            self.put_foreign_principal(row);
        }
        Some(arn)
    }
}

/// Lists the principals and access keys that were created after the backup. No restore takes them.
pub(super) fn list_lost_callers(timeline: &Timeline<'_>, ended: &mut EndedAccess) {
    let backup = timeline.backup;
    for state in timeline.news() {
        for row in state.principals().filter(|row| !row.is_disabled()) {
            if backup.principal(&row.arn).is_none_or(|known| known.created < row.created) {
                ended.lost_principals.insert(row.arn.clone());
            }
        }
        let own = state
            .identities
            .access_keys()
            .values()
            .filter(|key| state.foreign_replication(key).is_none());
        for key in own.filter(|key| key.active && key.session.is_none()) {
            if !backup.identities.access_keys().contains_key(&key.id) {
                ended.lost_access_keys.insert(key.id.clone());
            }
        }
    }
}
