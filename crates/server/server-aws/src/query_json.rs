//! The responses of IAM and STS as JSON, for clients that ask with `Accept: application/json`.

use http::HeaderMap;
use http::header::ACCEPT;
use keyward_api::actions::Action;
use keyward_api::{ActionResponse, AwsError, aws_error};
use keyward_model::KmsError;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Serialize, Serializer};
use serde_json::{Value as Json, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::sigv4::Service;

pub(crate) const CONTENT_TYPE: &str = "application/json";

pub(crate) fn is_asked(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|value| value == CONTENT_TYPE)
}

/// A value with the name of its member, which says whether it is a date or a policy.
struct Member<'a>(&'a str, &'a Json);

impl Serialize for Member<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self(name, Json::String(text)) if name.ends_with("Document") => {
                out.collect_str(&utf8_percent_encode(text, NON_ALPHANUMERIC))
            }
            Self(name, Json::String(text)) if name.ends_with("Date") || name == "Expiration" => {
                match OffsetDateTime::parse(text, &Rfc3339) {
                    Ok(time) => out.serialize_f64(time.unix_timestamp() as f64),
                    Err(_) => out.serialize_str(text),
                }
            }
            Self(_, Json::Array(items)) => out.collect_seq(items.iter().map(|item| Self("", item))),
            // The member names of `Tags` are chosen by users, so they get no special treatment.
            Self(name, Json::Object(members)) if name != "Tags" => {
                out.collect_map(members.iter().map(|(name, value)| (name, Self(name, value))))
            }
            Self(_, other) => other.serialize(out),
        }
    }
}

pub(crate) fn encode(action: &Action, response: &ActionResponse, request_id: &str) -> Vec<u8> {
    // Enough for every response with secrets, so that no reallocation leaves a copy of them.
    let mut out = Vec::with_capacity(4096);
    out.extend(format!(r#"{{"{0}Response":{{"{0}Result":"#, action.name()).bytes());
    // This cannot fail: the value is JSON, and writing to a vector succeeds.
    let _ = serde_json::to_writer(&mut out, &Member("", &response.0));
    out.extend(format!(r#","ResponseMetadata":{{"RequestId":"{request_id}"}}}}}}"#).bytes());
    out
}

pub(crate) fn error(service: Service, error: &KmsError, request_id: &str) -> String {
    let AwsError { name, status } = aws_error(service.into(), error);
    let party = if status < 500 { "Sender" } else { "Receiver" };
    json!({"Error": {"Type": party, "Code": name, "Message": &*error.message}, "RequestId": request_id}).to_string()
}
