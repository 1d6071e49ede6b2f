//! What one account may read of a record.

use keyward_api::actions::Action;
use keyward_model::AccountId;
use serde_json::Value as Json;

use super::{cloudtrail_events, shared_data};
use crate::Filter;
use crate::connection::account_in;

const OPERATOR: &str = "operator.keyward";

/// Returns the account's event for a record that matches the filter. No criterion may match what
/// the event hides, or a search would reveal it.
pub(crate) fn event_for(account: AccountId, line: &str, filter: &Filter) -> Option<String> {
    let account = &account.to_string();
    if !line.contains(account) {
        return None;
    }
    let (place, mut event) = cloudtrail_events(line)
        .into_iter()
        .enumerate()
        .find(|(_, event)| owner(event) == Some(account))?;
    let hides_caller = place > 0;
    let is_about_other_account = has_failed_in_other_account(&event);
    if !event["recipientAccountId"].is_null() {
        event["recipientAccountId"] = account.as_str().into();
    }
    // That would also match the sessions which a stranger has begun here.
    let names_stranger =
        filter.principal.as_deref().is_some_and(|arn| account_in(arn) != Some(account));
    if names_stranger || hides_caller && (filter.principal.is_some() || !filter.token.is_empty()) {
        return None;
    }
    // The rest can name the statements of another account's policies.
    let serial = event.pointer("/additionalEventData/keyward/certificateSerial").cloned();
    event["additionalEventData"] = shared_data(&event["additionalEventData"]);
    super::set_aside(&mut event, "certificateSerial", serial);
    // A call that fails does not learn which keys another account has.
    if (hides_caller || event["errorCode"].is_string())
        && let Some(Json::Array(resources)) = event.get_mut("resources")
    {
        let foreign =
            resources.extract_if(.., |resource| resource["accountId"] != *account).count();
        // These describe both keys of a ReEncrypt.
        if hides_caller && foreign > 0 {
            super::take(&mut event, "errorMessage");
            event["requestParameters"] = Json::Null;
            event["additionalEventData"] = super::only(&event["additionalEventData"], &["keyward"]);
        }
    }
    // The caller may be an operator, who knows other accounts. The event stays, or naming one would hide a call.
    if is_about_other_account
        || is_own_action(&event) && !names_only(&event["requestParameters"], account)
    {
        super::take(&mut event, "errorMessage");
        event["requestParameters"] = Json::Null;
        event["responseElements"] = Json::Null;
    }
    Some(event.to_string()).filter(|text| filter.key.as_ref().is_none_or(|key| text.contains(key)))
}

/// An operator's ARN has an account too, but its calls concern the Region, or the accounts that they name.
fn owner(event: &Json) -> Option<&str> {
    if let Some(of_request) = event["additionalEventData"]["requestAccountId"].as_str() {
        return Some(of_request);
    }
    let (recipient, parameters) =
        (event["recipientAccountId"].as_str(), &event["requestParameters"]);
    // Only an operator's call in another account gets past authorization, and then fails.
    if has_failed_in_other_account(event) && event["errorCode"] != "AccessDenied" {
        return None;
    }
    if event["eventSource"] != OPERATOR || is_own_action(event) {
        return recipient;
    }
    let named = parameters["arn"].as_str().or(event["responseElements"]["principalArn"].as_str());
    account_in(named.filter(|_| event["errorCode"].is_null())?)
}

/// Returns whether a call has named another account than its caller's, and has failed or waits for approval.
fn has_failed_in_other_account(event: &Json) -> bool {
    let chosen = event["additionalEventData"]["keyward"]["account"].as_str();
    chosen.is_some_and(|it| event["recipientAccountId"] != it)
        && event["eventSource"] != super::STS
        && event["errorCode"].is_string()
}

/// Returns whether the event is of a `keyward:` action, which has the source of the operators' calls.
fn is_own_action(event: &Json) -> bool {
    let action = event["eventName"].as_str().and_then(Action::named);
    event["eventSource"] == OPERATOR && action.is_some_and(|it| it.service() == "keyward")
}

fn names_only(value: &Json, account: &str) -> bool {
    match value {
        Json::String(text) if text.starts_with("arn:") => {
            account_in(text).is_none_or(|it| it == account)
        }
        Json::Array(all) => all.iter().all(|one| names_only(one, account)),
        // A reason is free text, and meant for auditors.
        Json::Object(all) => {
            all.iter().all(|(name, one)| name == "reason" || names_only(one, account))
        }
        _ => true,
    }
}
