//! Applies commands: a pure function of (state, command). Every change goes through [`Tx`], which
//! changes the state in memory and records the row for the store, so that the two cannot differ.

mod access_keys;
mod approvals;
mod authorities;
mod break_glass;
mod budgets;
mod certificate_families;
mod certificates;
mod clock;
mod diverged_keys;
mod ended_rows;
mod entities;
mod grants;
mod history;
mod holders;
mod home_rows;
mod import;
mod journal;
mod key_stores;
mod keys;
mod merge;
mod multi_region;
mod peer_regions;
mod principals;
mod quotas;
mod receipts;
mod reconciliation;
mod recovery_key;
mod region;
pub(crate) mod restore;
mod revocations;
mod secrets;
mod signing_keys;
mod upgrade;
mod usage;

pub use ended_rows::{EndedRow, TOMBSTONE_KEPT_DAYS};
pub use revocations::EndedAccess;

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::limits::{OUTCOME_KEPT_MS, OUTCOMES_KEPT_MAX};
use keyward_model::{ErrorCode, KeyId, KmsError, NodeId, Region, Timestamp};

use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};

use crate::codec;
use crate::command::{Command, Envelope, Outcome, Reply};
use crate::history::HistoryCause;
use crate::multi_region::{MultiRegionKey, PeerRegion, Reconciliation, RegionKey};
use crate::replica_deletion::DeletionSecret;
use crate::rows::{
    AccessKey, Alias, DiskCounter, DomainKey, ForeignPrincipal, FormerAuthority, Invitation,
    InvitationId, Key, KeyUse, NodeCertificate, OutsideAuthority, Principal, RegionFacts, Root,
    Tombstone,
};
use crate::state::{
    META_COUNTERS, META_DELETION_SECRET, META_FORMER_AUTHORITIES, META_HISTORY,
    META_KEY_USES_SINCE, META_LOST, META_NODE_CERTIFICATES, META_OFFSET, META_QUOTAS, META_REGION,
    META_REGION_KEY, META_TIME, State,
};
use crate::store::{Batch, Table};

/// The most by which one command can age the recorded outcomes, in milliseconds, however far Region
/// time has advanced since the previous command. It is the longest time that a call may take.
const OUTCOME_GAP_MAX_MS: i64 = 60_000;

/// Changes the state and records each changed row.
pub(crate) struct Tx<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) batch: &'a mut Batch,
    /// The stamp of this command, which orders changes. What expires or is due goes by [`Self::date`].
    pub(crate) now: Timestamp,
}

/// Applies one command: changes `state` and adds the changed rows to `batch`. A rejected command
/// changes nothing but the record of its outcome.
pub fn apply(state: &mut State, batch: &mut Batch, envelope: &Envelope) -> Outcome {
    if let Some(first) = state.outcome(&envelope.id) {
        return first.clone();
    }
    let before = state.time;
    Tx { state, batch, now: before }.take_time(envelope);
    let now = state.time;
    // Region time can jump after a night without power, or when an operator advances the clock. A
    // jump must not expire an outcome, because a retry would then apply the command a second time.
    let passed = (now.0 - before.0).min(OUTCOME_GAP_MAX_MS);
    let last = state.outcome_ages.last().map_or(now, |((last, _), ())| *last);
    let recorded_at = Timestamp(last.0.saturating_add(passed));
    let mut tx = Tx { state, batch, now };
    tx.remove_expired_receipts();
    let unchanged = tx.before_change();
    let outcome = match &envelope.call {
        Some(attempt) => tx.run_once(attempt, &envelope.command),
        None => tx.run_within_budgets(&envelope.command),
    };
    let author = tx.note_author(envelope, &outcome);
    tx.record_change(&unchanged, envelope.id, author);
    tx.record_outcome(envelope, &outcome, recorded_at);
    outcome
}

