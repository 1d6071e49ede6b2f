//! The responses of IAM.

use std::collections::BTreeMap;

use keyward_model::EntityKind;

use super::{Paged, SecretText};

objects! {
    /// The name and the id of an entity, in the members of its kind.
    Named {} + if_any {
        user_name: String,
        user_id: String,
        group_name: String,
        group_id: String,
        role_name: String,
        role_id: String,
        policy_name: String,
        policy_id: String,
    }

    /// A user, a group, a role or a managed policy. Lists leave out its tags and its boundary.
    IamEntity {
        #[serde(flatten)] named: Named,
        arn: String,
        path: String,
        create_date: Option<String>,
    } + if_any {
        description: String,
        tags: Vec<IamTag>,
        permissions_boundary: Boundary,
        assume_role_policy_document: String,
        max_session_duration: u32,
        default_version_id: String,
        attachment_count: usize,
        permissions_boundary_usage_count: usize,
        is_attachable: bool,
        update_date: String,
    }

    IamTag { key: String, value: String }

    Boundary { permissions_boundary_type: String, permissions_boundary_arn: String }

    /// One entity, in the member of its kind.
    Described {} + if_any { user: IamEntity, group: IamEntity, role: IamEntity, policy: IamEntity }

    /// Entities of one kind. GetGroup returns the group beside its users.
    Entities { is_truncated: bool, marker: Option<String> } + if_any {
        users: Vec<IamEntity>,
        groups: Vec<IamEntity>,
        roles: Vec<IamEntity>,
        policies: Vec<IamEntity>,
        group: IamEntity,
    }

    InlinePolicy { policy_name: String, policy_document: String } + if_any { user_name: String, group_name: String, role_name: String }

    AttachedPolicy { policy_name: String, policy_arn: String }

    PolicyHolders {
        policy_users: Vec<Named>,
        policy_groups: Vec<Named>,
        policy_roles: Vec<Named>,
        is_truncated: bool,
        marker: Option<String>,
    }

    PolicyVersion {
        version_id: String,
        is_default_version: bool,
        create_date: Option<String>,
    } + if_any { document: String }

    OneVersion { policy_version: PolicyVersion }

    AccessKeyMetadata {
        user_name: String,
        access_key_id: String,
        status: String,
        create_date: Option<String>,
    } + if_any { secret_access_key: SecretText }

    NewAccessKey { access_key: AccessKeyMetadata }

    LastUsed { last_used_date: Option<String>, region: String, service_name: String }

    AccessKeyUse { user_name: String, access_key_last_used: LastUsed }

    /// A list of objects that Keyward does not have, by the name of its member.
    NoItems {
        #[serde(flatten)] list: BTreeMap<String, Vec<()>>,
        is_truncated: bool,
        marker: Option<String>,
    }

    CaCertificate { subject: String, sha256: String, expiration_date: Option<String> }

    /// What identifies a provider's authorities and keys.
    KeySummary {
        ca_certificate_list: Option<Vec<CaCertificate>>,
        key_id_list: Option<Vec<String>>,
    }

    NewProvider {
        #[serde(rename = "OpenIDConnectProviderArn")] arn: String,
        #[serde(flatten)] keys: KeySummary,
    } + if_any { tags: Vec<IamTag> }

    ProviderDetails {
        url: String,
        #[serde(rename = "ClientIDList")] client_ids: Vec<String>,
        thumbprint_list: Vec<String>,
        create_date: Option<String>,
        tags: Vec<IamTag>,
    }

    ProviderKeys {
        #[serde(flatten)] keys: KeySummary,
        ca_certificates: Option<String>,
        key_set: Option<String>,
        home_region: String,
    }

    ListedProvider { arn: String }

    Providers {
        #[serde(rename = "OpenIDConnectProviderList")] list: Vec<ListedProvider>,
    }
}

lists! {
    Tags.tags: IamTag;
    PolicyNames.policy_names: String;
    AttachedPolicies.attached_policies: AttachedPolicy;
    PolicyVersions.versions: PolicyVersion;
    AccessKeys.access_key_metadata: AccessKeyMetadata;
}

/// Returns an array with one slot each for user, group, role and policy, with `value` in the slot
/// for `kind`.
fn by_kind<T>(kind: EntityKind, value: T) -> [Option<T>; 4] {
    match kind {
        EntityKind::User | EntityKind::Service => [Some(value), None, None, None],
        EntityKind::Group => [None, Some(value), None, None],
        EntityKind::Role => [None, None, Some(value), None],
        EntityKind::Policy => [None, None, None, Some(value)],
        EntityKind::OidcProvider => [None, None, None, None],
    }
}

impl Named {
    #[must_use]
    pub fn new(kind: EntityKind, name: &str, id: &str) -> Self {
        let [user_name, group_name, role_name, policy_name] = by_kind(kind, name.to_owned());
        let [user_id, group_id, role_id, policy_id] = by_kind(kind, id.to_owned());
        Self {
            user_name,
            user_id,
            group_name,
            group_id,
            role_name,
            role_id,
            policy_name,
            policy_id,
        }
    }

    #[must_use]
    pub fn name(&self) -> &str {
        [&self.user_name, &self.group_name, &self.role_name, &self.policy_name]
            .into_iter()
            .find_map(Option::as_deref)
            .unwrap_or_default()
    }
}

impl Described {
    #[must_use]
    pub fn new(kind: EntityKind, entity: IamEntity) -> Self {
        let [user, group, role, policy] = by_kind(kind, entity);
        Self { user, group, role, policy }
    }

    #[must_use]
    pub fn entity(self) -> IamEntity {
        self.user.or(self.group).or(self.role).or(self.policy).unwrap_or_default()
    }
}

impl Entities {
    #[must_use]
    pub fn of(kind: EntityKind, (items, marker): (Vec<IamEntity>, Option<String>)) -> Self {
        let [users, groups, roles, policies] = by_kind(kind, items);
        Self { is_truncated: marker.is_some(), marker, users, groups, roles, policies, group: None }
    }
}

impl Paged for Entities {
    type Item = IamEntity;

    fn items(&mut self) -> &mut Vec<IamEntity> {
        let others = self.groups.as_mut().or(self.roles.as_mut()).or(self.policies.as_mut());
        others.unwrap_or_else(|| self.users.get_or_insert_default())
    }

    fn marker(&self) -> Option<&str> {
        self.marker.as_deref()
    }
}
