//! IAM entities. Only its home Region changes an entity, and linked Regions keep its latest row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::limits::{
    ATTACHED_POLICIES_MAX, ENTITIES_MAX, ENTITIES_PER_ACCOUNT_MAX, ENTITY_BYTES_MAX,
    GROUPS_PER_USER_MAX, MANAGED_POLICY_CHARS_MAX, POLICY_VERSIONS_MAX, TAGS_PER_ENTITY_MAX,
    TRUST_POLICY_CHARS_MAX,
};
use keyward_model::{EntityKind, ErrorCode, KmsError, RegionVersion, Timestamp};
use keyward_policy::{PrincipalName, eq_ignore_case};

use crate::identities::IdentitiesPart;
use crate::identities::built_in::BUILT_IN_PREFIX;
use crate::identities::document::Document;
use crate::identities::entity::{EntitiesTable, Entity, EntityChange, REGION_ENTITY_BYTES_MAX};
use crate::identities::oidc_provider::PROVIDERS_PER_ACCOUNT_MAX;
use crate::identities::rows::{Certifier, Principal, PrincipalKinds};
use crate::outcome::{DONE, Outcome, Reply};
use crate::tx::Tx;

fn already_exists(entity: &Entity) -> KmsError {
    let message = match entity.kind {
        EntityKind::OidcProvider => {
            format!("Provider with url {} already exists.", entity.issuer_url())
        }
        kind => format!("A {} with the name {} already exists.", kind.name(), entity.name()),
    };
    KmsError::new(ErrorCode::AlreadyExistsException, message)
}

fn delete_conflict(message: String) -> Result<(), KmsError> {
    Err(KmsError::new(ErrorCode::DeleteConflictException, message))
}

impl Entity {
    /// Returns the name and the value of a limit that the entity exceeds.
    pub(crate) fn exceeded_limit(&self) -> Option<(&'static str, usize)> {
        // AWS's limits.
        let inline_max = match self.kind {
            EntityKind::Role => 10_240,
            EntityKind::Group => 5120,
            _ => 2048,
        };
        let versions = self.versions.values().map(|version| version.document.chars());
        let trust = self.trust.as_ref().map_or(0, |trust| trust.document.chars());
        [
            ("Tags", self.tags.len(), TAGS_PER_ENTITY_MAX),
            ("AttachedPolicies", self.attached.len(), ATTACHED_POLICIES_MAX),
            ("GroupsPerUser", self.groups.len(), GROUPS_PER_USER_MAX),
            ("VersionsPerPolicy", self.versions.len(), POLICY_VERSIONS_MAX),
            ("PolicySize", versions.max().unwrap_or(0), MANAGED_POLICY_CHARS_MAX),
            ("InlinePolicySize", self.inline.values().map(Document::chars).sum(), inline_max),
            ("ACLSizePerRole", trust, TRUST_POLICY_CHARS_MAX),
        ]
        .into_iter()
        .find_map(|(name, value, max)| (value > max).then_some((name, max)))
        .or_else(|| self.provider.as_ref()?.exceeded_limit())
    }

    pub(crate) fn tombstone(&self) -> Self {
        let empty = Self::new(self.kind, self.account, self.arn.clone());
        let empty = empty.created_in(self.home, self.created);
        Self { deleted: true, changed_at: self.changed_at, ..empty }
    }

