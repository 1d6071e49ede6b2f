//! The headers of a request, with Signature Version 4. They are those that boto3 sends and signs.

use std::io::Write;
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use keyward_credentials::Keys;
use keyward_sigv4::{SigningKey, TERMINATOR, basic_date};
use ring::{digest, hmac};

use super::config::AwsConfig;
use super::endpoint::Endpoint;
use super::request::Request;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const JSON: &str = "application/x-amz-json-1.1";
const AGENT: &str = concat!("keyward-load/", env!("CARGO_PKG_VERSION"));
const DATE: HeaderName = HeaderName::from_static("x-amz-date");
const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");
const INVOCATION_ID: HeaderName = HeaderName::from_static("amz-sdk-invocation-id");
const ATTEMPT: HeaderName = HeaderName::from_static("amz-sdk-request");

/// One attempt of a call.
pub(super) struct Attempt<'a> {
    pub config: &'a AwsConfig,
    pub endpoint: &'a Endpoint,
    pub request: &'a Request,
    /// The same for all attempts of a call.
    pub invocation: u128,
    /// The number of the attempt, counted from 1.
    pub number: u32,
}

impl Attempt<'_> {
    /// Returns the invocation as a UUID of version 4.
    fn invocation_id(&self) -> [u8; 36] {
        let (mut id, mut rest) = (*b"xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx", self.invocation);
        for digit in id.iter_mut().filter(|digit| **digit == b'x') {
            *digit = b"0123456789abcdef"[(rest & 15) as usize];
            rest >>= 4;
        }
        id
    }
}

/// Signs the requests of one connection. It keeps what stays the same for a day or for a second, so
/// that a request hashes only the rest.
#[derive(Default)]
pub(super) struct Signer {
    day: Option<(i64, Arc<Keys>, hmac::Key)>,
    second: Option<Second>,
}

/// The precomputed signing state that all requests in the same second share.
pub(super) struct Second {
    at: i64,
    /// The canonical request up to the target.
    canonical: digest::Context,
    signed_names: &'static str,
    /// The string to sign up to the hash of the canonical request.
    to_sign: hmac::Context,
    /// The value of `Authorization` up to the signature.
    authorization: String,
    date: HeaderValue,
    token: Option<HeaderValue>,
}

impl Signer {
    /// Returns the signer for a time. All attempts must have the same settings and endpoint.
    pub fn at(&mut self, now_ms: i64, attempt: &Attempt<'_>) -> &Second {
        let at = now_ms.div_euclid(1000);
        self.second.take_if(|second| second.at != at);
        self.second.get_or_insert_with(|| {
            let AwsConfig { credentials, region, .. } = attempt.config;
            let credentials = credentials.keys();
            let (date, today) = (basic_date(at), at.div_euclid(86_400));
            let scope = format!("{date:.8}/{region}/kms/{TERMINATOR}");
            self.day.take_if(|(day, keys, _)| *day != today || !Arc::ptr_eq(keys, &credentials));
            let (.., key) = self.day.get_or_insert_with(|| {
                let key = SigningKey::derive(credentials.secret.as_bytes(), &scope);
                (today, Arc::clone(&credentials), hmac::Key::new(hmac::HMAC_SHA256, key.expose()))
            });
            let mut to_sign = hmac::Context::with_key(key);
            to_sign.update(format!("{ALGORITHM}\n{date}\n{scope}\n").as_bytes());

            let host = attempt.endpoint.host();
            let start = format!("POST\n/\n\ncontent-type:{JSON}\nhost:{host}\nx-amz-date:{date}");
            let mut canonical = digest::Context::new(&digest::SHA256);
            canonical.update(start.as_bytes());
            let mut signed_names = "content-type;host;x-amz-date;x-amz-target";
            if let Some(token) = &credentials.token {
                signed_names = "content-type;host;x-amz-date;x-amz-security-token;x-amz-target";
                canonical.update(b"\nx-amz-security-token:");
                canonical.update(token.as_bytes());
            }
            canonical.update(b"\nx-amz-target:");
            Second {
                at,
                canonical,
                signed_names,
                to_sign,
                authorization: format!(
                    "{ALGORITHM} Credential={}/{scope}, SignedHeaders={signed_names}, Signature=",
                    *credentials.id
                ),
                date: value(date),
                token: credentials.token.as_ref().map(|token| value(token.as_str())),
            }
        })
    }
}

