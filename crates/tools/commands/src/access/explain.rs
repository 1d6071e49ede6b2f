//! `keyward explain`, `keyward policy simulate`, `keyward policy lint` and `keyward key who-can`.

use std::path::PathBuf;

use clap::Args;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::AbleSubject;
use keyward_model::AccountId;
use keyward_policy::{ConditionKey, issuer_of};
use keyward_terminal::output::{Format, outln, print_list};
use keyward_terminal::{ConnectArgs, Failure, fields, row};
use serde_json::json;

use super::{Actions, Request};
use crate::keys::{parse_pair, read_policy};

pub(super) async fn explain(actions: &Actions, request_id: &str) -> Result<(), Failure> {
    let found =
        actions.call(Request::new(calls::ExplainRequest).with(p::RequestId, request_id)).await?;
    actions.print_object(&fields![
        RequestId = found.request_id,
        Time = found.time,
        Principal = found.principal,
        Issuer = found.issuer,
        Subject = found.subject,
        Operation = found.operation,
        Resources = found.resources,
        Outcome = found.outcome,
        Message = found.message,
        Findings = found.findings,
        Remedy = found.remedy
    ]);
    Ok(())
}

#[derive(Args)]
pub struct SimulateArgs {
    /// user/NAME, role/NAME, service/NAME, or an ARN
    principal: String,
    /// Action, such as decrypt, kms:GenerateDataKey or iam:CreateUser
    action: String,
    /// Id, ARN or alias of the key
    #[arg(long)]
    key_id: Option<String>,
    /// ARN of a resource that is not a key
    #[arg(long, value_name = "ARN", conflicts_with = "key_id")]
    resource: Option<String>,
    /// Value of a condition key. Can be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    context: Vec<(String, String)>,
    /// Issuer of a token, which assumes the role or has begun its session
    #[arg(long, value_name = "URL", value_parser = parse_issuer, requires = "subject")]
    issuer: Option<String>,
    /// Subject of the token
    #[arg(long, requires = "issuer")]
    subject: Option<String>,
    /// Audience of the token [default: the provider's first client id]
    #[arg(long, requires = "issuer")]
    audience: Option<String>,
}

/// Returns an issuer without `https://`. Also takes that form, and the ARN of a provider.
pub(crate) fn parse_issuer(text: &str) -> Result<String, String> {
    let name = issuer_of(text).or(text.strip_prefix("https://")).unwrap_or(text);
    match ConditionKey::parse(&format!("{name}:sub")) {
        Some(key) if key.is_supported_claim() => Ok(name.to_owned()),
        _ => Err("expected a URL such as https://issuer.example".to_owned()),
    }
}

impl SimulateArgs {
    pub(super) async fn run(mut self, actions: &Actions) -> Result<(), Failure> {
        for (claim, value) in [("sub", self.subject), ("aud", self.audience)] {
            let key = self.issuer.as_ref().map(|issuer| format!("{issuer}:{claim}"));
            self.context.extend(key.zip(value));
        }
        let request = Request::new(calls::SimulateRequest)
            .with(p::Principal, &self.principal)
            .with(p::ActionName, &self.action)
            .optional(p::KeyId, self.key_id)
            .optional(p::ResourceArn, self.resource)
            .pairs(p::Context, &self.context);
        let result = actions.call(request).await?;
        actions.print_object(&fields![
            Allowed = result.allowed,
            Principal = result.principal,
            Issuer = result.issuer,
            Subject = result.subject,
            Audience = result.audience,
            Action = result.action,
            Resource = result.resource,
            Findings = result.findings,
            Remedy = result.remedy
        ]);
        match result.allowed {
            true => Ok(()),
            false => Err(Failure::new("the call would be denied")),
        }
    }
}

