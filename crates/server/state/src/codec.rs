//! Encodes rows, commands and messages: one schema byte, then postcard.
//!
//! A record gets the lowest schema that can hold its value, but at least that of
//! [`RegionVersion::OLDEST`]. So an earlier binary reads every record that uses nothing new, and
//! rejects the others. [`Since`] declares a new field, and [`Requires`] a new variant.

use keyward_model::RegionVersion;
use keyward_model::schema::{Needs, in_record};
pub use keyward_model::schema::{Requires, Since};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The newest schema that this build knows.
pub const SCHEMA: u8 = RegionVersion::NEWEST.number();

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
///
/// The sender is an earlier release that could not decode the request, and it sends only this text.
/// Within a node, match on [`CodecError::Schema`] instead.
#[must_use]
pub fn is_schema_error(text: &str) -> bool {
    text.contains(SCHEMA_ERROR)
}

/// Replaces the content of `bytes` with a record of exactly this schema. This cannot fail: postcard
/// rejects only sequences and maps of unknown length, and no record contains one.
fn write<T: Serialize>(schema: u8, value: &T, mut bytes: Vec<u8>) -> (Vec<u8>, Needs) {
    bytes.clear();
    bytes.push(schema);
    let (written, needs) = in_record(schema, || postcard::to_extend(value, &mut bytes));
    match written {
        Ok(()) => (bytes, needs),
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
    encode_lowest(RegionVersion::OLDEST, value, capacity)
}

/// Like [`encode`], and keeps the details that the nodes of this version can read, such as the reason of an error.
#[must_use]
pub fn encode_with_details<T: Serialize>(version: RegionVersion, value: &T) -> Vec<u8> {
    encode_lowest(version, value, 1)
}

fn encode_lowest<T: Serialize>(readers: RegionVersion, value: &T, capacity: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(capacity);
    let mut schema = RegionVersion::OLDEST.number();
    // An omitted field can contain later ones, so this may take several rounds.
    loop {
        let needs;
        (bytes, needs) = write(schema, value, bytes);
        let details = if needs.details <= readers.number() { needs.details } else { 0 };
        let needed = needs.fields.max(needs.variants).max(details);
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

/// Returns the value as the nodes of `version` know it: its later fields have their defaults. Returns
/// `None` if the value has a later variant.
#[must_use]
pub fn without_later_fields<T: Serialize + DeserializeOwned>(
    version: RegionVersion,
    value: &T,
) -> Option<T> {
    decode(&encode_for(version, value)?).ok()
}

/// Returns the lowest Region version whose nodes can all read the record.
#[must_use]
pub fn version_of(record: &[u8]) -> RegionVersion {
    RegionVersion::new(record.first().copied().unwrap_or(0))
}

/// Encodes the key of a row. The bytes are the same in every schema, so that a row which an earlier
/// version wrote is replaced, not duplicated. A key that needs schema 9 or a later one keeps it, so
/// that it can be decoded.
#[must_use]
pub(crate) fn row_key<T: Serialize>(value: &T) -> Vec<u8> {
    let mut key = encode(value);
    if version_of(&key) < RegionVersion::KEY_STORES {
        key[0] = 1;
    }
    key
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (&schema, body) = bytes.split_first().ok_or(CodecError::Empty)?;
    if !(1..=SCHEMA).contains(&schema) {
        return Err(CodecError::Schema(schema));
    }
    let (decoded, _) = in_record(schema, || postcard::from_bytes_exact(body));
    decoded.map_err(|e| CodecError::Damaged(e.to_string()))
}

#[cfg(test)]
mod tests {
    use keyward_model::{ErrorCode, KmsError, Reason};
    use serde::Deserialize;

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
        assert_eq!(without_later_fields(old, &Row(7, 8, 5, 9)), Some(Row(7, 8, 0, 9)));
        assert_eq!(without_later_fields(old, &Message::New(())), None);
    }

    #[test]
    fn a_later_variant_without_fields_raises_the_schema_too() {
        let (old, new) = (ErrorCode::DeleteConflictException, ErrorCode::IDPRejectedClaimException);
        assert_eq!((encode(&old), encode(&new)), (vec![3, 36], vec![8, 40]));
        assert_eq!(decode(&[8, 40]), Ok(new));
        assert!(matches!(decode::<ErrorCode>(&[7, 40]), Err(CodecError::Damaged(_))));
        assert_eq!(encode_for(RegionVersion::new(7), &new), None);
    }

    #[test]
    fn an_error_keeps_its_reason_once_all_nodes_can_read_it() {
        let error = KmsError::validation("any words").about(Reason::PolicyLine, 7);
        let sent = |version| encode_with_details(RegionVersion::new(version), &error);
        assert_eq!((sent(17)[0], sent(17)), (3, encode(&error)));
        assert_eq!(decode::<KmsError>(&sent(17)).unwrap().reason, Reason::Unstated);
        let received: KmsError = decode(&sent(18)).unwrap();
        assert_eq!((received.reason, received.subject), (error.reason, error.subject));
        assert_eq!(encode_with_details(RegionVersion::NEWEST, &7u8), [3, 7]);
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
