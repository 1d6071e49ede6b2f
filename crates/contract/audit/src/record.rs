//! An audit record: a CloudTrail event on one line (CloudTrail user guide, "CloudTrail record
//! contents"; AWS KMS developer guide, "Logging AWS KMS API calls with AWS CloudTrail").

use std::collections::BTreeMap;

use keyward_api::{AwsService, Operation, Plane, aws_error};
use keyward_model::limits::RECORDED_MESSAGE_BYTES_MAX;
use keyward_model::{AccountId, ErrorCode, KmsError, Reason, Region, Timestamp};

use crate::audience::{Audience, OPERATORS};
use crate::connection::{Actor, ClientDetails, account_in};
use crate::elements::ResponseElements;
use crate::json::{self, Pair, Value};
use crate::shorten;

/// The bytes between a record's additional data and its user identity. They contain the version of
/// CloudTrail's record format.
const HEAD: &[u8] = b"},\"eventVersion\":\"1.11\",\"userIdentity\":";

/// Maximum size of a line in bytes. The largest request has 256 KiB, and escaping makes a byte up
/// to six times as long (`\u0000`). The rest of a record has a few KiB.
pub const RECORD_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The size in bytes above which request parameters are shortened, if a call changed nothing.
const PARAMETERS_BYTES_MAX: usize = 16 * 1024;
/// The size in bytes above which request parameters are shortened, if the caller was rejected or
/// throttled. Such calls cost the caller nothing.
const UNAUTHORIZED_PARAMETERS_BYTES_MAX: usize = 1024;

/// The identity that made a call.
#[derive(Clone, Copy, Debug)]
pub enum UserIdentity<'a> {
    /// The principal that a certificate or an access key identifies.
    Principal(&'a Actor),
    /// A caller that could not be identified.
    Unknown,
    /// Keyward itself.
    Service,
}

/// The service that an event belongs to (`eventSource`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventSource {
    /// The key service: `kms.amazonaws.com`.
    Kms,
    /// The operator service: `operator.keyward`. AWS has no equivalent.
    Operator,
    /// The Security Token Service: `sts.amazonaws.com`.
    Sts,
    /// Identity and Access Management: `iam.amazonaws.com`.
    Iam,
}

/// The type of an event (`eventType`).
#[derive(Clone, Copy, Debug)]
pub enum EventType<'a> {
    /// A call: `AwsApiCall`.
    ApiCall,
    /// An action of Keyward itself: `AwsServiceEvent`, with its `serviceEventDetails`.
    ServiceEvent(&'a [Pair<'a>]),
}

/// An event. All its data is borrowed. Unknown values are `None`. They are omitted from the record,
/// or written as `null` where CloudTrail does so. The trail adds `eventID` and
/// `additionalEventData.keyward`.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// When the event happened. Records are ordered by sequence number, not by time.
    pub time: Timestamp,
    /// The Region.
    pub region: &'a Region,
    /// The service that the operation belongs to.
    pub source: EventSource,
    /// The operation, by AWS's name.
    pub name: &'a str,
    /// Whether the operation is read-only.
    pub read_only: bool,
    /// The type of the event.
    pub event_type: EventType<'a>,
    /// Who made the call.
    pub identity: UserIdentity<'a>,
    /// The unique id of the principal. Empty if it is unknown. A session has its own.
    pub principal_id: Option<&'a str>,
    /// Where the call came from.
    pub client: Option<&'a ClientDetails>,
    /// The request id that the caller received.
    pub request_id: Option<[u8; 16]>,
    /// The request parameters. `None` is written as `null`.
    pub parameters: Option<&'a [Pair<'a>]>,
    /// Whether to record large parameters in full even if the call failed or was read-only.
    pub in_full: bool,
    /// The response elements. Only operations that change something have them. `None` is written as
    /// `null`.
    pub response: Option<&'a [Pair<'a>]>,
    /// Further members of [`Self::response`].
    pub elements: Option<&'a ResponseElements>,
    /// Members of `additionalEventData`, such as `keyMaterialId`.
    pub additional: &'a [Pair<'a>],
    /// The ARNs of the keys that the operation used.
    pub key_arns: &'a [&'a str],
    /// The error that the call was rejected with.
    pub failure: Option<&'a KmsError>,
    /// The accounts that read the record. By default, none.
    pub audience: &'a Audience,
    /// The previous values that a change has replaced, by name.
    pub replaced: Option<&'a BTreeMap<String, String>>,
    /// Where the node's state stood after a change. A state that includes this place has the change.
    pub place: Option<&'a str>,
}

