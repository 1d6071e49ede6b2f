//! Tests of requests and responses in JSON, against AWS's model.

use std::collections::BTreeSet;

use keyward_model::Timestamp;
use serde_json::{Value as Json, json};

use super::*;
use crate::messages::*;

#[path = "../../../../../tests/support/fuzz.rs"]
mod fuzz;

const KEY: &str = "1234abcd-12ab-34cd-56ef-1234567890ab";
const ARN: &str = "arn:aws:kms:us-east-2:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

fn model() -> Json {
    serde_json::from_str(include_str!("../../aws/kms-2014-11-01.json")).expect("JSON")
}

/// Returns the name of the shape of an operation's input or output, if AWS has one.
fn shape_of<'a>(model: &'a Json, operation: Operation, side: &str) -> Option<&'a str> {
    model["operations"][operation.name()][side]["shape"].as_str()
}

/// Returns a value of a shape. A structure has all members that Keyward supports.
fn sample(model: &Json, shape: &str) -> Json {
    let shape = &model["shapes"][shape];
    let nested = |of: &Json| sample(model, of["shape"].as_str().expect("a shape"));
    match shape["type"].as_str().expect("a type") {
        "string" => json!("text"),
        "integer" => json!(7),
        "boolean" => json!(true),
        "blob" => json!("AQID"),
        "timestamp" => json!(1.5),
        "list" => json!([nested(&shape["member"])]),
        "map" => json!({"name": nested(&shape["value"])}),
        "structure" => {
            let members = shape["members"].as_object().expect("members");
            members
                .iter()
                .filter(|(name, _)| UNSUPPORTED_MEMBERS.iter().all(|(other, _)| name != other))
                .map(|(name, of)| (name.clone(), nested(of)))
                .collect()
        }
        other => panic!("unknown type {other}"),
    }
}

/// Checks that a value has the type of a shape, and that AWS has all its members.
fn check(model: &Json, name: &str, value: &Json) {
    let shape = &model["shapes"][name];
    let nested = |of: &Json, value: &Json| {
        let of = of["shape"].as_str().unwrap_or_else(|| panic!("{name} has no member for {value}"));
        check(model, of, value);
    };
    let fits = match shape["type"].as_str().expect("a type") {
        "string" | "blob" => value.is_string(),
        "integer" => value.is_i64(),
        "map" => value.is_object(),
        "boolean" => value.is_boolean(),
        "timestamp" => value.is_f64(),
        "list" => {
            value.as_array().expect(name).iter().for_each(|item| nested(&shape["member"], item));
            true
        }
        "structure" => {
            let members = value.as_object().expect(name).iter();
            members.for_each(|(member, value)| nested(&shape["members"][member], value));
            true
        }
        other => panic!("unknown type {other}"),
    };
    assert!(fits, "{value} is no {name}");
}

/// Returns the value of a request's member as AWS writes it.
fn written(value: crate::Value<'_>) -> Json {
    match value {
        crate::Value::Absent => Json::Null,
        crate::Value::Text(text) => json!(text),
        crate::Value::Number(number) => json!(number),
        crate::Value::Date(time) => json!(time.0 as f64 / 1000.0),
        crate::Value::Flag(flag) => json!(flag),
        crate::Value::Bytes(bytes) => json!(BASE64.encode(bytes)),
        crate::Value::Map(map) => json!(map),
        crate::Value::Texts(texts) => json!(texts),
        crate::Value::Constraints(of) => {
            json!({"EncryptionContextEquals": of.encryption_context_equals,
            "EncryptionContextSubset": of.encryption_context_subset, "SourceArn": of.source_arn})
        }
        crate::Value::Credential(of) => {
            json!({"AccessKeyId": of.access_key_id, "RawSecretAccessKey": of.raw_secret_access_key})
        }
        crate::Value::Tags(tags) => {
            let tag = |tag: &Tag| json!({"TagKey": tag.tag_key, "TagValue": tag.tag_value});
            tags.iter().map(tag).collect()
        }
    }
}

