//! Records as version 0.1.0 wrote them. `tests/clients/test_cloudtrail.py` has today's records.

use super::*;

const KEY: &str = "arn:aws:kms:eu-west-1:444455556666:key/1234abcd-12ab-34cd-56ef-1234567890ab";

fn old_record(members: Json) -> Json {
    let mut record = json!({
        "additionalEventData": {"keyward": {"crc32": "0", "sequence": 7, "nodeId": 1}},
        "userIdentity": {
            "type": "IAMUser", "arn": "arn:aws:iam::111122223333:user/a", "accountId": "111122223333",
        },
        "eventTime": "2026-11-02T12:00:00.120Z",
        "eventSource": KMS,
        "requestParameters": null,
        "responseElements": null,
        "eventID": "00000000-0000-8007-8000-000000000001",
        "resources": [],
        "eventType": "AwsApiCall",
        "recipientAccountId": "111122223333",
    });
    record.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    record
}

/// Returns CloudTrail's events, and checks that the other form changes nothing.
fn converted(members: Json) -> Vec<Json> {
    let record = old_record(members);
    let [compatible] = &compatible_events(&record.to_string())[..] else { panic!("{record}") };
    let mut completed = record.clone();
    complete(&mut completed, compatible.clone(), false);
    assert_eq!(&completed, compatible);
    cloudtrail_events(&record.to_string())
}

#[test]
fn flat_parameters_become_lists_and_numbers() {
    let flat = json!({
        "tags.member.10.Key": "b", "tags.member.10.Value": "2", "tags.member.9.Key": "a",
        "tags.member.9.Value": "1", "transitiveTagKeys.member.1": "a", "policyArns": "",
        "durationSeconds": "900", "maxItems": "many", "omittedBytes": 3,
    });
    let event = &converted(json!({
        "eventSource": STS, "eventName": "AssumeRole", "requestParameters": flat,
        "responseElements": {"accessKeyId": "ASIA1"}, "forwardedByRegion": "us-east-1",
    }))[0];
    let nested = json!({
        "tags": [{"key": "a", "value": "1"}, {"key": "b", "value": "2"}],
        "transitiveTagKeys": ["a"], "policyArns": [], "durationSeconds": 900, "maxItems": "many",
    });
    assert_eq!(event["requestParameters"], nested);
    assert_eq!(event["responseElements"], json!({"credentials": {"accessKeyId": "ASIA1"}}));
    assert_eq!(event["eventTime"], "2026-11-02T12:00:00Z");
    let aside = json!({
        "sequence": 7, "nodeId": 1, "milliseconds": 120, "omittedBytes": 3,
        "forwardedByRegion": "us-east-1",
    });
    assert_eq!(event["additionalEventData"]["keyward"], aside);
}

#[test]
fn errors_of_iam_get_iams_names() {
    for (source, name) in [(IAM, "NoSuchEntity"), (KMS, "NotFoundException")] {
        let events = converted(json!({"eventSource": source, "errorCode": "NotFoundException"}));
        assert_eq!(events[0]["errorCode"], name);
    }
}

#[test]
fn an_owner_gets_an_event_unless_the_caller_was_rejected() {
    let call = |error: Option<&str>| {
        let resources = json!([{"accountId": "444455556666", "ARN": KEY}]);
        converted(json!({"eventName": "Decrypt", "resources": resources, "errorCode": error}))
    };
    let [caller, owner] = &call(None)[..] else { panic!("two events") };
    assert_eq!(owner["userIdentity"], json!({"type": "AWSAccount", "accountId": "111122223333"}));
    assert_eq!(owner["recipientAccountId"], "444455556666");
    assert!(caller["sharedEventID"].is_string() && caller["eventID"] != owner["eventID"]);
    assert_eq!(caller["sharedEventID"], owner["sharedEventID"]);
    assert_eq!(call(Some("DisabledException")).len(), 2);
    for error in ["AccessDenied", "UnrecognizedClientException", "ThrottlingException"] {
        assert_eq!(call(Some(error)).len(), 1, "{error}");
    }
}

#[test]
fn a_forged_line_is_no_event() {
    let forged = old_record(json!({"requestParameters": 1})).to_string();
    for line in ["", "[]", "{}", &forged] {
        assert!(cloudtrail_events(line).is_empty() && compatible_events(line).is_empty());
    }
}
