//! Encodes rows, commands and messages: one schema byte, then postcard.
//!
//! A record gets the lowest schema that can hold its value, but at least that of
//! [`RegionVersion::OLDEST`]. So an earlier binary reads every record that uses nothing new, and
//! rejects the others. [`Since`] declares a new field, and [`Requires`] a new variant.

use std::cell::Cell;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::version::RegionVersion;

/// The newest schema that this build knows.
pub const SCHEMA: u8 = RegionVersion::NEWEST.number();

// serde cannot pass these to `Since` and `Requires`.
thread_local! {
    /// The schema of the record that is being encoded or decoded.
    static RECORD_SCHEMA: Cell<u8> = const { Cell::new(SCHEMA) };
    /// What the value that is being encoded needs.
    static NEEDS: Cell<Needs> = const { Cell::new(Needs::NOTHING) };
}

/// The lowest schemas that hold the parts of a value.
#[derive(Clone, Copy)]
struct Needs {
    fields: u8,
    variants: u8,
}

impl Needs {
    const NOTHING: Self = Self { fields: 0, variants: 0 };
}

/// Why a record cannot be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// There are no bytes.
    #[error("the record is empty")]
    Empty,
    /// A later version of Keyward wrote the record.
    #[error(
        "{SCHEMA_ERROR} {0}, and this build knows schemas 1 to {SCHEMA}: start a newer keyward"
    )]
    Schema(u8),
    /// The record is damaged.
    #[error("the record is damaged: {0}")]
    Damaged(String),
}

/// How [`CodecError::Schema`] begins, in every release. Other nodes get only this text.
const SCHEMA_ERROR: &str = "the record has schema";

/// Returns whether the error of another node says that its binary is too old for the request.
#[must_use]
pub fn is_schema_error(text: &str) -> bool {
    text.contains(SCHEMA_ERROR)
}

/// Replaces the content of `bytes` with a record of exactly this schema. This cannot fail: postcard
/// rejects only sequences and maps of unknown length, and no record contains one.
fn write<T: Serialize>(schema: u8, value: &T, mut bytes: Vec<u8>) -> (Vec<u8>, Needs) {
    bytes.clear();
    bytes.push(schema);
    let outer = (RECORD_SCHEMA.replace(schema), NEEDS.replace(Needs::NOTHING));
    let written = postcard::to_extend(value, bytes);
    RECORD_SCHEMA.set(outer.0);
    let needs = NEEDS.replace(outer.1);
    match written {
        Ok(bytes) => (bytes, needs),
        Err(error) => unreachable!("a type that cannot be encoded: {error}"),
    }
}

/// Encodes a value with the lowest schema that holds all of it.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_with_capacity(value, 1)
}

/// Like [`encode`], for a value with secrets. If `capacity` is enough, no reallocation leaves a
/// copy of them in memory.
#[must_use]
pub fn encode_with_capacity<T: Serialize>(value: &T, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity);
    let mut schema = RegionVersion::OLDEST.number();
    // An omitted field can contain later ones, so this may take several rounds.
    loop {
        let needs;
        (bytes, needs) = write(schema, value, bytes);
        let needed = needs.fields.max(needs.variants);
        if needed <= schema {
            return bytes;
        }
        schema = needed;
    }
}

/// Encodes a value with exactly the schema of `version`, and omits later fields. Returns `None` if
/// the value has a later variant.
#[must_use]
pub fn encode_for<T: Serialize>(version: RegionVersion, value: &T) -> Option<Vec<u8>> {
    let (bytes, needs) = write(version.number(), value, Vec::new());
    (needs.variants <= version.number()).then_some(bytes)
}

/// Returns the lowest Region version whose nodes can all read the record.
#[must_use]
pub fn version_of(record: &[u8]) -> RegionVersion {
    RegionVersion::new(record.first().copied().unwrap_or(0))
}

/// Encodes the key of a row. The bytes are the same in every schema, so that a row which an earlier
/// version wrote is replaced, not duplicated.
#[must_use]
pub(crate) fn row_key<T: Serialize>(value: &T) -> Vec<u8> {
    let mut key = encode(value);
    key[0] = 1;
    key
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&schema, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if !(1..=SCHEMA).contains(&schema) {
        return Err(CodecError::Schema(schema));
    }
    let outer = RECORD_SCHEMA.replace(schema);
    let decoded = postcard::take_from_bytes(body);
    RECORD_SCHEMA.set(outer);
    let (value, rest) = decoded.map_err(|e| CodecError::Damaged(e.to_string()))?;
    if rest.is_empty() { Ok(value) } else { Err(CodecError::Damaged("trailing bytes".into())) }
}

