//! IAM entities: users, groups, roles, managed policies, services and OpenID Connect providers.
//!
//! A user, role or service has two rows. Its [`Principal`] authenticates it, and its [`Entity`] has
//! its permissions. An operator has no entity, and so no policy can allow it anything.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use keyward_model::limits::{ENTITIES_MAX, ENTITY_BYTES_MAX};
use keyward_model::{
    AccountId, EntityKind, KmsError, PrincipalArn, Region, RegionVersion, Timestamp,
};
use ring::digest::{SHA256, digest};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::built_in::{BUILT_IN_PREFIX, built_in_policies, policies_of_kinds};
use super::document::{BoundPolicy, Document};
use super::oidc_provider::{OidcProvider, ProviderChange};
use super::rows::Principal;
use super::service_scope::ServiceScope;
use crate::codec;
use crate::identities::IdentitiesPart;
use crate::ids::HomeId;
use crate::links::bounds::bounded_time;
use crate::links::feed::FeedRef;
use crate::named_rows::NamedRows;
use crate::tables::Removable;
use crate::tables::{encoded, table};

/// Maximum size of all entities that a Region creates, in bytes. Every linked node stores them.
pub(super) const REGION_ENTITY_BYTES_MAX: usize = 256 << 20;
/// The most times in [`Entity::changes`].
const CHANGES_MAX: usize = 16;

/// An IAM entity. Fields that its kind does not have are empty. It refers only to entities of its
/// own account and home Region, and to built-in policies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entity {
    /// The kind.
    pub kind: EntityKind,
    /// The account.
    pub account: AccountId,
    /// The ARN.
    pub arn: String,
    /// The unique id: a hash of the home Region, the ARN and the time of creation.
    pub id: String,
    /// The only Region that can change the entity.
    pub home: HomeId,
    /// When the entity was created.
    pub created: Timestamp,
    /// When the entity last changed. Each change has a later time than the one before.
    pub changed_at: Timestamp,
    /// The position of that change in the home Region's feed. Zero for an entity that is not
    /// stored, because it follows from the kinds of its principal.
    pub feed_index: u64,
    /// Whether the row is a tombstone.
    pub deleted: bool,
    /// The description of a role or policy.
    pub description: String,
    /// Tags by tag key.
    pub tags: BTreeMap<String, String>,
    /// Inline policies by name.
    pub inline: BTreeMap<String, Document>,
    /// The ARNs of the attached policies.
    pub attached: BTreeSet<String>,
    /// The ARN of the permissions boundary.
    pub boundary: Option<String>,
    /// The ARNs of a user's groups.
    pub groups: BTreeSet<String>,
    /// The trust policy of a role. Without one, nobody can assume the role.
    pub trust: Option<BoundPolicy>,
    /// The longest session of a role.
    pub session_seconds_max: u32,
    /// The versions of a policy, by number.
    pub versions: BTreeMap<u32, PolicyVersion>,
    /// The number of the version that is in force.
    pub default_version: u32,
    /// The highest number that a version ever had.
    pub last_version: u32,
    /// The limits of a service's sessions. `None` if they have none.
    #[serde(with = "codec::Since::<5>")]
    pub service_scope: Option<ServiceScope>,
    /// The settings of an OpenID Connect provider, unless it is deleted.
    #[serde(with = "codec::Since::<8>")]
    pub provider: Option<Box<OidcProvider>>,
    /// The times of the last changes under this ARN, oldest first and including `changed_at`. They
    /// show whether the row continues another one, or comes from a history that has lost it.
    #[serde(with = "codec::Since::<10>")]
    pub changes: Vec<Timestamp>,
}

table! {
    /// IAM entities.
    EntitiesTable: Entities = 20, "entities" in identities::IdentitiesPart, since OLDEST,
    backup AtOnce, restore Changes, link Sends, budget Counts;
    row Entity, key (HomeId, String) as encoded;
    key_of |entity| (entity.home, entity.arn.clone());
    replaces |part, entity| part.entity_row(&entity.home, &entity.arn);
    index index_entity(Arc<Entity>) = IdentitiesPart::insert_entity;
    unindex |part, entity| part.take_entity(&entity.home, &entity.arn);
}

/// A version of a managed policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    /// The policy.
    pub document: Document,
    /// When the version was created.
    pub created: Timestamp,
}

