//! The list of what break-glass has changed.

use std::time::Duration;

use keyward_api::actions::Handler;
use keyward_api::responses::{Closing, EmergencyChange};
use keyward_api::{Request, Value as Member};
use keyward_model::{AccountId, KeyArn, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{BreakGlassChange, BreakGlassOpening, Command};

use super::Identities;
use super::context::{ActionContext, date};
use crate::access::ancestry::break_glass_of;
use crate::access::authorize::Requester;

/// The parameters that tell a reviewer where to look.
const DETAILS: [&str; 13] = [
    "accessKeyId",
    "aliasName",
    "caCertificates",
    "clientID",
    "grantId",
    "granteePrincipal",
    "granteeServicePrincipal",
    "keySet",
    "policyArn",
    "policyName",
    "replicaRegion",
    "status",
    "userName",
];

pub(super) fn shown_changes(account: AccountId, opening: Option<&BreakGlassOpening>) -> Closing {
    let show = |BreakGlassChange { time, caller, operation, resource, details }| EmergencyChange {
        time: date(time),
        caller,
        operation,
        resource,
        details,
    };
    Closing {
        account: account.to_string(),
        changes: Some(opening.iter().flat_map(|it| &it.changes).cloned().map(show).collect()),
        unlisted_changes: Some(opening.map_or(0, |opening| opening.unlisted_changes.into())),
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Lists an action that changes IAM, if its caller derives from break-glass.
    pub(crate) async fn list_changing_action(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<(), KmsError> {
        if !matches!(ctx.request.action.handler, Handler::Write(..)) {
            return Ok(());
        }
        let (name, parameters) = (ctx.request.action.name(), ctx.request.public_parameters());
        let details = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        self.list_change(&ctx.requester, name, &ctx.resource(), details.collect(), ctx.deadline)
            .await
    }

    /// Lists an operation that changes something, if its caller derives from break-glass.
    pub(crate) async fn list_changing_operation(
        &self,
        requester: &Requester<'_>,
        request: &Request,
        key: Option<&KeyArn>,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        if matches!(request.member("dryRun"), Some(Member::Flag(true))) {
            return Ok(());
        }
        let details = DETAILS.into_iter().filter_map(|name| match request.member(name)? {
            Member::Text(text) => Some((name, text)),
            _ => None,
        });
        let (name, resource) = (request.operation().name(), key.map_or("*", KeyArn::as_str));
        self.list_change(requester, name, resource, details.collect(), deadline).await
    }

    /// Adds an entry to the list of changes made with break-glass. It is written before the change,
    /// so that no change is missing from the list.
    async fn list_change(
        &self,
        requester: &Requester<'_>,
        operation: &str,
        resource: &str,
        parameters: Vec<(&str, &str)>,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let Requester { state, identity, now, .. } = requester;
        let Some(session) = break_glass_of(state, identity) else {
            return Ok(());
        };
        let details = parameters.iter().filter(|(name, _)| DETAILS.contains(name));
        let details: Vec<_> = details.map(|(name, value)| format!("{name}={value:.256}")).collect();
        let change = BreakGlassChange {
            time: *now,
            caller: identity.arn().to_owned(),
            operation: operation.to_owned(),
            resource: format!("{resource:.512}"),
            details: details.join(" "),
        };
        let command = Command::RecordBreakGlassChange { session: session.clone(), change };
        self.host.change(deadline, command).await.map(drop)
    }
}