/// Declares a field that schema `FIRST` added: `#[serde(with = "codec::Since::<4>")]`. Records of
/// earlier schemas lack the field, which then has its default value.
pub struct Since<const FIRST: u8>;

impl<const FIRST: u8> Since<FIRST> {
    /// Encodes the field, if the record's schema has it.
    pub fn serialize<S, T>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        S: Serializer,
        T: Serialize + Default + PartialEq,
    {
        if RECORD_SCHEMA.get() >= FIRST {
            return value.serialize(serializer);
        }
        if *value != T::default() {
            NEEDS.with(|needs| needs.update(|n| Needs { fields: n.fields.max(FIRST), ..n }));
        }
        // In postcard, a unit has no bytes.
        serializer.serialize_unit()
    }

    /// Decodes the field, if the record's schema has it.
    pub fn deserialize<'de, D, T>(deserializer: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: Deserialize<'de> + Default,
    {
        if RECORD_SCHEMA.get() < FIRST { Ok(T::default()) } else { T::deserialize(deserializer) }
    }
}

/// Declares a variant or a kind of row that schema `FIRST` added: one of its fields has
/// `#[serde(with = "codec::Requires::<4>")]`.
pub struct Requires<const FIRST: u8>;

impl<const FIRST: u8> Requires<FIRST> {
    /// Encodes the field, and raises the record's schema.
    pub fn serialize<S: Serializer, T: Serialize>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        require(FIRST);
        value.serialize(serializer)
    }

    /// Decodes the field. Fails in a record of an earlier schema.
    pub fn deserialize<'de, D, T>(deserializer: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: Deserialize<'de>,
    {
        if RECORD_SCHEMA.get() < FIRST {
            return Err(D::Error::custom("the variant is later than the record's schema"));
        }
        T::deserialize(deserializer)
    }
}

/// Gives the record that is being encoded at least this schema.
pub(crate) fn require(schema: u8) {
    NEEDS.with(|needs| needs.update(|n| Needs { variants: n.variants.max(schema), ..n }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Row(u8, #[serde(with = "Since::<2>")] u8, #[serde(with = "Since::<4>")] u8, u8);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Message {
        Old(Vec<Row>),
        New(#[serde(with = "Requires::<4>")] ()),
    }

    #[test]
    fn a_field_has_its_default_in_records_from_before_it_was_added() {
        assert_eq!(decode(&[1, 7, 9]), Ok(Row(7, 0, 0, 9)));
        assert_eq!(decode(&[3, 7, 8, 9]), Ok(Row(7, 8, 0, 9)));
        assert_eq!(row_key(&7u8), [1, 7]);
    }

    #[test]
    fn only_a_value_that_uses_something_new_gets_the_new_schema() {
        assert_eq!(encode(&Row(7, 8, 0, 9)), [3, 7, 8, 9]);
        assert_eq!(encode(&Message::New(())), [4, 1]);
        let mixed = Message::Old(vec![Row(7, 8, 0, 9), Row(7, 8, 5, 9)]);
        assert_eq!(encode(&mixed), [4, 0, 2, 7, 8, 0, 9, 7, 8, 5, 9]);
        assert_eq!(decode(&encode(&mixed)), Ok(mixed));
        assert!(matches!(decode::<Message>(&[3, 1]), Err(CodecError::Damaged(_))));
    }

    #[test]
    fn a_record_for_an_earlier_version_lacks_later_fields_and_cannot_have_later_variants() {
        let (old, new) = (RegionVersion::new(3), RegionVersion::new(4));
        assert_eq!(encode_for(old, &Row(7, 8, 5, 9)), Some(vec![3, 7, 8, 9]));
        assert_eq!(encode_for(new, &Row(7, 8, 0, 9)), Some(vec![4, 7, 8, 0, 9]));
        assert_eq!(encode_for(old, &Message::New(())), None);
    }

    #[test]
    fn a_newer_schema_and_damaged_records_are_rejected() {
        let mut bytes = encode(&(7u64, "x"));
        assert_eq!(decode::<(u64, String)>(&bytes), Ok((7, "x".to_owned())));
        bytes[0] = SCHEMA + 1;
        assert_eq!(decode::<(u64, String)>(&bytes), Err(CodecError::Schema(SCHEMA + 1)));
        assert!(is_schema_error(&CodecError::Schema(SCHEMA + 1).to_string()));
        bytes[0] = SCHEMA;
        bytes.push(0);
        assert!(matches!(decode::<(u64, String)>(&bytes), Err(CodecError::Damaged(_))));
        assert_eq!(decode::<u8>(&[]), Err(CodecError::Empty));
    }
}
