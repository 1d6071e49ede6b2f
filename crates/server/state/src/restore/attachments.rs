//! The grants, aliases and last uses of merged keys. A deleted grant or alias leaves no trace, so one
//! counts as deleted if a sibling with its key lacks it, and is newer or may have had it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::{AccountId, AliasName, KeyId};

use super::keys::MergedKeys;
use super::revocations::EndedAccess;
use super::timeline::{KeyVersion, KeyVersions};
use crate::keys::grants::Grant;
use crate::keys::rows::{Alias, Key};
use crate::state::State;
use crate::tx::Tx;

/// The aliases that the restored Region gets.
#[derive(Default)]
pub(super) struct Aliases<'a>(BTreeMap<(AccountId, AliasName), Claim<'a>>);

/// An alias, and the version of its key that has it.
struct Claim<'a> {
    holder: KeyVersion<'a>,
    alias: Arc<Alias>,
    /// Whether a sibling of the same rank has given it to another key.
    is_contested: bool,
}

impl Claim<'_> {
    fn has_replaced(&self, other: &Self) -> bool {
        self.alias.updated > other.alias.updated
            && self.holder.state.may_have_had(other.holder.state, other.alias.updated)
    }

    /// Returns whether the lineage does not say which of two targets is right.
    fn ties_with(&self, other: &Self) -> bool {
        let [own, theirs] = [self, other].map(|it| it.holder.state.rank());
        self.alias.target != other.alias.target
            && own.is_some_and(|own| Some(own) == theirs)
            && !self.has_replaced(other)
            && !other.has_replaced(self)
    }

    /// If siblings have both changed an alias, the higher rank wins.
    fn wins_over(&self, other: &Self) -> bool {
        self.has_replaced(other) || !other.has_replaced(self) && self.holder.at > other.holder.at
    }
}

impl<'a> Aliases<'a> {
    /// Adds the aliases of a key.
    pub fn add(&mut self, versions: &KeyVersions<'a>, report: &mut MergedKeys) {
        let all = versions.heads.iter();
        for (holder, alias) in
            all.flat_map(|it| it.state.aliases_of(it.key).into_iter().map(move |one| (it, one)))
        {
            let slot = (alias.account, alias.name.clone());
            let is_deleted = versions.heads.iter().any(|head| {
                head.state.alias(slot.0, &slot.1).is_none()
                    && (head.at > holder.at || head.state.may_have_had(holder.state, alias.updated))
            });
            let claim = Claim { holder: *holder, alias, is_contested: false };
            match self.0.entry(slot) {
                entry if is_deleted => drop(report.changed_aliases.insert(entry.key().clone())),
                Entry::Vacant(entry) => drop(entry.insert(claim)),
                Entry::Occupied(mut entry) => {
                    if entry.get().alias.target != claim.alias.target {
                        report.changed_aliases.insert(entry.key().clone());
                    }
                    let known = entry.get_mut();
                    let is_same = known.alias.target == claim.alias.target;
                    let is_tied = claim.ties_with(known);
                    if claim.wins_over(known) {
                        *known = Claim { is_contested: is_same && known.is_contested, ..claim };
                    }
                    known.is_contested |= is_tied;
                }
            }
        }
    }
}

impl Tx<'_, State> {
    /// Gives a key the grants of its newest version, except those that a sibling has revoked.
    pub(super) fn merge_grants(&mut self, versions: &KeyVersions<'_>, ended: &mut EndedAccess) {
        let (key, heads) = (versions.newest.key.id, &versions.heads);
        let stands = |grant: &Grant| {
            let mut lacking = heads.iter().filter(|head| head.state.grant(key, grant.id).is_none());
            let newest = versions.newest;
            lacking
                .all(|it| it.at != newest.at && !it.state.may_have_had(newest.state, grant.created))
        };
        let mut report = |grant: &Grant| {
            let has_it = |it: &&KeyVersion<'_>| it.state.grant(key, grant.id).is_some();
            let is_revoked = heads.iter().filter(|head| !has_it(head)).any(|head| {
                let mut holders = versions.all.iter().filter(has_it);
                holders.any(|holder| head.state.may_have_had(holder.state, grant.created))
            });
            let list =
                if is_revoked { &mut ended.grants } else { &mut ended.merged.omitted_grants };
            list.insert((key, grant.id));
        };
        for grant in self.state.grants_of(key, None).cloned().collect::<Vec<_>>() {
            if !stands(&grant) {
                report(&grant);
                self.keys().remove_grant(&grant);
            }
        }
        for grant in heads.iter().rev().flat_map(|head| head.state.grants_of(key, None)) {
            if self.state.grant(key, grant.id).is_some() {
                continue;
            }
            if stands(grant) && self.fits_version(grant) {
                self.keys().put_grant(Arc::clone(grant));
            } else {
                report(grant);
            }
        }
    }

    /// Keeps the last use of a key, so that a key in use does not look unused.
    pub(super) fn merge_last_use(&mut self, versions: &KeyVersions<'_>) {
        let key = versions.newest.key.id;
        let uses = versions.all.iter().filter_map(|version| version.state.key_use(&key));
        if let Some(last) = uses.max_by_key(|used| used.at)
            && self.state.key_use(&key) != Some(last)
            && self.fits_version(last)
        {
            self.keys().put_key_use((key, *last));
        }
    }

    pub(super) fn merge_aliases(
        &mut self,
        Aliases(mut wanted): Aliases<'_>,
        report: &mut MergedKeys,
    ) {
        let contested = wanted.extract_if(.., |_, claim| claim.is_contested);
        report.contested_aliases.extend(contested.map(|(slot, _)| slot));
        let mut recounted: BTreeSet<KeyId> = BTreeSet::new();
        for (slot, known) in &self.state.aliases().clone() {
            if wanted.get(slot).is_none_or(|it| it.alias.target != known.target) {
                report.changed_aliases.insert(slot.clone());
                recounted.insert(known.target);
                self.keys().remove_alias(known);
            }
        }
        for Claim { alias, .. } in wanted.into_values() {
            if self.state.alias(alias.account, &alias.name) != Some(&alias) {
                recounted.insert(alias.target);
                self.keys().put_alias(Arc::unwrap_or_clone(alias));
            }
        }
        for id in recounted {
            let aliases = u32::try_from(self.state.alias_names(id).count()).unwrap_or(u32::MAX);
            if let Some(key) = self.state.key(&id) {
                let key = Key { aliases, ..Key::clone(key) };
                self.keys().put_key(key);
            }
        }
    }
}
