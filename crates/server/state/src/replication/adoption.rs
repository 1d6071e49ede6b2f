//! Takes back the changes that another Region has lost ([`crate::replication::home_rows`]). Revocations win: if
//! a lost change may have restricted a principal, the principal is disabled, in its home Region too.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{PrincipalArn, Region, RegionVersion};

use super::home_rows::{HomeRow, undo_lost_lifts};
use crate::certificates::rows::OutsideAuthority;
use crate::identities::document::Document;
use crate::identities::entity::Entity;
use crate::identities::rows::{AccessKey, ForeignPrincipal, Principal};
use crate::ids::HomeId;
use crate::links::conflicts::{ConflictKind, Conflicts};
use crate::outcome::{DONE, Outcome};
use crate::replication::ReplicationPart;
use crate::tx::Tx;

type Found = Vec<(String, ConflictKind)>;

impl ReplicationPart {
    /// Returns the policies that an entity has or refers to. `None` stands for an unknown one.
    fn documents_of<'a>(&'a self, entity: &'a Entity) -> Vec<Option<&'a Document>> {
        let own = |one: &'a Entity| {
            let attached = one.attached.iter().map(|arn| self.entity(&one.home, arn)?.document());
            one.inline.values().chain(one.document()).map(Some).chain(attached).collect::<Vec<_>>()
        };
        let groups = entity.groups.iter().map(|arn| self.entity(&entity.home, arn));
        let of_groups = groups.flat_map(|group| group.map_or(vec![None], |group| own(group)));
        own(entity).into_iter().chain(of_groups).collect()
    }

    /// Returns whether `now` may allow something that `lost` does not.
    pub(crate) fn may_allow_more(&self, now: &Entity, lost: &Entity) -> bool {
        let (of_now, of_lost) = (self.documents_of(now), self.documents_of(lost));
        let only = |these: &[Option<&Document>], others: &[Option<&Document>], is_allow| {
            let mut only_here = these.iter().filter(|one| !others.contains(one));
            only_here.any(|one| one.is_none_or(|one| one.policy().has_effect(is_allow)))
        };
        only(&of_now, &of_lost, true)
            || only(&of_lost, &of_now, false)
            || (lost.boundary.is_some() && lost.boundary != now.boundary)
            || (lost.service_scope.is_some() && lost.service_scope != now.service_scope)
            || (now.trust.is_some() && lost.trust != now.trust)
            || (self.version() >= RegionVersion::JOURNAL
                && now.principal_arn().is_some()
                && (lost.tags != now.tags || lost.session_seconds_max < now.session_seconds_max))
    }

    /// Returns the principals whose permissions depend on an entity.
    pub(crate) fn dependents_of(&self, entity: &Entity) -> Vec<PrincipalArn> {
        if let Some(arn) = entity.principal_arn() {
            return vec![arn];
        }
        let all = || self.entities_in(entity.account).filter(|one| one.home == entity.home);
        let direct = all().filter(|one| one.references().any(|arn| *arn == entity.arn));
        let used: BTreeSet<&String> = direct.map(|one| &one.arn).chain([&entity.arn]).collect();
        let users = all().filter(|one| one.references().any(|arn| used.contains(arn)));
        users.filter_map(|one| one.principal_arn()).collect()
    }
}

