//! Retries in a Region whose version has no receipts. `tests/clients/test_retries.py` has the rest.

use std::sync::Arc;

use keyward_api::{
    CreateGrantRequest, CreateKeyRequest, Request, RotateKeyOnDemandRequest,
    ScheduleKeyDeletionRequest,
};
use keyward_authority::Issuer;
use keyward_service::{Call, InvocationId, Pipeline};
use keyward_state::RegionVersion;

use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_version};

#[tokio::test]
async fn before_version_6_a_retry_of_a_change_to_keys_gets_the_same_result() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_version(RegionVersion::GUARDS, "eu-west-1", directory.path()).await;
    let authority = kms.node().state().authorities().next().unwrap().fingerprint;
    let user = caller(USER, Issuer::Outside(authority));
    let pipeline = Pipeline::on_host(Arc::clone(&kms));
    let call = async |request: Request| {
        let call = Call::new(Arc::clone(&user), request, TIMEOUT);
        let invocation_id = InvocationId::of(b"one");
        format!("{:?}", pipeline.handle(Call { invocation_id, ..call }).await.unwrap())
    };
    let twice = async |request: &dyn Fn() -> Request| {
        assert_eq!(call(request()).await, call(request()).await);
    };
    twice(&|| CreateKeyRequest::default().into()).await;
    let key = kms.node().state().keys().next().unwrap().id;
    let grant = CreateGrantRequest {
        key_id: key.to_string(),
        grantee_principal: USER.to_owned(),
        operations: vec!["Encrypt".to_owned()],
        ..Default::default()
    };
    twice(&|| grant.clone().into()).await;
    let rotation = RotateKeyOnDemandRequest { key_id: key.to_string(), ..Default::default() };
    twice(&|| rotation.clone().into()).await;
    let deletion = ScheduleKeyDeletionRequest { key_id: key.to_string(), ..Default::default() };
    twice(&|| deletion.clone().into()).await;

    // The upgrade is finalized between two attempts.
    kms.operate("FinalizeUpgrade", &caller(OPERATOR, Issuer::Own), TIMEOUT, |call| {
        kms.cluster.finalize_upgrade(call, RegionVersion::SAFE_RETRIES.number().into())
    })
    .await
    .unwrap();
    call(CreateKeyRequest::default().into()).await;
    let state = kms.node().state();
    assert_eq!((state.key_count(), state.grants_of(key, None).count()), (1, 1));
    assert_eq!(state.key(&key).unwrap().materials.len(), 2);
}
