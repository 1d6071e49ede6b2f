//! The actions of IAM that read.

use std::collections::BTreeMap;

use keyward_api::ActionResponse;
use keyward_api::actions::Read;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{
    AccessKeyMetadata, AccessKeyUse, AccessKeys, AttachedPolicies, AttachedPolicy, Boundary,
    Described, Entities, IamEntity, IamTag, InlinePolicy, LastUsed, Named, OneVersion,
    PolicyHolders, PolicyNames, PolicyVersion, PolicyVersions, Tags,
};
use keyward_model::{EntityKind, KmsError, Timestamp};
use keyward_state::{AccessKey, BUILT_IN_PREFIX, Entity, built_in_policies};

use super::context::{ActionContext, date};
use super::oidc_providers::created_provider;
use crate::access::authorize::principals::shown_text;

pub(crate) fn version(number: u32, is_default_version: bool, created: Timestamp) -> PolicyVersion {
    PolicyVersion {
        version_id: format!("v{number}"),
        is_default_version,
        create_date: date(created),
        document: None,
    }
}

pub(super) fn tag((key, value): (&String, &String)) -> IamTag {
    IamTag { key: key.clone(), value: value.clone() }
}

pub(super) fn tags_if_any(entity: &Entity) -> Option<Vec<IamTag>> {
    (!entity.tags.is_empty()).then(|| entity.tags.iter().map(tag).collect())
}

pub(crate) fn attached_policy(policy: &Entity) -> AttachedPolicy {
    AttachedPolicy { policy_name: policy.name().to_owned(), policy_arn: policy.arn.clone() }
}

fn named(entity: &Entity) -> Named {
    Named::new(entity.kind, entity.name(), &entity.id)
}

fn by_arn(entity: &Entity) -> (String, &Entity) {
    (entity.arn.clone(), entity)
}

/// How often each policy is attached, and how often it is a permissions boundary.
type PolicyUses<'a> = BTreeMap<&'a String, [usize; 2]>;

impl<'a> ActionContext<'a> {
    fn entities(&self) -> impl Iterator<Item = &'a Entity> + use<'a> {
        self.state.entities_in(self.account).map(|entity| &**entity)
    }

    fn has_path_prefix(&self, entity: &Entity) -> bool {
        entity.path().starts_with(self.request.text(p::PathPrefix))
    }

    /// Returns whether the parameter `PolicyUsageFilter` selects one of these uses of a policy.
    fn is_selected_use(&self, is_attached: bool, is_boundary: bool) -> bool {
        match self.request.text(p::PolicyUsageFilter) {
            "PermissionsPolicy" => is_attached,
            "PermissionsBoundary" => is_boundary,
            _ => is_attached || is_boundary,
        }
    }