    fn change(&mut self, change: EntityChange, now: Timestamp) -> Result<(), KmsError> {
        let arn = self.arn.clone();
        let found = |is_found: bool, what: String| match is_found {
            true => Ok(()),
            false => Err(KmsError::not_found(format!("{arn} has no {what}."))),
        };
        match change {
            EntityChange::Delete => *self = self.tombstone(),
            EntityChange::Update { description, session_seconds_max } => {
                self.description = description.unwrap_or_else(|| self.description.clone());
                self.session_seconds_max = session_seconds_max.unwrap_or(self.session_seconds_max);
            }
            EntityChange::Tag(tags) => {
                self.tags.retain(|old, _| !tags.keys().any(|new| eq_ignore_case(old, new)));
                self.tags.extend(tags);
            }
            EntityChange::Untag(keys) => {
                self.tags.retain(|old, _| !keys.iter().any(|key| eq_ignore_case(old, key)))
            }
            EntityChange::PutInline(name, document) => drop(self.inline.insert(name, document)),
            EntityChange::DeleteInline(name) => {
                found(self.inline.remove(&name).is_some(), format!("inline policy {name}"))?
            }
            EntityChange::Attach(policy) => drop(self.attached.insert(policy)),
            EntityChange::Detach(policy) => {
                found(self.attached.remove(&policy), format!("attached policy {policy}"))?
            }
            EntityChange::SetBoundary(None) => {
                found(self.boundary.take().is_some(), "permissions boundary".to_owned())?
            }
            EntityChange::SetBoundary(policy) => self.boundary = policy,
            EntityChange::SetServiceScope(scope) => self.service_scope = scope,
            EntityChange::Provider(change) => self.change_provider(change, now)?,
            EntityChange::SetTrust(policy) => self.trust = Some(policy),
            EntityChange::JoinGroup(group) => drop(self.groups.insert(group)),
            EntityChange::LeaveGroup(group) => {
                found(self.groups.remove(&group), format!("group {group}"))?
            }
            EntityChange::AddVersion { document, is_default } => {
                self.add_version(document, now, is_default)
            }
            EntityChange::SetDefaultVersion(number) => {
                found(self.versions.contains_key(&number), format!("version v{number}"))?;
                self.default_version = number;
            }
            EntityChange::DeleteVersion(number) if number == self.default_version => {
                delete_conflict("Cannot delete the default version of a policy.".to_owned())?;
            }
            EntityChange::DeleteVersion(number) => {
                found(self.versions.remove(&number).is_some(), format!("version v{number}"))?
            }
        }
        Ok(())
    }
}

