//! The large account, and the largest policies.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_api::Operation;
use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode;
use keyward_model::limits::{POLICY_BYTES_MAX, TRUST_POLICY_CHARS_MAX};
use serde_json::{Value as Json, json};

use crate::authorization::{Service, act, call, create_user, members_for_new_key};
use crate::common::{OPERATOR, USER};

pub const IAM: &str = "arn:aws:iam::111122223333";
const ROLES: usize = 4000;
/// As many keys, aliases and grants as the largest page has.
pub const PAGE: usize = 1000;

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

pub fn key_policy() -> String {
    longest(
        POLICY_BYTES_MAX,
        |names| json!({"Effect": "Allow", "Principal": {"AWS": names}, "Action": "*", "Resource": "*"}),
    )
}

pub fn trust_policy(bytes: usize) -> String {
    longest(
        bytes,
        |names| json!({"Effect": "Allow", "Principal": {"AWS": names}, "Action": "sts:*"}),
    )
}

pub fn identity_policy(bytes: usize) -> String {
    longest(bytes, |names| json!({"Effect": "Allow", "Action": "sts:*", "Resource": names}))
}

/// Returns as many names of the greatest length as a list can have.
pub fn names() -> impl Iterator<Item = String> {
    (0..50).map(|at| format!("{at:t>128}"))
}

/// Repeats a call while its principal's rate is used up.
pub async fn patiently(kms: &Service, by: &str, action: &str, parameters: &[(&str, &str)]) {
    while let Err(error) = act(kms, by, action, parameters).await {
        assert_eq!(error.code, ErrorCode::ThrottlingException, "{error}");
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the members of the largest request of any operation.
pub async fn fill_account(kms: &Service) -> Json {
    let everything = ("PolicyArn", "arn:aws:iam::aws:policy/AdministratorAccess");
    patiently(kms, OPERATOR, "AttachUserPolicy", &[("UserName", "app"), everything]).await;
    let (small, large) = (trust_policy(200), trust_policy(TRUST_POLICY_CHARS_MAX));
    let of_account =
        small.replace("sts::111122223333:assumed-role/r3999/ss", "iam::111122223333:root");
    for at in (0..ROLES).rev() {
        let maker = format!("maker{}", at / 500);
        if at % 500 == 499 {
            create_user(kms, &maker).await;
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
