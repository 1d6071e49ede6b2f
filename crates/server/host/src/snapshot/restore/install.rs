//! Carries out a plan: writes the node's configuration, root, stores and certificates. After a
//! failure, the files are as they were.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use keyward_audit::{RealFiles, Record, Value};
use keyward_env::{Env, RealEnv};
use keyward_hsm::RootCopy;
use keyward_model::{DomainKeyId, RegionVersion, Timestamp};
use keyward_node::config::Config;
use keyward_node::node_key::SealedKey;
use keyward_node::setup::file_rollback::FileRollback;
use keyward_node::{setup, splits_file, unlock};
use keyward_raft::{RocksStore, initialize_restored};
use keyward_snapshot::{RowControl, SnapshotError};
use keyward_splits::Splits;
use keyward_state::{Batch, Change, RestorePlan, State, Store, Table, restore};
use keyward_terminal::{Failure, pem};
use keyward_trail::{Trail, TrailConfig};
use zeroize::Zeroizing;

use super::RestoreArgs;
use super::first_node::FirstNode;
use super::plan::Plan;
use crate::snapshot::content::reopen;
use crate::snapshot::offline_hsm::OfflineHsm;
use crate::snapshot::restore_error::RestoreError;

/// The number of rows in a batch.
const BATCH_ROWS: usize = 2000;

/// Restores the Region. Returns the new paths of a lost node's files that were moved aside.
pub async fn install(
    args: &RestoreArgs,
    plan: &Plan,
    offline_hsm: OfflineHsm,
) -> Result<Vec<PathBuf>, Failure> {
    let mut rollback = FileRollback::default();
    rollback.will_create_directories_above(&setup::absolute(&args.node.config)?);
    let (region, timers) = (&plan.config.node.region, plan.config.timers);
    let config =
        &crate::cluster::config_file::configure(&args.node, region, timers, &mut rollback)?;
    let draft = rollback.begin_restore(config)?;
    rollback.will_create_root(config);
    // A node that has waited here for a founding may hold pads.
    unlock::step(config, Splits::erase_all).await?;
    let offline_hsm = offline_hsm.with_own_root(config, &args.roots).await?;
    if let Some(key) = plan.result.recovery_key.clone().filter(|_| plan.is_locked()) {
        unlock::step(config, move |splits| splits.seal_for_recovery(&key.public_key)).await?;
    }
    splits_file::close(config);
    let copies = copies_for_own_roots(&offline_hsm, &plan.result).await?;
    let changes = RestorePlan { roots: offline_hsm.own.clone(), copies, ..plan.changes.clone() };
    fill_stores(args, plan, &offline_hsm, changes, &draft).await?;
    let key = key_file(plan, &offline_hsm).await?;
    let moved_aside = write_certificates(&plan.first, &key, config, &mut rollback)?;
    record(plan, config, &mut rollback).await?;
    rollback.finish(config, &draft)?;
    Ok(moved_aside)
}

/// Seals each domain key for every root of the node that lacks a copy.
async fn copies_for_own_roots(
    offline_hsm: &OfflineHsm,
    state: &State,
) -> Result<Vec<(DomainKeyId, RootCopy)>, Failure> {
    let (hsm, mut copies) = (&offline_hsm.hsm, Vec::new());
    for root in &offline_hsm.own {
        // The restore drops a pending domain key that did not open.
        for id in state.domain_keys_without(root).into_iter().filter(|id| hsm.has_domain_key(*id)) {
            copies.push((id, hsm.copy_for_root(id, root).await.map_err(Failure::from_error)?));
        }
    }
    Ok(copies)
}

/// Copies the snapshot's rows into new stores in `draft`, and changes them as planned. The tokens of
/// deleted keys never reach the disk.
async fn fill_stores(
    args: &RestoreArgs,
    plan: &Plan,
    offline_hsm: &OfflineHsm,
    changes: RestorePlan,
    draft: &Path,
) -> Result<(), Failure> {
    let mut reader = reopen(&args.file, &plan.header, "restoring")?;
    let opener = offline_hsm.opener(&mut reader).await?;
    let (mut state, address, draft) =
        (plan.backup.state.clone(), plan.config.address(), draft.to_owned());
    let fill = move || -> Result<(), Failure> {
        let failed = |error| Failure::new(format!("cannot write the stores: {error}"));
        let mut changed = Batch::default();
        restore(&mut state, &mut changed, &changes).map_err(Failure::from_error)?;
        let deleted = changed.changes.iter().filter_map(|change| match change {
            Change::Delete(Table::Tokens, material) => Some(material.clone()),
            _ => None,
        });
        let deleted: BTreeSet<Vec<u8>> = deleted.collect();
        let store = RocksStore::open(&draft.join("state"), &Table::STATE).map_err(failed)?;
        let log = RocksStore::open(&draft.join("log"), &Table::LOG).map_err(failed)?;
        let mut batch = Batch::default();
        reader.rows::<RestoreError>(opener, &mut |table, key, value| {
            if table != Table::Tokens || !deleted.contains(key) {
                batch.put(table, key, value.to_vec());
            }
            if batch.changes.len() >= BATCH_ROWS {
                store.write(std::mem::take(&mut batch), false).map_err(SnapshotError::Io)?;
            }
            Ok(RowControl::Continue)
        })?;
        batch.changes.append(&mut changed.changes);
        store.write(batch, true).map_err(failed)?;
        initialize_restored(&log, &store, changes.node, &address).map_err(failed)
    };
    RealEnv.blocking(fill).await
}

