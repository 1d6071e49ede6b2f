//! Identifiers: key ids, key material ids, accounts, Regions, principals and their ARNs.
//!
//! The APIs parse each identifier of a request once. All other code relies on its format. The
//! formats follow the AWS KMS developer guide ("Key identifiers (KeyId)") and AWS's service model.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::digits::{UUID_CHARS, hex_digits, parse_hex, parse_uuid, uuid_digits};

/// The only AWS partition that Keyward supports.
pub const PARTITION: &str = "aws";

/// The id of a KMS key: a lower-case UUID, or `mrk-` and 32 hexadecimal digits for a multi-Region
/// key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyId {
    multi_region: bool,
    bytes: [u8; 16],
}

impl KeyId {
    /// Creates a single-Region id from 16 random bytes, and sets the version and variant bits of a
    /// random UUID (RFC 9562, section 5.4).
    #[must_use]
    pub const fn from_random(mut bytes: [u8; 16]) -> Self {
        bytes[6] = (bytes[6] & 0x0f) | 0x40;
        bytes[8] = (bytes[8] & 0x3f) | 0x80;
        Self { multi_region: false, bytes }
    }

    /// Creates an id from its stored parts. Any 16 bytes are valid.
    #[must_use]
    pub const fn from_parts(multi_region: bool, bytes: [u8; 16]) -> Self {
        Self { multi_region, bytes }
    }

    /// Returns true for `mrk-` ids.
    #[must_use]
    pub const fn is_multi_region(&self) -> bool {
        self.multi_region
    }

    /// Returns the 16 bytes of the id.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 16] {
        &self.bytes
    }
}

impl KeyId {
    /// Returns the id as ASCII text.
    fn text(&self) -> [u8; UUID_CHARS] {
        if !self.multi_region {
            return uuid_digits(&self.bytes);
        }
        let mut text = [0; UUID_CHARS];
        text[..4].copy_from_slice(b"mrk-");
        text[4..].copy_from_slice(&hex_digits::<16, 32>(&self.bytes));
        text
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(ascii(&self.text()))
    }
}

fn ascii(text: &[u8]) -> &str {
    std::str::from_utf8(text).unwrap_or_default()
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A text is not in the format of an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseIdError {
    /// The kind of identifier, as a noun: "key id", "account id".
    pub what: &'static str,
    /// The expected format.
    pub form: &'static str,
}

impl fmt::Display for ParseIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a valid {}: expected {}", self.what, self.form)
    }
}

impl std::error::Error for ParseIdError {}

impl FromStr for KeyId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        const ERR: ParseIdError = ParseIdError {
            what: "key id",
            form: "a lower-case UUID, or mrk- and 32 hexadecimal digits",
        };
        let (multi_region, bytes) = match <&[u8; UUID_CHARS]>::try_from(text.as_bytes()) {
            Ok([b'm', b'r', b'k', b'-', digits @ ..]) => (true, parse_hex(digits)),
            Ok(uuid) => (false, parse_uuid(uuid)),
            Err(_) => return Err(ERR),
        };
        Ok(Self { multi_region, bytes: bytes.ok_or(ERR)? })
    }
}

/// The id of a key material: 64 hexadecimal digits. Each rotation of a KMS key adds a key material.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyMaterialId([u8; 32]);

impl KeyMaterialId {
    /// Creates an id from its 32 bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes of the id.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for KeyMaterialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(ascii(&hex_digits::<32, 64>(&self.0)))
    }
}

impl fmt::Debug for KeyMaterialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of a domain key: 16 pseudorandom bytes derived from the key, written as 32 hexadecimal
/// digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DomainKeyId([u8; 16]);

impl DomainKeyId {
    /// Creates an id from its 16 bytes.
    #[must_use]
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the 16 bytes of the id.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for DomainKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for DomainKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An account: 12 decimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccountId(u64);

impl AccountId {
    /// The account of services and built-in policies, which belong to nobody.
    pub const NONE: Self = Self(0);

