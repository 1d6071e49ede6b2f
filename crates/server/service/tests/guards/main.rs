//! Seeded random sequences of calls against rules 1 and 2 of `docs/govern/threat-model.md`. This is
//! an executable of its own, because it switches known bugs on for the whole process.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod all_rpcs;
#[allow(dead_code, reason = "shared with other tests")]
#[path = "../service/common.rs"]
mod common;
mod derived_access;
mod one_person;
mod world;

use keyward_env::sabotage::{Bug, select};

use world::World;

/// The number of sequences for each rule. `KEYWARD_GUARD_SEEDS` replaces it.
const SEEDS: u64 = 12;

#[derive(Clone, Copy, Debug)]
enum Rule {
    OnePerson,
    DerivedAccess,
}

/// Each known bug, and the violation that it must cause.
const BUGS: [(Bug, Rule, &str); 6] = [
    (Bug::ApprovalIgnoresPublicKey, Rule::OnePerson, "another key"),
    (Bug::ObtainedCredentialIsAnotherPerson, Rule::OnePerson, "alone"),
    (Bug::SealerOpensAlone, Rule::OnePerson, "OpenBreakGlass"),
    (Bug::RenewalOutlivesSource, Rule::DerivedAccess, "renewal"),
    (Bug::BreakGlassKeyOutlivesClose, Rule::DerivedAccess, "access key"),
    (Bug::ChainCheckedAtEndsOnly, Rule::DerivedAccess, "session"),
];

/// Returns the first violation of a rule.
async fn violation(rule: Rule) -> Option<String> {
    let seeds = std::env::var("KEYWARD_GUARD_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    for seed in 0..seeds {
        let world = World::start(seed).await;
        let result = match rule {
            Rule::OnePerson => one_person::run(&world, seed % 3 == 2).await,
            Rule::DerivedAccess => derived_access::run(&world).await,
        };
        world.kms.stop(async {}).await;
        if let Err(violation) = result {
            return Some(format!("seed {seed}: {violation}"));
        }
    }
    None
}

/// Keeps the known bugs of one test from the other.
static PROCESS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

#[tokio::test]
async fn each_rpc_admits_exactly_the_callers_of_its_row() {
    let _alone = PROCESS.lock().await;
    select(None);
    all_rpcs::check().await;
}

#[tokio::test]
async fn no_sequence_breaks_a_rule_and_each_known_bug_is_found() {
    let _alone = PROCESS.lock().await;
    for rule in [Rule::OnePerson, Rule::DerivedAccess] {
        assert_eq!(violation(rule).await, None, "{rule:?}");
    }
    for (bug, rule, expected) in BUGS {
        select(Some(bug));
        let found = violation(rule).await.unwrap_or_else(|| panic!("{bug:?} was not found"));
        assert!(found.contains(expected), "{bug:?} caused another violation: {found}");
    }
}
