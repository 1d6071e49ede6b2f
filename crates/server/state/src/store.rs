//! The small key-value store under the log and the state: RocksDB in production (`crates/server/raft`),
//! memory in simulation and tests.

use std::io;
use std::sync::Arc;

use crate::version::RegionVersion;

/// A table. Log tables and state tables are in two stores, because a checkpoint of the state must
/// not contain a vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Table {
    /// State: Region facts, applied index, membership.
    Meta,
    /// State: KMS keys without their material.
    Keys,
    /// State: sealed key material. It has a table of its own, so that a purge rewrites little else.
    Tokens,
    /// State: aliases.
    Aliases,
    /// State: principals and their certificates.
    Principals,
    /// State: domain keys as lists of sealed copies.
    DomainKeys,
    /// State: registered roots.
    Roots,
    /// State: outcomes of recent commands.
    Outcomes,
    /// State: tombstones of deleted keys.
    Tombstones,
    /// State: invitations of nodes.
    Invitations,
    /// State: quotas.
    Quotas,
    /// State: the use of quotas per minute or per day.
    QuotaUse,
    /// State: replication rows of multi-Region keys.
    MultiRegionKeys,
    /// State: linked Regions.
    PeerRegions,
    /// State: changes that were lost in promotions and wait for a decision.
    Reconciliations,
    /// State: principals of other Regions.
    ForeignPrincipals,
    /// State: outside authorities.
    Authorities,
    /// State: the last use of each key.
    KeyUses,
    /// State: access keys with their sealed secrets.
    AccessKeys,
    /// State: deletions of imported key material.
    MaterialDeletions,
    /// State: IAM entities.
    Entities,
    /// State: grants.
    Grants,
    /// State: calls that wait for a second person.
    Approvals,
    /// State: the break-glass identity of each account.
    BreakGlass,
    /// State: the committed heads of each node's audit chain.
    AuditChains,
    /// State: totals of calls in the last hours.
    RecentUsage,
    /// State: older totals of calls, and lifetimes of keys. They are never loaded into memory.
    UsageHistory,
    /// State: where the certificates of principals come from.
    CertificateFamilies,
    /// State: receipts of recent calls, for their retries.
    Receipts,
    /// State: the keys that were last fetched from each issuer.
    IssuerKeys,
    /// State: custom key stores, registered tokens, and the keys that wait in tokens.
    KeyStores,
    /// State: the names of the rows that the latest changes wrote. They are never loaded into memory.
    Journal,
    /// State: key materials that wait for their backup.
    WaitingMaterials,
    /// State: who has made the changes that too few audit trails have.
    Authors,
    /// Log: entries by index.
    Log,
    /// Log: vote, committed index, purged index.
    LogMeta,
}

impl Table {
    /// The tables of the state store.
    pub const STATE: [Self; 34] = [
        Self::Meta,
        Self::Keys,
        Self::Tokens,
        Self::Aliases,
        Self::Principals,
        Self::DomainKeys,
        Self::Roots,
        Self::Outcomes,
        Self::Tombstones,
        Self::Invitations,
        Self::Quotas,
        Self::QuotaUse,
        Self::MultiRegionKeys,
        Self::PeerRegions,
        Self::Reconciliations,
        Self::ForeignPrincipals,
        Self::Authorities,
        Self::KeyUses,
        Self::AccessKeys,
        Self::MaterialDeletions,
        Self::Entities,
        Self::Grants,
        Self::Approvals,
        Self::BreakGlass,
        Self::AuditChains,
        Self::RecentUsage,
        Self::UsageHistory,
        Self::CertificateFamilies,
        Self::Receipts,
        Self::IssuerKeys,
        Self::KeyStores,
        Self::Journal,
        Self::WaitingMaterials,
        Self::Authors,
    ];
    /// The tables of the log store.
    pub const LOG: [Self; 2] = [Self::Log, Self::LogMeta];

    /// Returns the first Region version that has the table.
    #[must_use]
    pub const fn since(self) -> RegionVersion {
        match self {
            Self::CertificateFamilies => RegionVersion::CERTIFICATE_FAMILIES,
            Self::Receipts => RegionVersion::SAFE_RETRIES,
            Self::IssuerKeys => RegionVersion::WEB_IDENTITY,
            Self::KeyStores => RegionVersion::KEY_STORES,
            Self::Journal | Self::WaitingMaterials | Self::Authors => RegionVersion::JOURNAL,
            _ => RegionVersion::OLDEST,
        }
    }

