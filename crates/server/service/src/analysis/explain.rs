//! Explains a past call from its audit record, which has the reasons for its authorization.

mod simulation;

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::ExplainedCall;
use keyward_audit::{Audience, RecordedToken};
use keyward_model::ground::{Ground, Label, Part};
use keyward_model::{AccountId, DeniedBy, KmsError, Reason, stored_texts};
use keyward_raft::NodeEnv;
use serde_json::Value as Json;

use super::Analyses;
use crate::audit::uuid;
use crate::errors::internal_error;
use crate::identities::context::ActionContext;
use crate::messages::{AppRequest, AppResponse};
use crate::resolve::account_in;
use crate::searches::{Searcher, took_too_long};

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn explain_request(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let id = &uuid(
            hex::FromHex::from_hex(ctx.request.text(p::RequestId).replace('-', ""))
                .unwrap_or_default(),
        );
        let left = self.host.remaining(ctx.deadline);
        let searcher = Searcher::of(&ctx.requester);
        let to_peer = move |request_id, timeout| match searcher {
            Searcher::Account(id) => {
                AppRequest::FindRecordFor { request_id, timeout, account: Some(id) }
            }
            Searcher::Operator => AppRequest::FindRecordFor { request_id, timeout, account: None },
        };
        let search = |member: keyward_raft::Member| async move {
            let (request_id, timeout) = (id.clone(), left / 2);
            let found = match member.node == self.host.node.id() {
                true => self.find_own_record(searcher, request_id, timeout).await.ok(),
                false => match self
                    .host
                    .call_peer(
                        member.node,
                        &member.address,
                        &to_peer(request_id, timeout),
                        left * 3 / 4,
                    )
                    .await
                {
                    Ok(AppResponse::Record(found)) => found.ok(),
                    _ => None,
                },
            };
            found.ok_or(member.node)
        };
        let mut searches: FuturesUnordered<_> =
            self.host.node.members().into_iter().map(search).collect();
        let viewer = (!ctx.requester.identity.is_operator()).then_some(ctx.account);
        let mut message = format!(
            "this Region has no record of request {id} that you may read (each Region has its own records)"
        );
        let reach = ctx.requester.key_reach();
        let explain = |line: Option<String>| {
            let record: Json = serde_json::from_str(&line?).ok()?;
            let mut keys = record["resources"]
                .as_array()?
                .iter()
                .map(|it| it["ARN"].as_str()?.rsplit_once(":key/")?.1.parse().ok());
            let is_reached = !reach.is_limited()
                || record["eventSource"] != "kms.amazonaws.com"
                || (keys.len() > 0
                    && keys.all(|key| key.is_some_and(|id| reach.includes(ctx.state, &id))));
            match is_reached {
                true => explanation(&record, viewer),
                // Its own call has told the caller that much.
                false if record["userIdentity"]["arn"] == ctx.requester.identity.arn() => {
                    let own = explanation(&record, viewer)?;
                    let findings = own.message.iter().cloned().collect();
                    let remedy = remedy_of(record["errorCode"].as_str(), Reason::Plain).to_owned();
                    Some(ExplainedCall {
                        resources: Vec::new(),
                        findings,
                        grounds: None,
                        remedy,
                        simulation: None,
                        ..own
                    })
                }
                false => None,
            }
        };
        while let Some(found) = searches.next().await {
            match found.map(explain) {
                Ok(Some(explanation)) => return Ok(explanation.into()),
                Ok(None) => {}
                Err(node) => {
                    message +=
                        &format!("; node {node} is down, or did not finish its search in time")
                }
            }
        }
        for (node, chain) in ctx.state.audit_chains().iter() {
            if !self.host.node.has_member(*node) {
                message += &format!("; former member {node} was not searched");
            } else if chain.first > 1 {
                message += &format!("; retention has removed old records of node {node}");
            }
        }
        Err(KmsError::not_found(message + "; in a flood, rejected calls have no records"))
    }

    /// Searches this node's audit trail for the record of a call.
    pub(crate) async fn find_own_record(
        &self,
        searcher: Searcher,
        request_id: String,
        timeout: Duration,
    ) -> Result<Option<String>, KmsError> {
        let Some(trail) = self.host.audit.trail.clone() else { return Ok(None) };
        let env = self.host.env().clone();
        let deadline = env.boot_now() + timeout;
        self.searches
            .search(searcher, deadline, move || {
                let goes_on = || env.boot_now() < deadline;
                match trail.find_request(&request_id, &goes_on) {
                    Ok(None) if !goes_on() => Err(took_too_long()),
                    found => found
                        .map_err(|error| internal_error("failed to read the audit trail", &error)),
                }
            })
            .await
    }
}

