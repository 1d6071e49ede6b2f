//! The options of `keyward bench`, and their checks.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args, ValueEnum};
use keyward_load::aws::HttpVersion;
use keyward_load::{
    Context, Goal, IN_FLIGHT_MAX, Mix, Operation, Pace, Plan, Protocol, Schedule, Sizes, Spacing,
    Threshold, parse_duration,
};
use keyward_model::{KeySpec, KeyUsage};
use keyward_terminal::{Failure, has_option};

use super::script::Outline;
use crate::keys::{context_map, parse_pair};
use crate::logs::LogArgs;

pub const KEYS_MAX: usize = 10_000_000;
pub const PRINCIPALS_MAX: usize = 1000;
const CONNECTIONS_MAX: usize = 10_000;
const CONNECTIONS_DEFAULT: usize = 8;
/// In HTTP/1.1, each call in flight needs a connection. This many fit the usual limit of 1024 open
/// files, and a node's limit for one client.
const HTTP1_CONNECTIONS_DEFAULT: usize = 512;
/// The default rate at which a search starts, in calls per second.
const SEARCH_START_RATE: f64 = 500.0;

const AWS_HEADING: &str = "With --protocol aws";
/// The options that describe a load, and so have no meaning in a comparison.
const LOAD_OPTIONS: [&str; 31] = [
    "scale",
    "since",
    "until",
    "log_region",
    "logs",
    "workload",
    "context",
    "require",
    "protocol",
    "rate",
    "in_flight",
    "search",
    "duration",
    "warm_up",
    "mix",
    "size",
    "key_id",
    "keys",
    "signing_key_spec",
    "mac_key_spec",
    "keep_keys",
    "principals",
    "connections",
    "streams",
    "arrivals",
    "in_flight_max",
    "seed",
    "endpoint_url",
    "region",
    "http",
    "observe",
];
/// The options that a log or a workload file replaces.
const SHAPE_OPTIONS: [&str; 11] = [
    "rate",
    "in_flight",
    "search",
    "duration",
    "warm_up",
    "mix",
    "key_id",
    "signing_key_spec",
    "mac_key_spec",
    "principals",
    "streams",
];
/// The global options that only gRPC uses.
pub const OPERATOR_OPTIONS: [&str; 6] =
    ["--profile", "--endpoint", "--cert", "--key", "--operator-cert", "--operator-key"];
