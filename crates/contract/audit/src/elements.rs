//! The part of a response that CloudTrail records as `responseElements`.

use std::fmt::Write;

use keyward_model::Timestamp;
use serde_json::{Map, Value as Json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::json;

/// The members of responses that are recorded. All others are left out, also those of new actions.
const RECORDED: [&str; 24] = [
    "AccessKey",
    "Arn",
    "AssumedRoleUser",
    "Audience",
    "CaCertificateList",
    "Credentials",
    "CustomKeyStoreId",
    "Group",
    "KeyIdList",
    "KeyMaterialId",
    "KeyMetadata",
    "KeyState",
    "OpenIDConnectProviderArn",
    "PackedPolicySize",
    "PendingWindowInDays",
    "Policy",
    "PolicyVersion",
    "Provider",
    "ReplicaKeyMetadata",
    "ReplicaPolicy",
    "ReplicaTags",
    "Role",
    "SubjectFromWebIdentityToken",
    "User",
];
/// The members of `AccessKey` and `Credentials` that are no secrets.
const OF_CREDENTIALS: [&str; 5] = ["AccessKeyId", "CreateDate", "Expiration", "Status", "UserName"];

/// Members of a response, with CloudTrail's names and dates. They never contain a secret.
#[derive(Clone, Debug, Default)]
pub struct ResponseElements(pub(crate) Map<String, Json>);

impl ResponseElements {
    /// Selects from a response with AWS's names. Returns `None` if nothing of it is recorded.
    #[must_use]
    pub fn of(response: &Json) -> Option<Self> {
        let members = select(response.as_object()?, &|name| RECORDED.contains(&name));
        (!members.is_empty()).then_some(Self(members))
    }
}

fn select(object: &Map<String, Json>, is_recorded: &dyn Fn(&str) -> bool) -> Map<String, Json> {
    let recorded = object.iter().filter(|(name, value)| is_recorded(name) && !value.is_null());
    recorded.map(|(name, value)| (lower_camel_case(name), convert(name, value))).collect()
}

fn convert(name: &str, value: &Json) -> Json {
    match value {
        Json::Object(object) if matches!(name, "AccessKey" | "Credentials") => {
            select(object, &|name| OF_CREDENTIALS.contains(&name)).into()
        }
        Json::Object(object) => select(object, &|_| true).into(),
        Json::Array(items) => items.iter().map(|item| convert(name, item)).collect(),
        Json::String(policy) if name == "AssumeRolePolicyDocument" => url_encoded(policy).into(),
        _ if name.ends_with("Date") || matches!(name, "Expiration" | "ValidTo") => {
            date(value).map_or_else(|| value.clone(), Json::String)
        }
        _ => value.clone(),
    }
}

/// Converts seconds since 1970, as KMS sends them, or a time in RFC 3339, as IAM does.
fn date(value: &Json) -> Option<String> {
    let seconds = match value {
        Json::String(text) => OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp(),
        _ => value.as_f64()? as i64,
    };
    let mut quoted = Vec::new();
    json::value(&mut quoted, &json::Value::Date(Timestamp(seconds.saturating_mul(1000))));
    serde_json::from_slice(&quoted).ok()
}

fn url_encoded(text: &str) -> String {
    text.bytes().fold(String::new(), |mut encoded, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(byte.into());
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
        encoded
    })
}

/// CloudTrail changes only the first letter: `AWSAccountId` becomes `aWSAccountId`.
pub(crate) fn lower_camel_case(name: &str) -> String {
    let (first, rest) = name.split_at_checked(1).unwrap_or((name, ""));
    first.to_lowercase() + rest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_known_members_are_recorded() {
        let response = json!({
            "Credentials": {
                "AccessKeyId": "ASIA1", "SecretAccessKey": "s", "SessionToken": "s", "New": "s",
                "Expiration": "2021-04-12T18:58:30Z",
            },
            "KeyMetadata": {"AWSAccountId": "1", "CreationDate": 1_618_253_910.5, "ValidTo": null},
            "GrantToken": "s",
        });
        let expected = json!({
            "credentials": {"accessKeyId": "ASIA1", "expiration": "Apr 12, 2021, 6:58:30 PM"},
            "keyMetadata": {"aWSAccountId": "1", "creationDate": "Apr 12, 2021, 6:58:30 PM"},
        });
        assert_eq!(Json::Object(ResponseElements::of(&response).unwrap().0), expected);
        assert!(ResponseElements::of(&json!({"Plaintext": "s"})).is_none());
    }
}
