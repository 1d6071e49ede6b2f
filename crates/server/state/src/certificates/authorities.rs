//! Outside authorities: certificate authorities that are trusted besides those of the Regions.
//!
//! An authority belongs to the Region whose operator added it, and certifies that Region's
//! principals only. Regions replicate their authorities to each other as they replicate principals.
//! Only the home Region adds an authority or trusts it again. Every linked Region may remove an
//! authority, so that this works while the home Region is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::limits::AUTHORITIES_MAX;
use keyward_model::{ErrorCode, KmsError, RegionVersion};

use super::rows::{AuthorityHolders, OutsideAuthority};
use crate::certificates::CertificatesPart;
use crate::identities::holders::Holders;
use crate::ids::{Fingerprint, HomeId};
use crate::links::feed::FeedRef;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

impl CertificatesPart {
    pub(super) fn index_authority(&mut self, row: Arc<OutsideAuthority>) {
        let slot = (row.fingerprint, row.home_id);
        if let Some(old) = self.authorities.get(&slot) {
            self.earlier.remove_from_feed(old.feed_index);
        }
        self.earlier.add_to_feed(row.feed_index, FeedRef::Authority(slot.0, slot.1));
        Arc::make_mut(&mut self.authorities).insert(slot, row);
    }
}

impl Tx<'_, CertificatesPart> {
    /// Stores the authority as the latest change in this Region's feed.
    pub(crate) fn publish_authority(&mut self, mut row: OutsideAuthority) {
        let known = self.state.authority(&row.fingerprint, &self.state.region_id());
        let was_trusted = known.is_some_and(|it| it.home_id == row.home_id && it.is_trusted());
        if was_trusted && !row.is_trusted() && self.state.version() >= RegionVersion::GUARDS {
            // Any of them may have been given with a certificate of this authority.
            self.identities().revoke_approvals(|_| true);
            self.cluster().remove_invitations(|_| true);
        }
        row.feed_index = self.state.feed_head() + 1;
        row.changed_at = self.now;
        self.put_authority(row);
    }

    pub(crate) fn add_authority(
        &mut self,
        fingerprint: Fingerprint,
        certificate: &[u8],
        added_by: &Holders,
    ) -> Outcome {
        let Some(facts) = self.state.region.clone() else { return DONE };
        let known = self.state.authority(&fingerprint, &facts.region_id).cloned();
        if known.as_ref().is_some_and(|known| known.is_trusted()) {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                "this Region already trusts that authority",
            ));
        }
        let own = |row: &&std::sync::Arc<OutsideAuthority>| {
            row.home_id == facts.region_id && row.is_trusted()
        };
        if self.state.authorities().filter(own).count() >= AUTHORITIES_MAX {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!(
                    "the Region trusts {AUTHORITIES_MAX} outside authorities, the most allowed"
                ),
            ));
        }
        let mut row = known.map_or_else(
            || OutsideAuthority {
                fingerprint,
                certificate: certificate.to_vec(),
                home: facts.region.clone(),
                home_id: facts.region_id,
                removal_counts: BTreeMap::new(),
                created: self.now,
                feed_index: 0,
                changed_at: self.now,
                holders: AuthorityHolders::default(),
                is_limited: false,
            },
            |known| OutsideAuthority::clone(&known),
        );
        row.removal_counts.values_mut().for_each(|count| count.lifted = count.total);
        row.is_limited = self.state.version() >= RegionVersion::OUTSIDE_PRINCIPALS;
        // Whoever added it before still has what they had, and nobody is separate from them.
        let added_by = row.holders.added_by.with(added_by.iter());
        row.holders = AuthorityHolders { added_by, ..AuthorityHolders::default() };
        self.publish_authority(row);
        DONE
    }

    /// Stops trusting an authority, whichever Region added it.
    pub(crate) fn remove_authority(&mut self, fingerprint: Fingerprint) -> Outcome {
        let known: Vec<_> = self.state.authorities_of(&fingerprint).cloned().collect();
        if known.is_empty() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                "no outside authority has that fingerprint: `keyward authority list` lists them",
            ));
        }
        for row in known {
            let mut row = OutsideAuthority::clone(&row);
            // Count the removal even if the authority is removed already. Its home Region may have
            // trusted it again since, and this Region may not have received that yet.
            self.identities().count_disabling(&mut row.removal_counts);
            self.publish_authority(row);
        }
        DONE
    }

    // --- Merging the feeds of other Regions.

    /// Merges an authority that the Region `from_id` replicates. [`Tx::merge_principal`] says what
    /// each Region may change.
    pub(crate) fn merge_authority(&mut self, from_id: &HomeId, update: &OutsideAuthority) {
        let known = self.state.authority(&update.fingerprint, &update.home_id);
        let known = known.map(|row| OutsideAuthority::clone(row));
        let from_home = update.home_id == *from_id;
        let Some(mut row) = known.clone().or_else(|| from_home.then(|| update.clone())) else {
            return;
        };
        if known.is_none() {
            // The received counts are merged below, like those for a known row.
            row.removal_counts.clear();
            row.holders = AuthorityHolders::default();
        }
        self.identities().merge_disable_counts(
            &mut row.removal_counts,
            &update.removal_counts,
            from_home,
        );
        if from_home {
            row.created = update.created;
            row.is_limited |= update.is_limited;
        }
        if known.as_ref() != Some(&row) {
            self.publish_authority(row);
        }
    }
}
