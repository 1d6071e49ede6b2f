//! `keyward bench --replay`: turns a log into loads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_fit::{Log, Source, WhatIf};
use keyward_load::{Context, Mix, Operation, Sizes};
use keyward_model::KeySpec;
use keyward_quota::Pool;
use keyward_terminal::Failure;

use super::script::{CALLS_MAX, Outline, Part};
use super::{BenchCommand, keys};

const SECONDS_MAX: u64 = 86_400;
const SHORTER: &str = "choose a shorter period with --since and --until";

/// Returns a mix of calls that count against the same quota as `source`, and the spec of their
/// signing key. Operations that change state have no such stand-in.
fn stand_in(source: &Source) -> Option<(Mix, Option<KeySpec>)> {
    let mix = Mix::parse(source.operation.name()).ok()?;
    let spec = match (mix.operations().find(|it| !it.changes())?, source.pool) {
        (Operation::Sign | Operation::Verify, Pool::RsaCrypto) => Some(KeySpec::Rsa2048),
        (Operation::Sign | Operation::Verify, Pool::EccCrypto) => Some(KeySpec::P256),
        (Operation::Sign | Operation::Verify, Pool::MlDsaCrypto) => Some(KeySpec::MlDsa65),
        (_, Pool::SymmetricCrypto | Pool::Operation(_)) => None,
        _ => return None,
    };
    Some((mix, spec))
}

/// Returns the position of an item, which is added if it is new.
fn position<T: PartialEq>(all: &mut Vec<T>, item: T) -> usize {
    all.iter().position(|it| *it == item).unwrap_or_else(|| {
        all.push(item);
        all.len() - 1
    })
}

fn check(log: &Log) -> Result<(), Failure> {
    if let Some(file) = log.unreadable.first() {
        return Err(Failure::new(file).next("repair that file, or leave it out"));
    }
    let regions =
        Vec::from_iter(log.sources.iter().map(|it| it.region.as_str()).collect::<BTreeSet<_>>());
    if regions.len() > 1 {
        return Err(Failure::usage(format!("the logs have calls in {}", regions.join(", ")))
            .next("choose one with --log-region"));
    }
    match log.seconds().end - log.seconds().start {
        ..=SECONDS_MAX => Ok(()),
        _ => {
            Err(Failure::usage("the logs span over a day, and a replay takes as long")
                .next(SHORTER))
        }
    }
}

pub fn read(command: &BenchCommand, sizes: &Sizes, context: &Context) -> Result<Outline, Failure> {
    let log = command.selection.read(&command.logs, &command.save)?;
    check(&log)?;
    let [began, ended] = [log.seconds().start, log.seconds().end].map(Duration::from_secs);
    let mut outline = Outline { duration: ended - began, ..Outline::default() };
    let (mut parts, mut left_out) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    let what_if = WhatIf { scale: command.selection.scale, ..WhatIf::default() };
    for arrival in what_if.traffic(&log).arrivals() {
        let source = &log.sources[arrival.source];
        let part = parts.entry(arrival.source).or_insert_with(|| {
            let (mix, spec) = stand_in(source)?;
            let principal = position(&mut outline.principals, source.principal.clone());
            let key_set =
                position(&mut outline.key_sets, (keys::kinds(&mix, spec, None), command.keys));
            outline.parts.push(Part {
                principals: principal..principal + 1,
                key_set,
                mix,
                sizes: sizes.clone(),
                context: context.clone(),
            });
            Some(outline.parts.len() - 1)
        });
        match *part {
            Some(part) => {
                outline.calls.extend((0..arrival.calls).map(|_| (arrival.at - began, part)))
            }
            None => *left_out.entry(source.operation.name()).or_default() += arrival.calls,
        }
        if outline.calls.len() > CALLS_MAX {
            return Err(
                Failure::usage(format!("the replay has over {CALLS_MAX} calls")).next(SHORTER)
            );
        }
    }
    outline.warnings.extend(
        left_out.iter().map(|(name, calls)| format!("{calls} calls of {name} are not replayed")),
    );
    outline
        .warnings
        .extend(log.skipped.iter().map(|(why, count)| format!("skipped {why}: {count}")));
    if log.sources.iter().any(|it| it.account != log.sources[0].account) {
        outline.warnings.push(
            "the logs have several accounts, but all stand-ins share the quotas of yours"
                .to_owned(),
        );
    }
    Ok(outline)
}