impl<'a> Record<'a> {
    /// Returns the record of a call to the key service. Optional fields are unset: use struct
    /// update syntax (`..`) to set them.
    #[must_use]
    pub fn call(
        operation: Operation,
        time: Timestamp,
        region: &'a Region,
        identity: UserIdentity<'a>,
    ) -> Self {
        Self {
            time,
            region,
            source: EventSource::Kms,
            name: operation.name(),
            read_only: operation.plane() != Plane::Manage,
            event_type: EventType::ApiCall,
            identity,
            principal_id: None,
            client: None,
            request_id: None,
            parameters: None,
            in_full: false,
            response: None,
            elements: None,
            additional: &[],
            key_arns: &[],
            failure: None,
            audience: &OPERATORS,
            replaced: None,
            place: None,
        }
    }

    /// Returns the record of a call to the operator service.
    #[must_use]
    pub fn operator_call(
        name: &'a str,
        read_only: bool,
        time: Timestamp,
        region: &'a Region,
        identity: UserIdentity<'a>,
    ) -> Self {
        // Any operation will do: the fields that depend on it are replaced.
        let call = Self::call(Operation::CreateKey, time, region, identity);
        Self { source: EventSource::Operator, name, read_only, ..call }
    }

    /// Returns the record of an action of Keyward itself.
    #[must_use]
    pub fn service_event(
        name: &'a str,
        time: Timestamp,
        region: &'a Region,
        details: &'a [Pair<'a>],
    ) -> Self {
        debug_assert!(crate::names::is_event(name), "add {name} to the names of events");
        // Any operation will do: the fields that depend on it are replaced.
        let call = Self::call(Operation::CreateKey, time, region, UserIdentity::Service);
        Self { name, read_only: false, event_type: EventType::ServiceEvent(details), ..call }
    }

    /// Writes the body of a line: the part between the chain hash and the event's id (see
    /// `segment::frame`).
    pub fn write(&self, out: &mut Vec<u8>) {
        // Data for which CloudTrail has no field.
        let mut recipient = None;
        if let UserIdentity::Principal(actor) = self.identity {
            out.extend_from_slice(&actor.serial);
            recipient = Some(actor.principal.account());
        }
        self.audience.write(out, recipient);
        if let Some(place) = self.place {
            json::member(out, "place", place);
        }
        if let Some(failure) = self.failure {
            let flag = |is_set| if is_set { Value::Bool(true) } else { Value::Absent };
            let (reason, subject) = failure.reason_and_subject();
            let waits = flag(reason == Reason::ApprovalPending);
            // The subject of a denial is the request id, which the record has anyway.
            let subject = subject.filter(|_| reason != Reason::Denied);
            json::members(
                out,
                &[
                    ("outcomeUnknown", flag(failure.outcome_unknown)),
                    ("waitsForApproval", waits),
                    ("reason", Value::Str(reason.name())),
                    ("reasonSubject", subject.map_or(Value::Absent, Value::Str)),
                ],
            );
            if let Some(denied) = &failure.denied {
                let members = [
                    ("by", Value::Str(denied.by.name())),
                    ("action", Value::Str(&denied.action)),
                    ("resource", denied.resource.as_deref().map_or(Value::Absent, Value::Str)),
                ];
                json::members(out, &[("denied", Value::Object(&members))]);
            }
            if let Some(throttle) = &failure.throttle {
                let [limit, seconds] = [throttle.limit, throttle.window_seconds]
                    .map(|it| Value::Int(it.try_into().unwrap_or(i64::MAX)));
                json::members(out, &[("limit", limit), ("windowSeconds", seconds)]);
            }
        }
        if let Some(replaced) = self.replaced {
            json::members(out, &[("replaced", Value::Map(replaced))]);
        }
        let error = self.error_name();
        if let Some(own) = self.failure.map(|failure| error_code(failure.code))
            && error != Some(own)
        {
            // The name that callers get over gRPC.
            json::member(out, "errorCode", own);
        }
        out.push(b'}');
        json::members(out, self.additional);
        out.extend_from_slice(HEAD);
        match self.identity {
            UserIdentity::Principal(actor) => actor.write_identity(out, self.principal_id),
            UserIdentity::Unknown => out.extend_from_slice(b"{\"type\":\"Unknown\"}"),
            UserIdentity::Service => out.extend_from_slice(b"{\"invokedBy\":\"Keyward\"}"),
        }
        out.extend_from_slice(b",\"eventTime\":\"");
        json::iso_8601(out, self.time);
        out.extend_from_slice(match self.source {
            EventSource::Kms => b"\",\"eventSource\":\"kms.amazonaws.com\",\"eventName\":",
            EventSource::Operator => b"\",\"eventSource\":\"operator.keyward\",\"eventName\":",
            EventSource::Iam => b"\",\"eventSource\":\"iam.amazonaws.com\",\"eventName\":",
            EventSource::Sts => b"\",\"eventSource\":\"sts.amazonaws.com\",\"eventName\":",
        });
        json::text(out, self.name);
        json::member(out, "awsRegion", self.region.as_str());
        if let Some(client) = self.client {
            out.extend_from_slice(&client.members);
        }
        if let Some((failure, name)) = self.failure.zip(error) {
            json::member(out, "errorCode", name);
            if !failure.message.is_empty() {
                let end = failure.message.floor_char_boundary(RECORDED_MESSAGE_BYTES_MAX);
                json::member(out, "errorMessage", &failure.message[..end]);
            }
        }
        out.extend_from_slice(b",\"requestParameters\":");
        match self.parameters {
            Some(pairs) => shorten::parameters(out, pairs, self.parameters_limit()),
            None => out.extend_from_slice(b"null"),
        }
        out.extend_from_slice(b",\"responseElements\":");
        self.response_elements(out);
        if let Some(id) = &self.request_id {
            json::name(out, "requestID");
            json::uuid(out, id);
        }
        json::name(out, "readOnly");
        json::bool(out, self.read_only);
        self.resources(out);
        match self.event_type {
            EventType::ApiCall => out.extend_from_slice(b",\"eventType\":\"AwsApiCall\""),
            EventType::ServiceEvent(details) => {
                json::member(out, "eventType", "AwsServiceEvent");
                json::name(out, "serviceEventDetails");
                json::object(out, details);
            }
        }
        // CloudTrail classifies all KMS operations as management events, including cryptographic
        // ones.
        out.extend_from_slice(b",\"managementEvent\":true");
        if let UserIdentity::Principal(actor) = self.identity {
            // A service has no account, so the record belongs to the key's.
            let key =
                self.key_arns.first().filter(|_| actor.principal.account() == AccountId::NONE);
            match key.and_then(|arn| account_in(arn)) {
                Some(owner) => json::member(out, "recipientAccountId", owner),
                None => out.extend_from_slice(&actor.account),
            }
        }
        out.extend_from_slice(b",\"eventCategory\":\"Management\"");
    }

    /// Returns who has called what, as a JSON object with short parameters.
    #[must_use]
    pub fn excerpt(&self) -> String {
        let mut out = Vec::with_capacity(1024);
        out.extend_from_slice(b"{\"operation\":");
        json::text(&mut out, self.name);
        if let UserIdentity::Principal(actor) = self.identity {
            json::name(&mut out, "caller");
            actor.write_identity(&mut out, self.principal_id);
        }
        if let Some(address) = self.client.and_then(|client| client.ip) {
            json::member(&mut out, "address", &address.to_string());
        }
        if let Some(id) = &self.request_id {
            json::name(&mut out, "requestId");
            json::uuid(&mut out, id);
        }
        json::name(&mut out, "parameters");
        shorten::parameters(
            &mut out,
            self.parameters.unwrap_or_default(),
            UNAUTHORIZED_PARAMETERS_BYTES_MAX,
        );
        json::name(&mut out, "keys");
        json::serialize(&mut out, self.key_arns);
        out.push(b'}');
        String::from_utf8_lossy(&out).into_owned()
    }

    /// Returns the name of the error, as AWS's protocol of the service has it.
    pub fn error_name(&self) -> Option<&'static str> {
        let failure = self.failure?;
        let service = match self.source {
            EventSource::Kms => AwsService::Kms,
            EventSource::Iam => AwsService::Iam,
            EventSource::Sts => AwsService::Sts,
            EventSource::Operator => return Some(error_code(failure.code)),
        };
        Some(match failure.code {
            ErrorCode::AccessDeniedException => error_code(failure.code),
            _ => aws_error(service, failure).name,
        })
    }

    fn response_elements(&self, out: &mut Vec<u8>) {
        let Some(elements) = self.elements else {
            return json::value(out, &self.response.map_or(Value::Absent, Value::Object));
        };
        json::serialize(out, &elements.0);
        out.pop();
        json::members(out, self.response.unwrap_or_default());
        out.push(b'}');
    }

    /// Returns the size in bytes above which the request parameters are shortened.
    fn parameters_limit(&self) -> usize {
        match self.failure.map(|failure| failure.code) {
            _ if self.in_full => usize::MAX,
            None if !self.read_only => usize::MAX,
            Some(code) if rejects_caller(code) => UNAUTHORIZED_PARAMETERS_BYTES_MAX,
            _ => PARAMETERS_BYTES_MAX,
        }
    }

    fn resources(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b",\"resources\":[");
        for (index, arn) in self.key_arns.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            out.push(b'{');
            if let Some(account) = account_in(arn) {
                out.extend_from_slice(b"\"accountId\":\"");
                out.extend_from_slice(account.as_bytes());
                out.extend_from_slice(b"\",");
            }
            out.extend_from_slice(b"\"type\":\"AWS::KMS::Key\"");
            json::member(out, "ARN", arn);
            out.push(b'}');
        }
        out.push(b']');
    }
}

