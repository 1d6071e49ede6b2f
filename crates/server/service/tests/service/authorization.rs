//! Every operation and every action, called with and without its permission.

use std::sync::Arc;

use keyward_api::actions::{ACTIONS, Action};
use keyward_api::{Access, ActionRequest, Operation, decode_json, encode_json};
use keyward_authority::{Issuer, fingerprint};
use keyward_env::RealEnv;
use keyward_model::{ErrorCode, KmsError};
use keyward_service::{Call, Caller, Kms, Pipeline, Trace};
use serde_json::{Value as Json, json};

use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_one};

pub type Service = Arc<Kms<RealEnv>>;

pub fn principal(kms: &Service, arn: &str) -> Arc<Caller> {
    if let Some(client) = kms.node().state().kmip_clients().find(|it| it.arn.as_str() == arn) {
        let own = &client.certificates[0];
        let serial = own.fingerprint.to_vec();
        return Arc::new(Caller::new(
            client.arn.clone(),
            serial,
            own.not_after,
            Issuer::Registered,
        ));
    }
    if arn == OPERATOR {
        return caller(arn, Issuer::Own);
    }
    let facts = kms.node().state().region.clone().unwrap();
    caller(arn, Issuer::Outside(fingerprint(&facts.ca_certificate)))
}

/// Creates a user without permissions, for whom [`principal`] has a certificate.
pub async fn create_user(kms: &Service, name: &str) {
    let (arn, kinds) = (USER.replace("app", name), ["user".to_owned()]);
    kms.operate("CreatePrincipal", &principal(kms, OPERATOR), TIMEOUT, |call| {
        kms.identities.create_principal(call, &arn, &kinds, None, None)
    })
    .await
    .unwrap();
    let policy = ("PolicyArn", "arn:aws:iam::aws:policy/KeywardKeyUser");
    act(kms, OPERATOR, "DetachUserPolicy", &[("UserName", name), policy]).await.unwrap();
}

pub async fn call(
    kms: &Service,
    arn: &str,
    operation: Operation,
    body: &Json,
) -> Result<Json, KmsError> {
    let request = decode_json(operation, body.to_string().as_bytes()).unwrap();
    let response = Pipeline::new(Arc::clone(kms))
        .handle(Call::new(principal(kms, arn), request, TIMEOUT))
        .await?;
    Ok(serde_json::from_slice(&encode_json(&response)).unwrap_or_default())
}

pub async fn act(
    kms: &Service,
    arn: &str,
    action: &str,
    parameters: &[(&str, &str)],
) -> Result<(), KmsError> {
    let parameters =
        parameters.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let request = ActionRequest { action: Action::named(action).unwrap(), parameters };
    kms.call_action(&principal(kms, arn), &request, &Trace::default(), TIMEOUT).await.map(drop)
}

/// Creates a key with an alias and a grant. Returns the members of a valid request of any operation.
pub async fn members_for_new_key(kms: &Service, policy: Json) -> Json {
    let key = &call(kms, USER, Operation::CreateKey, &json!({"Policy": policy})).await.unwrap()["KeyMetadata"];
    let (arn, alias) = (&key["Arn"], format!("alias/{}", key["KeyId"].as_str().unwrap()));
    let mut body = json!({
        "KeyId": arn, "TargetKeyId": arn, "DestinationKeyId": arn, "AliasName": alias,
        "Description": "", "Tags": [], "TagKeys": [], "Policy": "{}", "Change": "x",
        "ReplicaRegion": "us-east-1", "PrimaryRegion": "us-east-1", "NumberOfBytes": 16,
        "KeyPairSpec": "ECC_NIST_P256", "SigningAlgorithm": "ECDSA_SHA_256",
        "MacAlgorithm": "HMAC_SHA_256", "KeyAgreementAlgorithm": "ECDH",
        "EncapsulationAlgorithm": "ML_KEM", "WrappingAlgorithm": "RSAES_OAEP_SHA_256",
        "WrappingKeySpec": "RSA_2048", "GranteePrincipal": USER, "RetiringPrincipal": USER,
        "Operations": ["Decrypt"], "ObjectId": "1", "ObjectType": "SecretData", "Mode": "GCM",
        "ClientName": "disk",
    });
    let blobs = "Plaintext Message Signature Mac PublicKey ImportToken EncryptedKeyMaterial";
    blobs.split(' ').for_each(|name| body[name] = "AQID".into());
    body["SharedSecretCiphertextBlob"] = "AQID".repeat(256).into();
    call(kms, USER, Operation::CreateAlias, &body).await.unwrap();
    for (operation, member) in
        [(Operation::Encrypt, "CiphertextBlob"), (Operation::CreateGrant, "GrantId")]
    {
        body[member] = call(kms, USER, operation, &body).await.unwrap()[member].take();
    }
    body
}

