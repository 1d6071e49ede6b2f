//! `keyward root probe`: says what a PKCS#11 token can do.

use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_pkcs11::{Pkcs11Mechanism, TokenFinding, TokenReport};
use keyward_roots::Pkcs11Options;
use keyward_terminal::output::{Format, outln, print_columns, print_fields, print_json};
use keyward_terminal::{Exit, Failure, Fields, fields};

/// The options of `keyward root probe`.
#[derive(Args)]
#[command(after_help = "Example:
  keyward root probe --module /usr/lib/softhsm/libsofthsm2.so --token-label keyward --key-label root-1 \\
      --pin-file /etc/keyward/pin

The PIN is tried once. If the token has a key with the key label, the probe uses that key.
Exit status: 0 if the token works as a root, 1 if it does not, 4 if that could not be tried.")]
pub struct ProbeArgs {
    #[command(flatten)]
    token: Pkcs11Options,
    /// If the token has no session keys, store keys in it for the trial, and destroy them again
    #[arg(long)]
    temporary_keys: bool,
}

fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

fn outcome(finding: &TokenFinding) -> Fields {
    let (result, time, reason) = match finding {
        TokenFinding::Works(time) => ("works", Some(milliseconds(*time)), None),
        TokenFinding::Fails(reason) => ("fails", None, Some(reason.as_str())),
        TokenFinding::Untried => ("untried", None, Some("listed, but a trial needs a stored key")),
    };
    fields![Result = result, Milliseconds = time, Reason = reason]
}

/// Returns the mechanism that works, or else the first one that was not tried.
fn best(report: &TokenReport) -> Option<&(Pkcs11Mechanism, TokenFinding)> {
    report.mechanisms.iter().find(|(_, finding)| !matches!(finding, TokenFinding::Fails(_)))
}

fn print(format: Format, report: &TokenReport) {
    let (verdict, mechanism) = match best(report) {
        Some((mechanism, TokenFinding::Works(_))) => ("works", Some(mechanism.name())),
        Some(_) => ("untried", None),
        None => ("fails", None),
    };
    let fields = fields![
        Token = report.label,
        Manufacturer = report.manufacturer,
        Model = report.model,
        Serial = report.serial,
        LatencyMilliseconds = report.latency.map(milliseconds),
        RootId = report.root,
        AsRoot = verdict,
        Mechanism = mechanism
    ];
    let mechanisms = Vec::from_iter(
        report
            .mechanisms
            .iter()
            .map(|(it, found)| fields![Mechanism = it.name()].and(outcome(found))),
    );
    let store_keys = Vec::from_iter(
        report.store_keys.iter().map(|(it, found)| fields![KeySpec = it].and(outcome(found))),
    );
    if format == Format::Json {
        return print_json(fields.and(fields![Mechanisms = mechanisms, StoreKeys = store_keys]));
    }
    print_fields(format, &fields);
    for (title, first, rows) in [
        ("As a root (wrap and unwrap):", "Mechanism", mechanisms),
        ("In a custom key store (encrypt or sign):", "KeySpec", store_keys),
    ] {
        outln!("\n{title}");
        print_columns(&[first, "Result", "Milliseconds", "Reason"], &rows);
    }
}

pub async fn probe(format: Format, args: ProbeArgs) -> Result<(), Failure> {
    let (key, named) = (args.token.key_label.clone(), args.token.mechanism);
    let report = RealEnv.blocking(move || args.token.probe(args.temporary_keys)).await?;
    print(format, &report);
    match best(&report) {
        Some((_, TokenFinding::Works(_))) => Ok(()),
        Some((mechanism, _)) => Err(Failure::new(format!(
            "the token lists {mechanism}, but it cannot be tried without storing a key in the token"
        ))
        .next("pass --temporary-keys, which destroys its keys again")
        .with_exit(Exit::Unknown)),
        None => Err(match (report.root.is_some(), named) {
            (true, Some(named)) => {
                Failure::new(format!("the key {key:?} does not work with {named}"))
                    .next("omit --mechanism, or try a new key with an unused --key-label")
            }
            (true, None) => Failure::new(format!("the key {key:?} does not work as a root"))
                .next("try a new key with an unused --key-label"),
            (false, Some(named)) => Failure::new(format!("{named} does not work in this token"))
                .next("omit --mechanism to try the others"),
            (false, None) => Failure::new("this token does not work as a root")
                .next("the reason for each mechanism is in the report"),
        }),
    }
}
