//! The actions of IAM, STS and Keyward.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::actions::{ACTIONS, Action, Callers};
use keyward_api::{ActionRequest, Operation};
use keyward_authority::Issuer;
use keyward_model::limits::{
    MANAGED_POLICY_CHARS_MAX, SESSION_POLICY_CHARS_MAX, TRUST_POLICY_CHARS_MAX,
};
use keyward_oidc::mint::{Signer, claims, key_set};
use keyward_service::{AccessKeyScope, Caller, SigningKey, Trace, sha256};
use serde_json::{Value as Json, json};

use super::account::{IAM, PAGE, identity_policy, key_policy, names, patiently, trust_policy};
use super::grpc::SECOND_OPERATOR;
use super::{Meter, turn};
use crate::authorization::{act, call, principal};
use crate::common::{OPERATOR, TIMEOUT, USER};

pub const SERVICE: &str = "arn:aws:iam::000000000000:service/s3.amazonaws.com";

/// Returns the entries of a parameter at its largest. None for one that only narrows the work, or excludes another.
fn parameter(action: &Action, name: &str, key: &str) -> Vec<(String, String)> {
    let list = |end: &str, items: Vec<String>| -> Vec<_> {
        (1..).zip(items).map(|(at, item)| (format!("{name}.member.{at}{end}"), item)).collect()
    };
    // The policies and tags of a session share one limit.
    let count = if action.name() == "AssumeRole" { 8 } else { 50 };
    let names = || names().take(count);
    let pairs = |start: &str| {
        [
            list(".Key", names().map(|it| format!("{start}{it}")).collect()),
            list(".Value", vec!["v".repeat(256); count]),
        ]
        .concat()
    };
    let value = match (name, action.name()) {
        ("Tags", _) => return pairs(""),
        ("Context", "AuthorizeRequest") => return pairs("s3:"),
        ("Resources", _) => {
            return list("", names().map(|it| format!("arn:aws:s3:::b/{it}")).collect());
        }
        ("Context", _) => return pairs("kms:EncryptionContext:"),
        ("TagKeys" | "TransitiveTagKeys" | "ClientIDList", _) => {
            return list("", names().collect());
        }
        ("ThumbprintList", _) => return list("", (0..5).map(|at| format!("{at:040}")).collect()),
        ("PolicyArns", _) => return list(".arn", vec![format!("{IAM}:policy/large"); 10]),
        ("Actions", _) => {
            let of_iam = ACTIONS.iter().filter(|it| it.service() == "iam").map(|it| it.permission);
            return list(
                "",
                of_iam.chain(["kms:Decrypt"; 20]).cycle().take(219).map(str::to_owned).collect(),
            );
        }
        ("Keepers", _) => return list("", (0..16).map(|at| format!("{IAM}:user/u{at}")).collect()),
        ("Approvers", _) => {
            return list("", (0..200).map(|at| format!("{IAM}:role/r{at}")).collect());
        }
        ("AssumeRolePolicyDocument", _) | ("PolicyDocument", "UpdateAssumeRolePolicy") => {
            trust_policy(TRUST_POLICY_CHARS_MAX)
        }
        ("PolicyDocument", "LintPolicies" | "PreviewKeyPolicy") => key_policy(),
        ("Policy", _) | ("PolicyDocument", "PutUserPolicy") => {
            identity_policy(SESSION_POLICY_CHARS_MAX)
        }
        ("PolicyDocument", "PutGroupPolicy") => identity_policy(5120),
        ("PolicyDocument", "PutRolePolicy") => identity_policy(10_240),
        ("PolicyDocument", _) => identity_policy(MANAGED_POLICY_CHARS_MAX),
        ("UserName" | "GroupName" | "RoleName" | "PolicyName", _) => "large".into(),
        ("PolicyArn" | "PermissionsBoundary", _) => format!("{IAM}:policy/large"),
        ("RoleArn", _) => format!("{IAM}:role/large"),
        ("OpenIDConnectProviderArn", _) => format!("{IAM}:oidc-provider/a.test"),
        ("Url", _) => "https://a.test".into(),
        ("Description" | "Reason", _) => "d".repeat(1000),
        ("MaxItems", _) => PAGE.to_string(),
        ("Status", _) => "Active".into(),
        ("VersionId", "DeletePolicyVersion") => "v2".into(),
        ("VersionId", _) => "v1".into(),
        ("SourceAccount", _) => "111122223333".into(),
        ("ActionName", _) => "kms:Decrypt".into(),
        ("KeyId", "SearchKeys" | "GetUsage") => return Vec::new(),
        ("KeyId", _) => key.into(),
        _ if action.required.split_whitespace().all(|it| it != name) => return Vec::new(),
        ("Principal", _) => USER.into(),
        _ => "0".repeat(32),
    };
    vec![(name.to_owned(), value)]
}

