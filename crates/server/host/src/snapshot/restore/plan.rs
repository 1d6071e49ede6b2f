//! Reads and checks all inputs of a restore, and works out its result. Nothing here writes.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_model::{KeyId, Timestamp};
use keyward_node::config::{Config, TimerProfile};
use keyward_roots::RootSpec;
use keyward_snapshot::{Header, SnapshotError};
use keyward_state::{
    EndedAccess, RegionFacts, RestorePlan, State, Timers, is_deleted_later, preview_restore,
    sort_by_precedence,
};
use keyward_terminal::{ConnectArgs, Failure};

use super::audit_losses::AuditLosses;
use super::ends::Ends;
use super::first_node::FirstNode;
use super::sources::{self, Origin, Source, Sources};
use super::trails::Known;
use super::{RestoreArgs, StoreContents, target};
use crate::snapshot::content::{SnapshotContent, reopen};
use crate::snapshot::offline_hsm::{OR_RECOVERY_KEY, OfflineHsm};
use crate::snapshot::restore_error::RestoreError;
use crate::snapshot::running_members::{describe, query_members};
use crate::snapshot::verify::node_config;

/// A restore that has changed nothing yet.
pub struct Plan {
    pub header: Header,
    /// The node's configuration. Its file may not exist yet.
    pub config: Config,
    pub backup: SnapshotContent,
    pub first: FirstNode,
    /// The changes to the backup's state, without the node's roots.
    pub changes: RestorePlan,
    /// The state after these changes.
    pub result: State,
    pub ended: EndedAccess,
    pub audit: AuditLosses,
    pub ends: Ends,
    /// The time of the last change in the backup and in the whole snapshots that are merged.
    pub last_change_ms: i64,
    /// Whether the backup rule was on in the newest state.
    pub had_backup_rule: bool,
    /// The stores to which that state was backed up, if the restore was given fewer.
    pub more_stores: Vec<String>,
    /// Whether the node's root exists already, but the snapshot does not list it.
    pub has_unlisted_root: bool,
}

