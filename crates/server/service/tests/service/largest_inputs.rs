//! Gives each operation and action its largest input on a large account, and counts the work on the async thread,
//! which also applies the changes. Other accounts' calls and the lease wait for that work.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_api::actions::{ACTIONS, Action, Callers};
use keyward_api::{ActionRequest, Operation, decode_json, validate};
use keyward_env::{Env, RealEnv};
use keyward_model::limits::{
    MANAGED_POLICY_CHARS_MAX, POLICY_BYTES_MAX, SESSION_POLICY_CHARS_MAX, TRUST_POLICY_CHARS_MAX,
};
use keyward_model::{ErrorCode, KmsError};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value as Json, json};

use crate::allocations::ALLOCATIONS;
use crate::authorization::{Service, act, call, members_for_new_key};
use crate::common::{OPERATOR, USER, region_of_one};

const IAM: &str = "arn:aws:iam::111122223333";
const ROLES: usize = 4000;
/// As many keys, aliases and grants as the largest page has.
const PAGE: usize = 1000;
/// A full page takes up to a hundred allocations for each item.
const ALLOCATIONS_MAX: u64 = 100 * PAGE as u64;

/// Returns the longest policy of at most `bytes`, which `make` builds from the sessions of the last roles.
fn longest(bytes: usize, make: impl Fn(&[String]) -> Json) -> String {
    let session = |role| format!("arn:aws:sts::111122223333:assumed-role/r{role}/ss");
    let names: Vec<_> = [format!("{IAM}:root")]
        .into_iter()
        .chain((0..ROLES).rev().map(session))
        .take(bytes / 40)
        .collect();
    let text = |count: usize| {
        json!({"Version": "2012-10-17", "Statement": make(&names[..count])}).to_string()
    };
    text(Vec::from_iter(1..names.len()).partition_point(|count| text(*count).len() <= bytes))
}

fn key_policy() -> String {
    longest(
        POLICY_BYTES_MAX,
        |names| json!({"Effect": "Allow", "Principal": {"AWS": names}, "Action": "*", "Resource": "*"}),
    )
}

fn trust_policy(bytes: usize) -> String {
    longest(
        bytes,
        |names| json!({"Effect": "Allow", "Principal": {"AWS": names}, "Action": "sts:*"}),
    )
}

fn identity_policy(bytes: usize) -> String {
    longest(bytes, |names| json!({"Effect": "Allow", "Action": "sts:*", "Resource": names}))
}

/// Returns as many names of the greatest length as a list can have.
fn names() -> impl Iterator<Item = String> {
    (0..50).map(|at| format!("{at:t>128}"))
}

/// Returns the entries of a parameter at its largest. None for one that only narrows the work, or excludes another.
fn parameter(action: &Action, name: &str, key: &str) -> Vec<(String, String)> {
    let list = |end: &str, items: Vec<String>| -> Vec<_> {
        (1..).zip(items).map(|(at, item)| (format!("{name}.member.{at}{end}"), item)).collect()
    };
    // The policies and tags of a session share one limit.
    let count = if action.name() == "AssumeRole" { 8 } else { 50 };
    let names = || names().take(count);
    let pairs = |start: &str| {
        [
            list(".Key", names().map(|it| format!("{start}{it}")).collect()),
            list(".Value", vec!["v".repeat(256); count]),
        ]
        .concat()
    };
    let value = match (name, action.name()) {
        ("Tags", _) => return pairs(""),
        ("Context", _) => return pairs("kms:EncryptionContext:"),
        ("TagKeys" | "TransitiveTagKeys" | "ClientIDList" | "Resources", _) => {
            return list("", names().collect());
        }
        ("ThumbprintList", _) => return list("", (0..5).map(|at| format!("{at:040}")).collect()),
        ("PolicyArns", _) => return list(".arn", vec![format!("{IAM}:policy/large"); 10]),
        ("Actions", _) => {
            let of_iam = ACTIONS.iter().filter(|it| it.service() == "iam").map(|it| it.permission);
            return list(
                "",
                of_iam.chain(["kms:Decrypt"; 20]).cycle().take(219).map(str::to_owned).collect(),
            );
        }
        ("Keepers" | "Approvers", _) => {
            return list("", (0..200).map(|at| format!("{IAM}:role/r{at}")).collect());
        }
        ("AssumeRolePolicyDocument", _) | ("PolicyDocument", "UpdateAssumeRolePolicy") => {
            trust_policy(TRUST_POLICY_CHARS_MAX)
        }
        ("PolicyDocument", "LintPolicies" | "PreviewKeyPolicy") => key_policy(),
        ("Policy", _) | ("PolicyDocument", "PutUserPolicy") => {
            identity_policy(SESSION_POLICY_CHARS_MAX)
        }
        ("PolicyDocument", "PutGroupPolicy") => identity_policy(5120),
        ("PolicyDocument", "PutRolePolicy") => identity_policy(10_240),
        ("PolicyDocument", _) => identity_policy(MANAGED_POLICY_CHARS_MAX),
        ("UserName" | "GroupName" | "RoleName" | "PolicyName", _) => "large".into(),
        ("PolicyArn" | "PermissionsBoundary", _) => format!("{IAM}:policy/large"),
        ("RoleArn", _) => format!("{IAM}:role/large"),
        ("OpenIDConnectProviderArn", _) => format!("{IAM}:oidc-provider/a.test"),
        ("Url", _) => "https://a.test".into(),
        ("Description" | "Reason" | "StringToSign", _) => "d".repeat(1000),
        ("MaxItems", _) => PAGE.to_string(),
        ("Status", _) => "Active".into(),
        ("VersionId", _) => "v1".into(),
        ("SourceAccount", _) => "111122223333".into(),
        ("ActionName", _) => "kms:Decrypt".into(),
        ("KeyId", "SearchKeys" | "GetUsage") => return Vec::new(),
        ("KeyId", _) => key.into(),
        _ if action.required.split_whitespace().all(|it| it != name) => return Vec::new(),
        ("Principal", _) => USER.into(),
        _ => "0".repeat(32),
    };
    vec![(name.to_owned(), value)]
}

