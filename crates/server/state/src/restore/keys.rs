//! Merges the keys of the sources into the backup.
//!
//! Material is taken from any source, because it harms nobody. The newest version of a key decides
//! the rest, but no sibling's restriction is undone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::{KeyId, KeyMaterialId, KeyState, KmsError, RegionVersion, Timestamp};
use keyward_sealed::{SealedDomainKey, SealedToken};

use super::RestorePlan;
use super::attachments::Aliases;
use super::materials::join_materials;
use super::revocations::EndedAccess;
use super::sources::last_deletion;
use super::timeline::{KeyVersion, KeyVersions, Timeline};
use crate::cluster::rows::DomainKey;
use crate::codec;
use crate::keys::grants::GrantId;
use crate::keys::import::MaterialDeletion;
use crate::keys::multi_region::MultiRegionKey;
use crate::keys::rows::Key;
use crate::state::State;
use crate::tx::Tx;

/// Why a key or a material of a source is not restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossCause {
    /// Its sealed token is missing, or does not open.
    Unopened,
    /// It needs a later Region version than the backup has.
    LaterVersion,
    /// The key's custom key store cannot be added to the stores of the backup.
    KeyStore,
}

/// The outcome of merging the keys of the restore's sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergedKeys {
    /// Keys that the backup lacks, and that are restored.
    pub keys: BTreeSet<KeyId>,
    /// Materials that the backup lacks, and that are restored. Includes those of `keys`.
    pub materials: BTreeSet<(KeyId, KeyMaterialId)>,
    /// Keys that are not restored.
    pub lost_keys: BTreeMap<KeyId, LossCause>,
    /// Materials that are not restored, although their keys are.
    pub lost_materials: BTreeMap<(KeyId, KeyMaterialId), LossCause>,
    /// Objects that the backup lacks, and that are restored, by their keys and ids.
    pub objects: BTreeSet<(KeyId, Arc<str>)>,
    /// Objects that stay although another history has destroyed them.
    pub spared_objects: BTreeSet<(KeyId, Arc<str>)>,
    /// Objects that are not restored.
    pub lost_objects: BTreeMap<(KeyId, Arc<str>), LossCause>,
    /// Keys that are disabled although their newest version is not: siblings disagree about them,
    /// or a part of that version is lost.
    pub closed_keys: BTreeSet<KeyId>,
    /// Keys whose deletion was scheduled after the backup.
    pub scheduled_keys: BTreeSet<KeyId>,
    /// Grants that are not restored, although no history has revoked them.
    pub omitted_grants: BTreeSet<(KeyId, GrantId)>,
    /// Aliases that are not as in the backup or in a sibling, with their accounts.
    pub changed_aliases: BTreeSet<(keyward_model::AccountId, keyward_model::AliasName)>,
    /// The changed aliases that are left out, because siblings of the same rank have given them to
    /// different keys.
    pub contested_aliases: BTreeSet<(keyward_model::AccountId, keyward_model::AliasName)>,
}

fn is_scheduled(key: &Key) -> bool {
    matches!(key.state, KeyState::PendingDeletion | KeyState::PendingReplicaDeletion)
}

fn is_off(key: &Key) -> bool {
    key.state == KeyState::Disabled || is_scheduled(key)
}