#[derive(Args)]
pub struct LintArgs {
    /// Check only this key: its id, ARN or alias
    #[arg(long)]
    key_id: Option<String>,
    /// Check only this policy document; - for standard input
    #[arg(long, conflicts_with = "key_id")]
    pub(super) file: Option<PathBuf>,
    /// Type of the policy in the file [default: guessed from its principals and resources]
    #[arg(long = "type", value_name = "TYPE", requires = "file", value_parser = ["key", "identity", "trust", "resource"])]
    policy_type: Option<String>,
}

impl LintArgs {
    pub(super) async fn run(self, actions: &Actions) -> Result<(), Failure> {
        let mut request = Request::new(calls::LintPolicies).optional(p::KeyId, self.key_id);
        if let Some(file) = self.file {
            let document = read_policy(&file)?;
            let policy_type = self.policy_type.as_deref().unwrap_or(guess_type(&document));
            request = request.with(p::PolicyType, policy_type).with(p::PolicyDocument, &document);
        }
        let warnings = actions.all_pages(request).await?.warnings;
        print_list(
            actions.format,
            "Warnings",
            &Vec::from_iter(
                warnings
                    .iter()
                    .map(|it| row![Rule = it.rule, Resource = it.resource, Message = it.message]),
            ),
        );
        match warnings.len() {
            0 => Ok(()),
            count => Err(Failure::new(format!("the check found {count} warning(s)"))),
        }
    }
}

fn guess_type(document: &str) -> &'static str {
    let has = |element| {
        [format!("\"{element}\""), format!("\"Not{element}\"")]
            .iter()
            .any(|name| document.contains(name))
    };
    match (has("Principal"), has("Resource")) {
        (false, _) => "identity",
        (true, false) => "trust",
        (true, true) if document.contains("\"s3:") && !document.contains("\"kms:") => "resource",
        (true, true) => "key",
    }
}

#[derive(Args)]
pub struct WhoCanArgs {
    /// Id, ARN or alias of the key
    key_id: String,
    /// Action, such as decrypt or kms:ScheduleKeyDeletion
    action: String,
    /// Id of the key's account (operators only) [default: your own]
    #[arg(long)]
    account: Option<AccountId>,
}

impl WhoCanArgs {
    pub(crate) async fn run(&self, connect: &ConnectArgs) -> Result<(), Failure> {
        let actions = Actions::as_operator(connect, self.account)?;
        let request = Request::new(calls::WhoCan)
            .with(p::KeyId, &self.key_id)
            .with(p::ActionName, &self.action);
        let found = actions.all_pages(request).await?;
        let is_json = actions.format == Format::Json;
        let principals =
            if is_json { json!(found.principals) } else { found.principals.len().into() };
        let mut summary =
            fields![KeyArn = found.key_arn, KeyState = found.key_state, Action = found.action];
        summary.add(fields![
            Principals = principals,
            CanChangePolicy = found.can_change_policy,
            NotIncluded = found.not_included
        ]);
        actions.print_object(&summary);
        for principal in found.principals.iter().filter(|_| !is_json) {
            outln!("");
            let more = principal.has_more_web_identities.then(|| "and more".to_owned());
            let subjects = principal.web_identities.iter().map(describe).chain(more);
            let mut shown = fields![
                Arn = principal.arn,
                Conditional = principal.conditional,
                Findings = principal.findings,
                AssumableBy = principal.assumable_by
            ];
            shown.add(fields![WebIdentities = subjects.collect::<Vec<_>>()]);
            actions.print_object(&shown);
        }
        Ok(())
    }
}

/// Describes a subject that can become a role.
fn describe(identity: &AbleSubject) -> String {
    let kind = if identity.is_pattern { "subjects like" } else { "subject" };
    let mut line =
        format!("{kind} {:?} of {}", identity.subject.as_str(), identity.issuer.as_str());
    if let Some(role) = identity.via.as_deref() {
        line += &format!(", via {role}");
    }
    if identity.conditional {
        line += " (conditional)";
    }
    line
}