impl Tx<'_, IdentitiesPart> {
    pub(crate) fn create_entity(&mut self, entity: &Entity) -> Outcome {
        let Entity { kind, account, .. } = *entity;
        if self.state.has_namesake(entity) {
            return Err(already_exists(entity));
        }
        let all = self.state.entities_below(kind.arn(account, "/"));
        let max = match kind {
            EntityKind::OidcProvider => PROVIDERS_PER_ACCOUNT_MAX,
            _ => ENTITIES_PER_ACCOUNT_MAX,
        };
        if all.filter(|one| one.home == self.state.region_id()).count() >= max {
            return Err(KmsError::limit_exceeded(format!(
                "Cannot exceed quota for entities of the kind {} in an account: {max}",
                kind.name()
            )));
        }
        self.insert_entity(entity.clone())
    }

    /// Stores a new entity, with its principal if it has one.
    pub(crate) fn insert_entity(&mut self, entity: Entity) -> Outcome {
        let (home, arn) = (self.state.region_id(), entity.principal_arn());
        let tombstone = self.state.entity_row(&home, &entity.arn).filter(|row| row.deleted);
        let former = arn.as_ref().and_then(|arn| self.state.principal(arn)).cloned();
        if former.is_some() && tombstone.is_none() {
            return Err(already_exists(&entity));
        }
        // A later time gives the entity another id than its predecessor had.
        let created =
            tombstone.map_or(self.now, |row| self.now.max(Timestamp(row.changed_at.0 + 1)));
        self.publish_entity(entity.created_in(home, created))?;
        let Some(arn) = arn else { return DONE };
        // The predecessor's certificates stay revoked.
        let (mut disable_counts, certificates): (BTreeMap<_, _>, _) = former
            .map(|former| (former.disable_counts.clone(), former.certificates.clone()))
            .unwrap_or_default();
        disable_counts.values_mut().for_each(|count| count.lifted = count.total);
        let kinds = PrincipalKinds::default();
        self.publish_principal(Principal {
            arn,
            kinds,
            disable_counts,
            created,
            certificates,
            feed_index: 0,
            changed_at: created,
            certifier: Certifier::Region.stored_at(self.state.version()),
        });
        DONE
    }

    pub(crate) fn change_entity(&mut self, arn: &str, id: &str, change: &EntityChange) -> Outcome {
        let known = self
            .state
            .entity_row(&self.state.region_id(), arn)
            .filter(|row| row.id == id && !row.deleted);
        let mut entity = Entity::clone(
            known.ok_or_else(|| KmsError::not_found(format!("{arn} does not exist.")))?,
        );
        if *change == EntityChange::Delete {
            self.check_deletable(&entity)?;
        }
        entity.change(change.clone(), self.now)?;
        entity.changed_at = self.now.max(Timestamp(entity.changed_at.0 + 1));
        let reply = Reply::PolicyVersion(entity.last_version, self.now);
        let before = entity.principal_arn().and_then(|arn| self.state.principal(&arn).cloned());
        self.publish_entity(entity)?;
        let Some(before) = before else { return Ok(reply) };
        // A Region that has only received the principal must not derive permissions from its kinds.
        let mut principal =
            Principal { kinds: PrincipalKinds::default(), ..Principal::clone(&before) };
        if *change == EntityChange::Delete {
            self.count_disabling(&mut principal.disable_counts);
            principal.certificates.values_mut().for_each(|record| record.revoked = true);
        }
        if principal != *before {
            self.publish_principal(principal);
        }
        DONE
    }

    fn check_deletable(&self, entity: &Entity) -> Result<(), KmsError> {
        let mut others =
            self.state.entities_in(entity.account).filter(|other| other.home == entity.home);
        if let Some(other) = others.find(|other| other.references().any(|arn| *arn == entity.arn)) {
            return delete_conflict(format!(
                "Cannot delete entity, must remove it from {} first.",
                other.arn
            ));
        }
        let steps = [
            (!entity.attached.is_empty(), "detach all policies"),
            (!entity.inline.is_empty(), "delete policies"),
            (!entity.groups.is_empty(), "remove the user from all groups"),
            (entity.versions.len() > 1, "delete all versions but the default one"),
            (
                self.state.access_keys_of(entity.home, &entity.arn).next().is_some(),
                "delete access keys",
            ),
        ];
        match steps.into_iter().find(|(is_needed, _)| *is_needed) {
            Some((_, step)) => delete_conflict(format!("Cannot delete entity, must {step} first.")),
            None => Ok(()),
        }
    }

    /// Before Region version 14, rejects a role that trusts itself, directly or through other roles.
    fn check_trust(&self, role: &Entity) -> Result<(), KmsError> {
        let is_checked = self.state.version() < RegionVersion::CLAIMS;
        let Some(trust) = role.trust.as_ref().filter(|_| is_checked) else { return Ok(()) };
        let mut seen = BTreeSet::new();
        for first in &trust.principals {
            let mut rest = vec![first];
            while let Some((id, arn)) = rest.pop() {
                if *id == role.id {
                    let name = PrincipalName::Arn(first.1.clone());
                    let named =
                        trust.document.policy().principals().iter().find(|one| one.name == name);
                    let position =
                        named.map(|one| format!(" ({})", one.position)).unwrap_or_default();
                    return Err(KmsError::malformed_policy(format!(
                        "Circular trust: {} could assume itself through {}{position}. Remove one of the trusts.",
                        role.arn, first.1
                    )));
                }
                let next = self
                    .state
                    .entity(&role.home, arn)
                    .filter(|next| next.id == *id && seen.insert(id));
                rest.extend(
                    next.iter().flat_map(|next| &next.trust).flat_map(|trust| &trust.principals),
                );
            }
        }
        Ok(())
    }

    /// Checks an entity of this Region, stores it, and adds it to the feed.
    fn publish_entity(&mut self, mut entity: Entity) -> Result<(), KmsError> {
        let policies =
            entity.attached.iter().chain(&entity.boundary).map(|arn| (EntityKind::Policy, arn));
        for (kind, arn) in policies.chain(entity.groups.iter().map(|arn| (EntityKind::Group, arn)))
        {
            let fits = |other: &Arc<Entity>| {
                other.kind == kind
                    && (other.account == entity.account || arn.starts_with(BUILT_IN_PREFIX))
            };
            if !self.state.entity(&entity.home, arn).is_some_and(fits) {
                return Err(KmsError::not_found(format!(
                    "The {} {arn} does not exist, or belongs to another account or Region.",
                    kind.name()
                )));
            }
        }
        self.check_trust(&entity)?;
        if let Some((name, max)) =
            entity.exceeded_limit().or_else(|| self.exceeded_storage(&entity))
        {
            return Err(KmsError::limit_exceeded(format!("Cannot exceed quota for {name}: {max}")));
        }
        if self.state.version() >= RegionVersion::HISTORIES {
            entity.follow(self.state.entity_row(&entity.home, &entity.arn).map(|row| &**row));
        }
        entity.feed_index = self.state.feed_head() + 1;
        self.put_entity(entity);
        Ok(())
    }

    /// Returns the name and the value of a limit that keeps the entity from being stored. One account
    /// can use only a part of the Region's limits.
    fn exceeded_storage(&self, entity: &Entity) -> Option<(&'static str, usize)> {
        let all = self.state.entities.get(&entity.home)?;
        let (rows, bytes) = all.accounts.get(&entity.account).copied().unwrap_or_default();
        let (old, size) = (all.rows.get(&entity.arn), entity.bytes());
        let grows = old.is_none_or(|old| old.bytes() < size);
        [
            (grows, "BytesPerEntity", size, ENTITY_BYTES_MAX),
            (grows, "BytesPerAccount", bytes, REGION_ENTITY_BYTES_MAX / 8),
            (grows, "BytesPerRegion", all.bytes, REGION_ENTITY_BYTES_MAX),
            (old.is_none(), "NamesPerAccount", rows, ENTITIES_MAX / 5),
            (old.is_none(), "NamesPerRegion", all.rows.size(), ENTITIES_MAX),
        ]
        .into_iter()
        .find_map(|(applies, name, value, max)| (applies && value >= max).then_some((name, max)))
    }

    /// Merges an entity that its home Region has sent.
    pub(crate) fn merge_entity(&mut self, entity: &Entity) {
        let known = self.state.entity_row(&entity.home, &entity.arn);
        // A link of an earlier version omits the limits of a service.
        let order = |one: &Entity| (one.changed_at, one.service_scope.is_some());
        if known.is_none_or(|known| known.feed_index == 0 || order(known) < order(entity)) {
            self.put_entity(entity.clone());
        }
    }

    /// Replaces an entity of a backup by its tombstone, which keeps its place in the feed. It
    /// also replaces what linked Regions have received until `deleted_by`.
    pub(crate) fn delete_restored_entity(&mut self, entity: &Entity, deleted_by: Timestamp) {
        let changed_at = Timestamp(deleted_by.max(entity.changed_at).0 + 1);
        self.put_entity(Entity { changed_at, feed_index: entity.feed_index, ..entity.tombstone() });
    }

    pub(crate) fn put_entity(&mut self, entity: Entity) {
        self.batch.put::<EntitiesTable>(&entity);
        self.remove_outdated_issuer_keys(&entity);
        self.state.index_entity(Arc::new(entity));
    }

    /// Removes an entity that its home Region no longer has, without a tombstone.
    pub(crate) fn remove_lost_entity(&mut self, lost: &Entity) {
        self.remove::<EntitiesTable>(lost);
        self.remove_outdated_issuer_keys(&lost.tombstone());
    }
}

#[cfg(test)]
mod tests {
    use keyward_model::AccountId;

    use super::*;
    use crate::state::State;
    use crate::store::Batch;

    /// Every node stores the outcome, so it must be that of the binaries which lack the policy.
    #[test]
    fn a_policy_of_a_later_version_is_not_found() {
        let (state, batch) = (&mut State::default(), &mut Batch::default());
        let mut user = Entity::new(EntityKind::User, AccountId::NONE, String::new());
        user.boundary = Some(format!("{BUILT_IN_PREFIX}ReadOnlyAccess"));
        let error =
            Tx::<IdentitiesPart>::new(state, batch, Timestamp(0)).publish_entity(user).unwrap_err();
        assert_eq!(error.code, ErrorCode::NotFoundException);
    }
}
