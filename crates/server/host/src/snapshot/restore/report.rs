//! Prints the plan of a restore, and its result.

use std::collections::BTreeSet;
use std::path::PathBuf;

use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_model::KeyId;
use keyward_terminal::output::format_time;
use keyward_terminal::output::{Format, errln, outln, print_fields};
use keyward_terminal::{Fields, fields};
use serde_json::{Value, json};

use super::plan::Plan;
use super::verdict::Verdict;
use super::warnings::warnings;
use super::{RestoreArgs, StoreContents};

pub struct Report<'a> {
    pub format: Format,
    pub args: &'a RestoreArgs,
    pub store: Option<&'a StoreContents>,
    pub plan: &'a Plan,
}

fn strings<T: ToString>(items: impl IntoIterator<Item = T>) -> Value {
    json!(items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>())
}

/// Drops the fields that say nothing, which would bury the others in a table.
fn without_empty(fields: Fields) -> Fields {
    fields.only(|name, value| match value {
        Value::Null => false,
        Value::Array(all) => !all.is_empty(),
        Value::Number(_) => *value != 0 || name == "Keys",
        Value::Bool(is_so) => *is_so || name == "BackupRule",
        _ => true,
    })
}

impl Report<'_> {
    fn verdict(&self) -> Verdict {
        Verdict::of(self.args, self.store, self.plan)
    }

    /// Prints the plan. In JSON, a restore that goes on prints it with its result instead.
    pub fn print_plan(&self) {
        match self.format {
            Format::Json if self.args.dry_run => self.print_json(Fields::default()),
            Format::Json => {}
            Format::Table => {
                let back = self.args.later.newest.as_ref().map(|_| self.as_of());
                let goes_back = back.map(|time| format!(" The Region goes back to {time}."));
                outln!("{}{}\n", self.verdict(), goes_back.unwrap_or_default());
                print_fields(self.format, &without_empty(self.plan_fields()));
                for warning in warnings(self.args, self.store, self.plan) {
                    errln!("\nwarning: {warning}");
                }
                self.print_notes();
            }
        }
    }

    /// `moved_aside` are the new paths of a lost node's files.
    pub fn print_result(&self, moved_aside: &[PathBuf]) {
        let Plan { config, first, changes, .. } = self.plan;
        let path = std::path::absolute(&self.args.node.config).ok().filter(|path| path.exists());
        let mut fields = fields![
            History = hex::encode(changes.history),
            NodeId = first.node,
            MovedAside = strings(moved_aside.iter().map(|path| path.display())),
            Config = path,
            Ca = config.tls.authority
        ];
        if let Some(operator) = &first.operator {
            fields.add(fields![
                OperatorArn = operator.arn.as_str(),
                OperatorCert = operator.certificate_file,
                OperatorKey = operator.key_file
            ]);
        }
        if self.format == Format::Json {
            return self.print_json(fields);
        }
        outln!("");
        print_fields(self.format, &without_empty(fields));
        self.print_next_steps();
    }

    fn print_json(&self, result: Fields) {
        let warnings = json!(warnings(self.args, self.store, self.plan));
        let verdict = fields![Verdict = self.verdict().name()];
        let rest = fields![DryRun = self.args.dry_run, Warnings = warnings];
        print_fields(Format::Json, &verdict.and(self.plan_fields()).and(result).and(rest));
    }

    /// Returns the time of the state that is restored.
    fn as_of(&self) -> String {
        format_time(self.plan.header.region_time_ms.min(self.plan.result.date().0))
    }

    fn plan_fields(&self) -> Fields {
        let Plan { header, backup, result, ended, ends, .. } = self.plan;
        let newer_snapshot = ends.unmerged.iter().find(|end| end.is_newest).map(|end| &end.name);
        let verified = backup.token_count + ended.merged.materials.len() as u64;
        let recovery_key = result.recovery_key.as_ref().map(|key| fingerprint(&key.public_key));
        let lost_nodes = result.lost.iter().map(|(node, at)| format!("node {node} ({at})"));
        let summary = fields![
            Region = header.region,
            RegionId = header.region_id,
            Rehearsal = self.args.rehearsal,
            AsOf = self.as_of(),
            Reached = format_time(header.taken_ms),
            AgeSeconds = RealEnv.wall_now_ms().saturating_sub(header.taken_ms) / 1000,
            NewerSnapshot = newer_snapshot,
            HistoriesMerged = ends.merged,
            HistoriesNotMerged = strings(ends.unmerged.iter().map(|end| &end.name)),
            StoreChecked = self.store_check(),
            AuditChecked = self.audit_check(),
            Keys = result.key_count(),
            KeyMaterialsVerified = verified,
            RecoveryKey = recovery_key.map(hex::encode),
            BackupRule = result.journal().is_required,
            LostNodes = strings(lost_nodes)
        ];
        summary.and(self.key_fields()).and(self.access_fields()).and(self.loss_fields())
    }

    fn store_check(&self) -> String {
        let Some(store) = self.store else { return "not checked: no source is a store".to_owned() };
        match store.newest_ms {
            Some(_) if !store.unread_snapshots.is_empty() => {
                "incomplete: some snapshots cannot be read; see the warnings".to_owned()
            }
            Some(taken_ms) => {
                format!("the newest snapshot in {} is from {}", store.url, format_time(taken_ms))
            }
            None => format!("not checked: {} has no snapshot of this Region", store.url),
        }
    }

    fn audit_check(&self) -> String {
        let audit = &self.plan.audit;
        match audit.newest_ms.map(format_time) {
            _ if !audit.damaged.is_empty() => {
                "incomplete: a trail is damaged or was changed; see the warnings".to_owned()
            }
            _ if !audit.unread.is_empty() || !audit.damaged_earlier.is_empty() => {
                "incomplete: older records cannot be read; see the warnings".to_owned()
            }
            Some(newest) if audit.trails == 1 => format!("1 trail, which ends at {newest}"),
            Some(newest) => format!("{} trails, of which the last ends at {newest}", audit.trails),
            None => "not checked: no source has audit records".to_owned(),
        }
    }

    fn key_fields(&self) -> Fields {
        let Plan { changes, result, ended, .. } = self.plan;
        let merged = &ended.merged;
        let materials = merged.materials.iter().filter(|(key, _)| !merged.keys.contains(key));
        let objects = merged.objects.iter().map(|(key, id)| format!("{key} object {id}"));
        let without_material = changes.deleted_materials.iter();
        let without_material = without_material.filter(|(key, it)| !result.has_token(key, it));
        let without_material: BTreeSet<&KeyId> = without_material.map(|(key, _)| key).collect();
        let resurrected = self.args.resurrect.iter().filter(|key| result.key(key).is_some());
        let aliases = merged.changed_aliases.iter().map(|(account, it)| format!("{account} {it}"));
        fields![
            KeysMerged = strings(&merged.keys),
            KeyMaterialsMerged =
                strings(materials.map(|(key, it)| format!("{key} {it}")).chain(objects)),
            DeletedLater = strings(changes.deleted.iter().map(|tombstone| tombstone.key)),
            MaterialDeletedLater = strings(without_material),
            Resurrected = strings(resurrected),
            DeletionScheduledLater = strings(&merged.scheduled_keys),
            KeyDeletionsCancelled = strings(&ended.spared_keys),
            KeysChangedLater = strings(&ended.changed_keys),
            KeysKeptDisabled = strings(&merged.closed_keys),
            AliasesChangedLater = strings(aliases),
            KeyStoresDisconnected = strings(&ended.key_stores)
        ]
    }

    fn access_fields(&self) -> Fields {
        let ended = &self.plan.ended;
        let certificates =
            ended.certificates.iter().map(|(arn, serial)| format!("{arn} {}", hex::encode(serial)));
        fields![
            SessionsEnded = ended.sessions,
            ApprovalsEnded = ended.approvals,
            BreakGlassSealsEnded = strings(&ended.seals),
            OperatorsDisabled = strings(&ended.operators),
            PrincipalsDisabledLater = strings(&ended.principals),
            CertificatesRevokedLater = strings(certificates),
            AccessKeysRevokedLater = strings(&ended.access_keys),
            GrantsRevokedLater = grants(&ended.grants),
            AuthoritiesRemovedLater = strings(ended.authorities.iter().map(hex::encode)),
            OidcProvidersDeletedLater = strings(&ended.providers),
            EntitiesChangedLater = strings(&ended.changed_entities)
        ]
    }

    fn loss_fields(&self) -> Fields {
        let Plan { ended, audit, .. } = self.plan;
        let merged = &ended.merged;
        let keys: BTreeSet<&KeyId> = merged.lost_keys.keys().chain(&audit.keys).collect();
        let known = merged.lost_materials.keys().map(|(key, it)| format!("{key} {it}"));
        let objects = merged.lost_objects.keys().map(|(key, id)| (key, &**id));
        let objects: BTreeSet<_> =
            objects.chain(audit.objects.iter().map(|(key, id)| (key, &**id))).collect();
        let objects = objects.into_iter().map(|(key, id)| format!("{key} object {id}"));
        let recorded = audit.materials.iter();
        let recorded = recorded.map(|(key, at)| format!("{key} (added {})", format_time(*at)));
        let mut undone: Vec<_> = audit.restrictions.iter().collect();
        undone.sort_by_key(|(_, at)| **at);
        let undone = undone.into_iter();
        let undone = undone.map(|((name, it), at)| format!("{} {name} {it}", format_time(*at)));
        fields![
            PrincipalsLost = strings(&ended.lost_principals),
            AccessKeysLost = strings(&ended.lost_access_keys),
            GrantsLost = grants(&(&merged.omitted_grants - &audit.revoked_grants)),
            RevocationsLost = strings(undone),
            KeyMaterialsLost = strings(known.chain(recorded).chain(objects)),
            KeysLost = strings(keys)
        ]
    }

    fn print_notes(&self) {
        if self.plan.changes.later.is_empty() && self.store.is_none() && !self.args.rehearsal {
            outln!(
                "\nWithout a store or a later source, keys that were created after the backup are missing, \
                 and keys that were deleted after it are back."
            );
        }
        if !self.plan.changes.deleted.is_empty() {
            outln!(
                "\nThe keys in DeletedLater were deleted after the backup, and are not restored. To \
                 restore some of them, run the command with an empty data directory and \
                 --resurrect KEY for each."
            );
        }
        if self.args.dry_run {
            outln!("\nThis is only the plan: nothing was changed.");
        }
    }

    fn print_next_steps(&self) {
        let Plan { config, first, result, .. } = self.plan;
        let peers: Vec<String> = result.peer_regions().map(|it| it.region.to_string()).collect();
        if !peers.is_empty() {
            outln!(
                "\nMulti-Region keys cannot be used until this Region has caught up with one of \
                 these Regions: {}. To check, use `keyward region status`. If this node's address \
                 is new, create a new peer bundle here (`keyward region peer-bundle`), and add it \
                 in each of those Regions (`keyward region add`). If they are lost or were restored \
                 too, run `keyward region admit`.",
                peers.join(", ")
            );
        }
        let certificate = first.operator.as_ref().map_or("   # operators keep their certificates".to_owned(), |operator| {
            format!(
                " \\\n                              KEYWARD_OPERATOR_CERT={} KEYWARD_OPERATOR_KEY={}",
                operator.certificate_file.display(),
                operator.key_file.as_ref().map_or("YOUR_PRIVATE_KEY".to_owned(), |it| it.display().to_string())
            )
        });
        let (address, ca) = (config.address(), config.tls.authority.display());
        let connect = format!("export KEYWARD_ENDPOINTS={address} KEYWARD_CA={ca}{certificate}");
        let (node, start) = (first.node, self.args.node.server_command());
        if self.args.rehearsal {
            return outln!(
                "\nThe rehearsal is ready. Its files open every key of the Region.
  1. Start it:         {start}
  2. Connect to it:    {connect}
  3. When you are done, stop it, and delete its files."
            );
        }
        if result.version() < keyward_state::RegionVersion::PEER_ROOTS && self.plan.is_locked() {
            outln!(
                "\nThe backup is of an earlier release. Before you add nodes, run `keyward cluster upgrade finalize`."
            );
        } else if result.version() < keyward_state::RegionVersion::SEALED_NODE_KEYS {
            outln!(
                "\nThe backup is of an earlier release, so this node's TLS key is not sealed yet. Once \
                 the node runs, seal it with `keyward cluster upgrade finalize`."
            );
        }
        if self.plan.is_locked() {
            outln!(
                "\nUntil a second node has joined, this one is locked after each start. Unlock it from the machine \
                 with the recovery key: keyward root unlock {address} --recovery-key FILE"
            );
        }
        if self.args.has_kit {
            return outln!(
                "\nThe Region is restored, with node {node} as its only member. Run `keyward setup kits` for \
                 the invitations of the other nodes, and install their kits."
            );
        }
        outln!(
            "\nThe Region is restored, with node {node} as its only member.
  1. Start it:         systemctl start keyward   (or: {start})
  2. Connect to it:    {connect}
  3. Add more nodes:   keyward cluster invite    (with empty data directories: the lost nodes are rejected)"
        );
        if self.store.is_some() || result.journal().is_required {
            let key = match result.recovery_key {
                Some(_) => "",
                None => "   (first: keyward recovery-key set FILE.pub)",
            };
            outln!("  4. Back it up again: keyward backup run --follow --to STORE{key}");
        }
    }
}

fn grants(grants: &BTreeSet<(KeyId, keyward_state::GrantId)>) -> Value {
    strings(grants.iter().map(|(key, id)| format!("{key} {}", hex::encode(id))))
}
