//! A Region whose version is too old to be served. `tests/upgrade` opens the data of real releases.

use std::collections::{BTreeMap, BTreeSet};

use keyward_api::actions::ACTIONS;
use keyward_api::{Access, Operation, RPCS};
use keyward_model::{EntityKind, ErrorCode, KmsError, Reason, Timestamp};
use keyward_policy::PolicyKind;
use keyward_regions::LocalRegion;
use keyward_service::NotReady;
use keyward_state::{
    ApprovalRule, BoundPolicy, Command, Document, Entity, PrincipalKinds, RegionVersion, codec,
};
use serde_json::json;

use crate::authorization::{Service, act, call, principal};
use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_version};

/// Makes a change that the Region's own release would have made.
async fn change(kms: &Service, command: Command) {
    LocalRegion::change(&*kms.links, command).await.unwrap();
}

async fn finalize(kms: &Service) -> Result<RegionVersion, KmsError> {
    let finalize = |call| kms.cluster.finalize_upgrade(call, RegionVersion::NEWEST.number().into());
    kms.operate("FinalizeUpgrade", &principal(kms, OPERATOR), TIMEOUT, finalize).await
}

fn is_paused<T>(result: Result<T, KmsError>) -> bool {
    result.is_err_and(|error| {
        error.reason() == Reason::RegionPaused
            && error.code == ErrorCode::UnsupportedOperationException
            && error.message.contains("keyward cluster upgrade finalize")
    })
}

#[tokio::test]
async fn a_paused_region_serves_only_what_leads_to_finalizing() {
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_version(RegionVersion::new(17), "eu-west-1", directory.path()).await;
    let (operator, mut served) = (principal(kms, OPERATOR), BTreeSet::new());
    for rpc in RPCS.iter().filter(|it| matches!(it.access, Access::Operator | Access::AnyPrincipal))
    {
        if !is_paused(kms.operate(rpc.name, &operator, TIMEOUT, async |_| Ok(())).await) {
            served.insert(rpc.name);
        }
    }
    for action in ACTIONS.iter().filter(|it| it.name() != "AssumeRoleWithWebIdentity") {
        if !is_paused(act(kms, OPERATOR, action.name(), &[]).await) {
            served.insert(action.name());
        }
    }
    let expected = "ApproveRequest ClusterStatus DenyRequest FinalizeUpgrade GetCallerIdentity \
                    LintPolicies ListApprovals ListRoots RemoveNode ReviewRequest SaveSnapshot \
                    SubmitShare TransferLeadership";
    assert_eq!(Vec::from_iter(served).join(" "), expected);
    let kinds = PrincipalKinds { user: true, administrator: true, ..PrincipalKinds::default() };
    let arn = USER.parse().unwrap();
    change(kms, Command::CreatePrincipal { arn, kinds, certificate: None }).await;
    assert!(is_paused(call(kms, USER, Operation::CreateKey, &json!({})).await));
    assert!(kms.cluster.own_faults().outage.is_none_or(|it| it.contains("is paused")));
    assert!(matches!(kms.readiness().await, Err(NotReady::Paused(_) | NotReady::NotServing(_))));

    assert_eq!(finalize(kms).await, Ok(RegionVersion::NEWEST));
    call(kms, USER, Operation::CreateKey, &json!({})).await.unwrap();
    kms.stop(async {}).await;
}

/// `apply` panics in a test if it writes a row that the Region's version lacks.
#[tokio::test]
async fn the_two_person_rule_guards_finalizing_at_every_version() {
    let check = async |version| {
        let directory = tempfile::tempdir().unwrap();
        let kms = &region_of_version(version, "eu-west-1", directory.path()).await;
        let second = caller(&format!("{OPERATOR}2"), keyward_authority::Issuer::Own);
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        let certificate = Some((second.serial.clone(), Timestamp(i64::MAX)));
        let arn = second.principal.clone();
        change(kms, Command::CreatePrincipal { arn, kinds, certificate }).await;
        let rule = ApprovalRule {
            operations: ["FinalizeUpgrade".to_owned()].into(),
            approvers: Default::default(),
            valid_seconds: 3600,
        };
        change(kms, Command::SetApprovalRule(Some(rule))).await;

        let pending = finalize(kms).await.unwrap_err();
        assert_eq!(pending.reason(), Reason::ApprovalPending, "{version}: {pending}");
        let id = kms.node().state().approvals().keys().next().unwrap().clone();
        act(kms, OPERATOR, "ApproveRequest", &[("ApprovalId", &id)]).await.unwrap_err();
        let request = keyward_api::ActionRequest {
            action: keyward_api::actions::Action::named("ApproveRequest").unwrap(),
            parameters: [("ApprovalId".to_owned(), id)].into(),
        };
        kms.call_action(&second, &request, &Default::default(), TIMEOUT).await.unwrap();
        assert_eq!(kms.node().state().version(), version);
        assert_eq!(finalize(kms).await, Ok(RegionVersion::NEWEST));
        assert!(kms.node().state().approvals().is_empty(), "{version}");
        kms.stop(async {}).await;
    };
    let versions = RegionVersion::OLDEST.number()..RegionVersion::OLDEST_SERVED.number();
    futures_util::future::join_all(versions.map(RegionVersion::new).map(&check)).await;
}

#[tokio::test]
async fn a_role_that_finalizing_would_open_can_be_corrected() {
    const ISSUER: &str = "token.actions.githubusercontent.com";
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_version(RegionVersion::new(9), "eu-west-1", directory.path()).await;
    let trust = |claim: &str, value: &str| {
        let statement = json!({
            "Effect": "Allow",
            "Principal": {"Federated": format!("arn:aws:iam::111122223333:oidc-provider/{ISSUER}")},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": {format!("{ISSUER}:{claim}"): value}},
        });
        json!({"Statement": statement}).to_string()
    };
    let stored = codec::encode(&(PolicyKind::Trust, "trust policy", trust("ref", "main")));
    let document: Document = codec::decode(&stored).unwrap();
    let arn = "arn:aws:iam::111122223333:role/open";
    let mut role = Entity::new(EntityKind::Role, "111122223333".parse().unwrap(), arn.to_owned());
    role.trust = Some(BoundPolicy { document, principals: BTreeMap::new() });
    change(kms, Command::CreateEntity(Box::new(role))).await;
    let changing = || kms.node().state().changing_roles(RegionVersion::new(9));
    assert!(matches!(&changing()[..], [role] if role.arn == arn && role.is_open));

    let set_trust = async |text: &str| {
        let parameters = [("RoleName", "open"), ("PolicyDocument", text)];
        act(kms, OPERATOR, "UpdateAssumeRolePolicy", &parameters).await
    };
    // The release that the Region came from cannot parse this spelling of an account.
    let principal = json!({"AWS": "arn:aws:sts::111122223333:root"});
    let later = json!({"Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRole"});
    let error = set_trust(&json!({"Statement": later}).to_string()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnsupportedOperationException, "{error}");
    set_trust(&trust("sub", "repo:shop/app:ref:main")).await.unwrap();
    assert_eq!(changing(), []);
    assert!(is_paused(set_trust(&trust("sub", "repo:shop/other:ref:main")).await));
    kms.stop(async {}).await;
}
