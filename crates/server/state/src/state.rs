//! The state of a Region in memory. Its maps are persistent data structures, so that a copy is
//! cheap and shares most of its memory with the original. A reader uses an immutable copy without a
//! lock, while `apply` builds the next state.

mod access_keys;
mod checks;
mod feed;
mod list;
mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use keyward_model::{
    AccountId, AliasName, DomainKeyId, KeyId, KeyMaterialId, NodeId, PrincipalArn, Region,
    Timestamp,
};
use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};
use keyward_sealed::RootId;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};

use crate::access::{
    Approval, ApprovalRule, BoundPolicy, BreakGlass, Entities, Grants, HomeId, Sessions,
};
use crate::audit_chain::AuditChain;
use crate::budget::{Budgets, Footprint};
use crate::certificate_family::CertificateFamily;
use crate::command::{CommandId, Outcome};
use crate::import::MaterialDeletion;
use crate::journal::WaitingMaterial;
use crate::key_map::{KeyIdHashBuilder, KeyMap, empty_key_map};
use crate::key_store::KeyStores;
use crate::multi_region::{
    ChangeToken, Epoch, HistoryId, MultiRegionKey, PeerRegion, Reconciliation, RegionKey,
};
use crate::named_rows::NamedRows;
use crate::receipt::Receipts;
use crate::replica_deletion::DeletionSecret;
use crate::rows::{
    AccessKey, Alias, DiskCounter, DomainKey, Fingerprint, ForeignPrincipal, FormerAuthority,
    Invitation, InvitationId, Key, KeyUse, NodeCertificate, OutsideAuthority, Principal,
    RegionFacts, Root, Tombstone,
};
use crate::usage::RecentUsage;

pub(crate) use checks::{MATERIALS_MAX, REGIONS_PER_KEY_MAX, bounded_time};
pub use feed::FeedEntry;
pub(crate) use feed::FeedRef;
pub use list::{ListedPrincipal, Page};

/// Key of the [`RegionFacts`] row. All these keys are in the table `meta`.
pub(crate) const META_REGION: &[u8] = b"region";
/// Key of the row with Region time.
pub(crate) const META_TIME: &[u8] = b"time";
/// Key of the row with the gaps of Region time.
pub(crate) const META_CLOCK: &[u8] = b"clock";
/// Key of the row with the offset by which the clock was advanced.
pub(crate) const META_OFFSET: &[u8] = b"clock_offset";
/// Key of the row with the lost nodes.
pub(crate) const META_LOST: &[u8] = b"lost";
/// Key of the row with the id of the current history.
pub(crate) const META_HISTORY: &[u8] = b"history";
/// Key of the row that says how the current history began.
pub(crate) const META_HISTORY_START: &[u8] = b"history_start";
/// Key of the row with the runs of the feed.
pub(crate) const META_FEED_RUNS: &[u8] = b"feed_runs";
/// Key of the row with the conflicts between histories.
pub(crate) const META_CONFLICTS: &[u8] = b"conflicts";
/// Key of the row with the last replacement of secrets.
pub(crate) const META_SECRET_REPLACEMENT: &[u8] = b"secret_replacement";
/// Key of the row with the revision of the quotas.
pub(crate) const META_QUOTAS: &[u8] = b"quotas";
/// Key of the row with the disk counters of the nodes.
pub(crate) const META_COUNTERS: &[u8] = b"counters";
/// Key of the row with the registered certificates of the nodes.
pub(crate) const META_NODE_CERTIFICATES: &[u8] = b"node_certificates";
/// Key of the row with the replaced certificate authorities.
pub(crate) const META_FORMER_AUTHORITIES: &[u8] = b"former_authorities";
/// Key of the row with the Region's key pair for material from other Regions.
pub(crate) const META_REGION_KEY: &[u8] = b"region_key";
/// Key of the row with the time since when uses of keys are recorded.
pub(crate) const META_KEY_USES_SINCE: &[u8] = b"key_uses_since";
/// Key of the row with the [`DeletionSecret`].
pub(crate) const META_DELETION_SECRET: &[u8] = b"deletion_secret";
/// Key of the row with the budgets.
pub(crate) const META_BUDGETS: &[u8] = b"budgets";
/// Key of the row with the last stored backup.
pub(crate) const META_LAST_BACKUP: &[u8] = b"last_backup";
/// Key of the row with the end of the journal.
pub(crate) const META_JOURNAL: &[u8] = b"journal";
/// Key of the row with what the backup stores keep.
pub(crate) const META_RETENTIONS: &[u8] = b"retentions";
/// The fault rules.
pub(crate) const META_FAULT_RULES: &[u8] = b"fault_rules";
/// Key of the row with the recovery key.
pub(crate) const META_RECOVERY_KEY: &[u8] = b"recovery_key";
/// Key of the row with the two-person rule.
pub(crate) const META_APPROVAL_RULE: &[u8] = b"approval_rule";