impl Second {
    fn signature(&self, request: &Request) -> [u8; 64] {
        let (mut canonical, mut to_sign) = (self.canonical.clone(), self.to_sign.clone());
        let names = self.signed_names.as_bytes();
        for part in [request.target.as_bytes(), b"\n\n", names, b"\n", &request.hash] {
            canonical.update(part);
        }
        to_sign.update(&digits(canonical.finish().as_ref()));
        digits(to_sign.sign().as_ref())
    }

    /// Appends the whole request in HTTP/1.1.
    pub fn write_http1(&self, attempt: &Attempt<'_>, out: &mut Vec<u8>) {
        let request = attempt.request;
        let mut add = |text: &str, value: &[u8]| {
            out.extend_from_slice(text.as_bytes());
            out.extend_from_slice(value);
        };
        add("POST / HTTP/1.1\r\nHost: ", attempt.endpoint.host().as_bytes());
        add("\r\nAccept-Encoding: identity\r\nX-Amz-Target: ", request.target.as_bytes());
        add("\r\nContent-Type: ", JSON.as_bytes());
        add("\r\nContent-Length: ", request.length.as_bytes());
        add("\r\nUser-Agent: ", AGENT.as_bytes());
        add("\r\nX-Amz-Date: ", self.date.as_bytes());
        if let Some(token) = &self.token {
            add("\r\nX-Amz-Security-Token: ", token.as_bytes());
        }
        add("\r\nAuthorization: ", self.authorization.as_bytes());
        add("", &self.signature(request));
        add("\r\namz-sdk-invocation-id: ", &attempt.invocation_id());
        let _ = write!(out, "\r\namz-sdk-request: attempt={}\r\n\r\n", attempt.number);
        out.extend_from_slice(&request.body);
    }

    /// Returns the headers for HTTP/2, where the URI has the host.
    pub fn http2_headers(&self, attempt: &Attempt<'_>) -> HeaderMap {
        let request = attempt.request;
        let mut headers = HeaderMap::with_capacity(10);
        headers.insert(ACCEPT_ENCODING, const { HeaderValue::from_static("identity") });
        headers.insert(TARGET, request.target.clone());
        headers.insert(CONTENT_TYPE, const { HeaderValue::from_static(JSON) });
        headers.insert(CONTENT_LENGTH, request.length.clone());
        headers.insert(USER_AGENT, const { HeaderValue::from_static(AGENT) });
        headers.insert(DATE, self.date.clone());
        if let Some(token) = &self.token {
            headers.insert(TOKEN, token.clone());
        }
        let authorization = [self.authorization.as_bytes(), &self.signature(request)].concat();
        headers.insert(AUTHORIZATION, value(authorization));
        headers.insert(INVOCATION_ID, value(attempt.invocation_id()));
        let number = match attempt.number {
            1 => const { HeaderValue::from_static("attempt=1") },
            number => value(format!("attempt={number}")),
        };
        headers.insert(ATTEMPT, number);
        headers
    }
}

fn value(text: impl Into<Vec<u8>>) -> HeaderValue {
    HeaderValue::from_maybe_shared(bytes::Bytes::from(text.into())).expect("checked settings")
}

fn digits(hash: &[u8]) -> [u8; 64] {
    let mut digits = [0; 64];
    hex::encode_to_slice(hash, &mut digits).expect("32 bytes");
    digits
}
