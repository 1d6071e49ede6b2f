//! The binary encoding: each item has a tag, a type, a length and a value (KMIP 1.4, section 9.1).

use std::fmt;

use zeroize::Zeroizing;

use crate::{KmipError, ResultReason, Tag};

/// The bytes before an item's value.
pub const HEAD_BYTES: usize = 8;
/// The largest request.
pub const MESSAGE_BYTES_MAX: usize = 256 * 1024;
/// How deep structures can nest.
const DEPTH_MAX: usize = 12;
const STRUCTURE: u8 = 1;

/// A value with its tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item(pub Tag, pub Value);

/// The value of an item.
#[derive(Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the standard's types")]
pub enum Value {
    Structure(Vec<Item>),
    Integer(i32),
    LongInteger(i64),
    BigInteger(Zeroizing<Vec<u8>>),
    /// The values of extensions are negative.
    Enumeration(i32),
    Boolean(bool),
    Text(String),
    Bytes(Zeroizing<Vec<u8>>),
    /// In seconds since 1970.
    Date(i64),
    Interval(u32),
}

/// Shows no content, because any item can be a secret.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Structure(items) => items.fmt(f),
            other => write!(f, "{} bytes", other.length()),
        }
    }
}

fn malformed(why: String) -> KmipError {
    ResultReason::InvalidMessage.because(why)
}

fn parse_head(&[a, b, c, kind, length @ ..]: &[u8; HEAD_BYTES]) -> (Tag, u8, usize) {
    (Tag(u32::from_be_bytes([0, a, b, c])), kind, u32::from_be_bytes(length) as usize)
}

/// Returns the size of a whole message from its first bytes. After an error, nobody can tell where
/// the next message begins.
pub fn message_length(head: &[u8; HEAD_BYTES], tag: Tag, max: usize) -> Result<usize, KmipError> {
    match parse_head(head) {
        (found, kind, _) if (found, kind) != (tag, STRUCTURE) => {
            Err(malformed(format!("this is no {tag:?} of KMIP: use its binary encoding, TTLV")))
        }
        (.., length) if length > max - HEAD_BYTES => Err(malformed(format!(
            "a message can have {max} bytes, and this one has over {length}"
        ))),
        (.., length) => Ok(HEAD_BYTES + length),
    }
}

impl Value {
    /// Returns a byte string.
    pub fn bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self::Bytes(Zeroizing::new(bytes.into()))
    }

    /// Returns a text string.
    pub fn text(text: impl Into<String>) -> Self {
        Self::Text(text.into())
    }

    /// Returns the length without the padding.
    fn length(&self) -> usize {
        match self {
            Self::Structure(items) => items.iter().map(Item::size).sum(),
            Self::Integer(_) | Self::Enumeration(_) | Self::Interval(_) => 4,
            Self::LongInteger(_) | Self::Boolean(_) | Self::Date(_) => 8,
            Self::BigInteger(bytes) | Self::Bytes(bytes) => bytes.len(),
            Self::Text(text) => text.len(),
        }
    }

    fn decode(tag: Tag, kind: u8, mut bytes: &[u8], depth: usize) -> Result<Self, KmipError> {
        let (four, eight) = (<[u8; 4]>::try_from(bytes), <[u8; 8]>::try_from(bytes));
        Ok(match (kind, four, eight.map(i64::from_be_bytes)) {
            (STRUCTURE, ..) if depth == DEPTH_MAX => {
                return Err(malformed(format!("structures can nest {DEPTH_MAX} deep")));
            }
            (STRUCTURE, ..) => {
                let mut items = Vec::new();
                while !bytes.is_empty() {
                    items.push(Item::take(&mut bytes, depth + 1)?);
                }
                Self::Structure(items)
            }
            (2, Ok(four), _) => Self::Integer(i32::from_be_bytes(four)),
            (3, _, Ok(number)) => Self::LongInteger(number),
            (4, ..) if bytes.len().is_multiple_of(8) => Self::BigInteger(bytes.to_vec().into()),
            (5, Ok(four), _) => Self::Enumeration(i32::from_be_bytes(four)),
            (6, _, Ok(number @ (0 | 1))) => Self::Boolean(number == 1),
            (7, ..) => Self::text(
                str::from_utf8(bytes).map_err(|_| malformed(format!("{tag:?} is not UTF-8")))?,
            ),
            (8, ..) => Self::bytes(bytes),
            (9, _, Ok(number)) => Self::Date(number),
            (10, Ok(four), _) => Self::Interval(u32::from_be_bytes(four)),
            _ => {
                return Err(malformed(format!(
                    "{tag:?} has an unknown type, or a length or value that its type cannot have"
                )));
            }
        })
    }
}

impl Item {
    /// Returns a structure.
    pub fn structure(tag: Tag, items: impl IntoIterator<Item = Self>) -> Self {
        Self(tag, Value::Structure(items.into_iter().collect()))
    }

