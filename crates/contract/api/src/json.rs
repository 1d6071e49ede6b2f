//! AWS JSON 1.1. Each message is a JSON object. Its members have the names in `kms.proto`, which
//! are AWS's names. Blobs are base64, and dates are seconds since 1970.
//!
//! `build.rs` implements [`FromJson`] and [`ToJson`] for the messages. The messages do not
//! implement serde's public traits: other crates could then write secrets to logs by mistake.

use std::borrow::{Borrow, Cow};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use keyward_model::{ErrorCode, KmsError, Text, Timestamp};
use serde::de::{DeserializeOwned, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use zeroize::Zeroizing;

use crate::generated::{Operation, Request, Response};
use crate::member::report_missing;

#[cfg(test)]
mod tests;

/// How deeply lists and objects can be nested in the value of a request's member. The values of AWS
/// KMS have two levels, for example a list of tags.
const DEPTH_MAX: usize = 8;

/// Members of AWS KMS that Keyward does not support, each with the values that equal omitting
/// it. Other values must not be ignored. For example, a client that sends a `Recipient` relies on
/// a response without the plaintext.
const UNSUPPORTED_MEMBERS: [(&str, &[&str]); 2] =
    [("Recipient", &[]), ("ResourceOwners", &["[]", r#"["SELF"]"#])];

/// Decodes a request in AWS JSON 1.1. An empty body is a request without members. Unknown members
/// are ignored, as in AWS KMS. A member that AWS KMS has and Keyward does not support is an error,
/// if the request would mean something else without it.
///
/// This takes memory in proportion to the body, so the server must limit the size of the body.
pub fn decode_json(operation: Operation, body: &[u8]) -> Result<Request, KmsError> {
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(malformed("the request must be a JSON object"));
    }
    let object: JsonObject<'_> = serde_json::from_slice(body)
        .map_err(|error| malformed(format!("the request is not valid JSON: {error}")))?;
    let too_deep = object.0.iter().find(|(_, value)| depth(value.get()) > DEPTH_MAX);
    if let Some((Name(name), _)) = too_deep {
        return Err(malformed(format!(
            "the value of '{name:.64}' must have at most {DEPTH_MAX} levels of lists and objects"
        )));
    }
    reject_unsupported(&object)?;
    let request = Request::from_json(operation, &object)?;
    report_missing(operation.required().iter().copied().filter(|name| object.get(name).is_none()))?;
    Ok(request)
}

fn reject_unsupported(object: &JsonObject<'_>) -> Result<(), KmsError> {
    for (name, defaults) in UNSUPPORTED_MEMBERS {
        let Some(json) = object.get(name) else { continue };
        let compact = || json.bytes().filter(|byte| !byte.is_ascii_whitespace());
        if defaults.iter().any(|default| default.bytes().eq(compact())) {
            continue;
        }
        return Err(KmsError::unsupported(format!(
            "Keyward does not support '{name}' yet: omit it"
        )));
    }
    Ok(())
}

fn malformed(message: impl Into<Text>) -> KmsError {
    KmsError::new(ErrorCode::SerializationException, message)
}

/// Returns how deeply lists and objects are nested in a value, which must be valid JSON.
fn depth(json: &str) -> usize {
    if !json.starts_with(['[', '{']) {
        return 0;
    }
    let (mut depth, mut depth_max, mut in_string, mut escaped) = (0_usize, 0, false, false);
    for byte in json.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            _ if in_string => {}
            b'[' | b'{' => {
                depth += 1;
                depth_max = depth_max.max(depth);
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    depth_max
}

/// A message that can be read from a JSON object.
pub(crate) trait FromJson: Sized {
    /// Reads the message.
    fn from_json(object: &JsonObject<'_>) -> Result<Self, KmsError>;
}

/// A JSON object whose values are not parsed yet.
pub(crate) type JsonObject<'a> = Members<Name<'a>, &'a RawValue>;

/// The name of a member. It is copied only if it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(transparent)]
pub(crate) struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl Borrow<str> for Name<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// The members of a JSON object. An object that has a member twice is rejected. (serde accepts it
/// for a `BTreeMap`, and drops the first value.)
pub(crate) struct Members<K, V>(BTreeMap<K, V>);

impl<'de, K: Deserialize<'de> + Ord + Borrow<str>, V: Deserialize<'de>> Deserialize<'de>
    for Members<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MembersVisitor(PhantomData))
    }
}

struct MembersVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord + Borrow<str>, V: Deserialize<'de>> Visitor<'de>
    for MembersVisitor<K, V>
{
    type Value = Members<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Members<K, V>, A::Error> {
        let mut members = BTreeMap::<K, V>::new();
        while let Some((name, value)) = access.next_entry::<K, V>()? {
            let text: &str = name.borrow();
            if members.contains_key::<str>(text) {
                return Err(A::Error::custom(format_args!("duplicate member '{text:.64}'")));
            }
            members.insert(name, value);
        }
        Ok(Members(members))
    }
}

impl<'a> JsonObject<'a> {
    /// Returns the value of a member. If the member is absent or null, returns the default value.
    /// `expected` describes valid values, for the error message.
    pub(crate) fn value<T: DeserializeOwned + Default>(
        &self,
        name: &str,
        expected: &str,
    ) -> Result<T, KmsError> {
        self.parse(name, expected, |json| serde_json::from_str(json).ok())
    }

    /// Returns the value of a member that is a blob.
    pub(crate) fn blob(&self, name: &str) -> Result<Vec<u8>, KmsError> {
        self.parse(name, "a base64 string", |json| {
            // Most clients escape nothing in base64, and then it needs no copy.
            let unquoted = json.strip_circumfix('"', '"')?;
            if !unquoted.contains('\\') {
                return BASE64.decode(unquoted).ok();
            }
            // The blob may be secret.
            let base64 = Zeroizing::new(serde_json::from_str::<String>(json).ok()?);
            BASE64.decode(base64.as_bytes()).ok()
        })
    }

    /// Returns the value of a member that is a date.
    pub(crate) fn date(&self, name: &str) -> Result<Option<prost_types::Timestamp>, KmsError> {
        let seconds: Option<f64> = self.value(name, "a number of seconds since 1970")?;
        Ok(seconds.map(|seconds| crate::date(Timestamp((seconds * 1000.0).round() as i64))))
    }

    /// Returns the value of a member that is an object with strings.
    pub(crate) fn strings(&self, name: &str) -> Result<BTreeMap<String, String>, KmsError> {
        self.parse(name, "an object that has only strings, and no member twice", |json| {
            serde_json::from_str::<Members<String, String>>(json).ok().map(|members| members.0)
        })
    }

    /// Returns the value of a member that is a message.
    pub(crate) fn message<T: FromJson>(&self, name: &str) -> Result<Option<T>, KmsError> {
        let object: Option<JsonObject<'a>> =
            self.parse(name, "an object that has no member twice", |json| {
                serde_json::from_str(json).ok()
            })?;
        object
            .map(|object| reject_unsupported(&object).and_then(|()| T::from_json(&object)))
            .transpose()
    }

    /// Returns the value of a member that is a list of messages.
    pub(crate) fn messages<T: FromJson>(&self, name: &str) -> Result<Vec<T>, KmsError> {
        let objects: Vec<JsonObject<'a>> =
            self.parse(name, "a list of objects that have no member twice", |json| {
                serde_json::from_str(json).ok()
            })?;
        objects.iter().map(T::from_json).collect()
    }

    /// Returns the JSON of a member, unless the member is absent or null.
    fn get(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied().map(RawValue::get).filter(|json| *json != "null")
    }

    fn parse<T: Default>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Result<T, KmsError> {
        // The error omits the value, which may be secret.
        match self.get(name) {
            None => Ok(T::default()),
            Some(json) => parse(json)
                .ok_or_else(|| malformed(format!("the value of '{name}' must be {expected}"))),
        }
    }
}

/// Encodes a response in AWS JSON 1.1. The response of an operation without output is empty, as in
/// AWS KMS.
#[must_use]
pub fn encode_json(response: &Response) -> Zeroizing<Vec<u8>> {
    let mut out = Zeroizing::new(Vec::with_capacity(capacity(response)));
    response.write_json(&mut out);
    out
}

/// Returns the initial capacity of the buffer for a response. It is enough for every response with
/// secrets. Otherwise, the buffer would leave a copy of the secrets in memory when it grows.
///
/// These responses have few members, whose names take less than 256 bytes. Base64 makes the values
/// longer by a third.
fn capacity(response: &Response) -> usize {
    256 + 2 * response.encoded_len()
}

/// A message that can be written as a JSON object.
pub(crate) trait ToJson {
    /// Appends `,"name":value` to `out` for each member that has a value.
    fn write_members(&self, out: &mut Vec<u8>);

    /// Appends the message to `out`.
    fn write_json(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.write_members(out);
        // The brace replaces the comma before the first member.
        match out.get_mut(start) {
            Some(comma) => *comma = b'{',
            None => out.push(b'{'),
        }
        out.push(b'}');
    }
}

fn write_name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Appends a member that is a string, a number, a boolean, or a list or map of strings.
pub(crate) fn write_value(out: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    write_name(out, name);
    // This cannot fail: these values always have a JSON form, and writing to a vector succeeds.
    let _ = serde_json::to_writer(out, value);
}

/// Appends a member that is a blob.
pub(crate) fn write_blob(out: &mut Vec<u8>, name: &str, blob: &[u8]) {
    write_name(out, name);
    out.push(b'"');
    let start = out.len();
    out.resize(start + blob.len().div_ceil(3) * 4, 0);
    // This cannot fail: the space is exactly as long as the base64 text.
    let _ = BASE64.encode_slice(blob, &mut out[start..]);
    out.push(b'"');
}

/// Appends a member that is a date: the seconds since 1970, with milliseconds.
pub(crate) fn write_date(out: &mut Vec<u8>, name: &str, date: &prost_types::Timestamp) {
    write_value(out, name, &(crate::time(date).0 as f64 / 1000.0));
}

/// Appends a member that is a message.
pub(crate) fn write_message(out: &mut Vec<u8>, name: &str, message: &impl ToJson) {
    write_name(out, name);
    message.write_json(out);
}

/// Appends a member that is a list of messages.
pub(crate) fn write_messages(out: &mut Vec<u8>, name: &str, messages: &[impl ToJson]) {
    write_name(out, name);
    out.push(b'[');
    for (index, message) in messages.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        message.write_json(out);
    }
    out.push(b']');
}