/// Outside authorities by fingerprint and the id of the Region that added them.
///
/// Each call with a certificate of an outside authority looks up that authority. This map is a
/// `BTreeMap`, because reading a range of it allocates nothing.
type Authorities = BTreeMap<(Fingerprint, [u8; 16]), Arc<OutsideAuthority>>;

/// The state of a Region after one log entry, without the sealed material of KMS keys. Cheap to
/// clone.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// Index of the last applied log entry. Zero before the first.
    pub applied: u64,
    /// The stamp of the last command. It never goes back, and can be ahead of [`State::date`].
    pub time: Timestamp,
    /// The jumps of Region time.
    pub clock: Arc<crate::Clock>,
    /// How far the Region's clock was advanced for rehearsals, in milliseconds.
    pub clock_offset_ms: i64,
    /// The last recorded disk counters of all nodes, including removed ones.
    pub counters: Arc<BTreeMap<NodeId, DiskCounter>>,
    /// Nodes that were lost in recoveries, and their addresses.
    pub lost: Arc<BTreeMap<NodeId, String>>,
    /// The id of the current history ([`HistoryId`]). `None` in the first history of a Region,
    /// whose id is the Region's own ([`State::history_id`]).
    pub history: Option<[u8; 16]>,
    /// How the current history began. `None` in the first one, and in one that an earlier version
    /// began.
    pub history_start: Option<Arc<crate::HistoryStart>>,
    /// The latest runs of the feed, oldest first.
    pub feed_runs: Arc<Vec<crate::FeedRun>>,
    /// The conflicts between histories.
    pub conflicts: Arc<crate::Conflicts>,
    /// The last replacement of the Region's secrets.
    pub secret_replacement: Option<Arc<crate::SecretReplacement>>,
    /// The facts of the Region. `None` before the Region is initialized.
    pub region: Option<Arc<RegionFacts>>,
    /// The public part of the recovery key.
    pub recovery_key: Option<Arc<crate::RecoveryKey>>,
    /// The certificates that the nodes present.
    pub node_certificates: Arc<BTreeMap<NodeId, NodeCertificate>>,
    /// Replaced certificate authorities by the id of their Region, oldest first.
    pub former_authorities: Arc<BTreeMap<[u8; 16], Vec<FormerAuthority>>>,
    pub(crate) keys: KeyMap,
    pub(crate) account_keys: RedBlackTreeMapSync<(AccountId, KeyId), ()>,
    pub(crate) key_counts: RedBlackTreeMapSync<AccountId, u32>,
    pub(crate) aliases: RedBlackTreeMapSync<(AccountId, AliasName), Arc<Alias>>,
    pub(crate) key_aliases: RedBlackTreeMapSync<KeyId, BTreeSet<AliasName>>,
    /// The default key policy of each account that has keys.
    pub(crate) default_key_policies: RedBlackTreeMapSync<AccountId, BoundPolicy>,
    pub(crate) budgets: Arc<Budgets>,
    /// Whoever inserts or removes a row of an account counts it here.
    pub(crate) footprint: Footprint,
    pub(crate) grants: Grants,
    pub(crate) entities: Arc<BTreeMap<HomeId, Entities>>,
    /// The fetched keys of OpenID Connect providers, by their home Region and ARN.
    pub(crate) issuer_keys: RedBlackTreeMapSync<(HomeId, String), Arc<crate::IssuerKeys>>,
    pub(crate) key_stores: KeyStores,
    pub(crate) sessions: Sessions,
    /// The two-person rule. `None` while it is off.
    pub approval_rule: Option<Arc<ApprovalRule>>,
    /// Approvals by id, including some that have expired.
    pub approvals: Arc<BTreeMap<String, Arc<Approval>>>,
    /// The break-glass identity of each account that has one.
    pub break_glass: Arc<BTreeMap<AccountId, BreakGlass>>,
    /// The rules that make calls fail on purpose.
    pub fault_rules: Arc<crate::FaultRules>,
    /// The last backup that a job has stored.
    pub last_backup: Option<Arc<crate::BackupRecord>>,
    /// The end of the journal, and the backup rule.
    pub journal: Arc<crate::Journal>,
    pub(crate) waiting: RedBlackTreeMapSync<(KeyId, KeyMaterialId), WaitingMaterial>,
    pub(crate) authored: RedBlackTreeMapSync<u64, crate::AuthoredChange>,
    /// What each backup store keeps, by its path or URL.
    pub(crate) retentions: Arc<BTreeMap<String, crate::Retention>>,
    /// The audit chains of members and former members.
    pub audit_chains: Arc<BTreeMap<NodeId, Arc<AuditChain>>>,
    pub(crate) principals: NamedRows<Principal>,
    pub(crate) certificate_families:
        RedBlackTreeMapSync<(PrincipalArn, Vec<u8>), Arc<CertificateFamily>>,
    /// Access keys by id, including those of other Regions and tombstones.
    pub(crate) access_keys: NamedRows<AccessKey>,
    /// Principals of other Regions, by ARN and the id of their Region.
    pub(crate) foreign: RedBlackTreeMapSync<(PrincipalArn, [u8; 16]), Arc<ForeignPrincipal>>,
    /// How many principals, certificates and access keys of each other Region are stored here, by
    /// that Region's id.
    pub(crate) foreign_entries: RedBlackTreeMapSync<[u8; 16], usize>,
    /// Outside authorities. There are few.
    pub(crate) authorities: Arc<Authorities>,
    /// Domain keys by id. There are few: one per day.
    pub domain_keys: Arc<BTreeMap<DomainKeyId, Arc<DomainKey>>>,
    /// Invitations, until some time after they expire.
    pub invitations: Arc<BTreeMap<InvitationId, Invitation>>,
    /// Registered roots.
    pub roots: Arc<BTreeMap<RootId, Root>>,
    pub(crate) outcomes: RedBlackTreeMapSync<CommandId, Arc<(Timestamp, Outcome)>>,
    pub(crate) outcome_ages: RedBlackTreeMapSync<(Timestamp, CommandId), ()>,
    pub(crate) receipts: Receipts,
    /// Keys with automatic rotation, by the time of their next rotation.
    pub(crate) rotations_due: RedBlackTreeMapSync<(Timestamp, KeyId), ()>,
    /// Keys with a pending material.
    pub(crate) open_rotations: RedBlackTreeMapSync<KeyId, ()>,
    /// Keys that wait for their deletion, by date.
    pub(crate) deletions_due: RedBlackTreeMapSync<(Timestamp, KeyId), ()>,
    pub(crate) tombstones: RedBlackTreeMapSync<KeyId, Arc<Tombstone>>,
    /// Deleted keys by the number of their deletion.
    pub(crate) deletions: RedBlackTreeMapSync<u64, KeyId>,
    /// Imported materials that expire, by date.
    pub(crate) expiries: RedBlackTreeMapSync<(Timestamp, KeyId, KeyMaterialId), ()>,
    /// Deleted imported materials by the number of their last deletion.
    pub(crate) material_deletions: RedBlackTreeMapSync<u64, KeyMaterialId>,
    /// The last deletion of each imported material.
    pub(crate) last_material_deletions: RedBlackTreeMapSync<KeyMaterialId, MaterialDeletion>,
    /// Increases with every change of a quota.
    pub quotas_revision: u64,
    pub(crate) quotas: RedBlackTreeMapSync<QuotaName, Arc<Quota>>,
    pub(crate) quota_use: RedBlackTreeMapSync<BucketId, WindowUse>,
    /// The last use of each key.
    pub(crate) key_uses: HashTrieMapSync<KeyId, KeyUse, KeyIdHashBuilder>,
    /// Since when uses of keys are recorded. `None` in a Region that an earlier version
    /// initialized, until the first use is recorded.
    pub key_uses_since: Option<Timestamp>,
    pub(crate) usage: RecentUsage,
    /// The key pair that other Regions seal material to. `None` until it is needed.
    pub region_key: Option<Arc<RegionKey>>,
    /// The secret that proves this Region's own deletions ([`crate::ReplicaDeletion`]). `None`
    /// until it is needed.
    pub deletion_secret: Option<DeletionSecret>,
    pub(crate) peer_regions: Arc<BTreeMap<Region, Arc<PeerRegion>>>,
    pub(crate) multi_region: RedBlackTreeMapSync<KeyId, Arc<MultiRegionKey>>,
    /// The feed: the rows that other Regions pull, by the index of their last change. Each row is
    /// in the feed once.
    pub(crate) feed: RedBlackTreeMapSync<u64, FeedRef>,
    /// Changes that were lost in promotions, by key and by the epoch in which they were made.
    pub(crate) reconciliations: RedBlackTreeMapSync<KeyId, BTreeMap<Epoch, Arc<Reconciliation>>>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            applied: 0,
            time: Timestamp::default(),
            clock: Arc::default(),
            clock_offset_ms: 0,
            counters: Arc::default(),
            lost: Arc::default(),
            history: None,
            history_start: None,
            feed_runs: Arc::default(),
            conflicts: Arc::default(),
            secret_replacement: None,
            region: None,
            node_certificates: Arc::default(),
            former_authorities: Arc::default(),
            recovery_key: None,
            keys: empty_key_map(),
            account_keys: RedBlackTreeMapSync::new_sync(),
            key_counts: RedBlackTreeMapSync::new_sync(),
            aliases: RedBlackTreeMapSync::new_sync(),
            key_aliases: RedBlackTreeMapSync::new_sync(),
            default_key_policies: RedBlackTreeMapSync::new_sync(),
            budgets: Arc::default(),
            footprint: Footprint::default(),
            grants: Grants::new(),
            entities: Arc::default(),
            issuer_keys: RedBlackTreeMapSync::new_sync(),
            key_stores: KeyStores::default(),
            sessions: Sessions::new(),
            approval_rule: None,
            approvals: Arc::default(),
            break_glass: Arc::default(),
            last_backup: None,
            fault_rules: Arc::default(),
            journal: Arc::default(),
            waiting: RedBlackTreeMapSync::new_sync(),
            authored: RedBlackTreeMapSync::new_sync(),
            retentions: Arc::default(),
            audit_chains: Arc::default(),
            principals: NamedRows::new(),
            certificate_families: RedBlackTreeMapSync::new_sync(),
            access_keys: NamedRows::new(),
            foreign: RedBlackTreeMapSync::new_sync(),
            foreign_entries: RedBlackTreeMapSync::new_sync(),
            authorities: Arc::default(),
            domain_keys: Arc::default(),
            invitations: Arc::default(),
            roots: Arc::default(),
            outcomes: RedBlackTreeMapSync::new_sync(),
            outcome_ages: RedBlackTreeMapSync::new_sync(),
            receipts: Receipts::default(),
            rotations_due: RedBlackTreeMapSync::new_sync(),
            open_rotations: RedBlackTreeMapSync::new_sync(),
            deletions_due: RedBlackTreeMapSync::new_sync(),
            tombstones: RedBlackTreeMapSync::new_sync(),
            deletions: RedBlackTreeMapSync::new_sync(),
            expiries: RedBlackTreeMapSync::new_sync(),
            material_deletions: RedBlackTreeMapSync::new_sync(),
            last_material_deletions: RedBlackTreeMapSync::new_sync(),
            quotas_revision: 0,
            quotas: RedBlackTreeMapSync::new_sync(),
            quota_use: RedBlackTreeMapSync::new_sync(),
            key_uses: HashTrieMapSync::new_with_hasher_and_ptr_kind(KeyIdHashBuilder),
            key_uses_since: None,
            usage: RecentUsage::default(),
            region_key: None,
            deletion_secret: None,
            peer_regions: Arc::default(),
            multi_region: RedBlackTreeMapSync::new_sync(),
            feed: RedBlackTreeMapSync::new_sync(),
            reconciliations: RedBlackTreeMapSync::new_sync(),
        }
    }
}

