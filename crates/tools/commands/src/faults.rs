//! `keyward fault`: rules that make calls fail on purpose.

use std::time::Duration;

use clap::{Args, Subcommand};
use keyward_client::Client;
use keyward_load::parse_duration;
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, print_done, print_fields, print_list};
use keyward_terminal::{Columns, Failure, Row, row};

use crate::fetch_status;

/// The commands of `keyward fault`.
#[derive(Subcommand)]
pub enum FaultRuleCommand {
    /// Add a rule. It selects the calls of KMS that match all its options
    #[command(after_help = "Examples:
  keyward fault add --error ThrottlingException --operation Decrypt --share 10%
  keyward fault add --delay 800ms --key-id alias/orders --for 30s
  keyward fault add --lose-response --operation CreateKey --count 1

Development Regions allow rules. Other nodes need node.allow_fault_rules.")]
    Add(RuleArgs),
    /// List the active rules
    List,
    /// End one rule, or all
    Clear {
        /// Id of the rule [default: all]
        id: Option<String>,
    },
}

/// The options of a rule.
#[derive(Args)]
pub struct RuleArgs {
    #[command(flatten)]
    effect: EffectArgs,
    /// Only calls of this user, or of the sessions of this role
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    /// Only calls on this key: an id, an ARN or an alias
    #[arg(long, value_name = "KEY")]
    key_id: Option<String>,
    /// Only these operations, such as Encrypt,Decrypt
    #[arg(long, value_delimiter = ',', value_name = "NAME")]
    operation: Vec<String>,
    /// Only this share of the calls, such as 10% or 0.1
    #[arg(long, value_parser = parse_share)]
    share: Option<u32>,
    /// At most this many calls on each node
    #[arg(long, value_name = "CALLS")]
    count: Option<u64>,
    /// Decides which calls are in the share: the same seed selects the same ones
    #[arg(long, requires = "share")]
    seed: Option<u64>,
    /// When the rule expires: 1s to 24h
    #[arg(long = "for", default_value = "5m", value_name = "DURATION", value_parser = parse_duration)]
    duration: Duration,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct EffectArgs {
    /// Serve the call, and hold its response back for this long, at most 2m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    delay: Option<Duration>,
    /// Fail the call with this error of AWS KMS
    #[arg(long, value_name = "NAME")]
    error: Option<String>,
    /// Do not serve the call, and do not respond while the rule lasts
    #[arg(long)]
    hang: bool,
    /// Do not serve the call, and close its connection
    #[arg(long)]
    reset: bool,
    /// Serve the call, and close its connection before the response
    #[arg(long)]
    lose_response: bool,
}

/// Parses a fraction or a percentage into parts per million.
fn parse_share(text: &str) -> Result<u32, &'static str> {
    let (number, unit) = text.strip_suffix('%').map_or((text, 1e6), |number| (number, 1e4));
    let parts = number.trim().parse::<f64>().map(|number| (number * unit).round());
    let parts = parts.ok().filter(|parts| (1.0..=1e6).contains(parts));
    parts
        .map(|parts| parts as u32)
        .ok_or("expected a share above 0 and up to 100%, such as 10% or 0.1")
}

impl RuleArgs {
    pub async fn add(self, operator: &Client) -> Result<v1::FaultRule, Failure> {
        let effect = match self.effect {
            EffectArgs { delay: Some(_), .. } => "delay",
            EffectArgs { error: Some(_), .. } => "error",
            EffectArgs { hang: true, .. } => "hang",
            EffectArgs { reset: true, .. } => "reset",
            _ => "lose-response",
        };
        let request = v1::AddFaultRuleRequest {
            effect: effect.to_owned(),
            delay_ms: self.effect.delay.map(|it| it.as_millis().try_into().unwrap_or(u32::MAX)),
            error: self.effect.error,
            principal_arn: self.principal,
            key_id: self.key_id,
            operations: self.operation,
            per_million: self.share,
            count: self.count,
            seed: self.seed.unwrap_or(0),
            seconds: self.duration.as_secs().try_into().unwrap_or(u32::MAX),
        };
        let added = operator.call(request);
        Ok(added.await?.rule.unwrap_or_default())
    }
}

/// Ends one rule, or all. Returns their number.
pub async fn clear(operator: &Client, id: Option<String>) -> Result<u64, Failure> {
    let request = v1::ClearFaultRulesRequest { id };
    let cleared = operator.call(request);
    Ok(cleared.await?.cleared)
}

pub fn row(rule: &v1::FaultRule) -> Row<impl Columns + use<>> {
    row![Id = rule.id, Expires = date(rule.expires.as_ref()), Description = rule.description]
}

pub fn describe(rule: &v1::FaultRule) -> String {
    format!(
        "fault rule {} injects {}, until {}",
        rule.id,
        rule.description,
        date(rule.expires.as_ref())
    )
}

impl FaultRuleCommand {
    pub async fn run(self, operator: &Client, format: Format) -> Result<(), Failure> {
        match self {
            Self::Add(args) => print_fields(format, &row(&args.add(operator).await?)),
            Self::List => {
                let rules = fetch_status(operator).await?.fault_rules;
                print_list(format, "FaultRules", &Vec::from_iter(rules.iter().map(row)));
            }
            Self::Clear { id } => {
                print_done(format, &format!("cleared {} rule(s)", clear(operator, id).await?))
            }
        }
        Ok(())
    }
}