pub const WEB_IDENTITY_OPTIONS: [&str; 3] =
    ["--role-arn", "--web-identity-token-file", "--role-session-name"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ProtocolArg {
    /// Keyward's gRPC, with a certificate
    Grpc,
    /// The protocol of AWS's SDKs, with an access key
    Aws,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum HttpArg {
    #[value(name = "1.1")]
    Http1,
    #[value(name = "2")]
    Http2,
}

/// Returns the parser of the key specs that have this usage.
fn specs_for(usage: KeyUsage) -> impl TypedValueParser<Value = KeySpec> {
    let specs = KeySpec::ALL.iter().filter(|spec| !spec.algorithms(usage).is_empty());
    PossibleValuesParser::new(specs.map(|spec| spec.name()))
        .map(|name| KeySpec::named(&name).expect("a possible value"))
}

/// The distribution of arrivals at a given rate.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ArrivalsArg {
    /// Random, as from independent callers
    Poisson,
    /// At even intervals
    Uniform,
}

/// Measure a deployment under load
#[derive(Args)]
#[command(after_help = "Examples:
  keyward bench                                        64 callers, each waiting for its response, for 10 s
  keyward bench --rate 2000 --duration 30s             open loop: calls start on time, whatever happens
  keyward bench --rate 500..5000:1m,5000:30s           a ramp, then a steady rate
  keyward bench --search 'p99<5ms'                     the highest rate at which 99 % of the calls end within 5 ms
  keyward bench --mix encrypt=6,decrypt=3,generate-data-key=1 --size 32=9,4096=1 --keys 1000
  keyward bench --principals 20 --rate 20000 --save report.html --save report.json
  keyward bench --replay AWSLogs/ --scale 2 --require 'throttled<1%'
  keyward bench --workload shop.toml
  keyward bench --mix sign,verify,generate-mac,verify-mac --signing-key-spec RSA_2048
  keyward bench --protocol aws --endpoint-url https://kms.example.com --region eu-west-1 --ca ca.pem
  keyward bench --protocol aws --http 2 --observe --save aws.json
  keyward bench --compare report.json aws.json --save comparison.html

An open loop measures latency from the scheduled start of a call, so that a stall shows in every call that it delays.
With an operator certificate (--operator-cert), the report includes the CPU time of the nodes, and compares the
admitted calls with the quotas. At the end, the bench schedules the deletion of the keys that it has created, and
disables its principals.

--protocol aws works with any server of AWS KMS's protocol. It signs with the credentials of the environment or of
the AWS profile. It trusts --ca and AWS_CA_BUNDLE, or without either, the system's authorities.")]
#[command(
    override_usage = "keyward bench [OPTIONS]\n       keyward bench --compare <A.json> <B.json> [--save <FILE>]"
)]
pub struct BenchCommand {
    /// Protocol of the calls
    #[arg(long, value_enum, default_value_t = ProtocolArg::Grpc)]
    protocol: ProtocolArg,
    /// Calls per second, in an open loop: 2000, or 1000..5000 for a ramp, or 2000:30s,4000:30s for
    /// stages
    #[arg(long, value_name = "RATES", conflicts_with = "in_flight", allow_hyphen_values = true)]
    pub(super) rate: Option<String>,
    /// Number of callers in a closed loop, each waiting for its response [default: 64]
    #[arg(long, value_name = "CALLERS")]
    in_flight: Option<usize>,
    /// Search for the highest rate that meets a goal, such as 'p99<5ms'. The search starts at
    /// --rate, with attempts of --duration [default: 5s]
    #[arg(long, value_name = "GOAL", conflicts_with = "in_flight")]
    pub(super) search: Option<String>,
    /// Send the calls of these logs, with stand-ins for their keys and principals. Takes what `quota fit` takes
    #[arg(long = "replay", num_args = 1.., value_name = "LOGS", conflicts_with_all = SHAPE_OPTIONS, conflicts_with_all = ["workload", "arrivals"])]
    pub(super) logs: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) selection: LogArgs,
    /// Run the loads of this TOML file side by side
    #[arg(long, value_name = "FILE", conflicts_with_all = SHAPE_OPTIONS, conflicts_with_all = ["size", "keys", "context"])]
    pub(super) workload: Option<PathBuf>,
    /// Fail unless this holds: 'p99<5ms', 'throttled<1%' or 'errors<=0%'. Can be given several times
    #[arg(long, value_name = "THRESHOLD", value_parser = Threshold::parse)]
    require: Vec<Threshold>,
    /// A pair of the encryption context. Can be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    context: Vec<(String, String)>,
    /// Duration of the measurement, such as 30s or 5m [default: 10s]
    #[arg(long, value_name = "TIME")]
    duration: Option<String>,
    /// Duration of the warm-up, which is not measured
    #[arg(long, value_name = "TIME", default_value = "1s")]
    warm_up: String,
    /// Operations, with optional weights: encrypt, decrypt, re-encrypt, generate-data-key,
    /// generate-data-key-without-plaintext, generate-random, describe-key, update-key-description,
    /// create-key, sign, verify, generate-mac, verify-mac
    #[arg(long, value_name = "MIX", default_value = "encrypt")]
    pub(super) mix: String,
    /// Size of the plaintexts and messages in bytes, with optional weights: 32 or 32=9,4096=1
    #[arg(long, value_name = "SIZES", default_value = "32")]
    pub(super) size: String,
    /// Existing key to use: id, ARN or alias. Can be given several times
    #[arg(long, value_name = "KEY", conflicts_with = "keys")]
    pub(super) key_id: Vec<String>,
    /// Number of keys to create and use, of each kind that the mix needs
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub(super) keys: usize,
    /// Spec of the keys that are created for sign and verify [default: ECC_NIST_P256]
    #[arg(long, value_name = "SPEC", conflicts_with = "key_id", value_parser = specs_for(KeyUsage::SignVerify))]
    pub(super) signing_key_spec: Option<KeySpec>,
    /// Spec of the keys that are created for generate-mac and verify-mac [default: HMAC_256]
    #[arg(long, value_name = "SPEC", conflicts_with = "key_id", value_parser = specs_for(KeyUsage::GenerateVerifyMac))]
    pub(super) mac_key_spec: Option<KeySpec>,
    /// Keep the created keys, instead of scheduling their deletion
    #[arg(long)]
    pub(super) keep_keys: bool,
    /// Number of principals to create and to call as, named user/keyward-bench-1 and so on. Needs
    /// an operator certificate [default: call as --cert, or as the access key]
    #[arg(long, value_name = "COUNT")]
    pub(super) principals: Option<usize>,
    /// Total number of connections, spread over the endpoints [default: 8; in HTTP/1.1 as many as
    /// needed, up to 512 or --in-flight]
    #[arg(long, value_name = "COUNT")]
    connections: Option<usize>,
    /// Send the calls of each connection on one stream (DataPlane.Stream)
    #[arg(long)]
    pub(super) streams: bool,
    /// Distribution of arrivals at a given rate
    #[arg(long, value_enum, default_value_t = ArrivalsArg::Poisson)]
    arrivals: ArrivalsArg,
    /// Maximum number of calls in flight, in an open loop
    #[arg(long, value_name = "CALLS", default_value_t = 20_000)]
    in_flight_max: usize,
    /// Seed of the random choices. The same seed produces the same calls
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Title of the report
    #[arg(long, default_value = "keyward bench")]
    pub(super) title: String,
    /// Write the report to a file: .html, .json, or .csv (one row per second). Can be given several
    /// times
    #[arg(long, value_name = "FILE")]
    pub(super) save: Vec<PathBuf>,
    /// Make no calls, but put two JSON reports side by side. --save then takes .html or .json
    #[arg(long, num_args = 2, value_names = ["A.json", "B.json"], action = ArgAction::Set, conflicts_with_all = LOAD_OPTIONS)]
    pub(super) compare: Vec<PathBuf>,
    /// URLs of nodes, a load balancer or another server, separated by commas [default:
    /// AWS_ENDPOINT_URL_KMS, or AWS_ENDPOINT_URL]
    #[arg(long, value_name = "URL", value_delimiter = ',', help_heading = AWS_HEADING)]
    pub(super) endpoint_url: Vec<String>,
    /// Region in the signatures [default: AWS_REGION, or AWS_DEFAULT_REGION]
    #[arg(long, help_heading = AWS_HEADING)]
    pub(super) region: Option<String>,
    /// Version of HTTP [default: 1.1]
    #[arg(long, value_enum, value_name = "VERSION", help_heading = AWS_HEADING)]
    http: Option<HttpArg>,
    /// The URLs lead to the Region of --endpoint: report its CPU time and quotas. Needs an operator
    /// certificate. --principals implies it
    #[arg(long, help_heading = AWS_HEADING)]
    observe: bool,
}

