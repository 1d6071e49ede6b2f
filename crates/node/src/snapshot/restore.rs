//! `keyward snapshot restore`: creates a Region again from its backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, ValueEnum};
use keyward_audit::{RealFiles, Record, Trail, TrailConfig, Value as Recorded, node_of};
use keyward_authority::{fingerprint, signing_request};
use keyward_connection::{PrivateKeyPem, TlsFiles};
use keyward_console::output::{Format, errln, outln, print_fields};
use keyward_console::{ConnectArgs, Failure, pem};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{RootCopy, RootId};
use keyward_model::{DomainKeyId, KeyId, NodeId, Timestamp};
use keyward_raft::{RocksStore, initialize_restored};
use keyward_service::open_authority;
use keyward_snapshot::{Header, SnapshotError};
use keyward_state::{
    Batch, EndedAccess, RestorePlan, State, Store, Table, Timers, restore as restore_state,
};
use serde_json::json;
use tokio::runtime::Handle;

use super::RootsArgs;
use super::authorities::{check_authority, succession};
use super::content::{Importer, Preamble, SnapshotContent, open, read_preamble};
use super::ended_access::{self, strings};
use super::file_rollback::FileRollback;
use super::inspect::format_time;
use super::later_deletions::LaterDeletions;
use super::offline_hsm::{OfflineHsm, path_string};
use super::operator::NewOperator;
use super::recovery::{RecoveryKeyArgs, TrustedKey};
use super::restore_error::RestoreError;
use super::running_members::{describe, query_members};
use super::verify::node_config;
use crate::config::{Config, TimerProfile};
use crate::recovery_key::HOW_TO_SET;
use crate::setup::{self, NodeArgs};

/// The node ids of a restored Region start this far above those in the backup, plus a random part.
/// Nodes may have joined after the backup, or in another restore, and no id may be used twice.
const NODE_ID_DISTANCE: u64 = 1000;
const NODE_ID_RANDOM: u64 = 100_000;

#[derive(Args, Clone, Debug)]
pub struct RestoreArgs {
    /// The snapshot
    file: PathBuf,
    #[command(flatten)]
    recovery: RecoveryKeyArgs,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    roots: RootsArgs,
    /// Create a new operator, and write its certificate and private key to this directory [default
    /// with --recovery-key: the directory of the node's certificate]
    #[arg(long, value_name = "DIR")]
    operator_out: Option<PathBuf>,
    /// Do not restore keys that were deleted after the backup, nor certificates, principals, access
    /// keys and grants that were revoked. Needs what is left of the lost Region: the data directory
    /// of a lost node, or a later snapshot. Can be given several times
    #[arg(long, value_name = "DIR|FILE")]
    tombstones: Vec<PathBuf>,
    /// Restore this key, although it was deleted after the backup. Can be given several times
    #[arg(long, value_name = "KEY")]
    resurrect: Vec<KeyId>,
    /// Restore although nodes of the Region are still running. What they acknowledged since the
    /// backup is lost, and there are two Regions of the same name until these nodes are stopped
    #[arg(long, alias = "over-a-living-region")]
    allow_running_region: bool,
}

/// The first node of the restored Region.
struct FirstNode {
    node: NodeId,
    /// The node's certificate, then the cross-certificates of former authorities.
    chain: Vec<Vec<u8>>,
    private_key: zeroize::Zeroizing<Vec<u8>>,
    authority: Vec<u8>,
    operator: Option<NewOperator>,
}

/// The result of a restore.
struct Restored {
    history: [u8; 16],
    content: SnapshotContent,
    /// Keys that were deleted after the backup, and not restored.
    deleted: BTreeSet<KeyId>,
    /// Keys with imported material that was deleted after the backup, and not restored.
    without_material: BTreeSet<KeyId>,
    ended: EndedAccess,
    /// Files of a lost node, at their new paths.
    moved_aside: Vec<PathBuf>,
}

