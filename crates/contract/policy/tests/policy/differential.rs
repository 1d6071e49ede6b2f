//! Compares the engine with the naive evaluator on random cases.
//! `KEYWARD_POLICY_CASES` sets the number of cases, and `KEYWARD_POLICY_SEED` sets the seed.

use std::collections::BTreeMap;

use keyward_policy::{Request, evaluate};

use crate::case::{Engine, describe};
use crate::generator::{Generator, env_number};
use crate::naive;

const DEFAULT_CASES: u64 = 100_000;
/// The number of calls for each set of policies.
const CALLS: usize = 25;

/// Returns the kind of denial, or the source of the permission.
fn outcome(request: &Request<'_, '_>) -> String {
    match evaluate(request).map(|allowed| (allowed.by_resource, allowed.by_identity)) {
        Err(denial) => format!("{denial:?}"),
        Ok((Some(label), _)) if label.starts_with("grant") => "allowed by a grant".into(),
        Ok((Some(_), Some(_))) => "allowed by both policies".into(),
        Ok((Some(_), None)) => "allowed by the resource policy".into(),
        Ok((None, Some(_))) => "allowed by an identity policy".into(),
        Ok((None, None)) => panic!("an allowed decision has no label"),
    }
}

#[test]
fn engine_agrees_with_the_naive_evaluator() {
    let cases = env_number("KEYWARD_POLICY_CASES", DEFAULT_CASES);
    let mut generator = Generator::seeded();
    let mut calls = generator.calls(CALLS);
    let mut outcomes = BTreeMap::<String, u64>::new();
    for first in (0..cases).step_by(CALLS) {
        let permissions = generator.permissions();
        let engine = Engine::compile(&permissions);
        // Each call meets five sets of policies.
        calls.drain(..CALLS / 5);
        calls.extend(generator.calls(CALLS / 5));
        for (case, call) in (first..cases).zip(&calls) {
            let label = || format!("case {case}: {}", describe(&permissions, call));
            assert_eq!(engine.decide(call), naive::decide(&permissions, call), "{}", label());
            // Explanations are slow, so a long run checks a sample.
            if case < DEFAULT_CASES || case % 16 == 0 {
                assert_eq!(engine.check_explanations(call), Ok(()), "{}", label());
            }
            *outcomes.entry(engine.with_request(call, outcome)).or_default() += 1;
        }
    }
    println!("{cases} cases: {outcomes:#?}");
    if cases >= DEFAULT_CASES {
        assert_eq!(outcomes.len(), 12, "the generator misses an outcome");
        assert!(outcomes.values().all(|count| *count >= cases / 100), "an outcome is below 1%");
    }
}