/// Fails if the command line has one of these options. Their variables may be set.
pub fn reject_options(options: &[&str], when: &str, next: &str) -> Result<(), Failure> {
    match options.iter().find(|option| has_option(option)) {
        Some(option) => Err(Failure::usage(format!("{option} has no effect {when}")).next(next)),
        None => Ok(()),
    }
}

/// Returns the failure for an invalid option.
#[expect(clippy::needless_pass_by_value, reason = "the argument of map_err")]
pub fn invalid(error: keyward_load::PlanError) -> Failure {
    Failure::usage(error.to_string()).next("see the examples in `keyward bench --help`")
}

/// The parsed options.
pub struct BenchSettings {
    pub(super) plan: Plan,
    /// The goal of a search, if the bench is one.
    pub(super) goal: Option<Goal>,
    /// The rate at which a search starts, in calls per second.
    pub(super) start_rate: f64,
    pub(super) mix: Mix,
    pub(super) sizes: Sizes,
    pub(super) context: Context,
    pub(super) thresholds: Vec<Threshold>,
    /// The loads of a log or a workload file, which replace the mix.
    pub(super) outline: Option<Outline>,
}

impl BenchCommand {
    pub(super) fn protocol(&self) -> Protocol {
        match (self.protocol, self.http) {
            (ProtocolArg::Grpc, _) => Protocol::Grpc,
            (ProtocolArg::Aws, None | Some(HttpArg::Http1)) => Protocol::Aws(HttpVersion::Http1),
            (ProtocolArg::Aws, Some(HttpArg::Http2)) => Protocol::Aws(HttpVersion::Http2),
        }
    }

    /// Returns whether the URLs are known to lead to the Region of `--endpoint`. Otherwise its
    /// figures could be those of another server.
    pub(super) fn observes(&self) -> bool {
        self.observe
            || self.principals.is_some()
            || !self.logs.is_empty()
            || self.workload.is_some()
    }

    pub(super) fn connections(&self) -> usize {
        self.connections.unwrap_or(match self.protocol().http() {
            HttpVersion::Http1 => {
                self.in_flight.unwrap_or(0).clamp(HTTP1_CONNECTIONS_DEFAULT, CONNECTIONS_MAX)
            }
            HttpVersion::Http2 => CONNECTIONS_DEFAULT,
        })
    }