pub async fn restore(
    connect: &ConnectArgs,
    format: Format,
    args: RestoreArgs,
) -> Result<(), Failure> {
    let header = open(&args.file, "restoring")?.header().clone();
    let mut new_config = FileRollback::default();
    let (config, unlocked) =
        configure(&args, &header, args.recovery.read(connect)?, &mut new_config).await?;
    if let Some(id) = config.node.id {
        return Err(RestoreError::NodeIdInConfig(id).into());
    }
    let (mut rollback, draft_directory) = FileRollback::begin(&config)?;
    // The restored node has a new id, so it would reject these files at the end of the restore.
    if let Ok(Some(node)) = node_of(&RealFiles, &config.audit_directory()) {
        let directory = path_string(&config.audit_directory());
        return Err(Failure::new(format!("{directory} has the audit trail of node {node}"))
            .next("move its files to another directory, and restore again"));
    }
    // If something else decrypts the snapshot, this node's own root need not exist yet.
    let create = unlocked.is_some() || !args.roots.roots_of.is_empty();
    if create {
        rollback.will_create_root(&config.root);
    }
    let offline_hsm = match unlocked {
        Some(unlocked) => unlocked.add_roots(&config, &args.roots, create).await?,
        None => OfflineHsm::open(&config, &args.roots, create).await?,
    };
    let preamble = open_preamble(&args.file, &offline_hsm).await?;
    let first = prepare_first_node(&args, &config, &preamble, &offline_hsm)?;
    let running = query_members(&first.tls(), &preamble.position.members).await?;
    if !running.is_empty() && !args.allow_running_region {
        let nodes = describe(&running, &preamble.position.members);
        return Err(RestoreError::StillRunning { region: header.region, nodes }.into());
    }
    let region_id = header.region_id().map_err(Failure::from_error)?;
    let mut later = LaterDeletions::read(&offline_hsm, &args.tombstones, region_id).await?;
    later.remove_known(&preamble.state);
    check_resurrections(&args.resurrect, &later)?;
    let restored =
        fill_stores(&args, &config, &offline_hsm, &later, &first, &preamble, &draft_directory)
            .await?;
    let restored = first.install(&config, restored, &mut rollback).await?;
    record(&config, &mut rollback, &header, &first, &restored).await?;
    rollback.finish(&config, &draft_directory)?;
    new_config.commit();
    print_summary(format, &args, &config, &header, &first, &later, &restored);
    Ok(())
}

/// Returns the node's configuration, which is written if there is none. With a recovery key, also
/// returns an HSM that decrypts the snapshot: nothing is written for a snapshot that the key rejects.
async fn configure(
    args: &RestoreArgs,
    header: &Header,
    key: Option<TrustedKey>,
    rollback: &mut FileRollback,
) -> Result<(Config, Option<OfflineHsm>), Failure> {
    let path = &args.node.config;
    let needs_own_root = key.is_none() && args.roots.roots_of.is_empty();
    let existing = (needs_own_root || Config::exists(path)).then(|| node_config(path, header));
    let existing = existing.transpose()?;
    let (mut unlocked, mut timers) = (None, TimerProfile::Default);
    if let Some(key) = key {
        let offline_hsm = OfflineHsm::unlock(&args.file, key, existing.as_ref()).await?;
        let facts = open_preamble(&args.file, &offline_hsm).await?.state.region;
        timers = facts.and_then(|facts| profile_of(facts.timers)).unwrap_or(timers);
        unlocked = Some(offline_hsm);
    }
    let region = header.region().map_err(Failure::from_error)?;
    Ok((setup::configure(&args.node, &region, timers, rollback)?, unlocked))
}

fn profile_of(timers: Timers) -> Option<TimerProfile> {
    TimerProfile::value_variants().iter().copied().find(|profile| profile.timers() == timers)
}

/// Reads the snapshot up to its keys, and opens all domain keys.
async fn open_preamble(file: &Path, offline_hsm: &OfflineHsm) -> Result<Preamble, Failure> {
    let reader = open(file, "opening")?;
    let opener = offline_hsm.opener(reader.header()).await?;
    let preamble = RealEnv.blocking(move || read_preamble(reader, opener)).await?;
    OfflineHsm::open_domain_keys(&offline_hsm.hsm, &preamble.state).await?;
    Ok(preamble)
}

