//! Applies commands: a pure function of (state, command). Every change goes through [`Tx`], which
//! changes the state in memory and records the row for the store, so that the two cannot differ.

mod approvals;
mod budgets;
mod clock;
mod history;
mod identities;
mod journal;
mod key_states;
mod key_stores;
mod receipts;

use keyward_model::{ErrorCode, KmsError};

use crate::cluster::history::HistoryCause;
use crate::command::Command;
use crate::command::envelope::Envelope;
use crate::outcome::{DONE, Outcome};
use crate::state::State;
use crate::store::Batch;
use crate::tx::Tx;

/// Applies one command: changes `state` and adds the changed rows to `batch`. A rejected command
/// changes nothing but the record of its outcome.
pub fn apply(state: &mut State, batch: &mut Batch, envelope: &Envelope) -> Outcome {
    if let Some(first) = state.outcome(&envelope.id) {
        return first.clone();
    }
    let before = state.time;
    Tx { state, batch, now: before }.take_time(envelope);
    let now = state.time;
    let recorded_at = state.outcome_time(before, now);
    let mut tx = Tx { state, batch, now };
    tx.remove_expired_receipts();
    let (unchanged, reviewed) = (tx.before_change(), tx.state_under_review());
    let command = &envelope.command;
    let outcome = match (&envelope.call, &envelope.author) {
        (Some(attempt), _) => tx.run_once(attempt, command),
        (None, Some(author)) if !command.is_preliminary() => {
            tx.run_as_approved(author.call_id(), command)
        }
        (None, _) => tx.run_within_budgets(command),
    };
    if let Some(before) = reviewed.filter(|_| tx.has_urgent_change(&unchanged)) {
        tx.void_outdated_approvals(&before);
    }
    let author = tx.note_author(envelope, &outcome);
    tx.record_change(&unchanged, (envelope.id, envelope.writer), author);
    tx.record_outcome(envelope.id, &outcome, recorded_at);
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
            Command::SetRootKinds(kinds) => {
                self.put_root_kinds(kinds.clone());
                DONE
            }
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
                if self.state.deletion_secret().is_none() {
                    self.put_deletion_secret(secret.clone());
                }
                DONE
            }
        }
    }
}