/// Returns whether the error means that the caller was denied, throttled or not authenticated.
pub(crate) const fn rejects_caller(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::AccessDeniedException
            | ErrorCode::ThrottlingException
            | ErrorCode::UnrecognizedClientException
            | ErrorCode::ExpiredTokenException
            | ErrorCode::IncompleteSignatureException
            | ErrorCode::InvalidSignatureException
            | ErrorCode::MissingAuthenticationTokenException
    )
}

/// Returns CloudTrail's name for an error code of KMS. It is the name in the API, except for denied
/// access, where CloudTrail uses IAM's name.
#[must_use]
pub fn error_code(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::AccessDeniedException => "AccessDenied",
        other => other.name(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::connection::Tls;
    use crate::segment;

    const KEY: &str = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

    fn line(record: &Record<'_>) -> String {
        let (mut body, mut out) = (Vec::new(), Vec::new());
        record.write(&mut body);
        segment::line(&mut out, 42, 3, 7, &body);
        assert_eq!(out.pop(), Some(b'\n'));
        assert_eq!(segment::check_line(&out), Ok(42));
        String::from_utf8(out).unwrap()
    }

    fn parsed(record: &Record<'_>) -> serde_json::Value {
        let mut value: serde_json::Value = serde_json::from_str(&line(record)).unwrap();
        let keyward = &mut value["additionalEventData"]["keyward"];
        assert_eq!(keyward["crc32"].take().as_str().map(str::len), Some(8));
        keyward.as_object_mut().unwrap().remove("crc32");
        keyward.as_object_mut().unwrap().remove("chain").unwrap();
        value
    }

    #[test]
    fn a_decrypt_record_matches_cloudtrail() {
        let region = "eu-west-1".parse().unwrap();
        let arn = "arn:aws:iam::111122223333:user/team/alice".parse().unwrap();
        let context = BTreeMap::from([("Department".to_owned(), "Engineering".to_owned())]);
        let actor = Actor::new(&arn, &[0x0a, 0xff]);
        let tls = Tls {
            version: "TLSv1.3",
            cipher_suite: "TLS_AES_256_GCM_SHA384",
            host: Some("kms.example"),
        };
        let ip = Some("192.0.2.1".parse().unwrap());
        let client = ClientDetails::new(ip, Some("aws-cli/2"), Some(tls));
        let identity = UserIdentity::Principal(&actor);
        let time = Timestamp(1_618_253_910_123);
        let record = Record {
            client: Some(&client),
            request_id: Some([0x11; 16]),
            parameters: Some(&[
                ("encryptionAlgorithm", Value::Str("SYMMETRIC_DEFAULT")),
                ("keyId", Value::Absent),
                ("encryptionContext", (&context).into()),
            ]),
            additional: &[("keyMaterialId", Value::Str("ab"))],
            key_arns: &[KEY],
            ..Record::call(Operation::Decrypt, time, &region, identity)
        };
        let expected = json!({
            "additionalEventData": {
                "keyward": {"sequence": 42, "nodeId": 3, "certificateSerial": "0aff", "concerns": "Region"},
                "keyMaterialId": "ab",
            },
            "eventVersion": "1.11",
            "userIdentity": {
                "type": "IAMUser",
                "arn": "arn:aws:iam::111122223333:user/team/alice",
                "accountId": "111122223333",
                "userName": "alice",
            },
            "eventTime": "2021-04-12T18:58:30.123Z",
            "eventSource": "kms.amazonaws.com",
            "eventName": "Decrypt",
            "awsRegion": "eu-west-1",
            "sourceIPAddress": "192.0.2.1",
            "userAgent": "aws-cli/2",
            "tlsDetails": {
                "tlsVersion": "TLSv1.3",
                "cipherSuite": "TLS_AES_256_GCM_SHA384",
                "clientProvidedHostHeader": "kms.example",
            },
            "requestParameters": {
                "encryptionAlgorithm": "SYMMETRIC_DEFAULT",
                "encryptionContext": {"Department": "Engineering"},
            },
            "responseElements": null,
            "requestID": "11111111-1111-1111-1111-111111111111",
            "eventID": "00000000-0000-802a-8000-000000000001",
            "readOnly": true,
            "resources": [{"accountId": "111122223333", "type": "AWS::KMS::Key", "ARN": KEY}],
            "eventType": "AwsApiCall",
            "managementEvent": true,
            "recipientAccountId": "111122223333",
            "eventCategory": "Management",
        });
        assert_eq!(parsed(&record), expected);
    }

    #[test]
    fn a_caller_with_an_access_key_is_recorded_as_in_cloudtrail() {
        let region = "eu-west-1".parse().unwrap();
        let arn = "arn:aws:iam::111122223333:role/app".parse().unwrap();
        let actor = Actor::of_access_key(&arn, "AKIAIOSFODNN7EXAMPLE");
        let identity = UserIdentity::Principal(&actor);
        let call = Record::call(Operation::Decrypt, Timestamp(0), &region, identity);
        let value = parsed(&call);
        let expected = json!({
            "type": "Role",
            "arn": "arn:aws:iam::111122223333:role/app",
            "accountId": "111122223333",
            "accessKeyId": "AKIAIOSFODNN7EXAMPLE",
        });
        assert_eq!(value["userIdentity"], expected);
        assert!(value["additionalEventData"]["keyward"].get("certificateSerial").is_none());
        let call = Record { source: EventSource::Sts, name: "GetCallerIdentity", ..call };
        assert_eq!(parsed(&call)["eventSource"], "sts.amazonaws.com");
    }

    #[test]
    fn unknown_values_are_omitted() {
        let region = "eu-west-1".parse().unwrap();
        let failure = KmsError::invalid_ciphertext();
        let record = Record {
            failure: Some(&failure),
            ..Record::call(Operation::EnableKey, Timestamp(0), &region, UserIdentity::Unknown)
        };
        let value = parsed(&record);
        assert_eq!(value["userIdentity"], json!({"type": "Unknown"}));
        assert_eq!(value["errorCode"], "InvalidCiphertextException");
        assert_eq!(value["requestParameters"], json!(null));
        assert_eq!(value["resources"], json!([]));
        assert_eq!(value["readOnly"], false);
        for absent in [
            "errorMessage",
            "sourceIPAddress",
            "userAgent",
            "tlsDetails",
            "requestID",
            "recipientAccountId",
            "serviceEventDetails",
        ] {
            assert!(value.get(absent).is_none(), "{absent}");
        }
    }

    #[test]
    fn errors_have_cloudtrails_names_and_state_unknown_outcomes() {
        let region = "eu-west-1".parse().unwrap();
        let arn = "arn:aws:iam::111122223333:role/app".parse().unwrap();
        let actor = Actor::new(&arn, &[1]);
        let identity = UserIdentity::Principal(&actor);
        let call = Record::call(Operation::DisableKey, Timestamp(0), &region, identity);
        let unknown = KmsError::unknown_outcome("later");
        let value = parsed(&Record { failure: Some(&unknown), ..call });
        assert_eq!(value["additionalEventData"]["keyward"]["outcomeUnknown"], true);
        assert_eq!(value["errorMessage"], "later");
        assert_eq!(value["userIdentity"]["type"], "Role");
        assert!(value["userIdentity"].get("userName").is_none());
        let denied = KmsError::new(ErrorCode::AccessDeniedException, "no");
        let value = parsed(&Record { failure: Some(&denied), ..call });
        assert_eq!(value["errorCode"], "AccessDenied");
    }

    #[test]
    fn the_record_of_a_rejected_caller_is_small() {
        let region = "eu-west-1".parse().unwrap();
        let text = "x".repeat(10_000);
        let client = ClientDetails::new(None, Some(&text), None);
        let parameters = [("description", Value::Str(&text))];
        let record = |failure| {
            line(&Record {
                client: Some(&client),
                parameters: Some(&parameters),
                failure,
                ..Record::call(Operation::CreateKey, Timestamp(0), &region, UserIdentity::Unknown)
            })
        };
        let codes = [ErrorCode::UnrecognizedClientException, ErrorCode::InvalidSignatureException];
        let rejections = codes.map(|code| KmsError::new(code, text.clone()));
        for rejection in &rejections {
            let rejected = record(Some(rejection));
            assert!(rejected.len() < 4096 && rejected.contains("omittedBytes"), "{rejected}");
        }
        let unknown = KmsError::unknown_outcome("later");
        assert!(record(Some(&unknown)).contains(&text), "the change may have been made");
        assert!(record(None).contains(&text));
    }

    #[test]
    fn operator_calls_and_service_events_name_their_source() {
        let region = "eu-west-1".parse().unwrap();
        let time = Timestamp(0);
        let call = Record::operator_call("AddNode", false, time, &region, UserIdentity::Unknown);
        assert_eq!(parsed(&call)["eventSource"], "operator.keyward");
        let details = [("keyId", Value::Str("k"))];
        let event = parsed(&Record::service_event("DeleteKey", time, &region, &details));
        assert_eq!(event["eventType"], "AwsServiceEvent");
        assert_eq!(event["serviceEventDetails"], json!({"keyId": "k"}));
        assert_eq!(event["userIdentity"], json!({"invokedBy": "Keyward"}));
    }

    proptest! {
        #[test]
        fn hostile_strings_round_trip(
            texts in prop::collection::vec("[\\PC\\x00-\\x1f\"\\\\{}\\[\\],:\u{2028}]{0,40}", 6),
            map in prop::collection::btree_map(".{0,20}", ".{0,20}", 1..4),
            number in any::<i64>(),
        ) {
            let region = "eu-west-1".parse().unwrap();
            let failure = KmsError::new(ErrorCode::ValidationException, texts[0].clone());
            let lists = &texts[..3];
            let tags = [(&*texts[3], &*texts[4])];
            let tls = Tls { version: &texts[2], cipher_suite: &texts[3], host: Some(&texts[4]) };
            let client = ClientDetails::new(None, Some(&texts[1]), Some(tls));
            let record = Record {
                client: Some(&client),
                parameters: Some(&[
                    ("keyId", Value::Str(&texts[5])),
                    ("encryptionContext", Value::Map(&map)),
                    ("tagKeys", Value::StrList(lists)),
                    ("tags", Value::Tags(&tags)),
                    ("limit", Value::Int(number)),
                ]),
                response: Some(&[("aliasName", Value::Str(&texts[0]))]),
                additional: &[("grantId", Value::Str(&texts[1]))],
                key_arns: &[&texts[2], &texts[3]],
                failure: Some(&failure),
                ..Record::call(Operation::TagResource, Timestamp(number), &region, UserIdentity::Unknown)
            };
            prop_assert!(!line(&record).bytes().any(|byte| byte < 0x20));
            let value = parsed(&record);
            prop_assert_eq!(&value["userAgent"], &texts[1]);
            prop_assert_eq!(&value["tlsDetails"]["clientProvidedHostHeader"], &texts[4]);
            let parameters = &value["requestParameters"];
            prop_assert_eq!(&parameters["keyId"], &texts[5]);
            prop_assert_eq!(&parameters["encryptionContext"], &json!(map));
            prop_assert_eq!(&parameters["tagKeys"], &json!(lists));
            prop_assert_eq!(&parameters["tags"], &json!([{"tagKey": tags[0].0, "tagValue": tags[0].1}]));
            prop_assert_eq!(&parameters["limit"], &json!(number));
            prop_assert_eq!(&value["responseElements"]["aliasName"], &texts[0]);
            prop_assert_eq!(&value["additionalEventData"]["grantId"], &texts[1]);
            prop_assert_eq!(&value["resources"][1]["ARN"], &texts[3]);
            let message = value["errorMessage"].as_str().unwrap_or_default();
            prop_assert_eq!(message, &texts[0]);
        }
    }
}
