//! The records of certificates in a principal's row.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::Timestamp;

use super::rows::{CertificateRecord, Principal};

impl CertificateRecord {
    /// Returns the record of a certificate that begins a family.
    #[must_use]
    pub const fn first(not_after: Timestamp) -> Self {
        Self { not_after, revoked: false, family: None, lifetime_seconds: None, superseded: false }
    }

    /// Returns whether the certificate is accepted at this time.
    #[must_use]
    pub fn is_valid(&self, now: Timestamp) -> bool {
        !self.revoked && !self.superseded && now < self.not_after
    }

    /// Returns the serial number of the first certificate of the family. `serial` is this one's.
    #[must_use]
    pub fn family_or<'a>(&'a self, serial: &'a [u8]) -> &'a [u8] {
        self.family.as_deref().unwrap_or(serial)
    }
}

impl Principal {
    /// Revokes the certificate with this serial number, and its family. The first certificate
    /// stands for its family even after it has expired. Returns false if there is none.
    pub(crate) fn revoke_family(&mut self, serial: &[u8]) -> bool {
        let mut found = false;
        for (own, record) in &mut self.certificates {
            if own == serial || record.family.as_deref() == Some(serial) {
                (record.revoked, found) = (true, true);
            }
        }
        self.end_revoked_families();
        found
    }

    /// Removes the record that is needed least: of a superseded or revoked certificate, or else of
    /// the older one of a family. Keeps `newest`, and one record of each family, by which other
    /// Regions learn its fate. Returns false if there is none to remove.
    pub(crate) fn remove_spare_certificate(&mut self, newest: &[u8]) -> bool {
        let mut sizes = BTreeMap::<&[u8], usize>::new();
        for (serial, record) in &self.certificates {
            *sizes.entry(record.family_or(serial)).or_default() += 1;
        }
        let spare = (self.certificates.iter())
            .filter(|(serial, record)| *serial != newest && sizes[record.family_or(serial)] > 1)
            .min_by_key(|(_, record)| (!record.superseded, !record.revoked, record.not_after))
            .map(|(serial, _)| serial.clone());
        spare.is_some_and(|serial| self.certificates.remove(&serial).is_some())
    }

    /// Merges what another Region knows about whole families. The two Regions may have no record
    /// of a family in common, because the home Region removes spare ones.
    pub(crate) fn merge_families(&mut self, update: &Self, from_home: bool) {
        let families = |of: fn(&CertificateRecord) -> bool| -> BTreeSet<&[u8]> {
            let records = update.certificates.iter().filter(|(_, record)| of(record));
            records.map(|(serial, record)| record.family_or(serial)).collect()
        };
        let (revoked, all) = (families(|record| record.revoked), families(|_| true));
        for (serial, record) in &mut self.certificates {
            record.revoked |= revoked.contains(record.family_or(serial));
            let sent = update.certificates.get(serial);
            let is_superseded =
                sent.map_or(all.contains(record.family_or(serial)), |sent| sent.superseded);
            record.superseded |= from_home && is_superseded;
            if from_home && record.lifetime_seconds.is_none() {
                record.lifetime_seconds = sent.and_then(|sent| sent.lifetime_seconds);
            }
        }
    }

    /// Revokes all certificates of each family that has a revoked one.
    pub(crate) fn end_revoked_families(&mut self) {
        let revoked = self.certificates.iter().filter(|(_, record)| record.revoked);
        let ended: BTreeSet<Vec<u8>> =
            revoked.map(|(serial, record)| record.family_or(serial).to_vec()).collect();
        for (serial, record) in &mut self.certificates {
            record.revoked |= ended.contains(record.family_or(serial));
        }
    }
}
