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
    let mut tx = Tx::new(state, batch, before);
    let start = tx.start();
    tx.take_time(envelope);
    let now = state.time;
    let recorded_at = state.outcome_time(before, now);
    let mut tx = Tx::new(state, batch, now);
    tx.retries().remove_expired_receipts();
    let (unchanged, reviewed) = (tx.before_change(), tx.state_under_review());
    let (command, running) = (&envelope.command, tx.start());
    let outcome = match (&envelope.call, &envelope.author) {
        (Some(attempt), _) => tx.run_once(attempt, command),
        (None, Some(author)) if !command.is_preliminary() => {
            tx.run_as_approved(author.call_id(), command)
        }
        (None, _) => tx.run_within_budgets(command),
    };
    if outcome.is_err() {
        tx.check_rejection(&running);
    } else {
        tx.risks().follow_command();
    }
    if let Command::MergeFeed { .. }
    | Command::AdoptHomeRows { .. }
    | Command::RenewSecrets { .. } = command
    {
        tx.check_merge(&running);
    }
    if let Some(before) = reviewed.filter(|_| tx.has_urgent_change(&unchanged)) {
        tx.void_outdated_approvals(&before);
    }
    let author = tx.note_author(envelope, &outcome);
    tx.record_change(&unchanged, (envelope.id, envelope.writer), author);
    tx.retries().record_outcome(envelope.id, &outcome, recorded_at);
    tx.check_command(&start);
    outcome
}

