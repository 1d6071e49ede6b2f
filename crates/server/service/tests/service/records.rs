//! Throttled calls, and changes while the audit trail takes no records.

use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use keyward_api::CreateKeyRequest;
use keyward_audit::Filter;
use keyward_audit::testing::FaultyFiles;
use keyward_authority::Issuer;
use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode;
use keyward_service::{Call, Pipeline};
use keyward_state::RegionVersion;

use crate::access_keys::user;
use crate::authorization::act;
use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_one, region_on_files};

async fn wait_until(what: &str, condition: impl Fn() -> bool + Sync) {
    let holds = async {
        while !condition() {
            RealEnv.sleep(Duration::from_millis(10)).await;
        }
    };
    RealEnv.timeout(3 * TIMEOUT, holds).await.expect(what);
}

#[tokio::test]
async fn a_call_beyond_the_rate_of_actions_is_throttled_and_recorded() {
    let (directory, disk) = (Path::new("/audit"), FaultyFiles::new());
    let files = Arc::new(disk.clone());
    let kms = region_on_files(RegionVersion::NEWEST, "eu-west-1", directory, files).await;
    let (user, mut refusal) = (caller(USER, Issuer::Own), None);
    // The bucket can refill between its last token and the call.
    for _ in 0..20 {
        assert!((0..100_000).any(|_| kms.identities.check_action_rate(&user).is_err()));
        refusal = act(&kms, USER, "GetCallerIdentity", &[]).await.err();
        if refusal.is_some() {
            break;
        }
    }
    assert_eq!(refusal.map(|error| error.code), Some(ErrorCode::ThrottlingException));
    kms.audit().close(&RealEnv).await;
    let filter = Filter { name: Some("GetCallerIdentity".to_owned()), ..Filter::default() };
    let records = keyward_audit::read(Arc::new(disk), directory, filter).unwrap();
    assert_eq!(records.flatten().filter(|record| record.line.contains("Rate exceeded")).count(), 1);
}

#[tokio::test]
async fn a_change_is_recorded_once_the_trail_recovers_whether_its_caller_waits_or_not() {
    let (directory, disk) = (Path::new("/audit"), FaultyFiles::new());
    let files = Arc::new(disk.clone());
    let kms = region_on_files(RegionVersion::NEWEST, "eu-west-1", directory, files).await;
    let names = ["waits", "disconnects"];
    let parameters = names.map(|name| [("UserName", name)]);
    let [waits, disconnects] = parameters.each_ref().map(|parameters| {
        let mut call = Box::pin(act(&kms, OPERATOR, "CreateUser", parameters));
        assert!(call.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        call
    });
    disk.set_faults(|faults| faults.failing_syncs = true);
    // The sync of this call's record fails, unless an earlier one does.
    drop(act(&kms, USER, "GetCallerIdentity", &[]).await);
    wait_until("the trail fails", || kms.audit().failing().is_some()).await;
    drop(disconnects);
    assert!(waits.await.unwrap_err().outcome_unknown);

    disk.set_faults(|faults| faults.failing_syncs = false);
    for name in names {
        let is_recorded = || {
            let filter = Filter { name: Some("CreateUser".to_owned()), ..Filter::default() };
            let records = keyward_audit::read(Arc::new(disk.clone()), directory, filter).unwrap();
            records.flatten().any(|record| record.line.contains(&format!(r#""userName":"{name}""#)))
        };
        wait_until(name, is_recorded).await;
    }
}

#[tokio::test]
async fn the_record_of_a_new_key_names_it_although_its_caller_has_disconnected() {
    let (directory, disk) = (Path::new("/audit"), FaultyFiles::new());
    let files = Arc::new(disk.clone());
    let kms = region_on_files(RegionVersion::NEWEST, "eu-west-1", directory, files).await;
    let pipeline = Pipeline::new(Arc::clone(&kms));
    let create =
        || pipeline.handle(Call::new(user(&kms), CreateKeyRequest::default().into(), TIMEOUT));
    let keys = || kms.node().state().list_keys(user(&kms).principal.account(), None, 9).items;
    // With the domain key open, a call first waits for Raft.
    create().await.unwrap();
    let mut disconnects = create();
    assert!(disconnects.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    wait_until("the second key exists", || keys().len() == 2).await;
    drop(disconnects);

    kms.audit().close(&RealEnv).await;
    let filter = Filter { name: Some("CreateKey".to_owned()), ..Filter::default() };
    let records = keyward_audit::read(Arc::new(disk), directory, filter).unwrap();
    let lines: Vec<_> = records.flatten().map(|record| record.line).collect();
    assert!(lines[1].contains("disconnected"), "{lines:?}");
    for key in keys() {
        let naming = lines.iter().filter(|line| line.contains(&format!(":key/{key}")));
        assert_eq!(naming.count(), 1, "{key}: {lines:?}");
    }
}

#[tokio::test]
async fn an_approved_call_does_not_go_on_without_the_record_of_its_approval() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let (operator, kinds) = (caller(OPERATOR, Issuer::Own), ["operator".to_owned()]);
    let second = format!("{OPERATOR}2");
    kms.operate("CreatePrincipal", &operator, TIMEOUT, |call| {
        kms.identities.create_principal(call, &second, &kinds, None, None)
    })
    .await
    .unwrap();
    let administrator =
        [("UserName", "app"), ("PolicyArn", "arn:aws:iam::aws:policy/AdministratorAccess")];
    act(&kms, OPERATOR, "AttachUserPolicy", &administrator).await.unwrap();
    act(&kms, OPERATOR, "SetApprovalRule", &[("Operations.member.1", "CreateGroup")])
        .await
        .unwrap();
    let create = || act(&kms, USER, "CreateGroup", &[("GroupName", "guarded")]);
    create().await.unwrap_err();
    let id = kms.node().state().approvals().values().next().unwrap().id.clone();
    act(&kms, &second, "ApproveRequest", &[("ApprovalId", &id)]).await.unwrap();

    // A closed trail rejects records, like a full one, but does not reject calls at their start.
    kms.audit().close(&RealEnv).await;
    let error = create().await.unwrap_err();
    assert!(error.message.contains("audit trail") && !error.outcome_unknown, "{error}");
    let state = kms.node().state();
    assert!(state.approvals()[&id].used_by.is_some(), "the approval was used");
    assert!(state.entities_at("arn:aws:iam::111122223333:group/guarded").next().is_none());
}
