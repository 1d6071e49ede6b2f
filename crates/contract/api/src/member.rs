//! The members of requests, and the constraints that AWS's model puts on their values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use keyward_model::{KmsError, Timestamp};
use regex::Regex;
use zeroize::Zeroize;

use crate::generated::{
    ACCESS_KEY_ID, RAW_SECRET_ACCESS_KEY, Request, SOURCE_ARN, TAG_KEY, TAG_VALUE,
};
use crate::messages::{GrantConstraints, Tag, XksProxyAuthenticationCredentialType};

/// A member of a request. Its constraints are those of AWS's model.
#[derive(Debug)]
pub struct Member {
    /// The name in error messages and audit records, for example `keyId`.
    pub name: &'static str,
    /// Whether the value is secret. Error messages, logs and audit records omit secret values.
    pub secret: bool,
    /// The minimum and the maximum: of a number itself, otherwise of the length. The length of a
    /// text is in characters, that of a blob in bytes, and that of a list in items.
    pub(crate) bounds: Option<(i64, i64)>,
    /// The allowed values. If the slice is empty, every value is allowed.
    pub(crate) values: &'static [&'static str],
    pub(crate) pattern: Option<Pattern>,
    /// The constraints of a list's items.
    pub(crate) items: Option<&'static Member>,
}

