//! Takes a backup of the Region while it serves: the rows of one point in time, sealed and signed
//! (`crates/snapshot`).

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_authority::Authority;
use keyward_env::Env;
use keyward_hsm::{FileSealer, Hsm, SealedToken};
use keyward_model::{ErrorCode, KmsError, NodeId, Region, Timestamp};
use keyward_raft::{Node, StatePosition};
use keyward_snapshot::{AuditPosition, Header, SnapshotError, WriteSummary, Writer, table_order};
use keyward_state::{RegionSummary, State, StoreSnapshot};
use rcgen::{CertificateParams, KeyPair, SigningKey};

use super::Cluster;
use super::recovery_key::Recipient;
use crate::access::call::OperatorCall;
use crate::errors::{hsm_error, internal_error, invalid_state, not_initialized};
use crate::messages::{AppRequest, AppResponse};

/// How long a node may take to report the end of its audit trail.
const TRAIL_TIMEOUT: Duration = Duration::from_secs(1);

/// Limits a node to one snapshot at a time, because each reads the whole state.
struct SnapshotGuard(Arc<AtomicBool>);

impl SnapshotGuard {
    fn acquire(in_progress: &Arc<AtomicBool>) -> Result<Self, KmsError> {
        if in_progress.swap(true, Ordering::AcqRel) {
            return Err(invalid_state(
                "this node is taking a snapshot already: wait until it is done, or use another \
                 node"
                    .to_owned(),
            ));
        }
        Ok(Self(Arc::clone(in_progress)))
    }
}

impl Drop for SnapshotGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A snapshot that is ready to be written. Everything that can be rejected has been checked.
pub struct SnapshotJob<E: Env> {
    node: Arc<Node<E>>,
    info: SnapshotInfo,
    sealer: FileSealer,
    signer: SnapshotSigner,
    _guard: SnapshotGuard,
}

/// The part of the snapshot's header that does not come from the rows.
struct SnapshotInfo {
    node: NodeId,
    taken: Timestamp,
    region: Region,
    audit: Vec<AuditPosition>,
    file_key: SealedToken,
    recovery_key: Option<Recipient>,
    hsm: Arc<Hsm>,
}

/// The key that signs one snapshot file. It exists only in memory, and is dropped after the file is
/// written.
struct SnapshotSigner {
    key: KeyPair,
    certificate: Vec<u8>,
    /// The certificate of its issuer.
    authority: Vec<u8>,
}

impl<E: Env> Cluster<E> {
    /// Prepares a snapshot of this node's state, which includes every change that was acknowledged
    /// before this call.
    ///
    /// # Errors
    /// Fails if the node is already taking a snapshot, or if a key is unavailable.
    pub async fn begin_snapshot(&self, call: OperatorCall) -> Result<SnapshotJob<E>, KmsError> {
        let state = call.state;
        let guard = SnapshotGuard::acquire(&self.taking_snapshot)?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let domain = self.host.active_domain_key(&state).await?;
        let (sealer, file_key) =
            self.host.hsm.generate_file_key(domain).map_err(|e| hsm_error(&e))?;
        let authority = self.certificates.authority(&state).await?;
        let signer = self.snapshot_signer(&state, &authority)?;
        let recovery_key = self.recovery_recipient(&state, &authority).await?;
        let info = SnapshotInfo {
            node: self.host.node.id(),
            taken: self.host.now(),
            region: facts.region.clone(),
            audit: self.audit_ends().await,
            file_key,
            recovery_key,
            hsm: Arc::clone(&self.host.hsm),
        };
        tracing::info!(by = %call.caller.principal, "taking a snapshot");
        Ok(SnapshotJob { node: Arc::clone(&self.host.node), info, sealer, signer, _guard: guard })
    }

    fn snapshot_signer(
        &self,
        state: &State,
        authority: &Authority,
    ) -> Result<SnapshotSigner, KmsError> {
        let failed = |what: &dyn std::fmt::Display| {
            internal_error("failed to create a key that signs the snapshot", what)
        };
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let key = KeyPair::generate().map_err(|e| failed(&e))?;
        let request =
            CertificateParams::default().serialize_request(&key).map_err(|e| failed(&e))?;
        let (region, id) = (&facts.region, facts.region_id);
        let issued = authority
            .issue_snapshot(request.der(), region, id, &*self.host.entropy, self.host.now())
            .map_err(|e| failed(&e))?;
        let authority = authority.certificate().to_vec();
        Ok(SnapshotSigner { key, certificate: issued.certificate, authority })
    }

