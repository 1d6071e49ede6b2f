//! What one account may read of a record.

use keyward_model::AccountId;
use serde_json::Value as Json;

use super::{converted, derived_id, parse, take};
use crate::Filter;
use crate::audience::Reader::{Affected, Main, Owner};
use crate::audience::{Audience, Others, Reader};
use crate::connection::account_in;

const ALL: &[Reader] = &[Main, Owner, Affected];
const BOTH_SIDES: &[Reader] = &[Main, Owner];
/// The readers that see the caller's ARN. Affected accounts do, because the caller is then an
/// operator, whose identity is no secret.
const KNOWS_CALLER: &[Reader] = &[Main, Affected];

/// The members of an event, and who sees each. Nobody but operators sees any other. Among those are
/// the statements that have decided, which can belong to another account's policies.
const MEMBERS: &[(&str, &[Reader])] = &[
    ("eventVersion", ALL),
    ("eventTime", ALL),
    ("eventSource", ALL),
    ("eventName", ALL),
    ("eventType", ALL),
    ("eventCategory", ALL),
    ("eventID", ALL),
    ("sharedEventID", ALL),
    ("requestID", ALL),
    ("awsRegion", ALL),
    ("readOnly", ALL),
    ("managementEvent", ALL),
    ("recipientAccountId", ALL),
    ("errorCode", ALL),
    ("errorMessage", BOTH_SIDES),
    ("sourceIPAddress", BOTH_SIDES),
    ("userAgent", BOTH_SIDES),
    ("tlsDetails", BOTH_SIDES),
    ("resources", BOTH_SIDES),
    ("responseElements", BOTH_SIDES),
    ("requestParameters", BOTH_SIDES),
    ("requestParameters/arn", &[Affected]),
    ("requestParameters/region", &[Affected]),
    ("requestParameters/fingerprint", &[Affected]),
    ("requestParameters/clusterId", &[Affected]),
    ("serviceEventDetails", &[Main]),
    ("userIdentity", &[Main]),
    ("userIdentity/type", ALL),
    ("userIdentity/principalId", ALL),
    ("userIdentity/accountId", ALL),
    ("userIdentity/invokedBy", ALL),
    ("userIdentity/arn", KNOWS_CALLER),
    ("additionalEventData/keyMaterialId", BOTH_SIDES),
    ("additionalEventData/grantId", BOTH_SIDES),
    ("additionalEventData/keyward/nodeId", ALL),
    ("additionalEventData/keyward/sequence", ALL),
    ("additionalEventData/keyward/milliseconds", ALL),
    ("additionalEventData/keyward/outcomeUnknown", ALL),
    ("additionalEventData/keyward/waitsForApproval", ALL),
    ("additionalEventData/keyward/reason", BOTH_SIDES),
    ("additionalEventData/keyward/reasonSubject", BOTH_SIDES),
    ("additionalEventData/keyward/denied", BOTH_SIDES),
    ("additionalEventData/keyward/limit", BOTH_SIDES),
    ("additionalEventData/keyward/windowSeconds", BOTH_SIDES),
    ("additionalEventData/keyward/certificateSerial", &[Main]),
    ("additionalEventData/keyward/certificateFingerprint", &[Main]),
    ("additionalEventData/keyward/replaced", &[Main]),
    ("additionalEventData/keyward/synchronized", &[Main]),
];

/// Pairs of an event name and a further member that the affected accounts see in such events.
const OF_EVENTS: &[(&str, &str)] = &[
    ("SetServiceScope", "requestParameters/principal"),
    ("SealBreakGlass", "requestParameters/threshold"),
    ("OpenBreakGlass", "requestParameters/reason"),
    ("SetQuota", "requestParameters"),
    ("DeleteQuota", "requestParameters"),
    ("SetBudget", "requestParameters"),
    ("SetBackupRule", "requestParameters"),
    ("PruneAuditTrail", "requestParameters"),
    ("SynchronizeIdentity", "serviceEventDetails"),
];

