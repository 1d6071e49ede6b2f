//! An access key from its creation to its deletion, as the server of AWS's protocol uses it.

use std::sync::Arc;

use keyward_api::CreateKeyRequest;
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_model::ErrorCode;
use keyward_service::{AccessKeyScope, Call, Caller, Handler, Kms, stack};

use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_one};

/// Returns [`USER`] with a certificate of the outside authority.
pub fn user(kms: &Kms<RealEnv>) -> Arc<Caller> {
    let authority = fingerprint(&kms.node().state().region.as_ref().unwrap().ca_certificate);
    caller(USER, Issuer::Outside(authority))
}

#[tokio::test]
async fn an_access_key_works_until_it_is_disabled_or_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let kms = region_of_one(directory.path()).await;
    let operator = caller(OPERATOR, Issuer::Own);
    let (id, secret) =
        kms.create_access_key(&operator, USER, AccessKeyScope::Local, TIMEOUT).await.unwrap();
    assert!(id.len() == 20 && id.starts_with("AKIA"), "{id}");
    assert_eq!(secret.len(), 40);
    let find = async |id: &str| kms.find_access_key(id, None).await.unwrap();
    assert!(find("AKIAIOSFODNN7EXAMPLE").await.is_none());

    let stack = stack(Arc::clone(&kms));
    let key = find(&id).await.unwrap();
    assert!(key.caller.principal.as_str() == USER && **key.secret == *secret.as_bytes());
    let again = find(&id).await.unwrap();
    assert!(Arc::ptr_eq(&again.secret, &key.secret), "the secret was opened twice");
    let create_key =
        || Call::new(Arc::clone(&key.caller), CreateKeyRequest::default().into(), TIMEOUT);
    stack.handle(create_key()).await.unwrap();

    // A call whose signature was verified just before the access key was disabled is rejected too.
    kms.set_access_key_status(&operator, id.clone(), "Inactive", TIMEOUT).await.unwrap();
    assert!(find(&id).await.is_none());
    let rejected = stack.handle(create_key()).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::UnrecognizedClientException);
    kms.set_access_key_status(&operator, id.clone(), "Active", TIMEOUT).await.unwrap();
    stack.handle(create_key()).await.unwrap();

    // Access keys still open after a rotation of the domain key.
    kms.rotate_domain_key(&operator, TIMEOUT).await.unwrap();
    let (second, _) =
        kms.create_access_key(&operator, USER, AccessKeyScope::Local, TIMEOUT).await.unwrap();
    assert!(find(&second).await.is_some() && find(&id).await.is_some());
    let (listed, marker) =
        kms.list_access_keys(&operator, Some(USER), None, TIMEOUT).await.unwrap();
    assert!(listed.len() == 2 && marker.is_none());
    kms.delete_access_key(&operator, id.clone(), TIMEOUT).await.unwrap();
    assert!(find(&id).await.is_none() && stack.handle(create_key()).await.is_err());
}