/// Returns the content of the node's key file. Until an upgrade is finalized, the node must be able to
/// go back to a binary that reads no sealed key, unless that could not open its root either.
async fn key_file(plan: &Plan, offline_hsm: &OfflineHsm) -> Result<Zeroizing<String>, Failure> {
    let key = &plan.first.private_key;
    if plan.result.version() < RegionVersion::SEALED_NODE_KEYS && !plan.is_locked() {
        return Ok(pem::encode("PRIVATE KEY", key));
    }
    SealedKey::new(&offline_hsm.hsm, &offline_hsm.own, key).await?.to_text().map(Zeroizing::new)
}

/// Writes the certificates and private keys of the node and the new operator, and the certificate of
/// the Region's authority. Returns the new paths of the files that were in their places.
fn write_certificates(
    first: &FirstNode,
    key_file: &str,
    config: &Config,
    rollback: &mut FileRollback,
) -> Result<Vec<PathBuf>, Failure> {
    let (tls, mut moved_aside) = (&config.tls, Vec::new());
    moved_aside.extend(rollback.make_room(&tls.certificate)?);
    pem::write_text(&tls.certificate, &pem::encode_chain(&first.chain), 0o644)?;
    moved_aside.extend(rollback.make_room(&tls.private_key)?);
    pem::write_text(&tls.private_key, key_file, 0o600)?;
    // The Region's authority is replaced when a node is removed. So the file may hold an older or a
    // newer authority than the backup.
    if !tls.authority.exists() || !pem::authorities(&tls.authority)?.contains(&first.authority) {
        moved_aside.extend(rollback.make_room(&tls.authority)?);
        pem::write(&tls.authority, "CERTIFICATE", &first.authority, 0o644)?;
    }
    if let Some(operator) = &first.operator {
        moved_aside.extend(operator.install(rollback)?);
    }
    Ok(moved_aside)
}

/// Writes the audit record, before the restore takes effect.
async fn record(plan: &Plan, config: &Config, rollback: &mut FileRollback) -> Result<(), Failure> {
    let audit_error = |error: keyward_trail::AuditError| {
        Failure::new(format!("cannot write the audit trail: {error}; nothing was restored"))
    };
    let (header, first, merged) = (&plan.header, &plan.first, &plan.ended.merged);
    rollback.will_create(&config.audit_directory());
    let trail_config = TrailConfig {
        segment_bytes: config.audit.segment_bytes,
        ..TrailConfig::new(config.audit_directory(), first.node, config.node.region.clone())
    };
    let (trail, _) = RealEnv
        .blocking(move || Trail::open(&RealEnv, Arc::new(RealFiles), trail_config))
        .await
        .map_err(audit_error)?;
    let history = hex::encode(plan.changes.history);
    let number = |number: u64| Value::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let mut details = vec![
        ("snapshotTaken", Value::Int(header.taken_ms)),
        ("snapshotApplied", number(header.applied)),
        ("snapshotHistory", Value::Str(&header.history)),
        ("history", Value::Str(&history)),
        ("rehearsal", Value::Bool(first.rehearsal.is_some())),
        ("keysMerged", number(merged.keys.len() as u64)),
        ("keyMaterialsMerged", number(merged.materials.len() as u64)),
    ];
    details.extend(first.operator.iter().map(|it| ("operatorArn", Value::Str(it.arn.as_str()))));
    let now = Timestamp(RealEnv.wall_now_ms());
    let audience = &keyward_audit::Audience::everybody();
    let event = Record {
        audience,
        ..Record::service_event("RestoreRegion", now, &config.node.region, &details)
    };
    trail.append(&event).map_err(audit_error)?.await.map_err(audit_error)?;
    trail.close().await.map_err(audit_error)
}
