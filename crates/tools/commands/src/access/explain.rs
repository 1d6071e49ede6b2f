//! `keyward explain`, `keyward policy simulate`, `keyward policy lint` and `keyward key who-can`.

use std::path::PathBuf;

use clap::Args;
use keyward_model::AccountId;
use keyward_policy::{ConditionKey, issuer_of};
use keyward_terminal::output::{Format, outln};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::Value;

use super::{Actions, Request, items, text};
use crate::keys::{parse_pair, read_policy};

pub(super) async fn explain(actions: &Actions, request_id: &str) -> Result<(), Failure> {
    let found = actions.call(Request::new("ExplainRequest").with("RequestId", request_id)).await?;
    actions.print_object(
        &found,
        &[
            "RequestId",
            "Time",
            "Principal",
            "Issuer",
            "Subject",
            "Operation",
            "Resources",
            "Outcome",
            "Message",
            "Findings",
            "Remedy",
        ],
    );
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
        let request = Request::new("SimulateRequest")
            .with("Principal", &self.principal)
            .with("ActionName", &self.action)
            .optional("KeyId", self.key_id)
            .optional("ResourceArn", self.resource)
            .pairs("Context", &self.context);
        let result = actions.call(request).await?;
        actions.print_object(
            &result,
            &[
                "Allowed",
                "Principal",
                "Issuer",
                "Subject",
                "Audience",
                "Action",
                "Resource",
                "Findings",
                "Remedy",
            ],
        );
        match result["Allowed"].as_bool() {
            Some(true) => Ok(()),
            _ => Err(Failure::new("the call would be denied")),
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
        let mut request = Request::new("LintPolicies").optional("KeyId", self.key_id);
        if let Some(file) = self.file {
            let document = read_policy(&file)?;
            let policy_type = self.policy_type.as_deref().unwrap_or(guess_type(&document));
            request = request.with("PolicyType", policy_type).with("PolicyDocument", &document);
        }
        match actions.print_all(request, "Warnings", &["Rule", "Resource", "Message"]).await? {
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
        let request =
            Request::new("WhoCan").with("KeyId", &self.key_id).with("ActionName", &self.action);
        let mut found = actions.all_pages(request, "Principals").await?;
        let summary =
            ["KeyArn", "KeyState", "Action", "Principals", "CanChangePolicy", "NotIncluded"];
        if actions.format == Format::Json {
            actions.print_object(&found, &summary);
            return Ok(());
        }
        let principals = found["Principals"].take();
        found["Principals"] = items(&principals).len().into();
        actions.print_object(&found, &summary);
        for principal in items(&principals) {
            outln!("");
            let mut shown = principal.clone();
            let mut subjects: Vec<_> =
                items(&principal["WebIdentities"]).iter().map(describe).collect();
            subjects
                .extend((principal["HasMoreWebIdentities"] == true).then(|| "and more".to_owned()));
            shown["WebIdentities"] = subjects.into();
            actions.print_object(
                &shown,
                &["Arn", "Conditional", "Findings", "AssumableBy", "WebIdentities"],
            );
        }
        Ok(())
    }
}

/// Describes a subject that can become a role.
fn describe(identity: &Value) -> String {
    let kind = if identity["IsPattern"] == true { "subjects like" } else { "subject" };
    let mut line =
        format!("{kind} {:?} of {}", text(&identity["Subject"]), text(&identity["Issuer"]));
    if let Some(role) = identity["Via"].as_str() {
        line += &format!(", via {role}");
    }
    if identity["Conditional"] == true {
        line += " (conditional)";
    }
    line
}