/// A change of an entity. Strings are names of inline policies, or ARNs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum EntityChange {
    Delete,
    Update { description: Option<String>, session_seconds_max: Option<u32> },
    Tag(BTreeMap<String, String>),
    Untag(Vec<String>),
    PutInline(String, Document),
    DeleteInline(String),
    Attach(String),
    Detach(String),
    SetBoundary(Option<String>),
    SetTrust(BoundPolicy),
    JoinGroup(String),
    LeaveGroup(String),
    AddVersion { document: Document, is_default: bool },
    SetDefaultVersion(u32),
    DeleteVersion(u32),
    SetServiceScope(#[serde(with = "codec::Requires::<5>")] Option<ServiceScope>),
    Provider(#[serde(with = "codec::Requires::<8>")] ProviderChange),
}

impl Entity {
    /// Creates an empty entity. Applying its command sets the id, the home Region and the times.
    #[must_use]
    pub fn new(kind: EntityKind, account: AccountId, arn: String) -> Self {
        Self {
            kind,
            account,
            arn,
            id: String::new(),
            home: [0; 16],
            created: Timestamp(0),
            changed_at: Timestamp(0),
            feed_index: 0,
            deleted: false,
            description: String::new(),
            tags: BTreeMap::new(),
            inline: BTreeMap::new(),
            attached: BTreeSet::new(),
            boundary: None,
            groups: BTreeSet::new(),
            trust: None,
            session_seconds_max: 3600,
            versions: BTreeMap::new(),
            default_version: 0,
            last_version: 0,
            service_scope: None,
            provider: None,
            changes: Vec::new(),
        }
    }

    pub(crate) fn of_principal(arn: &PrincipalArn, attached: BTreeSet<String>) -> Self {
        Self { attached, ..Self::new(arn.kind(), arn.account(), arn.to_string()) }
    }

    pub(crate) fn created_in(mut self, home: HomeId, created: Timestamp) -> Self {
        (self.home, self.created, self.changed_at) = (home, created, created);
        self.versions.values_mut().for_each(|version| version.created = created);
        Self { id: self.unique_id(), ..self }
    }

    /// Returns an id in AWS's format. No Region can give an entity the id of another Region's.
    fn unique_id(&self) -> String {
        let prefix = match self.kind {
            EntityKind::User => "AIDA",
            EntityKind::Group => "AGPA",
            EntityKind::Role | EntityKind::Service => "AROA",
            EntityKind::Policy => "ANPA",
            // AWS has no ids for providers.
            EntityKind::OidcProvider => "OIDC",
        };
        let hash = digest(
            &SHA256,
            &[&self.home[..], &self.created.0.to_be_bytes(), self.arn.as_bytes()].concat(),
        );
        let letter =
            |byte: &u8| char::from(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[usize::from(byte % 32)]);
        prefix.chars().chain(hash.as_ref()[..17].iter().map(letter)).collect()
    }

    /// Adds a version to a policy.
    pub fn add_version(&mut self, document: Document, created: Timestamp, is_default: bool) {
        self.last_version = self.last_version.saturating_add(1);
        self.versions.insert(self.last_version, PolicyVersion { document, created });
        if is_default {
            self.default_version = self.last_version;
        }
    }

    /// Returns the version of a policy that is in force.
    #[must_use]
    pub fn document(&self) -> Option<&Document> {
        self.versions.get(&self.default_version).map(|version| &version.document)
    }

    /// Returns the name without the path. That of a provider is its URL without `https://`.
    #[must_use]
    pub fn name(&self) -> &str {
        let parts = match self.kind {
            EntityKind::OidcProvider => self.arn.split_once('/'),
            _ => self.arn.rsplit_once('/'),
        };
        parts.map_or(&self.arn, |(_, name)| name)
    }

    /// Returns the path, which begins and ends with a slash.
    #[must_use]
    pub fn path(&self) -> &str {
        self.arn
            .find('/')
            .zip(self.arn.rfind('/'))
            .map_or("/", |(first, last)| &self.arn[first..=last])
    }

    /// Returns the ARN of a user, role or service.
    #[must_use]
    pub fn principal_arn(&self) -> Option<PrincipalArn> {
        self.arn.parse().ok()
    }

    /// Returns the ARNs of the groups and policies that the entity depends on.
    pub fn references(&self) -> impl Iterator<Item = &String> {
        self.attached.iter().chain(&self.boundary).chain(&self.groups)
    }

    /// Records that this row replaces `former`.
    pub(crate) fn follow(&mut self, former: Option<&Self>) {
        let earlier = former.into_iter().flat_map(|it| it.changes.iter().chain([&it.changed_at]));
        let mut changes: Vec<Timestamp> = earlier.copied().chain([self.changed_at]).collect();
        changes.dedup();
        self.changes = changes[changes.len().saturating_sub(CHANGES_MAX)..].to_vec();
    }

    /// Returns whether this row includes the last change of `other`. `None` if its list of changes
    /// does not reach back far enough.
    pub(crate) fn includes(&self, other: &Self) -> Option<bool> {
        if other.changed_at >= self.changed_at {
            return Some(other.changed_at == self.changed_at);
        }
        let reaches = *self.changes.first()? <= other.changed_at;
        reaches.then(|| self.changes.contains(&other.changed_at))
    }

    /// Returns whether this row lacks the last change of `known`, or may lack it because the home
    /// Region `has_returned` to older state. Below version 10, a later row counts as complete.
    pub(crate) fn has_lost(&self, known: &Self, has_returned: bool) -> bool {
        let is_in_doubt = has_returned && !self.changes.is_empty();
        known.feed_index > 0 && !self.includes(known).unwrap_or(!is_in_doubt)
    }

    pub(crate) fn bytes(&self) -> usize {
        codec::encode(self).len()
    }
}

/// The entities of one home Region.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entities {
    /// By ARN, including tombstones.
    pub(crate) rows: NamedRows<Entity>,
    /// The [`folded_name`] and the ARN of each row.
    names: RedBlackTreeSetSync<(String, String)>,
    pub(crate) bytes: usize,
    /// The rows and bytes of each account.
    pub(crate) accounts: RedBlackTreeMapSync<AccountId, (usize, usize)>,
}

