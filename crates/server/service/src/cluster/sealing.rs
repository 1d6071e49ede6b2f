//! The keys that seal and sign one snapshot or part, and what their headers have in common.

use std::io::{self, Write};
use std::sync::Arc;

use keyward_env::Entropy;
use keyward_hsm::{FileSealer, Hsm, SealedToken};
use keyward_model::{KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_raft::StatePosition;
use keyward_snapshot::{Branch, Header, Recovery, SignedHead, SnapshotError, WriteSummary, Writer};
use keyward_state::{RecoveryKey, RegionSummary, State};
use rcgen::{CertificateParams, KeyPair, SigningKey};

use super::Cluster;
use super::recovery_key::Recipient;
use crate::certificates::authority::{RegionAuthority, open_authority};
use crate::errors::{hsm_error, internal_error, not_initialized};

/// What a file needs besides its rows, which are read later.
pub(super) struct Sealing {
    pub sealer: FileSealer,
    pub signer: SnapshotSigner,
    node: NodeId,
    taken: Timestamp,
    file_key: SealedToken,
    recovery_key: Option<Arc<RecoveryKey>>,
    recipient: Option<Recipient>,
    hsm: Arc<Hsm>,
}

/// The key that signs one file. It exists only in memory, and is dropped after the file is written.
pub(super) struct SnapshotSigner {
    key: KeyPair,
    certificate: Vec<u8>,
    /// The certificate of its issuer.
    authority: Vec<u8>,
}

impl<E: NodeEnv> Cluster<E> {
    pub(super) async fn prepare_sealing(&self, state: &State) -> Result<Sealing, KmsError> {
        let domain = self.host.active_domain_key(state).await?;
        let (sealer, file_key) =
            self.host.hsm.generate_file_key(domain).map_err(|e| hsm_error(&e))?;
        let authority = self.certificates.authority(state).await?;
        Ok(Sealing {
            sealer,
            signer: SnapshotSigner::new(state, &authority, &*self.host.entropy, self.host.now())?,
            recipient: self.recovery_recipient(state, &authority).await?,
            node: self.host.node.id(),
            taken: self.host.now(),
            file_key,
            recovery_key: state.recovery_key.clone(),
            hsm: Arc::clone(&self.host.hsm),
        })
    }
}

impl SnapshotSigner {
    fn new(
        state: &State,
        authority: &RegionAuthority,
        entropy: &dyn Entropy,
        now: Timestamp,
    ) -> Result<Self, KmsError> {
        let failed = |what: &dyn std::fmt::Display| {
            internal_error("failed to create a key that signs the snapshot", what)
        };
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| failed(&e))?;
        let request =
            CertificateParams::default().serialize_request(&key).map_err(|e| failed(&e))?;
        let issued = authority
            .issue_snapshot(request.der(), &facts.region, facts.region_id, entropy, now)
            .map_err(|e| failed(&e))?;
        let authority = authority.certificate().to_vec();
        Ok(Self { key, certificate: issued.certificate, authority })
    }

    pub fn finish<W: Write>(&self, writer: Writer<W>) -> Result<(W, WriteSummary), SnapshotError> {
        writer
            .finish(&self.certificate, &|message| self.key.sign(message).map_err(io::Error::other))
    }
}

impl Sealing {
    /// Returns the keys for the rows of a stopped node. Only roots open such a file.
    pub fn of_stopped_node(
        hsm: &Arc<Hsm>,
        state: &State,
        entropy: &dyn Entropy,
    ) -> Result<Self, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let (sealer, file_key) =
            hsm.generate_file_key(facts.active_domain_key).map_err(|e| hsm_error(&e))?;
        let taken = Timestamp(state.date().0 - state.clock_offset_ms);
        Ok(Self {
            sealer,
            signer: SnapshotSigner::new(state, &open_authority(hsm, facts)?, entropy, taken)?,
            recipient: None,
            node: NodeId::default(),
            taken,
            file_key,
            recovery_key: state.recovery_key.clone(),
            hsm: Arc::clone(hsm),
        })
    }

    /// Returns the summary of the rows, unless a restore would reject their file.
    pub fn check(&self, summary: Option<RegionSummary>) -> Result<RegionSummary, SnapshotError> {
        let why = match summary {
            None => "the Region's facts are missing",
            Some(it) if it.region.ca_certificate != self.signer.authority => {
                "the authority was replaced meanwhile"
            }
            // The rows may have a domain key that the holder of the former key must not get.
            Some(it) if it.recovery_key.as_ref() != self.recovery_key.as_deref() => {
                "the recovery key was set or removed meanwhile"
            }
            Some(summary) => return Ok(summary),
        };
        Err(SnapshotError::Rows(why.to_owned()))
    }

    /// Seals the domain keys for the recovery key, if the Region has one.
    pub fn recovery(&self, summary: &RegionSummary) -> Result<Option<Recovery>, SnapshotError> {
        self.recipient.as_ref().map(|key| key.seal(&self.hsm, summary)).transpose()
    }

    pub fn header(
        &self,
        summary: &RegionSummary,
        position: &StatePosition,
    ) -> Result<Header, SnapshotError> {
        // Another domain key may have become the active one since the file key was sealed.
        let sealer = self.file_key.domain_key_id();
        let sealer = summary.domain_keys.iter().find(|key| Some(key.sealed.id) == sealer);
        let sealer =
            sealer.ok_or_else(|| SnapshotError::Rows("a domain key is missing".to_owned()))?;
        let roots = summary.roots.iter();
        let mut header = Header {
            region: summary.region.region.to_string(),
            region_id: hex::encode(summary.region.region_id),
            history: hex::encode(summary.history),
            applied: position.applied,
            region_time_ms: summary.time.0,
            taken_ms: self.taken.0,
            node: self.node,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            schema: 0,
            later_schema: None,
            keys: summary.keys,
            deleted_keys: summary.deleted_keys,
            audit: Vec::new(),
            roots: roots
                .map(|root| keyward_snapshot::NodeRoot { root: root.id.clone(), node: root.node })
                .collect(),
            domain_key: String::new(),
            sealed_for: Vec::new(),
            file_key: String::new(),
            recovery: None,
            journal: None,
            lineage: summary
                .lineage
                .as_ref()
                .map(|it| Branch { rank: it.rank, stretch: it.stretch }),
            authorities: Vec::new(),
            audit_heads: Vec::new(),
        };
        header.set_region_version(summary.region.version);
        header.seal_with(&sealer.sealed, &self.file_key);
        Ok(header)
    }
}

/// Returns the last committed head of each member's audit chain.
pub(super) fn audit_heads(state: &State) -> Vec<SignedHead> {
    let members =
        state.audit_chains().iter().filter(|(node, _)| state.roots_of(**node).next().is_some());
    let heads = members.filter_map(|(&node, chain)| {
        let head = chain.heads.last()?;
        Some(SignedHead { node, sequence: head.sequence, hash: hex::encode(head.hash) })
    });
    heads.collect()
}
