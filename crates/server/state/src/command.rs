//! Commands: everything that can change the state of a Region. One control-plane call is one command.
//! The order of variants and fields is the stored format.

pub(crate) mod envelope;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{
    AccountId, AliasName, DomainKeyId, KeyId, KeyMaterialId, KeyType, NodeId, PrincipalArn, Region,
    RegionVersion, Timestamp,
};
use keyward_quota::{BucketId, Quota, QuotaName, WindowUse};
use keyward_sealed::{RootCopy, RootId, SealedDomainKey, SealedToken};
use serde::{Deserialize, Serialize};

use crate::backups::journal::BackupCommand;
use crate::backups::reports::BackupRecord;
use crate::budgets::limits::BudgetScope;
use crate::certificates::rows::OutsideAuthority;
use crate::cluster::clock::TimeCommand;
use crate::cluster::fault_rules::FaultRule;
use crate::cluster::initialization::Initialization;
use crate::cluster::rows::{DiskCounter, InvitationId, NodeCertificate};
use crate::identities::access_key::AccessKeyUpdate;
use crate::identities::apply::ended_rows::EndedRow;
use crate::identities::approval::{Approval, ApprovalRule, ApproverProof};
use crate::identities::break_glass::{BreakGlassChange, Consent, Openers};
use crate::identities::document::BoundPolicy;
use crate::identities::entity::{Entity, EntityChange};
use crate::identities::holders::Holders;
use crate::identities::issuer_keys::IssuerKeys;
use crate::identities::rows::{ForeignPrincipal, PrincipalKinds};
use crate::identities::session::NewSession;
use crate::identities::signing_keys::SecretRenewal;
use crate::ids::Fingerprint;
use crate::keys::grants::{Grant, GrantId};
use crate::keys::import::ImportOptions;
use crate::keys::multi_region::{Epoch, InitialProperties, KeyUpdate, OfferId};
use crate::keys::replica_deletion::DeletionSecret;
use crate::keys::rows::{KeyUse, Rotation, RotationKind};
use crate::links::rows::{Cursor, PeerRegion, RegionKey};
use crate::links::trust::LinkTrust;
use crate::outcome::Reply;
use crate::records::audit_chain::AuditCommit;
use crate::records::usage::UsageBatch;
use crate::replication::home_rows::HomeRow;
use crate::secrets::replacement::SecretsCommand;
use crate::stores::command::KeyStoreCommand;

