//! What a service may do, as itself, with its AWS managed keys: get data keys for encryption that
//! involves no permission of its callers, such as S3's `AES256`. The encryption context marks these
//! data keys, so the service cannot decrypt what it has encrypted as a caller.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keyward_policy::PolicyKind;
use keyward_state::{BoundPolicy, Document, Key};
use serde_json::json;

use super::authorize::Requester;
use crate::resolve::short_name;

/// The pair in the encryption context of a service's own data.
pub(crate) const MARK: (&str, &str) = ("keyward:owner", "service");

static POLICY: LazyLock<BoundPolicy> = LazyLock::new(|| {
    let text = json!({"Statement": {
        "Sid": "Allow the service of an AWS managed key to encrypt its own data",
        "Effect": "Allow",
        "Principal": "*",
        "Action": ["kms:GenerateDataKey", "kms:Decrypt"],
        "Resource": "*",
        "Condition": {"StringEquals": {format!("kms:EncryptionContext:{}", MARK.0): MARK.1}},
    }});
    let document = Document::parse(PolicyKind::Key, "key policy", &text.to_string());
    BoundPolicy { document: document.expect("a valid policy"), principals: BTreeMap::new() }
});

/// Returns the alias of a service's managed keys.
pub(crate) fn managed_alias(service: &str) -> impl Iterator<Item = char> {
    // An alias cannot have a dot, and the name of a service cannot have an underscore.
    "alias/aws/".chars().chain(short_name(service).chars().map(|c| if c == '.' { '_' } else { c }))
}

/// Returns the caller's name, if it is a service that this Region has registered.
pub(crate) fn own_service<'a>(requester: &Requester<'a>) -> Option<&'a str> {
    let service = requester.identity.service()?;
    (requester.identity.entity?.home == requester.state.region_id()).then_some(service)
}

/// Returns the policy that replaces the key policy, if the caller is the service of a managed key.
pub(crate) fn policy(requester: &Requester<'_>, key: &Key) -> Option<&'static BoundPolicy> {
    let service = own_service(requester)?;
    let mut aliases = requester.state.alias_names(key.id);
    aliases.any(|alias| alias.as_str().chars().eq(managed_alias(service))).then(|| &*POLICY)
}
