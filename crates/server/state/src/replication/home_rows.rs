//! Compares the rows of another Region with what that Region has after a return to older state.
//!
//! Merging a feed only adds, so it keeps the rows and changes that the home Region has lost. They
//! would count here, while nobody could see or end them there.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::lineage::HistoryId;
use keyward_model::{EntityKind, PrincipalArn, RegionVersion};
use serde::{Deserialize, Serialize};

use crate::certificates::rows::OutsideAuthority;
use crate::identities::access_key::AccessKeyView;
use crate::identities::built_in::policies_of_kinds;
use crate::identities::entity::Entity;
use crate::identities::rows::{DisableCount, ForeignPrincipal, Principal};
use crate::ids::{Fingerprint, HomeId};
use crate::links::rows::PeerRegion;
use crate::replication::ReplicationPart;

type DisableCounts = BTreeMap<HistoryId, DisableCount>;

/// A row as its home Region has it now. `None` if that Region lacks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HomeRow {
    /// An IAM entity, by its ARN.
    Entity(String, Option<Box<Entity>>),
    /// A principal.
    Principal(PrincipalArn, Option<Box<Principal>>),
    /// The disable counts of an access key, by its id.
    AccessKey(String, Option<DisableCounts>),
    /// The removal counts of an outside authority.
    Authority(Fingerprint, Option<DisableCounts>),
}

/// Takes back each lift that the home Region has lost. Returns whether this changes the counts.
pub(super) fn undo_lost_lifts(counts: &mut DisableCounts, at_home: &DisableCounts) -> bool {
    let mut is_changed = false;
    for (history, count) in counts {
        let at_home = at_home.get(history).copied().unwrap_or_default();
        if count.lifted > at_home.lifted {
            // If the disabling is lost too, both are forgotten. A third Region may still send it.
            if count.total <= count.lifted {
                count.total = at_home.total;
            }
            count.lifted = at_home.lifted;
            is_changed = true;
        }
    }
    is_changed
}

impl Principal {
    /// Takes back what only lost changes have granted. Returns whether this changes the principal.
    pub(crate) fn undo_lost_grants(&mut self, at_home: &Self) -> bool {
        let before = self.certificates.len();
        // Revoking a lost renewal would also end the certificates that the home Region knows.
        self.certificates.retain(|serial, record| {
            record.revoked || record.superseded || at_home.certificates.contains_key(serial)
        });
        undo_lost_lifts(&mut self.disable_counts, &at_home.disable_counts)
            || self.certificates.len() < before
    }
}

/// One pass over another Region's whole feed. It names the rows here that the pass has not met yet.
#[derive(Debug)]
pub struct Comparison {
    home: HomeId,
    entities: BTreeSet<(u8, String)>,
    /// Deleted entities, and whether the home Region derives each from the kinds of its principal
    /// again. Otherwise it has only removed the tombstone.
    tombstones: BTreeMap<String, bool>,
    principals: BTreeSet<PrincipalArn>,
    access_keys: BTreeSet<String>,
    authorities: BTreeSet<Fingerprint>,
}

/// Sorts an entity before those that it refers to, which must still exist when it is judged.
fn slot(entity: &Entity) -> (u8, String) {
    let rank = match entity.kind {
        EntityKind::Group => 1,
        EntityKind::Policy => 2,
        _ => 0,
    };
    (rank, entity.arn.clone())
}

impl Comparison {
    /// Begins a pass over the feed of the Region `home`.
    #[must_use]
    pub fn new(state: &ReplicationPart, home: HomeId) -> Self {
        let entities = || state.entities().get(&home).into_iter().flat_map(|all| all.rows.values());
        let access_keys = state.access_keys().values().filter(|key| {
            key.active && key.replication.as_ref().is_some_and(|of| of.home_id == home)
        });
        let principals = state.foreign().keys().filter(|(_, of)| *of == home);
        let authorities = state.authorities().filter(|one| one.home_id == home && one.is_trusted());
        Self {
            home,
            tombstones: entities()
                .filter(|one| one.deleted)
                .map(|one| (one.arn.clone(), false))
                .collect(),
            entities: entities()
                .filter(|one| one.feed_index > 0 && !one.deleted)
                .map(|one| slot(one))
                .collect(),
            principals: principals.map(|(arn, _)| arn.clone()).collect(),
            access_keys: access_keys.map(|key| key.id.clone()).collect(),
            authorities: authorities.map(|one| one.fingerprint).collect(),
        }
    }

