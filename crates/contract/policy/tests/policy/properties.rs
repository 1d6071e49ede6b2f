//! Properties of the engine on seeded random cases.

use keyward_policy::Denial;
use rand::RngExt;
use rand::seq::{IndexedMutRandom, SliceRandom};
use serde_json::Value as Json;

use crate::case::{Engine, describe};
use crate::generator::Generator;
use crate::naive;

const ROUNDS: usize = 2000;
const CALLS: usize = 10;

fn statements(document: &mut Json) -> &mut Vec<Json> {
    document["Statement"].as_array_mut().unwrap()
}

#[test]
fn adding_a_deny_never_allows_anything() {
    let mut generator = Generator::seeded();
    let mut revoked = 0;
    for _ in 0..ROUNDS {
        let mut permissions = generator.permissions();
        let original = Engine::compile(&permissions);
        let Some((attachment, document)) = permissions.documents.choose_mut(&mut generator.rng)
        else {
            continue;
        };
        let index = generator.rng.random_range(0..=statements(document).len());
        statements(document).insert(index, generator.statement(*attachment, "Deny"));
        let changed = Engine::compile(&permissions);
        for call in generator.calls(CALLS) {
            let (before, after) = (original.decide(&call), changed.decide(&call));
            let is_explicit = matches!(after, Err(Denial::Explicit(_)));
            assert!(after == before || is_explicit, "{}", describe(&permissions, &call));
            revoked += usize::from(before.is_ok() && is_explicit);
        }
    }
    assert!(revoked > ROUNDS / 4, "only {revoked} calls lost their permission");
}

#[test]
fn order_of_statements_policies_and_grants_never_matters() {
    let mut generator = Generator::seeded();
    for _ in 0..ROUNDS {
        let mut permissions = generator.permissions();
        let original = Engine::compile(&permissions);
        permissions.grants.shuffle(&mut generator.rng);
        permissions.documents.shuffle(&mut generator.rng);
        for (_, document) in &mut permissions.documents {
            statements(document).shuffle(&mut generator.rng);
        }
        let changed = Engine::compile(&permissions);
        for call in generator.calls(CALLS) {
            assert_eq!(
                changed.decide(&call),
                original.decide(&call),
                "{}",
                describe(&permissions, &call)
            );
        }
    }
}

#[test]
fn removing_a_statement_that_does_not_apply_changes_nothing() {
    let mut generator = Generator::seeded();
    let mut checked = 0;
    for _ in 0..ROUNDS {
        let permissions = generator.permissions();
        let mut reduced = permissions.clone();
        let chosen = reduced.documents.choose_mut(&mut generator.rng);
        let Some((attachment, document)) = chosen else { continue };
        let count = statements(document).len();
        if count == 1 {
            continue; // A policy needs at least one statement.
        }
        let removed = statements(document).remove(generator.rng.random_range(0..count));
        let mut calls = generator.calls(CALLS);
        calls.retain(|call| !naive::applies(&permissions, *attachment, document, &removed, call));
        let (original, changed) = (Engine::compile(&permissions), Engine::compile(&reduced));
        for call in &calls {
            assert_eq!(
                changed.decide(call),
                original.decide(call),
                "{removed}{}",
                describe(&reduced, call)
            );
        }
        checked += calls.len();
    }
    assert!(checked > ROUNDS, "only {checked} calls were checked");
}

#[test]
fn removed_grants_leave_no_trace() {
    let mut generator = Generator::seeded();
    for _ in 0..ROUNDS {
        let mut permissions = generator.permissions();
        let mut engine = Engine::compile(&permissions);
        let kept = permissions.grants.len() / 2;
        for (grant, id) in permissions.grants.drain(kept..).zip(kept..) {
            engine.grants.remove(&grant.terms(id));
        }
        assert_eq!(engine.grants, Engine::compile(&permissions).grants);
        for call in generator.calls(CALLS) {
            assert_eq!(
                engine.decide(&call),
                naive::decide(&permissions, &call),
                "{}",
                describe(&permissions, &call)
            );
        }
    }
}
