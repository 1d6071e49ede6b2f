//! `userIdentity`, and the members that depend on who called.

use keyward_model::SERVICE_ARN_PREFIX;
use serde_json::{Value as Json, json};

use super::{set_aside, take, text};
use crate::connection::account_in;

pub(super) fn convert(event: &mut Json) {
    session(event);
    let arn = text(&event["userIdentity"]["arn"]);
    if let Some(service) = arn.strip_prefix(SERVICE_ARN_PREFIX) {
        let identity = json!({"type": "AWSService", "invokedBy": service});
        let stored = std::mem::replace(&mut event["userIdentity"], identity);
        set_aside(event, "userIdentity", Some(stored));
        // A service has no account, so the event belongs to the key's.
        if let Some(owner) = event["resources"][0].get("accountId").cloned() {
            event["recipientAccountId"] = owner;
        }
    } else if event["userIdentity"]["type"] == "IAMUser" {
        event["userIdentity"]["userName"] = arn.rsplit('/').next().into();
    }
    if let Some(service) = event["userIdentity"].get("invokedBy").cloned() {
        for name in ["sourceIPAddress", "userAgent"] {
            let stored = take(event, name);
            set_aside(event, name, stored);
            event[name] = service.clone();
        }
    }
}

fn session(event: &mut Json) {
    let identity = &mut event["userIdentity"];
    let Some(mut stored) = take(identity, "sessionContext") else { return };
    let mut context = json!({"attributes": {"mfaAuthenticated": "false"}});
    if let Some(issued) = stored["attributes"].get("creationDate") {
        context["attributes"]["creationDate"] = issued.clone();
    }
    if identity["type"] == "AssumedRole" {
        let arn = text(&stored["sessionIssuer"]["arn"]);
        let (account, name) = (account_in(&arn), arn.rsplit('/').next());
        context["sessionIssuer"] =
            json!({"type": "Role", "arn": arn, "accountId": account, "userName": name});
        if let Some(id) = identity["principalId"].as_str() {
            context["sessionIssuer"]["principalId"] = id.split(':').next().into();
        }
    }
    if let Some(token) = take(&mut stored, "webIdFederationData") {
        context["webIdFederationData"] = token;
    }
    identity["sessionContext"] = context;
    // CloudTrail's `sourceIdentity` is a text that the caller of AssumeRole chooses.
    set_aside(event, "sourcePrincipal", take(&mut stored, "sourceIdentity"));
}
