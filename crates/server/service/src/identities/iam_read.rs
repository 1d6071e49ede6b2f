//! The actions of IAM that read.

use std::collections::BTreeMap;

use keyward_api::actions::Read;
use keyward_model::{EntityKind, KmsError, Timestamp};
use keyward_state::{AccessKey, BUILT_IN_PREFIX, Entity, built_in_policies};
use serde_json::{Value as Json, json};

use super::context::{ActionContext, date};
use super::oidc_providers::created_provider;
use crate::access::authorize::principals::shown_text;

/// Returns the names of the members for one entity and for a list of them.
pub(crate) const fn members(kind: EntityKind) -> (&'static str, &'static str) {
    match kind {
        EntityKind::User | EntityKind::Service => ("User", "Users"),
        EntityKind::Group => ("Group", "Groups"),
        EntityKind::Role => ("Role", "Roles"),
        EntityKind::Policy => ("Policy", "Policies"),
        EntityKind::OidcProvider => ("OpenIDConnectProvider", "OpenIDConnectProviderList"),
    }
}

pub(crate) fn version(number: u32, is_default: bool, created: Timestamp) -> Json {
    json!({"VersionId": format!("v{number}"), "IsDefaultVersion": is_default, "CreateDate": date(created)})
}

pub(super) fn tag((key, value): (&String, &String)) -> Json {
    json!({"Key": key, "Value": value})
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
        entity.path().starts_with(self.request.text("PathPrefix"))
    }

    /// Returns whether the parameter `PolicyUsageFilter` selects one of these uses of a policy.
    fn is_selected_use(&self, is_attached: bool, is_boundary: bool) -> bool {
        match self.request.text("PolicyUsageFilter") {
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
    fn summary(&self, entity: &Entity, uses: &PolicyUses<'_>) -> Json {
        let mut shown = match entity.kind {
            EntityKind::Role => json!({
                "AssumeRolePolicyDocument": entity.trust.as_ref().map(|trust| shown_text(self.state, trust)),
                "MaxSessionDuration": entity.session_seconds_max,
            }),
            EntityKind::Policy => {
                let [attached, boundaries] = uses.get(&entity.arn).copied().unwrap_or_default();
                json!({
                    "DefaultVersionId": format!("v{}", entity.default_version),
                    "AttachmentCount": attached,
                    "PermissionsBoundaryUsageCount": boundaries,
                    "IsAttachable": true,
                    "UpdateDate": entity.versions.values().last().map(|last| date(last.created)),
                })
            }
            _ => json!({}),
        };
        let (kind, _) = members(entity.kind);
        shown[format!("{kind}Name")] = entity.name().into();
        shown[format!("{kind}Id")] = entity.id.as_str().into();
        shown["Arn"] = entity.arn.as_str().into();
        shown["Path"] = entity.path().into();
        shown["CreateDate"] = date(entity.created).into();
        if !entity.description.is_empty() {
            shown["Description"] = entity.description.as_str().into();
        }
        shown
    }

    /// Returns the response that describes one entity.
    pub(crate) fn describe(&self, entity: &Entity) -> Json {
        if entity.kind == EntityKind::OidcProvider {
            return created_provider(entity);
        }
        let mut shown = self.summary(entity, &self.policy_uses(entity.kind));
        if !entity.tags.is_empty() {
            shown["Tags"] = entity.tags.iter().map(tag).collect();
        }
        if let Some(arn) = &entity.boundary {
            shown["PermissionsBoundary"] =
                json!({"PermissionsBoundaryType": "Policy", "PermissionsBoundaryArn": arn});
        }
        json!({members(entity.kind).0: shown})
    }

    pub(crate) fn list_entities(&self, kind: EntityKind) -> Result<Json, KmsError> {
        if kind == EntityKind::OidcProvider {
            return Ok(self.list_providers());
        }
        let (request, uses) = (self.request, self.policy_uses(kind));
        let only_used =
            request.text("OnlyAttached") == "true" || request.get("PolicyUsageFilter").is_some();
        let is_selected = |entity: &&Entity| {
            let other_scope = if entity.arn.starts_with(BUILT_IN_PREFIX) { "Local" } else { "AWS" };
            let [attached, boundaries] = uses.get(&entity.arn).copied().unwrap_or_default();
            entity.kind == kind
                && self.has_path_prefix(entity)
                && request.text("Scope") != other_scope
                && (!only_used || self.is_selected_use(attached > 0, boundaries > 0))
        };
        let all = self
            .entities()
            .chain(built_in_policies(self.state.version()).iter().map(|policy| &**policy));
        self.page(members(kind).1, all.filter(is_selected).map(by_arn), |entity| {
            self.summary(entity, &uses)
        })
    }

    pub(crate) fn version_number(&self) -> u32 {
        self.request.text("VersionId").trim_start_matches('v').parse().unwrap_or(0)
    }

    /// Returns the access key that the request names, if it belongs to this user.
    pub(crate) fn access_key(&self, user: &Entity) -> Result<&'a AccessKey, KmsError> {
        let id = self.request.text("AccessKeyId");
        let key = self.state.access_keys_of(user.home, &user.arn).find(|key| key.id == id);
        Ok(key.ok_or_else(|| {
            KmsError::not_found(format!("The Access Key with id {id} cannot be found."))
        })?)
    }

    pub(crate) fn read_entity(&self, part: Read) -> Result<Json, KmsError> {
        let entity = self.target()?;
        let missing = |what: String| KmsError::not_found(format!("{} has no {what}.", entity.arn));
        let find = |arn: &String| self.state.entity(&entity.home, arn).map(|found| by_arn(found));
        let summary = |entity| self.summary(entity, &PolicyUses::new());
        match part {
            Read::Get if entity.kind == EntityKind::Group => {
                let users = self
                    .entities()
                    .filter(|user| user.home == entity.home && user.groups.contains(&entity.arn));
                let mut response = self.page("Users", users.map(by_arn), summary)?;
                response["Group"] = summary(entity);
                Ok(response)
            }
            Read::Get if entity.kind == EntityKind::OidcProvider => Ok(self.shown_provider(entity)),
            Read::Get => Ok(self.describe(entity)),
            Read::ProviderKeys => Ok(self.provider_keys(entity)),
            Read::Tags => {
                self.page("Tags", entity.tags.iter().map(|pair| (pair.0.clone(), pair)), tag)
            }
            Read::Inline => {
                let name = self.request.text("PolicyName");
                let document = entity
                    .inline
                    .get(name)
                    .ok_or_else(|| missing(format!("inline policy {name}")))?;
                let holder = format!("{}Name", members(entity.kind).0);
                Ok(
                    json!({holder: entity.name(), "PolicyName": name, "PolicyDocument": document.text()}),
                )
            }
            Read::InlineNames => self.page(
                "PolicyNames",
                entity.inline.keys().map(|name| (name.clone(), name.as_str())),
                Json::from,
            ),
            Read::Attached => {
                let policies = entity
                    .attached
                    .iter()
                    .filter_map(find)
                    .filter(|(_, policy)| self.has_path_prefix(policy));
                self.page(
                    "AttachedPolicies",
                    policies,
                    |one| json!({"PolicyName": one.name(), "PolicyArn": one.arn}),
                )
            }
            Read::Groups => self.page("Groups", entity.groups.iter().filter_map(find), summary),
            Read::AccessKeys => {
                let keys = self
                    .state
                    .access_keys_of(entity.home, &entity.arn)
                    .map(|key| (key.id.clone(), key));
                self.page("AccessKeyMetadata", keys, |key| {
                    json!({
                        "UserName": entity.name(),
                        "AccessKeyId": key.id,
                        "Status": if key.active { "Active" } else { "Inactive" },
                        "CreateDate": date(key.created),
                    })
                })
            }
            Read::AccessKeyLastUsed => {
                let used = self.access_key(entity)?.last_used.and_then(date);
                let region = if used.is_some() { self.requester.region.as_str() } else { "N/A" };
                let used = json!({"LastUsedDate": used, "Region": region, "ServiceName": "N/A"});
                Ok(json!({"UserName": entity.name(), "AccessKeyLastUsed": used}))
            }
            Read::Version => {
                let number = self.version_number();
                let found = entity
                    .versions
                    .get(&number)
                    .ok_or_else(|| missing(format!("version v{number}")))?;
                let mut shown = version(number, number == entity.default_version, found.created);
                shown["Document"] = found.document.text().into();
                Ok(json!({"PolicyVersion": shown}))
            }
            Read::Versions => {
                let newest_first =
                    entity.versions.iter().map(|pair| (format!("{:010}", u32::MAX - pair.0), pair));
                self.page("Versions", newest_first, |(number, one)| {
                    version(*number, *number == entity.default_version, one.created)
                })
            }
            Read::Holders => self.list_holders(entity),
            Read::EmptyList(name) => self.page(name, [], |()| Json::Null),
            Read::LoginProfile => Err(missing("login profile".to_owned())),
        }
    }

    fn list_holders(&self, policy: &Entity) -> Result<Json, KmsError> {
        let holders = self.entities().filter(|entity| {
            self.is_selected_use(
                entity.attached.contains(&policy.arn),
                entity.boundary.as_ref() == Some(&policy.arn),
            ) && self.has_path_prefix(entity)
                && self
                    .request
                    .get("EntityFilter")
                    .is_none_or(|kind| kind == members(entity.kind).0)
        });
        let mut listed = Vec::new();
        let mut response = self.page("PolicyUsers", holders.map(by_arn), |entity| {
            listed.push(entity);
            Json::Null
        })?;
        for kind in [EntityKind::User, EntityKind::Group, EntityKind::Role] {
            let (one, list) = members(kind);
            let show =
                |of: &&Entity| json!({format!("{one}Name"): of.name(), format!("{one}Id"): of.id});
            response[format!("Policy{list}")] =
                listed.iter().filter(|of| of.kind == kind).map(show).collect();
        }
        Ok(response)
    }
}