    /// Reads 12 digits. They cannot overflow, so the steps need no checks.
    fn from_digits(digits: &[u8]) -> Self {
        let add = |sum: u64, digit: &u8| sum.wrapping_mul(10).wrapping_add(u64::from(digit & 15));
        Self(digits[..12].iter().fold(0, add))
    }

    /// Returns the id as a number.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Returns the ARN with which policies and grants name the account.
    #[must_use]
    pub fn root_arn(self) -> String {
        format!("arn:aws:iam::{self}:root")
    }

    /// Returns the id as ASCII text.
    #[must_use]
    pub fn text(self) -> [u8; 12] {
        let mut digits = [b'0'; 12];
        let mut rest = self.0;
        for digit in digits.iter_mut().rev() {
            *digit = b"0123456789"[(rest % 10) as usize];
            rest /= 10;
        }
        digits
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(ascii(&self.text()))
    }
}

impl fmt::Debug for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for AccountId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        const ERR: ParseIdError = ParseIdError { what: "account id", form: "12 decimal digits" };
        if text.len() != 12 || !text.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ERR);
        }
        Ok(Self::from_digits(text.as_bytes()))
    }
}

macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $what:literal, $form:literal, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub struct $name(std::sync::Arc<str>);

        impl $name {
            /// Returns the identifier as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let check: fn(&str) -> bool = $check;
                if check(text) {
                    Ok(Self(text.into()))
                } else {
                    Err(ParseIdError { what: $what, form: $form })
                }
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

text_id!(
    /// The name of a Region, such as `eu-west-1`. 1 to 32 characters, `^([a-z]+-){2,3}\d+$`.
    Region,
    "Region",
    "two or three lower-case words and a number, as in eu-west-1 (at most 32 characters)",
    |text| {
        let parts: Vec<&str> = text.split('-').collect();
        let Some((number, words)) = parts.split_last() else { return false };
        text.len() <= 32
            && (2..=3).contains(&words.len())
            && words.iter().all(|w| !w.is_empty() && w.bytes().all(|b| b.is_ascii_lowercase()))
            && !number.is_empty()
            && number.bytes().all(|b| b.is_ascii_digit())
    }
);

text_id!(
    /// The ARN of a principal: `arn:aws:iam::<account>:user/<path/name>` or `:role/<path/name>`.
    /// A service has [`SERVICE_ARN_PREFIX`] and its name.
    PrincipalArn,
    "principal ARN",
    "arn:aws:iam::<12 digits>:user/<name> or :role/<name>, with an optional path of at most 512 characters",
    |text| {
        if let Some(name) = text.strip_prefix(SERVICE_ARN_PREFIX) {
            let is_valid = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_valid);
            return name.len() <= 128 && name.contains('.') && name.split('.').all(is_label);
        }
        let Some(rest) = text.strip_prefix("arn:aws:iam::") else { return false };
        let Some((account, resource)) = rest.split_once(':') else { return false };
        let Some((kind, name)) = resource.split_once('/') else { return false };
        let is_valid_in_iam = name.rsplit_once('/').is_some_and(|(path, name)| {
            path.len() + "//".len() <= 512
                && path.bytes().all(|byte| byte.is_ascii_graphic())
                && (1..=64).contains(&name.len())
                && name.bytes().all(is_name_byte)
        });
        account.parse::<AccountId>().is_ok()
            && matches!(kind, "user" | "role")
            && !name.is_empty()
            && (is_valid_in_iam || has_simple_path(text))
    }
);

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte)
}

fn has_simple_path(arn: &str) -> bool {
    let path_and_name = arn.split_once('/').unwrap_or_default().1;
    arn.len() <= 256 && path_and_name.bytes().all(|byte| byte == b'/' || is_name_byte(byte))
}

/// The beginning of a service principal's ARN. The rest is a DNS name, such as `backup.example`.
pub const SERVICE_ARN_PREFIX: &str = "arn:aws:iam::000000000000:service/";

