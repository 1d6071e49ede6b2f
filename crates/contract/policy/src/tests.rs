//! Tests of parse errors, explanations, lint and the work limit. `tests/` covers the decisions.

mod web_identities;

use crate::fuzz::{Replay, fuzz_with};
use crate::*;

const EVERYTHING: &str = r#""Principal":"*","Action":"kms:*","Resource":"*""#;

fn document(effect: &str, elements: &str) -> String {
    format!("{{\"Version\":\"2012-10-17\",\"Statement\":\n{{\"Effect\":\"{effect}\",{elements}}}}}")
}

fn with_condition(effect: &str, condition: &str) -> String {
    document(effect, &format!(r#"{EVERYTHING},"Condition":{{{condition}}}"#))
}

fn parse(text: &str) -> Result<Policy, PolicyError> {
    Policy::parse(PolicyKind::Key, "key policy", text)
}

/// A caller without policies. Every condition key has these values.
struct Fixture<'v>(&'v [&'v str]);

impl Context for Fixture<'_> {
    fn values(&self, _: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        self.0.iter().for_each(|text| visit(Value::Text(text)));
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        !matches!(key, ConditionKey::EncryptionContext(_))
    }
}

impl<'a> PrincipalPolicies<'a> for Fixture<'_> {
    fn visit(&self, _: &mut dyn FnMut(PolicySource, &'a Policy)) {}
}

fn request<'a>(policy: &'a Policy, fixture: &'a Fixture<'_>) -> Request<'a, 'a> {
    let account = "111122223333".parse().unwrap();
    let arn = "arn:aws:iam::111122223333:user/alice";
    Request {
        principal: Principal {
            account,
            arn,
            id: "AIDA1",
            session_arn: None,
            service: None,
            is_bound_by_name: false,
            web_identity: None,
        },
        policies: fixture,
        action: "kms:Decrypt",
        resource: "arn:aws:kms:eu-west-1:111122223333:key/1",
        resource_account: account,
        resource_policy: Some(ResourcePolicy { policy, is_bound_to_caller: true }),
        grants: None,
        context: fixture,
    }
}

#[track_caller]
fn assert_mentions(explanation: &Explanation, text: &str) {
    assert!(
        explanation.findings.iter().any(|finding| finding.text.contains(text)),
        "{explanation:#?}"
    );
}

#[test]
fn an_identity_policy_alone_opens_a_bucket_of_its_own_account_but_no_key() {
    struct Attached<'a>(&'a Policy);
    impl<'a> PrincipalPolicies<'a> for Attached<'a> {
        fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
            visit(PolicySource::Identity, self.0);
        }
    }
    let identity = document("Allow", r#""Action":"*","Resource":"*""#);
    let identity = Policy::parse(PolicyKind::Identity, "", &identity).unwrap();
    let unrelated = EVERYTHING.replace("kms:", "other:");
    for (kind, effect, elements, owner, is_allowed) in [
        (PolicyKind::Resource, "Allow", &*unrelated, "111122223333", true),
        (PolicyKind::Key, "Allow", &unrelated, "111122223333", false),
        (PolicyKind::Resource, "Deny", EVERYTHING, "111122223333", false),
        (PolicyKind::Resource, "Allow", &unrelated, "444455556666", false),
        (PolicyKind::Resource, "Allow", EVERYTHING, "444455556666", true),
    ] {
        let policy = Policy::parse(kind, "", &document(effect, elements)).unwrap();
        let (policies, resource_account) = (&Attached(&identity), owner.parse().unwrap());
        let request = Request { policies, resource_account, ..request(&policy, &Fixture(&[])) };
        assert_eq!(evaluate(&request).is_ok(), is_allowed, "{kind:?} {effect} {elements} {owner}");
    }
}

