//! `keyward root probe`: says what a PKCS#11 token can do.

use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_pkcs11::{Pkcs11Mechanism, TokenFinding, TokenReport};
use keyward_roots::Pkcs11Options;
use keyward_terminal::output::{Format, objects, outln, print_fields, print_list};
use keyward_terminal::{Exit, Failure};
use serde_json::{Value, json};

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

fn row(name: &str, finding: &TokenFinding) -> Vec<Value> {
    let (result, time, reason) = match finding {
        TokenFinding::Works(time) => ("works", Some(milliseconds(*time)), None),
        TokenFinding::Fails(reason) => ("fails", None, Some(reason.as_str())),
        TokenFinding::Untried => ("untried", None, Some("listed, but a trial needs a stored key")),
    };
    vec![json!(name), json!(result), json!(time), json!(reason)]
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
    let mut fields = vec![
        ("Token", json!(report.label)),
        ("Manufacturer", json!(report.manufacturer)),
        ("Model", json!(report.model)),
        ("Serial", json!(report.serial)),
        ("LatencyMilliseconds", json!(report.latency.map(milliseconds))),
        ("RootId", json!(report.root)),
        ("AsRoot", json!(verdict)),
        ("Mechanism", json!(mechanism)),
    ];
    let mechanisms =
        report.mechanisms.iter().map(|(mechanism, found)| row(mechanism.name(), found));
    let store_keys = report.store_keys.iter().map(|(spec, found)| row(spec, found));
    let lists: [(_, _, _, Vec<_>); 2] = [
        ("Mechanisms", "Mechanism", "As a root (wrap and unwrap):", mechanisms.collect()),
        ("StoreKeys", "KeySpec", "In a custom key store (encrypt or sign):", store_keys.collect()),
    ];
    let columns = |first| [first, "Result", "Milliseconds", "Reason"];
    if format == Format::Json {
        for (name, first, _, rows) in &lists {
            fields.push((*name, Value::Array(objects(&columns(*first), rows))));
        }
        return print_fields(format, &fields);
    }
    print_fields(format, &fields);
    for (name, first, title, rows) in &lists {
        outln!("\n{title}");
        print_list(format, name, &columns(*first), rows);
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