impl State {
    /// Returns the key with that id.
    #[must_use]
    pub fn key(&self, id: &KeyId) -> Option<&Arc<Key>> {
        self.keys.get(id)
    }

    /// Returns the number of keys in the Region.
    #[must_use]
    pub fn key_count(&self) -> usize {
        self.keys.size()
    }

    /// Returns the number of keys that the account owns.
    #[must_use]
    pub fn account_key_count(&self, account: AccountId) -> u32 {
        self.key_counts.get(&account).copied().unwrap_or(0)
    }

    /// Returns the account's alias of that name.
    #[must_use]
    pub fn alias(&self, account: AccountId, name: &AliasName) -> Option<&Arc<Alias>> {
        self.aliases.get(&(account, name.clone()))
    }

    /// Returns the names of a key's aliases.
    pub fn alias_names(&self, key: KeyId) -> impl Iterator<Item = &AliasName> {
        self.key_aliases.get(&key).into_iter().flatten()
    }

    /// Returns whether a key is an AWS managed key. Only such a key has a reserved alias.
    #[must_use]
    pub fn is_aws_managed(&self, key: &Key) -> bool {
        self.alias_names(key.id).any(AliasName::is_reserved)
    }

    /// Returns this Region's principal with that ARN.
    #[must_use]
    pub fn principal(&self, arn: &PrincipalArn) -> Option<&Arc<Principal>> {
        self.principals.get(arn.as_str())
    }