impl Tx<'_, ReplicationPart> {
    /// Merges the entities in a page of their home Region. It may have changed one again after it
    /// lost a change, and the new row must not replace the lost one unnoticed.
    pub(super) fn merge_home_entities(
        &mut self,
        from: &Region,
        entities: &[Entity],
        has_returned: bool,
    ) {
        let mut found = Found::new();
        for entity in entities {
            let known = self.state.entity_row(&entity.home, &entity.arn);
            // An earlier row may only be late. The comparison of the whole feed decides about it.
            let replaced = known.filter(|known| known.changed_at < entity.changed_at);
            if replaced.is_some_and(|known| entity.has_lost(known, has_returned)) {
                self.adopt_entity(&entity.home, &entity.arn, Some(entity), &mut found);
            } else {
                self.identities().merge_entity(entity);
            }
        }
        self.links().report_conflicts(from, found);
    }

    pub(crate) fn adopt_home_rows(
        &mut self,
        from: &Region,
        rows: &[HomeRow],
        compared: Option<HistoryId>,
    ) -> Outcome {
        let home = self.state.linked_region(from)?.region_id;
        for row in rows {
            if let HomeRow::Entity(_, Some(entity)) = row {
                self.state.check_entity(from, entity)?;
            }
        }
        let mut found = Found::new();
        for row in rows {
            match row {
                HomeRow::Entity(arn, at_home) => {
                    self.adopt_entity(&home, arn, at_home.as_deref(), &mut found);
                }
                HomeRow::Principal(arn, at_home) => {
                    self.adopt_principal(&home, arn, at_home.as_deref(), &mut found);
                }
                HomeRow::AccessKey(id, at_home) => {
                    let known = self.state.access_keys().get(id).map(|key| AccessKey::clone(key));
                    let Some(mut key) = known else { continue };
                    let Some(of) = key.replication.as_mut().filter(|of| of.home_id == home) else {
                        continue;
                    };
                    match at_home {
                        Some(at_home) => _ = undo_lost_lifts(&mut of.disable_counts, at_home),
                        None => self.identities().count_disabling(&mut of.disable_counts),
                    }
                    // A restore ends all sessions, and says so.
                    found.extend(key.session.is_none().then(|| (id.clone(), kind_of(at_home))));
                    self.identities().publish_access_key(key);
                }
                HomeRow::Authority(fingerprint, at_home) => {
                    let Some(known) = self.state.authority(fingerprint, &home) else { continue };
                    let mut row = OutsideAuthority::clone(known);
                    match at_home {
                        Some(at_home) => _ = undo_lost_lifts(&mut row.removal_counts, at_home),
                        None => self.identities().count_disabling(&mut row.removal_counts),
                    }
                    let name = fingerprint.iter().map(|byte| format!("{byte:02x}")).collect();
                    found.push((name, kind_of(at_home)));
                    self.certificates().publish_authority(row);
                }
            }
        }
        self.links().report_conflicts(from, found);
        if let Some(history) = compared {
            let mut conflicts = Conflicts::clone(self.state.conflicts());
            conflicts.compared.retain(|id, _| self.state.homes().any(|linked| linked == *id));
            conflicts.compared.insert(home, history);
            self.links().put_conflicts(conflicts);
        }
        DONE
    }

    fn adopt_entity(
        &mut self,
        home: &HomeId,
        arn: &str,
        at_home: Option<&Entity>,
        found: &mut Found,
    ) {
        let Some(lost) = self.state.entity_row(home, arn).cloned() else { return };
        let before = self.state.clone();
        match at_home {
            Some(entity) => self.identities().put_entity(entity.clone()),
            None => {
                self.identities().remove_lost_entity(&lost);
                let principal = lost.principal_arn();
                if let Some(row) = principal.and_then(|arn| before.foreign_principal(&arn, home)) {
                    self.state.derive_entity(*home, &row.principal);
                }
            }
        }
        let now = self.state.entity(home, arn).cloned();
        let kind = if now.is_some() { ConflictKind::Reverted } else { ConflictKind::Lost };
        found.push((lost.arn.clone(), kind));
        let empty = || Arc::new(lost.tombstone());
        // A principal without an entity may still be named in a key policy.
        let now = now.or_else(|| lost.principal_arn().map(|_| empty()));
        if now.is_some_and(|now| before.may_allow_more(&now, &lost)) {
            for arn in before.dependents_of(&lost) {
                // Count this even for a disabled principal, since its home Region may have enabled
                // it.
                let Some(row) = self.state.foreign_principal(&arn, home) else { continue };
                let mut row = ForeignPrincipal::clone(row);
                self.identities().count_disabling(&mut row.principal.disable_counts);
                self.identities().publish_foreign_principal(row);
                found.push((arn.to_string(), ConflictKind::Disabled));
            }
        }
    }

    fn adopt_principal(
        &mut self,
        home: &HomeId,
        arn: &PrincipalArn,
        at_home: Option<&Principal>,
        found: &mut Found,
    ) {
        let Some(known) = self.state.foreign_principal(arn, home).cloned() else { return };
        let mut row = ForeignPrincipal::clone(&known);
        let principal = &mut row.principal;
        match at_home {
            Some(at_home) => _ = principal.undo_lost_grants(at_home),
            // A successor of the same name is enabled, and must not inherit these certificates.
            None => principal.certificates.values_mut().for_each(|record| record.revoked = true),
        }
        if at_home.is_none() && !principal.is_disabled() {
            self.identities().count_disabling(&mut principal.disable_counts);
        }
        if row != *known {
            found.push((arn.to_string(), kind_of(&at_home)));
            self.identities().publish_foreign_principal(row);
        }
    }
}

fn kind_of<T>(at_home: &Option<T>) -> ConflictKind {
    if at_home.is_some() { ConflictKind::Reverted } else { ConflictKind::Lost }
}
