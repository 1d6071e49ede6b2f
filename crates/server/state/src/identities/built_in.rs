//! The managed policies that every Region has. Those for keys follow from the declarations of the
//! operations. `aws_policies.rs` has those that Region version 6 added.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use keyward_api::{Access, Operation};
use keyward_model::{AccountId, EntityKind, RegionVersion, Timestamp};
use keyward_policy::PolicyKind;
use serde_json::{Value as Json, json};

use super::aws_policies;
use super::document::Document;
use super::entity::Entity;
use super::rows::PrincipalKinds;

/// The beginning of the ARN of each built-in policy.
pub const BUILT_IN_PREFIX: &str = "arn:aws:iam::aws:policy/";
const KEY_USER: &str = "KeywardKeyUser";
const KEY_ADMINISTRATOR: &str = "KeywardKeyAdministrator";
const DENY_KEY_USE: &str = "KeywardDenyKeyUse";
/// The number of built-in policies that every Region version has.
const OLDEST_COUNT: usize = 8;

/// Returns the built-in policies that all nodes of a Region with this version know.
#[must_use]
pub fn built_in_policies(version: RegionVersion) -> &'static [Arc<Entity>] {
    static BEFORE_KEY_STORES: LazyLock<Vec<Arc<Entity>>> =
        LazyLock::new(|| all(RegionVersion::WEB_IDENTITY));
    static POLICIES: LazyLock<Vec<Arc<Entity>>> = LazyLock::new(|| all(RegionVersion::AUDITORS));
    static WITH_OBJECTS: LazyLock<Vec<Arc<Entity>>> = LazyLock::new(|| all(RegionVersion::OBJECTS));
    match version {
        _ if version < RegionVersion::SAFE_RETRIES => &BEFORE_KEY_STORES[..OLDEST_COUNT],
        _ if version < RegionVersion::KEY_STORES => &BEFORE_KEY_STORES,
        _ if version < RegionVersion::AUDITORS => &POLICIES[..POLICIES.len() - 1],
        _ if version < RegionVersion::OBJECTS => &POLICIES,
        _ => &WITH_OBJECTS,
    }
}

/// Returns all built-in policies, with the operations that this version has.
fn all(version: RegionVersion) -> Vec<Arc<Entity>> {
    let actions = |access: &[Access]| actions(access, version);
    let both = Access::KeyAdministratorOrUser;
    let of_clients = [Operation::UpdateObject, Operation::DestroyObject].map(Operation::action);
    let mut uses = actions(&[Access::KeyUser]);
    uses.extend(of_clients.iter().filter(|_| version >= RegionVersion::OBJECTS));
    let auditor = [
        "keyward:ExplainRequest",
        "keyward:SimulateRequest",
        "keyward:WhoCan",
        "keyward:LintPolicies",
        "keyward:GetUsage",
        "iam:Get*",
        "iam:List*",
    ];
    let oldest: [_; OLDEST_COUNT] = [
        policy(KEY_USER, "Allow", &actions(&[Access::KeyUser, both])),
        policy(KEY_ADMINISTRATOR, "Allow", &actions(&[Access::KeyAdministrator, both])),
        policy(DENY_KEY_USE, "Deny", &uses),
        policy("KeywardAccessAuditor", "Allow", &auditor),
        policy("IAMFullAccess", "Allow", &["iam:*"]),
        policy("AmazonS3FullAccess", "Allow", &["s3:*"]),
        policy("AmazonS3ReadOnlyAccess", "Allow", &["s3:Get*", "s3:List*"]),
        policy("AdministratorAccess", "Allow", &["*"]),
    ];
    let later = aws_policies::all().map(|(name, statements)| with_statements(name, &statements));
    let of_auditors = (version >= RegionVersion::AUDITORS).then(|| {
        policy(
            "KeywardAuditor",
            "Allow",
            &[&auditor[..], &["keyward:LookupEvents", "keyward:ReviewAccess"]].concat(),
        )
    });
    oldest.into_iter().chain(later).chain(of_auditors).collect()
}

fn actions(access: &[Access], version: RegionVersion) -> Vec<&'static str> {
    let operations = Operation::ALL
        .iter()
        .filter(|one| one.since() <= version.number() && access.contains(&one.rpc().access));
    operations.flat_map(|operation| operation.actions()).collect()
}

fn policy(name: &str, effect: &str, actions: &[&str]) -> Arc<Entity> {
    with_statements(name, &[json!({"Effect": effect, "Action": actions, "Resource": "*"})])
}

/// Creates a policy. Its name can begin with a path.
fn with_statements(name: &str, statements: &[Json]) -> Arc<Entity> {
    let text = format!("{:#}", json!({"Version": "2012-10-17", "Statement": statements}));
    let mut entity =
        Entity::new(EntityKind::Policy, AccountId::NONE, format!("{BUILT_IN_PREFIX}{name}"));
    entity.add_version(
        Document::built_in(PolicyKind::Identity, format!("policy {}", entity.name()), text),
        Timestamp(0),
        true,
    );
    Arc::new(entity.created_in([0; 16], Timestamp(0)))
}

/// Returns the ARNs of the policies that a principal of these kinds begins with.
pub(crate) fn policies_of_kinds(kinds: PrincipalKinds) -> BTreeSet<String> {
    let PrincipalKinds { administrator, user, .. } = kinds;
    [(user, KEY_USER), (administrator, KEY_ADMINISTRATOR), (administrator && !user, DENY_KEY_USE)]
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, name)| format!("{BUILT_IN_PREFIX}{name}"))
        .collect()
}

pub(super) fn kinds_of_policies(attached: &BTreeSet<String>) -> PrincipalKinds {
    let has = |name| attached.contains(&format!("{BUILT_IN_PREFIX}{name}"));
    let (administrator, user) = (has(KEY_ADMINISTRATOR), has(KEY_USER));
    PrincipalKinds { administrator, user, ..PrincipalKinds::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_know_each_name() {
        use keyward_model::well_known::{FIRST_POLICIES, LATER_POLICIES};
        let names = |version| -> Vec<&str> {
            built_in_policies(version).iter().map(|it| &it.arn[BUILT_IN_PREFIX.len()..]).collect()
        };
        assert_eq!(names(RegionVersion::OLDEST), FIRST_POLICIES);
        assert_eq!(names(RegionVersion::NEWEST), [FIRST_POLICIES, LATER_POLICIES].concat());
    }

    #[test]
    fn administrators_get_key_stores_only_with_their_region_version() {
        let of = |version| actions(&[Access::KeyAdministrator], version);
        let before = of(RegionVersion::WEB_IDENTITY);
        assert_eq!(before, of(RegionVersion::OLDEST));
        assert!(before.iter().all(|action| !action.contains("CustomKeyStore")));
        assert_eq!(of(RegionVersion::KEY_STORES).len(), before.len() + 6);
        assert_eq!(of(RegionVersion::KEY_STORES), of(RegionVersion::AUDITORS));
    }
}