impl Plan {
    /// Returns the plan, and the HSM in which the domain keys are open.
    pub async fn make(
        connect: &ConnectArgs,
        args: &RestoreArgs,
        store: Option<&StoreContents>,
    ) -> Result<(Self, OfflineHsm), Failure> {
        let header = args.header()?;
        let mut offline_hsm = open_hsm(connect, args, &header).await?;
        let reader = reopen(&args.file, &header, "verifying")?;
        let backup = SnapshotContent::read(reader, &offline_hsm).await;
        let backup = backup.map_err(|error| error.in_file(&args.file))?;
        let facts = backup.state.region.clone().ok_or_else(|| {
            Failure::from_error(SnapshotError::Rows("they belong to no Region".to_owned()))
        })?;
        backup.trailer.verify(&facts.ca_certificate).map_err(Failure::from_error)?;
        if backup.state.is_rehearsal() && !args.rehearsal {
            return Err(RestoreError::OfRehearsal.into());
        }
        let config = fitting_config(args, &facts)?;
        // Such a root cannot be created, so this only tells why it does not open.
        let exists = config.root.new_file().is_some_and(|file| file.exists());
        if exists || matches!(config.root, RootSpec::Shamir(_)) {
            offline_hsm = offline_hsm.with_own_root(&config, &args.roots).await?;
        }
        let has_unlisted_root =
            offline_hsm.own.iter().any(|root| !backup.state.roots.contains_key(root));
        let mut sources = Sources::read(&offline_hsm, args, facts.region_id).await?;
        let ends = Ends::merge(store, (args, &offline_hsm), &backup.state, &mut sources).await?;
        let mut states: Vec<_> = sources.states().chain([&backup.state]).collect();
        sort_by_precedence(&mut states, |state| (state.precedence(), state.time));
        let had_backup_rule = states.last().is_some_and(|state| state.journal().is_required);
        let recorded = states.last().into_iter().flat_map(|state| state.store_records());
        let recorded = BTreeSet::from_iter(recorded.filter(|it| !it.is_lost).map(|it| &it.store));
        let is_fewer = store.is_some_and(|store| store.count < recorded.len());
        let more_stores = Vec::from_iter(recorded.into_iter().filter(|_| is_fewer).cloned());
        let mut in_doubt = &ends.contested - &BTreeSet::from_iter(args.resurrect.iter().copied());
        for source in sources.all.iter_mut().filter(|_| args.later.newest.is_some()) {
            let changed = source.content.go_back_to(&backup.state, &args.later.undo);
            in_doubt.extend(changed.map_err(|error| Failure::usage(error.message.to_string()))?);
        }
        check_resurrections(&args.resurrect, &backup.state, &sources)?;
        let first = FirstNode::prepare(args, &config, &offline_hsm, (&backup, &facts), &sources)?;
        target::check_outputs(args, &config, &first)?;
        // The nodes may have moved since the backup.
        let mut members = backup.position.members.clone();
        let mut stored: Vec<_> = sources.all[args.tombstones.len()..].iter().collect();
        sort_by_precedence(&mut stored, |source| {
            (source.state().precedence(), source.state().time)
        });
        members.extend(stored.into_iter().flat_map(|source| source.members.clone()));
        if !args.rehearsal {
            let running = query_members(&first.tls(), &members).await?;
            if !running.is_empty() && !args.allow_running_region {
                let nodes = describe(&running, &members);
                return Err(RestoreError::StillRunning { region: header.region, nodes }.into());
            }
        }

        let taken = sources.all.iter().filter_map(|source| match source.origin {
            Origin::Snapshot { taken_ms } => Some(taken_ms),
            Origin::Incomplete | Origin::Directory(_) => None,
        });
        let last_change_ms = taken.fold(header.taken_ms, i64::max);
        let stored_trails = store.map_or(&[][..], |store| &store.trails);
        let known = Known { backup: &backup.state, backup_ms: header.taken_ms, sources: &sources };
        let (trails, whole) =
            (known.trails(stored_trails).await, Vec::from_iter(known.whole().cloned()));
        let incomplete = (sources.with_origins())
            .find(|(_, origin)| matches!(origin, Origin::Incomplete))
            .map(|(state, _)| state.journal().head());
        let hsm = Arc::clone(&offline_hsm.hsm);
        let resurrect: Vec<_> = args.resurrect.iter().chain(&ends.contested).copied().collect();
        let work_out = move || -> Result<Self, Failure> {
            let state = &backup.state;
            let opens = |secret: keyward_state::SourceSecret<'_>| sources::opens(&hsm, secret);
            let mut changes =
                RestorePlan::from_sources(state, &sources.into_contents(), &resurrect, &opens);
            RealEnv.entropy().fill(&mut changes.history);
            changes.began = Timestamp(RealEnv.wall_now_ms() + state.clock_offset_ms);
            changes.incomplete = incomplete;
            changes.passed.clone_from(&ends.passed);
            changes.node = first.node;
            changes.lost = members;
            changes.rehearsal = first.rehearsal.clone();
            changes.operator = (first.operator.as_ref())
                .map(|it| (it.arn.clone(), (it.issued.serial.clone(), it.issued.not_after)));
            changes.raises_version = true;
            let (mut result, mut ended) =
                preview_restore(state, &changes).map_err(Failure::from_error)?;
            // Finalizing would refuse this too. The restore must succeed, so the Region starts paused.
            if result.changing_roles(state.version()).iter().any(|role| role.is_open) {
                changes.raises_version = false;
                (result, ended) = preview_restore(state, &changes).map_err(Failure::from_error)?;
            }
            let audit = AuditLosses::find(&trails, &result, &whole);
            changes.trail_ends.clone_from(&audit.ends);
            changes.disabled = &audit.keys_to_disable(&result) | &in_doubt;
            if !changes.disabled.is_empty() {
                (result, ended) = preview_restore(state, &changes).map_err(Failure::from_error)?;
            }
            Ok(Self {
                header,
                config,
                backup,
                first,
                changes,
                result,
                ended,
                audit,
                ends,
                last_change_ms,
                had_backup_rule,
                more_stores,
                has_unlisted_root,
            })
        };
        let plan = RealEnv.blocking(work_out).await?;
        if plan.is_locked() && plan.result.recovery_key.is_none() {
            return Err(Failure::new("the restored Region has no recovery key, so nothing could unlock a root of the kind peers")
                .next("name another kind in [root], or pass --root file"));
        }
        Ok((plan, offline_hsm))
    }

    /// Returns whether the restored node needs the recovery key to start.
    pub fn is_locked(&self) -> bool {
        matches!(self.config.root, RootSpec::Peers(_))
    }

