//! Tests of `Federated` principals and the condition keys of tokens.

use std::sync::LazyLock;

use super::*;

const ISSUER: &str = "id.example:8443/Tenant";
const PROVIDER: &str = "arn:aws:iam::111122223333:oidc-provider/id.example:8443/Tenant";
const SUBJECT: &str = "system:serviceaccount:shop:orders";
const FEDERATED: &str = r#""Principal":{"Federated":"PROVIDER"}"#;
const NOBODY: &Fixture<'_> = &Fixture(&[]);

fn token(provider: &str) -> WebIdentity<'_> {
    static LISTS: LazyLock<[Vec<String>; 2]> =
        LazyLock::new(|| [["a", "b"], ["pwd", "mfa"]].map(|list| list.map(str::to_owned).into()));
    let [original_audiences, methods] = &*LISTS;
    WebIdentity {
        provider,
        subject: SUBJECT,
        audience: "client",
        original_audiences,
        methods,
        further: None,
    }
}

fn expand(text: &str) -> String {
    text.replace("PROVIDER", PROVIDER).replace("ISSUER", ISSUER).replace("SUBJECT", SUBJECT)
}

fn statement(effect: &str, principal: &str, condition: &str) -> String {
    format!(r#"{{"Effect":"{effect}",{principal},"Action":"sts:*","Condition":{{{condition}}}}}"#)
}

fn allow(condition: &str) -> String {
    statement("Allow", FEDERATED, condition)
}

fn trust_text(statements: &[&str]) -> String {
    expand(&format!(r#"{{"Version":"2012-10-17","Statement":[{}]}}"#, statements.join(",")))
}

fn trust(statements: &[&str]) -> Policy {
    Policy::parse(PolicyKind::Trust, "trust policy", &trust_text(statements)).unwrap()
}

fn assume<'a>(policy: &'a Policy, provider: &'a str) -> Request<'a, 'a> {
    let base = request(policy, NOBODY);
    Request {
        principal: Principal::of_token(base.resource_account, token(provider)),
        action: ASSUME_ROLE_WITH_WEB_IDENTITY,
        resource: "arn:aws:iam::111122223333:role/orders",
        ..base
    }
}

fn admits(statements: &[&str]) -> bool {
    let policy = trust(statements);
    assert_consistent(&policy, &assume(&policy, PROVIDER));
    evaluate(&assume(&policy, PROVIDER)).is_ok()
}

/// Returns a call of a session that began with a token.
fn later(policy: &Policy) -> Request<'_, '_> {
    let base = request(policy, NOBODY);
    let principal = Principal { web_identity: Some(token(PROVIDER)), ..base.principal };
    Request { principal, ..base }
}

fn rules(statements: &[&str]) -> Vec<&'static str> {
    trust(statements).lint(&[]).iter().map(|warning| warning.rule).collect()
}

#[test]
fn only_the_exact_provider_admits_a_token_and_denies_apply() {
    // The principal, whether its Allow admits the token, and whether its Deny applies.
    for (principal, allows, denies) in [
        (FEDERATED, true, true),
        (r#""Principal":{"Federated":["other.example","PROVIDER"]}"#, true, true),
        (r#""Principal":"*""#, false, true),
        (r#""Principal":{"AWS":"*"}"#, false, true),
        (r#""Principal":{"AWS":"111122223333"}"#, false, false),
        (r#""Principal":{"AWS":"arn:aws:iam::111122223333:role/orders"}"#, false, false),
        (r#""Principal":{"Federated":"PROVIDER/x"}"#, false, false),
        (&FEDERATED.replace("PROVIDER", &PROVIDER.to_lowercase()), false, false),
        (&FEDERATED.replace("PROVIDER", &PROVIDER.replace("1111", "4444")), false, false),
        (&FEDERATED.replace("PROVIDER", &PROVIDER.replace("oidc", "saml")), false, false),
        (r#""NotPrincipal":{"AWS":"444455556666"}"#, false, true),
        (r#""NotPrincipal":{"AWS":["*","111122223333"]}"#, false, true),
        (r#""NotPrincipal":{"Federated":"PROVIDER"}"#, false, false),
    ] {
        assert_eq!(admits(&[&statement("Allow", principal, "")]), allows, "{principal}");
        assert_eq!(
            !admits(&[&allow(""), &statement("Deny", principal, "")]),
            denies,
            "{principal}"
        );
    }
}

#[test]
fn the_bare_name_of_an_issuer_denies_but_admits_nobody() {
    let provider = "arn:aws:iam::111122223333:oidc-provider/accounts.google.com";
    let by_name =
        |effect| statement(effect, r#""Principal":{"Federated":"accounts.google.com"}"#, "");
    let by_arn = allow("").replace("PROVIDER", provider);
    let verdict = |statements: &[&str]| evaluate(&assume(&trust(statements), provider)).map(drop);
    assert_eq!(verdict(&[&by_name("Allow")]), Err(Denial::NoAllow(PolicyType::Resource)));
    assert_eq!(verdict(&[&by_arn, &by_name("Deny")]), Err(Denial::Explicit(PolicyType::Resource)));
}

#[test]
fn a_provider_stands_for_no_user_and_no_session() {
    let policy = trust(&[&allow("")]);
    for caller in [request(&policy, NOBODY), later(&policy)] {
        assert!(evaluate(&Request { action: "sts:AssumeRole", ..caller }).is_err());
    }
}

#[test]
fn the_keys_of_the_issuer_have_the_claims() {
    for (condition, holds) in [
        (r#""StringEquals":{"ISSUER:sub":"SUBJECT","ISSUER:aud":"client"}"#, true),
        (r#""StringEquals":{"ID.example:8443/tenant:SUB":"SUBJECT"}"#, true),
        (r#""StringEquals":{"ISSUER:sub":"system:serviceaccount:shop:Orders"}"#, false),
        (r#""StringEquals":{"ISSUER:sub":"system:serviceaccount:shop:*"}"#, false),
        (r#""StringLike":{"ISSUER:sub":"system:serviceaccount:shop:*"}"#, true),
        (r#""StringEquals":{"ISSUER:aud":"a"}"#, false),
        (r#""StringEquals":{"ISSUER:oaud":"b"}"#, true),
        (r#""ForAnyValue:StringEquals":{"ISSUER:amr":"mfa"}"#, true),
        (r#""ForAllValues:StringEquals":{"ISSUER:amr":"mfa"}"#, false),
        (r#""StringEquals":{"aws:FederatedProvider":"PROVIDER"}"#, true),
        (r#""StringLike":{"aws:FederatedProvider":"*/ISSUER${ISSUER:amr}"}"#, false),
        (r#""StringEquals":{"ISSUER:aud":"${ISSUER:aud}","ISSUER:sub":"${ISSUER:sub}"}"#, true),
        (r#""Null":{"id.example:sub":true,"id.example:8443:sub":true,"ISSUER/x:sub":true}"#, true),
        (r#""Null":{"https://ISSUER:sub":true,"other.example:email":true}"#, true),
    ] {
        assert_eq!(admits(&[&allow(condition)]), holds, "{condition}");
        let policy = parse(&expand(&with_condition("Allow", condition))).unwrap();
        assert_eq!(evaluate(&later(&policy)).is_ok(), holds, "{condition}");
    }
    let at_port =
        r#""Null":{"id.example:8443:sub":true,"id.example:1/a:sub":true,"id.example:sub":false}"#;
    let provider = "arn:aws:iam::111122223333:oidc-provider/id.example";
    let policy = trust(&[&allow(at_port).replace("PROVIDER", provider)]);
    assert!(evaluate(&assume(&policy, provider)).is_ok());
}

#[test]
fn a_claim_that_policies_cannot_read_never_admits_more() {
    for condition in [
        r#""StringEquals":{"ISSUER:nickname":"a"}"#,
        r#""StringNotEquals":{"ISSUER:nickname":"a"}"#,
        r#""StringEqualsIfExists":{"ISSUER:owner":"a"}"#,
        r#""ForAllValues:StringEquals":{"ISSUER:cognito:groups":"a"}"#,
        r#""Null":{"ISSUER:https://other.example:sub":true}"#,
        r#""StringNotEquals":{"ISSUER:sub":"${ISSUER:nickname}"}"#,
        r#""StringEquals":{"ISSUER:aud":"${ISSUER:nickname, 'client'}"}"#,
    ] {
        assert!(!admits(&[&allow(condition)]), "{condition}");
        assert!(!admits(&[&allow(""), &statement("Deny", FEDERATED, condition)]), "{condition}");
        assert!(rules(&[&allow(condition)]).contains(&"unsupported-claim"), "{condition}");
        assert!(trust(&[&allow(condition)]).trusted_subjects().is_empty(), "{condition}");
    }
    let policy = trust(&[&allow(r#""StringNotEquals":{"ISSUER:email":"a"}"#)]);
    assert_mentions(&explain(&assume(&policy, PROVIDER)), "policies cannot read this claim");

    let elements = r#""Principal":"*","Action":"*","NotResource":"arn:aws:kms:*:${ISSUER:email}""#;
    let policy = parse(&expand(&document("Allow", elements))).unwrap();
    assert!(evaluate(&later(&policy)).is_err());
    assert!(evaluate(&request(&policy, NOBODY)).is_ok(), "other callers are unaffected");
}

#[test]
fn another_account_cannot_pose_as_a_subject() {
    struct Everything(Policy);
    impl<'a> PrincipalPolicies<'a> for &'a Everything {
        fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
            visit(PolicySource::Identity, &self.0);
        }
    }
    let identity = document("Allow", r#""Action":"*","Resource":"*""#);
    let policies = &&Everything(Policy::parse(PolicyKind::Identity, "", &identity).unwrap());
    let public = with_condition("Allow", r#""StringEquals":{"ISSUER:sub":"SUBJECT"}"#);
    let of_provider =
        public.replace(r#"{"ISSUER"#, r#"{"aws:FederatedProvider":"PROVIDER","ISSUER"#);
    let of_account = public.replace(r#""Principal":"*""#, r#""Principal":{"AWS":"111122223333"}"#);
    for (text, is_limited) in [(public, false), (of_provider, true), (of_account, true)] {
        let policy = parse(&expand(&text)).unwrap();
        let own = Request { policies, ..later(&policy) };
        assert!(evaluate(&own).is_ok(), "{text}");
        let foreign = Request { resource_account: "444455556666".parse().unwrap(), ..own };
        assert_eq!(evaluate(&foreign).is_ok(), is_limited, "{text}");
        assert_eq!(policy.lint(&["kms:Decrypt"]).is_empty(), is_limited, "{text}");
    }
}

#[test]
fn only_keys_that_earlier_releases_reject_are_unusual() {
    for (issuer, is_unusual) in [
        ("a.example", Some(false)),
        ("a.example/", Some(false)),
        ("a.example:1/~b", Some(false)),
        ("a.example/~b", Some(true)),
        ("a.example/b%20c@d:e", Some(true)),
        ("[::1]:8443", Some(true)),
        ("[::g]", None),
        ("a.example/*", None),
        ("a example", None),
        ("", None),
    ] {
        let as_key = format!(r#""Null":{{"{issuer}:sub":true}}"#);
        let as_variable = format!(r#""StringEquals":{{"a:b":"${{{issuer}:sub}}"}}"#);
        for condition in [as_key, as_variable] {
            let policy = parse(&with_condition("Allow", &condition));
            assert_eq!(policy.ok().map(|one| one.has_unusual_issuer()), is_unusual, "{condition}");
        }
        if is_unusual.is_some() {
            let provider = format!("arn:aws:iam::111122223333:oidc-provider/{issuer}");
            let condition = format!(r#""StringEquals":{{"{issuer}:sub":"SUBJECT"}}"#);
            let policy = trust(&[&allow(&condition).replace("PROVIDER", &provider)]);
            assert!(evaluate(&assume(&policy, &provider)).is_ok(), "{issuer}");
            assert_eq!(policy.lint(&[]), [], "{issuer}");
        }
    }
}

#[test]
fn lint_reports_a_provider_without_an_effective_condition_on_the_subject() {
    let like = |values: &str| format!(r#""StringLike":{{"ISSUER:sub":[{values}]}}"#);
    let open = [
        "",
        r#""StringEquals":{"ISSUER:aud":"client"}"#,
        r#""StringNotEquals":{"ISSUER:sub":"a"}"#,
        r#""Null":{"ISSUER:sub":false}"#,
        r#""ForAllValues:StringLike":{"ISSUER:sub":"*"}"#,
        r#""StringLikeIfExists":{"ISSUER:sub":"*"}"#,
        r#""StringEqualsIfExists":{"other.example:sub":"a"}"#,
        r#""ForAllValues:StringEquals":{"https://ISSUER:sub":"a"}"#,
        r#""StringEquals":{"ISSUER:sub":"${ISSUER:sub}"}"#,
        r#""StringEquals":{"ISSUER:sub":"${sts:RoleSessionName}"}"#,
        r#""ArnLike":{"ISSUER:sub":"arn:aws:iam::*:role/a"}"#,
        &like(r#""a","**""#),
        &like(r#""?*""#),
        &like(r#""*:*""#),
        &like(r#""system:serviceaccount:*:*""#),
        &like(r#""repo:*/*""#),
        &like(r#""repo:*:ref:refs/heads/main""#),
        &like(r#""project_path:*""#),
        &like(r#""organization:*:project:*""#),
        r#""StringLike":{"ISSUER:job_workflow_ref":"*/deploy.yml"}"#,
        r#""StringEqualsIfExists":{"ISSUER:project_id":"7"}"#,
    ];
    for condition in open {
        assert!(rules(&[&allow(condition)]).contains(&"any-subject"), "{condition}");
    }
    let limited = [
        r#""StringLike":{"ISSUER:job_workflow_ref":"acme/*"}"#,
        r#""StringEquals":{"ISSUER:project_id":"7"}"#,
        r#""StringEquals":{"ISSUER:sub":["SUBJECT","system"],"ISSUER:aud":"client"}"#,
        r#""StringEqualsIfExists":{"ISSUER:sub":"SUBJECT"}"#,
        r#""ArnLike":{"ISSUER:sub":"arn:aws:iam::111122223333:role/*"}"#,
        &like(r#""system:serviceaccount:shop:*","repo:acme/*""#),
        &like(r#""repo:${aws:ResourceTag/owner}/*""#),
    ];
    for condition in limited {
        assert_eq!(rules(&[&allow(condition)]), [""; 0], "{condition}");
    }
    let deny = |condition| statement("Deny", FEDERATED, condition);
    let others = deny(r#""StringNotEquals":{"ISSUER:sub":"a"}"#);
    assert_eq!(rules(&[&allow(""), &others]), [""; 0]);
    assert_eq!(rules(&[&allow(""), &others.replace("NotEq", "Eq")]), ["any-subject"]);
    let two = allow(&like(r#""a""#)).replace(r#""PROVIDER""#, r#"["PROVIDER","PROVIDER/2"]"#);
    assert_eq!(rules(&[&two]), ["any-subject"]);
}

#[test]
fn lint_reports_the_wrong_action_and_the_wrong_issuer() {
    let good = allow(r#""StringEquals":{"ISSUER:sub":"a"}"#);
    assert_eq!(rules(&[&good.replace("sts:*", "sts:AssumeRole")]), ["federated-action"]);
    assert_eq!(rules(&[&good, &allow("").replace("sts:*", "sts:TagSession")]), [""; 0]);
    let rules_for = |issuer| rules(&[&good.replace("ISSUER", issuer)]);
    assert_eq!(rules_for("id.example"), ["any-subject", "other-issuer"]);
    assert_eq!(rules_for("https://id.example"), ["unknown-condition-key", "any-subject"]);
}

#[test]
fn trusted_subjects_come_from_the_narrowest_condition() {
    let policy = trust(&[
        &allow(r#""StringLike":{"ISSUER:sub":"a*"},"StringEquals":{"ISSUER:sub":["a*1","a2"]}"#),
        &allow(r#""StringLike":{"ISSUER:sub":"b?*${aws:ResourceTag/c}"}"#),
        &allow(r#""StringNotEquals":{"ISSUER:sub":"d"}"#),
        &allow(r#""StringEquals":{"ISSUER:sub":"e"}"#).replace("sts:*", "sts:AssumeRole"),
        &statement("Deny", FEDERATED, r#""StringEquals":{"ISSUER:sub":"f"}"#),
    ]);
    let subjects = policy.trusted_subjects();
    assert_eq!(
        Vec::from_iter(subjects.iter().map(|one| (one.subject.as_str(), one.is_pattern))),
        [("*", true), ("a*1", false), ("a2", false), ("b?*${aws:ResourceTag/c}", true)]
    );
}

#[test]
fn an_explanation_names_the_condition_and_the_subject() {
    let policy = trust(&[&allow(r#""StringEquals":{"ISSUER:sub":"other"}"#)]);
    let explanation = explain(&assume(&policy, PROVIDER));
    assert_mentions(&explanation, &expand(r#"ISSUER:sub ["other"] (actual value: "SUBJECT")"#));
    assert_eq!(
        explanation.remedy.text,
        "Meet the conditions of trust policy, statement 1, line 1."
    );
}

#[test]
fn fuzz_trust_policies() {
    let samples = [
        r#""StringLike":{"ISSUER:sub":["system:*:${ISSUER:aud, 'é'}?","SUBJECT"]}"#,
        r#""StringNotEquals":{"[::1]:1/~a:sub":"${[::1]:amr}","ISSUER:email":"*"}"#,
    ]
    .map(|condition| trust_text(&[&allow(condition)]));
    assert!(samples.iter().all(|text| Policy::parse(PolicyKind::Trust, "", text).is_ok()));
    fuzz(&samples, |text| {
        if let Ok(policy) = Policy::parse(PolicyKind::Trust, "", text) {
            let request = assume(&policy, PROVIDER);
            assert_consistent(&policy, &request);
            // Whoever is admitted appears in `who-can`.
            let mut subjects = policy.trusted_subjects().into_iter();
            let is_listed = subjects
                .any(|one| one.provider == PROVIDER && (one.is_pattern || one.subject == SUBJECT));
            assert!(is_listed || evaluate(&request).is_err(), "{text}");
        }
    });
}

#[test]
fn each_allow_for_a_shared_issuer_must_limit_its_claim() {
    const GITHUB: &str = "token.actions.githubusercontent.com";
    let reason = |issuer: &str, statements: &[&str]| {
        let text = trust_text(statements).replace(ISSUER, issuer);
        Policy::parse(PolicyKind::Trust, "trust policy", &text).unwrap().open_shared_issuer()
    };
    let limited = allow(r#""StringEquals":{"ISSUER:sub":"repo:shop/orders:pull_request"}"#);
    for condition in [
        "",
        r#""StringEquals":{"ISSUER:aud":"client"}"#,
        r#""StringEquals":{"other.example:sub":"a"}"#,
        r#""StringLike":{"ISSUER:sub":"*"}"#,
        r#""StringLike":{"ISSUER:sub":["repo:shop/*","?**"]}"#,
        r#""StringLike":{"ISSUER:sub":"??????????????????"}"#,
        r#""StringEquals":{"ISSUER:sub":"${ISSUER:sub}"}"#,
        r#""StringLike":{"ISSUER:sub":"repo:*"}"#,
        r#""StringLike":{"ISSUER:sub":"r?po:?*:ref:refs/heads/main"}"#,
        r#""StringLike":{"ISSUER:sub":"project_path:*/orders:*"}"#,
        r#""StringLike":{"ISSUER:sub":"*:shop/orders:*"}"#,
        r#""StringLike":{"ISSUER:sub":"repository_owner:*"}"#,
        r#""StringNotEquals":{"ISSUER:sub":"a"}"#,
        r#""Null":{"ISSUER:sub":"false"}"#,
    ] {
        let open = allow(condition);
        for issuer in [GITHUB, "gitlab.com"] {
            let found = reason(issuer, &[&limited, &open]).expect(condition);
            assert!(found.contains(&format!("{issuer}:sub")), "{found}");
            assert_eq!(reason(issuer, &[&limited, &statement("Deny", FEDERATED, condition)]), None);
        }
        assert_eq!(reason("gitlab.example", &[&open]), None);
    }
    for condition in [
        r#""StringEqualsIfExists":{"ISSUER:job_workflow_ref":"shop/a"}"#,
        r#""ForAllValues:StringEquals":{"ISSUER:job_workflow_ref":"shop/a"}"#,
        r#""StringLike":{"ISSUER:sub":"repo:*"},"StringEqualsIfExists":{"ISSUER:repository_id":"1"}"#,
        r#""StringLike":{"ISSUER:sub":"repository_visibility:private:*"}"#,
        r#""StringEquals":{"ISSUER:sub":"environment:production"}"#,
    ] {
        assert!(reason(GITHUB, &[&allow(condition)]).is_some(), "{condition}");
    }
    for condition in [
        r#""StringLike":{"ISSUER:sub":"environment:production:repository_owner:shop:*"}"#,
        r#""ForAllValues:StringLike":{"ISSUER:SUB":"repo:shop/*"}"#,
        r#""StringLike":{"ISSUER:job_workflow_ref":"shop/*"}"#,
        r#""StringLike":{"ISSUER:sub":"repo:*","ISSUER:repository_owner_id":"4711"}"#,
        r#""StringLike":{"ISSUER:sub":"repo:shop/${aws:RequestedRegion}:*"}"#,
    ] {
        assert_eq!(reason(GITHUB, &[&allow(condition)]), None, "{condition}");
    }
    assert!(reason("oidc.vercel.com", &[&limited]).unwrap().contains("oidc.vercel.com:aud"));
}