fn check_resurrections(keys: &[KeyId], later: &LaterDeletions) -> Result<(), RestoreError> {
    for key in keys {
        if !later.contains(key) {
            return Err(RestoreError::NotDeleted(*key));
        }
        if key.is_multi_region() {
            return Err(RestoreError::MultiRegion(*key));
        }
    }
    Ok(())
}

/// Returns the failure of a configuration whose timers are not those of the Region.
fn timers_failure(region: Timers, configured: TimerProfile) -> Failure {
    let name = |profile: TimerProfile| {
        profile.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    };
    let configured = name(configured);
    match profile_of(region) {
        Some(profile) => {
            let expected = name(profile);
            Failure::new(format!(
                "the snapshot's Region uses the timers '{expected}', but the configuration says \
                 '{configured}'"
            ))
            .next(format!("set `timers = \"{expected}\"` at the top of the configuration"))
        }
        None => Failure::new(
            "the snapshot's Region uses timers that this version of keyward does not know",
        )
        .next("restore it with the version that `keyward snapshot inspect` shows"),
    }
}

/// Checks that the configuration fits the Region. Chooses the node's id, and issues the node's
/// certificate.
fn prepare_first_node(
    args: &RestoreArgs,
    config: &Config,
    preamble: &Preamble,
    offline_hsm: &OfflineHsm,
) -> Result<FirstNode, Failure> {
    let facts = preamble.state.region.as_ref().ok_or_else(|| {
        Failure::from_error(SnapshotError::Rows("they belong to no Region".to_owned()))
    })?;
    if facts.timers != config.timers.timers() {
        return Err(timers_failure(facts.timers, config.timers));
    }
    let authority = facts.ca_certificate.clone();
    let succession = succession(&offline_hsm.hsm, &preamble.state)?;
    // A recovery key knows its Region better than the files of this machine do.
    if offline_hsm.recovery_key.is_none() {
        check_authority(config, &authority, &succession)?;
    }
    let mut random = [0; 8];
    RealEnv.entropy().fill(&mut random);
    let distance = NODE_ID_DISTANCE + u64::from_le_bytes(random) % NODE_ID_RANDOM;
    let highest_member = preamble.position.members.keys().copied().max().unwrap_or(0);
    let node = preamble.state.unused_node_id(distance).max(highest_member + distance);
    let issuer = open_authority(&offline_hsm.hsm, facts).map_err(Failure::from_error)?;
    let (private_key, request) = signing_request().map_err(Failure::from_error)?;
    let hosts = setup::first_hosts(config);
    let now = Timestamp(RealEnv.wall_now_ms());
    let issued = issuer
        .issue_node(&request, node, &hosts, &*RealEnv.entropy(), now)
        .map_err(Failure::from_error)?;
    // Some callers still trust only a former one.
    let chain = [vec![issued.certificate], succession.chain].concat();
    let beside_node = offline_hsm.recovery_key.as_ref().and(config.tls.certificate.parent());
    let operator = (args.operator_out.as_deref().or(beside_node))
        .map(|directory| NewOperator::issue(&issuer, &preamble.state, node, directory))
        .transpose()?;
    Ok(FirstNode { node, chain, private_key, authority, operator })
}

