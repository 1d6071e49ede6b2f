//! The results of an attempt: replies and errors in AWS JSON 1.1, and failures without either.

use crate::{CallFailure, Cause};
use std::borrow::Cow;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_client::{CallError, NoAnswer};
use keyward_model::{KeySpec, KeyUsage};
use keyward_proto::v1;
use serde::Deserialize;

use super::sign::Attempt;
use crate::call::{KeyInfo, Reply, wrong_response};

/// The longest response.
pub(super) const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The header with the name of an error. Without it, the body has the name.
pub(super) const ERROR_TYPE: &str = "x-amzn-errortype";
const NAME_BYTES_MAX: usize = 100;
const MESSAGE_CHARS_MAX: usize = 1000;
const THROTTLING: [&str; 4] =
    ["ThrottlingException", "Throttling", "TooManyRequestsException", "RequestLimitExceeded"];

/// Why an attempt got no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoResponse {
    #[error("connect error: {0}")]
    Connect(io::Error),
    #[error("the server refused the request")]
    Refused,
    #[error("the connection was closed: {0}")]
    Lost(#[from] io::Error),
    #[error("the response is not valid HTTP/1.1")]
    NotHttp1,
    #[error("HTTP/2 failed: {0}")]
    Http2(h2::Error),
    #[error("the response is longer than 1 MiB")]
    TooLong,
    #[error("the call timed out")]
    Timeout,
}

impl NoResponse {
    pub fn into_error(self, attempt: &Attempt<'_>) -> CallFailure {
        let is_unsent = matches!(self, Self::Connect(_) | Self::Refused);
        let cause = match &self {
            Self::Connect(error) if keyward_outgoing::is_untrusted(error) => Some(Cause::Untrusted),
            Self::Connect(_) => Some(Cause::NoAnswer(NoAnswer::NotConnected)),
            Self::Timeout => Some(Cause::NoAnswer(NoAnswer::Timeout)),
            Self::Lost(_) => Some(Cause::NoAnswer(NoAnswer::ConnectionLost)),
            Self::Http2(error) if error.is_io() => Some(Cause::NoAnswer(NoAnswer::ConnectionLost)),
            Self::Refused | Self::NotHttp1 | Self::Http2(_) | Self::TooLong => None,
        };
        let error = CallError {
            code: None,
            message: shown(attempt, &format!("{}: {self}", attempt.endpoint)),
            retryable: true,
            outcome_unknown: attempt.request.changes && !is_unsent,
            throttle: None,
        };
        CallFailure { error, cause }
    }
}

/// What a response says.
pub(super) type Outcome = Result<Reply, CallFailure>;

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Members<'a> {
    #[serde(borrow)]
    ciphertext_blob: Option<Text<'a>>,
    #[serde(borrow)]
    signature: Option<Text<'a>>,
    #[serde(borrow)]
    mac: Option<Text<'a>>,
    #[serde(borrow)]
    plaintext: Option<Text<'a>>,
    signature_valid: Option<bool>,
    mac_valid: Option<bool>,
    key_metadata: Option<Metadata>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    key_id: String,
    #[serde(rename = "AWSAccountId")]
    account: Option<String>,
    key_spec: Option<String>,
    key_usage: Option<String>,
}

#[derive(Default, Deserialize)]
struct ErrorMembers {
    #[serde(rename = "__type")]
    name: Option<String>,
    #[serde(alias = "Message")]
    message: Option<String>,
}

/// Reads a response. `error_type` is the value of [`ERROR_TYPE`].
pub(super) fn read(
    attempt: &Attempt<'_>,
    status: u16,
    error_type: Option<&[u8]>,
    body: &[u8],
) -> Outcome {
    match status {
        200..300 => reply(body).ok_or_else(|| {
            let target = attempt.request.target.to_str().unwrap_or_default();
            let operation = target.trim_start_matches("TrentService.");
            wrong_response(&format!("the body of {operation} is not JSON of AWS KMS"))
        }),
        _ => Err(error(attempt, status, error_type, body).into()),
    }
}

fn reply(body: &[u8]) -> Option<Reply> {
    // Without a result, AWS sends no body, and moto sends `null`.
    if matches!(body, b"" | b"null") {
        return Some(Reply::default());
    }
    let members: Members<'_> = serde_json::from_slice(body).ok()?;
    let decode = |text: Option<Text<'_>>| {
        text.map_or(Some(Vec::new()), |text| STANDARD.decode(text.0.as_bytes()).ok())
    };
    let key = members.key_metadata.map(|key| KeyInfo {
        id: key.key_id,
        account: key.account.unwrap_or_default(),
        spec: key.key_spec.as_deref().and_then(KeySpec::named),
        usage: key.key_usage.as_deref().and_then(KeyUsage::named),
    });
    Some(Reply {
        blob: decode(members.ciphertext_blob.or(members.signature).or(members.mac))?,
        plaintext: decode(members.plaintext)?,
        valid: members.signature_valid.or(members.mac_valid) == Some(true),
        key: key.map(Box::new),
    })
}

fn error(attempt: &Attempt<'_>, status: u16, error_type: Option<&[u8]>, body: &[u8]) -> CallError {
    let members: ErrorMembers = serde_json::from_slice(body).unwrap_or_default();
    let name = error_type.and_then(|name| str::from_utf8(name).ok()).or(members.name.as_deref());
    let code = name.and_then(|name| plain_name(&shown(attempt, name)));
    let code = code.or_else(|| (status == 429).then(|| "TooManyRequestsException".to_owned()));
    let message = match code {
        Some(_) => shown(attempt, &members.message.unwrap_or_default()),
        // The page of a proxy is not shown: it could quote the request in any encoding.
        None => format!("{}: HTTP status {status} without an error of AWS KMS", attempt.endpoint),
    };
    let throttling = code.as_deref().filter(|code| status == 429 || THROTTLING.contains(code));
    let throttle = throttling.map(|code| throttle(code, &message));
    CallError {
        retryable: status >= 500 || throttle.is_some(),
        outcome_unknown: status >= 500 && throttle.is_none() && attempt.request.changes,
        code,
        message,
        throttle,
    }
}

/// Returns `Name` for `namespace#Name:url`.
fn plain_name(name: &str) -> Option<String> {
    let name = name.split(':').next()?.rsplit('#').next()?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte));
    (is_plain && (1..=NAME_BYTES_MAX).contains(&name.len())).then(|| name.to_owned())
}

/// The protocol has no member for the quota, but Keyward's message names it.
fn throttle(code: &str, message: &str) -> v1::Throttle {
    let scope = if message.is_empty() { "no reason given" } else { message };
    v1::Throttle { quota: code.to_owned(), scope: scope.to_owned(), ..Default::default() }
}

/// Returns the first line of a server's text, without secrets.
fn shown(attempt: &Attempt<'_>, text: &str) -> String {
    let line = attempt.config.credentials.redact(text.lines().next().unwrap_or_default());
    line.chars().take(MESSAGE_CHARS_MAX).collect()
}
