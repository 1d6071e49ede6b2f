//! The operations of KMS, each on a key of the kind that it needs.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use keyward_api::{Operation, decode_json, validate};
use keyward_authority::{requested_key, signing_request};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_model::WrappingAlgorithm;
use keyward_model::limits::{OBJECT_ATTRIBUTES_MAX, OBJECT_BYTES_MAX};
use serde_json::{Value as Json, json};

use super::rpcs::CLUSTER;
use super::{Meter, turn};
use crate::authorization::call;
use crate::common::USER;
use crate::fake_token::PIN;

/// Makes calls in turn. The members of each response go into the later requests.
async fn in_turn(meter: &Meter, body: &mut Json, operations: &[Operation]) {
    in_turn_as(meter, USER, body, operations).await;
}

async fn in_turn_as(meter: &Meter, arn: &str, body: &mut Json, operations: &[Operation]) {
    for &operation in operations {
        // Compiles the patterns, which happens only once.
        drop(validate(&decode_json(operation, body.to_string().as_bytes()).unwrap()));
        let response =
            meter.measure(operation.name(), call(&meter.kms, arn, operation, body)).await;
        for (name, value) in response.as_object().into_iter().flatten() {
            body[name] = value.clone();
        }
    }
}

/// Creates a key with these members, and returns the members of requests for it.
async fn new_key(meter: &Meter, body: &Json, members: Json) -> Json {
    let mut body = body.clone();
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    in_turn(meter, &mut body, &[Operation::CreateKey]).await;
    body["KeyId"] = body["KeyMetadata"]["Arn"].take();
    body
}

async fn of_other_keys(meter: &Meter, body: &Json) {
    use Operation as O;
    for (spec, usage, operations) in [
        ("ECC_NIST_P256", "SIGN_VERIFY", [O::Sign, O::Verify]),
        ("HMAC_256", "GENERATE_VERIFY_MAC", [O::GenerateMac, O::VerifyMac]),
        ("ECC_NIST_P521", "KEY_AGREEMENT", [O::GetPublicKey, O::DeriveSharedSecret]),
        ("ML_KEM_1024", "ENCAPSULATE_DECAPSULATE", [O::Encapsulate, O::Decapsulate]),
    ] {
        let mut body = new_key(meter, body, json!({"KeySpec": spec, "KeyUsage": usage})).await;
        in_turn(meter, &mut body, &operations).await;
    }
    let mut imported = new_key(
        meter,
        body,
        json!({"Origin": "EXTERNAL", "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE"}),
    )
    .await;
    in_turn(meter, &mut imported, &[O::GetParametersForImport]).await;
    let public_key = BASE64_STANDARD.decode(imported["PublicKey"].as_str().unwrap()).unwrap();
    let wrapped = keyward_crypto::wrap_for_import(
        WrappingAlgorithm::RsaOaepSha256,
        &public_key,
        &[1; 32],
        &OsEntropy,
    );
    imported["EncryptedKeyMaterial"] = BASE64_STANDARD.encode(wrapped.unwrap()).into();
    in_turn(meter, &mut imported, &[O::ImportKeyMaterial, O::DeleteImportedKeyMaterial]).await;
    let mut shared = new_key(meter, body, json!({"MultiRegion": true})).await;
    in_turn(meter, &mut shared, &[O::ReplicateKey, O::GetKeyReplicationStatus, O::WaitForChange])
        .await;
    until(meter, O::GetKeyReplicationStatus, &shared, |it| {
        it["Regions"].as_array().unwrap().iter().all(|it| it["Creating"] != true)
    })
    .await;
    shared["PrimaryRegion"] = "us-east-1".into();
    in_turn(meter, &mut shared, &[O::UpdatePrimaryRegion]).await;
}

