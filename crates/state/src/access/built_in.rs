//! The managed policies that every Region has. Those for keys follow from the declarations of the
//! operations.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use keyward_api::{Access, Operation};
use keyward_model::{AccountId, EntityKind, Timestamp};
use keyward_policy::PolicyKind;
use serde_json::json;

use super::{Document, Entity};
use crate::rows::PrincipalKinds;

/// The beginning of the ARN of each built-in policy.
pub const BUILT_IN_PREFIX: &str = "arn:aws:iam::aws:policy/";
const KEY_USER: &str = "KeywardKeyUser";
const KEY_ADMINISTRATOR: &str = "KeywardKeyAdministrator";
const DENY_KEY_USE: &str = "KeywardDenyKeyUse";

/// Returns the built-in policies.
#[must_use]
pub fn built_in_policies() -> &'static [Arc<Entity>] {
    static POLICIES: LazyLock<[Arc<Entity>; 8]> = LazyLock::new(|| {
        let both = Access::KeyAdministratorOrUser;
        let auditor = [
            "keyward:ExplainRequest",
            "keyward:SimulateRequest",
            "keyward:WhoCan",
            "keyward:LintPolicies",
            "keyward:GetUsage",
            "iam:Get*",
            "iam:List*",
        ];
        [
            policy(KEY_USER, "Allow", &actions(&[Access::KeyUser, both])),
            policy(KEY_ADMINISTRATOR, "Allow", &actions(&[Access::KeyAdministrator, both])),
            policy(DENY_KEY_USE, "Deny", &actions(&[Access::KeyUser])),
            policy("KeywardAccessAuditor", "Allow", &auditor),
            policy("IAMFullAccess", "Allow", &["iam:*"]),
            policy("AmazonS3FullAccess", "Allow", &["s3:*"]),
            policy("AmazonS3ReadOnlyAccess", "Allow", &["s3:Get*", "s3:List*"]),
            policy("AdministratorAccess", "Allow", &["*"]),
        ]
    });
    &*POLICIES
}

fn actions(access: &[Access]) -> Vec<&'static str> {
    let operations = Operation::ALL.iter().filter(|one| access.contains(&one.rpc().access));
    operations.flat_map(|operation| operation.actions()).collect()
}

fn policy(name: &str, effect: &str, actions: &[&str]) -> Arc<Entity> {
    let statement = json!({"Effect": effect, "Action": actions, "Resource": "*"});
    let text = format!("{:#}", json!({"Version": "2012-10-17", "Statement": [statement]}));
    let mut entity =
        Entity::new(EntityKind::Policy, AccountId::NONE, format!("{BUILT_IN_PREFIX}{name}"));
    entity.add_version(
        Document::built_in(PolicyKind::Identity, format!("policy {name}"), text),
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

pub(crate) fn kinds_of_policies(attached: &BTreeSet<String>) -> PrincipalKinds {
    let has = |name| attached.contains(&format!("{BUILT_IN_PREFIX}{name}"));
    PrincipalKinds { operator: false, administrator: has(KEY_ADMINISTRATOR), user: has(KEY_USER) }
}