fn texts(list: &Json) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Json::as_str)
}

/// Explains a record to the account `viewer`, or to an operator. An account sees its own side of the
/// decision. Returns `None` if it has no side.
fn explanation(record: &Json, viewer: Option<AccountId>) -> Option<ExplainedCall> {
    let sees = |account: Option<AccountId>| viewer.is_none_or(|viewer| account == Some(viewer));
    let (identity, data) = (&record["userIdentity"], &record["additionalEventData"]);
    let token = RecordedToken::of(identity);
    let caller = identity["arn"].as_str().or(token.map(|token| token.provider));
    let keys = record["resources"].as_array()?.iter().map(|resource| &resource["ARN"]);
    let resources = keys.chain([&record["requestParameters"]["roleArn"]]).filter_map(Json::as_str);
    let (mut resources, hidden): (Vec<&str>, _) = resources.partition(|arn| sees(account_in(arn)));
    let denial = &data["denial"];
    let sees_caller = sees(Audience::of_record(record).account);
    let sees_resource = match denial["resourceAccount"].as_str() {
        Some(account) => sees(account.parse().ok()),
        None if let Some(account) = record["requestParameters"]["resourceAccount"].as_str() => {
            sees(account.parse().ok())
        }
        None => hidden.is_empty() && (sees_caller || !resources.is_empty()),
    };
    if !sees_caller && !sees_resource && resources.is_empty() {
        return None;
    }
    let mut operation = &record["eventName"];
    if operation == "AuthorizeRequest"
        && let Some(parameters) = record["requestParameters"].as_object()
    {
        operation = parameters.get("actionName").unwrap_or(operation);
        let named = parameters.iter().filter(|(name, _)| name.starts_with("resources."));
        resources.extend(named.filter_map(|(_, arn)| arn.as_str()));
    }
    let outcome = data["keyward"]["errorCode"].as_str().or(record["errorCode"].as_str());
    let message = record["errorMessage"].as_str();
    let (mut findings, plain) = (Vec::new(), |text: String| (text, Ground::default()));
    let (reason, reason_subject) = keyward_audit::recorded_reason(record);
    let mut remedy = recorded_remedy(outcome, reason, keyward_audit::recorded_denial(record).0);
    let shows_caller = sees_caller && (sees_resource || denial["hiddenFromCaller"] != true);
    let mut sides = [("resource", sees_resource), ("caller", shows_caller)];
    // The side that decided has the remedy, and comes first.
    sides.sort_by_key(|(side, _)| denial[format!("{side}Remedy")].is_null());
    for (side, _) in sides.into_iter().filter(|(_, is_shown)| *is_shown) {
        findings.extend(recorded_findings(denial, side));
        remedy = denial[format!("{side}Remedy")].as_str().unwrap_or(remedy);
    }
    if findings.is_empty() {
        findings.extend(message.map(str::to_owned).map(plain));
    }
    let is_of_resource = |label: &str| Label::parse(label).is_some_and(Label::is_of_resource);
    let labels: Vec<_> = texts(&data["allowedBy"])
        .filter(|label| if is_of_resource(label) { sees_resource } else { sees_caller })
        .collect();
    findings.extend(labels.iter().map(|label| {
        (format!("Allowed by {label}."), Ground { label: (*label).into(), ..Part::Allows.into() })
    }));
    if outcome.is_none() && data["allowedBy"].is_null() {
        findings.push(plain("The call needs no policy.".to_owned()));
        remedy = "To prevent such calls, disable the principal.";
    }
    if let Some(rule) = data["faultRuleId"].as_str() {
        findings.insert(0, plain(format!("The fault rule {rule} selected this call.")));
        remedy = "End the fault rule with `keyward fault clear`, and repeat the call.";
    }
    if let Some(service) = record["userIdentity"]["invokedBy"].as_str() {
        findings.push(plain(format!("The service {service} made this call for the principal.")));
    }
    let (token, text) = (token.filter(|it| sees(account_in(it.provider))), |member: &Json| {
        member.as_str().map(str::to_owned)
    });
    let outcome = outcome.map_or("Success", |code| {
        if code == "AccessDenied" { "AccessDeniedException" } else { code }
    });
    let (findings, grounds) = findings.into_iter().unzip();
    Some(ExplainedCall {
        request_id: text(&record["requestID"])?,
        time: text(&record["eventTime"])?,
        principal: caller.map(str::to_owned),
        operation: text(operation)?,
        resources: resources.into_iter().map(str::to_owned).collect(),
        outcome: outcome.to_owned(),
        message: message.map(str::to_owned),
        findings,
        grounds: Some(grounds),
        remedy: remedy.to_owned(),
        reason: message.map(|_| reason.name().to_owned()),
        reason_subject: reason_subject.map(str::to_owned),
        issuer: token.map(|token| format!("https://{}", token.issuer)),
        subject: token.map(|token| token.subject.to_owned()),
        // The simulation contains values of both the caller and the resource.
        simulation: (sees_caller && sees_resource && hidden.is_empty())
            .then(|| simulation::simulation(record)),
    })
}

