//! The events that CloudTrail would have for a record (`docs/govern/audit.md`, "CloudTrail's
//! shape").
//!
//! A record stores each fact once, in the form that all versions can read. What follows from these
//! facts is added here, when a record is read. So it costs calls nothing, and old records get it too.

pub mod account;
mod identity;
mod parameters;
#[cfg(test)]
mod tests;

use keyward_api::{AwsService, aws_error};
use keyward_model::{AccountId, ErrorCode, KmsError};
use ring::digest::{SHA256, digest};
use serde_json::{Value as Json, json};

use crate::audience::{Audience, Others, Reader};
use crate::connection::account_in;
use crate::record::rejects_caller;

const KMS: &str = "kms.amazonaws.com";
const IAM: &str = "iam.amazonaws.com";
const STS: &str = "sts.amazonaws.com";

/// Returns the events of a record in CloudTrail's shape: the caller's, and then one for each other
/// account whose key or role the call used. Returns none if the line is no record.
#[must_use]
pub fn cloudtrail_events(line: &str) -> Vec<Json> {
    parse(line).map(events).unwrap_or_default()
}

/// Like [`cloudtrail_events`], but the first event also has all members of the record, unchanged.
/// The record of an earlier version stays one event.
#[must_use]
pub fn compatible_events(line: &str) -> Vec<Json> {
    let Some(record) = parse(line) else { return Vec::new() };
    let is_current = record["userIdentity"]["principalId"].is_string();
    let mut events = events(record.clone());
    let mut added = std::mem::replace(&mut events[0], record);
    // `added` keeps only the members that `events` has moved from their places in the record.
    take(&mut added["additionalEventData"], "keyward");
    // CloudTrail has no such event, so no query needs its lists twice.
    if added["eventName"] == "AuthorizeRequest" {
        take(&mut added, "requestParameters");
    }
    if !is_current {
        events.truncate(1);
    }
    complete(&mut events[0], added, is_current);
    events
}

/// Parses a record, and checks the objects to which this module adds members.
fn parse(line: &str) -> Option<Json> {
    let record: Json = serde_json::from_str(line).ok()?;
    let is_record = record["additionalEventData"]["keyward"].is_object()
        && record["userIdentity"].is_object()
        && ["requestParameters", "responseElements", "serviceEventDetails"]
            .iter()
            .all(|name| record[name].is_object() || record[name].is_null());
    is_record.then_some(record)
}

/// Adds what `stored` lacks. With `fills`, it also replaces `null` and extends lists.
fn complete(stored: &mut Json, added: Json, fills: bool) {
    match (stored, added) {
        (Json::Object(stored), Json::Object(added)) => {
            for (name, value) in added {
                match stored.get_mut(&name) {
                    Some(known) => complete(known, value, fills),
                    None => drop(stored.insert(name, value)),
                }
            }
        }
        (Json::Array(stored), Json::Array(added)) if fills && added.starts_with(stored) => {
            *stored = added;
        }
        (stored @ Json::Null, added) if fills => *stored = added,
        _ => {}
    }
}

fn text(value: &Json) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn take(object: &mut Json, name: &str) -> Option<Json> {
    object.as_object_mut()?.remove(name)
}

/// Puts a fact for which CloudTrail has no member into `additionalEventData.keyward`.
fn set_aside(event: &mut Json, name: &str, value: Option<Json>) {
    if let Some(value) = value {
        event["additionalEventData"]["keyward"][name] = value;
    }
}

/// Returns a UUID that is the same whenever the record is read.
fn derived_id(event: &Json, purpose: &str) -> Json {
    let node = &event["additionalEventData"]["keyward"]["nodeId"];
    let hash = digest(&SHA256, format!("{} {node} {purpose}", event["eventID"]).as_bytes());
    let hex = hex::encode(hash);
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
        .into()
}

/// Returns the first event of a record.
fn converted(mut event: Json) -> Json {
    take(&mut event["additionalEventData"]["keyward"], "crc32");
    if let Some((seconds, rest)) = text(&event["eventTime"]).split_once('.') {
        event["eventTime"] = format!("{seconds}Z").into();
        let milliseconds = rest.trim_end_matches('Z').parse::<u16>().ok();
        set_aside(&mut event, "milliseconds", milliseconds.map(Json::from));
    }
    let forwarder = take(&mut event, "forwardedByRegion");
    set_aside(&mut event, "forwardedByRegion", forwarder);
    if event["tlsDetails"]["tlsVersion"] == "none" {
        take(&mut event, "tlsDetails");
    }
    rename_error(&mut event);
    if event["eventType"] == "AwsServiceEvent" {
        service_event(&mut event);
    } else {
        identity::convert(&mut event);
        parameters::convert(&mut event);
        response(&mut event);
        resources(&mut event);
    }
    if event["resources"] == json!([]) {
        take(&mut event, "resources");
    }
    if let Some(account) = Audience::stored(&event).and_then(|it| it.account) {
        event["recipientAccountId"] = account.to_string().into();
    }
    event
}

/// Earlier versions recorded KMS's names for the errors of IAM and STS.
fn rename_error(event: &mut Json) {
    let service = match event["eventSource"].as_str() {
        Some(IAM) => AwsService::Iam,
        Some(STS) => AwsService::Sts,
        _ => return,
    };
    let code = ErrorCode::ALL.iter().find(|code| event["errorCode"] == code.name());
    if let Some(code) = code
        && event["additionalEventData"]["keyward"]["errorCode"].is_null()
    {
        let error = KmsError::new(*code, text(&event["errorMessage"]));
        event["errorCode"] = aws_error(service, &error).name.into();
    }
}

