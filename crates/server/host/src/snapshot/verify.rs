//! `keyward snapshot verify`: checks that a snapshot can be restored.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use keyward_audit::{Filter, Order, RealFiles};
use keyward_env::{Env, RealEnv};
use keyward_node::config::{Config, Overrides};
use keyward_node::node_key::NodeFiles;
use keyward_snapshot::Header;
use keyward_terminal::output::{Format, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields};
use serde_json::{Value, json};

use super::NodeRootsArgs;
use super::authorities::{check_authority, succession};
use super::content::{SnapshotContent, open};
use super::inspect::fields;
use super::offline_hsm::{OfflineHsm, matching_roots, path_string};
use super::recovery::RecoveryKeyArgs;
use super::restore_error::RestoreError;

#[derive(Args, Clone, Debug)]
pub struct VerifyArgs {
    /// The snapshot
    file: PathBuf,
    #[command(flatten)]
    recovery: RecoveryKeyArgs,
    #[command(flatten)]
    node: NodeRootsArgs,
}

/// Loads the configuration of a node whose roots are to open a snapshot.
pub fn node_config(path: &Path, header: &Header) -> Result<Config, Failure> {
    if !Config::exists(path) {
        let (config, has_recovery_key) = (path_string(path), header.has_recovery_key());
        return Err(RestoreError::NoConfiguration { config, has_recovery_key }.into());
    }
    let config = Config::load(path, &Overrides::default()).map_err(Failure::from_error)?;
    if header.region != config.node.region.as_str() {
        let (found, expected) = (header.region.clone(), config.node.region);
        return Err(RestoreError::OtherRegion { found, expected, config: path_string(path) }.into());
    }
    Ok(config)
}

pub async fn verify(
    connect: &ConnectArgs,
    format: Format,
    args: VerifyArgs,
) -> Result<(), Failure> {
    let reader = open(&args.file, "verifying")?;
    let header = reader.header().clone();
    // A recovery key must be enough, so it gets no help from this machine.
    let (offline_hsm, config) = match args.recovery.read(connect)? {
        Some(key) => (OfflineHsm::unlock(&args.file, key, None).await?, None),
        None => {
            let config = node_config(&args.node.config, &header)?;
            (
                OfflineHsm::open(&config, &args.node.roots, super::offline_hsm::OR_RECOVERY_KEY)
                    .await?,
                Some(config),
            )
        }
    };
    let content = SnapshotContent::read(reader, &offline_hsm).await?;
    let authority = content.state.region.as_ref().map(|facts| facts.ca_certificate.clone());
    let authority = authority.unwrap_or_default();
    let succession = succession(&offline_hsm.hsm, &content.state)?;
    if let Some(config) = &config {
        check_authority(config, &authority, &succession)?;
    }
    content.trailer.verify(&authority).map_err(Failure::from_error)?;
    if let all @ [first, ..] = &content.state.contradictions()[..] {
        let what = format!(
            "the snapshot can be restored, but {first} (contradictions in all: {})",
            all.len()
        );
        return Err(
            Failure::new(what).next("keep it and the earlier snapshots, and report this as a bug")
        );
    }
    let trail = match &config {
        Some(config) => check_audit_trail(config, &header).await?,
        None => json!("not checked with a recovery key"),
    };
    let roots = matching_roots(&offline_hsm.hsm, &header).into_iter().map(|id| id.to_string());
    let key = header.recovery.iter().filter(|_| offline_hsm.recovery_key.is_some());
    let key = key.map(|named| format!("recovery key {}", named.fingerprint));
    let domain_keys = content.state.domain_keys.keys();
    let opened = domain_keys.filter(|id| offline_hsm.hsm.has_domain_key(**id)).count();
    let in_stores = content.state.keys().filter(|key| key.store.is_some()).count();
    let mut shown = fields(&header);
    shown.add(fields![
        OpenedWith = roots.chain(key).collect::<Vec<_>>(),
        KeyMaterialsVerified = content.token_count,
        DomainKeysOpened = opened,
        Tombstones = content.state.deleted_after(0).count(),
        KeyStores = content.state.key_stores().count(),
        KeysThatNeedTheirStore = in_stores,
        Signed = "by this Region's authority",
        AuditTrailHere = trail,
        Restores = true
    ]);
    print_fields(format, &shown);
    Ok(())
}

/// Checks that this node's audit trail has lost no records since the snapshot was taken. Returns a
/// description for the output.
async fn check_audit_trail(config: &Config, header: &Header) -> Result<Value, Failure> {
    let Ok(tls) = NodeFiles::read(config) else {
        return Ok(json!("this machine has no certificate of a node"));
    };
    let node = keyward_node::node_key::node_id(config, &tls.certificate)?;
    let Some(recorded) = header.audit.iter().find(|end| end.node == node) else {
        return Ok(json!(format!("node {node} was not a member when the snapshot was saved")));
    };
    let directory = config.audit_directory();
    let (Some(next), true) = (recorded.next_sequence, directory.exists()) else {
        return Ok(json!(format!(
            "not checked: node {node} did not respond when the snapshot was saved, or its trail is \
             not on this machine"
        )));
    };
    let shown = directory.display().to_string();
    let read_newest = move || -> Result<Option<u64>, keyward_audit::ReadError> {
        let filter = Filter { limit: Some(1), order: Order::NewestFirst, ..Filter::default() };
        let mut entries = keyward_audit::read(Arc::new(RealFiles), &directory, filter)?;
        Ok(entries.next().transpose()?.map(|entry| entry.sequence))
    };
    let newest = RealEnv.blocking(read_newest).await.map_err(Failure::from_error)?;
    // Record numbers start at 1.
    let has = newest.map_or(1, |newest| newest + 1);
    if has < next {
        return Err(Failure::new(format!(
            "the audit trail in {shown} ends at record {}, but node {node} had reached record \
             {next} when the snapshot was taken: records are missing. The snapshot itself can be \
             restored",
            has.saturating_sub(1)
        ))
        .next("look for the rest of the trail on another disk or in an older directory"));
    }
    Ok(json!(format!("complete up to the snapshot, and {} records since", has - next)))
}
