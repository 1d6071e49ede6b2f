//! The rows of the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::{
    AccountId, AliasName, DomainKeyId, KeyId, KeyMaterialId, KeyState, KeyType, NodeId,
    PrincipalArn, Region, Timestamp,
};
use keyward_sealed::{RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use crate::access::{BoundPolicy, Session};
use crate::access_key::AccessKeyReplication;
use crate::holders::{AuthorityHolders, Holders};
use crate::import::Import;
use crate::multi_region::HistoryId;
use crate::version::RegionVersion;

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

/// A successful cryptographic operation with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// When the operation completed, in Region time.
    pub at: Timestamp,
    /// The operation.
    pub operation: Operation,
    /// The request id that the caller received.
    pub request_id: [u8; 16],
    /// The id of the operation's audit record. `None` if the node keeps no audit trail.
    pub event_id: Option<[u8; 16]>,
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

/// A KMS key, without its key material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The key's id.
    pub id: KeyId,
    /// The account that owns it.
    pub account: AccountId,
    /// The description.
    pub description: String,
    /// The key state.
    pub state: KeyState,
    /// When the key was created.
    pub created: Timestamp,
    /// When the key will be deleted. Set only in the state PendingDeletion.
    pub deletion_date: Option<Timestamp>,
    /// Tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// All materials: those that only decrypt, the one that encrypts, and the pending one during a
    /// rotation. Empty before the first import into a key of origin EXTERNAL, and for a signing
    /// key in a token.
    pub materials: Vec<Material>,
    /// The index of the material that encrypts.
    pub current: u32,
    /// The rotation setting.
    pub rotation: Rotation,
    /// The number of aliases of the key.
    pub aliases: u32,
    /// Key spec, key usage and origin.
    #[serde(with = "crate::codec::Since::<2>")]
    pub key_type: KeyType,
    /// The imports of the materials in this Region. Empty unless the origin is EXTERNAL.
    #[serde(with = "crate::codec::Since::<2>")]
    pub imports: BTreeMap<KeyMaterialId, Import>,
    /// The key policy. `None` for the default one.
    #[serde(with = "crate::codec::Since::<3>")]
    pub policy: Option<Arc<BoundPolicy>>,
    /// Where the key is in a custom key store. Callers see its [`crate::State::key_state`].
    #[serde(with = "crate::codec::Since::<9>")]
    pub store: Option<Arc<crate::StoredKey>>,
    /// The waiting period that ends at [`Self::deletion_date`]. Zero if it is not known.
    #[serde(with = "crate::codec::Since::<12>")]
    pub deletion_days: u8,
}

/// Stands in for the current material of a key that has none ([`Key::materials`]). No sealed key
/// material belongs to it.
static NO_MATERIAL: Material = Material {
    id: KeyMaterialId::new([0; 32]),
    introduced: Timestamp(0),
    rotated: None,
    kind: None,
};

impl Key {
    /// Returns the material that encrypts.
    #[must_use]
    pub fn current_material(&self) -> &Material {
        self.materials.get(self.current as usize).unwrap_or(&NO_MATERIAL)
    }

    /// Returns the material with that id.
    #[must_use]
    pub fn material(&self, id: &KeyMaterialId) -> Option<&Material> {
        self.materials.iter().find(|m| m.id == *id)
    }

    /// Returns the material that a rotation has added and that does not encrypt yet.
    #[must_use]
    pub fn pending_material(&self) -> Option<&Material> {
        self.materials.get(self.current as usize + 1)
    }
}

/// The record of a deleted key. It is kept forever, so that nothing can bring the key back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The key's id.
    pub key: KeyId,
    /// The account that owned it.
    pub account: AccountId,
    /// The scheduled deletion date.
    pub due: Timestamp,
    /// When the key was deleted.
    pub deleted: Timestamp,
    /// The number of the deletion: this Region numbers its deletions from 1. Each node reports the
    /// last deletion whose key material it has purged from its disk.
    pub number: u64,
    /// The ids of the key's materials.
    pub materials: Vec<KeyMaterialId>,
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

/// A key material of a KMS key. Its sealed token is in another table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Material {
    /// The material's id.
    pub id: KeyMaterialId,
    /// When the material was added.
    pub introduced: Timestamp,
    /// When the material began to encrypt, and why. `None` for the first material, and while the
    /// rotation to this material is pending.
    pub rotated: Option<(Timestamp, RotationKind)>,
    /// Why the material was added. Known while the rotation is pending; `rotated` repeats it once
    /// the material encrypts. `None` for the first material, and for staged material.
    pub kind: Option<RotationKind>,
}

