//! Reads JSON from strangers: in bounded memory, and only if it has one meaning.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::JsonError;

pub(crate) type Object = serde_json::Map<String, Value>;

/// The most values in a document. In memory, one can take a hundred times the size of its text.
pub(crate) const MAX_VALUES: usize = 4096;

pub(crate) fn object(bytes: &[u8]) -> Result<Object, JsonError> {
    let reader = Reader::default();
    let mut text = serde_json::Deserializer::from_slice(bytes);
    match reader.deserialize(&mut text).and_then(|value| text.end().map(|()| value)) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(_) => Err(JsonError::NotAnObject),
        Err(error) => {
            let syntax = JsonError::Syntax { line: error.line(), column: error.column() };
            Err(reader.refusal.get().unwrap_or(syntax))
        }
    }
}

/// Like [`object`], for a file that an issuer serves. An editor may have added a byte order mark.
pub(crate) fn document(bytes: &[u8]) -> Result<Object, JsonError> {
    object(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes))
}

/// Returns a member, unless it is absent or null.
pub(crate) fn member<'a>(object: &'a Object, name: &str) -> Option<&'a Value> {
    object.get(name).filter(|value| !value.is_null())
}

/// Returns a string of 1 to 255 bytes that cannot break or reorder a line of a log or a terminal.
pub(crate) fn name(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| (1..=255).contains(&text.len()) && !text.contains(is_control))
}

/// Describes the values that [`name`] accepts, for error messages.
pub(crate) const NAME: &str = "a string of 1 to 255 bytes, without control characters";

fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[derive(Default)]
struct Reader {
    values: Cell<usize>,
    refusal: Cell<Option<JsonError>>,
}

impl Reader {
    fn refuse<E: Error>(&self, why: JsonError) -> E {
        self.refusal.set(Some(why));
        E::custom(why)
    }
}

impl<'de> DeserializeSeed<'de> for &Reader {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, text: D) -> Result<Value, D::Error> {
        if self.values.replace(self.values.get() + 1) == MAX_VALUES {
            return Err(self.refuse(JsonError::TooManyValues));
        }
        text.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Reader {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut object = Object::new();
        while let Some(name) = members.next_key::<String>()? {
            if object.insert(name, members.next_value_seed(self)?).is_some() {
                return Err(self.refuse(JsonError::Duplicate));
            }
        }
        Ok(object.into())
    }
}
