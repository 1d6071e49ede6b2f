//! The rows about the Region and its nodes.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use keyward_model::{DomainKeyId, NodeId, PrincipalArn, Region, RegionVersion, Timestamp};
use keyward_sealed::{RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use crate::ids::Fingerprint;
use crate::store::StoreSnapshot;
use crate::tables::{Schema, Table, meta_row, raw, table};

/// Basic facts of a Region. Only the certificate authority, the active domain key and the version
/// change after it is initialized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionFacts {
    /// The Region's name.
    pub region: Region,
    /// 16 random bytes that distinguish Regions of the same name.
    pub region_id: [u8; 16],
    /// When the Region was initialized.
    pub initialized: Timestamp,
    /// The timers of every node. Lease safety needs the same timers on all nodes
    /// (`docs/decisions/0006-serving-leases.md`).
    pub timers: Timers,
    /// The purpose of the Region.
    pub purpose: Purpose,
    /// The certificate of the Region's certificate authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The private key of the certificate authority, sealed under a domain key.
    pub ca_private_key: SealedToken,
    /// The domain key that new tokens are sealed under.
    pub active_domain_key: DomainKeyId,
    /// The Region's version.
    #[serde(with = "crate::codec::Since::<4>")]
    pub version: RegionVersion,
    /// Whether a node has retired that knew the authority's key. Then only registered keys of nodes count.
    #[serde(with = "crate::codec::Since::<12>")]
    pub has_retired: bool,
}

/// Returns the encoded [`RegionFacts`], whose schema is the Region's version.
pub(crate) fn read_facts(rows: &dyn StoreSnapshot) -> io::Result<Option<Vec<u8>>> {
    rows.get(Table::Meta, &RegionRow::KEY_BYTES(&()))
}

meta_row! {
    RegionRow: "region" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_region(RegionFacts) = |part, row| part.rows.region = Some(Arc::new(row))
}

/// The purpose of a Region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// Production: the clock cannot be advanced.
    #[default]
    Production,
    /// Development: the clock can be advanced.
    Dev,
}

impl Purpose {
    /// Returns the name, as written on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Production => "production",
            Self::Dev => "dev",
        }
    }
}

/// Raft and lease timers, in milliseconds. They are part of the Region's state, because nodes with
/// different timers could return stale responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers {
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest election timeout.
    pub election_ms_min: u64,
    /// The longest election timeout. It is openraft's leader lease too.
    pub election_ms_max: u64,
    /// The longest lease of a follower.
    pub lease_ttl_ms: u64,
    /// The interval between lease renewals.
    pub renewal_ms: u64,
}

impl Timers {
    /// Timers for round trips under 50 ms.
    pub const DEFAULT: Self = Self {
        heartbeat_ms: 100,
        election_ms_min: 300,
        election_ms_max: 600,
        lease_ttl_ms: 2500,
        renewal_ms: 200,
    };

    /// Timers for round trips under 25 ms.
    pub const QUICK: Self = Self {
        heartbeat_ms: 50,
        election_ms_min: 150,
        election_ms_max: 300,
        lease_ttl_ms: 1250,
        renewal_ms: 100,
    };
}

/// An operator's invitation for one node to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The invitation's id.
    pub id: InvitationId,
    /// The id that the node gets. No node of the Region ever had it.
    pub node: NodeId,
    /// When the invitation expires.
    pub expires: Timestamp,
    /// The operator who invited.
    pub by: PrincipalArn,
    /// The address of the node that used the invitation. `None` until a node uses it.
    pub used_by_address: Option<String>,
    /// SHA-256 of that node's public key. With this key, the node can use the invitation again.
    #[serde(with = "crate::codec::Since::<7>")]
    pub used_by_key: Option<Fingerprint>,
}

table! {
    /// Invitations of nodes.
    InvitationsTable: Invitations = 9, "invitations" in cluster::ClusterPart, since OLDEST,
    backup AtOnce, restore Changes, link Changes, budget Ignores;
    row Invitation, key InvitationId as raw;
    key_of |invitation| invitation.id;
    index |part, row| Arc::make_mut(&mut part.rows.invitations).insert(row.id, row);
    fn put_invitation;
}

/// Identifies an invitation.
pub type InvitationId = [u8; 16];

/// The counter on a node's disk, which reveals stale disks
/// (`docs/decisions/0009-detecting-stale-disks.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskCounter {
    /// A random number for each start of the node.
    pub boot: u64,
    /// Increased with every write to the node's log.
    pub counter: u64,
}

meta_row! {
    CountersRow: "counters" in cluster::ClusterPart, since OLDEST, backup WithOthers;
    fn put_counters(BTreeMap<NodeId, DiskCounter>) = |part, row| part.rows.counters = Arc::new(row)
}

/// The certificate that a node has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    /// The serial number.
    pub serial: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

meta_row! {
    NodeCertificatesRow: "node_certificates" in cluster::ClusterPart, since OLDEST, backup AtOnce;
    fn put_node_certificates(BTreeMap<NodeId, NodeCertificate>) =
        |part, row| part.rows.node_certificates = Arc::new(row)
}

/// A root key that domain keys are sealed for. Each node has one or several of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The root's id.
    pub id: RootId,
    /// The node that the root belongs to.
    pub node: NodeId,
}

table! {
    /// Registered roots.
    RootsTable: Roots = 6, "roots" in cluster::ClusterPart, since OLDEST,
    backup AtOnce, restore Changes, link Ignores, budget Ignores;
    row Root, key RootId as |id| id.as_str().into();
    key_of |root| root.id.clone();
    index |part, root| Arc::make_mut(&mut part.rows.roots).insert(root.id.clone(), root);
    fn put_root;
}

/// A domain key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKey {
    /// The key, sealed once for each root.
    pub sealed: SealedDomainKey,
    /// When the key was generated.
    pub created: Timestamp,
}

table! {
    /// Domain keys as lists of sealed copies.
    DomainKeysTable: DomainKeys = 5, "domain_keys" in cluster::ClusterPart, since OLDEST,
    backup AtOnce, restore Changes, link Ignores, budget Ignores;
    row DomainKey, key DomainKeyId as |id| id.bytes().to_vec();
    key_of |key| key.sealed.id;
    index |part, key| Arc::make_mut(&mut part.rows.domain_keys).insert(key.sealed.id, Arc::new(key));
    fn put_domain_key;
}
