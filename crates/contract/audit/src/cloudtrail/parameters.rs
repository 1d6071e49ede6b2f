//! `requestParameters`: the defaults of KMS, and the lists and types of IAM and STS.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json, json};

use super::{KMS, complete, set_aside, take, text};
use crate::elements::lower_camel_case;

/// The parameters of AWS's Query protocol that are numbers, booleans and lists.
const NUMBERS: [&str; 3] = ["durationSeconds", "maxItems", "maxSessionDuration"];
const FLAGS: [&str; 2] = ["onlyAttached", "setAsDefault"];
const LISTS: [&str; 4] = ["policyArns", "tagKeys", "tags", "transitiveTagKeys"];

pub(super) fn convert(event: &mut Json) {
    for name in ["omittedBytes", "fullSha256"] {
        let value = take(&mut event["requestParameters"], name);
        set_aside(event, name, value);
    }
    if event["eventSource"] == KMS {
        of_kms(event);
    } else {
        // An operator names the account in which it acts.
        let account = take(&mut event["requestParameters"], "account");
        // These ignore it, so any caller could move their events into another account.
        let is_ignored = event["eventSource"] == super::STS
            || matches!(
                event["eventName"].as_str(),
                Some("ApproveRequest" | "DenyRequest" | "JustifyRequest")
            );
        if let Some(account) =
            account.as_ref().filter(|_| !is_ignored && event["errorCode"].is_null())
        {
            event["recipientAccountId"] = account.clone();
        }
        set_aside(event, "account", account);
        if let Json::Object(flat) = event["requestParameters"].take() {
            event["requestParameters"] = nested(flat).into();
        }
    }
    if event["requestParameters"] == json!({}) {
        event["requestParameters"] = Json::Null;
    }
}

fn of_kms(event: &mut Json) {
    let parameters = &event["requestParameters"];
    let defaults = match &*text(&event["eventName"]) {
        "CreateKey" => {
            let spec = parameters.get("keySpec").or(parameters.get("customerMasterKeySpec"));
            let spec = spec.and_then(Json::as_str).unwrap_or("SYMMETRIC_DEFAULT");
            json!({
                "description": "",
                "keyUsage": "ENCRYPT_DECRYPT",
                "keySpec": spec,
                "customerMasterKeySpec": spec,
                "origin": "AWS_KMS",
                "bypassPolicyLockoutSafetyCheck": false,
            })
        }
        "ReplicateKey" => json!({"bypassPolicyLockoutSafetyCheck": false}),
        "PutKeyPolicy" => json!({"policyName": "default", "bypassPolicyLockoutSafetyCheck": false}),
        "Sign" | "Verify" => json!({"messageType": "RAW"}),
        "RetireGrant" => {
            let mut parameters = event["requestParameters"].take();
            if let Some(id) = take(&mut parameters, "grantId") {
                event["additionalEventData"]["grantId"] = id;
            }
            let rest = parameters.as_object().is_some_and(|rest| !rest.is_empty());
            return set_aside(event, "requestParameters", rest.then_some(parameters));
        }
        _ => return,
    };
    complete(&mut event["requestParameters"], defaults, false);
}

/// Turns `tags.member.1.Key` into `tags: [{key}]`, and texts into numbers and booleans.
fn nested(flat: Map<String, Json>) -> Map<String, Json> {
    let (mut nested, mut lists) = (Map::new(), BTreeMap::<String, BTreeMap<u32, Json>>::new());
    for (name, value) in flat {
        let item = name.split_once(".member.").and_then(|(list, rest)| {
            let (index, member) = rest.split_once('.').unwrap_or((rest, ""));
            Some((list, index.parse().ok()?, member))
        });
        let Some((list, index, member)) = item else {
            let typed = match value.as_str() {
                Some(text) if NUMBERS.contains(&&*name) => text.parse::<i64>().ok().map(Json::from),
                Some(text) if FLAGS.contains(&&*name) => text.parse::<bool>().ok().map(Json::from),
                Some("") if LISTS.contains(&&*name) => Some(json!([])),
                _ => None,
            };
            nested.insert(name, typed.unwrap_or(value));
            continue;
        };
        let value =
            if member.is_empty() { value } else { json!({lower_camel_case(member): value}) };
        complete(lists.entry(list.to_owned()).or_default().entry(index).or_default(), value, true);
    }
    nested.extend(lists.into_iter().map(|(name, items)| (name, items.into_values().collect())));
    nested
}