/// The header in which Keyward's S3 server names the Region that it works for.
pub const S3_REGION_HEADER: &str = "x-keyward-region";

/// The kind of an IAM entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntityKind {
    /// A user.
    User,
    /// A group of users.
    Group,
    /// A role.
    Role,
    /// A managed policy.
    Policy,
    /// A service principal.
    Service,
    /// An OpenID Connect provider.
    #[serde(with = "crate::schema::LaterVariant::<8>")]
    OidcProvider,
}

impl EntityKind {
    /// Returns the name in ARNs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Group => "group",
            Self::Role => "role",
            Self::Policy => "policy",
            Self::Service => "service",
            Self::OidcProvider => "oidc-provider",
        }
    }

    /// Returns the ARN of an entity. `path_and_name` begins with a slash.
    #[must_use]
    pub fn arn(self, account: AccountId, path_and_name: &str) -> String {
        format!("arn:aws:iam::{account}:{}{path_and_name}", self.name())
    }
}

impl PrincipalArn {
    /// Returns whether the principal is a user, a role or a service.
    #[must_use]
    pub fn kind(&self) -> EntityKind {
        match self.0.as_bytes()["arn:aws:iam::000000000000:".len()] {
            b'u' => EntityKind::User,
            b'r' => EntityKind::Role,
            _ => EntityKind::Service,
        }
    }

    /// Returns the account that the principal belongs to.
    #[must_use]
    pub fn account(&self) -> AccountId {
        // The format was checked when the value was created, so the account has a fixed position.
        AccountId::from_digits(&self.0.as_bytes()["arn:aws:iam::".len()..])
    }
}

text_id!(
    /// An alias name with its prefix: `alias/<name>`. 1 to 256 characters,
    /// `^alias/[a-zA-Z0-9/_-]+$`.
    AliasName,
    "alias name",
    "alias/ followed by letters, digits, and any of / _ - (at most 256 characters in all)",
    |text| {
        let Some(name) = text.strip_prefix("alias/") else { return false };
        text.len() <= 256
            && !name.is_empty()
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"/_-".contains(&b))
    }
);

impl AliasName {
    /// Returns true for names that AWS reserves: `alias/aws/...`.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with("alias/aws/")
    }
}

/// The ARN of a key in a buffer of fixed size. Code that only displays the ARN needs no allocation.
#[derive(Clone, Copy)]
pub struct KeyArn {
    text: [u8; KEY_ARN_CHARS_MAX],
    chars: usize,
}

/// The length of `arn:aws:kms:<region>:<account>:key/<id>` with the longest name of a Region.
const KEY_ARN_CHARS_MAX: usize = 98;

impl KeyArn {
    /// Creates the ARN of a key.
    #[must_use]
    pub fn new(region: &Region, account: AccountId, key: KeyId) -> Self {
        // Every KMS call formats an ARN, and this code takes a third of the time of `format!`.
        let mut arn = Self { text: [0; KEY_ARN_CHARS_MAX], chars: 0 };
        for part in ["arn:", PARTITION, ":kms:", region.as_str(), ":"] {
            arn.push(part.as_bytes());
        }
        arn.push(&account.text());
        arn.push(b":key/");
        arn.push(&key.text());
        arn
    }

    fn push(&mut self, part: &[u8]) {
        self.text[self.chars..self.chars + part.len()].copy_from_slice(part);
        self.chars += part.len();
    }

    /// Returns the ARN as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        ascii(&self.text[..self.chars])
    }
}

/// Returns the ARN of a key.
#[must_use]
pub fn key_arn(region: &Region, account: AccountId, key: KeyId) -> String {
    KeyArn::new(region, account, key).as_str().to_owned()
}

/// Returns the ARN of an alias.
#[must_use]
pub fn alias_arn(region: &Region, account: AccountId, alias: &AliasName) -> String {
    format!("arn:{PARTITION}:kms:{region}:{account}:{alias}")
}