    /// Returns the rows of a page for which `state` has lost changes. The page must have been read
    /// after everything that `state` has merged from that Region.
    pub fn compare(
        &mut self,
        state: &ReplicationPart,
        entities: &[Entity],
        principals: &[ForeignPrincipal],
        access_keys: &[AccessKeyView],
        authorities: &[OutsideAuthority],
    ) -> Vec<HomeRow> {
        let (home, mut rows) = (self.home, Vec::new());
        for entity in entities.iter().filter(|one| one.home == home) {
            self.entities.remove(&slot(entity));
            self.tombstones.remove(&entity.arn);
            let known = state.entity_row(&home, &entity.arn);
            if known.is_some_and(|known| entity.has_lost(known, true)) {
                rows.push(HomeRow::Entity(entity.arn.clone(), Some(Box::new(entity.clone()))));
            }
        }
        for row in principals.iter().filter(|row| row.home_id == home) {
            let at_home = &row.principal;
            self.principals.remove(&at_home.arn);
            if let Some(is_derived) = self.tombstones.get_mut(at_home.arn.as_str()) {
                *is_derived = !policies_of_kinds(at_home.kinds).is_empty();
            }
            let known = state.foreign_principal(&at_home.arn, &home);
            if known.is_some_and(|known| known.principal.clone().undo_lost_grants(at_home)) {
                rows.push(HomeRow::Principal(at_home.arn.clone(), Some(Box::new(at_home.clone()))));
            }
        }
        for view in access_keys.iter().filter(|view| view.replication.home_id == home) {
            self.access_keys.remove(&view.id);
            let at_home = &view.replication.disable_counts;
            let known = state.access_keys().get(&view.id).and_then(|key| key.replication.as_ref());
            if known.is_some_and(|it| undo_lost_lifts(&mut it.disable_counts.clone(), at_home)) {
                rows.push(HomeRow::AccessKey(view.id.clone(), Some(at_home.clone())));
            }
        }
        for authority in authorities.iter().filter(|one| one.home_id == home) {
            self.authorities.remove(&authority.fingerprint);
            let at_home = &authority.removal_counts;
            let known = state.authority(&authority.fingerprint, &home);
            if known.is_some_and(|it| undo_lost_lifts(&mut it.removal_counts.clone(), at_home)) {
                rows.push(HomeRow::Authority(authority.fingerprint, Some(at_home.clone())));
            }
        }
        rows
    }

    /// Ends a pass that has reached the end of the feed, and returns the rows that it has not met.
    #[must_use]
    pub fn finish(self) -> Vec<HomeRow> {
        let principals = self.principals.into_iter().map(|arn| HomeRow::Principal(arn, None));
        let returned = self.tombstones.into_iter().filter(|(_, is_derived)| *is_derived);
        principals
            .chain(returned.map(|(arn, _)| HomeRow::Entity(arn, None)))
            .chain(self.access_keys.into_iter().map(|id| HomeRow::AccessKey(id, None)))
            .chain(self.authorities.into_iter().map(|id| HomeRow::Authority(id, None)))
            .chain(self.entities.into_iter().map(|(_, arn)| HomeRow::Entity(arn, None)))
            .collect()
    }
}

impl ReplicationPart {
    /// Returns whether a linked Region has begun a history with which its rows here were not
    /// compared yet.
    #[must_use]
    pub fn must_compare_with(&self, peer: &PeerRegion) -> bool {
        self.is_new_history(peer, peer.cursor.history)
    }

    /// Returns whether `history` is a history of `peer` with which this Region has not compared its
    /// rows yet.
    pub(super) fn is_new_history(&self, peer: &PeerRegion, history: HistoryId) -> bool {
        self.version() >= RegionVersion::HISTORIES
            && history != HistoryId::default()
            && history != *self.conflicts().compared.get(&peer.region_id).unwrap_or(&peer.region_id)
    }
}
