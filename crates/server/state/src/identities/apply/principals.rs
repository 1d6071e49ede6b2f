//! Principals, and merging the principals of other Regions.
//!
//! A principal belongs to the Region that created it, its home Region, and is replicated to all
//! linked Regions. Two Regions can create the same ARN. These are two principals.
//!
//! Only the home Region grants access: it creates the principal, issues certificates, and enables
//! the principal again. Every linked Region may restrict access: it disables the principal or
//! revokes a certificate. So this works even while the home Region is lost. A Region merges each
//! update into its row, and never replaces the row. So all Regions agree in the end, in whatever
//! order they receive the updates.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::limits::CERTIFICATES_PER_PRINCIPAL_MAX;
use keyward_model::lineage::HistoryId;
use keyward_model::{ErrorCode, KmsError, PrincipalArn, RegionVersion};

use crate::identities::IdentitiesPart;
use crate::identities::rows::{Certifier, DisableCount, ForeignPrincipal, Principal};
use crate::ids::HomeId;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// Maximum number of entries in the disable counts of one row. Each history of each Region has its
/// own entry, and a Region begins a new history when it is recovered or restored.
const HISTORIES_MAX: usize = 64;
/// The highest disable count that is accepted from a home Region. It leaves room to count further.
const COUNT_MAX: u64 = 1 << 62;

/// Adds one to the number of times that this Region disabled the principal or removed the
/// authority. `history` is this Region's current history.
pub(crate) fn disable(counts: &mut BTreeMap<HistoryId, DisableCount>, history: HistoryId) {
    let count = counts.entry(history).or_default();
    // `total` must exceed `lifted`, or the principal would stay enabled. The home Region can have
    // sent a higher `lifted`.
    count.total = count.total.max(count.lifted).saturating_add(1);
}

impl IdentitiesPart {
    fn unknown_principal(&self, arn: &PrincipalArn) -> KmsError {
        let foreign = self.foreign_principals_named(arn).next();
        KmsError::new(
            ErrorCode::NotFoundException,
            match foreign {
                Some(foreign) => format!(
                    "{arn} is a principal of {}: create its certificates and access keys there",
                    foreign.home
                ),
                None => {
                    format!(
                        "principal {arn} does not exist: `keyward principal list` lists principals"
                    )
                }
            },
        )
    }

    /// Returns a principal of this Region that can get credentials.
    pub(crate) fn known_principal(&self, arn: &PrincipalArn) -> Result<Principal, KmsError> {
        if self.is_break_glass_role(arn) {
            return Err(KmsError::validation(format!(
                "only `keyward break-glass open` gives credentials of {arn}"
            )));
        }
        let known = self
            .principal(arn)
            .filter(|_| !self.is_deleted(&self.region_id(), arn))
            .map(|p| Principal::clone(p));
        known.ok_or_else(|| self.unknown_principal(arn))
    }
}

