//! The limits on calls in flight.

use std::sync::Arc;

use keyward_api::{CreateKeyRequest, WaitForChangeRequest};
use keyward_model::ErrorCode;
use keyward_model::limits::CALLS_IN_FLIGHT_MAX;
use keyward_service::{Call, Pipeline};

use crate::access_keys::user;
use crate::common::{TIMEOUT, region_of_one};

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
