//! An access key from its creation to its deletion, as the server of AWS's protocol uses it.

use std::sync::Arc;

use keyward_api::CreateKeyRequest;
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_model::ErrorCode;
use keyward_service::{AccessKeyScope, Call, Caller, Kms, Pipeline};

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
    let (id, secret) = kms
        .operate("CreateAccessKey", &operator, TIMEOUT, |call| {
            kms.identities.create_access_key(call, USER, AccessKeyScope::Local)
        })
        .await
        .unwrap();
    assert!(id.len() == 20 && id.starts_with("AKIA"), "{id}");
    assert_eq!(secret.len(), 40);
    let find = async |id: &str| kms.identities.find_access_key(id, None).await.unwrap();
    assert!(find("AKIAIOSFODNN7EXAMPLE").await.is_none());

    let pipeline = Pipeline::new(Arc::clone(&kms));
    let key = find(&id).await.unwrap();
    let scope = "20260101/eu-west-1/kms/aws4_request";
    let derived = keyward_service::SigningKey::derive(secret.as_bytes(), scope);
    let opened = key.secret.clone().unwrap();
    assert!(
        key.caller.principal.as_str() == USER
            && opened.signing_key(scope).expose() == derived.expose()
    );
    let again = find(&id).await.unwrap();
    assert!(Arc::ptr_eq(&again.secret.unwrap(), &opened), "the secret was opened twice");
    let create_key =
        || Call::new(Arc::clone(&key.caller), CreateKeyRequest::default().into(), TIMEOUT);
    pipeline.handle(create_key()).await.unwrap();

    let is_same = |id: &str, token| kms.identities.has_same_secret(&key.caller, id, token);
    assert!(is_same(&id, None) && !is_same(&id, Some(b"a token")));
    let namesake = keyward_service::Caller::of_access_key(key.caller.principal.clone(), &id);
    assert!(!kms.identities.has_same_secret(&namesake, &id, None));

    // A call whose signature was verified just before the access key was disabled is rejected too.
    kms.operate("SetAccessKeyStatus", &operator, TIMEOUT, |call| {
        kms.identities.set_access_key_status(call, id.clone(), "Inactive")
    })
    .await
    .unwrap();
    assert!(find(&id).await.is_none() && !is_same(&id, None));
    let rejected = pipeline.handle(create_key()).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::UnrecognizedClientException);
    kms.operate("SetAccessKeyStatus", &operator, TIMEOUT, |call| {
        kms.identities.set_access_key_status(call, id.clone(), "Active")
    })
    .await
    .unwrap();
    pipeline.handle(create_key()).await.unwrap();

    // Access keys still open after a rotation of the domain key.
    kms.operate("RotateDomainKey", &operator, TIMEOUT, |call| kms.cluster.rotate_domain_key(call))
        .await
        .unwrap();
    let (second, _) = kms
        .operate("CreateAccessKey", &operator, TIMEOUT, |call| {
            kms.identities.create_access_key(call, USER, AccessKeyScope::Local)
        })
        .await
        .unwrap();
    assert!(find(&second).await.is_some() && find(&id).await.is_some());
    assert!(!is_same(&second, None));
    let (listed, marker) = kms
        .operate("ListAccessKeys", &operator, TIMEOUT, |call| {
            kms.identities.list_access_keys(call, Some(USER), None)
        })
        .await
        .unwrap();
    assert!(listed.len() == 2 && marker.is_none());
    kms.operate("DeleteAccessKey", &operator, TIMEOUT, |call| {
        kms.identities.delete_access_key(call, id.clone())
    })
    .await
    .unwrap();
    assert!(find(&id).await.is_none() && pipeline.handle(create_key()).await.is_err());
}
