//! The header of a snapshot, which is not encrypted.

use keyward_model::lineage::JournalPosition;
use keyward_model::{DomainKeyId, NodeId, Region, RegionVersion};
use keyward_sealed::{RootCopy, RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use crate::catalog::Standing;
use crate::error::SnapshotError;
use crate::recovery::Recovery;

const SCHEMA: u8 = RegionVersion::NEWEST.number();

/// The header of a snapshot. Identifiers are hexadecimal, and times are milliseconds since the Unix
/// epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Header {
    /// The Region's name.
    pub region: String,
    /// The Region's id (16 bytes), which distinguishes it from other Regions with the same name.
    pub region_id: String,
    /// The id (16 bytes) of the Region's history that the snapshot was taken in. A restore begins a
    /// new history.
    pub history: String,
    /// The index in the Region's log of the last change that the snapshot contains.
    pub applied: u64,
    /// The Region time of that change.
    pub region_time_ms: i64,
    /// When the snapshot was taken, on the clock of the node that took it.
    pub taken_ms: i64,
    /// The node that took the snapshot.
    pub node: NodeId,
    /// The version of Keyward that wrote the snapshot.
    pub version: String,
    /// The Region's version, but at most 17. The jobs of 0.19.0 store no file that has a later one here.
    pub schema: u8,
    /// The Region's version, if it is higher than `schema`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub later_schema: Option<u8>,
    /// Number of keys in the snapshot.
    pub keys: u64,
    /// Number of deleted keys.
    #[serde(rename = "gone")]
    pub deleted_keys: u64,
    /// The positions of the nodes' audit trails.
    pub audit: Vec<AuditPosition>,
    /// The Region's roots.
    pub roots: Vec<NodeRoot>,
    /// The domain key that the file's key is sealed under: 16 bytes.
    pub domain_key: String,
    /// The sealed copies of that domain key, one for each root that opens it.
    pub sealed_for: Vec<SealedCopy>,
    /// The file's key, sealed under the domain key.
    pub file_key: String,
    /// What opens the snapshot without a root, if the Region has a recovery key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The place in the Region's journal. This and the next fields exist from Region version 11 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalRange>,
    /// The rank and the stretch of the file's state, from Region version 18 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Branch>,
    /// The certificates (DER) of the Region's authority, and then of its former ones. Empty in a part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authorities: Vec<String>,
    /// The last committed head of each member's audit chain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audit_heads: Vec<SignedHead>,
}

/// The lineage of a file's state, as its header records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The rank of the state's history. It is higher than the ranks of the histories that this one
    /// was restored from or found in a backup store. A restore prefers the higher rank.
    pub rank: u64,
    /// Identifies the stretch that contains the state's last change. A stretch is a run of
    /// consecutive changes made by one leader process in one term.
    pub stretch: u64,
}

/// The changes in a part. A snapshot has the empty range at its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalRange {
    /// The number of the last change before the range.
    pub after: u64,
    /// The mark of that change, and of each one in the range.
    pub marks: Vec<u64>,
}

impl JournalRange {
    /// Returns the position after the range.
    #[must_use]
    pub fn end(&self) -> Option<JournalPosition> {
        let (mark, earlier) = self.marks.split_last()?;
        Some(JournalPosition { number: self.after.checked_add(earlier.len() as u64)?, mark: *mark })
    }

    /// Returns whether the range passes through a position, and ends later.
    #[must_use]
    pub fn continues(&self, from: JournalPosition) -> bool {
        let at = from.number.checked_sub(self.after).and_then(|at| usize::try_from(at).ok());
        matches!(at.and_then(|at| self.marks.get(at..)), Some([mark, _, ..]) if *mark == from.mark)
    }
}

/// The head of a node's audit chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedHead {
    /// The node.
    pub node: NodeId,
    /// The sequence number of the record.
    pub sequence: u64,
    /// The record's chain hash.
    pub hash: String,
}

/// The position of a node's audit trail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AuditPosition {
    /// The node.
    pub node: NodeId,
    /// The sequence number of the next record. `None` if the node did not respond.
    pub next_sequence: Option<u64>,
}

/// A root of the Region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRoot {
    /// The root's id.
    pub root: RootId,
    /// The node that the root belongs to.
    pub node: NodeId,
}

/// The domain key, sealed for one root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedCopy {
    /// The root that opens the copy.
    pub root: RootId,
    /// The sealed key, hexadecimal.
    pub sealed: String,
}

/// Decodes the hexadecimal value of the header's field `field`.
pub(crate) fn decode_hex(field: &str, text: &str) -> Result<Vec<u8>, SnapshotError> {
    hex::decode(text).map_err(|e| SnapshotError::Header { why: format!("{field}: {e}") })
}