/// A change of the state. A command contains the randomness and sealed material that it needs, so
/// that applying it is a pure function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the Region. The first command.
    InitializeRegion(Box<Initialization>),
    /// Creates a key.
    CreateKey {
        /// The key's id.
        key: KeyId,
        /// The account that owns the key.
        account: AccountId,
        /// The description.
        description: String,
        /// Tags by tag key.
        tags: BTreeMap<String, String>,
        /// The id of the first material.
        material: KeyMaterialId,
        /// The first material, sealed.
        token: SealedToken,
        /// Key spec, key usage and origin.
        #[serde(with = "crate::codec::Since::<2>")]
        key_type: KeyType,
        /// The key policy. `None` for the default one.
        #[serde(with = "crate::codec::Since::<3>")]
        policy: Option<Arc<BoundPolicy>>,
    },
    /// Changes the description of a key.
    SetDescription {
        /// The key.
        key: KeyId,
        /// The new description.
        description: String,
    },
    /// Enables or disables a key.
    SetEnabled {
        /// The key.
        key: KeyId,
        /// Whether the key is enabled.
        enabled: bool,
    },
    /// Begins the waiting period before a key is deleted.
    ScheduleDeletion {
        /// The key.
        key: KeyId,
        /// The waiting period in days.
        window_days: u32,
    },
    /// Cancels the deletion of a key.
    CancelDeletion {
        /// The key.
        key: KeyId,
    },
    /// Deletes a key after its waiting period, and leaves a tombstone. Rejected before the deletion
    /// date.
    DeleteKey {
        /// The key.
        key: KeyId,
        /// The deletion date that the proposer saw. If the deletion was cancelled and scheduled
        /// again, the date differs and the command is rejected.
        date: Timestamp,
    },
    /// Invites a node to join the Region.
    Invite {
        /// The invitation's id.
        id: InvitationId,
        /// How long the invitation is valid, in milliseconds.
        valid_ms: i64,
        /// The operator who invites.
        by: PrincipalArn,
    },
    /// Uses an invitation. Each invitation can be used once.
    UseInvitation {
        /// The invitation.
        id: InvitationId,
        /// The node's address.
        address: String,
        /// SHA-256 of the node's public key. With it, the command can be repeated.
        #[serde(with = "crate::codec::Since::<7>")]
        key: Option<Fingerprint>,
    },
    /// Records the disk counters of nodes.
    RecordDiskCounters {
        /// The counters by node.
        counters: BTreeMap<NodeId, DiskCounter>,
    },
    /// Recovers the Region without its lost nodes, and begins a new history ([`HistoryId`]).
    Recover {
        /// The id of the new history.
        history: [u8; 16],
        /// The lost nodes and their addresses.
        lost: BTreeMap<NodeId, String>,
    },
    /// Advances Region time, for rehearsals. Production Regions reject this.
    AdvanceClock {
        /// By how many milliseconds.
        milliseconds: i64,
    },
    /// Creates an alias.
    CreateAlias {
        /// The account that owns the alias.
        account: AccountId,
        /// The alias.
        name: AliasName,
        /// The key that the alias refers to.
        target: KeyId,
    },
    /// Associates an alias with another key.
    UpdateAlias {
        /// The account that owns the alias.
        account: AccountId,
        /// The alias.
        name: AliasName,
        /// The new key.
        target: KeyId,
    },
    /// Deletes an alias.
    DeleteAlias {
        /// The account that owns the alias.
        account: AccountId,
        /// The alias.
        name: AliasName,
    },
    /// Adds or changes tags.
    Tag {
        /// The key.
        key: KeyId,
        /// Tags by tag key.
        tags: BTreeMap<String, String>,
    },
    /// Removes tags.
    Untag {
        /// The key.
        key: KeyId,
        /// The tag keys to remove.
        tag_keys: Vec<String>,
    },
    /// Enables automatic rotation, or changes its period.
    EnableRotation {
        /// The key.
        key: KeyId,
        /// The period in days.
        period_days: u32,
    },
    /// Disables automatic rotation.
    DisableRotation {
        /// The key.
        key: KeyId,
    },
    /// Begins a rotation: adds a material that does not encrypt yet.
    IntroduceMaterial {
        /// The key.
        key: KeyId,
        /// The new material.
        material: KeyMaterialId,
        /// The material, sealed.
        token: SealedToken,
        /// The reason for the rotation.
        kind: RotationKind,
    },
    /// Completes a rotation: makes the pending material encrypt. Proposed once every node that may
    /// serve has applied [`Self::IntroduceMaterial`].
    ActivateMaterial {
        /// The key.
        key: KeyId,
        /// The pending material.
        material: KeyMaterialId,
    },
    /// Creates a principal, with its first certificate if the Region's own authority issues it.
    CreatePrincipal {
        /// The principal's ARN.
        arn: PrincipalArn,
        /// What the principal may do.
        kinds: PrincipalKinds,
        /// Serial number and expiry of the first certificate.
        certificate: Option<(Vec<u8>, Timestamp)>,
    },
    /// Records a further certificate of a principal.
    AddCertificate {
        /// The principal.
        arn: PrincipalArn,
        /// The certificate's serial number.
        serial: Vec<u8>,
        /// When the certificate expires.
        not_after: Timestamp,
    },
    /// Trusts an outside authority.
    AddAuthority {
        /// SHA-256 of its certificate.
        fingerprint: Fingerprint,
        /// Its certificate, DER.
        certificate: Vec<u8>,
        /// Who adds it.
        #[serde(with = "crate::codec::Since::<5>")]
        added_by: Holders,
    },
    /// Stops trusting an outside authority, whichever Region added it.
    RemoveAuthority {
        /// SHA-256 of its certificate.
        fingerprint: Fingerprint,
    },
    /// Disables or enables a principal.
    SetPrincipalDisabled {
        /// The principal.
        arn: PrincipalArn,
        /// Whether the principal is disabled.
        disabled: bool,
    },
    /// Revokes a certificate and its family.
    RevokeCertificate {
        /// The principal.
        arn: PrincipalArn,
        /// The certificate's serial number.
        serial: Vec<u8>,
    },
    /// Registers a root of a node. Only registered roots get copies of the domain keys.
    RegisterRoot {
        /// The root.
        root: RootId,
        /// The node that the root belongs to.
        node: NodeId,
    },
    /// Removes all roots of a removed node, and the domain-key copies that are sealed for them.
    RemoveNodeRoots {
        /// The removed node.
        node: NodeId,
    },
    /// Removes one root of a node, and the domain-key copies that are sealed for it. Rejected if
    /// the node could no longer open some domain key.
    RemoveRoot {
        /// The root.
        root: RootId,
    },
    /// Begins a domain-key rotation: adds a domain key that seals nothing yet.
    AddDomainKey {
        /// The domain key, sealed for the root of the node that generated it.
        sealed: SealedDomainKey,
    },
    /// Adds a copy of a domain key that a node sealed for its own root.
    AddRootCopy {
        /// The domain key.
        domain_key: DomainKeyId,
        /// The sealed copy.
        copy: RootCopy,
    },
    /// Sets quotas. Each quota replaces the one of the same name.
    PutQuotas {
        /// The quotas. Applying the command sets their revision.
        quotas: Vec<Quota>,
        /// Whether the quotas are a whole profile, which replaces the quotas of any other profile.
        profile: bool,
    },
    /// Removes a quota.
    DeleteQuota {
        /// The quota's name.
        name: QuotaName,
    },
    /// Records the use of quotas per minute or per day.
    RecordQuotaUse {
        /// The use by bucket.
        used: Vec<(BucketId, WindowUse)>,
    },
    /// Completes a domain-key rotation: new tokens are sealed under the key. Rejected while a node
    /// has no copy of the key.
    ActivateDomainKey {
        /// The domain key.
        domain_key: DomainKeyId,
    },
    /// Replicates a key to another Region. That Region creates the replica when it pulls this
    /// change from the feed of this Region.
    ReplicateKey {
        /// The primary key, which must be in this Region.
        key: KeyId,
        /// The Region of the new replica.
        to: Region,
        /// The initial properties of the replica.
        initial: InitialProperties,
    },
    /// Offers another Region to become the primary Region of a key.
    OfferPrimary {
        /// The primary key, which must be in this Region.
        key: KeyId,
        /// The Region that gets the offer.
        to: Region,
        /// The offer's id.
        offer: OfferId,
    },
    /// Merges a part of another Region's feed. Rejected as a whole if a material is missing.
    MergeFeed {
        /// The Region whose feed it is.
        from: Region,
        /// The position in the feed after this part.
        cursor: Cursor,
        /// Updates of multi-Region keys.
        keys: Vec<KeyUpdate>,
        /// Updates of principals.
        principals: Vec<ForeignPrincipal>,
        /// Updates of outside authorities.
        authorities: Vec<OutsideAuthority>,
        /// The changed access keys.
        #[serde(with = "crate::codec::Since::<2>")]
        access_keys: Vec<AccessKeyUpdate>,
        /// The changed IAM entities.
        #[serde(with = "crate::codec::Since::<3>")]
        entities: Vec<Entity>,
        /// The version in which the other Region sent this part.
        #[serde(with = "crate::codec::Since::<4>")]
        version: RegionVersion,
    },
    /// Promotes replica keys in this Region to primary keys, in place of those in a lost Region.
    Promote {
        /// The lost Region.
        lost: Region,
        /// The keys. Applying the command skips keys whose primary Region is not the lost one.
        keys: Vec<KeyId>,
    },
    /// Sets the key pair that other Regions seal material to. Does nothing if the Region already
    /// has one.
    SetRegionKey {
        /// The key pair.
        key: RegionKey,
    },
    /// Links this Region with another one, or updates the link.
    AddRegion {
        /// The other Region. Applying the command sets `approved`, `cursor` and `version`.
        peer: PeerRegion,
    },
    /// Removes the link with a Region that never comes back. Rejected while that Region is the
    /// primary Region of a key.
    ForgetRegion {
        /// The Region to forget.
        region: Region,
    },
    /// Begins a new history. Proposed when another Region has received changes from this Region
    /// that this Region does not have itself, because its disks were replaced by older copies.
    /// Other Regions read the feed of a new history from the start.
    BeginHistory {
        /// The id of the new history.
        history: HistoryId,
    },
    /// Removes the oldest report about lost changes of a key after an operator's decision. Only
    /// earlier versions, in which a key had at most one report, propose this command.
    ResolveOldestReconciliation {
        /// The key.
        key: KeyId,
    },
    /// Restores changes of a key that were lost when another Region was promoted.
    ApplyReconciliation {
        /// The primary key, which must be in this Region.
        key: KeyId,
        /// The lost rotation setting.
        rotation: Rotation,
        /// The material that encrypted before the changes were lost. It encrypts again once every
        /// Region has it.
        current: KeyMaterialId,
    },
    /// Records the certificate that a node presents from now on.
    RecordNodeCertificate {
        /// The node.
        node: NodeId,
        /// The certificate.
        certificate: NodeCertificate,
    },
    /// Replaces the Region's certificate authority, because a removed node knows its private key.
    ReplaceAuthority {
        /// The certificate of the authority to replace, DER. If another authority is active by now,
        /// the command does nothing.
        former: Vec<u8>,
        /// The certificate of the new authority, DER.
        certificate: Vec<u8>,
        /// The private key of the new authority, sealed.
        private_key: SealedToken,
    },
    /// Records that another Region has replaced its certificate authority.
    ReplacePeerAuthority {
        /// The other Region.
        region: Region,
        /// The certificate of the new authority, DER.
        certificate: Vec<u8>,
    },
    /// Sets the secret that proves this Region's own deletions ([`crate::ReplicaDeletion`]). Does
    /// nothing if the Region already has one.
    SetDeletionSecret {
        /// The secret.
        secret: DeletionSecret,
    },
    /// Removes a report about lost changes of a key after an operator's decision.
    ResolveReconciliation {
        /// The key.
        key: KeyId,
        /// The superseded epoch in which the changes were made.
        epoch: Epoch,
    },
    /// Records the last use of each key on one node.
    RecordKeyUses {
        /// The uses by key.
        uses: Vec<(KeyId, KeyUse)>,
    },
    /// Creates an access key of a principal.
    CreateAccessKey {
        /// The access key's id.
        id: String,
        /// The principal.
        principal: PrincipalArn,
        /// The secret, sealed.
        secret: SealedToken,
        /// Whether linked Regions receive the access key.
        #[serde(with = "crate::codec::Since::<2>")]
        replicated: bool,
        /// Who obtains the access key.
        #[serde(with = "crate::codec::Since::<5>")]
        obtained_by: Holders,
        /// The break-glass session with which the access key ends. It is then not replicated.
        #[serde(with = "crate::codec::Since::<5>")]
        ends_with: Option<String>,
    },
    /// Enables or disables an access key.
    SetAccessKeyActive {
        /// The access key's id.
        id: String,
        /// Whether the access key is enabled.
        active: bool,
    },
    /// Deletes an access key.
    DeleteAccessKey {
        /// The access key's id.
        id: String,
    },
    /// Records when access keys were last used on one node.
    RecordAccessKeyUses {
        /// The time of the last use, by the access key's id.
        uses: Vec<(String, Timestamp)>,
    },
    /// Creates a key without material, which an administrator imports later.
    CreateExternalKey {
        /// The key.
        key: KeyId,
        /// The account that owns the key.
        account: AccountId,
        /// The description.
        description: String,
        /// Tags by tag key.
        tags: BTreeMap<String, String>,
        /// Key spec, key usage and origin.
        key_type: KeyType,
        /// The key policy. `None` for the default one.
        #[serde(with = "crate::codec::Since::<3>")]
        policy: Option<Arc<BoundPolicy>>,
    },
    /// Stores imported key material.
    ImportMaterial {
        /// The key.
        key: KeyId,
        /// The material's id.
        material: KeyMaterialId,
        /// The material, sealed.
        token: SealedToken,
        /// The administrator's choices.
        options: ImportOptions,
    },
    /// Deletes imported key material.
    DeleteImportedMaterial {
        /// The key.
        key: KeyId,
        /// The material's id.
        material: KeyMaterialId,
    },
    /// Deletes imported key material that has expired.
    ExpireMaterial {
        /// The key.
        key: KeyId,
        /// The material's id.
        material: KeyMaterialId,
        /// The date that has passed. The command fails if the material has another one by now.
        valid_to: Timestamp,
    },
    /// Starts the rotation to imported material. [`Command::ActivateMaterial`] completes it.
    RotateToStagedMaterial {
        /// The key.
        key: KeyId,
        /// Regions that need not have imported the material.
        without: Vec<Region>,
    },
    /// Replaces the policy of a key.
    PutKeyPolicy {
        /// The key.
        key: KeyId,
        /// The new policy.
        policy: Arc<BoundPolicy>,
    },
    /// Creates a grant, unless the key has one with this id.
    CreateGrant(Box<Grant>),
    /// Retires or revokes a grant.
    DeleteGrant {
        /// The key.
        key: KeyId,
        /// The grant.
        id: GrantId,
    },
    /// Creates a user, group, role or managed policy.
    CreateEntity(Box<Entity>),
    /// Changes or deletes an entity of this Region.
    ChangeEntity {
        /// The entity's ARN.
        arn: String,
        /// The unique id of the entity that the caller was authorized to change.
        id: String,
        /// The change.
        change: EntityChange,
    },
    /// Creates temporary credentials.
    CreateSession(NewSession),
    /// Sets the two-person rule, or turns it off. Removes all approvals.
    SetApprovalRule(Option<ApprovalRule>),
    /// Uses the approval of a call, or stores the request for it.
    UseApproval(Box<Approval>),
    /// Approves or denies a call.
    DecideApproval {
        /// The approval.
        id: String,
        /// The second person.
        by: PrincipalArn,
        /// The decision.
        approved: bool,
        /// What the approver has proved, besides their ARN.
        #[serde(with = "crate::codec::Since::<5>")]
        proof: ApproverProof,
    },
    /// Seals the break-glass identity of an account.
    SealBreakGlass {
        /// The account.
        account: AccountId,
        /// SHA-256 of the secret that opens it.
        secret_hash: [u8; 32],
        /// How long it stays open.
        seconds: u32,
        /// Who may open it.
        #[serde(with = "crate::codec::Since::<5>")]
        openers: Openers,
    },
    /// Opens a break-glass identity, once.
    OpenBreakGlass {
        /// Identifies the seal.
        secret_hash: [u8; 32],
        /// The reason that the caller gave.
        reason: String,
        /// The session of the break-glass role.
        session: NewSession,
    },
    /// Adds a head to a node's audit chain. Calls do not read it, so it is not fenced.
    CommitAuditHead(AuditCommit),
    /// Adds the calls that a node has counted to the totals of usage.
    RecordUsage(UsageBatch),
    /// Creates an AWS managed key with its alias and yearly rotation, unless the alias exists.
    CreateManagedKey {
        /// The key's id.
        key: KeyId,
        /// The account that owns the key.
        account: AccountId,
        /// A reserved alias.
        alias: AliasName,
        /// The description.
        description: String,
        /// The key policy.
        policy: Arc<BoundPolicy>,
        /// The id of the first material.
        material: KeyMaterialId,
        /// The sealed material.
        token: SealedToken,
    },
    /// Raises the Region's version. Does nothing if the Region has that version or a later one.
    FinalizeUpgrade {
        /// The new version.
        #[serde(with = "crate::codec::Requires::<4>")]
        version: RegionVersion,
        /// The nodes that support it. The command is rejected if the Region has another node.
        nodes: BTreeSet<NodeId>,
    },
    /// Records a certificate that an operator has obtained for a principal. It begins a family.
    IssueCertificate {
        /// The principal.
        #[serde(with = "crate::codec::Requires::<4>")]
        arn: PrincipalArn,
        /// The kinds of the principal, if the command creates it.
        create_as: Option<PrincipalKinds>,
        /// Serial number and expiry of the certificate.
        certificate: (Vec<u8>, Timestamp),
        /// The operator.
        by: PrincipalArn,
        /// Who could hold the private key.
        #[serde(with = "crate::codec::Since::<5>")]
        holders: Holders,
    },
    /// Records a certificate that a principal has obtained with an earlier one, in its family.
    RenewCertificate {
        /// The principal.
        #[serde(with = "crate::codec::Requires::<4>")]
        arn: PrincipalArn,
        /// The serial number of the earlier certificate.
        renewed: Vec<u8>,
        /// Serial number and expiry of the new certificate.
        certificate: (Vec<u8>, Timestamp),
        /// The longest lifetime of the family's certificates. If it is set, the earlier and the
        /// new certificate supersede the others.
        #[serde(with = "crate::codec::Since::<5>")]
        lifetime_seconds: Option<u32>,
    },
    /// Sets a budget.
    SetBudget {
        /// Whose rows the budget limits.
        #[serde(with = "crate::codec::Requires::<5>")]
        scope: BudgetScope,
        /// The budget in bytes. `None` restores the default.
        bytes: Option<u64>,
    },
    /// Removes expired sessions and tombstones ([`crate::IdentitiesPart::ended_rows`]).
    RemoveEndedRows {
        /// The rows.
        #[serde(with = "crate::codec::Requires::<5>")]
        rows: Vec<EndedRow>,
        /// The index up to which every linked Region has applied this Region's feed.
        delivered: u64,
    },
    /// Sets the authorities that a linked Region has replaced, as that Region lists them. Does
    /// nothing if its authority is no longer `current`.
    SetFormerPeerAuthorities {
        /// The other Region.
        #[serde(with = "crate::codec::Requires::<5>")]
        region: Region,
        /// The certificate of its current authority, DER.
        current: Vec<u8>,
        /// The certificates of its former authorities, DER, oldest first.
        former: Vec<Vec<u8>>,
    },
    /// Changes what a link grants the other Region.
    TrustRegion {
        /// The other Region.
        #[serde(with = "crate::codec::Requires::<5>")]
        region: Region,
        /// What the link names. `None` makes it wide.
        trust: Option<LinkTrust>,
    },
    /// Records that a keeper asks to open break-glass. Replaces the keeper's earlier consent.
    ConsentToBreakGlass {
        /// The account.
        #[serde(with = "crate::codec::Requires::<5>")]
        account: AccountId,
        /// Identifies the seal.
        secret_hash: [u8; 32],
        /// The consent.
        consent: Box<Consent>,
    },
    /// Lists a change that break-glass is about to make. Rejected unless break-glass is open.
    RecordBreakGlassChange {
        /// The access key of the break-glass session.
        #[serde(with = "crate::codec::Requires::<5>")]
        session: String,
        /// The change.
        change: BreakGlassChange,
    },
    /// Replaces the signing keys or secrets of another Region's access keys.
    RenewSecrets {
        /// The home Region of the access keys.
        #[serde(with = "crate::codec::Requires::<5>")]
        from: Region,
        /// What that Region has sent.
        renewals: Vec<SecretRenewal>,
    },
    /// Changes nothing. It is fenced, and leaves a receipt, like any other command.
    ChangeNothing {
        /// The command's result.
        #[serde(with = "crate::codec::Requires::<6>")]
        reply: Reply,
    },
    /// Records the last backup that a job has stored.
    RecordBackup(Box<BackupRecord>),
    /// Sets or replaces the recovery key. Rejected unless `authority` is the Region's.
    SetRecoveryKey {
        /// The public part.
        #[serde(with = "crate::codec::Requires::<7>")]
        public_key: Vec<u8>,
        /// The certificate of the authority that the key pins, DER.
        authority: Vec<u8>,
    },
    /// Removes the recovery key, if it is still this one.
    RemoveRecoveryKey {
        /// The public part.
        #[serde(with = "crate::codec::Requires::<7>")]
        public_key: Vec<u8>,
    },
    /// Stores the keys that a node has fetched from an issuer.
    StoreIssuerKeys(Box<IssuerKeys>),
    /// Changes a custom key store, a key in it, or a registered token.
    KeyStore(#[serde(with = "crate::codec::Requires::<9>")] Box<KeyStoreCommand>),
    /// Begins a run of the feed ([`crate::FeedRun`]), unless it has begun already.
    BeginFeedRun {
        /// The run's id.
        #[serde(with = "crate::codec::Requires::<10>")]
        id: u64,
    },
    /// Takes back changes of another Region's rows that this Region has, and that one has lost.
    AdoptHomeRows {
        /// The home Region of the rows.
        #[serde(with = "crate::codec::Requires::<10>")]
        from: Region,
        /// The rows as they are there.
        rows: Vec<HomeRow>,
        /// That Region's history, once all its rows are compared.
        compared: Option<HistoryId>,
    },
    /// Dismisses the conflicts that an operator has seen.
    DismissConflicts {
        /// The value of [`crate::Conflicts::count`] when the operator saw the conflicts.
        #[serde(with = "crate::codec::Requires::<10>")]
        count: u64,
    },
    /// A step in the replacement of the Region's secrets.
    Secrets(#[serde(with = "crate::codec::Requires::<10>")] Box<SecretsCommand>),
    /// Concerns the backup rule, or what a job has stored.
    Backup(#[serde(with = "crate::codec::Requires::<11>")] BackupCommand),
    /// Records a jump of Region time.
    Time(#[serde(with = "crate::codec::Requires::<11>")] TimeCommand),
    /// Removes the roots of a node that has left and erased its data. The authority stays.
    RetireNode {
        /// The node.
        #[serde(with = "crate::codec::Requires::<12>")]
        node: NodeId,
    },
    /// Adds a fault rule, and forgets those that have expired.
    AddFaultRule(std::sync::Arc<FaultRule>),
    /// Removes the fault rule with this id, or all.
    ClearFaultRules(#[serde(with = "crate::codec::Requires::<13>")] Option<String>),
    /// Gives a waiting request its requester's reason.
    JustifyApproval {
        /// The approval id.
        id: String,
        /// Why the requester wants the call.
        #[serde(with = "crate::codec::Requires::<15>")]
        reason: String,
    },
    /// Replaces the admitted kinds of root.
    SetRootKinds(crate::cluster::root_kinds::RootKinds),
    /// Concerns objects, their clients, or the certificate of the KMIP port.
    Object(#[serde(with = "crate::codec::Requires::<18>")] Box<crate::keys::ObjectCommand>),
    /// Announces or completes the replacement of a node's TLS key.
    ReplaceNodeKey(Box<crate::cluster::KeyReplacement>),
    /// Records that an operator accepts a risk.
    AcceptRisk {
        /// The risk.
        id: crate::risks::RiskId,
        /// The operator.
        by: PrincipalArn,
    },
    /// Says how much memory a node can spare for rows.
    ReportMemory {
        /// The node.
        #[serde(with = "crate::codec::Requires::<19>")]
        node: NodeId,
        /// The memory.
        bytes: u64,
    },
    /// Notes how far a backup job has stored the trails.
    NoteStoredTrails(
        #[serde(with = "crate::codec::Requires::<19>")] Vec<crate::records::StoredTrail>,
    ),
}

impl Command {
    /// Returns the key that a command of CreateKey creates.
    #[must_use]
    pub fn new_key(&self) -> Option<KeyId> {
        match self {
            Self::CreateKey { key, .. } | Self::CreateExternalKey { key, .. } => Some(*key),
            Self::KeyStore(command) => match &**command {
                KeyStoreCommand::CreateKey(new) => Some(new.key),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns whether the command only leads up to the change of a call. It leaves no receipt.
    #[must_use]
    pub fn is_preliminary(&self) -> bool {
        match self {
            Self::UseApproval(_)
            | Self::RecordBreakGlassChange { .. }
            | Self::ConsentToBreakGlass { .. } => true,
            Self::KeyStore(command) => command.is_preliminary(),
            _ => false,
        }
    }
}

impl From<KeyStoreCommand> for Command {
    fn from(command: KeyStoreCommand) -> Self {
        Self::KeyStore(Box::new(command))
    }
}