impl Tx<'_, IdentitiesPart> {
    /// Like [`disable`]. The count also passes Region time in seconds, and so every count that this
    /// Region may have sent before it returned to old disks without knowing.
    pub(crate) fn count_disabling(&self, counts: &mut BTreeMap<HistoryId, DisableCount>) {
        let history = self.state.history_id();
        if self.state.version() >= RegionVersion::HISTORIES {
            let total = &mut counts.entry(history).or_default().total;
            *total = u64::try_from(self.now.0 / 1000).unwrap_or(0).max(*total);
        }
        disable(counts, history);
    }

    /// Stores the principal, and adds it to this Region's feed: the list of changes that other
    /// Regions pull. Operators and backup identities are not added, because they are not replicated.
    pub(crate) fn publish_principal(&mut self, mut principal: Principal) {
        // A certificate or a change in IAM removes the signs, and would lock the principal out.
        if principal.certifier == Certifier::Unrecorded
            && self.state.principal(&principal.arn).is_some_and(|it| it.has_signs_of_outside())
        {
            principal.certifier = Certifier::Outside.stored_at(self.state.version());
        }
        if principal.is_disabled() {
            self.remove_sessions_of(self.state.region_id(), &principal.arn);
        }
        self.end_approvals_and_invitations(&principal);
        if !principal.kinds.is_local() {
            principal.feed_index = self.state.feed_head() + 1;
            principal.changed_at = self.now;
        }
        self.put_principal(principal);
    }

    /// Ends the approvals and invitations that a principal has given, if this row disables it or
    /// revokes one of its certificates. They may be the reason for that.
    fn end_approvals_and_invitations(&mut self, row: &Principal) {
        let known = self.state.principal(&row.arn).into_iter().flat_map(|one| &one.certificates);
        let mut valid = known.filter(|(_, record)| !record.revoked);
        let revokes =
            valid.any(|(serial, _)| row.certificates.get(serial).is_some_and(|one| one.revoked));
        if (revokes || row.is_disabled()) && self.state.version() >= RegionVersion::GUARDS {
            self.revoke_approvals(|by| *by == row.arn);
            self.cluster().remove_invitations(|one| one.by == row.arn);
        }
    }

    pub(crate) fn publish_foreign_principal(&mut self, mut row: ForeignPrincipal) {
        if row.principal.is_disabled() {
            self.remove_sessions_of(row.home_id, &row.principal.arn);
        }
        row.principal.feed_index = self.state.feed_head() + 1;
        row.principal.changed_at = self.now;
        self.put_foreign_principal(row);
    }

    /// Disables all principals with that ARN, whichever Region created them. Or enables the one
    /// that this Region created.
    pub(crate) fn set_principal_disabled(&mut self, arn: &PrincipalArn, disabled: bool) -> Outcome {
        let own = self.state.principal(arn).cloned();
        let foreign: Vec<_> = self.state.foreign_principals_named(arn).cloned().collect();
        if own.is_none() && foreign.is_empty() {
            return Err(self.state.unknown_principal(arn));
        }
        if disabled && own.as_ref().is_some_and(|own| own.kinds.operator) {
            let has_other_operator = self
                .state
                .principals
                .values()
                .any(|p| p.arn != *arn && p.kinds.operator && !p.is_disabled());
            if !has_other_operator {
                return Err(KmsError::new(
                    ErrorCode::KMSInvalidStateException,
                    format!("{arn} is the last operator: create another one first"),
                ));
            }
        }
        if !disabled {
            return self.enable_principal(own.as_deref(), &foreign);
        }
        // Count the change even if the principal is disabled already. Its home Region may have
        // enabled it since, and this Region may not have received that yet.
        if let Some(mut own) = own.as_deref().cloned() {
            self.count_disabling(&mut own.disable_counts);
            self.publish_principal(own);
        }
        for row in &foreign {
            let mut row = ForeignPrincipal::clone(row);
            self.count_disabling(&mut row.principal.disable_counts);
            self.publish_foreign_principal(row);
        }
        DONE
    }

    /// Enables a principal of this Region. Fails for a disabled principal of another Region. So no
    /// Region can enable or certify a principal of another Region.
    fn enable_principal(
        &mut self,
        own: Option<&Principal>,
        foreign: &[Arc<ForeignPrincipal>],
    ) -> Outcome {
        if let Some(own) = own.filter(|own| own.is_disabled()) {
            let mut principal = own.clone();
            principal.disable_counts.values_mut().for_each(|count| count.lifted = count.total);
            self.publish_principal(principal);
            return DONE;
        }
        match foreign.iter().find(|row| row.principal.is_disabled()) {
            Some(row) => Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "{} belongs to Region {}, and only that Region can enable it: ask an operator there",
                    row.principal.arn, row.home
                ),
            )),
            None => DONE,
        }
    }

    /// Revokes a certificate and its family, whichever Region issued it.
    pub(crate) fn revoke_certificate(&mut self, arn: &PrincipalArn, serial: &[u8]) -> Outcome {
        let own = self.state.principal(arn).map(|own| Principal::clone(own));
        if let Some(mut own) = own
            && own.revoke_family(serial)
        {
            self.publish_principal(own);
            return DONE;
        }
        let foreign: Vec<_> = self.state.foreign_principals_named(arn).cloned().collect();
        for row in &foreign {
            let mut row = ForeignPrincipal::clone(row);
            if row.principal.revoke_family(serial) {
                self.publish_foreign_principal(row);
                return DONE;
            }
        }
        if self.state.principal(arn).is_none() && foreign.is_empty() {
            return Err(self.state.unknown_principal(arn));
        }
        Err(KmsError::new(
            ErrorCode::NotFoundException,
            format!("{arn} has no certificate with that serial number on record"),
        ))
    }

    // --- Merging the feeds of other Regions.

    /// Merges how often each Region disabled a principal or removed an authority. Only an update
    /// from the home Region lifts that again.
    ///
    /// A Region can send any counts, also those of other Regions. If a malicious Region could send
    /// the highest possible count, no Region could exceed it and disable the principal again. So
    /// the counts are bounded.
    pub(crate) fn merge_disable_counts(
        &self,
        own: &mut BTreeMap<HistoryId, DisableCount>,
        update: &BTreeMap<HistoryId, DisableCount>,
        from_home: bool,
    ) {
        // Region time in milliseconds is above every honest count: no Region disables a principal
        // more often than once a millisecond.
        let now = u64::try_from(self.now.0).unwrap_or(0);
        for (history, count) in update {
            // This Region did not disable the principal, or the home Region has lifted it since.
            // Without the `lifted` that only the home Region may send, `total` alone would disable
            // the principal here.
            if !from_home && count.total <= count.lifted {
                continue;
            }
            let is_full = own.len() >= HISTORIES_MAX && *history != self.state.history_id();
            if is_full && !own.contains_key(history) {
                // A new entry that disables the principal replaces an entry that does not. If every
                // entry disables the principal, it is disabled without the new entry too.
                let is_replaceable = |(other, known): &(&HistoryId, &DisableCount)| {
                    known.total <= known.lifted && **other != self.state.history_id()
                };
                let replaced = own.iter().find(is_replaceable).map(|(other, _)| *other);
                let Some(replaced) = replaced.filter(|_| count.total > count.lifted) else {
                    continue;
                };
                own.remove(&replaced);
            }
            let known = own.entry(*history).or_default();
            let next = known.total.max(known.lifted).max(now).saturating_add(1);
            let max = if from_home { COUNT_MAX } else { next };
            known.total = known.total.max(count.total.min(max));
            if from_home {
                known.lifted = known.lifted.max(count.lifted.min(COUNT_MAX));
            }
        }
    }

    /// Merges an update of a principal into the known row. `home` is the id of the home Region if
    /// the update comes from there.
    fn merge_into(&self, known: &mut Principal, update: &Principal, home: Option<&HomeId>) {
        self.merge_disable_counts(
            &mut known.disable_counts,
            &update.disable_counts,
            home.is_some(),
        );
        if self.state.version() >= RegionVersion::GUARDS {
            known.merge_families(update, home.is_some());
        }
        // A removed record must not take the revocation of its family with it.
        let revoked = known.certificates.iter().filter(|(_, one)| one.revoked && one.superseded);
        let ended: Vec<_> = revoked.map(|(serial, one)| one.family_or(serial).to_vec()).collect();
        let certificates = &mut known.certificates;
        if home.is_some() {
            known.kinds = update.kinds;
            known.certifier = update.certifier;
            known.created = update.created;
            if certificates.len() >= CERTIFICATES_PER_PRINCIPAL_MAX {
                certificates.retain(|serial, record| {
                    (record.not_after > self.state.clock.settled(self.date()) && !record.superseded)
                        || update.certificates.contains_key(serial)
                });
            }
        }
        let has_room = home.is_some_and(|home| self.state.has_room_for(home));
        for (serial, record) in &update.certificates {
            // Twice the maximum, because this row can still have certificates that the home Region
            // has removed.
            let is_full = certificates.len() >= 2 * CERTIFICATES_PER_PRINCIPAL_MAX;
            match certificates.get_mut(serial) {
                Some(known) => {
                    known.revoked |= record.revoked;
                    // A link of an earlier version omits the family.
                    if home.is_some() && known.family.is_none() {
                        known.family.clone_from(&record.family);
                    }
                }
                // An expired certificate is rejected by its date.
                None if !has_room
                    || is_full
                    || record.not_after <= self.state.clock.settled(self.date()) => {}
                None => drop(certificates.insert(serial.clone(), record.clone())),
            }
        }
        for (serial, record) in certificates {
            record.revoked |= ended.iter().any(|family| family == record.family_or(serial));
        }
        // The other Region may have revoked a certificate without knowing its renewals.
        known.end_revoked_families();
    }

    /// Merges a principal that the Region `from_id` replicates. An outdated update has no sender.
    ///
    /// An update from the home Region creates the row and may grant access. An update from any
    /// other Region, even a malicious one, only restricts a principal that is known here. So no
    /// Region can enable or certify a principal of another Region.
    pub(crate) fn merge_principal(&mut self, from_id: Option<&HomeId>, update: &ForeignPrincipal) {
        let arn = &update.principal.arn;
        if self.state.region.as_ref().is_some_and(|facts| facts.region_id == update.home_id) {
            let Some(known) = self.state.principal(arn).map(|own| Principal::clone(own)) else {
                return;
            };
            let mut own = known.clone();
            self.merge_into(&mut own, &update.principal, None);
            if !known.kinds.is_local() && !self.state.is_break_glass_role(arn) && known != own {
                self.publish_principal(own);
            }
            return;
        }
        let known = self.state.foreign_principal(arn, &update.home_id);
        let known = known.map(|row| ForeignPrincipal::clone(row));
        let from_home = from_id == Some(&update.home_id);
        let Some(mut row) = known.clone().or_else(|| from_home.then(|| update.clone())) else {
            return;
        };
        // The home Region had removed the tombstone of a predecessor, and with it the counts.
        let is_successor = from_home
            && self.state.version() >= RegionVersion::GUARDS
            && update.principal.created > row.principal.created
            && update.principal.disable_counts.is_empty();
        if known.is_none() || is_successor {
            // The received counts are merged below, like those for a known row.
            row.principal.disable_counts.clear();
        }
        let home = from_home.then_some(&update.home_id);
        self.merge_into(&mut row.principal, &update.principal, home);
        if known.as_ref() != Some(&row) {
            self.publish_foreign_principal(row);
        }
    }
}
