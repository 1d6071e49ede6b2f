//! The access that a restore ends: all temporary access, and what later states of the Region have
//! revoked. A later state only restricts: nothing that it has granted or enabled is taken over.
//!
//! The rows keep their places in the feed, because other Regions read a new history from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::{AccountId, EntityKind, KeyId, KeyState, KmsError, PrincipalArn, Timestamp};

use super::Tx;
use super::principals::disable;
use crate::access::{BREAK_GLASS_ROLE, BreakGlass, BreakGlassOpening, Entity, GrantId};
use crate::multi_region::HistoryId;
use crate::rows::{
    AccessKey, DisableCount, Fingerprint, ForeignPrincipal, OutsideAuthority, Principal,
};
use crate::state::State;

/// The access that a restore has ended, and the later changes that it could not take over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedAccess {
    /// The number of sessions that had not expired at the backup.
    pub sessions: usize,
    /// The number of approvals.
    pub approvals: usize,
    /// The accounts whose break-glass seal was unused.
    pub seals: Vec<AccountId>,
    /// Principals that were disabled or deleted later, and are disabled.
    pub principals: BTreeSet<PrincipalArn>,
    /// Certificates that were revoked or superseded later, by principal and serial number.
    pub certificates: BTreeSet<(PrincipalArn, Vec<u8>)>,
    /// Access keys that were disabled or deleted later.
    pub access_keys: BTreeSet<String>,
    /// Grants that were revoked or retired later.
    pub grants: BTreeSet<(KeyId, GrantId)>,
    /// Outside authorities that were removed later.
    pub authorities: BTreeSet<Fingerprint>,
    /// The ARNs of OpenID Connect providers that were deleted later.
    pub providers: BTreeSet<String>,
    /// The custom key stores, which are all disconnected.
    pub key_stores: BTreeSet<keyward_model::CustomKeyStoreId>,
    /// Keys whose deletion was scheduled, and is cancelled.
    pub spared_keys: BTreeSet<KeyId>,
    /// Not taken over: keys that were disabled later, or whose policy or tags changed.
    pub changed_keys: BTreeSet<KeyId>,
    /// Not taken over: the ARNs of IAM entities that were changed or deleted later.
    pub changed_entities: BTreeSet<String>,
    /// Not taken over: whether the two-person rule, or what links grant, changed later.
    pub changed_guards: bool,
}

/// Takes over the counts that disable a row in `later`. They keep their history, so a Region that
/// has lifted them since does not see a new one.
fn keep_disabled(
    counts: &mut BTreeMap<HistoryId, DisableCount>,
    later: &BTreeMap<HistoryId, DisableCount>,
) {
    for (history, later) in later.iter().filter(|(_, count)| count.total > count.lifted) {
        let count = counts.entry(*history).or_default();
        count.total = count.total.max(later.total);
    }
}

impl EndedAccess {
    /// Returns the principal with the revocations of its later row, if that changes it. `time` is
    /// that of the later state.
    fn restrict(
        &mut self,
        known: &Principal,
        later: &Principal,
        time: Timestamp,
    ) -> Option<Principal> {
        let mut principal = known.clone();
        keep_disabled(&mut principal.disable_counts, &later.disable_counts);
        // A revoked renewal names its family, even if the backup has only earlier certificates.
        for (serial, record) in later.certificates.iter().filter(|(_, record)| record.revoked) {
            principal.revoke_family(record.family_or(serial));
        }
        for (serial, record) in &mut principal.certificates {
            // A record that has gone before its expiry was a spare one of a superseded certificate.
            let was_removed = !record.revoked && time < record.not_after;
            record.superseded |=
                later.certificates.get(serial).map_or(was_removed, |one| one.superseded);
            if known.certificates.get(serial) != Some(&*record) {
                self.certificates.insert((known.arn.clone(), serial.clone()));
            }
        }
        if principal.is_disabled() && !known.is_disabled() {
            self.principals.insert(known.arn.clone());
        }
        (principal != *known).then_some(principal)
    }
}