    fn policy_uses(&self, kind: EntityKind) -> PolicyUses<'a> {
        let mut uses = PolicyUses::new();
        for entity in self.entities().take_while(|_| kind == EntityKind::Policy) {
            entity.attached.iter().for_each(|arn| uses.entry(arn).or_default()[0] += 1);
            entity.boundary.iter().for_each(|arn| uses.entry(arn).or_default()[1] += 1);
        }
        uses
    }

    /// Returns an entity as lists show it.
    fn summary(&self, entity: &Entity, uses: &PolicyUses<'_>) -> IamEntity {
        let shown = IamEntity {
            named: named(entity),
            arn: entity.arn.clone(),
            path: entity.path().to_owned(),
            create_date: date(entity.created),
            description: Some(entity.description.clone()).filter(|text| !text.is_empty()),
            ..IamEntity::default()
        };
        match entity.kind {
            EntityKind::Role => IamEntity {
                assume_role_policy_document: entity
                    .trust
                    .as_ref()
                    .map(|trust| shown_text(self.state, trust)),
                max_session_duration: Some(entity.session_seconds_max),
                ..shown
            },
            EntityKind::Policy => {
                let [attached, boundaries] = uses.get(&entity.arn).copied().unwrap_or_default();
                IamEntity {
                    default_version_id: Some(format!("v{}", entity.default_version)),
                    attachment_count: Some(attached),
                    permissions_boundary_usage_count: Some(boundaries),
                    is_attachable: Some(true),
                    update_date: entity
                        .versions
                        .values()
                        .last()
                        .and_then(|last| date(last.created)),
                    ..shown
                }
            }
            _ => shown,
        }
    }

    /// Returns the response that describes one entity.
    pub(crate) fn describe(&self, entity: &Entity) -> ActionResponse {
        if entity.kind == EntityKind::OidcProvider {
            return created_provider(entity).into();
        }
        let mut shown = self.summary(entity, &self.policy_uses(entity.kind));
        shown.tags = tags_if_any(entity);
        shown.permissions_boundary = entity.boundary.clone().map(|arn| Boundary {
            permissions_boundary_type: "Policy".to_owned(),
            permissions_boundary_arn: arn,
        });
        Described::new(entity.kind, shown).into()
    }

    pub(crate) fn list_entities(&self, kind: EntityKind) -> Result<ActionResponse, KmsError> {
        if kind == EntityKind::OidcProvider {
            return Ok(self.list_providers().into());
        }
        let (request, uses) = (self.request, self.policy_uses(kind));
        let only_used =
            request.flag(p::OnlyAttached) || request.get(p::PolicyUsageFilter).is_some();
        let is_selected = |entity: &&Entity| {
            let other_scope = if entity.arn.starts_with(BUILT_IN_PREFIX) { "Local" } else { "AWS" };
            let [attached, boundaries] = uses.get(&entity.arn).copied().unwrap_or_default();
            entity.kind == kind
                && self.has_path_prefix(entity)
                && request.text(p::Scope) != other_scope
                && (!only_used || self.is_selected_use(attached > 0, boundaries > 0))
        };
        let all = self
            .entities()
            .chain(built_in_policies(self.state.version()).iter().map(|policy| &**policy));
        let page =
            self.page(all.filter(is_selected).map(by_arn), |entity| self.summary(entity, &uses))?;
        Ok(Entities::of(kind, page).into())
    }

    pub(crate) fn version_number(&self) -> u32 {
        self.request.text(p::VersionId).trim_start_matches('v').parse().unwrap_or(0)
    }

    /// Returns the access key that the request names, if it belongs to this user.
    pub(crate) fn access_key(&self, user: &Entity) -> Result<&'a AccessKey, KmsError> {
        let id = self.request.text(p::AccessKeyId);
        let key = self.state.access_keys_of(user.home, &user.arn).find(|key| key.id == id);
        Ok(key.ok_or_else(|| {
            KmsError::not_found(format!("The Access Key with id {id} cannot be found."))
        })?)
    }

    pub(crate) fn read_entity(&self, part: Read) -> Result<ActionResponse, KmsError> {
        let entity = self.target()?;
        let missing = |what: String| KmsError::not_found(format!("{} has no {what}.", entity.arn));
        let find = |arn: &String| self.state.entity(&entity.home, arn).map(|found| by_arn(found));
        let summary = |entity| self.summary(entity, &PolicyUses::new());
        Ok(match part {
            Read::Get if entity.kind == EntityKind::Group => {
                let users = self
                    .entities()
                    .filter(|user| user.home == entity.home && user.groups.contains(&entity.arn));
                let users = Entities::of(EntityKind::User, self.page(users.map(by_arn), summary)?);
                Entities { group: Some(summary(entity)), ..users }.into()
            }
            Read::Get if entity.kind == EntityKind::OidcProvider => {
                self.shown_provider(entity).into()
            }
            Read::Get => self.describe(entity),
            Read::ProviderKeys => self.provider_keys(entity).into(),
            Read::Tags => {
                Tags::of(self.page(entity.tags.iter().map(|pair| (pair.0.clone(), pair)), tag)?)
                    .into()
            }
            Read::Inline => {
                let name = self.request.text(p::PolicyName);
                let document = entity
                    .inline
                    .get(name)
                    .ok_or_else(|| missing(format!("inline policy {name}")))?;
                let Named { user_name, group_name, role_name, .. } = named(entity);
                let (policy_name, policy_document) = (name.to_owned(), document.text().to_owned());
                InlinePolicy { policy_name, policy_document, user_name, group_name, role_name }
                    .into()
            }
            Read::InlineNames => {
                let names = entity.inline.keys().map(|name| (name.clone(), name));
                PolicyNames::of(self.page(names, String::clone)?).into()
            }
            Read::Attached => {
                let policies = entity
                    .attached
                    .iter()
                    .filter_map(find)
                    .filter(|(_, policy)| self.has_path_prefix(policy));
                AttachedPolicies::of(self.page(policies, attached_policy)?).into()
            }
            Read::Groups => {
                let groups = entity.groups.iter().filter_map(find);
                Entities::of(EntityKind::Group, self.page(groups, summary)?).into()
            }
            Read::AccessKeys => {
                let keys = self
                    .state
                    .access_keys_of(entity.home, &entity.arn)
                    .map(|key| (key.id.clone(), key));
                let page = self.page(keys, |key| AccessKeyMetadata {
                    user_name: entity.name().to_owned(),
                    access_key_id: key.id.clone(),
                    status: if key.active { "Active" } else { "Inactive" }.to_owned(),
                    create_date: date(key.created),
                    secret_access_key: None,
                })?;
                AccessKeys::of(page).into()
            }
            Read::AccessKeyLastUsed => {
                let used = self.access_key(entity)?.last_used.and_then(date);
                let region = if used.is_some() { self.requester.region.as_str() } else { "N/A" };
                let used = LastUsed {
                    last_used_date: used,
                    region: region.to_owned(),
                    service_name: "N/A".to_owned(),
                };
                AccessKeyUse { user_name: entity.name().to_owned(), access_key_last_used: used }
                    .into()
            }
            Read::Version => {
                let number = self.version_number();
                let found = entity
                    .versions
                    .get(&number)
                    .ok_or_else(|| missing(format!("version v{number}")))?;
                let mut shown = version(number, number == entity.default_version, found.created);
                shown.document = Some(found.document.text().to_owned());
                OneVersion { policy_version: shown }.into()
            }
            Read::Versions => {
                let newest_first =
                    entity.versions.iter().map(|pair| (format!("{:010}", u32::MAX - pair.0), pair));
                let page = self.page(newest_first, |(number, one)| {
                    version(*number, *number == entity.default_version, one.created)
                })?;
                PolicyVersions::of(page).into()
            }
            Read::Holders => self.list_holders(entity)?.into(),
            Read::EmptyList(name) => self.no_items(name)?,
            Read::LoginProfile => return Err(missing("login profile".to_owned())),
        })
    }

    fn list_holders(&self, policy: &Entity) -> Result<PolicyHolders, KmsError> {
        let holders = self.entities().filter(|entity| {
            self.is_selected_use(
                entity.attached.contains(&policy.arn),
                entity.boundary.as_ref() == Some(&policy.arn),
            ) && self.has_path_prefix(entity)
                && self
                    .request
                    .get(p::EntityFilter)
                    .is_none_or(|kind| kind.eq_ignore_ascii_case(entity.kind.name()))
        });
        let mut listed = Vec::new();
        let (_, marker) = self.page(holders.map(by_arn), |entity| listed.push(entity))?;
        let [policy_users, policy_groups, policy_roles] =
            [EntityKind::User, EntityKind::Group, EntityKind::Role].map(|kind| {
                listed.iter().filter(|of| of.kind == kind).map(|of| named(of)).collect()
            });
        Ok(PolicyHolders {
            policy_users,
            policy_groups,
            policy_roles,
            is_truncated: marker.is_some(),
            marker,
        })
    }
}
