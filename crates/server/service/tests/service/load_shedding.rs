//! The limits on calls in flight.

use std::sync::Arc;

use keyward_api::actions::Action;
use keyward_api::{ActionRequest, CreateKeyRequest, WaitForChangeRequest};
use keyward_authority::Issuer;
use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode;
use keyward_model::limits::CALLS_IN_FLIGHT_MAX;
use keyward_service::{Call, Pipeline, Trace};

use crate::access_keys::user;
use crate::common::{OPERATOR, TIMEOUT, caller, region_of_one};

#[tokio::test]
async fn waiting_calls_do_not_count_against_the_limit_of_other_calls() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let pipeline = Pipeline::new(Arc::clone(&kms));
    let call = |request| pipeline.handle(Call::new(user(&kms), request, TIMEOUT));
    let wait = || call(WaitForChangeRequest::default().into());

    // A call is in flight until its future is dropped.
    let _waits: Vec<_> = (0..CALLS_IN_FLIGHT_MAX).map(|_| wait()).collect();
    assert_eq!(wait().await.unwrap_err().code, ErrorCode::ThrottlingException);
    call(CreateKeyRequest::default().into()).await.unwrap();
}

#[tokio::test]
async fn operators_work_while_keys_and_identities_are_overloaded() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let (pipeline, user, trace) = (Pipeline::new(Arc::clone(&kms)), user(&kms), Trace::default());
    let action = Action::named("GetCallerIdentity").unwrap();
    let request = ActionRequest { action, parameters: [].into() };
    let operation = || {
        pipeline.handle(Call::new(Arc::clone(&user), CreateKeyRequest::default().into(), TIMEOUT))
    };
    let action = || kms.call_action(&user, &request, &trace, TIMEOUT);

    let _flood: Vec<_> = (0..CALLS_IN_FLIGHT_MAX).map(|_| (operation(), action())).collect();
    assert_eq!(operation().await.unwrap_err().code, ErrorCode::ThrottlingException);
    assert_eq!(action().await.err().unwrap().code, ErrorCode::ThrottlingException);
    let operator = caller(OPERATOR, Issuer::Own);
    kms.operate("ClusterStatus", &operator, TIMEOUT, |call| kms.cluster.cluster_status(call))
        .await
        .unwrap();
    kms.operate("ListQuotas", &operator, TIMEOUT, |call| kms.quotas.list_quotas(call, |_| ()))
        .await
        .unwrap();
}

#[tokio::test]
async fn only_status_and_repair_work_without_a_lease() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    kms.node().stop().await;
    while kms.node().admit_now().is_ok() {
        RealEnv.sleep(TIMEOUT / 1000).await;
    }
    let (operator, timeout) = (caller(OPERATOR, Issuer::Own), TIMEOUT / 100);
    for (rpc, is_served) in
        [("ClusterStatus", true), ("ListRoots", true), ("SubmitShare", true), ("ListQuotas", false)]
    {
        let result = kms.operate(rpc, &operator, timeout, |_| async { Ok(()) }).await;
        assert_eq!(result.is_ok(), is_served, "{rpc}: {result:?}");
    }
}
