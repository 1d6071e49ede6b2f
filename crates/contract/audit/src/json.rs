//! Writes JSON directly into a byte buffer, with only the features that records need. Nothing
//! allocates memory once the buffer has grown to the size of a record.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::Timestamp;
use serde::Serialize;
use time::OffsetDateTime;

/// A value of a request parameter, a response element or additional data. This type is a closed
/// list without any type for secrets, so a plaintext, a ciphertext or key material cannot get into
/// a record.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// No value. The member is omitted.
    Absent,
    /// A string.
    Str(&'a str),
    /// An integer.
    Int(i64),
    /// A boolean.
    Bool(bool),
    /// An encryption context.
    Map(&'a BTreeMap<String, String>),
    /// A list of strings, such as the tag keys of UntagResource.
    StrList(&'a [String]),
    /// Tags: key and value. Written like in CloudTrail: `[{"tagKey":...,"tagValue":...}]`.
    Tags(&'a [(&'a str, &'a str)]),
    /// A date in CloudTrail's format for dates in parameters: `Apr 12, 2021, 6:58:30 PM`, in UTC.
    Date(Timestamp),
    /// An object.
    Object(&'a [Pair<'a>]),
    /// A list of the strings that are present.
    Labels(&'a [Option<Arc<str>>]),
    /// A list of any values.
    List(&'a [Value<'a>]),
    /// The output of [`crate::Record::excerpt`], possibly from another node.
    Excerpt(&'a str),
}

/// A member of an object: its name, in lower camel case as CloudTrail writes it, and its value.
/// The name must not need escapes.
pub type Pair<'a> = (&'a str, Value<'a>);

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::Str(text)
    }
}

impl<'a> From<Option<&'a str>> for Value<'a> {
    fn from(text: Option<&'a str>) -> Self {
        text.map_or(Self::Absent, Self::Str)
    }
}

impl From<Option<i32>> for Value<'_> {
    fn from(number: Option<i32>) -> Self {
        number.map_or(Self::Absent, |number| Self::Int(number.into()))
    }
}

/// An empty encryption context is omitted, like in CloudTrail.
impl<'a> From<&'a BTreeMap<String, String>> for Value<'a> {
    fn from(map: &'a BTreeMap<String, String>) -> Self {
        if map.is_empty() { Self::Absent } else { Self::Map(map) }
    }
}

pub(crate) fn serialize(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    // This cannot fail: strings and numbers always have a JSON form, and writing to a vector
    // succeeds.
    serde_json::to_writer(out, value).expect("a text or a number was written to a vector");
}

/// Writes a string in quotes. The output never contains a line break or NUL. Most strings need no
/// escapes, and checking for them first takes half as long as serializing.
pub(crate) fn text(out: &mut Vec<u8>, text: &str) {
    let escaped = |byte: &u8| *byte < b' ' || *byte == b'"' || *byte == b'\\';
    let any = |bytes: &[u8]| bytes.iter().fold(false, |any, byte| any | escaped(byte));
    // The last vector overlaps the one before, so no bytes are left to check one by one.
    let bytes = text.as_bytes();
    let needs_escapes = match bytes.last_chunk::<16>() {
        Some(last) => any(last) || bytes.as_chunks::<16>().0.iter().any(|chunk| any(chunk)),
        None => any(bytes),
    };
    if needs_escapes {
        return serialize(out, text);
    }
    out.reserve(text.len() + 2);
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Writes `,"name":`. The name must not need escapes.
pub(crate) fn name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Writes `,"name":"text"`.
pub(crate) fn member(out: &mut Vec<u8>, key: &str, value: &str) {
    name(out, key);
    text(out, value);
}

/// Writes an integer.
pub(crate) fn int(out: &mut Vec<u8>, number: i64) {
    if number < 0 {
        out.push(b'-');
    }
    uint(out, number.unsigned_abs());
}

/// Writes an unsigned integer.
pub(crate) fn uint(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(Digits::new(number).bytes());
}

/// The decimal digits of an integer.
pub(crate) struct Digits {
    digits: [u8; 20],
    first: usize,
}

impl Digits {
    pub(crate) fn new(number: u64) -> Self {
        let (mut digits, mut first, mut rest) = ([0; 20], 20, number);
        loop {
            first -= 1;
            digits[first] = b"0123456789"[(rest % 10) as usize];
            rest /= 10;
            if rest == 0 {
                return Self { digits, first };
            }
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.digits[self.first..]
    }
}

/// Writes `true` or `false`.
pub(crate) fn bool(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(if value { b"true" } else { b"false" });
}

fn list<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    mut item: impl FnMut(&mut Vec<u8>, T),
) {
    out.push(b'[');
    for (index, one) in items.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        item(out, one);
    }
    out.push(b']');
}