/// The value of a member.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// An optional member without a value.
    Absent,
    /// A text.
    Text(&'a str),
    /// A whole number.
    Number(i64),
    /// True or false. An absent member is false.
    Flag(bool),
    /// A point in time.
    Date(Timestamp),
    /// A blob.
    Bytes(&'a [u8]),
    /// An encryption context.
    Map(&'a BTreeMap<String, String>),
    /// A list of texts.
    Texts(&'a [String]),
    /// Tags.
    Tags(&'a [Tag]),
    /// The constraints of a grant.
    Constraints(&'a GrantConstraints),
    /// The credential of an XKS proxy. It is secret.
    Credential(&'a XksProxyAuthenticationCredentialType),
}

impl Request {
    /// Returns the value of a member, by its name in lower camel case. `None` if the operation has
    /// no such member.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<Value<'_>> {
        let mut found = None;
        self.visit(&mut |member, value| {
            if member.name == name {
                found = Some(value);
            }
        });
        found
    }
}

/// A regular expression that a whole text must match. It is compiled when it is used first.
#[derive(Debug)]
pub(crate) struct Pattern {
    text: &'static str,
    compiled: OnceLock<Option<Regex>>,
}

impl Pattern {
    pub(crate) const fn new(text: &'static str) -> Self {
        Self { text, compiled: OnceLock::new() }
    }

    fn matches(&self, text: &str) -> bool {
        // In AWS's patterns, `\d` is an ASCII digit.
        let compile = || Regex::new(&format!("^(?:{})$", self.text.replace(r"\d", "[0-9]"))).ok();
        let compiled = self.compiled.get_or_init(compile);
        compiled.as_ref().is_some_and(|pattern| pattern.is_match(text))
    }
}

/// Replaces a secret member in the `Debug` output of a message.
pub(crate) struct Secret;

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

impl fmt::Debug for XksProxyAuthenticationCredentialType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Secret.fmt(f)
    }
}

impl Zeroize for XksProxyAuthenticationCredentialType {
    fn zeroize(&mut self) {
        self.access_key_id.zeroize();
        self.raw_secret_access_key.zeroize();
    }
}

/// The longest value that an error message repeats, in bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// Checks every member of a request, and returns all violations in AWS's words.
pub fn validate(request: &Request) -> Result<(), KmsError> {
    let mut violations = Vec::new();
    request.visit(&mut |member, value| member.check(value, &mut violations));
    report(&violations)
}

/// Returns AWS's error if a request lacks required members.
pub(crate) fn report_missing<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), KmsError> {
    let violation = |name: &str| {
        let (first, rest) = name.split_at(1);
        format!(
            "Value null at '{}{rest}' failed to satisfy constraint: Member must not be null",
            first.to_lowercase()
        )
    };
    report(&names.map(violation).collect::<Vec<_>>())
}

pub(crate) fn report(violations: &[String]) -> Result<(), KmsError> {
    if violations.is_empty() {
        return Ok(());
    }
    let errors = if violations.len() == 1 { "error" } else { "errors" };
    Err(KmsError::validation(format!(
        "{} validation {errors} detected: {}",
        violations.len(),
        violations.join("; ")
    )))
}

impl Member {
    fn check(&self, value: Value<'_>, violations: &mut Vec<String>) {
        match value {
            Value::Absent | Value::Flag(_) | Value::Date(_) | Value::Map(_) => {}
            Value::Constraints(constraints) => {
                if let Some(arn) = &constraints.source_arn {
                    SOURCE_ARN.check_text(SOURCE_ARN.name, arn, violations);
                }
            }
            Value::Credential(credential) => {
                for (member, text) in [
                    (&ACCESS_KEY_ID, &credential.access_key_id),
                    (&RAW_SECRET_ACCESS_KEY, &credential.raw_secret_access_key),
                ] {
                    member.check_text(member.name, text, violations);
                }
            }
            Value::Text(text) => self.check_text(self.name, text, violations),
            Value::Number(number) => {
                self.check_bounds(
                    self.name,
                    "value",
                    number,
                    Some(&number.to_string()),
                    violations,
                );
            }
            Value::Bytes(bytes) => {
                self.check_bounds(self.name, "length", length(bytes.len()), None, violations);
            }
            Value::Texts(texts) => {
                self.check_bounds(self.name, "length", length(texts.len()), None, violations);
                for (index, text) in texts.iter().enumerate() {
                    if let Some(items) = self.items {
                        let path = format!("{}.{}.member", self.name, index + 1);
                        items.check_text(&path, text, violations);
                    }
                }
            }
            Value::Tags(tags) => {
                for (index, tag) in tags.iter().enumerate() {
                    let path = format!("{}.{}.member", self.name, index + 1);
                    TAG_KEY.check_text(&format!("{path}.tagKey"), &tag.tag_key, violations);
                    TAG_VALUE.check_text(&format!("{path}.tagValue"), &tag.tag_value, violations);
                }
            }
        }
    }

    pub(crate) fn check_text(&self, path: &str, text: &str, violations: &mut Vec<String>) {
        let shown = (!self.secret && text.len() <= SHOWN_BYTES_MAX).then_some(text);
        // A text has at most as many characters as bytes. So if the bytes are within the bounds,
        // which is the usual case, the characters need not be counted.
        let fits = self.bounds.is_none_or(|(min, max)| min <= 1 && length(text.len()) <= max);
        if text.is_empty() || !fits {
            self.check_bounds(path, "length", length(text.chars().count()), shown, violations);
        }
        if !self.values.is_empty() && !self.values.contains(&text) {
            let set = self.values.join(", ");
            violations.push(violation(
                path,
                shown,
                &format!("Member must satisfy enum value set: [{set}]"),
            ));
        }
        if let Some(pattern) = &self.pattern
            && !text.is_empty()
            && !pattern.matches(text)
        {
            let constraint =
                format!("Member must satisfy regular expression pattern: {}", pattern.text);
            violations.push(violation(path, shown, &constraint));
        }
    }

    pub(crate) fn check_bounds(
        &self,
        path: &str,
        what: &str,
        number: i64,
        shown: Option<&str>,
        violations: &mut Vec<String>,
    ) {
        let Some((min, max)) = self.bounds else { return };
        let constraint = match number {
            _ if number < min => format!("Member must have {what} greater than or equal to {min}"),
            _ if number > max => format!("Member must have {what} less than or equal to {max}"),
            _ => return,
        };
        violations.push(violation(path, shown, &constraint));
    }
}

fn length(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

fn violation(path: &str, value: Option<&str>, constraint: &str) -> String {
    let value = value.map(|value| format!(" '{value}'")).unwrap_or_default();
    format!("Value{value} at '{path}' failed to satisfy constraint: {constraint}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        CreateAliasRequest, CreateCustomKeyStoreRequest, CreateKeyRequest, EncryptRequest,
        GenerateDataKeyRequest, ListKeysRequest, TagResourceRequest,
    };

    fn message(request: impl Into<Request>) -> String {
        validate(&request.into()).map_or_else(|error| error.message.to_string(), |()| String::new())
    }

    #[test]
    fn violations_are_reported_in_the_words_of_aws() {
        let limit = |limit| message(ListKeysRequest { limit: Some(limit), marker: None });
        assert_eq!(limit(1000), "");
        assert_eq!(
            limit(1001),
            "1 validation error detected: Value '1001' at 'limit' failed to satisfy constraint: \
             Member must have value less than or equal to 1000"
        );
        let request = GenerateDataKeyRequest {
            key_id: String::new(),
            key_spec: Some("AES_512".to_owned()),
            ..Default::default()
        };
        assert_eq!(
            message(request),
            "2 validation errors detected: Value '' at 'keyId' failed to satisfy constraint: Member \
             must have length greater than or equal to 1; Value 'AES_512' at 'keySpec' failed to \
             satisfy constraint: Member must satisfy enum value set: [AES_256, AES_128]"
        );
        let tags = vec![Tag { tag_key: String::new(), tag_value: "v".repeat(257) }];
        let tags = message(TagResourceRequest { key_id: "k".to_owned(), tags });
        assert!(tags.contains("at 'tags.1.member.tagKey'"), "{tags}");
        assert!(tags.contains("at 'tags.1.member.tagValue'") && !tags.contains("vv"), "{tags}");
        let alias_name = "alias/a b".to_owned();
        let alias = message(CreateAliasRequest { alias_name, target_key_id: "k".to_owned() });
        assert!(alias.ends_with("pattern: ^[a-zA-Z0-9:/_-]+$"), "{alias}");
    }

    #[test]
    fn secrets_are_never_shown() {
        let plaintext = b"a secret".repeat(1000);
        let request = EncryptRequest { key_id: "k".to_owned(), plaintext, ..Default::default() };
        assert!(!format!("{request:?}").contains("115"), "{request:?}");
        let message = message(request);
        assert_eq!(
            message,
            "1 validation error detected: Value at 'plaintext' failed to satisfy constraint: Member \
             must have length less than or equal to 4096"
        );
    }

    #[test]
    fn the_credentials_of_a_key_store_are_validated_and_never_shown() {
        let request = CreateCustomKeyStoreRequest {
            custom_key_store_name: "store".to_owned(),
            key_store_password: Some("hush".to_owned()),
            xks_proxy_authentication_credential: Some(XksProxyAuthenticationCredentialType {
                access_key_id: "hush".repeat(5),
                raw_secret_access_key: "hush".to_owned(),
            }),
            ..Default::default()
        };
        let printed = format!("{request:?} {:?}", request.xks_proxy_authentication_credential);
        let message = message(request);
        assert!(!printed.contains("hush") && !message.contains("hush"), "{printed} {message}");
        for member in ["'keyStorePassword'", ".accessKeyId'", ".rawSecretAccessKey'"] {
            assert!(message.contains(member), "{message}");
        }
    }

    #[test]
    fn a_proxy_has_a_host_a_port_and_a_path() {
        let is_valid = |endpoint: &str, path: &str| {
            let request = CreateCustomKeyStoreRequest {
                custom_key_store_name: "store".to_owned(),
                xks_proxy_uri_endpoint: Some(endpoint.to_owned()),
                xks_proxy_uri_path: Some(path.to_owned()),
                ..Default::default()
            };
            message(request).is_empty()
        };
        assert!(is_valid("https://xks.example", "/kms/xks/v1"));
        assert!(is_valid("https://xks.example:8443", "/a/b/kms/xks/v1"));
        for endpoint in ["http://xks.example", "https://xks.example:", "https://a@xks.example"] {
            assert!(!is_valid(endpoint, "/kms/xks/v1"), "{endpoint}");
        }
        for path in ["/../kms/xks/v1", "/kms/xks/v1?a", "/kms/xks/v\u{661}"] {
            assert!(!is_valid("https://xks.example", path), "{path}");
        }
    }

    #[test]
    fn an_absent_member_needs_no_value() {
        assert_eq!(message(CreateKeyRequest::default()), "");
    }

    #[test]
    fn every_pattern_of_the_model_compiles() {
        for operation in crate::Operation::ALL {
            let request = Request::decode(*operation, &b""[..]).expect("an empty request");
            request.visit(&mut |member, _| {
                for member in [Some(member), member.items].into_iter().flatten() {
                    let Some(pattern) = &member.pattern else { continue };
                    pattern.matches("");
                    let compiled = pattern.compiled.get().is_some_and(Option::is_some);
                    assert!(compiled, "{}: {}", member.name, pattern.text);
                }
            });
        }
    }
}