#[test]
fn every_member_has_the_name_and_type_of_aws() {
    let (model, mut not_in_aws, mut ignored) = (model(), Vec::new(), BTreeSet::new());
    for operation in Operation::ALL {
        let Some(input) = shape_of(&model, *operation, "input") else { continue };
        let body = sample(&model, input);
        let mut rest = body.as_object().expect("an object").clone();
        let request = decode_json(*operation, body.to_string().as_bytes()).expect("a request");
        request.visit(&mut |member, value| {
            let name = rest.keys().find(|name| name.eq_ignore_ascii_case(member.name)).cloned();
            match name.and_then(|name| rest.remove_entry(&name)) {
                Some((name, sent)) => assert_eq!(written(value), sent, "{operation:?}: {name}"),
                None => not_in_aws.push(member.name),
            }
        });
        ignored.extend(rest.into_iter().map(|(name, _)| name));
    }
    assert_eq!(not_in_aws, ["withoutRegions"]);
    assert_eq!(ignored, BTreeSet::new(), "declare these, or add them to UNSUPPORTED_MEMBERS");
}

#[test]
fn a_member_that_changes_the_meaning_of_a_request_is_never_ignored() {
    let decode = |operation, body: &str| decode_json(operation, body.as_bytes());
    for (operation, body) in [
        (Operation::Decrypt, r#"{"CiphertextBlob": "AQID", "Recipient": {}}"#),
        (Operation::GenerateRandom, r#"{"NumberOfBytes": 1, "Recipient": {}}"#),
    ] {
        let error = decode(operation, body).expect_err(body);
        assert_eq!(error.code, ErrorCode::UnsupportedOperationException, "{body}");
    }
    let body = r#"{"BypassPolicyLockoutSafetyCheck": false, "Recipient": null}"#;
    assert!(decode(Operation::CreateKey, body).is_ok());
}

#[test]
fn requests_are_decoded_like_in_aws() {
    let decode = |operation, body: &str| decode_json(operation, body.as_bytes()).expect(body);
    // The example of Encrypt in the API reference, with an unknown member and a null.
    let body = format!(
        r#" {{"KeyId": "{KEY}", "Plaintext": "VGhpcyBpcyBEYXkgMSBmb3IgdGhlIEludGVybmV0Cg==",
            "EncryptionContext": {{"Purpose": "Test"}}, "Unknown": [{{"a": []}}], "DryRun": null}}"#
    );
    let expected = EncryptRequest {
        key_id: KEY.to_owned(),
        plaintext: b"This is Day 1 for the Internet\n".to_vec(),
        encryption_context: BTreeMap::from([("Purpose".to_owned(), "Test".to_owned())]),
        ..Default::default()
    };
    match &decode(Operation::Encrypt, &body) {
        Request::Encrypt(request) => assert_eq!(*request, expected),
        other => panic!("{other:?}"),
    }
    // Some clients escape slashes.
    let body = r#"{"\u004beyId": "alias\/a", "CiphertextBlob": "\/\/\/\/"}"#;
    let expected = DecryptRequest {
        key_id: Some("alias/a".to_owned()),
        ciphertext_blob: vec![0xff; 3],
        ..Default::default()
    };
    match &decode(Operation::Decrypt, body) {
        Request::Decrypt(request) => assert_eq!(*request, expected),
        other => panic!("{other:?}"),
    }
    match &decode(Operation::ListKeys, "") {
        Request::ListKeys(request) => assert_eq!(*request, ListKeysRequest::default()),
        other => panic!("{other:?}"),
    }
    // AWS KMS does not have this operation.
    match &decode(Operation::WaitForChange, r#"{"Change": "c"}"#) {
        Request::WaitForChange(request) => assert_eq!(request.change, "c"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn malformed_requests_are_rejected_without_showing_values() {
    let deep = format!(r#"{{"Unknown": {}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let cases = [
        (Operation::Encrypt, r#"{"KeyId": 5}"#, "the value of 'KeyId' must be a string"),
        (Operation::Encrypt, r#"{"KeyId": ["secret"]}"#, "'KeyId' must be a string"),
        (Operation::Encrypt, r#"{"Plaintext": "secret!"}"#, "'Plaintext' must be a base64 string"),
        (Operation::Encrypt, r#"{"Plaintext": 5}"#, "'Plaintext' must be a base64 string"),
        (Operation::Encrypt, r#"{"DryRun": "true"}"#, "'DryRun' must be true or false"),
        (Operation::Encrypt, r#"{"EncryptionContext": {"a": 1}}"#, "'EncryptionContext' must be"),
        (Operation::Encrypt, r#"{"EncryptionContext": {"a": "", "a": ""}}"#, "'EncryptionContext'"),
        (Operation::GenerateRandom, r#"{"NumberOfBytes": "32"}"#, "must be a whole number"),
        (Operation::GenerateRandom, r#"{"NumberOfBytes": 1.5}"#, "must be a whole number"),
        (Operation::GenerateRandom, r#"{"NumberOfBytes": 5000000000}"#, "must be a whole number"),
        (
            Operation::UntagResource,
            r#"{"TagKeys": ["a", 5]}"#,
            "'TagKeys' must be a list of strings",
        ),
        (Operation::TagResource, r#"{"Tags": {"a": "b"}}"#, "'Tags' must be a list of objects"),
        (Operation::TagResource, r#"{"Tags": [["a", "b"]]}"#, "'Tags' must be a list of objects"),
        (Operation::TagResource, r#"{"Tags": [{"TagKey": 1}]}"#, "'TagKey' must be a string"),
        (Operation::EnableKey, r#"{"KeyId": "a", "KeyId": "b"}"#, "duplicate member 'KeyId'"),
        (Operation::EnableKey, deep.as_str(), "the value of 'Unknown' must have at most 8 levels"),
        (Operation::EnableKey, r#"{"KeyId": "secret"#, "the request is not valid JSON"),
        (Operation::EnableKey, r#"{"KeyId": "a"} {}"#, "the request is not valid JSON"),
        (Operation::EnableKey, r#""secret""#, "the request must be a JSON object"),
        (Operation::EnableKey, r#"["secret"]"#, "the request must be a JSON object"),
    ];
    for (operation, body, problem) in cases {
        let error = decode_json(operation, body.as_bytes()).expect_err(problem);
        assert_eq!(error.code, ErrorCode::SerializationException);
        assert!(error.message.contains(problem), "{problem}: {error}");
        assert!(!error.message.contains("secret"), "{error}");
    }
    let error = decode_json(Operation::EnableKey, b"{\"KeyId\": \"\xff\"}").expect_err("UTF-8");
    assert_eq!(error.code, ErrorCode::SerializationException);
}

#[test]
fn responses_are_encoded_like_in_aws() {
    let (key, arn, blob) = (KEY.to_owned(), ARN.to_owned(), vec![1, 2, 3]);
    let date = Some(crate::date(Timestamp(1_568_565_290_123)));
    let seconds = 1_568_565_290.123;
    let symmetric = "SYMMETRIC_DEFAULT".to_owned();
    let region_key = MultiRegionKey { arn: arn.clone(), region: "us-east-2".to_owned() };
    let metadata = KeyMetadata {
        key_id: key.clone(),
        arn: arn.clone(),
        creation_date: date,
        key_spec: symmetric.clone(),
        encryption_algorithms: vec![symmetric.clone()],
        multi_region: true,
        current_key_material_id: "m".to_owned(),
        multi_region_configuration: Some(MultiRegionConfiguration {
            multi_region_key_type: "PRIMARY".to_owned(),
            primary_key: Some(region_key),
            replica_keys: Vec::new(),
        }),
        pending_deletion_window_in_days: Some(7),
        ..Default::default()
    };
    let metadata_json = json!({
        "AWSAccountId": "", "KeyId": KEY, "Arn": ARN, "CreationDate": seconds, "Enabled": false,
        "Description": "", "KeyUsage": "", "KeyState": "", "Origin": "", "KeyManager": "",
        "KeySpec": "SYMMETRIC_DEFAULT", "CustomerMasterKeySpec": "",
        "EncryptionAlgorithms": ["SYMMETRIC_DEFAULT"], "MultiRegion": true,
        "CurrentKeyMaterialId": "m", "PendingDeletionWindowInDays": 7,
        "MultiRegionConfiguration": {
            "MultiRegionKeyType": "PRIMARY",
            "PrimaryKey": {"Arn": ARN, "Region": "us-east-2"},
            "ReplicaKeys": [],
        },
    });
    // AWS omits dates, key material and lists of algorithms that a key does not have.
    let asymmetric = KeyMetadata { key_id: key.clone(), ..Default::default() };
    let asymmetric_json = json!({
        "AWSAccountId": "", "KeyId": KEY, "Enabled": false, "Description": "", "KeyUsage": "",
        "KeyState": "", "Origin": "", "KeyManager": "", "KeySpec": "", "CustomerMasterKeySpec": "",
        "MultiRegion": false,
    });
    let cases: Vec<(Operation, Response, Json)> = vec![
        (
            Operation::CreateKey,
            CreateKeyResponse { key_metadata: Some(metadata.clone()) }.into(),
            json!({"KeyMetadata": metadata_json}),
        ),
        (
            Operation::DescribeKey,
            DescribeKeyResponse { key_metadata: Some(asymmetric) }.into(),
            json!({"KeyMetadata": asymmetric_json}),
        ),
        (
            Operation::ListKeys,
            ListKeysResponse {
                keys: vec![KeyListEntry { key_id: key.clone(), key_arn: arn.clone() }; 2],
                next_marker: Some("n".to_owned()),
                truncated: true,
            }
            .into(),
            json!({
                "Keys": [{"KeyId": KEY, "KeyArn": ARN}, {"KeyId": KEY, "KeyArn": ARN}],
                "NextMarker": "n",
                "Truncated": true,
            }),
        ),
        (Operation::UpdateKeyDescription, UpdateKeyDescriptionResponse {}.into(), Json::Null),
        (Operation::EnableKey, EnableKeyResponse {}.into(), Json::Null),
        (Operation::DisableKey, DisableKeyResponse {}.into(), Json::Null),
        (
            Operation::ScheduleKeyDeletion,
            ScheduleKeyDeletionResponse {
                key_id: arn.clone(),
                deletion_date: date,
                key_state: "PendingDeletion".to_owned(),
                pending_window_in_days: 7,
                ..Default::default()
            }
            .into(),
            json!({
                "KeyId": ARN,
                "DeletionDate": seconds,
                "KeyState": "PendingDeletion",
                "PendingWindowInDays": 7,
            }),
        ),
        (
            Operation::CancelKeyDeletion,
            CancelKeyDeletionResponse { key_id: arn.clone() }.into(),
            json!({"KeyId": ARN}),
        ),
        (
            Operation::GetKeyDeletionStatus,
            GetKeyDeletionStatusResponse {
                in_backups: None,
                in_backups_until: None,
                nodes: vec![KeyDeletionNode { node_id: u64::MAX, ..Default::default() }],
                ..Default::default()
            }
            .into(),
            json!({
                "KeyId": "",
                "KeyState": "",
                "Nodes": [
                    {"NodeId": u64::MAX, "Address": "", "Reachable": false, "Purged": false},
                ],
            }),
        ),
        (Operation::PutKeyPolicy, PutKeyPolicyResponse {}.into(), Json::Null),
        (Operation::RetireGrant, RetireGrantResponse {}.into(), Json::Null),
        (Operation::RevokeGrant, RevokeGrantResponse {}.into(), Json::Null),
        (
            Operation::CreateGrant,
            CreateGrantResponse { grant_token: "t".to_owned(), grant_id: "i".to_owned() }.into(),
            json!({"GrantToken": "t", "GrantId": "i"}),
        ),
        (
            Operation::ListGrants,
            ListGrantsResponse {
                grants: vec![GrantListEntry {
                    name: Some(String::new()),
                    constraints: Some(GrantConstraints {
                        encryption_context_subset: [("a".to_owned(), "b".to_owned())].into(),
                        ..Default::default()
                    }),
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
            json!({"Truncated": false, "Grants": [{
                "Name": "",
                "Operations": [],
                "Constraints": {"EncryptionContextSubset": {"a": "b"}},
            }]}),
        ),
        (
            Operation::ListRetirableGrants,
            ListRetirableGrantsResponse::default().into(),
            json!({"Grants": [], "Truncated": false}),
        ),
        (Operation::CreateAlias, CreateAliasResponse {}.into(), Json::Null),
        (Operation::UpdateAlias, UpdateAliasResponse {}.into(), Json::Null),
        (Operation::DeleteAlias, DeleteAliasResponse {}.into(), Json::Null),
        (
            Operation::ListAliases,
            ListAliasesResponse {
                aliases: vec![AliasListEntry {
                    alias_name: "alias/a".to_owned(),
                    creation_date: date,
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
            json!({
                "Aliases": [{"AliasName": "alias/a", "CreationDate": seconds}],
                "Truncated": false,
            }),
        ),
        (Operation::TagResource, TagResourceResponse {}.into(), Json::Null),
        (Operation::UntagResource, UntagResourceResponse {}.into(), Json::Null),
        (
            Operation::ListResourceTags,
            ListResourceTagsResponse {
                tags: vec![Tag { tag_key: "\"\u{1}é".to_owned(), tag_value: String::new() }],
                ..Default::default()
            }
            .into(),
            json!({"Tags": [{"TagKey": "\"\u{1}é", "TagValue": ""}], "Truncated": false}),
        ),
        (Operation::EnableKeyRotation, EnableKeyRotationResponse {}.into(), Json::Null),
        (Operation::DisableKeyRotation, DisableKeyRotationResponse {}.into(), Json::Null),
        (
            Operation::GetKeyRotationStatus,
            GetKeyRotationStatusResponse {
                key_rotation_enabled: true,
                key_id: key.clone(),
                rotation_period_in_days: Some(90),
                next_rotation_date: date,
                on_demand_rotation_start_date: None,
            }
            .into(),
            json!({
                "KeyRotationEnabled": true,
                "KeyId": KEY,
                "RotationPeriodInDays": 90,
                "NextRotationDate": seconds,
            }),
        ),
        (
            Operation::RotateKeyOnDemand,
            RotateKeyOnDemandResponse { key_id: arn.clone(), awaits_backup: None }.into(),
            json!({"KeyId": ARN}),
        ),
        (
            Operation::ListKeyRotations,
            ListKeyRotationsResponse {
                rotations: vec![RotationsListEntry {
                    key_id: key.clone(),
                    key_material_id: "m".to_owned(),
                    key_material_state: "CURRENT".to_owned(),
                    rotation_date: date,
                    rotation_type: Some("ON_DEMAND".to_owned()),
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
            json!({
                "Rotations": [{
                    "KeyId": KEY,
                    "KeyMaterialId": "m",
                    "KeyMaterialState": "CURRENT",
                    "RotationDate": seconds,
                    "RotationType": "ON_DEMAND",
                }],
                "Truncated": false,
            }),
        ),
        (
            Operation::Encrypt,
            EncryptResponse {
                ciphertext_blob: blob.clone(),
                key_id: arn.clone(),
                encryption_algorithm: symmetric.clone(),
            }
            .into(),
            json!({
                "CiphertextBlob": "AQID",
                "KeyId": ARN,
                "EncryptionAlgorithm": "SYMMETRIC_DEFAULT",
            }),
        ),
        (
            Operation::Decrypt,
            DecryptResponse {
                key_id: arn.clone(),
                plaintext: b"This is Day 1 for the Internet\n".to_vec(),
                encryption_algorithm: symmetric.clone(),
                key_material_id: "m".to_owned(),
            }
            .into(),
            json!({
                "KeyId": ARN,
                "Plaintext": "VGhpcyBpcyBEYXkgMSBmb3IgdGhlIEludGVybmV0Cg==",
                "EncryptionAlgorithm": "SYMMETRIC_DEFAULT",
                "KeyMaterialId": "m",
            }),
        ),
        (
            Operation::ReEncrypt,
            ReEncryptResponse {
                ciphertext_blob: blob.clone(),
                source_key_id: arn.clone(),
                key_id: arn.clone(),
                source_encryption_algorithm: symmetric.clone(),
                destination_encryption_algorithm: symmetric,
                source_key_material_id: "s".to_owned(),
                destination_key_material_id: "d".to_owned(),
            }
            .into(),
            json!({
                "CiphertextBlob": "AQID",
                "SourceKeyId": ARN,
                "KeyId": ARN,
                "SourceEncryptionAlgorithm": "SYMMETRIC_DEFAULT",
                "DestinationEncryptionAlgorithm": "SYMMETRIC_DEFAULT",
                "SourceKeyMaterialId": "s",
                "DestinationKeyMaterialId": "d",
            }),
        ),
        (
            Operation::GenerateDataKey,
            GenerateDataKeyResponse {
                ciphertext_blob: blob.clone(),
                plaintext: vec![4],
                key_id: arn.clone(),
                key_material_id: "m".to_owned(),
            }
            .into(),
            json!({
                "CiphertextBlob": "AQID",
                "Plaintext": "BA==",
                "KeyId": ARN,
                "KeyMaterialId": "m",
            }),
        ),
        (
            Operation::GenerateDataKeyWithoutPlaintext,
            GenerateDataKeyWithoutPlaintextResponse {
                ciphertext_blob: blob.clone(),
                key_id: arn.clone(),
                key_material_id: "m".to_owned(),
            }
            .into(),
            json!({"CiphertextBlob": "AQID", "KeyId": ARN, "KeyMaterialId": "m"}),
        ),
        (
            Operation::GenerateRandom,
            GenerateRandomResponse { plaintext: blob }.into(),
            json!({"Plaintext": "AQID"}),
        ),
        (
            Operation::ReplicateKey,
            ReplicateKeyResponse { replica_key_metadata: Some(metadata), ..Default::default() }
                .into(),
            json!({"ReplicaKeyMetadata": metadata_json}),
        ),
        (Operation::UpdatePrimaryRegion, UpdatePrimaryRegionResponse {}.into(), Json::Null),
        (
            Operation::GetKeyReplicationStatus,
            GetKeyReplicationStatusResponse { key_id: key.clone(), ..Default::default() }.into(),
            json!({
                "KeyId": KEY,
                "Epoch": 0,
                "PrimaryRegion": "",
                "RotationWaits": false,
                "Regions": [],
                "Change": "",
            }),
        ),
        (Operation::WaitForChange, WaitForChangeResponse {}.into(), Json::Null),
        (
            Operation::GetKeyLastUsage,
            GetKeyLastUsageResponse {
                key_id: key,
                key_last_usage: Some(KeyLastUsageData {
                    operation: "Encrypt".to_owned(),
                    timestamp: date,
                    cloud_trail_event_id: None,
                    kms_request_id: "r".to_owned(),
                }),
                tracking_start_date: date,
                key_creation_date: date,
                not_covered: Vec::new(),
            }
            .into(),
            json!({
                "KeyId": KEY,
                "KeyLastUsage": {
                    "Operation": "Encrypt",
                    "Timestamp": seconds,
                    "KmsRequestId": "r",
                },
                "TrackingStartDate": seconds,
                "KeyCreationDate": seconds,
            }),
        ),
        (
            Operation::GenerateDataKeyPair,
            GenerateDataKeyPairResponse {
                private_key_ciphertext_blob: vec![1, 2, 3],
                private_key_plaintext: vec![1, 2, 3],
                public_key: vec![1, 2, 3],
                key_id: "t".to_owned(),
                key_pair_spec: "t".to_owned(),
                key_material_id: "t".to_owned(),
            }
            .into(),
            json!({
                "PrivateKeyCiphertextBlob": "AQID", "PrivateKeyPlaintext": "AQID", "PublicKey": "AQID",
                "KeyId": "t", "KeyPairSpec": "t", "KeyMaterialId": "t",
            }),
        ),
        (
            Operation::GenerateDataKeyPairWithoutPlaintext,
            GenerateDataKeyPairWithoutPlaintextResponse {
                private_key_ciphertext_blob: vec![1, 2, 3],
                public_key: vec![1, 2, 3],
                key_id: "t".to_owned(),
                key_pair_spec: "t".to_owned(),
                key_material_id: "t".to_owned(),
            }
            .into(),
            json!({
                "PrivateKeyCiphertextBlob": "AQID", "PublicKey": "AQID", "KeyId": "t",
                "KeyPairSpec": "t", "KeyMaterialId": "t",
            }),
        ),
        (
            Operation::Sign,
            SignResponse {
                key_id: "t".to_owned(),
                signature: vec![1, 2, 3],
                signing_algorithm: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "Signature": "AQID", "SigningAlgorithm": "t"}),
        ),
        (
            Operation::Verify,
            VerifyResponse {
                key_id: "t".to_owned(),
                signature_valid: true,
                signing_algorithm: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "SignatureValid": true, "SigningAlgorithm": "t"}),
        ),
        (
            Operation::GenerateMac,
            GenerateMacResponse {
                key_id: "t".to_owned(),
                mac: vec![1, 2, 3],
                mac_algorithm: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "Mac": "AQID", "MacAlgorithm": "t"}),
        ),
        (
            Operation::VerifyMac,
            VerifyMacResponse {
                key_id: "t".to_owned(),
                mac_valid: true,
                mac_algorithm: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "MacValid": true, "MacAlgorithm": "t"}),
        ),
        (
            Operation::DeriveSharedSecret,
            DeriveSharedSecretResponse {
                key_id: "t".to_owned(),
                shared_secret: vec![1, 2, 3],
                key_agreement_algorithm: "t".to_owned(),
                key_origin: "t".to_owned(),
            }
            .into(),
            json!({
                "KeyId": "t", "SharedSecret": "AQID", "KeyAgreementAlgorithm": "t",
                "KeyOrigin": "t",
            }),
        ),
        (
            Operation::Encapsulate,
            EncapsulateResponse {
                key_id: "t".to_owned(),
                shared_secret: vec![1, 2, 3],
                shared_secret_ciphertext_blob: vec![1, 2, 3],
                encapsulation_algorithm: "t".to_owned(),
            }
            .into(),
            json!({
                "KeyId": "t", "SharedSecret": "AQID", "SharedSecretCiphertextBlob": "AQID",
                "EncapsulationAlgorithm": "t",
            }),
        ),
        (
            Operation::Decapsulate,
            DecapsulateResponse {
                key_id: "t".to_owned(),
                shared_secret: vec![1, 2, 3],
                encapsulation_algorithm: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "SharedSecret": "AQID", "EncapsulationAlgorithm": "t"}),
        ),
        (
            Operation::GetPublicKey,
            GetPublicKeyResponse {
                key_id: "t".to_owned(),
                public_key: vec![1, 2, 3],
                customer_master_key_spec: "t".to_owned(),
                key_spec: "t".to_owned(),
                key_usage: "t".to_owned(),
                encryption_algorithms: Vec::new(),
                signing_algorithms: vec!["t".to_owned()],
                key_agreement_algorithms: Vec::new(),
                encapsulation_algorithms: Vec::new(),
            }
            .into(),
            json!({
                "KeyId": "t", "PublicKey": "AQID", "CustomerMasterKeySpec": "t",
                "KeySpec": "t", "KeyUsage": "t", "SigningAlgorithms": ["t"],
            }),
        ),
        (
            Operation::GetParametersForImport,
            GetParametersForImportResponse {
                key_id: "t".to_owned(),
                import_token: vec![1, 2, 3],
                public_key: vec![1, 2, 3],
                parameters_valid_to: date,
            }
            .into(),
            json!({
                "KeyId": "t", "ImportToken": "AQID", "PublicKey": "AQID",
                "ParametersValidTo": seconds,
            }),
        ),
        (
            Operation::ImportKeyMaterial,
            ImportKeyMaterialResponse { key_id: "t".to_owned(), key_material_id: "t".to_owned() }
                .into(),
            json!({"KeyId": "t", "KeyMaterialId": "t"}),
        ),
        (
            Operation::DeleteImportedKeyMaterial,
            DeleteImportedKeyMaterialResponse {
                key_id: "t".to_owned(),
                key_material_id: "t".to_owned(),
            }
            .into(),
            json!({"KeyId": "t", "KeyMaterialId": "t"}),
        ),
        (
            Operation::GetKeyPolicy,
            GetKeyPolicyResponse { policy: "t".to_owned(), policy_name: "t".to_owned() }.into(),
            json!({"Policy": "t", "PolicyName": "t"}),
        ),
        (
            Operation::ListKeyPolicies,
            ListKeyPoliciesResponse {
                policy_names: vec!["t".to_owned()],
                next_marker: None,
                truncated: true,
            }
            .into(),
            json!({"PolicyNames": ["t"], "Truncated": true}),
        ),
        (
            Operation::CreateCustomKeyStore,
            CreateCustomKeyStoreResponse { custom_key_store_id: "t".to_owned() }.into(),
            json!({"CustomKeyStoreId": "t"}),
        ),
        (
            Operation::DescribeCustomKeyStores,
            DescribeCustomKeyStoresResponse {
                custom_key_stores: vec![CustomKeyStoresListEntry {
                    custom_key_store_id: "t".to_owned(),
                    connection_state: "FAILED".to_owned(),
                    connection_error_code: Some("XKS_PROXY_TIMED_OUT".to_owned()),
                    custom_key_store_type: "EXTERNAL_KEY_STORE".to_owned(),
                    xks_proxy_configuration: Some(XksProxyConfigurationType {
                        connectivity: "PUBLIC_ENDPOINT".to_owned(),
                        access_key_id: "a".to_owned(),
                        uri_endpoint: "e".to_owned(),
                        uri_path: "p".to_owned(),
                    }),
                    ..Default::default()
                }],
                ..Default::default()
            }
            .into(),
            json!({"Truncated": false, "CustomKeyStores": [{
                "CustomKeyStoreId": "t", "ConnectionState": "FAILED",
                "ConnectionErrorCode": "XKS_PROXY_TIMED_OUT",
                "CustomKeyStoreType": "EXTERNAL_KEY_STORE",
                "XksProxyConfiguration": {
                    "Connectivity": "PUBLIC_ENDPOINT", "AccessKeyId": "a", "UriEndpoint": "e",
                    "UriPath": "p",
                },
            }]}),
        ),
        (Operation::ConnectCustomKeyStore, ConnectCustomKeyStoreResponse {}.into(), json!({})),
        (
            Operation::DisconnectCustomKeyStore,
            DisconnectCustomKeyStoreResponse {}.into(),
            json!({}),
        ),
        (Operation::UpdateCustomKeyStore, UpdateCustomKeyStoreResponse {}.into(), json!({})),
        (Operation::DeleteCustomKeyStore, DeleteCustomKeyStoreResponse {}.into(), json!({})),
        (Operation::CreateObject, crate::CreateObjectResponse {}.into(), Json::Null),
        (Operation::UpdateObject, crate::UpdateObjectResponse {}.into(), Json::Null),
        (Operation::DestroyObject, crate::DestroyObjectResponse {}.into(), Json::Null),
        (Operation::RestoreObject, crate::RestoreObjectResponse {}.into(), Json::Null),
        (Operation::RemoveKmipClient, crate::RemoveKmipClientResponse {}.into(), Json::Null),
        (Operation::DescribeObject, crate::DescribeObjectResponse::default().into(), json!({})),
        (
            Operation::ListObjects,
            crate::ListObjectsResponse::default().into(),
            json!({"Objects": [], "ObjectIds": [], "Truncated": false}),
        ),
        (
            Operation::OpenObject,
            crate::OpenObjectResponse::default().into(),
            json!({"KeyId": "", "Content": "", "ObjectType": ""}),
        ),
        (
            Operation::EncryptWithObject,
            crate::EncryptWithObjectResponse::default().into(),
            json!({"KeyId": "", "Data": "", "Iv": "", "Tag": ""}),
        ),
        (
            Operation::DecryptWithObject,
            crate::DecryptWithObjectResponse::default().into(),
            json!({"KeyId": "", "Data": ""}),
        ),
        (
            Operation::AddKmipClient,
            crate::AddKmipClientResponse::default().into(),
            json!({"Certificate": "", "AuthorityCertificate": ""}),
        ),
        (
            Operation::ListKmipClients,
            crate::ListKmipClientsResponse::default().into(),
            json!({"Clients": []}),
        ),
    ];
    let mut operations: Vec<Operation> = cases.iter().map(|(operation, ..)| *operation).collect();
    operations.sort();
    assert_eq!(operations, Operation::ALL, "add a case for each new operation");
    let model = model();
    for (operation, response, expected) in cases {
        let encoded = encode_json(&response);
        if expected.is_null() {
            assert!(encoded.is_empty(), "{operation:?}");
        } else {
            assert_eq!(serde_json::from_slice::<Json>(&encoded).expect("JSON"), expected);
        }
        match shape_of(&model, operation, "output") {
            Some(output) => check(&model, output, &expected),
            None => assert!(expected.is_null() || model["operations"][operation.name()].is_null()),
        }
    }
}

#[test]
fn a_response_with_secrets_fits_in_its_first_buffer() {
    let text = || "t".to_owned();
    for length in [1, 32, 4096] {
        let responses: [Response; 3] = [
            DecryptResponse {
                key_id: text(),
                plaintext: vec![7; length],
                encryption_algorithm: text(),
                key_material_id: text(),
            }
            .into(),
            GenerateDataKeyResponse {
                ciphertext_blob: vec![7; length],
                plaintext: vec![7; length],
                key_id: text(),
                key_material_id: text(),
            }
            .into(),
            GenerateRandomResponse { plaintext: vec![7; length] }.into(),
        ];
        for response in responses {
            let encoded = encode_json(&response).len();
            assert!(encoded <= capacity(&response), "{response:?}: {encoded} bytes");
        }
    }
}

#[test]
fn only_the_faults_of_aws_have_the_status_of_a_server_error() {
    let model = model();
    for code in ErrorCode::ALL {
        // The errors that all of AWS's services share are not in the model.
        let fault = model["shapes"][code.name()]["fault"] == true
            || matches!(code, ErrorCode::ServiceUnavailable | ErrorCode::InternalFailure);
        assert_eq!(code.http_status() >= 500, fault, "{code}");
    }
}

#[test]
fn every_error_of_aws_has_a_code() {
    let model = model();
    let shapes = model["shapes"].as_object().unwrap().iter();
    let errors: Vec<_> = shapes.filter(|(_, shape)| shape["exception"] == true).collect();
    assert!(!errors.is_empty());
    for (name, _) in errors {
        assert!(ErrorCode::ALL.iter().any(|code| code.name() == name), "{name}");
    }
}

#[test]
fn fuzz_json_requests() {
    let model = model();
    let inputs = Operation::ALL.iter().filter_map(|o| shape_of(&model, *o, "input"));
    let samples: Vec<_> =
        inputs.map(|input| sample(&model, input).to_string().into_bytes()).collect();
    fuzz::fuzz(&samples, |bytes| {
        for operation in Operation::ALL {
            if let Ok(request) = decode_json(*operation, bytes) {
                let _ = crate::validate(&request);
            }
        }
    });
}