    /// Returns what the operator must know if the backup's Region version is too old to be served.
    pub fn version_warning(&self) -> Option<String> {
        let (from, to) = (self.backup.state.version(), self.result.version());
        if !from.is_paused() {
            return None;
        }
        let roles = self.result.changing_roles(from);
        let roles = roles.iter().filter(|role| role.is_open || !to.is_paused());
        let roles = Vec::from_iter(roles.map(|role| role.arn.as_str())).join(", ");
        if to.is_paused() {
            return Some(format!(
                "THE REGION STARTS PAUSED, at Region version {from}. At a later version, these roles \
                 could admit every customer of their issuer: {roles}. Correct them with `keyward \
                 role set-trust`, and run `keyward cluster upgrade finalize`."
            ));
        }
        let mut warning = format!(
            "The restore raises the Region version from {from} to {to}, so releases before 0.20.0 \
             cannot run the restored Region."
        );
        if !roles.is_empty() {
            warning += &format!(
                " These roles test a claim that was ignored so far, and now decide differently: {roles}."
            );
        }
        Some(warning)
    }

    /// Returns the keys that are known to be lost, or to have lost material or objects.
    pub fn lost_keys(&self) -> BTreeSet<KeyId> {
        let (merged, audit) = (&self.ended.merged, &self.audit);
        let of_materials = merged.lost_materials.keys().map(|(key, _)| key);
        let in_sources = merged
            .lost_keys
            .keys()
            .chain(of_materials)
            .chain(merged.lost_objects.keys().map(|(key, _)| key));
        let of_objects = audit.objects.iter().map(|(key, _)| key);
        in_sources
            .chain(&audit.keys)
            .chain(audit.materials.keys())
            .chain(of_objects)
            .copied()
            .collect()
    }
}

/// Checks the node's configuration, and opens the recovery key and all roots that exist.
async fn open_hsm(
    connect: &ConnectArgs,
    args: &RestoreArgs,
    header: &Header,
) -> Result<OfflineHsm, Failure> {
    let (key, path) = (args.recovery.read(connect)?, &args.node.config);
    let needs_own_root = key.is_none() && args.roots.roots_of.is_empty();
    if needs_own_root && args.rehearsal {
        return Err(Failure::usage("a rehearsal has a new root, which does not open the snapshot")
            .next("pass --recovery-key FILE, or the configuration of a node: --roots-of FILE"));
    }
    let existing = (needs_own_root || Config::exists(path)).then(|| node_config(path, header));
    let existing = existing.transpose()?;
    let region = header.region().map_err(Failure::from_error)?;
    let config =
        crate::cluster::config_file::planned_config(&args.node, &region, TimerProfile::Default)?;
    target::check_node(args, &config)?;
    let roots = target::roots_to_open(args);
    match key {
        Some(key) => {
            let unlocked = OfflineHsm::unlock(&args.file, key, existing.as_ref()).await?;
            unlocked.add_roots(&config, &roots, false).await
        }
        None => OfflineHsm::open(&config, &roots, OR_RECOVERY_KEY).await,
    }
}

/// Returns the node's configuration, after checking that it fits the Region.
fn fitting_config(args: &RestoreArgs, facts: &RegionFacts) -> Result<Config, Failure> {
    let timers = profile_of(facts.timers).unwrap_or_default();
    let config = crate::cluster::config_file::planned_config(&args.node, &facts.region, timers)?;
    if facts.timers != config.timers.timers() {
        return Err(timers_failure(facts.timers, config.timers));
    }
    Ok(config)
}

fn profile_of(timers: Timers) -> Option<TimerProfile> {
    TimerProfile::ALL.into_iter().find(|profile| profile.timers() == timers)
}

/// Returns the failure of a configuration whose timers are not those of the Region.
fn timers_failure(region: Timers, configured: TimerProfile) -> Failure {
    let configured = configured.name();
    match profile_of(region) {
        Some(profile) => {
            let expected = profile.name();
            Failure::new(format!(
                "the snapshot's Region uses the timers '{expected}', but the configuration says \
                 '{configured}'"
            ))
            .next(format!("set `timers = \"{expected}\"` at the top of the configuration"))
        }
        None => Failure::new(
            "the snapshot's Region uses timers that this version of keyward does not know",
        )
        .next("restore it with the version that `keyward snapshot show` shows"),
    }
}

fn check_resurrections(
    keys: &[KeyId],
    backup: &State,
    sources: &Sources,
) -> Result<(), RestoreError> {
    for key in keys {
        let has_deleted = |it: &Source| is_deleted_later(backup, slice::from_ref(&it.content), key);
        if !sources.all.iter().any(has_deleted) {
            return Err(RestoreError::NotDeleted(*key));
        }
        if key.is_multi_region() {
            return Err(RestoreError::MultiRegion(*key));
        }
    }
    Ok(())
}
