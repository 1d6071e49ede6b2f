//! The credentials that a restore ends: all temporary ones, and those that other states of the Region
//! have revoked. No credential that they have issued or enabled is taken over.
//!
//! A state of a sibling history has not seen all rows of the backup. What it lacks counts as deleted
//! only if it can have seen it.
//!
//! The rows keep their places in the feed, because other Regions read a new history from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{
    AccountId, EntityKind, KeyId, KmsError, PrincipalArn, RegionVersion, Timestamp,
};

use super::RestorePlan;
use super::keys::MergedKeys;
use crate::certificates::rows::OutsideAuthority;
use crate::identities::apply::principals::disable;
use crate::identities::break_glass::{BREAK_GLASS_ROLE, BreakGlass, BreakGlassOpening};
use crate::identities::rows::{AccessKey, DisableCount, ForeignPrincipal, Principal};
use crate::ids::Fingerprint;
use crate::keys::grants::GrantId;
use crate::secrets::replacement::SecretReplacement;
use crate::state::State;
use crate::tx::Tx;

/// What a restore has ended, taken over from its sources, and left out.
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
    /// Keys whose state, policy or tags are not those of the backup.
    pub changed_keys: BTreeSet<KeyId>,
    /// The ARNs of IAM entities that were changed or deleted later.
    pub changed_entities: BTreeSet<String>,
    /// The changed entities that may lack a restriction made in another history.
    pub conflicting_entities: BTreeSet<String>,
    /// The operators of earlier restores, which are disabled.
    pub operators: BTreeSet<PrincipalArn>,
    /// The outcome of merging the keys of the restore's sources.
    pub merged: MergedKeys,
    /// Not taken over: principals that were created later.
    pub lost_principals: BTreeSet<PrincipalArn>,
    /// Not taken over: access keys that were created later.
    pub lost_access_keys: BTreeSet<String>,
    /// Not taken over: whether the two-person rule, the admitted kinds of root, or what links grant changed later.
    pub changed_guards: bool,
    /// Whether a replacement of the backup's secrets began later. It begins again, if the backup's
    /// Region version allows that.
    pub has_exposed_secrets: bool,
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
    /// that of the later state, if it has known all certificates of the backup.
    fn restrict(
        &mut self,
        known: &Principal,
        later: &Principal,
        time: Option<Timestamp>,
    ) -> Option<Principal> {
        let mut principal = known.clone();
        keep_disabled(&mut principal.disable_counts, &later.disable_counts);
        // A revoked renewal names its family, even if the backup has only earlier certificates.
        for (serial, record) in later.certificates.iter().filter(|(_, record)| record.revoked) {
            principal.revoke_family(record.family_or(serial));
        }
        for (serial, record) in &mut principal.certificates {
            // A record that has gone before its expiry was a spare one of a superseded certificate.
            let was_removed = !record.revoked && time.is_some_and(|time| time < record.not_after);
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

impl Tx<'_, State> {
    /// Ends all sessions, approvals and break-glass seals. Each may have been revoked or used since.
    pub(super) fn end_temporary_access(&mut self, ended: &mut EndedAccess) -> Result<(), KmsError> {
        let sessions = self.state.access_keys().values().filter(|key| key.session.is_some());
        for key in sessions.cloned().collect::<Vec<_>>() {
            if self.state.access_key(&key.id).is_some() {
                ended.sessions += usize::from(!key.is_expired(self.date()));
                self.identities().end_access_key(&key);
            }
        }
        ended.approvals = self.state.approvals().values().filter(|it| it.status.is_live()).count();
        self.identities().end_approvals(crate::outcome::VoidCause::Restored);
        // The row stays as a used seal, because it protects the role.
        let seals = Arc::clone(self.state.break_glass());
        for (account, seal) in seals.iter().filter(|(_, seal)| seal.opening.is_none()) {
            let role = EntityKind::Role.arn(*account, &format!("/{BREAK_GLASS_ROLE}"));
            let opening = BreakGlassOpening {
                by: role
                    .parse()
                    .map_err(|_| KmsError::validation("a seal has no valid account"))?,
                reason: "the Region was restored from a backup".to_owned(),
                access_key: String::new(),
                expires: self.date(),
                changes: Vec::new(),
                unlisted_changes: 0,
            };
            self.identities()
                .put_break_glass((*account, BreakGlass { opening: Some(opening), ..seal.clone() }));
            ended.seals.push(*account);
        }
        Ok(())
    }

    /// Takes over the revocations of `later`.
    pub(super) fn keep_revoked(
        &mut self,
        later: &State,
        ended: &mut EndedAccess,
    ) -> Result<(), KmsError> {
        let backup = self.state.clone();
        self.keep_principals_revoked(&backup, later, ended);
        for key in backup.access_keys().values().filter(|key| backup.access_key(&key.id).is_some())
        {
            self.keep_access_key_revoked(key, later, ended);
        }
        for known in backup.authorities().filter(|authority| authority.is_trusted()) {
            let removed = later.authority(&known.fingerprint, &known.home_id);
            if let Some(removed) = removed.filter(|authority| !authority.is_trusted()) {
                let mut authority = OutsideAuthority::clone(known);
                keep_disabled(&mut authority.removal_counts, &removed.removal_counts);
                ended.authorities.insert(known.fingerprint);
                self.certificates().put_authority(authority);
            }
        }
        let links = |state: &State| -> Vec<_> {
            state.peer_regions().map(|peer| (peer.region_id, peer.trust.clone())).collect()
        };
        ended.changed_guards |= backup.approval_rule() != later.approval_rule()
            || backup.root_kinds != later.root_kinds
            || links(&backup) != links(later);
        // A recovery key that was replaced may be in the wrong hands.
        if let Some(known) =
            backup.recovery_key.as_ref().filter(|known| later.has_seen(&backup, known.set))
            && later.recovery_key.as_ref().is_none_or(|key| key.public_key != known.public_key)
        {
            self.cluster().remove_recovery_key(&known.public_key)?;
        }
        Ok(())
    }

    fn keep_principals_revoked(&mut self, backup: &State, later: &State, ended: &mut EndedAccess) {
        let time = later.has_seen(backup, backup.time).then_some(later.time);
        for known in backup.principal_rows().values() {
            let row = later.principal(&known.arn).filter(|row| row.created == known.created);
            let mut row = row.map(|row| Principal::clone(row));
            if row.is_none()
                && !known.is_disabled()
                && later.has_seen(backup, known.created.min(self.now))
            {
                // The principal was deleted. Its name is gone, or belongs to a successor.
                let deleted = row.insert(Principal::clone(known));
                disable(&mut deleted.disable_counts, self.state.history_id());
                deleted.certificates.values_mut().for_each(|record| record.revoked = true);
            }
            if let Some(principal) = row.and_then(|row| ended.restrict(known, &row, time)) {
                self.identities().put_principal(principal);
            }
        }
        for known in backup.foreign().values() {
            let row = later.foreign_principal(&known.principal.arn, &known.home_id);
            let restricted =
                row.and_then(|row| ended.restrict(&known.principal, &row.principal, time));
            if let Some(principal) = restricted {
                let row = ForeignPrincipal { principal, ..ForeignPrincipal::clone(known) };
                self.identities().put_foreign_principal(row);
            }
        }
    }

    fn keep_access_key_revoked(&mut self, key: &AccessKey, later: &State, ended: &mut EndedAccess) {
        match later.access_keys().get(&key.id) {
            None if !later.has_seen(self.state, key.created.min(self.now)) => return,
            None => self.identities().end_access_key(key),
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
                self.identities().publish_access_key(restricted);
            }
        }
        ended.access_keys.insert(key.id.clone());
    }

    /// Begins a replacement at the restore's time, if one of its sources has begun one that the backup
    /// lacks. An operator has then declared the backup's secrets exposed. Returns whether that is so.
    pub(super) fn replace_restored_secrets(
        &mut self,
        plan: &RestorePlan,
    ) -> Result<bool, KmsError> {
        let own = self.state.secret_replacement().clone();
        let rows = plan.later.iter().filter_map(|state| state.secret_replacement().as_ref());
        let lost = rows.filter(|row| own.as_ref().is_none_or(|own| own.began < row.began));
        let Some(lost) = lost.max_by_key(|row| row.began) else { return Ok(false) };
        if self.state.version() >= RegionVersion::HISTORIES {
            let mut last = SecretReplacement::clone(lost);
            if let Some(own) = &own {
                last.number = last.number.max(own.number);
                let only_own = own.exposed_recovery_keys.iter();
                let only_own = only_own.filter(|key| !lost.exposed_recovery_keys.contains(key));
                last.exposed_recovery_keys.extend(only_own.cloned());
            }
            let (number, now) = (last.number + 1, self.state.stamp_at(plan.began).max(lost.began));
            self.secrets().put_secret_replacement(last);
            self.at(now).secrets().begin_replacement(number)?;
        }
        Ok(true)
    }
}