/// The reason for a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationKind {
    /// The rotation period was over.
    Automatic,
    /// A caller requested the rotation.
    OnDemand,
}

impl RotationKind {
    /// Returns AWS's name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Automatic => "AUTOMATIC",
            Self::OnDemand => "ON_DEMAND",
        }
    }
}

/// The rotation setting of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Whether automatic rotation is enabled.
    pub enabled: bool,
    /// The rotation period in days.
    pub period_days: u32,
    /// When the next automatic rotation is due.
    pub next: Timestamp,
    /// The number of on-demand rotations so far.
    pub on_demand: u32,
}

/// An alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// The account that owns the alias.
    pub account: AccountId,
    /// The name, including `alias/`.
    pub name: AliasName,
    /// The key that the alias refers to.
    pub target: KeyId,
    /// When the alias was created.
    pub created: Timestamp,
    /// When the alias was last associated with a key.
    pub updated: Timestamp,
}

/// What an operator has created a principal as. `administrator` and `user` stand for built-in
/// policies. They are cleared once IAM changes the principal, and its entity is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrincipalKinds {
    /// Operates the cluster and manages principals. Neither uses nor manages keys.
    pub operator: bool,
    /// Manages keys, but does not use them.
    pub administrator: bool,
    /// Uses keys, but does not manage them.
    pub user: bool,
    /// Copies snapshots and audit trails, and does nothing else.
    #[serde(with = "crate::codec::Since::<7>")]
    pub backup: bool,
}

impl PrincipalKinds {
    /// The kinds of a backup identity.
    pub const BACKUP: Self =
        Self { operator: false, administrator: false, user: false, backup: true };

    /// Whether the principal serves only the Region that created it. It is not replicated, and has
    /// neither policies nor access keys.
    #[must_use]
    pub const fn is_local(self) -> bool {
        self.operator || self.backup
    }
}

/// A caller that is known by its ARN: its kinds and its certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The principal's ARN, which names the account.
    pub arn: PrincipalArn,
    /// What the principal may do.
    pub kinds: PrincipalKinds,
    /// How often each Region disabled the principal. The key is the id of the Region's history; a
    /// new history begins when a Region is recovered or restored. The principal is disabled while
    /// any entry has a `total` above `lifted`.
    pub disable_counts: BTreeMap<HistoryId, DisableCount>,
    /// When the principal was created.
    pub created: Timestamp,
    /// Certificates that the authority of the principal's Region issued, by serial number.
    pub certificates: BTreeMap<Vec<u8>, CertificateRecord>,
    /// The position of the principal's last change in this Region's feed, which other Regions pull.
    /// Zero for operators and backup identities, which are not replicated.
    pub feed_index: u64,
    /// When the principal last changed.
    pub changed_at: Timestamp,
}

impl Principal {
    /// Whether the principal is disabled.
    #[must_use]
    pub fn is_disabled(&self) -> bool {
        is_disabled(&self.disable_counts)
    }
}

/// How often one Region disabled a principal, and how many of these times were lifted since. Both
/// numbers only grow.
///
/// Enabling sets `lifted` to the `total` that the home Region knows. If another Region disabled the
/// principal again without the home Region knowing, its `total` is higher, and the principal stays
/// disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisableCount {
    /// How many times the Region disabled the principal.
    pub total: u64,
    /// How many of these times are lifted.
    pub lifted: u64,
}

/// Whether `total` is above `lifted` for any Region.
pub(crate) fn is_disabled(counts: &BTreeMap<HistoryId, DisableCount>) -> bool {
    counts.values().any(|count| count.total > count.lifted)
}

/// A principal that another Region created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignPrincipal {
    /// The home Region, which created the principal and whose authority issues its certificates.
    pub home: Region,
    /// The id of the home Region. It distinguishes Regions of the same name.
    pub home_id: [u8; 16],
    /// The principal.
    pub principal: Principal,
}