    /// Returns the end of each node's audit trail.
    async fn audit_ends(&self) -> Vec<AuditPosition> {
        let requests = self.host.node.members().into_iter().map(|member| async move {
            if member.node == self.host.node.id() {
                return AuditPosition {
                    node: member.node,
                    next_sequence: self.host.audit.next_sequence(),
                };
            }
            let request = AppRequest::TrailEnd;
            let response =
                self.host.call_peer(member.node, &member.address, &request, TRAIL_TIMEOUT).await;
            let next_sequence = match response {
                Ok(AppResponse::TrailEnd(next)) => next,
                _ => None,
            };
            AuditPosition { node: member.node, next_sequence }
        });
        futures_util::future::join_all(requests).await
    }
}

impl<E: Env> SnapshotJob<E> {
    /// Writes the snapshot. `out` must write to a disk and must not wait for a client, because
    /// deleted keys are not purged from this node's files meanwhile.
    ///
    /// # Errors
    /// Fails if `out` or the store fails.
    pub async fn write(
        self,
        out: impl Write + Send + 'static,
    ) -> Result<WriteSummary, SnapshotError> {
        let Self { node, info, sealer, signer, _guard } = self;
        let write = move |rows: &dyn StoreSnapshot, position: &StatePosition| {
            Ok(write_snapshot(rows, position, info, sealer, &signer, out))
        };
        let reading = node.read_consistent(write);
        drop(node);
        reading.await?
    }
}

fn write_snapshot(
    rows: &dyn StoreSnapshot,
    position: &StatePosition,
    info: SnapshotInfo,
    sealer: FileSealer,
    signer: &SnapshotSigner,
    out: impl Write,
) -> Result<WriteSummary, SnapshotError> {
    let summary = RegionSummary::read(rows)?
        .filter(|summary| summary.region.region == info.region)
        .ok_or_else(|| SnapshotError::Rows("the Region's facts are missing".to_owned()))?;
    // A restore would reject such a file.
    if summary.region.ca_certificate != signer.authority {
        return Err(SnapshotError::Rows("the authority was replaced meanwhile".to_owned()));
    }
    let header = header(&summary, position, &info)?;
    let mut writer = Writer::begin(out, &header, sealer)?;
    for table in table_order().into_iter().filter(|table| table.since() <= summary.region.version) {
        writer.table(table)?;
        let mut write_error = None;
        let scanned = rows.scan(table, &mut |key, value| {
            writer.row(key, value).map_err(|error| {
                write_error = Some(error);
                io::Error::other("stopped")
            })
        });
        match write_error {
            Some(error) => return Err(error),
            None => scanned?,
        }
    }
    let sign = |message: &[u8]| signer.key.sign(message).map_err(io::Error::other);
    writer.finish(&signer.certificate, &sign).map(|(_, written)| written)
}

fn header(
    summary: &RegionSummary,
    position: &StatePosition,
    info: &SnapshotInfo,
) -> Result<Header, SnapshotError> {
    // Another domain key may have become the active one since the file key was sealed.
    let sealer = info.file_key.domain_key_id();
    let sealer = summary.domain_keys.iter().find(|key| Some(key.sealed.id) == sealer);
    let sealer = sealer.ok_or_else(|| SnapshotError::Rows("a domain key is missing".to_owned()))?;
    let roots = summary.roots.iter();
    let mut header = Header {
        region: summary.region.region.to_string(),
        region_id: hex::encode(summary.region.region_id),
        history: hex::encode(summary.history),
        applied: position.applied,
        region_time_ms: summary.time.0,
        taken_ms: info.taken.0,
        node: info.node,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        schema: summary.region.version.number(),
        keys: summary.keys,
        deleted_keys: summary.deleted_keys,
        audit: info.audit.clone(),
        roots: roots
            .map(|root| keyward_snapshot::NodeRoot { root: root.id.clone(), node: root.node })
            .collect(),
        domain_key: String::new(),
        sealed_for: Vec::new(),
        file_key: String::new(),
        recovery: info.recovery_key.as_ref().map(|key| key.seal(&info.hsm, summary)).transpose()?,
    };
    header.seal_with(&sealer.sealed, &info.file_key);
    Ok(header)
}

/// Converts the error of a snapshot for the operator.
#[must_use]
pub fn snapshot_error(error: &SnapshotError) -> KmsError {
    tracing::error!(%error, "failed to write a snapshot");
    KmsError::new(
        ErrorCode::KMSInternalException,
        format!(
            "failed to write the snapshot: {error}. The file is incomplete and cannot be restored: \
             try another node"
        ),
    )
}
