//! What the operator must know or do after a restore.

use std::collections::BTreeSet;

use keyward_commands::recovery_key::HOW_TO_SET;
use keyward_hsm::RootKind;
use keyward_roots::RootSpec;
use keyward_state::{LossCause, State, TOMBSTONE_KEPT_DAYS};
use keyward_terminal::output::format_time;

use super::plan::Plan;
use super::{RestoreArgs, StoreContents};

/// Returns the warnings. The losses of keys come last, where a terminal shows them.
pub fn warnings(args: &RestoreArgs, store: Option<&StoreContents>, plan: &Plan) -> Vec<String> {
    let mut warnings = if args.rehearsal { Vec::new() } else { follow_ups(args, plan) };
    warnings.extend(plan.version_warning());
    warnings.extend(unadmitted_root(plan).or(other_root(plan)).filter(|_| !args.rehearsal));
    for (trail, why) in &plan.audit.damaged {
        let trail = trail.display();
        warnings.push(format!("The lists may lack changes that are recorded in {trail}: {why}."));
    }
    if let Some((_, why)) = &args.later.with_gaps {
        warnings.push(format!(
            "CHANGES ARE LOST: {why}. The keys and revocations in the intact parts after that are \
             merged. The lists have the lost ones only as far as later parts or audit records show them."
        ));
    }
    if let Some((trail, why)) = plan.audit.damaged_earlier.first_key_value() {
        let (count, trail) = (plan.audit.damaged_earlier.len(), trail.display());
        warnings.push(format!(
            "{count} audit trails of nodes that left before the backup are damaged. The first: {trail}: {why}."
        ));
    }
    if let Some(store) = store {
        warnings.extend(store.guesses.iter().cloned());
        for (what, causes) in [
            ("snapshots of unknown histories", &store.unread_snapshots),
            ("audit files from before the backup", &plan.audit.unread),
        ] {
            if let Some(first) = causes.first() {
                warnings
                    .push(format!("{} {what} were not read. The first: {first}.", causes.len()));
            }
        }
    }
    if !plan.more_stores.is_empty() {
        warnings.push(format!(
            "The Region was backed up to {}. Each of these may be the only one with some keys, so pass \
             all that are left as --from.",
            plan.more_stores.join(" and ")
        ));
    }
    let unmerged = plan.ends.unmerged.iter();
    warnings.extend(unmerged.map(|end| format!("KEYS AND REVOCATIONS MAY BE LOST: {end}.")));
    let merged = &plan.ended.merged;
    if !merged.spared_objects.is_empty() {
        let objects = merged.spared_objects.iter().map(|(key, id)| format!("{key} object {id}"));
        warnings.push(format!(
            "One history has destroyed these objects, but another one still serves them, so they stay: {}. If \
             they are not needed, let a KMIP client destroy them again.",
            Vec::from_iter(objects).join(", ")
        ));
    }
    let causes: BTreeSet<_> = merged
        .lost_keys
        .values()
        .chain(merged.lost_materials.values())
        .chain(merged.lost_objects.values())
        .collect();
    warnings.extend(causes.into_iter().map(|cause| {
        let why = match cause {
            LossCause::Unopened if args.later.with_gaps.is_some() => {
                "their material is in a part that cannot be used, or no available root opens it. Look \
                 for another copy of the store, or pass a node's data as --from, with --roots-of"
            }
            LossCause::Unopened => {
                "none of the available roots opens them. Also pass the roots of that source's node: \
                 --roots-of FILE, with its configuration or its roots.toml. If you have moved the \
                 root's files, correct their paths in a copy of FILE"
            }
            LossCause::LaterVersion => {
                "they need a later Region version than the snapshot has. Finalize the upgrade of the \
                 restored Region, and merge the source again"
            }
            LossCause::KeyStore => {
                "their custom key store cannot be added: its credential does not open, or another \
                 store has its name or its token. Restore a snapshot that has the store"
            }
        };
        format!(
            "KEYS ARE LOST: a source has keys or material that are listed in KeysLost or \
             KeyMaterialsLost, but {why}. Keep that source, because it may be their only copy."
        )
    }));
    let is_only_recorded = plan.audit.keys.iter().any(|key| !merged.lost_keys.contains_key(key));
    if is_only_recorded || !plan.audit.materials.is_empty() || !plan.audit.objects.is_empty() {
        warnings.push(
            "KEYS ARE LOST: the audit records show keys, material or objects that no source has. They are \
             listed in KeysLost and KeyMaterialsLost, and what they encrypted cannot be decrypted. \
             If you find a later snapshot or the data directory of a node, pass it as --from. \
             Multi-Region keys return from their replicas, if they have any."
                .to_owned(),
        );
    }
    warnings
}