/// Returns an ARN without its path, and with the name in lower case.
fn folded_name(kind: EntityKind, account: AccountId, name: &str) -> String {
    kind.arn(account, "/") + &name.to_ascii_lowercase()
}

fn name_entry(entity: &Entity) -> (String, String) {
    (folded_name(entity.kind, entity.account, entity.name()), entity.arn.clone())
}

impl Entities {
    fn count(&mut self, entity: &Entity, update: fn(usize, usize) -> usize) {
        let (size, (rows, bytes)) =
            (entity.bytes(), self.accounts.get(&entity.account).copied().unwrap_or_default());
        self.bytes = update(self.bytes, size);
        match update(rows, 1) {
            0 => drop(self.accounts.remove_mut(&entity.account)),
            rows => self.accounts.insert_mut(entity.account, (rows, update(bytes, size))),
        }
    }
}

impl IdentitiesPart {
    /// Returns the principal with this ARN that this Region or a linked one has created.
    #[must_use]
    pub fn principal_of(&self, home: &HomeId, arn: &PrincipalArn) -> Option<&Principal> {
        if *home == self.region_id() {
            return self.principal(arn).map(|own| &**own);
        }
        let row = self.foreign_principal(arn, home)?;
        self.is_linked(&row.home, &row.home_id).then_some(&row.principal)
    }

    pub(crate) fn entity_row(&self, home: &HomeId, arn: &str) -> Option<&Arc<Entity>> {
        self.entities.get(home)?.rows.get(arn)
    }

    /// Returns whether a principal was deleted through IAM. Its row stays, disabled.
    #[must_use]
    pub fn is_deleted(&self, home: &HomeId, arn: &PrincipalArn) -> bool {
        self.entity_row(home, arn.as_str()).is_some_and(|entity| entity.deleted)
    }

    /// Returns an entity of the Region `home`, or a built-in policy.
    #[must_use]
    pub fn entity(&self, home: &HomeId, arn: &str) -> Option<&Arc<Entity>> {
        if arn.starts_with(BUILT_IN_PREFIX) {
            return built_in_policies(self.version()).iter().find(|policy| policy.arn == arn);
        }
        self.entity_row(home, arn).filter(|entity| !entity.deleted)
    }

