//! The one declaration of each table.

use crate::version::RegionVersion;

/// When a changed row goes to the backup store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    AtOnce,
    /// With a row that the same command has changed, and that may refer to it.
    WithOthers,
    /// With the next snapshot, if at all.
    Later,
}

macro_rules! tables {
    ($($(#[$doc:meta])+ $table:ident = $name:literal, since $since:ident, backup $urgency:ident;)+) => {
        /// A table. Log tables and state tables are in two stores, because a checkpoint of the state must
        /// not contain a vote.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Table {
            $($(#[$doc])+ $table,)+
            /// The log's entries, by index.
            Log,
            /// The log's vote, committed index and purged index.
            LogMeta,
        }

        impl Table {
            /// The tables of the state store.
            pub const STATE: [Self; [$($name),+].len()] = [$(Self::$table),+];
            /// The tables of the log store.
            pub const LOG: [Self; 2] = [Self::Log, Self::LogMeta];

            /// Returns the first Region version that has the table.
            #[must_use]
            pub const fn since(self) -> RegionVersion {
                match self {
                    $(Self::$table => RegionVersion::$since,)+
                    Self::Log | Self::LogMeta => RegionVersion::OLDEST,
                }
            }

            /// Returns the table's name on disk.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$table => $name,)+
                    Self::Log => "log",
                    Self::LogMeta => "log_meta",
                }
            }

            pub(crate) const fn urgency(self) -> Urgency {
                match self {
                    $(Self::$table => Urgency::$urgency,)+
                    Self::Log | Self::LogMeta => Urgency::Later,
                }
            }
        }
    };
}

// The tables of the state. A new one goes at the end.
tables! {
    /// Region facts, applied index, membership.
    Meta = "meta", since OLDEST, backup AtOnce;
    /// KMS keys without their material.
    Keys = "keys", since OLDEST, backup AtOnce;
    /// Sealed key material. It has a table of its own, so that a purge rewrites little else.
    Tokens = "tokens", since OLDEST, backup AtOnce;
    /// Aliases.
    Aliases = "aliases", since OLDEST, backup AtOnce;
    /// Principals and their certificates.
    Principals = "principals", since OLDEST, backup AtOnce;
    /// Domain keys as lists of sealed copies.
    DomainKeys = "domain_keys", since OLDEST, backup AtOnce;
    /// Registered roots.
    Roots = "roots", since OLDEST, backup AtOnce;
    /// Outcomes of recent commands.
    Outcomes = "outcomes", since OLDEST, backup Later;
    /// Tombstones of deleted keys.
    Tombstones = "tombstones", since OLDEST, backup AtOnce;
    /// Invitations of nodes.
    Invitations = "invitations", since OLDEST, backup AtOnce;
    /// Quotas.
    Quotas = "quotas", since OLDEST, backup AtOnce;
    /// The use of quotas per minute or per day.
    QuotaUse = "quota_use", since OLDEST, backup WithOthers;
    /// Replication rows of multi-Region keys.
    MultiRegionKeys = "multi_region_keys", since OLDEST, backup AtOnce;
    /// Linked Regions.
    PeerRegions = "peer_regions", since OLDEST, backup AtOnce;
    /// Changes that were lost in promotions and wait for a decision.
    Reconciliations = "reconciliations", since OLDEST, backup AtOnce;
    /// Principals of other Regions.
    ForeignPrincipals = "foreign_principals", since OLDEST, backup AtOnce;
    /// Outside authorities.
    Authorities = "authorities", since OLDEST, backup AtOnce;
    /// The last use of each key.
    KeyUses = "key_uses", since OLDEST, backup WithOthers;
    /// Access keys with their sealed secrets.
    AccessKeys = "access_keys", since OLDEST, backup AtOnce;
    /// Deletions of imported key material.
    MaterialDeletions = "material_deletions", since OLDEST, backup AtOnce;
    /// IAM entities.
    Entities = "entities", since OLDEST, backup AtOnce;
    /// Grants.
    Grants = "grants", since OLDEST, backup AtOnce;
    /// Calls that wait for a second person.
    Approvals = "approvals", since OLDEST, backup WithOthers;
    /// The break-glass identity of each account.
    BreakGlass = "break_glass", since OLDEST, backup AtOnce;
    /// The committed heads of each node's audit chain.
    AuditChains = "audit_chains", since OLDEST, backup Later;
    /// Totals of calls in the last hours.
    RecentUsage = "recent_usage", since OLDEST, backup Later;
    /// Older totals of calls, and lifetimes of keys. They are never loaded into memory.
    UsageHistory = "usage_history", since OLDEST, backup WithOthers;
    /// Where the certificates of principals come from.
    CertificateFamilies = "certificate_families", since CERTIFICATE_FAMILIES, backup AtOnce;
    /// Receipts of recent calls, for their retries.
    Receipts = "receipts", since SAFE_RETRIES, backup Later;
    /// The keys that were last fetched from each issuer.
    IssuerKeys = "issuer_keys", since WEB_IDENTITY, backup AtOnce;
    /// Custom key stores, registered tokens, and the keys that wait in tokens.
    KeyStores = "key_stores", since KEY_STORES, backup AtOnce;
    /// The names of the rows that the latest changes wrote. They are never loaded into memory.
    Journal = "journal", since JOURNAL, backup Later;
    /// Key materials that wait for their backup.
    WaitingMaterials = "waiting_materials", since JOURNAL, backup Later;
    /// Who has made the changes that too few audit trails have.
    Authors = "authors", since JOURNAL, backup Later;
}
