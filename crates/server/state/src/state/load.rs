//! Loads the state from a store, and maintains the indexes that are derived from its rows.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::{KeyId, KeyState, Timestamp};
use keyward_quota::{BucketId, Quota, WindowUse};

use super::feed::FeedRef;
use super::{
    META_APPROVAL_RULE, META_BUDGETS, META_COUNTERS, META_DELETION_SECRET, META_FORMER_AUTHORITIES,
    META_HISTORY, META_KEY_USES_SINCE, META_LOST, META_NODE_CERTIFICATES, META_OFFSET, META_QUOTAS,
    META_REGION, META_REGION_KEY, META_TIME, State,
};
use crate::access::{Approval, Grant, default_key_policy};
use crate::codec;
use crate::command::{CommandId, Outcome};
use crate::import::MaterialDeletion;
use crate::journal::WaitingMaterial;
use crate::multi_region::{MultiRegionKey, PeerRegion, Reconciliation};
use crate::rows::{
    AccessKey, Alias, DomainKey, ForeignPrincipal, Invitation, Key, KeyUse, OutsideAuthority,
    Principal, Root, Tombstone,
};
use crate::store::{Store, Table};
use crate::usage::RecentUsage;

impl State {
    /// Loads the state from a store. The caller sets `applied`, which is stored with the log id
    /// that Raft needs.
    pub fn load(store: &dyn Store) -> io::Result<Self> {
        let mut state = Self::default();
        fn row<T: serde::de::DeserializeOwned>(table: Table, bytes: &[u8]) -> io::Result<T> {
            codec::decode(bytes)
                .map_err(|e| io::Error::other(format!("table {}: {e}", table.name())))
        }
        // This row comes first, because it has the schema of the Region's version.
        if let Some(bytes) = store.get(Table::Meta, META_REGION)? {
            state.region = Some(Arc::new(row(Table::Meta, &bytes)?));
        }
        state.usage = RecentUsage::load(store)?;
        if let Some(bytes) = store.get(Table::Meta, META_TIME)? {
            state.time = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_CLOCK)? {
            state.clock = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, META_OFFSET)? {
            state.clock_offset_ms = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, META_COUNTERS)? {
            state.counters = Arc::new(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, META_LOST)? {
            state.lost = Arc::new(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, META_HISTORY)? {
            state.history = Some(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_HISTORY_START)? {
            state.history_start = Some(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_FEED_RUNS)? {
            state.feed_runs = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_CONFLICTS)? {
            state.conflicts = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_SECRET_REPLACEMENT)? {
            state.secret_replacement = Some(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, META_QUOTAS)? {
            state.quotas_revision = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, META_NODE_CERTIFICATES)? {
            state.node_certificates = Arc::new(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, META_FORMER_AUTHORITIES)? {
            state.former_authorities = Arc::new(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_RECOVERY_KEY)? {
            state.recovery_key = Some(Arc::new(row(Table::Meta, &bytes)?));
        }
        if let Some(bytes) = store.get(Table::Meta, META_REGION_KEY)? {
            state.region_key = Some(Arc::new(row(Table::Meta, &bytes)?));
        }
        if let Some(bytes) = store.get(Table::Meta, META_DELETION_SECRET)? {
            state.deletion_secret = Some(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, META_BUDGETS)? {
            state.budgets = Arc::new(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_LAST_BACKUP)? {
            state.last_backup = Some(row(Table::Meta, &bytes)?);
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_JOURNAL)? {
            state.journal = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_FAULT_RULES)? {
            state.fault_rules = row(Table::Meta, &bytes)?;
        }
        if let Some(bytes) = store.get(Table::Meta, super::META_RETENTIONS)? {
            state.retentions = row(Table::Meta, &bytes)?;
        }
        store.scan(Table::Authors, &mut |_, bytes| {
            let change: crate::AuthoredChange = row(Table::Authors, bytes)?;
            state.authored.insert_mut(change.number, change);
            Ok(())
        })?;
        store.scan(Table::WaitingMaterials, &mut |_, bytes| {
            let waiting: WaitingMaterial = row(Table::WaitingMaterials, bytes)?;
            state.waiting.insert_mut((waiting.key, waiting.material), waiting);
            Ok(())
        })?;
        let mut peers = BTreeMap::new();
        store.scan(Table::PeerRegions, &mut |_, bytes| {
            let peer: PeerRegion = row(Table::PeerRegions, bytes)?;
            peers.insert(peer.region.clone(), Arc::new(peer));
            Ok(())
        })?;
        state.peer_regions = Arc::new(peers);
        store.scan(Table::Reconciliations, &mut |_, bytes| {
            let entry: Reconciliation = row(Table::Reconciliations, bytes)?;
            state.index_reconciliation(Arc::new(entry));
            Ok(())
        })?;
        store.scan(Table::MultiRegionKeys, &mut |_, bytes| {
            state.index_multi_region(Arc::new(row(Table::MultiRegionKeys, bytes)?));
            Ok(())
        })?;
        store.scan(Table::Quotas, &mut |_, bytes| {
            let quota: Quota = row(Table::Quotas, bytes)?;
            state.quotas.insert_mut(quota.name.clone(), Arc::new(quota));
            Ok(())
        })?;
        store.scan(Table::QuotaUse, &mut |_, bytes| {
            let (bucket, used): (BucketId, WindowUse) = row(Table::QuotaUse, bytes)?;
            state.quota_use.insert_mut(bucket, used);
            Ok(())
        })?;
        if let Some(bytes) = store.get(Table::Meta, META_KEY_USES_SINCE)? {
            state.key_uses_since = Some(row(Table::Meta, &bytes)?);
        }
        store.scan(Table::KeyUses, &mut |_, bytes| {
            let (key, used): (KeyId, KeyUse) = row(Table::KeyUses, bytes)?;
            state.key_uses.insert_mut(key, used);
            Ok(())
        })?;
        store.scan(Table::Tombstones, &mut |_, bytes| {
            state.index_tombstone(Arc::new(row(Table::Tombstones, bytes)?));
            Ok(())
        })?;
        store.scan(Table::MaterialDeletions, &mut |_, bytes| {
            state.index_material_deletion(row(Table::MaterialDeletions, bytes)?);
            Ok(())
        })?;
        store.scan(Table::Keys, &mut |_, bytes| {
            state.index_key(Arc::new(row(Table::Keys, bytes)?));
            Ok(())
        })?;
        store.scan(Table::Aliases, &mut |_, bytes| {
            state.index_alias(Arc::new(row(Table::Aliases, bytes)?));
            Ok(())
        })?;
        store.scan(Table::Grants, &mut |_, bytes| {
            state.index_grant(row(Table::Grants, bytes)?);
            Ok(())
        })?;
        store.scan(Table::Entities, &mut |_, bytes| {
            state.index_entity(row(Table::Entities, bytes)?);
            Ok(())
        })?;
        store.scan(Table::IssuerKeys, &mut |_, bytes| {
            state.index_issuer_keys(row(Table::IssuerKeys, bytes)?);
            Ok(())
        })?;
        store.scan(Table::KeyStores, &mut |_, bytes| {
            state.index_store_row(row(Table::KeyStores, bytes)?);
            Ok(())
        })?;
        if let Some(bytes) = store.get(Table::Meta, META_APPROVAL_RULE)? {
            state.approval_rule = row(Table::Meta, &bytes)?;
        }
        store.scan(Table::Approvals, &mut |_, bytes| {
            let approval: Arc<Approval> = row(Table::Approvals, bytes)?;
            state.footprint.put(None, &*approval);
            Arc::make_mut(&mut state.approvals).insert(approval.id.clone(), approval);
            Ok(())
        })?;
        store.scan(Table::BreakGlass, &mut |_, bytes| {
            let (account, seal) = row(Table::BreakGlass, bytes)?;
            Arc::make_mut(&mut state.break_glass).insert(account, seal);
            Ok(())
        })?;
        store.scan(Table::AuditChains, &mut |_, bytes| {
            let (node, chain) = row(Table::AuditChains, bytes)?;
            Arc::make_mut(&mut state.audit_chains).insert(node, chain);
            Ok(())
        })?;
        store.scan(Table::Principals, &mut |_, bytes| {
            state.index_principal(Arc::new(row(Table::Principals, bytes)?));
            Ok(())
        })?;
        store.scan(Table::CertificateFamilies, &mut |_, bytes| {
            state.index_certificate_family(row(Table::CertificateFamilies, bytes)?);
            Ok(())
        })?;
        store.scan(Table::AccessKeys, &mut |_, bytes| {
            let key: AccessKey = row(Table::AccessKeys, bytes)?;
            state.index_access_key(Arc::new(key));
            Ok(())
        })?;
        store.scan(Table::ForeignPrincipals, &mut |_, bytes| {
            state.index_foreign_principal(Arc::new(row(Table::ForeignPrincipals, bytes)?));
            Ok(())
        })?;
        store.scan(Table::Authorities, &mut |_, bytes| {
            state.index_authority(Arc::new(row(Table::Authorities, bytes)?));
            Ok(())
        })?;
        let mut domain_keys = BTreeMap::new();
        store.scan(Table::DomainKeys, &mut |_, bytes| {
            let domain_key: DomainKey = row(Table::DomainKeys, bytes)?;
            domain_keys.insert(domain_key.sealed.id, Arc::new(domain_key));
            Ok(())
        })?;
        state.domain_keys = Arc::new(domain_keys);
        let mut invitations = BTreeMap::new();
        store.scan(Table::Invitations, &mut |_, bytes| {
            let invitation: Invitation = row(Table::Invitations, bytes)?;
            invitations.insert(invitation.id, invitation);
            Ok(())
        })?;
        state.invitations = Arc::new(invitations);
        let mut roots = BTreeMap::new();
        store.scan(Table::Roots, &mut |_, bytes| {
            let root: Root = row(Table::Roots, bytes)?;
            roots.insert(root.id.clone(), root);
            Ok(())
        })?;
        state.roots = Arc::new(roots);
        store.scan(Table::Outcomes, &mut |id, bytes| {
            let id = CommandId::try_from(id)
                .map_err(|_| io::Error::other("table outcomes: a row key has the wrong length"))?;
            let kept: (Timestamp, Outcome) = row(Table::Outcomes, bytes)?;
            state.outcome_ages.insert_mut((kept.0, id), ());
            state.outcomes.insert_mut(id, Arc::new(kept));
            Ok(())
        })?;
        store.scan(Table::Receipts, &mut |_, bytes| {
            state.receipts.insert(row(Table::Receipts, bytes)?);
            Ok(())
        })?;
        Ok(state)
    }

    /// Inserts or replaces a key and its index entries.
    pub(crate) fn index_key(&mut self, key: Arc<Key>) {
        let old = self.keys.get(&key.id).cloned();
        let key = self.footprint.put_key(old.as_ref(), key);
        match old {
            Some(old) => self.unschedule(&old),
            None => {
                self.key_stores.add_key(&key);
                self.account_keys.insert_mut((key.account, key.id), ());
                let count = self.key_counts.get(&key.account).copied().unwrap_or(0);
                self.key_counts.insert_mut(key.account, count + 1);
                if count == 0 {
                    self.default_key_policies
                        .insert_mut(key.account, default_key_policy(key.account));
                }
            }
        }
        // Only the primary Region rotates a multi-Region key.
        let is_replica =
            self.multi_region.get(&key.id).and_then(|row| row.primary()).is_some_and(|primary| {
                self.region.as_ref().is_some_and(|facts| facts.region != *primary)
            });
        if key.rotation.enabled && key.state == KeyState::Enabled && !is_replica {
            self.rotations_due.insert_mut((key.rotation.next, key.id), ());
        }
        for expiry in key.expiries() {
            self.expiries.insert_mut(expiry, ());
        }
        if key.pending_material().is_some() && key.staged_material().is_none() && !is_replica {
            self.open_rotations.insert_mut(key.id, ());
        }
        if let Some(date) = key.deletion_date {
            self.deletions_due.insert_mut((date, key.id), ());
        }
        self.keys.insert_mut(key.id, key);
    }

    pub(crate) fn index_multi_region(&mut self, row: Arc<MultiRegionKey>) {
        self.footprint.put(self.multi_region.get(&row.key), &row);
        if let Some(old) = self.multi_region.get(&row.key) {
            self.feed.remove_mut(&old.feed_index);
        }
        self.feed.insert_mut(row.feed_index, FeedRef::Key(row.key));
        let key = self.keys.get(&row.key).cloned();
        self.multi_region.insert_mut(row.key, row);
        // Only the primary Region rotates the key. If another Region is primary now, the key's
        // index entries change.
        if let Some(key) = key {
            self.index_key(key);
        }
    }

    pub(crate) fn index_principal(&mut self, principal: Arc<Principal>) {
        self.footprint.put(self.principals.get(principal.arn.as_str()), &principal);
        if let Some(old) = self.principals.get(principal.arn.as_str()) {
            self.feed.remove_mut(&old.feed_index);
        }
        if principal.feed_index > 0 {
            let item = FeedRef::Principal(principal.arn.clone());
            self.feed.insert_mut(principal.feed_index, item);
        }
        self.derive_entity(self.region_id(), &principal);
        self.principals.insert(principal.arn.as_str().into(), principal);
    }

    pub(crate) fn index_foreign_principal(&mut self, row: Arc<ForeignPrincipal>) {
        let slot = (row.principal.arn.clone(), row.home_id);
        let entries = |row: &ForeignPrincipal| 1 + row.principal.certificates.len();
        let mut total = self.foreign_entries.get(&slot.1).copied().unwrap_or(0) + entries(&row);
        self.footprint.put(self.foreign.get(&slot), &row);
        if let Some(old) = self.foreign.get(&slot) {
            total -= entries(old);
            self.feed.remove_mut(&old.principal.feed_index);
        }
        self.foreign_entries.insert_mut(slot.1, total);
        let item = FeedRef::Foreign(slot.0.clone(), slot.1);
        self.feed.insert_mut(row.principal.feed_index, item);
        self.derive_entity(row.home_id, &row.principal);
        self.foreign.insert_mut(slot, row);
    }

    pub(crate) fn index_authority(&mut self, row: Arc<OutsideAuthority>) {
        let slot = (row.fingerprint, row.home_id);
        if let Some(old) = self.authorities.get(&slot) {
            self.feed.remove_mut(&old.feed_index);
        }
        self.feed.insert_mut(row.feed_index, FeedRef::Authority(slot.0, slot.1));
        Arc::make_mut(&mut self.authorities).insert(slot, row);
    }

    pub(crate) fn index_tombstone(&mut self, tombstone: Arc<Tombstone>) {
        // A replica can be deleted, created again, and deleted again. Only the last deletion
        // counts.
        if let Some(old) = self.tombstones.get(&tombstone.key) {
            self.deletions.remove_mut(&old.number);
        }
        self.footprint.put(self.tombstones.get(&tombstone.key), &tombstone);
        self.deletions.insert_mut(tombstone.number, tombstone.key);
        self.tombstones.insert_mut(tombstone.key, tombstone);
    }

    pub(crate) fn index_alias(&mut self, alias: Arc<Alias>) {
        let slot = (alias.account, alias.name.clone());
        if let Some(old) = self.aliases.get(&slot).cloned() {
            self.remove_alias(&old);
        }
        let names = self.alias_names(alias.target).chain([&alias.name]).cloned().collect();
        self.key_aliases.insert_mut(alias.target, names);
        self.footprint.put(None, &*alias);
        self.aliases.insert_mut(slot, alias);
    }

    pub(crate) fn remove_alias(&mut self, alias: &Alias) {
        self.footprint.remove(alias);
        self.aliases.remove_mut(&(alias.account, alias.name.clone()));
        match self.key_aliases.get_mut(&alias.target) {
            Some(names) if names.len() > 1 => drop(names.remove(&alias.name)),
            _ => drop(self.key_aliases.remove_mut(&alias.target)),
        }
    }

    pub(crate) fn index_reconciliation(&mut self, entry: Arc<Reconciliation>) {
        let mut of_key = self.reconciliations.get(&entry.key).cloned().unwrap_or_default();
        let key = entry.key;
        of_key.insert(entry.lost.version.epoch.clone(), entry);
        self.reconciliations.insert_mut(key, of_key);
    }

    pub(crate) fn index_material_deletion(&mut self, deletion: MaterialDeletion) {
        if let Some(old) = self.last_material_deletions.get(&deletion.material) {
            self.material_deletions.remove_mut(&old.number);
            self.footprint.remove(old);
        }
        self.footprint.put(None, &deletion);
        self.material_deletions.insert_mut(deletion.number, deletion.material);
        self.last_material_deletions.insert_mut(deletion.material, deletion);
    }

    /// Inserts a new grant.
    pub(crate) fn index_grant(&mut self, grant: Arc<Grant>) {
        self.footprint.put(None, &*grant);
        self.grants.insert(grant);
    }

    /// Removes a key from the indexes of rotations, deletions and expiry dates.
    fn unschedule(&mut self, key: &Key) {
        self.rotations_due.remove_mut(&(key.rotation.next, key.id));
        self.open_rotations.remove_mut(&key.id);
        if let Some(date) = key.deletion_date {
            self.deletions_due.remove_mut(&(date, key.id));
        }
        for expiry in key.expiries() {
            self.expiries.remove_mut(&expiry);
        }
    }

    /// Removes a key and its index entries.
    pub(crate) fn remove_key(&mut self, key: &Key) {
        self.unschedule(key);
        self.footprint.remove_key(key);
        self.key_stores.remove_key(key);
        self.account_keys.remove_mut(&(key.account, key.id));
        match self.account_key_count(key.account) {
            0 | 1 => {
                self.key_counts.remove_mut(&key.account);
                self.default_key_policies.remove_mut(&key.account);
            }
            count => self.key_counts.insert_mut(key.account, count - 1),
        }
        self.keys.remove_mut(&key.id);
    }
}