    /// Returns the principals of this Region, including deleted ones.
    pub fn principals(&self) -> impl Iterator<Item = &Arc<Principal>> {
        self.principals.values()
    }

    /// Returns the operators of this Region.
    pub fn operators(&self) -> impl Iterator<Item = &Arc<Principal>> {
        self.principals.values().filter(|principal| principal.kinds.operator)
    }

    /// Returns the principal with that ARN that the Region `home_id` created.
    #[must_use]
    pub fn foreign_principal(
        &self,
        arn: &PrincipalArn,
        home_id: &[u8; 16],
    ) -> Option<&Arc<ForeignPrincipal>> {
        self.foreign.get(&(arn.clone(), *home_id))
    }

    /// Whether that Region is linked with this one. Principals and authorities of another Region
    /// are valid only while the Region is linked.
    #[must_use]
    pub fn is_linked(&self, region: &Region, region_id: &[u8; 16]) -> bool {
        self.peer_region(region).is_some_and(|peer| peer.region_id == *region_id)
    }

    /// Returns the outside authority with that fingerprint that the Region `home_id` added.
    #[must_use]
    pub fn authority(
        &self,
        fingerprint: &Fingerprint,
        home_id: &[u8; 16],
    ) -> Option<&Arc<OutsideAuthority>> {
        self.authorities.get(&(*fingerprint, *home_id))
    }