async fn of_a_store(meter: &Meter) {
    use Operation as O;
    let mut body = json!({"CustomKeyStoreName": "n".repeat(256), "CloudHsmClusterId": CLUSTER, "KeyStorePassword": PIN});
    in_turn(
        meter,
        &mut body,
        &[O::CreateCustomKeyStore, O::UpdateCustomKeyStore, O::ConnectCustomKeyStore],
    )
    .await;
    until_store_is(meter, "CONNECTED").await;
    in_turn(meter, &mut json!({}), &[O::DescribeCustomKeyStores]).await;
    in_turn(meter, &mut body, &[O::DisconnectCustomKeyStore]).await;
    until_store_is(meter, "DISCONNECTED").await;
    in_turn(meter, &mut body, &[O::DeleteCustomKeyStore]).await;
}

async fn of_objects(meter: &Meter, key: &Json) {
    use Operation as O;
    let (kms, client) = (&meter.kms, USER.replace("app", "kmip/disk"));
    kms.certificates.open_kmip_certificate(&[]).await.unwrap();
    let public_key = requested_key(&signing_request().unwrap().1).unwrap();
    let mut body = json!({"KeyId": key, "ClientName": "disk", "PublicKey": BASE64_STANDARD.encode(public_key)});
    in_turn(meter, &mut body, &[O::AddKmipClient, O::ListKmipClients]).await;
    let attributes =
        |count: usize| Json::from_iter((0..count).map(|at| (format!("x-{at}"), "v".repeat(250))));
    let mut object = json!({
        "KeyId": key, "ObjectType": "SymmetricKey", "Algorithm": 3, "Length": 256, "UsageMask": 12,
        "State": "Active", "Attributes": attributes(OBJECT_ATTRIBUTES_MAX),
    });
    for at in 0..100 {
        object["ObjectId"] = format!("{at:0>127}").into();
        in_turn(meter, &mut object, &[O::CreateObject]).await;
    }
    in_turn(meter, &mut json!({"KeyId": key, "Limit": 100}), &[O::ListObjects]).await;
    let data = BASE64_STANDARD.encode([1; OBJECT_BYTES_MAX]);
    (object["Mode"], object["Data"], object["AdditionalData"]) =
        ("GCM".into(), json!(data), json!(data));
    object["State"] = "Deactivated".into();
    let of_client = [
        O::DescribeObject,
        O::OpenObject,
        O::EncryptWithObject,
        O::DecryptWithObject,
        O::UpdateObject,
        O::DestroyObject,
    ];
    in_turn_as(meter, &client, &mut object, &of_client).await;
    in_turn(meter, &mut object, &[O::RestoreObject]).await;
    in_turn(meter, &mut body, &[O::RemoveKmipClient]).await;
}

async fn until_store_is(meter: &Meter, state: &str) {
    until(meter, Operation::DescribeCustomKeyStores, &json!({}), |it| {
        it["CustomKeyStores"][0]["ConnectionState"] == state
    })
    .await;
}

async fn until(meter: &Meter, operation: Operation, body: &Json, holds: impl Fn(&Json) -> bool) {
    for _ in 0..3000 {
        if call(&meter.kms, USER, operation, body).await.is_ok_and(|it| holds(&it)) {
            return;
        }
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
    panic!("{operation:?} never gave the awaited response");
}

pub async fn call_all(meter: &Meter, body: Json) {
    of_other_keys(meter, &body).await;
    of_a_store(meter).await;
    let key = call(&meter.kms, USER, Operation::CreateKey, &json!({})).await.unwrap();
    of_objects(meter, &key["KeyMetadata"]["Arn"]).await;
    in_turn(
        meter,
        &mut body.clone(),
        &[Operation::PutKeyPolicy, Operation::CreateGrant, Operation::RevokeGrant],
    )
    .await;
    let mut rest =
        Vec::from_iter(Operation::ALL.iter().copied().filter(|it| !meter.has(it.name())));
    rest.sort_by_key(|it| turn(it.name()));
    for operation in rest {
        let mut body = body.clone();
        match operation {
            Operation::CreateAlias => body["AliasName"] = format!("alias/{:n>250}", "").into(),
            Operation::ListAliases => drop(body["KeyId"].take()),
            Operation::ListGrants => drop(body["GrantId"].take()),
            _ => {}
        }
        in_turn(meter, &mut body, &[operation]).await;
    }
}