/// Returns a warning if the restored node would get a file root that the snapshot does not list. It
/// gets the root in its configuration, which `root add` and `root remove` do not update.
fn other_root(plan: &Plan) -> Option<String> {
    let RootSpec::File(root) = &plan.config.root else { return None };
    let prefix = format!("{}:", RootKind::File);
    let why = if plan.has_unlisted_root {
        "The snapshot does not list this root, so it may be one that you have removed"
    } else if plan.backup.state.roots.keys().all(|id| !id.to_string().starts_with(&prefix)) {
        "No root of the snapshot is a plain file"
    } else {
        return None;
    };
    Some(format!(
        "THE ROOT CHANGES: the file {} alone opens all keys of the restored node. {why}. To use another root, \
         name it in [root] before the restore, or run `keyward root rotate` afterwards.",
        root.path.display()
    ))
}

fn follow_ups(args: &RestoreArgs, plan: &Plan) -> Vec<String> {
    let Plan { header, first, result, ended, .. } = plan;
    let has_gaps = args.later.with_gaps.is_some();
    let newest = plan.changes.newest(&plan.backup.state);
    let known_until =
        (!std::ptr::eq(newest, &plan.backup.state) && !has_gaps).then(|| newest.date());
    let source = match known_until {
        Some(_) => "the last change in the sources",
        None if has_gaps => "later parts are lost",
        None => "the end of the backup",
    };
    let unknown = format!(
        "Revocations after {} ({source}) are not known here. Certificates, principals, access keys, \
         grants, policies and keys that were revoked or disabled since then work again. {}",
        format_time(known_until.unwrap_or(result.date()).0),
        match plan.audit.restrictions.is_empty() {
            true => "Look for any in the audit trail, and repeat them.",
            false =>
                "Repeat those that are listed as RevocationsLost, and look for others in the audit trail.",
        }
    );
    let tombstones = format!(
        "Linked Regions send their deletions of access keys and IAM entities again only for \
         {TOMBSTONE_KEPT_DAYS} days. If the backup is older, compare `keyward access-key list` and \
         `keyward principal list` with theirs."
    );
    let no_recovery_key = format!(
        "The recovery key was replaced or removed after the backup, so the Region now has none. Set \
         one: {HOW_TO_SET}"
    );
    let conflicts = format!(
        "Two histories have each changed {}, and only one version is restored. So the principals that \
         depend on it are disabled. Repeat the restrictions of the other history before you enable them.",
        Vec::from_iter(ended.conflicting_entities.iter().map(String::as_str)).join(", ")
    );
    let contested = ended.merged.contested_aliases.iter();
    let contested = format!(
        "Two histories have given these aliases to different keys, so the Region has none of them: {}. Create \
         each one again for the right key.",
        Vec::from_iter(contested.map(|(account, name)| format!("{account} {name}"))).join(", ")
    );
    let can_operate = result.operators().any(|operator| {
        let mut certificates = operator.certificates.values();
        !operator.is_disabled() && certificates.any(|record| !record.revoked && !record.superseded)
    });
    let authority = |state: &State| state.region.as_ref().map(|it| it.ca_certificate.clone());
    let has_replaced_authority = authority(newest) != authority(result);
    let is_old = plan.changes.began > plan.backup.state.date().plus_days(TOMBSTONE_KEPT_DAYS - 1);
    let mut states = plan.changes.later.iter().chain([&plan.backup.state]);
    let sibling_had_rule = states.any(|it| it.journal().is_required && !newest.succeeds(it));
    let all = [
        (true, unknown.as_str()),
        (!ended.conflicting_entities.is_empty(), conflicts.as_str()),
        (!ended.merged.contested_aliases.is_empty(), contested.as_str()),
        (
            result.journal().is_required,
            "The backup rule is on. Until `keyward backup run --follow` runs for the restored Region, \
             it creates no key.",
        ),
        (
            result.journal().is_required && !ended.merged.materials.is_empty(),
            "The key material that was merged only decrypts, until the job has stored it.",
        ),
        (
            sibling_had_rule && !result.journal().is_required,
            "A merged history had the backup rule on, but the restored Region has it off. Once the job \
             runs, run `keyward backup rule enable`.",
        ),
        (
            args.later.newest.is_some(),
            "What was deleted, revoked or disabled after --at stays so. --undo NAME takes back every later \
             change of one key, access key, principal or IAM entity.",
        ),
        (
            args.later.newest.is_some() && !ended.changed_entities.is_empty(),
            "An IAM entity in EntitiesChangedLater is as it was last, with all that it has gained.",
        ),
        (
            args.later.newest.is_some() && !ended.merged.keys.is_empty(),
            "The later keys in KeysMerged keep their last policy, grants and aliases, so check them.",
        ),
        (
            !ended.merged.closed_keys.is_empty(),
            "The keys in KeysKeptDisabled are disabled, because two histories disagree about their \
             state, policy, tags or deletion, because their newest material, state or policy is lost, or because \
             --at has taken back a change of their policy or tags. Check each one \
             before you enable it, and rotate any whose material is lost.",
        ),
        (
            ended.has_exposed_secrets,
            "THE SECRETS OF THIS BACKUP ARE EXPOSED: `keyward secrets replace` ran after it. The \
             Region begins to replace them at its start. Run `keyward \
             secrets replace`, and complete the steps that it lists.",
        ),
        (
            has_replaced_authority,
            "The Region's certificate authority was replaced after the backup, and the former one is \
             back. If it may be in the wrong hands, run `keyward secrets replace`.",
        ),
        (
            has_replaced_authority && result.peer_regions().next().is_some(),
            "Give linked Regions a new peer bundle.",
        ),
        (
            ended.changed_guards,
            "The two-person rule, the admitted kinds of root or the links with other Regions were changed after \
             the backup, and are as in the backup again. Check `keyward approval list`, `keyward root list` and \
             `keyward region status`.",
        ),
        (
            !ended.key_stores.is_empty(),
            "The keys in the stores in KeyStoresDisconnected are unavailable, and the stores have \
             the credentials of the backup. Update those that have changed since, then run `keyward \
             key-store connect`. If the former nodes still serve, do not connect them: deleting a \
             key here would destroy it in their token.",
        ),
        (
            !ended.spared_keys.is_empty(),
            "The keys in KeyDeletionsCancelled were pending deletion, and are disabled. Their \
             deletion may have been cancelled after the backup. Schedule it again if it is still \
             wanted.",
        ),
        (is_old && result.peer_regions().next().is_some(), tombstones.as_str()),
        (
            !ended.seals.is_empty(),
            "The shares of the accounts in BreakGlassSealsEnded open nothing any more. Run `keyward \
             break-glass seal` for each.",
        ),
        (
            !can_operate,
            "No operator of the backup has a valid certificate of this Region. Run `keyward cluster \
             recover-operator` before you start the node.",
        ),
        (
            !ended.operators.is_empty(),
            "The new operator replaces those of earlier restores, which are in OperatorsDisabled. If \
             somebody still needs one, run `keyward principal enable`.",
        ),
        (
            args.allow_running_region,
            "The nodes in LostNodes may still run. They keep serving while they have a majority, but \
             suspend if they all restart while the restored node can reach them. To test a backup, \
             use --rehearsal instead.",
        ),
        (header.has_recovery_key() && result.recovery_key.is_none(), no_recovery_key.as_str()),
        (
            first.operator.is_some() && result.approval_rule().is_some(),
            "The two-person rule is on, so inviting nodes needs a second operator. If none has a \
             certificate left, run `keyward cluster recover-operator --operator NAME --out DIR` \
             before you start the node.",
        ),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn unadmitted_root(plan: &Plan) -> Option<String> {
    let (kinds, provider) =
        (&plan.changes.newest(&plan.backup.state).root_kinds, plan.config.root.provider());
    kinds.check(provider).err()?;
    Some(format!(
        "THE ROOT CHANGES: the restored node has a root of the kind {provider}, but the Region admits only {}. To \
         use such a root, name it in [root] before the restore, or run `keyward root rotate` afterwards.",
        Vec::from_iter(kinds.names()).join(", ")
    ))
}