fn service_event(event: &mut Json) {
    const INTERNAL: &str = "AWS Internal";
    let (name, arn) = (text(&event["eventName"]), text(&event["resources"][0]["ARN"]));
    event["userIdentity"] = json!({"invokedBy": INTERNAL});
    if let Some(account) = account_in(&arn).or(event["serviceEventDetails"]["accountId"].as_str()) {
        let account = Json::from(account);
        event["userIdentity"]["accountId"] = account.clone();
        event["recipientAccountId"] = account;
    }
    event["sourceIPAddress"] = INTERNAL.into();
    event["userAgent"] = INTERNAL.into();
    event["requestID"] = derived_id(event, "request");
    let Some((_, id)) = arn.rsplit_once(":key/") else { return };
    if matches!(&*name, "DeleteKey" | "DeleteExpiredKeyMaterial" | "SynchronizeMultiRegionKey") {
        event["responseElements"] = json!({"keyId": arn});
    }
    if name == "SynchronizeMultiRegionKey" {
        event["eventType"] = "AwsApiCall".into();
        let details = take(event, "serviceEventDetails");
        set_aside(event, "synchronized", details.filter(|it| it.get("region").is_some()));
    } else {
        event["serviceEventDetails"]["keyId"] = id.into();
    }
}

/// Removes the short forms from `responseElements`. If the record has no others, they fill these.
fn response(event: &mut Json) {
    let (name, source) = (text(&event["eventName"]), text(&event["eventSource"]));
    let reads = source == KMS && name == "GetParametersForImport";
    if reads || (source == STS && name.starts_with("AssumeRole")) {
        event["readOnly"] = true.into();
    }
    let elements = &mut event["responseElements"];
    let added = match (&*source, &*name) {
        _ if reads => return *elements = Json::Null,
        (KMS, "CreateKey") => take(elements, "keyId").map(|arn| {
            let arn = text(&arn);
            let (id, account) = (arn.rsplit('/').next(), account_in(&arn));
            json!({"keyMetadata": {"arn": arn, "keyId": id, "aWSAccountId": account}})
        }),
        (KMS, "ReplicateKey") if elements["replicaKeyMetadata"].is_object() => {
            take(elements, "keyId").and(None)
        }
        (IAM, _) | (_, "CreateAccessKey") => {
            take(elements, "accessKeyId").map(|id| json!({"accessKey": {"accessKeyId": id}}))
        }
        (STS, _) => {
            take(elements, "accessKeyId").map(|id| json!({"credentials": {"accessKeyId": id}}))
        }
        _ => None,
    };
    if let Some(added) = added {
        complete(elements, added, false);
    }
}

/// Adds the role, the alias or the replica of a call.
fn resources(event: &mut Json) {
    const KEY: &str = "AWS::KMS::Key";
    let (parameters, key) = (&event["requestParameters"], text(&event["resources"][0]["ARN"]));
    let (kind, arn) = match (&*text(&event["eventSource"]), &*text(&event["eventName"])) {
        (STS, "AssumeRole" | "AssumeRoleWithWebIdentity") => {
            ("AWS::IAM::Role", text(&parameters["roleArn"]))
        }
        (KMS, "CreateAlias" | "UpdateAlias" | "DeleteAlias") if event["errorCode"].is_null() => {
            let (region, account) = (text(&event["awsRegion"]), text(&event["recipientAccountId"]));
            let partition = key.split(':').nth(1).unwrap_or("aws");
            let alias = text(&parameters["aliasName"]);
            (KEY, format!("arn:{partition}:kms:{region}:{account}:{alias}"))
        }
        (KMS, "ReplicateKey") => {
            (KEY, text(&event["responseElements"]["replicaKeyMetadata"]["arn"]))
        }
        _ => return,
    };
    if let (Some(account), Some(list)) = (account_in(&arn), event["resources"].as_array_mut()) {
        list.push(json!({"accountId": account, "type": kind, "ARN": arn}));
    }
}

/// Returns the first event, and a copy for each other account whose key or role the call has used.
fn events(record: Json) -> Vec<Json> {
    let mut event = converted(record);
    let audience = Audience::stored(&event);
    let owners = match audience.as_ref().map(|it| &it.others) {
        Some(Others::Owners(owners)) => owners.iter().flatten().copied().collect(),
        Some(_) => Vec::new(),
        None => owners_in_earlier_exports(&event),
    };
    if !owners.is_empty() {
        event["sharedEventID"] = derived_id(&event, "shared");
    }
    let copy = |owner: AccountId| {
        let mut copy = account::view(&event, owner, Reader::Owner);
        if let Some(audience) = &audience {
            account::hide_other_keys(&mut copy, &owner.to_string(), Reader::Owner, audience);
        }
        copy
    };
    let copies = Vec::from_iter(owners.into_iter().map(copy));
    [event].into_iter().chain(copies).collect()
}

/// Returns the other accounts that own an event's resources, by the rule of earlier releases. A
/// record without an audience must give the same events in every export.
fn owners_in_earlier_exports(event: &Json) -> Vec<AccountId> {
    let is_rejected = event["errorCode"].as_str().is_some_and(|name| {
        let own = event["additionalEventData"]["keyward"]["errorCode"].as_str().unwrap_or(name);
        matches!(name, "AccessDenied" | "InvalidClientTokenId" | "ExpiredToken" | "Throttling")
            || name.starts_with("Validation")
            || ErrorCode::ALL.iter().any(|code| code.name() == own && rejects_caller(*code))
    });
    if is_rejected || event["recipientAccountId"].is_null() {
        return Vec::new();
    }
    let resources = event["resources"].as_array().into_iter().flatten();
    let others =
        resources.map(|it| &it["accountId"]).filter(|it| **it != event["recipientAccountId"]);
    let mut owners: Vec<_> = others.filter_map(|it| it.as_str()?.parse().ok()).collect();
    owners.dedup();
    owners
}