    /// Returns the entities with this ARN that count here. This Region's comes first.
    pub fn entities_at<'a>(&'a self, arn: &str) -> impl Iterator<Item = &'a Arc<Entity>> {
        let found = self.homes().filter_map(move |home| self.entity(&home, arn));
        found.filter(|entity| self.counts_for(&entity.home, entity.account))
    }

    /// Returns the entities whose ARN begins with `prefix`. This Region's come first.
    pub fn entities_below(&self, prefix: String) -> impl Iterator<Item = &Arc<Entity>> {
        // ARNs are ASCII.
        let end = format!("{prefix}\u{80}");
        let homes = self.homes().filter_map(|home| self.entities.get(&home));
        let rows = homes
            .flat_map(move |entities| entities.rows.between(Included(&prefix), Excluded(&end)));
        rows.filter(|entity| !entity.deleted && self.counts_for(&entity.home, entity.account))
    }

    /// Returns the entities of an account.
    pub fn entities_in(&self, account: AccountId) -> impl Iterator<Item = &Arc<Entity>> {
        self.entities_below(format!("arn:aws:iam::{account}:"))
    }

    /// Returns the entity with this name, in any path. As in IAM, case does not matter. But
    /// operators can create names that differ only in case or path, and the closest one wins.
    #[must_use]
    pub fn entity_named(
        &self,
        kind: EntityKind,
        account: AccountId,
        name: &str,
    ) -> Option<&Arc<Entity>> {
        let first = (folded_name(kind, account, name), String::new());
        self.homes()
            .filter(|home| self.counts_for(home, account))
            .filter_map(|home| self.entities.get(&home))
            .flat_map(|all| {
                let names = all.names.range(first.clone()..).take_while(|one| one.0 == first.0);
                names.filter_map(|(_, arn)| all.rows.get(arn))
            })
            .filter(|entity| !entity.deleted)
            .min_by_key(|entity| {
                (entity.home != self.region_id(), entity.name() != name, entity.arn.len())
            })
    }

    /// Returns whether another entity keeps this Region from creating `entity`. A linked Region's
    /// provider does not: it is of no use to this Region's roles, and a URL cannot be chosen.
    pub(crate) fn has_namesake(&self, entity: &Entity) -> bool {
        match entity.kind {
            EntityKind::OidcProvider => self.entity(&self.region_id(), &entity.arn).is_some(),
            kind => self.entity_named(kind, entity.account, entity.name()).is_some(),
        }
    }

    /// Checks an entity that the Region `from` replicates.
    ///
    /// # Errors
    /// The entity is invalid, belongs to another Region, or exceeds a limit.
    pub fn check_entity(&self, from: &Region, entity: &Entity) -> Result<(), KmsError> {
        let is_provider = entity.kind == EntityKind::OidcProvider;
        let is_valid = self.is_linked(from, &entity.home)
            && (!is_provider || self.version() >= RegionVersion::WEB_IDENTITY)
            && entity.provider.is_some() == (is_provider && !entity.deleted)
            && entity.account.to_string().parse() == Ok(entity.account)
            && entity.arn.starts_with(&entity.kind.arn(entity.account, "/"))
            && entity.arn.len() <= 1024
            && entity.arn.bytes().all(|byte| byte.is_ascii_graphic())
            && entity.id == entity.unique_id()
            && entity.feed_index > 0
            && entity.changes.len() <= CHANGES_MAX
            && entity.created == bounded_time(entity.created)
            && entity.exceeded_limit().is_none()
            && entity.bytes() <= 2 * ENTITY_BYTES_MAX;
        // Twice the limits: this Region can have rows that a restored home Region has lost.
        let has_room = self.entities.get(&entity.home).is_none_or(|entities| {
            entities.rows.size() < 2 * ENTITIES_MAX && entities.bytes < 2 * REGION_ENTITY_BYTES_MAX
        });
        if is_valid && has_room {
            return Ok(());
        }
        Err(KmsError::validation(format!("{from} replicates an invalid IAM entity, or too many")))
    }

    /// Inserts or replaces an entity and its index entries.
    fn insert_entity(&mut self, entity: Arc<Entity>) {
        self.take_entity(&entity.home, &entity.arn);
        if entity.home == self.region_id() && entity.feed_index > 0 {
            self.earlier.add_to_feed(entity.feed_index, FeedRef::Entity(entity.arn.clone()));
        }
        let empty = || Entities {
            rows: NamedRows::new(),
            names: RedBlackTreeSetSync::new_sync(),
            bytes: 0,
            accounts: RedBlackTreeMapSync::new_sync(),
        };
        let entities = Arc::make_mut(&mut self.entities).entry(entity.home).or_insert_with(empty);
        entities.count(&entity, usize::saturating_add);
        entities.names.insert_mut(name_entry(&entity));
        entities.rows.insert(entity.arn.as_str().into(), entity);
    }

    fn take_entity(&mut self, home: &HomeId, arn: &str) {
        let Some(old) = self.entity_row(home, arn).cloned() else { return };
        if *home == self.region_id() && old.feed_index > 0 {
            self.earlier.remove_from_feed(old.feed_index);
        }
        let homes = Arc::make_mut(&mut self.entities);
        if let Some(entities) = homes.get_mut(home) {
            entities.count(&old, usize::saturating_sub);
            entities.names.remove_mut(&name_entry(&old));
            entities.rows.remove(arn);
        }
        homes.retain(|_, entities| entities.rows.size() > 0);
    }

    /// Derives the entity of a principal from its kinds, unless the principal has a stored entity.
    pub(crate) fn derive_entity(&mut self, home: HomeId, principal: &Principal) {
        let arn = &principal.arn;
        if self.entity_row(&home, arn.as_str()).is_some_and(|entity| entity.feed_index > 0) {
            return;
        }
        let attached = policies_of_kinds(principal.kinds);
        if attached.is_empty() && arn.kind() != EntityKind::Service {
            if let Some(derived) = self.entity_row(&home, arn.as_str()).cloned() {
                EntitiesTable::unindex(self, &derived);
            }
            return;
        }
        self.index_entity(Arc::new(
            Entity::of_principal(arn, attached).created_in(home, principal.created),
        ));
    }
}