    /// Returns the outside authority with that fingerprint, once for each Region that added it.
    pub fn authorities_of(
        &self,
        fingerprint: &Fingerprint,
    ) -> impl Iterator<Item = &Arc<OutsideAuthority>> {
        self.authorities
            .range((*fingerprint, [0; 16])..=(*fingerprint, [0xff; 16]))
            .map(|(_, authority)| authority)
    }

    /// Returns all outside authorities, including removed ones.
    pub fn authorities(&self) -> impl Iterator<Item = &Arc<OutsideAuthority>> {
        self.authorities.values()
    }

    /// Whether this Region trusts the authority.
    #[must_use]
    pub fn trusts(&self, authority: &OutsideAuthority) -> bool {
        let is_own = self.region.as_ref().is_some_and(|own| own.region_id == authority.home_id);
        authority.is_trusted() && (is_own || self.is_linked(&authority.home, &authority.home_id))
    }

    /// Whether this Region or a linked one has a principal with that ARN.
    #[must_use]
    pub fn has_principal(&self, arn: &PrincipalArn) -> bool {
        self.principal(arn).is_some()
            || self.foreign_principals_named(arn).any(|row| self.is_linked(&row.home, &row.home_id))
    }

    /// Returns the principals with that ARN that other Regions created.
    pub fn foreign_principals_named(
        &self,
        arn: &PrincipalArn,
    ) -> impl Iterator<Item = &Arc<ForeignPrincipal>> {
        self.foreign
            .range((arn.clone(), [0; 16])..=(arn.clone(), [0xff; 16]))
            .map(|(_, principal)| principal)
    }