/// A point in Region time, which a Region derives from the clocks of its voters. In milliseconds
/// since the Unix epoch.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Milliseconds in a day.
    pub const DAY_MS: i64 = 86_400_000;

    /// Returns the time `days` whole days later.
    #[must_use]
    pub const fn plus_days(self, days: u32) -> Self {
        Self(self.0 + days as i64 * Self::DAY_MS)
    }
}

/// The id of a node in a Region's Raft cluster. An id is never reused: a node that returns with
/// another disk gets a new id.
pub type NodeId = u64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn key_ids_survive_a_round_trip_through_text(multi in any::<bool>(), bytes in any::<[u8; 16]>()) {
            let id = KeyId::from_parts(multi, bytes);
            prop_assert_eq!(id.to_string().parse::<KeyId>(), Ok(id));
        }
    }

    #[test]
    fn malformed_key_ids_are_rejected() {
        for text in [
            "",
            "mrk-",
            "1234",
            "0000000-0000-4000-8000-000000000000",
            "0000000G-0000-4000-8000-000000000000",
            "0000000A-0000-4000-8000-000000000000",
            "mrk-00000000000040008000000000000000f",
        ] {
            assert!(text.parse::<KeyId>().is_err(), "{text}");
        }
    }

    #[test]
    fn regions_and_principals_are_validated_and_parsed() {
        assert!("eu-west-1".parse::<Region>().is_ok());
        assert!("us-gov-west-1".parse::<Region>().is_ok());
        for text in ["", "eu", "eu-1", "EU-west-1", "eu-west-", "a-b-c-d-1"] {
            assert!(text.parse::<Region>().is_err(), "{text}");
        }
        let arn: PrincipalArn = "arn:aws:iam::111122223333:user/team/alice".parse().unwrap();
        assert_eq!(arn.account().to_string(), "111122223333");
        for text in [
            "alice",
            "arn:aws:iam::1:user/a",
            "arn:aws:iam::111122223333:group/a",
            "arn:aws:iam::111122223333:user/",
            "arn:aws:iam::111122223333:user/a b",
            "arn:aws:iam::111122223333:user/a b/c",
            "arn:aws:iam::111122223333:user/a/b:c",
        ] {
            assert!(text.parse::<PrincipalArn>().is_err(), "{text}");
        }
        let is_valid = |path: &str| {
            format!("arn:aws:iam::111122223333:role/{path}/name").parse::<PrincipalArn>().is_ok()
        };
        let paths = ["a/b", "a:b", &"a".repeat(510), &"a".repeat(511)];
        assert_eq!(paths.map(is_valid), [true, true, true, false]);
    }

    #[test]
    fn fuzz_ids_and_arns() {
        /// Parses an id, and asserts that it formats back to the same text.
        fn parsed<T: FromStr + ToString>(text: &str) -> Option<T> {
            text.parse().ok().inspect(|id: &T| assert_eq!(id.to_string(), text))
        }
        let samples = [
            "1234abcd-12ab-34cd-56ef-1234567890ab",
            "mrk-1234abcd12ab34cd56ef1234567890ab",
            "cks-1234567890abcdef0",
            "111122223333",
            "us-gov-west-1",
            "alias/aws/s3",
            "arn:aws:iam::111122223333:role/a(b)/c+d",
            "arn:aws:iam::000000000000:service/s3.amazonaws.com",
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let text = &*String::from_utf8_lossy(bytes);
            let principal = parsed::<PrincipalArn>(text).inspect(|arn| {
                assert!(text.starts_with(&arn.kind().arn(arn.account(), "/")));
            });
            let region = parsed::<Region>(text).inspect(|region| {
                let key = KeyId::from_random([7; 16]);
                assert!(key_arn(region, AccountId::NONE, key).ends_with(&key.to_string()));
            });
            principal.is_some()
                | region.is_some()
                | parsed::<KeyId>(text).is_some()
                | parsed::<AccountId>(text).is_some()
                | parsed::<AliasName>(text).is_some()
                | parsed::<crate::CustomKeyStoreId>(text).is_some()
        });
    }
}