/// Returns the findings about one side of a denial. Earlier releases recorded only their sentences.
fn recorded_findings(denial: &Json, side: &str) -> Vec<(String, Ground)> {
    let grounds = &denial[format!("{side}Grounds")];
    let finding = |(at, text): (usize, &str)| {
        let ground = grounds.get(at).map_or_else(
            || stored_texts::ground(text),
            |it| Ground {
                part: serde::Deserialize::deserialize(&it["part"]).unwrap_or_default(),
                label: it["label"].as_str().unwrap_or_default().into(),
                is_for_account: it["forAccount"] == true,
                detail: it["miss"].as_str().unwrap_or_default().to_owned(),
                ..Ground::default()
            },
        );
        (text.to_owned(), ground)
    };
    texts(&denial[format!("{side}Findings")]).enumerate().map(finding).collect()
}

/// Like [`remedy_of`], but for a call in an audit record.
fn recorded_remedy(error_code: Option<&str>, reason: Reason, by: DeniedBy) -> &'static str {
    match reason {
        Reason::Denied | Reason::Plain if error_code == Some("AccessDenied") => match by {
            DeniedBy::RoleOfToken => {
                "Check that the role exists, is enabled, and trusts the token's provider."
            }
            DeniedBy::FixedRule => "No Allow can change this. Correct what the message names.",
            DeniedBy::Policies => {
                "Check that the resource exists. If another account is involved, ask it to explain this request."
            }
        },
        reason => remedy_of(error_code, reason),
    }
}

/// Returns a change that would alter an outcome, if the policy engine has named none.
pub(crate) fn remedy_of(error_code: Option<&str>, reason: Reason) -> &'static str {
    match error_code {
        None => {
            "To prevent such calls, add a Deny for this action to a policy of the resource or the caller."
        }
        Some("DisabledException") => "Enable the key: `keyward key enable`.",
        _ if reason == Reason::PendingDeletion => {
            "Cancel the key's deletion, and then enable the key."
        }
        _ if reason == Reason::PendingImport => "Import the key material.",
        Some("ThrottlingException") => {
            "Call less often, or have an operator raise the quota: `keyward quota set`."
        }
        Some("InvalidCiphertextException") => {
            "Send the unchanged ciphertext, with the encryption context that it was encrypted with."
        }
        _ if matches!(reason, Reason::ApprovalPending | Reason::ApprovalDenied) => {
            "Have a second person approve the call (`keyward approval list`), and repeat it."
        }
        Some(_) => "No policy denied the call. Correct what the message names.",
    }
}