impl Tx<'_> {
    fn run(&mut self, command: &Command) -> Outcome {
        if self.state.region.is_none() && !matches!(command, Command::InitializeRegion(_)) {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                "this Region has not been initialized yet: run `keyward cluster init` first",
            ));
        }
        match command {
            Command::InitializeRegion(initialization) => self.initialize_region(initialization),
            Command::CreateKey {
                key,
                account,
                description,
                tags,
                material,
                token,
                key_type,
                policy,
            } => self.create_key(
                *key,
                *account,
                (description, tags, policy),
                *key_type,
                Some((*material, token)),
                None,
            ),
            Command::CreateExternalKey { key, account, description, tags, key_type, policy } => {
                self.create_key(*key, *account, (description, tags, policy), *key_type, None, None)
            }
            Command::CreateManagedKey {
                key,
                account,
                alias,
                description,
                policy,
                material,
                token,
            } => self.create_managed_key(
                *key,
                *account,
                alias,
                (description, policy),
                (*material, token),
            ),
            Command::RecordUsage(batch) => self.record_usage(batch),
            Command::PutKeyPolicy { key, policy } => self.put_key_policy(*key, policy),
            Command::CreateGrant(grant) => self.create_grant(grant),
            Command::DeleteGrant { key, id } => self.delete_grant(*key, *id),
            Command::CreateEntity(entity) => {
                self.ending_outdated_approvals(|tx| tx.create_entity(entity))
            }
            Command::ChangeEntity { arn, id, change } => {
                self.ending_outdated_approvals(|tx| tx.change_entity(arn, id, change))
            }
            Command::CreateSession(session) => self.create_session(session),
            Command::SetApprovalRule(rule) => self.set_approval_rule(rule.as_ref()),
            Command::UseApproval(approval) => self.use_approval(approval),
            Command::JustifyApproval { id, reason } => self.justify_approval(id, reason),
            Command::DecideApproval { id, by, approved, proof } => {
                self.decide_approval(id, by, *approved, proof)
            }
            Command::SealBreakGlass { account, secret_hash, seconds, openers } => {
                self.seal_break_glass(*account, *secret_hash, *seconds, openers)
            }
            Command::ConsentToBreakGlass { account, secret_hash, consent } => {
                self.consent_to_break_glass(*account, secret_hash, consent)
            }
            Command::RecordBreakGlassChange { session, change } => {
                self.record_break_glass_change(session, change)
            }
            Command::OpenBreakGlass { secret_hash, reason, session } => {
                self.open_break_glass(secret_hash, reason, session)
            }
            Command::ImportMaterial { key, material, token, options } => {
                self.import_material(*key, *material, token, options)
            }
            Command::DeleteImportedMaterial { key, material } => {
                self.delete_imported_material(*key, *material)
            }
            Command::ExpireMaterial { key, material, valid_to } => {
                self.expire_material(*key, *material, *valid_to)
            }
            Command::RotateToStagedMaterial { key, without } => {
                self.rotate_to_staged_material(*key, without)
            }
            Command::SetDescription { key, description } => self.set_description(*key, description),
            Command::SetEnabled { key, enabled } => self.set_enabled(*key, *enabled),
            Command::ScheduleDeletion { key, window_days } => {
                self.schedule_deletion(*key, *window_days)
            }
            Command::CancelDeletion { key } => self.cancel_deletion(*key),
            Command::DeleteKey { key, date } => self.delete_key(*key, *date),
            Command::Invite { id, valid_ms, by } => self.invite(*id, *valid_ms, by),
            Command::UseInvitation { id, address, key } => self.use_invitation(id, address, *key),
            Command::RecordDiskCounters { counters } => self.record_disk_counters(counters),
            Command::Recover { history, lost } => self.recover(*history, lost),
            Command::AdvanceClock { milliseconds } => self.advance_clock(*milliseconds),
            Command::CreateAlias { account, name, target } => {
                self.create_alias(*account, name, *target)
            }
            Command::UpdateAlias { account, name, target } => {
                self.update_alias(*account, name, *target)
            }
            Command::DeleteAlias { account, name } => self.delete_alias(*account, name),
            Command::Tag { key, tags } => self.tag(*key, tags),
            Command::Untag { key, tag_keys } => self.untag(*key, tag_keys),
            Command::EnableRotation { key, period_days } => {
                self.enable_rotation(*key, *period_days)
            }
            Command::DisableRotation { key } => self.disable_rotation(*key),
            Command::IntroduceMaterial { key, material, token, kind } => {
                self.introduce_material(*key, *material, token, *kind)
            }
            Command::ActivateMaterial { key, material } => self.activate_material(*key, *material),
            Command::CreatePrincipal { arn, kinds, certificate } => {
                self.create_principal(arn, *kinds, certificate.as_ref())
            }
            Command::AddCertificate { arn, serial, not_after } => {
                self.add_certificate(arn, serial, *not_after)
            }
            Command::AddAuthority { fingerprint, certificate, added_by } => {
                self.add_authority(*fingerprint, certificate, added_by)
            }
            Command::RemoveAuthority { fingerprint } => self.remove_authority(*fingerprint),
            Command::SetPrincipalDisabled { arn, disabled } => {
                self.set_principal_disabled(arn, *disabled)
            }
            Command::RevokeCertificate { arn, serial } => self.revoke_certificate(arn, serial),
            Command::RegisterRoot { root, node } => self.register_root(root, *node),
            Command::RemoveRoot { root } => self.remove_registered_root(root),
            Command::RemoveNodeRoots { node } => self.remove_node_roots(*node),
            Command::AddDomainKey { sealed } => self.add_domain_key(sealed),
            Command::AddRootCopy { domain_key, copy } => self.add_root_copy(*domain_key, copy),
            Command::PutQuotas { quotas, profile } => self.put_quotas(quotas, *profile),
            Command::DeleteQuota { name } => self.delete_quota(name),
            Command::RecordQuotaUse { used } => self.record_quota_use(used),
            Command::ActivateDomainKey { domain_key } => self.activate_domain_key(*domain_key),
            Command::ReplicateKey { key, to, initial } => self.replicate_key(*key, to, initial),
            Command::OfferPrimary { key, to, offer } => self.offer_primary(*key, to, *offer),
            Command::MergeFeed {
                from,
                cursor,
                keys,
                principals,
                authorities,
                access_keys,
                entities,
                version,
            } => self.merge_feed(
                from,
                (cursor, *version),
                keys,
                principals,
                authorities,
                access_keys,
                entities,
            ),
            Command::FinalizeUpgrade { version, nodes } => self.finalize_upgrade(*version, nodes),
            Command::IssueCertificate { arn, create_as, certificate, by, holders } => {
                self.issue_certificate(arn, *create_as, certificate, by, holders)
            }
            Command::RenewCertificate { arn, renewed, certificate, lifetime_seconds } => {
                self.renew_certificate(arn, renewed, certificate, *lifetime_seconds)
            }
            Command::Promote { lost, keys } => self.promote(lost, keys),
            Command::SetRegionKey { key } => self.set_region_key(key),
            Command::AddRegion { peer } => self.add_region(peer),
            Command::TrustRegion { region, trust } => self.trust_region(region, trust.as_ref()),
            Command::RenewSecrets { from, renewals } => self.renew_secrets(from, renewals),
            Command::ForgetRegion { region } => self.forget_region(region),
            Command::BeginHistory { history } => {
                self.put_history(*history);
                self.note_new_history(HistoryCause::OldDisks);
                DONE
            }
            Command::ResolveOldestReconciliation { key } => self.resolve_reconciliation(*key, None),
            Command::ResolveReconciliation { key, epoch } => {
                self.resolve_reconciliation(*key, Some(epoch))
            }
            Command::ApplyReconciliation { key, rotation, current } => {
                self.apply_reconciliation(*key, *rotation, *current)
            }
            Command::RecordNodeCertificate { node, certificate } => {
                self.record_node_certificate(*node, certificate)
            }
            Command::ReplaceAuthority { former, certificate, private_key } => {
                self.replace_authority(former, certificate, private_key)
            }
            Command::SetFormerPeerAuthorities { region, current, former } => {
                self.set_former_peer_authorities(region, current, former)
            }
            Command::ReplacePeerAuthority { region, certificate } => {
                self.replace_peer_authority(region, certificate)
            }
            Command::CommitAuditHead(commit) => self.commit_audit_head(commit),
            Command::RecordKeyUses { uses } => self.record_key_uses(uses),
            Command::CreateAccessKey {
                id,
                principal,
                secret,
                replicated,
                obtained_by,
                ends_with,
            } => self.create_access_key(
                id,
                principal,
                secret,
                *replicated,
                obtained_by,
                ends_with.as_ref(),
            ),
            Command::SetAccessKeyActive { id, active } => self.set_access_key_active(id, *active),
            Command::DeleteAccessKey { id } => self.delete_access_key(id),
            Command::RecordAccessKeyUses { uses } => self.record_access_key_uses(uses),
            Command::SetBudget { scope, bytes } => self.set_budget(*scope, *bytes),
            Command::RemoveEndedRows { rows, delivered } => {
                self.remove_ended_rows(rows, *delivered)
            }
            Command::ChangeNothing { reply } => Ok(reply.clone()),
            Command::RecordBackup(record) => self.record_backup(record),
            Command::StoreIssuerKeys(row) => self.store_issuer_keys(row),
            Command::KeyStore(command) => self.run_key_store_command(command),
            Command::BeginFeedRun { id } => self.begin_feed_run(*id),
            Command::AdoptHomeRows { from, rows, compared } => {
                self.adopt_home_rows(from, rows, *compared)
            }
            Command::DismissConflicts { count } => self.dismiss_conflicts(*count),
            Command::Backup(command) => self.run_backup_command(command),
            Command::RetireNode { node } => self.retire_node(*node),
            Command::AddFaultRule(rule) => self.add_fault_rule(rule),
            Command::ClearFaultRules(id) => self.clear_fault_rules(id.as_deref()),
            Command::Time(command) => self.run_time_command(*command),
            Command::Secrets(command) => self.run_secrets_command(command),
            Command::SetRecoveryKey { public_key, authority } => {
                self.set_recovery_key(public_key, authority)
            }
            Command::RemoveRecoveryKey { public_key } => self.remove_recovery_key(public_key),
            Command::SetDeletionSecret { secret } => {
                if self.state.deletion_secret.is_none() {
                    self.put_deletion_secret(secret.clone());
                }
                DONE
            }
        }
    }

    pub(crate) fn put_key(&mut self, key: Key) {
        self.batch.put(Table::Keys, key_row(&key), codec::encode(&key));
        let before = self.state.key(&key.id).cloned();
        self.note_new_materials(before.as_deref(), &key);
        self.update_lifetime(
            &key,
            before.as_ref().and_then(|key| key.deletion_date),
            key.deletion_date,
        );
        let key = Arc::new(key);
        self.state.index_key(Arc::clone(&key));
        if let Some(before) = before.filter(|_| key.id.is_multi_region()) {
            self.update_version(&before, &key);
        }
    }

    pub(crate) fn put_multi_region(&mut self, row: MultiRegionKey) {
        self.batch.put(Table::MultiRegionKeys, *row.key.bytes(), codec::encode(&row));
        self.state.index_multi_region(Arc::new(row));
    }

    pub(crate) fn put_peer_region(&mut self, peer: PeerRegion) {
        let row = peer.region.as_str().as_bytes();
        self.batch.put(Table::PeerRegions, row, codec::encode(&peer));
        Arc::make_mut(&mut self.state.peer_regions).insert(peer.region.clone(), Arc::new(peer));
    }

    pub(crate) fn remove_peer_region(&mut self, region: &Region) {
        self.batch.delete(Table::PeerRegions, region.as_str().as_bytes());
        Arc::make_mut(&mut self.state.peer_regions).remove(region);
    }

    pub(crate) fn put_region_key(&mut self, key: RegionKey) {
        self.batch.put(Table::Meta, META_REGION_KEY, codec::encode(&key));
        self.state.region_key = Some(Arc::new(key));
    }

    pub(crate) fn put_deletion_secret(&mut self, secret: DeletionSecret) {
        self.batch.put(Table::Meta, META_DELETION_SECRET, codec::encode(&secret));
        self.state.deletion_secret = Some(secret);
    }

    pub(crate) fn put_reconciliation(&mut self, entry: Reconciliation) {
        self.batch.put(Table::Reconciliations, reconciliation_row(&entry), codec::encode(&entry));
        self.state.index_reconciliation(Arc::new(entry));
    }

    pub(crate) fn remove_reconciliation(&mut self, entry: &Reconciliation) {
        self.batch.delete(Table::Reconciliations, reconciliation_row(entry));
        let mut left = self.state.reconciliations.get(&entry.key).cloned().unwrap_or_default();
        left.remove(&entry.lost.version.epoch);
        // Earlier versions stored one report per key, in a row that is named by the key's id alone.
        // Delete that row, and store the remaining reports under their present names.
        self.batch.delete(Table::Reconciliations, *entry.key.bytes());
        for other in left.values() {
            let row = reconciliation_row(other);
            self.batch.put(Table::Reconciliations, row, codec::encode(&**other));
        }
        if left.is_empty() {
            self.state.reconciliations.remove_mut(&entry.key);
        } else {
            self.state.reconciliations.insert_mut(entry.key, left);
        }
    }

    pub(crate) fn put_token(&mut self, material: &keyward_model::KeyMaterialId, token: &[u8]) {
        self.batch.put(Table::Tokens, material.bytes(), token.to_vec());
    }

    pub(crate) fn put_key_use(&mut self, key: KeyId, used: KeyUse) {
        self.batch.put(Table::KeyUses, *key.bytes(), codec::encode(&(key, used)));
        self.state.key_uses.insert_mut(key, used);
    }

    pub(crate) fn put_key_uses_since(&mut self, since: Timestamp) {
        self.batch.put(Table::Meta, META_KEY_USES_SINCE, codec::encode(&since));
        self.state.key_uses_since = Some(since);
    }

    /// Removes a key with its tokens, aliases, grants and last use.
    pub(crate) fn remove_key(&mut self, key: &Key) {
        // Ids of material that was never imported here come from another Region, without proof. They
        // can be the ids of another key's materials.
        for material in key.materials.iter().filter(|material| key.has_token(&material.id)) {
            self.batch.delete(Table::Tokens, material.id.bytes());
        }
        for alias in self.state.aliases_of(key) {
            self.remove_alias(&alias);
        }
        for grant in self.state.grants_of(key.id, None).cloned().collect::<Vec<_>>() {
            self.remove_grant(&grant);
        }
        if self.state.key_uses.remove_mut(&key.id) {
            self.batch.delete(Table::KeyUses, key.id.bytes());
        }
        self.update_lifetime(key, key.deletion_date, key.deletion_date.or(Some(self.date())));
        self.batch.delete(Table::Keys, key_row(key));
        self.state.remove_key(key);
        self.destroy_in_token(key);
    }

    pub(crate) fn put_tombstone(&mut self, tombstone: Tombstone) {
        self.batch.put(Table::Tombstones, *tombstone.key.bytes(), codec::encode(&tombstone));
        self.state.index_tombstone(Arc::new(tombstone));
    }

    pub(crate) fn put_invitation(&mut self, invitation: Invitation) {
        self.batch.put(Table::Invitations, invitation.id, codec::encode(&invitation));
        Arc::make_mut(&mut self.state.invitations).insert(invitation.id, invitation);
    }

    pub(crate) fn remove_invitation(&mut self, id: &InvitationId) {
        self.batch.delete(Table::Invitations, *id);
        Arc::make_mut(&mut self.state.invitations).remove(id);
    }

    pub(crate) fn put_recovery(&mut self, history: [u8; 16], lost: BTreeMap<NodeId, String>) {
        self.batch.put(Table::Meta, META_LOST, codec::encode(&lost));
        self.state.lost = Arc::new(lost);
        self.put_history(history);
    }

    pub(crate) fn put_history(&mut self, history: [u8; 16]) {
        self.batch.put(Table::Meta, META_HISTORY, codec::encode(&history));
        self.state.history = Some(history);
        self.forget_key_intents();
    }

    pub(crate) fn put_counters(&mut self, counters: BTreeMap<NodeId, DiskCounter>) {
        self.batch.put(Table::Meta, META_COUNTERS, codec::encode(&counters));
        self.state.counters = Arc::new(counters);
    }

    pub(crate) fn put_time(&mut self, time: Timestamp) {
        self.batch.put(Table::Meta, META_TIME, codec::encode(&time));
        self.state.time = time;
    }

    pub(crate) fn put_clock_offset(&mut self, milliseconds: i64) {
        self.batch.put(Table::Meta, META_OFFSET, codec::encode(&milliseconds));
        self.state.clock_offset_ms = milliseconds;
    }

    pub(crate) fn put_alias(&mut self, alias: Alias) {
        self.batch.put(Table::Aliases, alias_row(&alias), codec::encode(&alias));
        self.state.index_alias(Arc::new(alias));
    }

    pub(crate) fn remove_alias(&mut self, alias: &Alias) {
        self.batch.delete(Table::Aliases, alias_row(alias));
        self.state.remove_alias(alias);
    }

    pub(crate) fn put_principal(&mut self, principal: Principal) {
        let row = principal.arn.as_str().as_bytes();
        self.batch.put(Table::Principals, row, codec::encode(&principal));
        self.state.index_principal(Arc::new(principal));
    }

    pub(crate) fn put_access_key(&mut self, key: AccessKey) {
        self.batch.put(Table::AccessKeys, key.id.as_bytes(), codec::encode(&key));
        self.state.index_access_key(Arc::new(key));
    }

    pub(crate) fn remove_access_key(&mut self, key: &AccessKey) {
        self.batch.delete(Table::AccessKeys, key.id.as_bytes());
        self.state.remove_access_key(key);
        if key.is_break_glass() {
            self.remove_ended_access_keys();
        }
    }

    pub(crate) fn put_foreign_principal(&mut self, row: ForeignPrincipal) {
        let slot = codec::row_key(&(&row.principal.arn, row.home_id));
        self.batch.put(Table::ForeignPrincipals, slot, codec::encode(&row));
        self.state.index_foreign_principal(Arc::new(row));
    }

    pub(crate) fn put_authority(&mut self, row: OutsideAuthority) {
        let slot = codec::row_key(&(row.fingerprint, row.home_id));
        self.batch.put(Table::Authorities, slot, codec::encode(&row));
        self.state.index_authority(Arc::new(row));
    }

    pub(crate) fn put_region(&mut self, facts: RegionFacts) {
        self.batch.put(Table::Meta, META_REGION, codec::encode(&facts));
        self.state.region = Some(Arc::new(facts));
    }

    pub(crate) fn put_node_certificates(
        &mut self,
        certificates: BTreeMap<NodeId, NodeCertificate>,
    ) {
        self.batch.put(Table::Meta, META_NODE_CERTIFICATES, codec::encode(&certificates));
        self.state.node_certificates = Arc::new(certificates);
    }

    pub(crate) fn put_former_authorities(
        &mut self,
        former: BTreeMap<[u8; 16], Vec<FormerAuthority>>,
    ) {
        self.batch.put(Table::Meta, META_FORMER_AUTHORITIES, codec::encode(&former));
        self.state.former_authorities = Arc::new(former);
    }

    pub(crate) fn put_domain_key(&mut self, key: DomainKey) {
        self.batch.put(Table::DomainKeys, *key.sealed.id.bytes(), codec::encode(&key));
        Arc::make_mut(&mut self.state.domain_keys).insert(key.sealed.id, Arc::new(key));
    }

    pub(crate) fn remove_domain_key(&mut self, id: keyward_model::DomainKeyId) {
        self.batch.delete(Table::DomainKeys, *id.bytes());
        Arc::make_mut(&mut self.state.domain_keys).remove(&id);
    }

    pub(crate) fn put_root(&mut self, root: Root) {
        self.batch.put(Table::Roots, root.id.as_str().as_bytes(), codec::encode(&root));
        Arc::make_mut(&mut self.state.roots).insert(root.id.clone(), root);
    }

    pub(crate) fn remove_root(&mut self, root: &Root) {
        self.batch.delete(Table::Roots, root.id.as_str().as_bytes());
        Arc::make_mut(&mut self.state.roots).remove(&root.id);
    }

    pub(crate) fn put_quota(&mut self, quota: Quota) {
        self.batch.put(Table::Quotas, codec::row_key(&quota.name), codec::encode(&quota));
        self.state.quotas.insert_mut(quota.name.clone(), Arc::new(quota));
    }

    pub(crate) fn remove_quota(&mut self, name: &QuotaName) {
        self.batch.delete(Table::Quotas, codec::row_key(name));
        self.state.quotas.remove_mut(name);
    }

    pub(crate) fn put_quotas_revision(&mut self, revision: u64) {
        self.batch.put(Table::Meta, META_QUOTAS, codec::encode(&revision));
        self.state.quotas_revision = revision;
    }

    pub(crate) fn put_quota_use(&mut self, bucket: &BucketId, used: WindowUse) {
        let row = codec::encode(&(bucket, used));
        self.batch.put(Table::QuotaUse, codec::row_key(bucket), row);
        self.state.quota_use.insert_mut(bucket.clone(), used);
    }

    pub(crate) fn remove_quota_use(&mut self, bucket: &BucketId) {
        self.batch.delete(Table::QuotaUse, codec::row_key(bucket));
        self.state.quota_use.remove_mut(bucket);
    }

    /// Records the outcome, and removes old outcomes, or the oldest ones if there are too many.
    /// `recorded_at` is Region time without its long jumps, and determines the age of outcomes.
    fn record_outcome(&mut self, envelope: &Envelope, outcome: &Outcome, recorded_at: Timestamp) {
        let recorded = (recorded_at, outcome.clone());
        self.batch.put(Table::Outcomes, envelope.id, codec::encode(&recorded));
        self.state.outcomes.insert_mut(envelope.id, Arc::new(recorded));
        self.state.outcome_ages.insert_mut((recorded_at, envelope.id), ());
        while let Some(&(time, id)) = self.state.outcome_ages.first().map(|(age, ())| age) {
            let is_old = time.0 + OUTCOME_KEPT_MS < recorded_at.0;
            if !is_old && self.state.outcomes.size() <= OUTCOMES_KEPT_MAX {
                break;
            }
            self.state.outcome_ages.remove_mut(&(time, id));
            self.state.outcomes.remove_mut(&id);
            self.batch.delete(Table::Outcomes, id);
        }
    }
}

fn key_row(key: &Key) -> Vec<u8> {
    let mut row = vec![u8::from(key.id.is_multi_region())];
    row.extend_from_slice(key.id.bytes());
    row
}

fn reconciliation_row(entry: &Reconciliation) -> Vec<u8> {
    codec::row_key(&(entry.key, &entry.lost.version.epoch))
}

fn alias_row(alias: &Alias) -> Vec<u8> {
    format!("{}/{}", alias.account, alias.name).into_bytes()
}

pub(crate) const DONE: Outcome = Ok(Reply::Done);