    /// Returns at most `limit` keys whose automatic rotation is due at `now`.
    #[must_use]
    pub fn rotations_due(&self, now: Timestamp, limit: usize) -> Vec<KeyId> {
        self.rotations_due
            .iter()
            .take_while(|((due, _), ())| *due <= now)
            .map(|((_, key), ())| *key)
            .filter(|key| !self.open_rotations.contains_key(key))
            .take(limit)
            .collect()
    }

    /// Returns at most `limit` keys with a pending material.
    #[must_use]
    pub fn open_rotations(&self, limit: usize) -> Vec<KeyId> {
        self.open_rotations.iter().map(|(key, ())| *key).take(limit).collect()
    }

    /// Returns at most `limit` keys whose waiting period is over at `now`, with their deletion
    /// dates.
    #[must_use]
    pub fn deletions_due(&self, now: Timestamp, limit: usize) -> Vec<(KeyId, Timestamp)> {
        self.deletions_due
            .iter()
            .take_while(|((date, _), ())| *date <= now)
            .map(|((date, key), ())| (*key, *date))
            .take(limit)
            .collect()
    }

    /// Returns the number of keys that wait for their deletion.
    #[must_use]
    pub fn pending_deletion_count(&self) -> usize {
        self.deletions_due.size()
    }

    /// Returns the number of the last deletion of a key, of imported key material, or of the
    /// credential of a custom key store.
    #[must_use]
    pub fn deletion_count(&self) -> u64 {
        let of_key = self.deletions.last().map_or(0, |(number, _)| *number);
        let of_material = self.material_deletions.last().map_or(0, |(number, _)| *number);
        of_key.max(of_material).max(self.last_credential_deletion())
    }

    /// Returns the tombstones of the keys that were deleted after the deletion with that number.
    pub fn deleted_after(&self, number: u64) -> impl Iterator<Item = &Arc<Tombstone>> {
        self.deletions
            .range((Bound::Excluded(number), Bound::Unbounded))
            .filter_map(|(_, key)| self.tombstones.get(key))
    }

    /// Returns the quota of that name.
    #[must_use]
    pub fn quota(&self, name: &QuotaName) -> Option<&Arc<Quota>> {
        self.quotas.get(name)
    }

    /// Returns the quota that applies to a bucket: the one for exactly this account or principal if
    /// it exists, or else the general one.
    #[must_use]
    pub fn quota_of(&self, bucket: &BucketId) -> Option<&Arc<Quota>> {
        bucket.names().iter().find_map(|name| self.quotas.get(name))
    }

    /// Returns all quotas, by name.
    pub fn quotas(&self) -> impl Iterator<Item = &Arc<Quota>> {
        self.quotas.values()
    }

    /// Returns the recorded use of a quota per minute or per day. The record may be a second old.
    #[must_use]
    pub fn quota_use(&self, bucket: &BucketId) -> Option<WindowUse> {
        self.quota_use.get(bucket).copied()
    }

    /// Returns the last recorded use of a key. A node may have used the key since, and not reported
    /// that yet.
    #[must_use]
    pub fn key_use(&self, key: &KeyId) -> Option<&KeyUse> {
        self.key_uses.get(key)
    }