    /// Decodes exactly one item.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, KmipError> {
        let item = Self::take(&mut bytes, 0)?;
        if bytes.is_empty() {
            Ok(item)
        } else {
            Err(malformed(format!("bytes follow {:?}", item.0)))
        }
    }

    fn take(bytes: &mut &[u8], depth: usize) -> Result<Self, KmipError> {
        let (head, rest) =
            bytes.split_first_chunk().ok_or_else(|| malformed("an item is cut off".to_owned()))?;
        let (tag, kind, length) = parse_head(head);
        let split =
            length.checked_next_multiple_of(8).and_then(|padded| rest.split_at_checked(padded));
        let (value, rest) =
            split.ok_or_else(|| malformed(format!("{tag:?} is longer than what contains it")))?;
        *bytes = rest;
        Ok(Self(tag, Value::decode(tag, kind, &value[..length], depth)?))
    }

    /// Returns the number of bytes that [`Self::encode`] returns.
    #[must_use]
    pub fn size(&self) -> usize {
        HEAD_BYTES + self.1.length().next_multiple_of(8)
    }

    /// Returns the bytes. Their buffer never grows, so it leaves no copy behind.
    #[must_use]
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        let mut out = Zeroizing::new(Vec::with_capacity(self.size()));
        self.write(&mut out);
        out
    }

    fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        let (kind, ()) = match &self.1 {
            Value::Structure(items) => (STRUCTURE, items.iter().for_each(|item| item.write(out))),
            Value::Integer(number) => (2, out.extend(number.to_be_bytes())),
            Value::LongInteger(number) => (3, out.extend(number.to_be_bytes())),
            Value::BigInteger(bytes) => (4, out.extend_from_slice(bytes)),
            Value::Enumeration(number) => (5, out.extend(number.to_be_bytes())),
            Value::Boolean(value) => (6, out.extend(u64::from(*value).to_be_bytes())),
            Value::Text(text) => (7, out.extend_from_slice(text.as_bytes())),
            Value::Bytes(bytes) => (8, out.extend_from_slice(bytes)),
            Value::Date(seconds) => (9, out.extend(seconds.to_be_bytes())),
            Value::Interval(seconds) => (10, out.extend(seconds.to_be_bytes())),
        };
        let length = (out.len() - start - HEAD_BYTES) as u64;
        let head = u64::from(self.0.0) << 40 | u64::from(kind) << 32 | length;
        out[start..start + HEAD_BYTES].copy_from_slice(&head.to_be_bytes());
        out.resize(out.len().next_multiple_of(8), 0);
    }
}

/// A type as which a field can be read.
pub trait FromValue<'a>: Sized {
    /// Returns `None` for a value of another type.
    fn from_value(value: &'a Value) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty: $pattern:pat => $result:expr,)+) => {$(
        impl<'a> FromValue<'a> for $type {
            fn from_value(value: &'a Value) -> Option<Self> {
                if let $pattern = value { Some($result) } else { None }
            }
        }
    )+};
}

from_value! {
    Fields<'a>: Value::Structure(items) => Fields(items),
    i32: Value::Integer(number) | Value::Enumeration(number) => *number,
    bool: Value::Boolean(value) => *value,
    &'a str: Value::Text(text) => text,
    &'a [u8]: Value::Bytes(bytes) => bytes,
    prost_types::Timestamp: Value::Date(seconds) => prost_types::Timestamp { seconds: *seconds, nanos: 0 },
}

impl<'a> FromValue<'a> for &'a Value {
    fn from_value(value: &'a Value) -> Option<Self> {
        Some(value)
    }
}

/// The fields of a structure.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fields<'a>(pub &'a [Item]);

impl<'a> Fields<'a> {
    /// Returns all fields with a tag.
    pub fn all<T: FromValue<'a>>(self, tag: Tag) -> impl Iterator<Item = Result<T, KmipError>> {
        let read = move |item: &'a Item| {
            T::from_value(&item.1).ok_or_else(|| malformed(format!("{tag:?} has the wrong type")))
        };
        self.0.iter().filter(move |item| item.0 == tag).map(read)
    }

    /// Returns an optional field.
    pub fn get<T: FromValue<'a>>(self, tag: Tag) -> Result<Option<T>, KmipError> {
        let mut all = self.all(tag);
        match (all.next(), all.next()) {
            (first, None) => first.transpose(),
            _ => Err(malformed(format!("{tag:?} occurs twice"))),
        }
    }

    /// Returns a required field.
    pub fn need<T: FromValue<'a>>(self, tag: Tag) -> Result<T, KmipError> {
        self.get(tag)?.ok_or_else(|| malformed(format!("{tag:?} is missing")))
    }

    /// Fails if a field is present that asks for something which Keyward does not do.
    pub fn refuse(self, tag: Tag, reason: ResultReason) -> Result<(), KmipError> {
        match self.0.iter().any(|item| item.0 == tag) {
            true => Err(reason.because(format!("Keyward does not support {tag:?}: omit it"))),
            false => Ok(()),
        }
    }
}