/// Imports the snapshot into stores in the draft directory, and checks every sealed token. Then
/// changes the imported state into that of the restored Region.
async fn fill_stores(
    args: &RestoreArgs,
    config: &Config,
    offline_hsm: &OfflineHsm,
    later: &LaterDeletions,
    first: &FirstNode,
    preamble: &Preamble,
    draft_directory: &Path,
) -> Result<Restored, Failure> {
    let reader = open(&args.file, "restoring")?;
    let opener = offline_hsm.opener(reader.header()).await?;
    let deleted = later.keys_except(&args.resurrect);
    let (hsm, runtime, skipped) =
        (Arc::clone(&offline_hsm.hsm), Handle::current(), deleted.clone());
    let directory = draft_directory.to_owned();
    let fill = move || -> Result<_, RestoreError> {
        let store_error = |why: std::io::Error| SnapshotError::Io(why);
        let store =
            RocksStore::open(&directory.join("state"), &Table::STATE).map_err(store_error)?;
        let log = RocksStore::open(&directory.join("log"), &Table::LOG).map_err(store_error)?;
        let importer =
            Importer { hsm: &hsm, store: &store, keep_tokens: true, deleted: &skipped, runtime };
        let content = importer.import(reader, opener)?;
        Ok((content, store, log))
    };
    let (mut content, store, log) = RealEnv.blocking(fill).await?;
    content.trailer.verify(&first.authority).map_err(Failure::from_error)?;
    let (roots, copies) = roots_of_node(offline_hsm, &content.state).await?;
    let mut history = [0; 16];
    RealEnv.entropy().fill(&mut history);
    let plan = RestorePlan {
        history,
        node: first.node,
        lost: preamble.position.members.clone(),
        roots,
        copies,
        deleted: later.tombstones(&deleted, &content.state),
        deleted_materials: content.state.imports_deleted_later(&later.materials),
        later: later.states.clone(),
        operator: first
            .operator
            .as_ref()
            .map(|it| (it.arn.clone(), (it.issued.serial.clone(), it.issued.not_after))),
    };
    let without_material = plan.deleted_materials.iter().map(|(key, _)| *key).collect();
    let (node, address) = (first.node, config.address());
    let apply_plan = move || -> Result<_, Failure> {
        let mut batch = Batch::default();
        let ended =
            restore_state(&mut content.state, &mut batch, &plan).map_err(Failure::from_error)?;
        let written = store
            .write(batch, true)
            .and_then(|()| initialize_restored(&log, &store, node, &address));
        written.map_err(|e| Failure::new(format!("cannot write the stores: {e}")))?;
        Ok((content, ended))
    };
    let (content, ended) = RealEnv.blocking(apply_plan).await?;
    Ok(Restored { history, content, deleted, without_material, ended, moved_aside: Vec::new() })
}

/// Returns the node's own roots. Also seals each domain key for every root that lacks a copy, and returns these copies.
async fn roots_of_node(
    offline_hsm: &OfflineHsm,
    state: &State,
) -> Result<(Vec<RootId>, Vec<(DomainKeyId, RootCopy)>), Failure> {
    if offline_hsm.own.is_empty() {
        return Err(Failure::new(format!(
            "the node's own root could not be opened: {}",
            offline_hsm.unavailable.join("; ")
        ))
        .next(
            "check [root] in the configuration: the restored node must unseal the domain keys without the \
             roots of other nodes",
        ));
    }
    for spec in &offline_hsm.own_specs {
        spec.check_version(state.version()).map_err(|why| {
            Failure::new(why).next(
                "the snapshot is from before that: restore it with a root in a file, finalize, and \
                 then run `keyward root rotate`",
            )
        })?;
    }
    let mut copies = Vec::new();
    for root in &offline_hsm.own {
        // The restore drops a pending domain key that did not open.
        let lacking = state.domain_keys_without(root).into_iter();
        for id in lacking.filter(|id| offline_hsm.hsm.has_domain_key(*id)) {
            let copy =
                offline_hsm.hsm.copy_for_root(id, root).await.map_err(Failure::from_error)?;
            copies.push((id, copy));
        }
    }
    Ok((offline_hsm.own.clone(), copies))
}

impl FirstNode {
    /// Returns the node's certificate, private key and authority.
    fn tls(&self) -> TlsFiles {
        let text = |label, der: &[u8]| pem::encode(label, der).as_bytes().to_vec();
        TlsFiles {
            certificate: pem::encode_chain(&self.chain).into_bytes(),
            private_key: PrivateKeyPem::new(text("PRIVATE KEY", &self.private_key)),
            authority: text("CERTIFICATE", &self.authority),
        }
    }