    pub(super) fn parse_settings(&self, timeout: Duration) -> Result<BenchSettings, Failure> {
        let mix = Mix::parse(&self.mix).map_err(invalid)?;
        let sizes = Sizes::parse(&self.size).map_err(invalid)?;
        let default = if self.search.is_some() { "5s" } else { "10s" };
        let duration =
            parse_duration(self.duration.as_deref().unwrap_or(default)).map_err(invalid)?;
        let goal = self.search.as_deref().map(Goal::parse).transpose().map_err(invalid)?;
        let spacing = match self.arrivals {
            ArrivalsArg::Poisson => Spacing::Poisson,
            ArrivalsArg::Uniform => Spacing::Uniform,
        };
        let in_flight_max = self.in_flight_max;
        let open_loop = |schedule| Pace::Open { schedule, spacing, in_flight_max };
        let mut start_rate = SEARCH_START_RATE;
        let pace = match (&self.rate, &goal) {
            (Some(rate), Some(_)) => {
                start_rate =
                    rate.parse().ok().filter(|rate: &f64| (1.0..1e7).contains(rate)).ok_or_else(
                        || {
                            Failure::usage(format!(
                                "a search starts at one rate, such as 1000, not at '{rate}'"
                            ))
                        },
                    )?;
                open_loop(Schedule::steady(start_rate, duration))
            }
            (Some(rate), None) => open_loop(Schedule::parse(rate, duration).map_err(invalid)?),
            (None, Some(_)) => open_loop(Schedule::steady(start_rate, duration)),
            (None, None) => Pace::Closed { in_flight: self.in_flight.unwrap_or(64), duration },
        };
        let mut plan = Plan {
            pace,
            warm_up: parse_duration(&self.warm_up).map_err(invalid)?,
            seed: self.seed,
            timeout,
        };
        plan.check().map_err(invalid)?;
        self.check_options(&mix)?;
        let (context, mut thresholds) = (context_map(self.context.clone())?, self.require.clone());
        let outline = match &self.workload {
            Some(file) => Some(super::workload::read(file, spacing, self.seed)?),
            None if self.logs.is_empty() => None,
            None => Some(super::replay::read(self, &sizes, &context)?),
        };
        if let Some(outline) = &outline {
            (plan.pace, plan.warm_up) = (open_loop(outline.mean_schedule()?), Duration::ZERO);
            thresholds.extend(outline.thresholds.clone());
        }
        Ok(BenchSettings { plan, goal, start_rate, mix, sizes, context, thresholds, outline })
    }

    /// Rejects options that do not fit together, before anything is done.
    fn check_options(&self, mix: &Mix) -> Result<(), Failure> {
        let check_range = |name: &str, value: usize, max: usize| match (1..=max).contains(&value) {
            true => Ok(()),
            false => Err(Failure::usage(format!("--{name} {value} is out of range: 1 to {max}"))),
        };
        check_range("keys", self.keys, KEYS_MAX)?;
        check_range("connections", self.connections(), CONNECTIONS_MAX)?;
        check_range("principals", self.principals.unwrap_or(1), PRINCIPALS_MAX)?;
        check_range("in-flight-max", self.in_flight_max, IN_FLIGHT_MAX)?;
        self.check_unused(mix)?;
        if let Some(unsupported) =
            mix.operations().find(|operation| self.streams && !operation.streams())
        {
            return Err(Failure::usage(format!(
                "invalid mix: {} cannot be sent on a stream",
                unsupported.name()
            ))
            .next("remove it from --mix, or omit --streams"));
        }
        let changing = |operation: &Operation| *operation == Operation::UpdateKeyDescription;
        if !self.key_id.is_empty() && mix.operations().any(|operation| changing(&operation)) {
            return Err(Failure::usage(
                "invalid mix: update-key-description would change the keys of --key-id",
            )
            .next("omit --key-id: the bench then creates its own keys"));
        }
        Ok(())
    }

    /// Rejects options that would have no effect.
    fn check_unused(&self, mix: &Mix) -> Result<(), Failure> {
        let aws = (self.protocol == ProtocolArg::Aws, "--protocol aws");
        let signs = (mix.needs(KeyUsage::SignVerify), "sign or verify in --mix");
        let macs = (mix.needs(KeyUsage::GenerateVerifyMac), "generate-mac or verify-mac in --mix");
        for (option, is_given, (applies, needs)) in [
            ("--endpoint-url", !self.endpoint_url.is_empty(), aws),
            ("--region", self.region.is_some(), aws),
            ("--http", self.http.is_some(), aws),
            ("--observe", self.observe, aws),
            ("--streams", self.streams, (!aws.0, "--protocol grpc")),
            ("--signing-key-spec", self.signing_key_spec.is_some(), signs),
            (
                "--context",
                !self.context.is_empty(),
                (mix.needs(KeyUsage::EncryptDecrypt), "encryption or decryption in --mix"),
            ),
            ("--mac-key-spec", self.mac_key_spec.is_some(), macs),
        ] {
            if is_given && !applies {
                return Err(Failure::usage(format!("{option} needs {needs}"))
                    .next(format!("use that, or omit {option}")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_rejects_every_option_that_it_does_not_use() {
        let command = BenchCommand::augment_args(clap::Command::new("bench"));
        let ids = command.get_arguments().map(|argument| argument.get_id().as_str());
        let accepted: Vec<_> = ids.filter(|id| !LOAD_OPTIONS.contains(id)).collect();
        assert_eq!(accepted, ["title", "save", "compare"]);
    }
}