impl Tx<'_, State> {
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
            } => self.keys().create_key(
                *key,
                *account,
                (description, tags, policy),
                *key_type,
                Some((*material, token)),
                None,
            ),
            Command::CreateExternalKey { key, account, description, tags, key_type, policy } => {
                self.keys().create_key(
                    *key,
                    *account,
                    (description, tags, policy),
                    *key_type,
                    None,
                    None,
                )
            }
            Command::CreateManagedKey {
                key,
                account,
                alias,
                description,
                policy,
                material,
                token,
            } => self.keys().create_managed_key(
                *key,
                *account,
                alias,
                (description, policy),
                (*material, token),
            ),
            Command::RecordUsage(batch) => self.records().record_usage(batch),
            Command::PutKeyPolicy { key, policy } => self.keys().put_key_policy(*key, policy),
            Command::CreateGrant(grant) => self.keys().create_grant(grant),
            Command::DeleteGrant { key, id } => self.keys().delete_grant(*key, *id),
            Command::CreateEntity(entity) => self
                .identities()
                .ending_outdated_approvals(|tx| tx.identities().create_entity(entity)),
            Command::ChangeEntity { arn, id, change } => self
                .identities()
                .ending_outdated_approvals(|tx| tx.identities().change_entity(arn, id, change)),
            Command::CreateSession(session) => self.identities().create_session(session),
            Command::SetApprovalRule(rule) => self.set_approval_rule(rule.as_ref()),
            Command::UseApproval(approval) => self.identities().use_approval(approval),
            Command::JustifyApproval { id, reason } => {
                self.identities().justify_approval(id, reason)
            }
            Command::DecideApproval { id, by, approved, proof } => {
                self.identities().decide_approval(id, by, *approved, proof)
            }
            Command::SealBreakGlass { account, secret_hash, seconds, openers } => {
                self.identities().seal_break_glass(*account, *secret_hash, *seconds, openers)
            }
            Command::ConsentToBreakGlass { account, secret_hash, consent } => {
                self.identities().consent_to_break_glass(*account, secret_hash, consent)
            }
            Command::RecordBreakGlassChange { session, change } => {
                self.identities().record_break_glass_change(session, change)
            }
            Command::OpenBreakGlass { secret_hash, reason, session } => {
                self.identities().open_break_glass(secret_hash, reason, session)
            }
            Command::ImportMaterial { key, material, token, options } => {
                self.keys().import_material(*key, *material, token, options)
            }
            Command::DeleteImportedMaterial { key, material } => {
                self.keys().delete_imported_material(*key, *material)
            }
            Command::ExpireMaterial { key, material, valid_to } => {
                self.keys().expire_material(*key, *material, *valid_to)
            }
            Command::RotateToStagedMaterial { key, without } => {
                self.keys().rotate_to_staged_material(*key, without)
            }
            Command::SetDescription { key, description } => {
                self.keys().set_description(*key, description)
            }
            Command::SetEnabled { key, enabled } => self.set_enabled(*key, *enabled),
            Command::ScheduleDeletion { key, window_days } => {
                self.schedule_deletion(*key, *window_days)
            }
            Command::CancelDeletion { key } => self.keys().cancel_deletion(*key),
            Command::DeleteKey { key, date } => self.keys().delete_key(*key, *date),
            Command::Invite { id, valid_ms, by } => self.cluster().invite(*id, *valid_ms, by),
            Command::UseInvitation { id, address, key } => {
                self.cluster().use_invitation(id, address, *key)
            }
            Command::RecordDiskCounters { counters } => {
                self.cluster().record_disk_counters(counters)
            }
            Command::Recover { history, lost } => self.recover(*history, lost),
            Command::AdvanceClock { milliseconds } => self.cluster().advance_clock(*milliseconds),
            Command::CreateAlias { account, name, target } => {
                self.keys().create_alias(*account, name, *target)
            }
            Command::UpdateAlias { account, name, target } => {
                self.keys().update_alias(*account, name, *target)
            }
            Command::DeleteAlias { account, name } => self.keys().delete_alias(*account, name),
            Command::Tag { key, tags } => self.keys().tag(*key, tags),
            Command::Untag { key, tag_keys } => self.keys().untag(*key, tag_keys),
            Command::EnableRotation { key, period_days } => {
                self.keys().enable_rotation(*key, *period_days)
            }
            Command::DisableRotation { key } => self.keys().disable_rotation(*key),
            Command::IntroduceMaterial { key, material, token, kind } => {
                self.keys().introduce_material(*key, *material, token, *kind)
            }
            Command::ActivateMaterial { key, material } => {
                self.keys().activate_material(*key, *material)
            }
            Command::CreatePrincipal { arn, kinds, certificate } => {
                self.certificates().create_principal(arn, *kinds, certificate.as_ref())
            }
            Command::AddCertificate { arn, serial, not_after } => {
                self.certificates().add_certificate(arn, serial, *not_after)
            }
            Command::AddAuthority { fingerprint, certificate, added_by } => {
                self.certificates().add_authority(*fingerprint, certificate, added_by)
            }
            Command::RemoveAuthority { fingerprint } => {
                self.certificates().remove_authority(*fingerprint)
            }
            Command::SetPrincipalDisabled { arn, disabled } => {
                self.identities().set_principal_disabled(arn, *disabled)
            }
            Command::RevokeCertificate { arn, serial } => {
                self.identities().revoke_certificate(arn, serial)
            }
            Command::AcceptRisk { id, by } => self.risks().accept(id, by),
            Command::SetRootKinds(kinds) => {
                self.cluster().put_root_kinds(kinds.clone());
                DONE
            }
            Command::Object(command) => self.keys().run_object_command(command),
            Command::RegisterRoot { root, node } => self.cluster().register_root(root, *node),
            Command::RemoveRoot { root } => self.cluster().remove_registered_root(root),
            Command::RemoveNodeRoots { node } => self.cluster().remove_node_roots(*node),
            Command::AddDomainKey { sealed } => self.cluster().add_domain_key(sealed),
            Command::AddRootCopy { domain_key, copy } => {
                self.cluster().add_root_copy(*domain_key, copy)
            }
            Command::PutQuotas { quotas, profile } => self.quotas().put_quotas(quotas, *profile),
            Command::DeleteQuota { name } => self.quotas().delete_quota(name),
            Command::RecordQuotaUse { used } => self.quotas().record_quota_use(used),
            Command::ActivateDomainKey { domain_key } => {
                self.cluster().activate_domain_key(*domain_key)
            }
            Command::ReplicateKey { key, to, initial } => {
                self.keys().replicate_key(*key, to, initial)
            }
            Command::OfferPrimary { key, to, offer } => self.keys().offer_primary(*key, to, *offer),
            Command::MergeFeed {
                from,
                cursor,
                keys,
                principals,
                authorities,
                access_keys,
                entities,
                version,
            } => self.replication().merge_feed(
                from,
                (cursor, *version),
                keys,
                principals,
                authorities,
                access_keys,
                entities,
            ),
            Command::FinalizeUpgrade { version, nodes } => {
                self.cluster().finalize_upgrade(*version, nodes)
            }
            Command::IssueCertificate { arn, create_as, certificate, by, holders } => {
                self.certificates().issue_certificate(arn, *create_as, certificate, by, holders)
            }
            Command::RenewCertificate { arn, renewed, certificate, lifetime_seconds } => {
                self.certificates().renew_certificate(arn, renewed, certificate, *lifetime_seconds)
            }
            Command::Promote { lost, keys } => self.keys().promote(lost, keys),
            Command::SetRegionKey { key } => self.links().set_region_key(key),
            Command::AddRegion { peer } => self.replication().add_region(peer),
            Command::TrustRegion { region, trust } => {
                self.replication().trust_region(region, trust.as_ref())
            }
            Command::RenewSecrets { from, renewals } => {
                self.identities().renew_secrets(from, renewals)
            }
            Command::ForgetRegion { region } => self.risks().forget_region(region),
            Command::BeginHistory { history } => {
                self.put_history(*history);
                self.note_new_history(HistoryCause::OldDisks);
                DONE
            }
            Command::ResolveOldestReconciliation { key } => {
                self.replication().resolve_reconciliation(*key, None)
            }
            Command::ResolveReconciliation { key, epoch } => {
                self.replication().resolve_reconciliation(*key, Some(epoch))
            }
            Command::ApplyReconciliation { key, rotation, current } => {
                self.replication().apply_reconciliation(*key, *rotation, *current)
            }
            Command::RecordNodeCertificate { node, certificate } => {
                self.cluster().record_node_certificate(*node, certificate)
            }
            Command::ReplaceNodeKey(replacement) => {
                self.cluster().record_key_replacement(replacement)
            }
            Command::ReplaceAuthority { former, certificate, private_key } => {
                self.certificates().replace_authority(former, certificate, private_key)
            }
            Command::SetFormerPeerAuthorities { region, current, former } => {
                self.certificates().set_former_peer_authorities(region, current, former)
            }
            Command::ReplacePeerAuthority { region, certificate } => {
                self.certificates().replace_peer_authority(region, certificate)
            }
            Command::NoteStoredTrails(reports) => self.records().note_stored_trails(reports),
            Command::CommitAuditHead(commit) => self.records().commit_audit_head(commit),
            Command::RecordKeyUses { uses } => self.keys().record_key_uses(uses),
            Command::CreateAccessKey {
                id,
                principal,
                secret,
                replicated,
                obtained_by,
                ends_with,
            } => self.identities().create_access_key(
                id,
                principal,
                secret,
                *replicated,
                obtained_by,
                ends_with.as_ref(),
            ),
            Command::SetAccessKeyActive { id, active } => {
                self.identities().set_access_key_active(id, *active)
            }
            Command::DeleteAccessKey { id } => self.identities().delete_access_key(id),
            Command::RecordAccessKeyUses { uses } => self.identities().record_access_key_uses(uses),
            Command::ReportMemory { node, bytes } => self.budgets().report_memory(*node, *bytes),
            Command::SetBudget { scope, bytes } => self.budgets().set_budget(*scope, *bytes),
            Command::RemoveEndedRows { rows, delivered } => {
                self.remove_ended_rows(rows, *delivered)
            }
            Command::ChangeNothing { reply } => Ok(reply.clone()),
            Command::RecordBackup(record) => self.backups().record_backup(record),
            Command::StoreIssuerKeys(row) => self.identities().store_issuer_keys(row),
            Command::KeyStore(command) => self.run_key_store_command(command),
            Command::BeginFeedRun { id } => self.links().begin_feed_run(*id),
            Command::AdoptHomeRows { from, rows, compared } => {
                self.replication().adopt_home_rows(from, rows, *compared)
            }
            Command::DismissConflicts { count } => self.links().dismiss_conflicts(*count),
            Command::Backup(command) => self.run_backup_command(command),
            Command::RetireNode { node } => self.cluster().retire_node(*node),
            Command::AddFaultRule(rule) => self.cluster().add_fault_rule(rule),
            Command::ClearFaultRules(id) => self.cluster().clear_fault_rules(id.as_deref()),
            Command::Time(command) => self.run_time_command(*command),
            Command::Secrets(command) => self.secrets().run_secrets_command(command),
            Command::SetRecoveryKey { public_key, authority } => {
                self.cluster().set_recovery_key(public_key, authority)
            }
            Command::RemoveRecoveryKey { public_key } => {
                self.cluster().remove_recovery_key(public_key)
            }
            Command::SetDeletionSecret { secret } => {
                if self.state.deletion_secret().is_none() {
                    self.keys().put_deletion_secret(secret.clone());
                }
                DONE
            }
        }
    }
}
