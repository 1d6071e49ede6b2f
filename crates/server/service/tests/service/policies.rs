//! Policies that earlier releases have stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::ActionRequest;
use keyward_api::actions::Action;
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_model::{EntityKind, ErrorCode, KmsError};
use keyward_policy::PolicyKind;
use keyward_regions::LocalRegion;
use keyward_service::{Caller, Kms, Trace};
use keyward_state::{BoundPolicy, Command, Document, Entity, codec};
use serde_json::{Value as Json, json};

use crate::common::{BUSY, OPERATOR, TIMEOUT, USER, caller, region_of_one};

fn caller_of(kms: &Kms<RealEnv>, arn: &str) -> Arc<Caller> {
    let authority = fingerprint(&kms.node().state().region.as_ref().unwrap().ca_certificate);
    caller(arn, if arn == OPERATOR { Issuer::Own } else { Issuer::Outside(authority) })
}

async fn act(
    kms: &Arc<Kms<RealEnv>>,
    by: &str,
    name: &str,
    parameters: &[(&str, &str)],
) -> Result<Json, KmsError> {
    let parameters = parameters.iter().map(|(name, value)| ((*name).into(), (*value).into()));
    let request =
        ActionRequest { action: Action::named(name).unwrap(), parameters: parameters.collect() };
    let by = caller_of(kms, by);
    Ok(kms.call_action(&by, &request, &Trace::default(), TIMEOUT).await?.0.clone())
}

fn trust(element: &str, principal: Json) -> String {
    json!({"Statement": {"Effect": "Allow", element: principal, "Action": "sts:AssumeRole"}})
        .to_string()
}

#[tokio::test]
async fn a_stored_policy_that_aws_forbids_keeps_its_meaning_and_lint_names_it() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let (arn, text) =
        ("arn:aws:iam::111122223333:role/old", trust("NotPrincipal", json!({"AWS": BUSY})));
    // As a row, the log, a snapshot or another Region has it.
    let stored = codec::encode(&(PolicyKind::Trust, "trust policy of role old", &text));
    let document: Document = codec::decode(&stored).unwrap();
    let mut role = Entity::new(EntityKind::Role, "111122223333".parse().unwrap(), arn.to_owned());
    role.trust = Some(BoundPolicy { document, principals: BTreeMap::new() });
    LocalRegion::change(&*kms.links, Command::CreateEntity(Box::new(role))).await.unwrap();

    let assume = [("RoleArn", arn), ("RoleSessionName", "session")];
    act(&kms, USER, "AssumeRole", &assume).await.unwrap();
    act(&kms, BUSY, "AssumeRole", &assume).await.unwrap_err();
    act(&kms, OPERATOR, "UpdateRole", &[("RoleName", "old"), ("Description", "a")]).await.unwrap();
    let lint = act(&kms, OPERATOR, "LintPolicies", &[]).await.unwrap();
    let found = lint["Warnings"].as_array().unwrap().iter().find(|one| one["Rule"] == "forbidden");
    assert_eq!(found.unwrap()["Resource"], arn, "{lint}");
    assert!(
        found.unwrap()["Message"].as_str().unwrap().contains("Allow with NotPrincipal"),
        "{lint}"
    );

    let again = [("RoleName", "old"), ("PolicyDocument", &text)];
    let error = act(&kms, OPERATOR, "UpdateAssumeRolePolicy", &again).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::MalformedPolicyDocumentException, "{error}");
    kms.stop(async {}).await;
}
