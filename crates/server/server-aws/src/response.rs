//! Responses and errors in AWS's protocols.

use std::cell::RefCell;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, DATE};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::Full;
use keyward_api::{AwsError, AwsService, aws_error};
use keyward_model::{KmsError, Timestamp};
use serde::Serialize;

use crate::query;
use crate::query_json;
use crate::sigv4::{Service, http_date};

/// The response header with the request id, under which the audit trail records the request.
const X_AMZN_REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
/// The name of the request id header, capitalized as AWS does.
pub(crate) const REQUEST_ID_SPELLING: &str = "x-amzn-RequestId";

/// A protocol of AWS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Protocol {
    /// AWS JSON 1.1, the protocol of KMS.
    Json,
    /// The Query protocol of STS and IAM: requests are form-encoded, and responses are XML.
    Query(Service),
    /// The Query protocol, with responses in JSON.
    QueryJson(Service),
}

impl Protocol {
    /// Returns the protocol of a service.
    pub(crate) fn of(service: Service, headers: &HeaderMap) -> Self {
        match service {
            Service::Kms => Self::Json,
            _ if query_json::is_asked(headers) => Self::QueryJson(service),
            Service::Sts | Service::Iam => Self::Query(service),
        }
    }

    /// Returns a response with the body or the error. Clients correct their clocks by `date`.
    ///
    /// `headers` only gives its memory. hyper uses it again for the next request.
    pub(crate) fn response(
        self,
        mut headers: HeaderMap,
        result: Result<Bytes, KmsError>,
        request_id: &str,
        date: Timestamp,
    ) -> Response<Full<Bytes>> {
        let (status, body) = match result {
            Ok(body) => (StatusCode::OK, body),
            Err(error) => {
                let status = StatusCode::from_u16(self.name_of(&error).status);
                (status.unwrap_or(StatusCode::BAD_REQUEST), self.encode_error(&error, request_id))
            }
        };
        let content_type = match self {
            Self::Json => "application/x-amz-json-1.1",
            Self::Query(_) => "text/xml",
            Self::QueryJson(_) => query_json::CONTENT_TYPE,
        };
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        headers.clear();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        if let Ok(request_id) = HeaderValue::from_str(request_id) {
            headers.insert(X_AMZN_REQUEST_ID, request_id);
        }
        if let Some(date) = date_header(date) {
            headers.insert(DATE, date);
        }
        *response.headers_mut() = headers;
        response
    }

    fn name_of(self, error: &KmsError) -> AwsError {
        match self {
            Self::Json => aws_error(AwsService::Kms, error),
            Self::Query(service) | Self::QueryJson(service) => aws_error(service.into(), error),
        }
    }

    fn encode_error(self, error: &KmsError, request_id: &str) -> Bytes {
        match self {
            Self::Json => {
                let body = JsonError { name: self.name_of(error).name, message: &error.message };
                serde_json::to_vec(&body).unwrap_or_default().into()
            }
            Self::Query(service) => query::error(service, error, request_id).into(),
            Self::QueryJson(service) => query_json::error(service, error, request_id).into(),
        }
    }
}

/// Returns the value of the header `Date`. Each thread formats it only once a second.
fn date_header(date: Timestamp) -> Option<HeaderValue> {
    thread_local! {
        static LAST: RefCell<(i64, Option<HeaderValue>)> = const { RefCell::new((i64::MIN, None)) };
    }
    let second = date.0.div_euclid(1000);
    LAST.with_borrow_mut(|last| {
        if last.0 != second {
            *last = (second, http_date(date).try_into().ok());
        }
        last.1.clone()
    })
}

/// An error in AWS JSON 1.1.
#[derive(Serialize)]
struct JsonError<'a> {
    #[serde(rename = "__type")]
    name: &'static str,
    /// Absent if AWS sends the error without a message on purpose.
    #[serde(skip_serializing_if = "str::is_empty")]
    message: &'a str,
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http_body_util::BodyExt;
    use keyward_model::ErrorCode;

    use super::*;
    use crate::sigv4::X_AMZ_TARGET;

    async fn error_body(protocol: Protocol, error: KmsError) -> (StatusCode, String) {
        let response = protocol.response(HeaderMap::new(), Err(error), "id", Timestamp(0));
        assert_eq!(response.headers()["x-amzn-requestid"], "id");
        assert_eq!(response.headers()["date"], "Thu, 01 Jan 1970 00:00:00 GMT");
        let status = response.status();
        let body = response.into_body().collect().await.expect("a body").to_bytes();
        (status, String::from_utf8(body.to_vec()).expect("a text"))
    }

    #[tokio::test]
    async fn errors_have_the_form_of_the_requests_protocol() {
        let error = || KmsError::new(ErrorCode::NotFoundException, "Alias \"a&b\" is not found.");
        let (status, body) = error_body(Protocol::Json, error()).await;
        assert_eq!(status, StatusCode::BAD_REQUEST);
        let expected = r#"{"__type":"NotFoundException","message":"Alias \"a&b\" is not found."}"#;
        assert_eq!(body, expected);
        let (_, body) = error_body(Protocol::Json, KmsError::invalid_ciphertext()).await;
        assert_eq!(body, r#"{"__type":"InvalidCiphertextException"}"#);

        let (_, body) = error_body(Protocol::of(Service::Sts, &HeaderMap::new()), error()).await;
        assert!(body.contains("<Code>NoSuchEntity</Code>") && body.contains("a&amp;b"), "{body}");
        let unavailable = KmsError::unknown_outcome("late");
        let (status, _) =
            error_body(Protocol::of(Service::Sts, &HeaderMap::new()), unavailable).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn an_unsigned_request_has_the_service_of_its_content_type() {
        let form = "application/x-www-form-urlencoded; charset=utf-8";
        let mut headers = HeaderMap::new();
        assert_eq!(Service::of(&headers), Service::Kms);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(form));
        assert_eq!(Service::of(&headers), Service::Sts);
        // curl sends this content type by default.
        headers.insert(X_AMZ_TARGET, HeaderValue::from_static("TrentService.ListKeys"));
        assert_eq!(Service::of(&headers), Service::Kms);
    }

    #[test]
    fn the_date_changes_each_second() {
        for ms in [0, 999, 1000, 0] {
            assert_eq!(date_header(Timestamp(ms)).expect("a date"), http_date(Timestamp(ms)));
        }
    }

    #[test]
    fn a_request_id_is_a_uuid() {
        let id = 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff_u128.to_be_bytes();
        assert_eq!(keyward_service::uuid(id), "00112233-4455-6677-8899-aabbccddeeff");
    }
}