struct Actions<'a> {
    meter: &'a Meter,
    key: &'a str,
}

impl Actions<'_> {
    /// `own` replaces parameters. An empty text leaves one out.
    async fn call_as(&self, caller: &Arc<Caller>, name: &str, own: &[(&str, &str)]) -> Json {
        let (kms, action, trace) =
            (&self.meter.kms, Action::named(name).unwrap(), Trace::default());
        let mut parameters = BTreeMap::new();
        for name in [action.required, action.optional].into_iter().flat_map(str::split_whitespace) {
            match own.iter().find(|(it, _)| it.split('.').next() == Some(name)) {
                Some((_, "")) => {}
                Some((name, value)) => parameters.extend([(name.to_string(), value.to_string())]),
                None => parameters.extend(parameter(action, name, self.key)),
            }
        }
        let request = ActionRequest { action, parameters };
        // Compiles the patterns, which happens only once.
        drop(request.validate());
        let call = async {
            let response = match name {
                "AssumeRoleWithWebIdentity" => {
                    kms.assume_role_with_web_identity(&request, &trace, TIMEOUT).await
                }
                _ => kms.call_action(caller, &request, &trace, TIMEOUT).await,
            };
            response.map(Some)
        };
        self.meter.measure(action.permission, call).await.map_or(Json::Null, |it| it.0.clone())
    }

    async fn call(&self, by: &str, name: &str, own: &[(&str, &str)]) -> Json {
        self.call_as(&principal(&self.meter.kms, by), name, own).await
    }

    async fn of_a_service(&self) {
        let kms = &self.meter.kms;
        let new_key = async |arn| {
            let create = |call| kms.identities.create_access_key(call, arn, AccessKeyScope::Local);
            kms.operate("CreateAccessKey", &principal(kms, OPERATOR), TIMEOUT, create)
                .await
                .unwrap()
        };
        self.call(OPERATOR, "SetServiceScope", &[("Principal", SERVICE), ("Unrestricted", "true")])
            .await;
        let service =
            kms.identities.find_access_key(&new_key(SERVICE).await.0, None).await.unwrap().unwrap();
        let (id, secret) = new_key(USER).await;
        let date = keyward_sigv4::basic_date(kms.node().wall_now().0 / 1000);
        let scope = format!("{}/eu-west-1/s3/aws4_request", &date[..8]);
        let signed = String::from_utf8(keyward_sigv4::string_to_sign(&date, &scope, b"")).unwrap();
        let signature = SigningKey::derive(secret.as_bytes(), &scope).sign(signed.as_bytes());
        let policy = trust_policy(20_000).replace(r#""sts:*""#, r#""s3:*","Resource":"*""#);
        let own = [
            ("AccessKeyId", &*id),
            ("StringToSign", &signed),
            ("Signature", &signature),
            ("ActionName", "s3:GetObject"),
            ("ResourceAccount", "111122223333"),
            ("ResourcePolicy", &policy),
        ];
        for name in ["CreateForwardAccessSession", "CreateServiceSession", "AuthorizeRequest"] {
            let response = self.call_as(&service.caller, name, &own).await;
            assert_eq!(response["Message"], Json::Null, "the signature was not accepted");
        }
    }

    async fn of_a_token(&self) {
        let (kms, url, signer) = (&self.meter.kms, "https://b.test", Signer::new(0, "key"));
        self.call(
            USER,
            "CreateOpenIDConnectProvider",
            &[("Url", url), ("KeySet", &key_set(&[&signer]).to_json())],
        )
        .await;
        let subjects = Vec::from_iter(names().take(25));
        let trust = json!({"Statement": {
            "Effect": "Allow", "Action": "sts:AssumeRoleWithWebIdentity",
            "Principal": {"Federated": format!("{IAM}:oidc-provider/b.test")},
            "Condition": {"StringLike": {"b.test:sub": subjects}},
        }});
        self.call(
            USER,
            "CreateRole",
            &[
                ("RoleName", "web"),
                ("AssumeRolePolicyDocument", &trust.to_string()),
                ("PermissionsBoundary", ""),
            ],
        )
        .await;
        let issuer = keyward_oidc::Issuer::parse(url).unwrap();
        let mut claims = claims(&issuer, &subjects[24], &subjects[24], kms.node().wall_now());
        claims["groups"] = vec!["g"; 3000].into();
        self.call(
            USER,
            "AssumeRoleWithWebIdentity",
            &[("RoleArn", &format!("{IAM}:role/web")), ("WebIdentityToken", &signer.sign(&claims))],
        )
        .await;
    }

    async fn of_break_glass(&self) {
        let secret = "0".repeat(64);
        self.call(OPERATOR, "SealBreakGlass", &[("Threshold", "2")]).await;
        self.call(
            OPERATOR,
            "SealBreakGlass",
            &[("Keepers", ""), ("SecretSha256", &hex::encode(sha256(secret.as_bytes())))],
        )
        .await;
        self.call(USER, "OpenBreakGlass", &[("Secret", &secret)]).await;
        self.call(OPERATOR, "CloseBreakGlass", &[]).await;
    }

    async fn of_approvals(&self) {
        let kms = &self.meter.kms;
        self.call(OPERATOR, "SetApprovalRule", &[("Operations.member.1", "PutKeyPolicy")]).await;
        // The first operator could hold any certificate of the outside authority.
        let (state, arn) = (kms.node().state(), SECOND_OPERATOR.parse().unwrap());
        let (serial, record) = state.principal(&arn).unwrap().certificates.iter().next().unwrap();
        let second = &Arc::new(Caller::new(arn, serial.to_vec(), record.not_after, Issuer::Own));
        let mut ids = Vec::new();
        for at in 0..keyward_model::limits::APPROVALS_PER_PRINCIPAL_MAX {
            let body = json!({"KeyId": self.key, "Policy": key_policy().replace("/ss", &format!("/{at:02}"))});
            let ask = async {
                call(kms, USER, Operation::PutKeyPolicy, &body)
                    .await
                    .err()
                    .and_then(|it| it.subject)
                    .map(|it| it.to_string())
                    .ok_or("it needed no approval")
            };
            ids.push(self.meter.measure("PutKeyPolicy", ask).await);
        }
        self.call(USER, "JustifyRequest", &[("ApprovalId", &ids[0])]).await;
        for (name, id) in ["ListApprovals", "ReviewRequest", "ApproveRequest", "DenyRequest"]
            .into_iter()
            .zip(&ids)
        {
            self.call_as(second, name, &[("ApprovalId", id)]).await;
        }
        let id = act(kms, OPERATOR, "SetApprovalRule", &[]).await.unwrap_err().subject.unwrap();
        self.call_as(second, "ApproveRequest", &[("ApprovalId", &id)]).await;
        patiently(kms, OPERATOR, "SetApprovalRule", &[]).await;
    }
}

pub async fn call_all(meter: &Meter, key: &str) {
    let actions = Actions { meter, key };
    actions.call(USER, "CreatePolicy", &[]).await;
    actions.call(USER, "CreateRole", &[]).await;
    actions.call(USER, "CreateOpenIDConnectProvider", &[]).await;
    actions.of_a_service().await;
    actions.of_a_token().await;
    actions.of_break_glass().await;
    actions.of_approvals().await;
    let mut rest = Vec::from_iter(ACTIONS.iter().filter(|it| !meter.has(it.permission)));
    rest.sort_by_key(|it| turn(it.name()));
    let mut access_key = String::new();
    for action in rest {
        let by = if action.guards.callers == Callers::Operators { OPERATOR } else { USER };
        let response = actions.call(by, action.name(), &[("AccessKeyId", &access_key)]).await;
        access_key.extend(response["AccessKey"]["AccessKeyId"].as_str());
    }
}