fn is_denied<T>(result: &Result<T, KmsError>) -> bool {
    result.as_ref().is_err_and(|error| error.code == ErrorCode::AccessDeniedException)
}

#[tokio::test]
async fn every_operation_is_open_to_exactly_the_callers_that_it_declares() {
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_one(directory.path()).await;
    let [admin, user, nobody] = ["admin", "user", "nobody"].map(|name| USER.replace("app", name));
    let outsider = "arn:aws:iam::444455556666:user/outsider";
    for (arn, kinds) in
        [(&*admin, "administrator"), (&user, "user"), (outsider, "administrator user")]
    {
        let kinds: Vec<_> = kinds.split(' ').map(str::to_owned).collect();
        kms.operate("CreatePrincipal", &principal(kms, OPERATOR), TIMEOUT, |call| {
            kms.identities.create_principal(call, arn, &kinds, None, None)
        })
        .await
        .unwrap();
    }
    create_user(kms, "nobody").await;
    let public =
        json!(r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"*","Resource":"*"}}"#);
    for operation in Operation::ALL.iter().copied() {
        let access = operation.rpc().access;
        // Adding a KMIP client also needs kms:Decrypt.
        let uses_key = access == Access::KeyUser || operation == Operation::AddKmipClient;
        let mut cases = vec![
            (&*nobody, Json::Null, false),
            (&user, Json::Null, access != Access::KeyAdministrator),
            (&admin, Json::Null, !uses_key),
            (&admin, public.clone(), !uses_key),
            (OPERATOR, public.clone(), false),
        ];
        // An alias name belongs to the caller's account.
        if operation.has_key()
            && !matches!(operation, Operation::DeleteAlias | Operation::UpdateAlias)
        {
            cases.extend([
                (outsider, Json::Null, false),
                (outsider, public.clone(), operation.works_across_accounts()),
            ]);
        }
        for (arn, policy, is_allowed) in cases {
            let members = match operation.name().ends_with("CustomKeyStore") {
                true => json!({"CustomKeyStoreId": "none", "CustomKeyStoreName": "none"}),
                false => members_for_new_key(kms, policy).await,
            };
            let result = call(kms, arn, operation, &members).await;
            // None of these callers is a KMIP client.
            let is_allowed = is_allowed && !operation.is_only_for_clients();
            assert_eq!(!is_denied(&result), is_allowed, "{operation:?} by {arn}: {result:?}");
        }
    }
}

#[tokio::test]
async fn a_principal_without_iam_permissions_can_call_only_the_actions_that_need_none() {
    let directory = tempfile::tempdir().unwrap();
    let kms = &region_of_one(directory.path()).await;
    let (hash, mut not_denied) = ("0".repeat(64), Vec::new());
    for action in ACTIONS {
        let parameters = action.required.split_whitespace().map(|name| {
            (
                name,
                match name {
                    "Tags" | "TagKeys" | "ThumbprintList" => "",
                    "Status" => "Active",
                    "VersionId" => "v1",
                    "SourceAccount" => "111122223333",
                    "SecretSha256" => &hash,
                    "PolicyArn" | "PermissionsBoundary" => "arn:aws:iam::111122223333:policy/p",
                    "RoleArn" => "arn:aws:iam::111122223333:role/r",
                    "OpenIDConnectProviderArn" => "arn:aws:iam::111122223333:oidc-provider/a.test",
                    _ => &hash[..32],
                },
            )
        });
        if !is_denied(&act(kms, USER, action.name(), &parameters.collect::<Vec<_>>()).await) {
            not_denied.push(action.name());
        }
    }
    // SearchKeys needs a permission of KMS. The last two fail earlier, because the approval does
    // not exist.
    assert_eq!(
        not_denied,
        [
            "GetCallerIdentity",
            "GetSessionToken",
            "SearchKeys",
            "CheckPermissions",
            "ListApprovals",
            "ApproveRequest",
            "DenyRequest"
        ]
    );
}