    /// Returns the tombstone of a deleted key. `None` if a replica of the key was created again
    /// since.
    #[must_use]
    pub fn tombstone(&self, key: &KeyId) -> Option<&Arc<Tombstone>> {
        self.tombstones.get(key).filter(|_| !self.keys.contains_key(key))
    }

    /// Returns the replication row of a multi-Region key.
    #[must_use]
    pub fn multi_region(&self, key: &KeyId) -> Option<&Arc<MultiRegionKey>> {
        self.multi_region.get(key)
    }

    /// Returns the replication rows of all multi-Region keys, including deleted ones.
    pub fn multi_region_keys(&self) -> impl Iterator<Item = &Arc<MultiRegionKey>> {
        self.multi_region.values()
    }

    /// Returns the linked Region of that name.
    #[must_use]
    pub fn peer_region(&self, region: &Region) -> Option<&Arc<PeerRegion>> {
        self.peer_regions.get(region)
    }

    /// Returns all linked Regions, by name.
    pub fn peer_regions(&self) -> impl Iterator<Item = &Arc<PeerRegion>> {
        self.peer_regions.values()
    }

    /// Returns the id of the Region's current history.
    #[must_use]
    pub fn history_id(&self) -> HistoryId {
        let initialized = self.region.as_ref().map(|facts| facts.region_id);
        self.history.or(initialized).unwrap_or_default()
    }

    /// Returns the token that names the change with that feed index.
    #[must_use]
    pub fn change_token(&self, index: u64) -> Option<ChangeToken> {
        let facts = self.region.as_ref()?;
        Some(ChangeToken { region: facts.region.clone(), history: self.history_id(), index })
    }

    /// Returns the changes of a key that were lost in promotions and wait for a decision: one entry
    /// per superseded epoch, oldest first.
    pub fn reconciliations_of(&self, key: &KeyId) -> impl Iterator<Item = &Arc<Reconciliation>> {
        self.reconciliations.get(key).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the oldest entry of [`Self::reconciliations_of`].
    #[must_use]
    pub fn reconciliation(&self, key: &KeyId) -> Option<&Arc<Reconciliation>> {
        self.reconciliations_of(key).next()
    }

    /// Returns the lost changes of all keys.
    pub fn reconciliations(&self) -> impl Iterator<Item = &Arc<Reconciliation>> {
        self.reconciliations.values().flat_map(BTreeMap::values)
    }

    /// Returns the number of keys that have lost changes.
    #[must_use]
    pub fn keys_to_reconcile(&self) -> usize {
        self.reconciliations.size()
    }

    /// Returns the registered roots of the node.
    pub fn roots_of(&self, node: NodeId) -> impl Iterator<Item = &Root> {
        self.roots.values().filter(move |root| root.node == node)
    }

    /// Whether the node was removed, or was invited and never admitted. A member always has a
    /// registered root.
    #[must_use]
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.counters.contains_key(&node) && self.roots_of(node).next().is_none()
    }

    /// Returns a node that has no copy of the domain key for any of its roots.
    #[must_use]
    pub fn node_without(&self, key: &keyward_sealed::SealedDomainKey) -> Option<NodeId> {
        let has_copy = |node| {
            self.roots_of(node).any(|root| key.copies.iter().any(|copy| copy.root == root.id))
        };
        self.roots.values().map(|root| root.node).find(|node| !has_copy(*node))
    }

    /// Returns the domain keys that have no copy for `root`.
    #[must_use]
    pub fn domain_keys_without(&self, root: &RootId) -> Vec<DomainKeyId> {
        self.domain_keys
            .values()
            .filter(|key| key.sealed.copies.iter().all(|copy| copy.root != *root))
            .map(|key| key.sealed.id)
            .collect()
    }

    /// Returns the outcome of a recently applied command.
    #[must_use]
    pub fn outcome(&self, id: &CommandId) -> Option<&Outcome> {
        self.outcomes.get(id).map(|recorded| &recorded.1)
    }
}