#[test]
fn errors_point_at_the_mistake() {
    // `^` marks the expected position.
    let costly = format!(r#""StringLike":{{"a:b":^"*{}*"}}"#, "a?".repeat(200));
    let conditions = [
        (r#""NumericEquals":{"a:é":[1,^"x"]}"#, "Invalid number"),
        (r#""DateEquals":{"a:b":^"2030-02-30"}"#, "Invalid date"),
        (r#""IpAddress":{"a:b":^"10.0.0.0/33"}"#, "Invalid IP"),
        (r#""Bool":{"a:b":^"yes"}"#, "Invalid Boolean"),
        (r#""Bool":{"a:b":^[]}"#, "not empty"),
        (r#"^"NullIfExists":{"a:b":true}"#, "operator"),
        (r#""StringLike":{"a:b":^"${a:b"}"#, "variable"),
        (r#""ForAllValues:StringLike":{^"aws:RequestTag/a":"b"}"#, "OverlyPermissive"),
        (&costly, "too complex"),
    ];
    let elements = [
        (r#"^"Effect":"Deny""#, "duplicate"),
        (r#"^"Actions":"*""#, "Invalid element"),
        (r#""Action":["*",^]"#, "Invalid JSON"),
        (r#""Principal":{"AWS":^"arn:aws:iam::111122223333:user/*"}"#, "invalid principals"),
        (r#""Principal":"*",^"NotPrincipal":"*""#, "not both"),
    ];
    let conditions = conditions.map(|(text, message)| (with_condition("Allow", text), message));
    let elements = elements.map(|(text, message)| (document("Allow", text), message));
    for (text, message) in conditions.into_iter().chain(elements) {
        let column = text.lines().nth(1).unwrap().chars().position(|c| c == '^').unwrap() + 1;
        let error = parse(&text.replace('^', "")).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
        assert!(error.ends_with(&format!("(line 2, column {column})")), "{error}");
    }
    assert!(parse(&"[".repeat(100_000)).is_err());
}

#[test]
fn actual_values_are_shown_unless_they_belong_to_another_account() {
    let policy =
        parse(&with_condition("Allow", r#""StringLike":{"aws:PrincipalTag/a":"x"}"#)).unwrap();
    let mut request = request(&policy, &Fixture(&["y"]));
    assert_mentions(&explain(&request), r#"aws:PrincipalTag/a ["x"] (actual value: "y")"#);
    assert!(!explain(&request).remedy.text.contains("second obstacle"));
    assert!(!could(&request).allowed);
    request.resource_account = "444455556666".parse().unwrap();
    assert_mentions(&explain(&request), "private to the other account");
    assert!(explain(&request).remedy.text.contains("second obstacle"));
}

#[test]
fn could_names_unknown_conditions_and_constraints() {
    let policy =
        parse(&with_condition("Deny", r#""StringLike":{"kms:EncryptionContext:a":"x"}"#)).unwrap();
    let mut grants = GrantSet::default();
    let mut request = request(&policy, &Fixture(&["x"]));
    assert!(explain(&request).remedy.text.contains("Deny in key policy, statement 1, line 2"));
    grants.insert(std::sync::Arc::new(GrantTerms {
        label: "grant 1".into(),
        grantee: request.principal.arn.into(),
        grantee_ids: vec![request.principal.id.into()],
        operations: GrantOperations::named("Decrypt").unwrap(),
        constraint: Some(GrantConstraint::Subset([("b".into(), "c".into())].into())),
        source_arn: None,
    }));
    let pairs = [].into();
    request.grants = Some((&grants, GrantUse::Context(&pairs)));
    let explanation = could(&request);
    assert!(explanation.allowed && explanation.conditional);
    assert_mentions(&explanation, "denies kms:Decrypt if StringLike kms:EncryptionContext:a");
    assert_mentions(&explanation, "if EncryptionContextSubset");
    request.context = &Fixture(&[]);
    assert_mentions(&explain(&request), r#"{"b": "c"} (actual value: {})"#);
}

#[test]
fn exceeding_the_work_limit_denies() {
    let condition = format!(r#""StringNotEquals":{{"aws:TagKeys":{:?}}}"#, ["a"; 5000]);
    let policy = parse(&with_condition("Allow", &condition)).unwrap();
    assert!(evaluate(&request(&policy, &Fixture(&["b"; 50]))).is_ok());
    let explanation = explain(&request(&policy, &Fixture(&["b"; 2000])));
    assert!(!explanation.allowed);
    assert_mentions(&explanation, "work limit");
}

#[test]
fn a_budget_counts_the_same_steps_each_time_and_denies_once_it_is_spent() {
    let condition = format!(r#""StringNotEquals":{{"aws:TagKeys":{:?}}}"#, ["a"; 100]);
    let policy = parse(&with_condition("Allow", &condition)).unwrap();
    let request = request(&policy, &Fixture(&["b"; 50]));
    let ample = Budget::new(1_000_000);
    assert!(ample.evaluate(&request).is_ok());
    let steps = 1_000_000 - ample.left();
    assert!(steps > 100 * 50, "{steps}");

    let enough = Budget::new(steps + 1);
    assert!(enough.evaluate(&request).is_ok() && enough.left() == 1);
    for steps in [0, 1, steps / 2, steps] {
        let short = Budget::new(steps);
        assert!(short.evaluate(&request).is_err() && short.is_spent(), "{steps}");
    }
    let for_explanation = Budget::new(steps + 1);
    drop(for_explanation.explain(&request));
    assert!(for_explanation.is_spent());
}

#[test]
fn statements_grants_and_lookups_take_steps_even_if_nothing_is_compared() {
    struct LongSearch;
    impl Context for LongSearch {
        fn values(&self, _: &ConditionKey, _: &mut dyn FnMut(Value<'_>)) {}

        fn lookup_steps(&self, _: &ConditionKey) -> usize {
            search_steps(1000, "name")
        }
    }
    let exceeds_budget = |request: &Request<'_, '_>| {
        let budget = Budget::new(5000);
        budget.evaluate(request).is_err() && budget.is_spent()
    };
    let short = parse(&with_condition("Deny", r#""Null":{"aws:ResourceTag/name":true}"#)).unwrap();
    let cheap = request(&short, &Fixture(&[]));
    assert!(!exceeds_budget(&cheap));
    assert!(exceeds_budget(&Request { context: &LongSearch, ..cheap }));

    let unrelated = r#"{"Effect":"Deny","Principal":"*","Action":"kms:Sign","Resource":"*"}"#;
    let long = parse(&format!(r#"{{"Statement":[{}]}}"#, [unrelated; 400].join(","))).unwrap();
    assert!(exceeds_budget(&request(&long, &Fixture(&[]))));

    let (mut grants, pairs) = (GrantSet::default(), [].into());
    for number in 0..5000 {
        grants.insert(std::sync::Arc::new(GrantTerms {
            label: format!("grant {number}").into(),
            grantee: cheap.principal.arn.into(),
            grantee_ids: Vec::new(),
            operations: GrantOperations::named("Sign").unwrap(),
            constraint: None,
            source_arn: None,
        }));
    }
    assert!(exceeds_budget(&Request {
        grants: Some((&grants, GrantUse::Context(&pairs))),
        ..cheap
    }));
}

#[test]
fn lint_reports_each_rule() {
    let rules = |text: String| -> Vec<_> {
        parse(&text).unwrap().lint(&["kms:Decrypt"]).iter().map(|warning| warning.rule).collect()
    };
    assert!(
        rules(with_condition("Allow", r#""StringEquals":{"kms:CallerAccount":"1"}"#)).is_empty()
    );
    assert_eq!(
        rules(with_condition("Allow", r#""ForAllValues:StringEquals":{"a:b":"c"}"#)),
        ["public-principal", "unknown-condition-key", "for-all-values-without-null"]
    );
    assert_eq!(
        rules(document("Allow", r#""NotPrincipal":"*","NotAction":"kms:Dekr*""#)),
        ["allow-not-principal", "allow-not-action", "no-effect", "unknown-action"]
    );
    let alias = r#""Principal":"*","Action":"kms:Decrypt","Resource":"arn:aws:kms:*:*:alias/a""#;
    assert_eq!(rules(document("Deny", alias)), ["alias-as-resource"]);
}

#[test]
fn fuzz_policy_documents() {
    let samples = [
        r#""StringLike":{"a:b":["é*?${aws:username, 'x'}*${*}","\u00e9"]}"#,
        r#""ForAnyValue:ArnNotLikeIfExists":{"a:b":"arn:*:s:${a:b}:?:*"}"#,
        r#""DateLessThan":{"a:b":["2030-01-01T00:00+01:00",99999999999999999999.5]}"#,
        r#""NotIpAddress":{"a:b":["::1/128","10.0.0.0/8"]},"Null":{"a:b":false}"#,
    ];
    let mut samples = samples.map(|condition| with_condition("Allow", condition)).to_vec();
    samples.push(document(
        "Deny",
        r#""Principal":{"AWS":"arn:aws:sts::111122223333:assumed-role/a/b"}"#,
    ));
    fuzz(&samples, |text| {
        if let Ok(policy) = parse(text) {
            assert_consistent(&policy, &request(&policy, &Fixture(&["é:b:s:é:é:é"])));
        }
    });
}

fn assert_consistent(policy: &Policy, request: &Request<'_, '_>) {
    let is_allowed = evaluate(request).is_ok();
    assert_eq!(explain(request).allowed, is_allowed);
    assert!(could(request).allowed || !is_allowed);
    drop(policy.lint(&["kms:Decrypt"]));
}

/// Calls `check` with 20,000 edits of each sample.
fn fuzz(samples: &[String], check: impl Fn(&str)) {
    let replay = Replay::edits(20_000 * samples.len());
    fuzz_with(replay, samples, |bytes| check(&String::from_utf8_lossy(bytes)));
}
