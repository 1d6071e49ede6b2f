//! Region versions: which formats the nodes of a Region may write
//! (`docs/decisions/0022-region-versions.md`).

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{ErrorCode, KmsError};

/// The highest schema that a Region writes. Only an operator raises it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionVersion(u8);

impl RegionVersion {
    /// The version of Keyward 0.1.0. Data of schemas 1 and 2 has this version too.
    pub const OLDEST: Self = Self(3);
    /// Added certificate families, and versions of Regions and links.
    pub const CERTIFICATE_FAMILIES: Self = Self(4);
    /// Added what the guards of `docs/govern/threat-model.md` store.
    pub const GUARDS: Self = Self(5);
    /// Added the results of changes that an SDK may retry.
    pub const SAFE_RETRIES: Self = Self(6);
    /// Added recovery keys, and the identity that copies backups.
    pub const RECOVERY_KEYS: Self = Self(7);
    /// Added OpenID Connect providers, and sessions for their tokens.
    pub const WEB_IDENTITY: Self = Self(8);
    /// Added custom key stores, and roots in more kinds of device.
    pub const KEY_STORES: Self = Self(9);
    /// Added what a Region remembers about its histories, and the replacement of its secrets.
    pub const HISTORIES: Self = Self(10);
    /// Added the journal for continuous backups, the authors of changes, and the findings of nodes.
    pub const JOURNAL: Self = Self(11);
    /// Added retired nodes, the authors in backups, and the gaps of Region time that a deletion waits for.
    pub const RETIREMENT: Self = Self(12);
    /// Added fault rules.
    pub const FAULT_RULES: Self = Self(13);
    /// Added further claims and circles in trust policies, and approvals that end with their key's policy.
    pub const CLAIMS: Self = Self(14);
    /// Auditors, further errors of fault rules, and a TPM's persistent storage key.
    pub const AUDITORS: Self = Self(15);
    /// Added approvals that end with the policy of their user, group or role.
    pub const IAM_REVIEWS: Self = Self(16);
    /// Added approvals that cover the secrets of their request.
    pub const APPROVED_SECRETS: Self = Self(17);
    /// Added the lineage, and what the Region knows of its backup stores.
    pub const STORE_RECORDS: Self = Self(18);
    /// Added void requests, and left the reports of backups to their identities.
    pub const VOID_REQUESTS: Self = Self(18);
    /// Added the admitted kinds of roots, the free space of nodes, and calls to key stores through other nodes.
    pub const NODE_FACTS: Self = Self(18);
    /// A command removes a limited number of expired outcomes.
    pub const GRADUAL_EXPIRY: Self = Self(18);
    /// Added objects, and the clients and the certificate of KMIP.
    pub const OBJECTS: Self = Self(18);
    /// A name belongs to one object of a key.
    pub const UNIQUE_NAMES: Self = Self(19);
    /// A Region tells the others which of their objects it lacks.
    pub const MISSING_OBJECTS: Self = Self(19);
    /// A late part of a Region's feed only restricts its principals.
    pub const LATE_FEEDS: Self = Self(18);
    /// A primary Region proves that it has replicated a key to a Region that had deleted it.
    pub const REPLICA_PROOFS: Self = Self(18);
    /// A node's TLS key is sealed under its root.
    pub const SEALED_NODE_KEYS: Self = Self(19);
    /// Nodes hold halves of each other's roots.
    pub const PEER_ROOTS: Self = Self(19);
    /// The Region records who has accepted each risk.
    pub const RISKS: Self = Self(19);
    /// The Region knows how far each audit trail is in a backup store, and searches it through the job.
    pub const STORED_TRAILS: Self = Self(19);
    /// An outside authority certifies only the principals that were created for one.
    pub const OUTSIDE_PRINCIPALS: Self = Self(19);
    /// The oldest version at which a Region serves calls. Only the code that reads and replays stored
    /// data tells earlier versions apart.
    pub const OLDEST_SERVED: Self = Self(18);
    /// The newest version that this build can run.
    pub const NEWEST: Self = Self::SEALED_NODE_KEYS;

    /// Returns the version with this number, but at least [`Self::OLDEST`]. It can be above
    /// [`Self::NEWEST`], because other nodes may have later binaries.
    #[must_use]
    pub const fn new(number: u8) -> Self {
        if number < Self::OLDEST.0 { Self::OLDEST } else { Self(number) }
    }

    /// Returns the number, which is also that of the schema.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// Returns whether a Region or a link of this version is paused until an upgrade is finalized.
    #[must_use]
    pub const fn is_paused(self) -> bool {
        self.0 < Self::OLDEST_SERVED.0
    }

    /// Returns the version before this one, unless a link of that version is paused.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        (self > Self::OLDEST_SERVED).then(|| Self(self.0 - 1))
    }

    /// Fails if `feature` needs a later version than this one.
    pub fn require(self, needed: Self, feature: &str) -> Result<(), KmsError> {
        if self >= needed {
            return Ok(());
        }
        Err(KmsError::new(
            ErrorCode::UnsupportedOperationException,
            format!(
                "{feature} needs Region version {needed}, and this Region has version {self}: \
                 upgrade all nodes, then run `keyward cluster upgrade finalize`"
            ),
        ))
    }
}

impl Default for RegionVersion {
    fn default() -> Self {
        Self::OLDEST
    }
}

impl fmt::Display for RegionVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A record that names a version gets its schema. So a binary that cannot run a version rejects the
/// log entry that sets it, and the Region's first row.
impl Serialize for RegionVersion {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        crate::schema::require(self.0);
        serializer.serialize_u8(self.0)
    }
}

impl<'de> Deserialize<'de> for RegionVersion {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let version = Self(u8::deserialize(deserializer)?);
        match (Self::OLDEST..=Self::NEWEST).contains(&version) {
            true => Ok(version),
            false => Err(serde::de::Error::custom("unknown Region version")),
        }
    }
}