    /// Installs the node's certificate and private key, and the certificate of the Region's
    /// authority. The files of a lost node are moved aside.
    async fn install(
        &self,
        config: &Config,
        mut restored: Restored,
        rollback: &mut FileRollback,
    ) -> Result<Restored, Failure> {
        let tls = &config.tls;
        for file in [&tls.certificate, &tls.private_key] {
            restored.moved_aside.extend(rollback.move_aside(file)?);
            if let Some(directory) = file.parent() {
                fs::create_dir_all(directory)
                    .map_err(super::restore_error::io_error("create", directory))?;
            }
        }
        rollback.will_create(&tls.certificate);
        pem::write_text(&tls.certificate, &pem::encode_chain(&self.chain), 0o644)?;
        rollback.will_create(&tls.private_key);
        pem::write(&tls.private_key, "PRIVATE KEY", &self.private_key, 0o600)?;
        // The Region's authority is replaced when a node is removed. So the file may hold an older
        // or a newer authority than the backup.
        if tls.authority.exists() && !pem::authorities(&tls.authority)?.contains(&self.authority) {
            restored.moved_aside.extend(rollback.move_aside(&tls.authority)?);
        }
        if !tls.authority.exists() {
            rollback.will_create(&tls.authority);
            pem::write(&tls.authority, "CERTIFICATE", &self.authority, 0o644)?;
        }
        if let Some(operator) = &self.operator {
            restored.moved_aside.extend(operator.install(rollback)?);
        }
        Ok(restored)
    }
}

/// Writes the audit record, before the restore takes effect.
async fn record(
    config: &Config,
    rollback: &mut FileRollback,
    header: &Header,
    first: &FirstNode,
    restored: &Restored,
) -> Result<(), Failure> {
    let audit_error = |error: keyward_audit::AuditError| {
        Failure::new(format!("cannot write the audit trail: {error}; nothing was restored"))
    };
    rollback.will_create(&config.audit_directory());
    let trail_config = TrailConfig {
        segment_bytes: config.audit.segment_bytes,
        ..TrailConfig::new(config.audit_directory(), first.node, config.node.region.clone())
    };
    let (trail, _) = RealEnv
        .blocking(move || Trail::open(&RealEnv, Arc::new(RealFiles), trail_config))
        .await
        .map_err(audit_error)?;
    let history = hex::encode(restored.history);
    let applied = i64::try_from(header.applied).unwrap_or(i64::MAX);
    let mut details = vec![
        ("snapshotTaken", Recorded::Int(header.taken_ms)),
        ("snapshotApplied", Recorded::Int(applied)),
        ("snapshotHistory", Recorded::Str(&header.history)),
        ("history", Recorded::Str(&history)),
    ];
    details.extend(first.operator.iter().map(|it| ("operatorArn", Recorded::Str(it.arn.as_str()))));
    let now = Timestamp(RealEnv.wall_now_ms());
    let event = Record::service_event("RestoreRegion", now, &config.node.region, &details);
    trail.append(&event).map_err(audit_error)?.await.map_err(audit_error)?;
    trail.close().await.map_err(audit_error)
}