/// Writes a value.
pub(crate) fn value(out: &mut Vec<u8>, value: &Value<'_>) {
    match *value {
        Value::Absent => out.extend_from_slice(b"null"),
        Value::Str(one) => text(out, one),
        Value::Int(number) => int(out, number),
        Value::Bool(yes) => bool(out, yes),
        Value::Map(map) => serialize(out, map),
        Value::StrList(texts) => list(out, texts, |out, one| text(out, one)),
        Value::Tags(tags) => list(out, tags, |out, (key, value)| {
            out.extend_from_slice(b"{\"tagKey\":");
            text(out, key);
            member(out, "tagValue", value);
            out.push(b'}');
        }),
        Value::Object(pairs) => object(out, pairs),
        Value::Labels(labels) => list(out, labels.iter().flatten(), |out, one| text(out, one)),
        Value::List(items) => list(out, items, self::value),
        // Parsed, so that no node can put anything but one value into another's trail.
        Value::Excerpt(json) => {
            serialize(out, &serde_json::from_str::<serde_json::Value>(json).ok())
        }
        Value::Date(time) => date_in_words(out, time),
    }
}

/// Writes `,"name":value` for each pair that has a value.
pub(crate) fn members(out: &mut Vec<u8>, pairs: &[Pair<'_>]) {
    for (key, one) in pairs {
        if !matches!(one, Value::Absent) {
            name(out, key);
            value(out, one);
        }
    }
}

/// Writes `{...}` with the pairs that have a value.
pub(crate) fn object(out: &mut Vec<u8>, pairs: &[Pair<'_>]) {
    let start = out.len();
    members(out, pairs);
    if out.len() == start {
        out.push(b'{');
    } else {
        // The brace replaces the comma before the first member.
        out[start] = b'{';
    }
    out.push(b'}');
}

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Writes lower-case hexadecimal digits.
pub(crate) fn hex(out: &mut Vec<u8>, bytes: &[u8]) {
    for byte in bytes {
        out.extend_from_slice(&[HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
    }
}

/// Returns a number as eight lower-case hexadecimal digits.
pub fn hex_u32(number: u32) -> [u8; 8] {
    std::array::from_fn(|index| HEX[(number >> (28 - 4 * index) & 15) as usize])
}

/// Writes a UUID in quotes.
pub(crate) fn uuid(out: &mut Vec<u8>, bytes: &[u8; 16]) {
    out.push(b'"');
    out.extend_from_slice(&keyward_model::uuid_digits(bytes));
    out.push(b'"');
}

/// Returns a time in UTC, in whole seconds, and its milliseconds. Times before the year 0 or after
/// the year 9999 are replaced with the nearest time in that range, so that formats stay the same.
fn utc(time: Timestamp) -> (OffsetDateTime, u16) {
    const FIRST_MS: i64 = -62_167_219_200_000; // 0000-01-01
    const LAST_MS: i64 = 253_402_300_799_999; // 9999-12-31
    let ms = time.0.clamp(FIRST_MS, LAST_MS);
    let utc = OffsetDateTime::from_unix_timestamp(ms.div_euclid(1000));
    (utc.unwrap_or(OffsetDateTime::UNIX_EPOCH), u16::try_from(ms.rem_euclid(1000)).unwrap_or(0))
}

fn two(number: u8) -> [u8; 2] {
    [b'0' + number / 10 % 10, b'0' + number % 10]
}

/// Writes a time without quotes: `2021-04-12T18:58:30.123Z` (ISO 8601, UTC).
pub(crate) fn iso_8601(out: &mut Vec<u8>, time: Timestamp) {
    let (time, millisecond) = utc(time);
    let (year, month, day) = time.to_calendar_date();
    let year = u16::try_from(year).unwrap_or(0);
    let small = |number: u16| u8::try_from(number).unwrap_or(0);
    let mut text = *b"0000-00-00T00:00:00.000Z";
    for (at, number) in [
        (0, small(year / 100)),
        (2, small(year % 100)),
        (5, month.into()),
        (8, day),
        (11, time.hour()),
        (14, time.minute()),
        (17, time.second()),
        (21, small(millisecond % 100)),
    ] {
        text[at..at + 2].copy_from_slice(&two(number));
    }
    text[20] = b'0' + small(millisecond / 100);
    out.extend_from_slice(&text);
}

/// Returns the time as a string in the same format.
pub fn iso_8601_text(time: Timestamp) -> String {
    let mut out = Vec::new();
    iso_8601(&mut out, time);
    String::from_utf8_lossy(&out).into_owned()
}

/// Writes a date in the format `"Apr 12, 2021, 6:58:30 PM"`.
fn date_in_words(out: &mut Vec<u8>, time: Timestamp) {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let (time, _) = utc(time);
    out.push(b'"');
    out.extend_from_slice(MONTHS[usize::from(u8::from(time.month()) - 1)].as_bytes());
    out.push(b' ');
    int(out, time.day().into());
    out.extend_from_slice(b", ");
    int(out, time.year().into());
    out.extend_from_slice(b", ");
    int(out, i64::from((time.hour() + 11) % 12 + 1));
    for number in [time.minute(), time.second()] {
        out.push(b':');
        out.extend_from_slice(&two(number));
    }
    out.extend_from_slice(if time.hour() < 12 { b" AM\"" } else { b" PM\"" });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use time::format_description::well_known::Rfc3339;

    use super::*;

    #[test]
    fn a_byte_is_escaped_at_each_place_of_a_text() {
        for (before, after) in (0..40).flat_map(|before| (0..40).map(move |after| (before, after)))
        {
            for special in ["\"", "\\", "\n", "\u{1f}", "é"] {
                let (input, mut out) = ("a".repeat(before) + special + &"a".repeat(after), vec![]);
                text(&mut out, &input);
                assert_eq!(out, serde_json::to_vec(&input).unwrap());
            }
        }
    }

    fn written(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    proptest! {
        #[test]
        fn any_string_round_trips_on_a_single_line(hostile in ".*", control in "[\\x00-\\x1f\"\\\\\u{7f}\u{2028}]*") {
            let hostile = hostile + &control;
            let line = written(|out| text(out, &hostile));
            prop_assert!(!line.bytes().any(|byte| byte < 0x20));
            prop_assert_eq!(serde_json::from_str::<String>(&line).unwrap(), hostile);
        }

        #[test]
        fn times_match_the_time_crate(ms in -62_167_219_200_000i64..=253_402_300_799_999) {
            let known = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000).unwrap();
            let line = written(|out| iso_8601(out, Timestamp(ms)));
            prop_assert_eq!(line.len(), 24);
            prop_assert_eq!(OffsetDateTime::parse(&line, &Rfc3339).unwrap(), known);
        }
    }

    #[test]
    fn extreme_times_keep_the_format() {
        for (ms, expected) in
            [(i64::MIN, "0000-01-01T00:00:00.000Z"), (i64::MAX, "9999-12-31T23:59:59.999Z")]
        {
            assert_eq!(written(|out| iso_8601(out, Timestamp(ms))), expected);
        }
    }

    #[test]
    fn dates_in_parameters_have_cloudtrails_format() {
        let date = |ms| written(|out| date_in_words(out, Timestamp(ms)));
        assert_eq!(date(1_618_253_910_000), "\"Apr 12, 2021, 6:58:30 PM\"");
        assert_eq!(date(0), "\"Jan 1, 1970, 12:00:00 AM\"");
        assert_eq!(date(12 * 3_600_000), "\"Jan 1, 1970, 12:00:00 PM\"");
    }

    #[test]
    fn numbers_match_the_standard_library() {
        for number in [0, 1, 9, 10, 99, 100, 1 << 32, u64::MAX] {
            assert_eq!(written(|out| uint(out, number)), number.to_string());
        }
        for number in [i64::MIN, -10, -1, 0, 7, i64::MAX] {
            assert_eq!(written(|out| int(out, number)), number.to_string());
        }
    }

    #[test]
    fn absent_members_are_omitted() {
        let none = [("a", Value::Absent)];
        assert_eq!(written(|out| object(out, &none)), "{}");
        let some = [("a", Value::Absent), ("b", Value::Int(-1)), ("c", Value::Bool(true))];
        assert_eq!(written(|out| object(out, &some)), "{\"b\":-1,\"c\":true}");
    }
}
