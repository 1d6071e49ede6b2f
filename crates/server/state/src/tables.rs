//! The one declaration of each table. `structure_tests.rs` and `formats.rs` compare it with
//! what the code does.

use keyward_model::RegionVersion;

/// When a changed row goes to the backup store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    AtOnce,
    /// With a row that the same command has changed, and that may refer to it.
    WithOthers,
    /// With the next snapshot, if at all.
    Later,
}

/// Where a node reads the rows.
enum Rows {
    /// The table's part loads them into the state.
    InMemory,
    OnDisk,
}

/// What a restore does with the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restore {
    /// Snapshots lack them.
    Omits,
    /// They come back as the backup has them.
    Keeps,
    /// It can end them, or merge those of other sources.
    Changes,
}

/// What a link does with the rows.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// They have places in the feed, and those of other Regions are merged.
    Sends,
    /// They have no place in the feed, but merging can write them. The shared properties and the
    /// material of a multi-Region key travel with its replication row.
    Changes,
    /// Merging never writes them.
    Ignores,
}

/// What the budget of an account does with the rows.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Budget {
    Counts,
    /// They take no memory, have a limit of their own, or are included in the size of another row.
    Ignores,
}

/// What the tests hold the code to.
#[cfg(test)]
pub(crate) struct Declaration {
    pub table: Table,
    /// The only part that writes the table. With `each`, a row belongs to the part that has its key.
    pub part: &'static str,
    pub link: Link,
    pub budget: Budget,
}

macro_rules! tables {
    ($(
        $(#[$doc:meta])+
        $table:ident = $name:literal, part $part:ident, since $since:ident,
        rows $rows:ident, backup $urgency:ident, restore $restore:ident, link $link:ident,
        budget $budget:ident;
    )+) => {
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

        #[cfg(test)]
        pub(crate) const DECLARATIONS: &[Declaration] = &[$(Declaration {
            table: Table::$table,
            part: stringify!($part),
            link: Link::$link,
            budget: Budget::$budget,
        }),+];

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

            /// Returns whether snapshots have the table.
            #[must_use]
            pub const fn is_in_snapshots(self) -> bool {
                !matches!(self.in_restore(), Restore::Omits)
            }

            pub(crate) const fn in_restore(self) -> Restore {
                match self {
                    $(Self::$table => Restore::$restore,)+
                    Self::Log | Self::LogMeta => Restore::Omits,
                }
            }

            pub(crate) const fn is_in_memory(self) -> bool {
                match self {
                    $(Self::$table => matches!(Rows::$rows, Rows::InMemory),)+
                    Self::Log | Self::LogMeta => false,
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
    Meta = "meta", part each, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Ignores;
    /// KMS keys without their material.
    Keys = "keys", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// Sealed key material. It has a table of its own, so that a purge rewrites little else.
    Tokens = "tokens", part keys, since OLDEST,
        rows OnDisk, backup AtOnce, restore Changes, link Changes, budget Ignores;
    /// Aliases.
    Aliases = "aliases", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// Principals and their certificates.
    Principals = "principals", part identities, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Counts;
    /// Domain keys as lists of sealed copies.
    DomainKeys = "domain_keys", part cluster, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Ignores, budget Ignores;
    /// Registered roots.
    Roots = "roots", part cluster, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Ignores, budget Ignores;
    /// Outcomes of recent commands.
    Outcomes = "outcomes", part retries, since OLDEST,
        rows InMemory, backup Later, restore Omits, link Ignores, budget Ignores;
    /// Tombstones of deleted keys.
    Tombstones = "tombstones", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// Invitations of nodes.
    Invitations = "invitations", part cluster, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Ignores;
    /// Quotas.
    Quotas = "quotas", part quotas, since OLDEST,
        rows InMemory, backup AtOnce, restore Keeps, link Ignores, budget Ignores;
    /// The use of quotas per minute or per day.
    QuotaUse = "quota_use", part quotas, since OLDEST,
        rows InMemory, backup WithOthers, restore Keeps, link Ignores, budget Ignores;
    /// Replication rows of multi-Region keys.
    MultiRegionKeys = "multi_region_keys", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Counts;
    /// Linked Regions.
    PeerRegions = "peer_regions", part links, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Ignores;
    /// Changes that were lost in promotions and wait for a decision.
    Reconciliations = "reconciliations", part replication, since OLDEST,
        rows InMemory, backup AtOnce, restore Keeps, link Changes, budget Ignores;
    /// Principals of other Regions.
    ForeignPrincipals = "foreign_principals", part identities, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Counts;
    /// Outside authorities.
    Authorities = "authorities", part certificates, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Ignores;
    /// The last use of each key.
    KeyUses = "key_uses", part keys, since OLDEST,
        rows InMemory, backup WithOthers, restore Changes, link Changes, budget Ignores;
    /// Access keys with their sealed secrets.
    AccessKeys = "access_keys", part identities, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Counts;
    /// Deletions of imported key material.
    MaterialDeletions = "material_deletions", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// IAM entities.
    Entities = "entities", part identities, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Sends, budget Counts;
    /// Grants.
    Grants = "grants", part keys, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// Calls that wait for a second person.
    Approvals = "approvals", part identities, since OLDEST,
        rows InMemory, backup WithOthers, restore Changes, link Changes, budget Counts;
    /// The break-glass identity of each account.
    BreakGlass = "break_glass", part identities, since OLDEST,
        rows InMemory, backup AtOnce, restore Changes, link Ignores, budget Ignores;
    /// The committed heads of each node's audit chain.
    AuditChains = "audit_chains", part records, since OLDEST,
        rows InMemory, backup Later, restore Keeps, link Ignores, budget Ignores;
    /// Totals of calls in the last hours.
    RecentUsage = "recent_usage", part records, since OLDEST,
        rows InMemory, backup Later, restore Keeps, link Ignores, budget Ignores;
    /// Older totals of calls, and lifetimes of keys. They are never loaded into memory.
    UsageHistory = "usage_history", part records, since OLDEST,
        rows OnDisk, backup WithOthers, restore Changes, link Changes, budget Ignores;
    /// Where the certificates of principals come from.
    CertificateFamilies = "certificate_families", part certificates, since CERTIFICATE_FAMILIES,
        rows InMemory, backup AtOnce, restore Changes, link Ignores, budget Ignores;
    /// Receipts of recent calls, for their retries.
    Receipts = "receipts", part retries, since SAFE_RETRIES,
        rows InMemory, backup Later, restore Omits, link Ignores, budget Ignores;
    /// The keys that were last fetched from each issuer.
    IssuerKeys = "issuer_keys", part identities, since WEB_IDENTITY,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// Custom key stores, registered tokens, and the keys that wait in tokens.
    KeyStores = "key_stores", part stores, since KEY_STORES,
        rows InMemory, backup AtOnce, restore Changes, link Changes, budget Counts;
    /// The names of the rows that the latest changes wrote. They are never loaded into memory.
    Journal = "journal", part backups, since JOURNAL,
        rows OnDisk, backup Later, restore Omits, link Ignores, budget Ignores;
    /// Key materials that wait for their backup.
    WaitingMaterials = "waiting_materials", part backups, since JOURNAL,
        rows InMemory, backup Later, restore Omits, link Changes, budget Ignores;
    /// Who has made the changes that too few audit trails have.
    Authors = "authors", part records, since JOURNAL,
        rows InMemory, backup Later, restore Changes, link Ignores, budget Ignores;
}