/// Returns the members of an event that are declared for a reader.
pub(super) fn view(event: &Json, account: AccountId, reader: Reader) -> Json {
    let mut shown = serde_json::json!({"requestParameters": null, "responseElements": null});
    let of_all = MEMBERS.iter().filter(|(_, readers)| readers.contains(&reader)).map(|it| it.0);
    let of_event = OF_EVENTS.iter().filter(|it| reader == Affected && event["eventName"] == it.0);
    for path in of_all.chain(of_event.map(|it| it.1)) {
        if let Some(value) = path.split('/').try_fold(event, |at, name| at.get(name)) {
            *path.split('/').fold(&mut shown, |at, name| &mut at[name]) = value.clone();
        }
    }
    let account = Json::from(account.to_string());
    if reader != Main {
        shown["eventID"] = derived_id(event, account.as_str().unwrap_or_default());
    }
    if reader == Owner && shown["userIdentity"]["type"] != "AWSService" {
        shown["userIdentity"]["type"] = "AWSAccount".into();
    }
    if reader != Main || !shown["recipientAccountId"].is_null() {
        shown["recipientAccountId"] = account;
    }
    shown
}

/// Returns the account's event for a record that matches the filter. No criterion may match what
/// the event hides, or a search would reveal it.
pub fn event_for(account: AccountId, line: &str, filter: &Filter) -> Option<String> {
    let id = &account.to_string();
    if !line.contains(id) && !line.contains("\"affects\"") {
        return None;
    }
    let record = parse(line)?;
    let audience = Audience::of_record(&record);
    let reader = audience.reader(account)?;
    let mut event = converted(record);
    if matches!(audience.others, Others::Owners(_)) {
        event["sharedEventID"] = derived_id(&event, "shared");
    }
    let mut event = view(&event, account, reader);
    hide_other_keys(&mut event, id, reader, &audience);
    let has_other_token = hide_other_token(&mut event, id);
    // An ARN also matches the sessions that its principal has begun.
    let knows = |arn: &str| {
        event["userIdentity"]["arn"] == arn || (reader == Main && account_in(arn) == Some(id))
    };
    if !filter.principal.as_deref().is_none_or(knows)
        || (!filter.token.is_empty() && (reader != Main || has_other_token))
    {
        return None;
    }
    Some(event.to_string()).filter(|text| filter.key.as_ref().is_none_or(|key| text.contains(key)))
}

/// A caller learns only of the keys that it was allowed to use, and an owner only of its own.
pub(super) fn hide_other_keys(
    event: &mut Json,
    account: &str,
    reader: Reader,
    audience: &Audience,
) {
    let is_allowed = |owner: &Json| {
        let owner = owner.as_str().and_then(|id| id.parse().ok());
        reader == Main && owner.is_some_and(|it| audience.reader(it) == Some(Owner))
    };
    let Some(Json::Array(resources)) = event.get_mut("resources") else { return };
    let is_hidden = |it: &mut Json| it["accountId"] != account && !is_allowed(&it["accountId"]);
    let side = if resources.first_mut().is_some_and(is_hidden) { "destination" } else { "source" };
    // These describe both keys of a ReEncrypt, whose source comes first.
    if resources.extract_if(.., is_hidden).count() > 0 && reader == Owner {
        take(event, "errorMessage");
        for detail in ["reason", "reasonSubject", "denied", "limit", "windowSeconds"] {
            take(event, &format!("additionalEventData/keyward/{detail}"));
        }
        take(&mut event["additionalEventData"], "keyMaterialId");
        if let Json::Object(parameters) = &mut event["requestParameters"] {
            parameters.retain(|name, _| name.starts_with(side));
        }
    }
    // The event for a key that does not exist has no list either.
    if event["resources"].as_array().is_some_and(Vec::is_empty) {
        take(event, "resources");
    }
}

/// A session keeps the token that began its chain, which may have been in another account. Returns
/// whether that is so.
fn hide_other_token(event: &mut Json, account: &str) -> bool {
    let Some(session) = event.pointer_mut("/userIdentity/sessionContext") else { return false };
    let provider = session["webIdFederationData"]["federatedProvider"].as_str();
    provider.is_some_and(|arn| account_in(arn) != Some(account))
        && take(session, "webIdFederationData").is_some()
}