impl Tx<'_> {
    /// Ends all sessions, approvals and break-glass seals. Each may have been revoked or used since.
    pub(super) fn end_temporary_access(&mut self, ended: &mut EndedAccess) -> Result<(), KmsError> {
        let sessions = self.state.access_keys.values().filter(|key| key.session.is_some());
        for key in sessions.cloned().collect::<Vec<_>>() {
            if self.state.access_key(&key.id).is_some() {
                ended.sessions += usize::from(!key.is_expired(self.now));
                self.end_access_key(&key);
            }
        }
        ended.approvals = self.state.approvals.len();
        self.remove_approvals(|_| true);
        // The row stays as a used seal, because it protects the role.
        let seals = Arc::clone(&self.state.break_glass);
        for (account, seal) in seals.iter().filter(|(_, seal)| seal.opening.is_none()) {
            let role = EntityKind::Role.arn(*account, &format!("/{BREAK_GLASS_ROLE}"));
            let opening = BreakGlassOpening {
                by: role
                    .parse()
                    .map_err(|_| KmsError::validation("a seal has no valid account"))?,
                reason: "the Region was restored from a backup".to_owned(),
                access_key: String::new(),
                expires: self.now,
                changes: Vec::new(),
                unlisted_changes: 0,
            };
            self.put_break_glass(*account, BreakGlass { opening: Some(opening), ..seal.clone() });
            ended.seals.push(*account);
        }
        Ok(())
    }

    /// Deletes an access key. One of another Region ends only here: it may be in use at home.
    fn end_access_key(&mut self, key: &AccessKey) {
        let mut tombstone = key.clone();
        match &mut tombstone.replication {
            Some(replication) if self.state.foreign_replication(key).is_none() => {
                replication.deleted = true;
                self.publish_access_key(tombstone);
            }
            _ => self.remove_access_key(key),
        }
    }

    /// Takes over the revocations of `later`, which must not be older than the restored state.
    pub(super) fn keep_revoked(&mut self, later: &State, ended: &mut EndedAccess) {
        let backup = self.state.clone();
        self.keep_principals_revoked(&backup, later, ended);
        for key in backup.access_keys.values().filter(|key| backup.access_key(&key.id).is_some()) {
            self.keep_access_key_revoked(key, later, ended);
        }
        for known in backup.authorities().filter(|authority| authority.is_trusted()) {
            let removed = later.authority(&known.fingerprint, &known.home_id);
            if let Some(removed) = removed.filter(|authority| !authority.is_trusted()) {
                let mut authority = OutsideAuthority::clone(known);
                keep_disabled(&mut authority.removal_counts, &removed.removal_counts);
                ended.authorities.insert(known.fingerprint);
                self.put_authority(authority);
            }
        }
        for key in backup.keys() {
            // The deletion of a key removes its grants too, so their absence says nothing.
            let Some(later_key) = later.key(&key.id) else { continue };
            for grant in backup.grants_of(key.id, None) {
                if later.grant(key.id, grant.id).is_none() {
                    ended.grants.insert((key.id, grant.id));
                    self.remove_grant(grant);
                }
            }
            let was_disabled =
                later_key.state == KeyState::Disabled && key.state != later_key.state;
            if was_disabled || (&key.policy, &key.tags) != (&later_key.policy, &later_key.tags) {
                ended.changed_keys.insert(key.id);
            }
        }
        let links = |state: &State| -> Vec<_> {
            state.peer_regions().map(|peer| (peer.region_id, peer.trust.clone())).collect()
        };
        ended.changed_guards |=
            backup.approval_rule != later.approval_rule || links(&backup) != links(later);
        let own = backup.entities.get(&backup.region_id());
        let changed_at = |entity: &Arc<Entity>| entity.changed_at;
        for entity in own.iter().flat_map(|own| own.rows.values()).filter(|one| !one.deleted) {
            let row = later.entity_row(&entity.home, &entity.arn);
            if entity.kind == EntityKind::OidcProvider
                && row.is_none_or(|row| row.deleted || row.id != entity.id)
            {
                ended.providers.insert(entity.arn.clone());
                self.delete_restored_entity(entity, later.time);
            } else if row.map(changed_at) != Some(entity.changed_at) {
                ended.changed_entities.insert(entity.arn.clone());
            }
        }
    }

    fn keep_principals_revoked(&mut self, backup: &State, later: &State, ended: &mut EndedAccess) {
        for known in backup.principals.values() {
            let row = later.principal(&known.arn).filter(|row| row.created == known.created);
            let mut row = row.map(|row| Principal::clone(row));
            if row.is_none() && !known.is_disabled() {
                // The principal was deleted. Its name is gone, or belongs to a successor.
                let deleted = row.insert(Principal::clone(known));
                disable(&mut deleted.disable_counts, self.state.history_id());
                deleted.certificates.values_mut().for_each(|record| record.revoked = true);
            }
            if let Some(principal) = row.and_then(|row| ended.restrict(known, &row, later.time)) {
                self.put_principal(principal);
            }
        }
        for known in backup.foreign.values() {
            let row = later.foreign_principal(&known.principal.arn, &known.home_id);
            let restricted =
                row.and_then(|row| ended.restrict(&known.principal, &row.principal, later.time));
            if let Some(principal) = restricted {
                let row = ForeignPrincipal { principal, ..ForeignPrincipal::clone(known) };
                self.put_foreign_principal(row);
            }
        }
    }

    fn keep_access_key_revoked(&mut self, key: &AccessKey, later: &State, ended: &mut EndedAccess) {
        match later.access_keys.get(&key.id) {
            None => self.end_access_key(key),
            Some(row) if row.active => return,
            Some(row) => {
                let mut restricted = AccessKey { active: false, ..key.clone() };
                if let Some((own, later)) =
                    restricted.replication.as_mut().zip(row.replication.as_ref())
                {
                    keep_disabled(&mut own.disable_counts, &later.disable_counts);
                    own.deleted = later.deleted;
                }
                if restricted == *key {
                    return;
                }
                self.publish_access_key(restricted);
            }
        }
        ended.access_keys.insert(key.id.clone());
    }
}
