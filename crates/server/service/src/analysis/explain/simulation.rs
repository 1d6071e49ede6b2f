//! Derives from an audit record the parameters with which SimulateRequest repeats its decision.

use std::collections::BTreeMap;

use keyward_api::Operation;
use keyward_api::actions::Action;
use keyward_api::responses::Simulation;
use keyward_audit::RecordedToken;
use keyward_policy::ASSUME_ROLE_WITH_WEB_IDENTITY;
use serde_json::Value as Json;

use crate::resolve::via_service;

/// Members of a request, and the condition keys that have their values.
const CONDITION_KEYS: [(&str, &str); 5] = [
    ("signingAlgorithm", "kms:SigningAlgorithm"),
    ("messageType", "kms:MessageType"),
    ("macAlgorithm", "kms:MacAlgorithm"),
    ("pendingWindowInDays", "kms:ScheduleKeyDeletionPendingWindowInDays"),
    ("roleSessionName", "sts:RoleSessionName"),
];

/// Returns `None` if no policy has decided the call, or if the record lacks its resource.
pub(super) fn simulation(record: &Json) -> Option<Simulation> {
    let (data, parameters) = (&record["additionalEventData"], &record["requestParameters"]);
    let name = record["eventName"].as_str()?;
    if name == "AuthorizeRequest" || (data["denial"].is_null() && data["allowedBy"].is_null()) {
        return None;
    }
    let operation = Operation::named(name);
    let (action, named) = match keyward_audit::recorded_denial(record).1 {
        Some(denied) => denied,
        None if let Some(operation) = operation => (*operation.actions().first()?, None),
        None => (Action::named(name)?.permission, None),
    };
    let role = parameters["roleArn"].as_str();
    let principal = match action {
        ASSUME_ROLE_WITH_WEB_IDENTITY => role,
        _ => record["userIdentity"]["arn"].as_str(),
    };
    let mut simulation = Simulation {
        principal: principal?.to_owned(),
        action_name: action.to_owned(),
        context: context(record, action, operation),
        ..Simulation::default()
    };
    let keys = record["resources"].as_array()?;
    let key = if action == "kms:ReEncryptTo" { keys.last() } else { keys.first() };
    let checked = Operation::ALL.iter().find(|one| one.actions().contains(&action));
    match (checked, named) {
        (Some(Operation::RetireGrant), _) => return None,
        (Some(_), Some(alias)) if alias.contains(":alias/") => {
            simulation.resource_arn = Some(alias.to_owned());
        }
        (Some(checked), _) if checked.has_key() => {
            simulation.key_id = Some(named.or_else(|| key?["ARN"].as_str())?.to_owned());
        }
        (Some(_), _) => {}
        (None, _) => simulation.resource_arn = Some(named.or(role)?.to_owned()),
    }

    Some(simulation)
}

fn context(record: &Json, action: &str, operation: Option<Operation>) -> BTreeMap<String, String> {
    let (identity, parameters) = (&record["userIdentity"], &record["requestParameters"]);
    let mut context = BTreeMap::new();
    let mut set = |key: &str, value: &Json| match value {
        Json::String(text) => drop(context.insert(key.to_owned(), text.clone())),
        Json::Number(number) => drop(context.insert(key.to_owned(), number.to_string())),
        _ => {}
    };
    let side = match action {
        "kms:ReEncryptFrom" => "sourceE",
        "kms:ReEncryptTo" => "destinationE",
        _ => "e",
    };
    let pairs = parameters[format!("{side}ncryptionContext")].as_object();
    for (name, value) in pairs.into_iter().flatten() {
        set(&format!("kms:EncryptionContext:{name}"), value);
    }
    let algorithm = &parameters[format!("{side}ncryptionAlgorithm")];
    if algorithm != "SYMMETRIC_DEFAULT" {
        set("kms:EncryptionAlgorithm", algorithm);
    }
    CONDITION_KEYS.iter().for_each(|(member, key)| set(key, &parameters[member]));
    if let Some(name) = parameters["keyId"].as_str()
        && operation.is_some_and(|operation| !operation.rpc().changes)
    {
        set("kms:RequestAlias", &name.find("alias/").map(|at| &name[at..]).into());
    }
    match identity["invokedBy"].as_str() {
        Some(service) => {
            let region = record["awsRegion"].as_str().and_then(|region| region.parse().ok());
            set("kms:ViaService", &region.and_then(|region| via_service(service, &region)).into());
        }
        None => set("aws:SourceIp", &record["sourceIPAddress"]),
    }
    if let Some(token) = RecordedToken::of(identity) {
        set(&format!("{}:sub", token.issuer), &token.subject.into());
    }
    context
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_denied_destination_is_simulated_with_its_own_key_and_context() {
        let message = "User: arn:u is not authorized to perform: kms:ReEncryptTo on this resource";
        let mut record = json!({
            "eventName": "ReEncrypt",
            "errorMessage": message,
            "userIdentity": {"arn": "arn:u"},
            "resources": [{"ARN": "from"}, {"ARN": "to"}],
            "requestParameters": {
                "sourceEncryptionContext": {"a": "1"},
                "destinationEncryptionContext": {"b": "2"},
            },
            "additionalEventData": {"denial": {}},
        });
        let expected = json!({
            "Principal": "arn:u",
            "ActionName": "kms:ReEncryptTo",
            "KeyId": "to",
            "Context": {"kms:EncryptionContext:b": "2"},
        });
        assert_eq!(json!(simulation(&record)), expected, "a record of an earlier release");
        record["errorMessage"] = "other words".into();
        record["additionalEventData"]["keyward"] =
            json!({"reason": "Denied", "denied": {"by": "Policies", "action": "kms:ReEncryptTo"}});
        assert_eq!(json!(simulation(&record)), expected);
    }
}
