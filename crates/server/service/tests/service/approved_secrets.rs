//! An approval for one PIN or secret is none for another.

use keyward_api::Operation;
use keyward_authority::{Issuer, signing_request};
use keyward_model::Reason;
use serde_json::json;

use crate::authorization::{act, call};
use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_one};

#[tokio::test]
async fn another_secret_needs_another_approval() {
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_one(directory.path()).await;
    let (second, kinds, csr) =
        (format!("{OPERATOR}2"), ["operator".to_owned()], signing_request().unwrap().1);
    let create = |call| kms.identities.create_principal(call, &second, &kinds, Some(&csr), None);
    kms.operate("CreatePrincipal", &caller(OPERATOR, Issuer::Own), TIMEOUT, create).await.unwrap();
    act(kms, OPERATOR, "SetApprovalRule", &[("Operations.member.1", "UpdateCustomKeyStore")])
        .await
        .unwrap();
    let approval_id = async |pin: &str, secret: &str| {
        let credential =
            json!({"AccessKeyId": "A".repeat(20), "RawSecretAccessKey": secret.repeat(43)});
        let body = json!({"CustomKeyStoreId": "cks-1234567890abcdef0", "KeyStorePassword": pin, "XksProxyAuthenticationCredential": credential});
        let error = call(kms, USER, Operation::UpdateCustomKeyStore, &body).await.unwrap_err();
        assert_eq!(error.reason, Reason::ApprovalPending, "{error}");
        error.subject.unwrap()
    };
    let first = approval_id("1234567", "a").await;
    assert_eq!(approval_id("1234567", "a").await, first);
    for other in [approval_id("7654321", "a").await, approval_id("1234567", "b").await] {
        assert_ne!(other, first);
    }
}