impl Tx<'_, State> {
    pub(super) fn merge_keys(
        &mut self,
        timeline: &Timeline<'_>,
        plan: &RestorePlan,
        ended: &mut EndedAccess,
    ) -> Result<(), KmsError> {
        let keys = timeline.states.iter().flat_map(|state| state.keys());
        let ids: BTreeSet<KeyId> = keys.map(|key| key.id).collect();
        let mut aliases = Aliases::default();
        for id in ids {
            let Some(versions) = self.versions_of(timeline, id) else { continue };
            self.merge_versions(timeline, &versions, plan, ended)?;
            if self.state.key(&id).is_some() {
                self.merge_grants(&versions, ended);
                self.merge_last_use(&versions);
                aliases.add(&versions, &mut ended.merged);
            }
        }
        self.merge_aliases(aliases, &mut ended.merged);
        Ok(())
    }

    /// Returns whether the binaries of the Region's version can read a row.
    pub(super) fn fits_version(&self, row: &impl serde::Serialize) -> bool {
        codec::encode(row).first().is_some_and(|schema| *schema <= self.state.version().number())
    }

    /// Returns the versions of a key, unless it was deleted.
    fn versions_of<'a>(&self, timeline: &Timeline<'a>, id: KeyId) -> Option<KeyVersions<'a>> {
        let deleted = timeline.states.iter().map(|state| state.deleted_generation_of(&id)).max();
        let deleted = deleted.unwrap_or(0);
        // Only a replica can be created again after its deletion.
        if self.state.tombstone(&id).is_some() && deleted == 0 {
            return None;
        }
        let own = timeline.backup.key(&id);
        let versions = timeline.states.iter().enumerate().filter_map(|(at, &state)| {
            let key: &Key = state.key(&id)?;
            let is_live = state.generation_of(&id).map_or(!id.is_multi_region(), |it| it > deleted);
            let is_same =
                own.is_none_or(|own| (own.account, own.key_type) == (key.account, key.key_type));
            (is_live && is_same || std::ptr::eq(state, timeline.backup)).then_some(KeyVersion {
                at,
                state,
                key,
            })
        });
        KeyVersions::new(versions.collect())
    }

    fn merge_versions(
        &mut self,
        timeline: &Timeline<'_>,
        versions: &KeyVersions<'_>,
        plan: &RestorePlan,
        ended: &mut EndedAccess,
    ) -> Result<(), KmsError> {
        let id = versions.newest.key.id;
        let own = timeline.backup.key(&id).map(|own| &**own);
        let own_has = |it: &KeyMaterialId| {
            own.is_some_and(|own| own.material(it).is_some() && own.has_token(it))
        };
        let has_token = |it: &KeyMaterialId| own_has(it) || plan.tokens.contains_key(&(id, *it));
        let leading = leading_version(versions, &has_token);
        let mut key = leading.key.clone();
        let gaps = join_materials(&mut key, own, (timeline, versions, leading), &has_token);
        let (policy, policies_differ) = versions.settle(|key| &key.policy);
        let (tags, tags_differ) = versions.settle(|key| &key.tags);
        (key.policy, key.tags) = (policy.clone(), tags.clone());
        key.description.clone_from(versions.settle(|key| &key.description).0);
        (key.aliases, key.deletion_date) = (own.map_or(0, |own| own.aliases), None);
        key.deletion_days = 0;
        let is_in_doubt = policies_differ || tags_differ || gaps.is_current_lost;
        let stays_closed = is_in_doubt || versions.heads.iter().any(|head| is_off(head.key));
        key.state = match (stays_closed, leading.key.state) {
            (true, _) => KeyState::Disabled,
            (false, KeyState::Updating) => KeyState::Updating,
            (false, _) => KeyState::Enabled,
        };
        self.state.update_import_state(&mut key);
        let row = self.joined_row(timeline, leading, &key);
        let added = key.materials.iter().map(|material| material.id);
        let added: Vec<_> = added.filter(|it| key.has_token(it) && !own_has(it)).collect();
        let report = &mut ended.merged;

        let obstacle = if key.materials.is_empty() && !gaps.lost.is_empty() {
            Some(LossCause::Unopened)
        } else if own != Some(&key) && !self.fits_version(&(&key, &row)) {
            Some(LossCause::LaterVersion)
        } else {
            let stored = key.store.as_ref().filter(|_| own.is_none());
            let is_missing =
                stored.is_some_and(|it| !self.merge_key_store(it.store, timeline, plan));
            is_missing.then_some(LossCause::KeyStore)
        };
        if let Some(cause) = obstacle {
            let Some(own) = own else {
                report.lost_keys.insert(id, cause);
                return Ok(());
            };
            report
                .lost_materials
                .extend(added.iter().chain(&gaps.lost).map(|it| ((id, *it), cause)));
            if matches!(own.state, KeyState::Enabled | KeyState::Updating) {
                report.closed_keys.insert(id);
                self.keys().put_key(Key { state: KeyState::Disabled, ..own.clone() });
            }
            return Ok(());
        }

        report.lost_materials.extend(gaps.lost.iter().map(|it| ((id, *it), LossCause::Unopened)));
        report.materials.extend(added.iter().map(|material| (id, *material)));
        if stays_closed && !is_off(versions.newest.key) {
            report.closed_keys.insert(id);
        }
        let was_scheduled = own.is_some_and(is_scheduled);
        if !was_scheduled && versions.heads.iter().any(|head| is_scheduled(head.key)) {
            report.scheduled_keys.insert(id);
        }
        if stays_closed && was_scheduled || report.scheduled_keys.contains(&id) {
            ended.spared_keys.insert(id);
        }
        match own {
            None => drop(report.keys.insert(id)),
            Some(own) => {
                let has_switched =
                    key.state != KeyState::PendingImport && is_off(own) != stays_closed;
                if has_switched || (&own.policy, &own.tags) != (&key.policy, &key.tags) {
                    ended.changed_keys.insert(id);
                }
            }
        }
        for material in added {
            if let Some(token) = plan.tokens.get(&(id, material)) {
                self.merge_domain_key(token, timeline, plan);
                self.keys().store_token(&material, token)?;
            }
        }
        self.keep_material_deletions(timeline, &key);
        if own != Some(&key) {
            self.keys().put_key(key);
        }
        let Some(mut row) = row else { return Ok(()) };
        let known = self.state.multi_region(&id).cloned();
        if let Some(known) = &known {
            (row.feed_index, row.changed_at) = (known.feed_index, known.changed_at);
        }
        if known.as_deref() != Some(&row) {
            // The source's place in the feed may belong to another row here.
            self.keys().publish_multi_region(row);
        }
        self.keys().update_key_state(id)
    }

    /// Returns the replication row of a multi-Region key: the leading version's, with all deletions.
    fn joined_row(
        &self,
        timeline: &Timeline<'_>,
        leading: KeyVersion<'_>,
        key: &Key,
    ) -> Option<MultiRegionKey> {
        let mut row = MultiRegionKey::clone(leading.state.multi_region(&key.id)?);
        let mut last_generation = 0;
        for other in timeline.states.iter().filter_map(|state| state.multi_region(&key.id)) {
            for (region, deletion) in &other.deletions {
                row.deletions.entry(region.clone()).or_default().merge(deletion);
                let proof = other.replica_proofs.get(region);
                row.merge_replicated(region, deletion.replicated, proof, self.state.version());
            }
            let last = other.replication.as_ref().map_or(0, |other| other.last_generation);
            last_generation = last_generation.max(last);
        }
        let replication = row.replication.as_mut()?;
        replication.last_generation = replication.last_generation.max(last_generation);
        replication.window_days = None;
        let is_primary =
            self.state.own_region().is_ok_and(|own| own == replication.version.epoch.region);
        let is_same =
            (&key.materials, key.current) == (&leading.key.materials, leading.key.current);
        replication.version.sequence += u64::from(is_primary && !is_same);
        Some(row)
    }

    /// Adds the domain key that seals a token of a source. It gets only the copies that the restore
    /// has made itself, because nothing has checked those of the source.
    fn merge_domain_key(
        &mut self,
        token: &SealedToken,
        timeline: &Timeline<'_>,
        plan: &RestorePlan,
    ) {
        let (Some(id), Some(facts)) = (token.domain_key_id(), &self.state.region) else { return };
        let Some(active) = self.state.domain_keys.get(&facts.active_domain_key) else { return };
        // A key that is newer than the active one counts as unused (`DomainKey::is_pending`).
        let before_active = Timestamp(active.created.0 - 1);
        let key = match self.state.domain_keys.get(&id) {
            Some(known) if !known.is_pending(active) => return,
            Some(known) => DomainKey { created: before_active, ..DomainKey::clone(known) },
            None => {
                let rows = timeline.states.iter().filter_map(|state| state.domain_keys.get(&id));
                let created = rows.map(|row| row.created).fold(before_active, Timestamp::min);
                let copies = plan.copies.iter().filter(|(of, _)| *of == id);
                let copies = copies.map(|(_, copy)| copy.clone()).collect();
                DomainKey { sealed: SealedDomainKey { id, copies }, created }
            }
        };
        self.cluster().put_domain_key(key);
    }

    /// Records the deletions of imported material that the backup never had, so that no later merge
    /// brings it back.
    fn keep_material_deletions(&mut self, timeline: &Timeline<'_>, key: &Key) {
        for material in key.imports.keys().copied().filter(|material| !key.has_token(material)) {
            let last = last_deletion(timeline.states.iter().copied(), &material);
            if let Some(deleted) = last.filter(|_| last > last_deletion([&*self.state], &material))
            {
                let number = self.state.deletion_count() + 1;
                let account =
                    (self.state.version() >= RegionVersion::GUARDS).then_some(key.account);
                let row = MaterialDeletion { material, deleted, number, account };
                self.keys().put_material_deletion(row);
            }
        }
    }

    /// Adds the custom key store of a merged key, disconnected. Returns whether the state has it.
    fn merge_key_store(
        &mut self,
        id: keyward_model::CustomKeyStoreId,
        timeline: &Timeline<'_>,
        plan: &RestorePlan,
    ) -> bool {
        if self.state.key_store(&id).is_none()
            && let Some(store) = plan.key_stores.get(&id)
        {
            let mut newest_first = timeline.states.iter().rev();
            let hsm = store.cluster().and_then(|id| newest_first.find_map(|state| state.hsm(id)));
            if self.add_merged_store(store, hsm.map(Arc::clone)) {
                self.merge_domain_key(&store.credential, timeline, plan);
            }
        }
        self.state.key_store(&id).is_some()
    }
}

/// Returns the version whose current material and rotation setting win between siblings.
fn leading_version<'a>(
    versions: &KeyVersions<'a>,
    has_token: &dyn Fn(&KeyMaterialId) -> bool,
) -> KeyVersion<'a> {
    // Other Regions send lost material again, with its place in the key, only to a lower version.
    let ranked = versions.all.iter().filter_map(|one| {
        let replication = one.state.multi_region(&one.key.id)?.replication.as_ref()?;
        let is_whole = one.key.key_type.origin.is_imported()
            || one.key.materials.iter().all(|material| has_token(&material.id));
        Some(((is_whole, &replication.version), *one))
    });
    ranked.max_by_key(|(rank, _)| *rank).map_or(versions.newest, |(_, version)| version)
}