fn print_summary(
    format: Format,
    args: &RestoreArgs,
    config: &Config,
    header: &Header,
    first: &FirstNode,
    later: &LaterDeletions,
    restored: &Restored,
) {
    let state = &restored.content.state;
    let lost: BTreeMap<_, _> = state.lost.iter().collect();
    let scheduled_later: Vec<&KeyId> = later
        .pending_deletion
        .iter()
        .filter(|key| state.key(key).is_some_and(|key| key.deletion_date.is_none()))
        .filter(|key| !restored.ended.spared_keys.contains(key))
        .collect();
    let mut fields = vec![
        ("Region", json!(header.region)),
        ("RegionId", json!(header.region_id)),
        ("History", json!(hex::encode(restored.history))),
        ("NodeId", json!(first.node)),
        ("AsOf", json!(format_time(header.region_time_ms))),
        ("Keys", json!(state.key_count())),
        ("KeyMaterialsVerified", json!(restored.content.token_count)),
        ("DeletedLater", strings(restored.deleted.iter())),
        ("MaterialDeletedLater", strings(restored.without_material.iter())),
        ("Resurrected", strings(args.resurrect.iter())),
        ("DeletionScheduledLater", strings(scheduled_later.iter())),
        ("LostNodes", strings(lost.iter().map(|(node, at)| format!("node {node} ({at})")))),
        ("MovedAside", strings(restored.moved_aside.iter().map(|path| path.display()))),
    ];
    fields.extend(ended_access::fields(&restored.ended));
    let config_path = std::path::absolute(&args.node.config).ok().filter(|path| path.exists());
    let recovery_key = state.recovery_key.as_ref().map(|key| fingerprint(&key.public_key));
    fields.extend([
        ("RecoveryKey", json!(recovery_key.map(hex::encode))),
        ("Config", json!(config_path)),
        ("Ca", json!(config.tls.authority)),
    ]);
    let mut warnings = ended_access::warnings(&restored.ended, &later.states, state);
    if args.allow_running_region {
        warnings.push(
            "The nodes in LostNodes may still run. They keep serving while they have a majority, \
             but suspend if they all restart while the restored node can reach them. If this is a \
             test, keep it from reaching them, and stop it when you are done."
                .to_owned(),
        );
    }
    if header.has_recovery_key() && recovery_key.is_none() {
        warnings.push(format!(
            "The recovery key was replaced or removed after the backup, so the Region now has none. \
             Set one: {HOW_TO_SET}"
        ));
    }
    if let Some(operator) = &first.operator {
        fields.extend([
            ("OperatorArn", json!(operator.arn.as_str())),
            ("OperatorCert", json!(operator.certificate_file)),
            ("OperatorKey", json!(operator.key_file)),
        ]);
        if state.approval_rule.is_some() {
            warnings.push(
                "The two-person rule is on, so inviting nodes needs a second operator. If none has \
                 a certificate left, run `keyward cluster recover-operator --operator NAME --out \
                 DIR` before you start the node."
                    .to_owned(),
            );
        }
    }
    if format == Format::Json {
        fields.push(("Warnings", json!(warnings)));
        return print_fields(format, &fields);
    }
    print_fields(format, &fields);
    for warning in warnings {
        errln!("\nwarning: {warning}");
    }
    if args.tombstones.is_empty() {
        outln!(
            "\nIf keys were deleted after the backup, they are back: no --tombstones were given, so \
             their deletion is not known here."
        );
    }
    if !restored.deleted.is_empty() {
        outln!(
            "\nThe keys in DeletedLater were deleted after the backup, and were not restored. To \
             restore some of them, run the command again with an empty data directory and \
             --resurrect KEY for each."
        );
    }
    if !scheduled_later.is_empty() {
        outln!(
            "\nThe keys in DeletionScheduledLater were scheduled for deletion after the backup, and \
             the restore has cancelled that. Schedule their deletion again if you still want it."
        );
    }
    let peers: Vec<String> = state.peer_regions().map(|peer| peer.region.to_string()).collect();
    if !peers.is_empty() {
        outln!(
            "\nMulti-Region keys cannot be used until this Region has caught up with one of these \
             Regions: {}. To check, use `keyward region status`. If this node's address is new, \
             create a new peer bundle here (`keyward region peer-bundle`), and add it in each of \
             those Regions (`keyward region add`).",
            peers.join(", ")
        );
    }
    let certificate = first.operator.as_ref().map_or(String::new(), |operator| {
        format!(
            " \\\n                              KEYWARD_OPERATOR_CERT={} KEYWARD_OPERATOR_KEY={}",
            operator.certificate_file.display(),
            operator.key_file.display()
        )
    });
    outln!(
        "\nThe Region is restored, with node {} as its only member.
  1. Start it:         systemctl start keyward   (or: {})
  2. Connect to it:    export KEYWARD_ENDPOINTS={} KEYWARD_CA={}{certificate}
  3. Add more nodes:   keyward cluster invite    (with empty data directories: the lost nodes are rejected)",
        first.node,
        args.node.server_command(),
        config.address(),
        config.tls.authority.display(),
    );
}