    /// Returns the table's name on disk.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Keys => "keys",
            Self::Tokens => "tokens",
            Self::Aliases => "aliases",
            Self::Principals => "principals",
            Self::DomainKeys => "domain_keys",
            Self::Roots => "roots",
            Self::Outcomes => "outcomes",
            Self::Tombstones => "tombstones",
            Self::Invitations => "invitations",
            Self::Quotas => "quotas",
            Self::QuotaUse => "quota_use",
            Self::KeyUses => "key_uses",
            Self::AccessKeys => "access_keys",
            Self::MultiRegionKeys => "multi_region_keys",
            Self::PeerRegions => "peer_regions",
            Self::Reconciliations => "reconciliations",
            Self::ForeignPrincipals => "foreign_principals",
            Self::Authorities => "authorities",
            Self::MaterialDeletions => "material_deletions",
            Self::Entities => "entities",
            Self::Grants => "grants",
            Self::Approvals => "approvals",
            Self::BreakGlass => "break_glass",
            Self::AuditChains => "audit_chains",
            Self::RecentUsage => "recent_usage",
            Self::UsageHistory => "usage_history",
            Self::CertificateFamilies => "certificate_families",
            Self::Receipts => "receipts",
            Self::IssuerKeys => "issuer_keys",
            Self::KeyStores => "key_stores",
            Self::Journal => "journal",
            Self::WaitingMaterials => "waiting_materials",
            Self::Authors => "authors",
            Self::Log => "log",
            Self::LogMeta => "log_meta",
        }
    }
}

/// One change in a [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a row.
    Put(Table, Vec<u8>, Vec<u8>),
    /// Removes a row.
    Delete(Table, Vec<u8>),
    /// Removes the rows from the first key up to, but not including, the second key.
    DeleteRange(Table, Vec<u8>, Vec<u8>),
}

/// Changes that become visible and durable together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes in order: a later change of the same row wins.
    pub changes: Vec<Change>,
}

impl Batch {
    /// Sets a row.
    pub fn put(&mut self, table: Table, key: impl Into<Vec<u8>>, value: Vec<u8>) {
        self.changes.push(Change::Put(table, key.into(), value));
    }

    /// Removes a row.
    pub fn delete(&mut self, table: Table, key: impl Into<Vec<u8>>) {
        self.changes.push(Change::Delete(table, key.into()));
    }
}

/// An immutable copy of a state store that can be read in pieces.
pub trait Checkpoint: Send + Sync + 'static {
    /// Returns the files: name and length in bytes.
    fn files(&self) -> Vec<(String, u64)>;

    /// Reads up to `len` bytes of a file from `offset`. Returns fewer bytes at the end of the file.
    fn read(&self, file: &str, offset: u64, len: usize) -> io::Result<Vec<u8>>;
}

/// Receives a checkpoint. The present state does not change before `commit`.
pub trait Install: Send + 'static {
    /// Writes a piece of a file. The pieces of a file must arrive in order.
    fn write(&mut self, file: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Replaces the present state with the received one, durably.
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// Called with the key and the value of each row.
pub type RowVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

/// An immutable snapshot of a store's rows.
pub trait StoreSnapshot {
    /// Reads a row.
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Reads a row if it is in memory. Returns `None` if the row is not in memory or does not
    /// exist.
    fn get_cached(&self, _: Table, _: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Calls `visit` with all rows of a table in key order.
    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()>;
}

/// Called with a snapshot of a store.
pub type SnapshotReader<'a> = &'a mut dyn FnMut(&dyn StoreSnapshot) -> io::Result<()>;

/// A key-value store with atomic batches. Calls may block on a disk: keep them off async threads.
pub trait Store: Send + Sync + 'static {
    /// Reads a row.
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Reads a row if it is in memory. Returns `None` if the row is not in memory or does not
    /// exist.
    fn get_cached(&self, _: Table, _: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    /// Calls `visit` with all rows of a table in key order.
    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()>;

    /// Calls `read` with a snapshot of all tables. A purge waits until `read` returns. So `read`
    /// must copy what it needs, and must not wait for anything.
    fn read_snapshot(&self, read: SnapshotReader<'_>) -> io::Result<()>;

    /// Writes a batch. With `sync`, this batch and all earlier ones survive a power cut once the
    /// call has returned.
    fn write(&self, batch: Batch, sync: bool) -> io::Result<()>;

    /// Creates a checkpoint of the present content, durably. Drops the previous checkpoint.
    fn checkpoint(&self) -> io::Result<Arc<dyn Checkpoint>>;

    /// Removes deleted and overwritten values of these tables from the disk. When this returns, no
    /// file of the store contains them. Earlier checkpoints still do, so the caller must replace
    /// them.
    fn purge(&self, tables: &[Table]) -> io::Result<()>;

    /// Begins to receive a checkpoint.
    fn begin_install(&self) -> io::Result<Box<dyn Install>>;
}
