//! Gives the IAM entities of the backup their newest known rows. If siblings have both changed one, the higher rank
//! wins, and whoever may gain by that is disabled. Of the entities that were created
//! later, only the groups and policies that those rows name are restored: they may deny something.

use std::sync::Arc;

use keyward_model::well_known::is_operator_of_restore;
use keyward_model::{EntityKind, PrincipalArn};

use super::revocations::EndedAccess;
use super::timeline::{Timeline, has_change};
use crate::identities::apply::principals::disable;
use crate::identities::entity::Entity;
use crate::identities::rows::{ForeignPrincipal, Principal, PrincipalKinds};
use crate::ids::HomeId;
use crate::state::State;
use crate::tx::Tx;

/// The maximum depth of references between entities: a user names groups, and a group names
/// policies.
const REFERENCE_DEPTH: u8 = 2;

/// An entity, as one state has it.
#[derive(Clone, Copy)]
struct Version<'a> {
    state: &'a State,
    row: &'a Arc<Entity>,
}

impl Version<'_> {
    /// Returns whether this version has followed from `other`.
    fn replaces(self, other: Self) -> bool {
        let made = other.row.changed_at;
        let has_it = || has_change(self.state, other.state, made);
        match self.row.includes(other.row) {
            _ if self.row.changed_at == made => false,
            // Siblings can repeat a stamp. Another Region's entity has the stamps of that Region.
            Some(true) if self.row.home == self.state.region_id() => {
                has_it() || self.state.may_have_had(other.state, made)
            }
            Some(includes) => includes,
            None => has_it(),
        }
    }
}

/// Returns the stored versions of an entity that no other has replaced, in the order of the timeline.
fn heads<'a>(timeline: &Timeline<'a>, home: &HomeId, arn: &str) -> Vec<Version<'a>> {
    let version = |state: &'a State| Some(Version { state, row: state.entity_row(home, arn)? });
    let all = timeline.backup_and_news().filter_map(version);
    let all = Vec::from_iter(all.filter(|it| it.row.feed_index > 0));
    all.iter().copied().filter(|one| !all.iter().any(|it| it.replaces(*one))).collect()
}

/// Returns the version that an entity of the backup gets. A sibling may have given its name to another
/// principal, whose credentials are not restored.
fn winner<'a>(heads: &[Version<'a>], entity: &Entity, is_own: bool) -> Option<Version<'a>> {
    // Others refer to a group or a policy by its name, so a namesake can take its place.
    let is_named = matches!(entity.kind, EntityKind::Group | EntityKind::Policy);
    let fits = |row: &Entity| row.id == entity.id || !is_own || is_named && !row.deleted;
    heads.iter().copied().rfind(|head| fits(head.row))
}

/// Returns whether a source has deleted an entity of the backup.
fn has_deleted(source: &State, backup: &State, entity: &Entity) -> bool {
    match source.entity_row(&entity.home, &entity.arn) {
        Some(row) if row.id == entity.id => row.deleted,
        Some(row) => row.created >= entity.created && source.has_seen(backup, entity.created),
        // Tombstones are removed after a while.
        None => source.has_seen(backup, entity.created),
    }
}

/// Returns whether a group or a policy that an entity depends on is missing.
fn is_incomplete(state: &State, entity: &Entity, depth: u8) -> bool {
    entity.references().any(|arn| {
        let named = state.entity(&entity.home, arn);
        named.is_none_or(|named| depth > 1 && is_incomplete(state, named, depth - 1))
    })
}

/// Returns the principals that a sibling may have restricted by a version that does not win.
fn lose_restrictions(heads: &[Version<'_>], winner: Version<'_>) -> Vec<PrincipalArn> {
    let overwritten = heads
        .iter()
        .filter(|it| it.row != winner.row && it.state.may_allow_more(winner.row, it.row));
    let states = overwritten.flat_map(|it| [it.state, winner.state]);
    states.flat_map(|state| state.dependents_of(winner.row)).collect()
}

impl Tx<'_, State> {
    pub(super) fn merge_entities(&mut self, timeline: &Timeline<'_>, ended: &mut EndedAccess) {
        let homes = timeline.backup.entities().values();
        let entities = || homes.clone().flat_map(|all| all.rows.values()).filter(|it| !it.deleted);
        let mut conflicts = Vec::new();
        for entity in entities() {
            let is_own = entity.home == self.state.region_id();
            let heads = heads(timeline, &entity.home, &entity.arn);
            let winner = winner(&heads, entity, is_own);
            conflicts.push(winner.map(|it| lose_restrictions(&heads, it)).unwrap_or_default());
            // A restore gives a row another place in the feed.
            let differs = |row: &&Arc<Entity>| {
                row.as_ref() != &Entity { feed_index: row.feed_index, ..Entity::clone(entity) }
            };
            let newest = winner.map(|it| it.row).filter(differs);
            // The home Region of another entity sends its deletion again.
            let deleter = timeline
                .news()
                .filter(|it| is_own && has_deleted(it, timeline.backup, entity))
                .last();
            let has_successor = newest.is_some_and(|row| row.id != entity.id);
            match (deleter.filter(|_| !has_successor), newest) {
                (Some(deleter), _) => {
                    let feed_index = self.state.feed_head() + 1;
                    let entity = Entity { feed_index, ..Entity::clone(entity) };
                    self.identities().delete_restored_entity(&entity, deleter.time);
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
        for (entity, restricted) in entities().zip(conflicts) {
            for arn in restricted {
                if let Some(dependent) = self.state.entity(&entity.home, arn.as_str()).cloned() {
                    self.close_entity(&dependent, ended);
                    ended.changed_entities.insert(entity.arn.clone());
                    ended.conflicting_entities.insert(entity.arn.clone());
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
                && let Some(named) = heads(timeline, &row.home, arn).pop()
                && self.fits_version(named.row)
            {
                self.take_entity(timeline, named.row, depth - 1);
            }
        }
        let is_own = row.home == self.state.region_id();
        let feed_index = if is_own { self.state.feed_head() + 1 } else { row.feed_index };
        self.identities().put_entity(Entity { feed_index, ..row.clone() });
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
            self.identities().put_principal(principal);
        } else {
            let mut row =
                ForeignPrincipal::clone(self.state.foreign_principal(&arn, &entity.home)?);
            edit(&mut row.principal);
            self.identities().put_foreign_principal(row);
        }
        Some(arn)
    }
}

/// Lists the principals and access keys that were created after the backup. No restore takes them.
pub(super) fn list_lost_callers(timeline: &Timeline<'_>, ended: &mut EndedAccess) {
    let backup = timeline.backup;
    for state in timeline.news() {
        // Each restore replaces the operator of the one before.
        let is_replaced = |row: &Principal| is_operator_of_restore(row.arn.as_str());
        for row in state.principals().filter(|row| !row.is_disabled() && !is_replaced(row)) {
            if backup.principal(&row.arn).is_none_or(|known| known.created < row.created) {
                ended.lost_principals.insert(row.arn.clone());
            }
        }
        let own =
            state.access_keys().values().filter(|key| state.foreign_replication(key).is_none());
        for key in own.filter(|key| key.active && key.session.is_none()) {
            if !backup.access_keys().contains_key(&key.id) {
                ended.lost_access_keys.insert(key.id.clone());
            }
        }
    }
}