/// Repeats a call while its principal's rate is used up.
async fn patiently(kms: &Service, by: &str, action: &str, parameters: &[(&str, &str)]) {
    while let Err(error) = act(kms, by, action, parameters).await {
        assert_eq!(error.code, ErrorCode::ThrottlingException, "{error}");
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the members of the largest request of any operation.
async fn fill_account(kms: &Service) -> Json {
    let everything = ("PolicyArn", "arn:aws:iam::aws:policy/AdministratorAccess");
    patiently(kms, OPERATOR, "AttachUserPolicy", &[("UserName", "app"), everything]).await;
    let (small, large) = (trust_policy(200), trust_policy(TRUST_POLICY_CHARS_MAX));
    let of_account =
        small.replace("sts::111122223333:assumed-role/r3999/ss", "iam::111122223333:root");
    for at in (0..ROLES).rev() {
        let maker = format!("maker{}", at / 500);
        if at % 500 == 499 {
            patiently(kms, OPERATOR, "CreateUser", &[("UserName", &maker)]).await;
            patiently(kms, OPERATOR, "AttachUserPolicy", &[("UserName", &maker), everything]).await;
        }
        // The roles that begin a list have enough of the largest policies to fill its page.
        let (name, trust) =
            (format!("r{at}"), if (1000..1300).contains(&at) { &large } else { &of_account });
        patiently(
            kms,
            &format!("{IAM}:user/{maker}"),
            "CreateRole",
            &[("RoleName", &name), ("AssumeRolePolicyDocument", trust)],
        )
        .await;
    }
    let mut body = members_for_new_key(kms, key_policy().into()).await;
    let context: BTreeMap<_, _> = names().take(8).map(|name| (name, "v".repeat(128))).collect();
    body["Constraints"] = json!({"EncryptionContextSubset": context});
    for at in 0..PAGE {
        let key = call(kms, USER, Operation::CreateKey, &json!({})).await.unwrap();
        let alias = json!({"AliasName": format!("alias/{at:a>250}"), "TargetKeyId": key["KeyMetadata"]["KeyId"]});
        call(kms, USER, Operation::CreateAlias, &alias).await.unwrap();
        call(kms, USER, Operation::CreateGrant, &body).await.unwrap();
    }
    for name in ["EncryptionContext", "SourceEncryptionContext", "DestinationEncryptionContext"] {
        body[name] = names().map(|name| (name, "v".repeat(16))).collect();
    }
    for name in [
        "Plaintext",
        "Message",
        "Signature",
        "Mac",
        "PublicKey",
        "ImportToken",
        "EncryptedKeyMaterial",
    ] {
        body[name] = "AQID".repeat(4096 / 3).into();
    }
    body["Tags"] =
        names().map(|name| json!({"TagKey": name, "TagValue": "v".repeat(256)})).collect();
    body["TagKeys"] = names().collect();
    body["Policy"] = key_policy().into();
    body["Description"] = "d".repeat(8192).into();
    (body["Limit"], body["NumberOfBytes"]) = (PAGE.into(), 1024.into());
    body["CiphertextBlob"] =
        call(kms, USER, Operation::Encrypt, &body).await.unwrap()["CiphertextBlob"].take();
    body
}

#[derive(Debug)]
struct Work {
    name: &'static str,
    allocations: u64,
    time: Duration,
    error: Option<ErrorCode>,
}

async fn measure<T>(name: &'static str, call: impl Future<Output = Result<T, KmsError>>) -> Work {
    let now =
        || (ALLOCATIONS.get(), Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap());
    let (before, error, after) = (now(), call.await.err(), now());
    let (allocations, time) = (after.0 - before.0, after.1 - before.1);
    println!(
        "{name}: {allocations} allocations, {time:?} {:.150}",
        error.as_ref().map(ToString::to_string).unwrap_or_default()
    );
    Work { name, allocations, time, error: error.map(|it| it.code) }
}

/// Calls that make something come first, and those that take it away last.
fn turn(name: &str) -> usize {
    let first = ["CreatePolicy", "CreateUser", "Create", "Put", "Tag", "Attach", "Add"];
    let last = [
        "Untag",
        "Detach",
        "Remove",
        "Delete",
        "DisableKeyRotation",
        "Disable",
        "Schedule",
        "Cancel",
    ];
    let place = |verbs: &[&str]| verbs.iter().position(|verb| name.starts_with(verb));
    place(&first).or(place(&last).map(|at| 20 + at)).unwrap_or(10)
}

async fn work_of_all_calls() -> Vec<Work> {
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_one(directory.path()).await;
    let (body, mut all) = (fill_account(kms).await, Vec::new());
    let mut actions = Vec::from_iter(ACTIONS);
    actions.sort_by_key(|it| turn(it.name()));
    for action in actions {
        let names = [action.required, action.optional].into_iter().flat_map(str::split_whitespace);
        let parameters = names
            .flat_map(|name| parameter(action, name, body["KeyId"].as_str().unwrap()))
            .collect();
        let request = ActionRequest { action, parameters };
        // This also compiles the patterns, which happens only once.
        assert_eq!(request.validate(), Ok(()), "{}", action.name());
        let parameters =
            Vec::from_iter(request.parameters.iter().map(|(name, value)| (&**name, &**value)));
        let by = if action.guards.callers == Callers::Operators { OPERATOR } else { USER };
        let work = measure(action.name(), act(kms, by, action.name(), &parameters)).await;
        assert!(
            action.guards.callers != Callers::Policies
                || work.error != Some(ErrorCode::AccessDeniedException),
            "{work:?}"
        );
        all.push(work);
    }
    let mut operations = Operation::ALL.to_vec();
    operations.sort_by_key(|it| turn(it.name()));
    for operation in operations {
        let mut body = body.clone();
        match operation {
            Operation::ListAliases => drop(body["KeyId"].take()),
            Operation::ListGrants => drop(body["GrantId"].take()),
            _ if operation.name().ends_with("CustomKeyStore") => {
                body = json!({"CustomKeyStoreId": "n".repeat(64), "CustomKeyStoreName": "n".repeat(256)})
            }
            _ => {}
        }
        let request = decode_json(operation, body.to_string().as_bytes()).unwrap();
        assert_eq!(validate(&request), Ok(()), "{operation:?}");
        let work = measure(operation.name(), call(kms, USER, operation, &body)).await;
        assert_ne!(work.error, Some(ErrorCode::AccessDeniedException), "{work:?}");
        all.push(work);
    }
    for name in ["PutKeyPolicy", "GetKeyPolicy", "ListRoles", "ListGrants", "AssumeRole", "Decrypt"]
    {
        assert!(all.iter().any(|it| it.name == name && it.error.is_none()), "{name} has failed");
    }
    all
}

#[tokio::test]
async fn no_call_allocates_more_than_a_full_page() {
    let mut all = work_of_all_calls().await;
    all.retain(|it| it.allocations > ALLOCATIONS_MAX);
    assert!(all.is_empty(), "{all:#?}");
}

mod timing {
    /// A search that allocates nothing shows only here.
    #[tokio::test]
    async fn no_call_computes_much_longer_than_a_full_page() {
        let mut all = super::work_of_all_calls().await;
        let page = all.iter().find(|it| it.name == "ListKeys").unwrap().time;
        all.retain(|it| it.time > 25 * page);
        assert!(all.is_empty(), "a page takes {page:?}: {all:#?}");
    }
}
