//! Policies across Region versions: what earlier releases have stored, and what they cannot read.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::actions::Action;
use keyward_api::{ActionRequest, Operation, decode_json, encode_json};
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_model::{EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_policy::PolicyKind;
use keyward_regions::LocalRegion;
use keyward_service::{Call, Caller, Kms, Pipeline, Trace};
use keyward_state::{
    BoundPolicy, Command, Cursor, Document, Entity, PeerRegion, RegionVersion, codec,
};
use serde_json::{Value as Json, json};

use crate::common::{BUSY, OPERATOR, TIMEOUT, USER, caller, region_of_version};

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

async fn call(kms: &Arc<Kms<RealEnv>>, operation: Operation, body: Json) -> Result<Json, KmsError> {
    let request = decode_json(operation, body.to_string().as_bytes()).unwrap();
    let call = Call::new(caller_of(kms, USER), request, TIMEOUT);
    let response = Pipeline::new(Arc::clone(kms)).handle(call).await?;
    Ok(serde_json::from_slice(&encode_json(&response)).unwrap_or_default())
}

fn trust(element: &str, principal: Json) -> String {
    json!({"Statement": {"Effect": "Allow", element: principal, "Action": "sts:AssumeRole"}})
        .to_string()
}

#[tokio::test]
async fn a_stored_policy_that_aws_forbids_keeps_its_meaning_and_lint_names_it() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::NEWEST, "eu-west-1", directory.path()).await;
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

#[tokio::test]
async fn what_version_5_does_not_know_waits_for_finalizing() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::GUARDS, "eu-west-1", directory.path()).await;
    let attach = async |name: &str| {
        let arn = format!("arn:aws:iam::aws:policy/{name}");
        act(&kms, OPERATOR, "AttachUserPolicy", &[("UserName", "app"), ("PolicyArn", &arn)]).await
    };
    attach("AdministratorAccess").await.unwrap();
    let key =
        call(&kms, Operation::CreateKey, json!({})).await.unwrap()["KeyMetadata"]["Arn"].take();
    let create_role = async |name: &str, principal| {
        let document = trust("Principal", principal);
        act(
            &kms,
            OPERATOR,
            "CreateRole",
            &[("RoleName", name), ("AssumeRolePolicyDocument", &document)],
        )
        .await
    };
    let create_grant = async |member: &str, value: Json| {
        let mut request =
            json!({"KeyId": key, "GranteePrincipal": BUSY, "Operations": ["Encrypt"]});
        request[member] = value;
        call(&kms, Operation::CreateGrant, request).await
    };
    let attempts = async || {
        [
            attach("ReadOnlyAccess").await,
            create_role("a", json!({"Service": "ec2.amazonaws.com"})).await,
            create_role("b", json!({"Federated": "accounts.google.com"})).await,
            create_grant("GranteePrincipal", json!("ec2.amazonaws.com")).await,
            create_grant("RetiringServicePrincipal", json!("ec2.amazonaws.com")).await,
            create_grant("Constraints", json!({"SourceArn": "arn:aws:a::111122223333:b"})).await,
        ]
    };
    let lists_later_policy = async || {
        act(&kms, OPERATOR, "ListPolicies", &[])
            .await
            .unwrap()
            .to_string()
            .contains("SecurityAudit")
    };

    for result in attempts().await {
        let error = result.unwrap_err();
        assert_eq!(error.code, ErrorCode::UnsupportedOperationException, "{error}");
        assert!(error.message.contains("keyward cluster upgrade finalize"), "{error}");
    }
    assert!(!lists_later_policy().await);
    let (operator, newest) = (caller(OPERATOR, Issuer::Own), RegionVersion::NEWEST.number().into());
    let finalize = |call| kms.cluster.finalize_upgrade(call, newest);
    kms.operate("FinalizeUpgrade", &operator, TIMEOUT, finalize).await.unwrap();
    for result in attempts().await {
        result.unwrap();
    }
    assert!(lists_later_policy().await);
    kms.stop(async {}).await;
}