/// A certificate authority outside of Keyward, whose certificates principals may present. It
/// belongs to the Region whose operator added it, and certifies the principals of that Region
/// alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutsideAuthority {
    /// SHA-256 of its certificate.
    pub fingerprint: Fingerprint,
    /// Its certificate, DER.
    pub certificate: Vec<u8>,
    /// The home Region, whose operator added the authority.
    pub home: Region,
    /// The id of the home Region. It distinguishes Regions of the same name.
    pub home_id: [u8; 16],
    /// How often each Region removed the authority, and how many of these removals were lifted by
    /// adding it again. The keys are as in [`Principal::disable_counts`].
    pub removal_counts: BTreeMap<HistoryId, DisableCount>,
    /// When the authority was first added.
    pub created: Timestamp,
    /// The position of the authority's last change in this Region's feed, which other Regions pull.
    pub feed_index: u64,
    /// When the authority last changed.
    pub changed_at: Timestamp,
    /// Who could hold its certificates.
    #[serde(with = "crate::codec::Since::<5>")]
    pub holders: AuthorityHolders,
}

/// SHA-256 of a certificate's DER.
pub type Fingerprint = [u8; 32];

impl OutsideAuthority {
    /// Whether the authority is trusted: no Region has removed it since it was last added.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        !is_disabled(&self.removal_counts)
    }
}

/// The record of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// When the certificate expires.
    pub not_after: Timestamp,
    /// Whether the certificate is revoked.
    pub revoked: bool,
    /// For a renewal: the serial number of the first certificate of its family.
    #[serde(with = "crate::codec::Since::<4>")]
    pub family: Option<Vec<u8>>,
    /// For a renewal: the longest lifetime of the family's certificates, in seconds.
    #[serde(with = "crate::codec::Since::<5>")]
    pub lifetime_seconds: Option<u32>,
    /// Whether renewals have replaced the certificate. It is rejected, but its family lives on.
    #[serde(with = "crate::codec::Since::<5>")]
    pub superseded: bool,
}

/// An access key, with which a principal signs its requests in AWS's protocol instead of presenting
/// a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The id, which each signed request contains: `AKIA` and 16 letters or digits.
    pub id: String,
    /// The principal that the key belongs to.
    pub principal: PrincipalArn,
    /// The secret, sealed. With `signing_scopes`, the signing keys for these scopes instead.
    pub secret: SealedToken,
    /// When the key was created.
    pub created: Timestamp,
    /// Whether the Region accepts requests that are signed with the key.
    pub active: bool,
    /// When the key was last used in this Region. Nodes report uses every minute. `None` if no use
    /// was reported.
    pub last_used: Option<Timestamp>,
    /// The replication state. `None` for a local access key, which is valid in this Region only.
    #[serde(with = "crate::codec::Since::<2>")]
    pub replication: Option<AccessKeyReplication>,
    /// The position of the key's last change in this Region's feed. Zero for a local access key.
    #[serde(with = "crate::codec::Since::<2>")]
    pub feed_index: u64,
    /// When that change was made.
    #[serde(with = "crate::codec::Since::<2>")]
    pub changed_at: Timestamp,
    /// The session, if the access key is temporary. Its id then begins with `ASIA`.
    #[serde(with = "crate::codec::Since::<3>")]
    pub session: Option<Arc<Session>>,
    /// Set if the home Region has sent signing keys, and not the secret.
    #[serde(with = "crate::codec::Since::<5>")]
    pub signing_scopes: Option<crate::SigningScopes>,
    /// Who obtained the access key or the session. Other Regions do not receive this.
    #[serde(with = "crate::codec::Since::<5>")]
    pub obtained_by: Holders,
    /// The break-glass session from which the access key derives, and with which it ends.
    #[serde(with = "crate::codec::Since::<5>")]
    pub ends_with: Option<String>,
    /// How often a local access key was disabled. Its sessions end each time.
    #[serde(with = "crate::codec::Since::<5>")]
    pub local_disablings: u64,
}

/// The certificate that a node has registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    /// The serial number.
    pub serial: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

/// A certificate authority that was replaced because a removed node knew its private key. Only
/// registered certificates of this authority are accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerAuthority {
    /// The authority's certificate, DER.
    pub certificate: Vec<u8>,
    /// The private key, sealed. `None` for the authority of another Region. With this key, the
    /// authority certifies its successor, so that callers that know only this authority also trust
    /// the new one.
    pub private_key: Option<SealedToken>,
    /// When the authority was replaced.
    pub replaced: Timestamp,
}

/// A root key that domain keys are sealed for. Each node has one or several of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The root's id.
    pub id: RootId,
    /// The node that the root belongs to.
    pub node: NodeId,
}

/// A domain key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainKey {
    /// The key, sealed once for each root.
    pub sealed: SealedDomainKey,
    /// When the key was generated.
    pub created: Timestamp,
}
