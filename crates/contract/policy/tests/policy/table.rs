//! Checks both evaluators against the hand-decided table in `decisions/`.

use std::collections::BTreeSet;

use keyward_policy::{Denial, PolicyType};

use crate::case::{Call, Decision, Engine, Permissions};
use crate::{naive, notation};

const RULES: &str = include_str!("decisions/rules.txt");
const FILES: [(&str, &str); 4] = [
    ("conditions.txt", include_str!("decisions/conditions.txt")),
    ("elements.txt", include_str!("decisions/elements.txt")),
    ("grants.txt", include_str!("decisions/grants.txt")),
    ("principals.txt", include_str!("decisions/principals.txt")),
];

pub struct Row {
    /// The file, the line and the reason.
    pub label: String,
    pub permissions: Permissions,
    pub call: Call,
    expected: Decision,
    rule: &'static str,
}

fn decision(text: &str) -> Decision {
    let kind = |name| match name {
        "resource" => PolicyType::Resource,
        "identity" => PolicyType::Identity,
        "boundary" => PolicyType::Boundary,
        "session" => PolicyType::Session,
        _ => panic!("unknown policy type {name}"),
    };
    match text.split_once(' ') {
        None if text == "allow" => Ok(()),
        Some(("deny", name)) => Err(Denial::Explicit(kind(name))),
        Some(("no", name)) => Err(Denial::NoAllow(kind(name))),
        _ => panic!("unknown result {text}"),
    }
}

pub fn rows() -> Vec<Row> {
    let mut rows = vec![];
    for (file, text) in FILES {
        let mut shared = "-";
        for (line, number) in text.lines().zip(1..).filter(|(line, _)| !line.starts_with('#')) {
            match line.split('|').map(str::trim).collect::<Vec<_>>()[..] {
                [""] => shared = "-",
                [settings] => shared = settings,
                [settings, result, rule, reason] if !reason.is_empty() => {
                    let (permissions, call) = notation::parse(&[shared, settings]);
                    let label = format!("{file}:{number} ({reason})");
                    rows.push(Row { label, permissions, call, expected: decision(result), rule });
                }
                _ => panic!("{file}:{number}: a row needs four columns"),
            }
        }
    }
    rows
}

fn assert_agrees(decide: impl Fn(&Row) -> Decision) {
    let failures: Vec<_> = rows()
        .iter()
        .filter(|row| decide(row) != row.expected)
        .map(|row| format!("{}: expected {:?}, got {:?}", row.label, row.expected, decide(row)))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn table_has_400_distinct_decisions_and_covers_every_rule() {
    let rows = rows();
    let cases: BTreeSet<_> =
        rows.iter().map(|row| format!("{:?}", (&row.permissions, &row.call))).collect();
    println!("{} decisions, {} distinct", rows.len(), cases.len());
    assert!(cases.len() >= 400);
    let defined = RULES.lines().filter_map(|line| Some(line.strip_prefix('[')?.split_once(']')?.0));
    assert_eq!(defined.collect::<BTreeSet<_>>(), rows.iter().map(|row| row.rule).collect());
}

#[test]
fn engine_agrees_with_the_table() {
    assert_agrees(|row| Engine::compile(&row.permissions).decide(&row.call));
}

#[test]
fn naive_evaluator_agrees_with_the_table() {
    assert_agrees(|row| naive::decide(&row.permissions, &row.call));
}

#[test]
fn explanations_agree_with_the_table() {
    for row in rows() {
        let result = Engine::compile(&row.permissions).check_explanations(&row.call);
        assert_eq!(result, Ok(()), "{}", row.label);
    }
}