fn decode_id(field: &str, text: &str) -> Result<[u8; 16], SnapshotError> {
    decode_hex(field, text)?
        .try_into()
        .map_err(|_| SnapshotError::Header { why: format!("{field} does not have 16 bytes") })
}

impl Header {
    /// Parses a header. Only whoever reads the rows must know their schema.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, SnapshotError> {
        // Checks the schema first, since the header of a later version may have other fields.
        #[derive(Deserialize)]
        struct SchemaVersion {
            schema: u8,
            #[serde(default)]
            version: String,
        }
        let wrong = |e: serde_json::Error| SnapshotError::Header { why: e.to_string() };
        let written_by: SchemaVersion = serde_json::from_slice(json).map_err(wrong)?;
        if !(1..=SCHEMA).contains(&written_by.schema) {
            return Err(SnapshotError::NewerSchema {
                found: written_by.schema,
                known: SCHEMA,
                by: written_by.version,
            });
        }
        let header: Self = serde_json::from_slice(json).map_err(wrong)?;
        header.region_id()?;
        decode_id("history", &header.history)?;
        header.domain_key()?;
        Ok(header)
    }

    /// Returns the Region's version, which is the highest schema of the rows.
    #[must_use]
    pub fn region_version(&self) -> RegionVersion {
        RegionVersion::new(self.later_schema.unwrap_or(self.schema))
    }

    /// Sets the Region's version.
    pub fn set_region_version(&mut self, version: RegionVersion) {
        self.schema = version.min(RegionVersion::APPROVED_SECRETS).number();
        self.later_schema = Some(version.number()).filter(|number| *number > self.schema);
    }

    /// Fails unless this build can read the rows.
    pub fn check_schema(&self) -> Result<(), SnapshotError> {
        match self.region_version().number() {
            ..=SCHEMA => Ok(()),
            found => {
                Err(SnapshotError::NewerSchema { found, known: SCHEMA, by: self.version.clone() })
            }
        }
    }

    /// Returns the file's position in the Region's history.
    #[must_use]
    pub fn standing(&self) -> Standing {
        // `parse` has checked the id.
        let history = decode_id("history", &self.history).unwrap_or_default();
        Standing { history, applied: self.applied, position: self.position(), branch: self.lineage }
    }

    /// Sets the sealed file key, and the domain key that it is sealed under.
    pub fn seal_with(&mut self, domain_key: &SealedDomainKey, file_key: &SealedToken) {
        self.domain_key = hex::encode(domain_key.id.bytes());
        let copies = domain_key.copies.iter();
        self.sealed_for = copies
            .map(|copy| SealedCopy { root: copy.root.clone(), sealed: hex::encode(&copy.sealed) })
            .collect();
        self.file_key = hex::encode(file_key.as_bytes());
    }

    /// Returns the position in the journal that the file reaches.
    #[must_use]
    pub fn position(&self) -> Option<JournalPosition> {
        self.journal.as_ref()?.end()
    }

    /// Returns whether the snapshot opens with a recovery key.
    #[must_use]
    pub fn has_recovery_key(&self) -> bool {
        self.recovery.is_some()
    }

    /// Returns the Region's name.
    ///
    /// # Errors
    /// [`SnapshotError::Header`] if the name is invalid.
    pub fn region(&self) -> Result<Region, SnapshotError> {
        let wrong = |e| SnapshotError::Header { why: format!("region: {e}") };
        self.region.parse().map_err(wrong)
    }

    /// Returns the Region's id, which distinguishes it from other Regions with the same name.
    ///
    /// # Errors
    /// [`SnapshotError::Header`] if the id does not have 16 bytes.
    pub fn region_id(&self) -> Result<[u8; 16], SnapshotError> {
        decode_id("regionId", &self.region_id)
    }

    /// Returns the sealed domain key under which the file key is sealed.
    ///
    /// # Errors
    /// [`SnapshotError::Header`] if a value is not hexadecimal.
    pub fn domain_key(&self) -> Result<SealedDomainKey, SnapshotError> {
        let copies = self.sealed_for.iter().map(|copy| {
            let sealed = decode_hex("sealedFor", &copy.sealed)?;
            Ok(RootCopy { root: copy.root.clone(), sealed })
        });
        Ok(SealedDomainKey {
            id: DomainKeyId::new(decode_id("domainKey", &self.domain_key)?),
            copies: copies.collect::<Result<_, SnapshotError>>()?,
        })
    }

    /// Returns the sealed file key.
    ///
    /// # Errors
    /// [`SnapshotError::Header`] if a value is not hexadecimal.
    pub fn file_key(&self) -> Result<SealedToken, SnapshotError> {
        Ok(SealedToken::from_bytes(decode_hex("fileKey", &self.file_key)?))
    }
}