fn peer_of_version(version: RegionVersion) -> PeerRegion {
    PeerRegion {
        region: "us-east-1".parse().unwrap(),
        region_id: [9; 16],
        ca_certificate: vec![2],
        public_key: vec![4; 65],
        endpoints: vec!["127.0.0.1:1".to_owned()],
        approved: Timestamp(0),
        is_lost: false,
        cursor: Cursor::default(),
        version,
        trust: None,
    }
}

#[tokio::test]
async fn a_link_of_an_earlier_version_gets_no_key_policy_that_it_cannot_parse() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::NEWEST, "eu-west-1", directory.path()).await;
    let peer = peer_of_version(RegionVersion::OLDEST);
    LocalRegion::change(&*kms.links, Command::AddRegion { peer }).await.unwrap();
    let attach = [("UserName", "app"), ("PolicyArn", "arn:aws:iam::aws:policy/PowerUserAccess")];
    act(&kms, OPERATOR, "AttachUserPolicy", &attach).await.unwrap();
    let lint = act(&kms, OPERATOR, "LintPolicies", &[]).await.unwrap();
    let warned =
        lint["Warnings"].as_array().unwrap().iter().filter(|one| one["Rule"] == "older-region");
    assert_eq!(warned.map(|one| &one["Resource"]).collect::<Vec<_>>(), [USER], "{lint}");

    let principals = [USER, "arn:aws:sts::111122223333:federated-user/ada"];
    let statement = json!({"Effect": "Allow", "Principal": {"AWS": principals}, "Action": "*", "Resource": "*"});
    let policy = json!({"Statement": statement}).to_string();
    let key = call(&kms, Operation::CreateKey, json!({"MultiRegion": true, "Policy": policy}))
        .await
        .unwrap();
    let request =
        json!({"KeyId": key["KeyMetadata"]["Arn"], "ReplicaRegion": "us-east-1", "Policy": policy});
    let error = call(&kms, Operation::ReplicateKey, request).await.unwrap_err();
    assert!(error.message.contains("Region us-east-1 cannot parse"), "{error}");
    kms.stop(async {}).await;
}

#[tokio::test]
async fn an_issuer_that_version_7_cannot_parse_waits_for_finalizing() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::RECOVERY_KEYS, "eu-west-1", directory.path()).await;
    let create_role = async |name: &str, issuer: &str| {
        let statement = json!({
            "Effect": "Allow",
            "Principal": {"Federated": format!("arn:aws:iam::111122223333:oidc-provider/{issuer}")},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": {format!("{issuer}:sub"): "pod"}},
        });
        let document = json!({"Statement": statement}).to_string();
        let parameters = [("RoleName", name), ("AssumeRolePolicyDocument", &document)];
        act(&kms, OPERATOR, "CreateRole", &parameters).await
    };
    create_role("usual", "id.example:8443/Tenant").await.unwrap();
    let error = create_role("unusual", "[fd00::1]:8443").await.unwrap_err();
    assert!(error.message.contains("keyward cluster upgrade finalize"), "{error}");

    let (operator, newest) = (caller(OPERATOR, Issuer::Own), RegionVersion::NEWEST.number().into());
    let finalize = |call| kms.cluster.finalize_upgrade(call, newest);
    kms.operate("FinalizeUpgrade", &operator, TIMEOUT, finalize).await.unwrap();
    create_role("unusual", "[fd00::1]:8443").await.unwrap();

    let peer = peer_of_version(RegionVersion::OLDEST);
    LocalRegion::change(&*kms.links, Command::AddRegion { peer }).await.unwrap();
    let lint = act(&kms, OPERATOR, "LintPolicies", &[]).await.unwrap();
    let warned =
        lint["Warnings"].as_array().unwrap().iter().filter(|one| one["Rule"] == "older-region");
    let needs = warned.map(|one| one["Message"].as_str().unwrap().split(',').next().unwrap());
    let expected = [
        "trust policy of role unusual needs Region version 8",
        "trust policy of role usual needs Region version 6",
    ];
    assert_eq!(needs.collect::<Vec<_>>(), expected, "{lint}");
    kms.stop(async {}).await;
}
