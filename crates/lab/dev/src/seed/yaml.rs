//! Reads YAML in bounded time and memory. The parser slows down with each open bracket, and an alias
//! repeats what it names.

use std::cell::Cell;
use std::fmt;

use keyward_input::{InputError, Text};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

const DEPTH_MAX: usize = 32;
/// The size of a document with its aliases expanded. Each value counts with this many more bytes.
const EXPANDED_BYTES_MAX: usize = 16 << 20;
const VALUE_BYTES: usize = 64;

/// Returns where brackets are first nested too deeply. Those in quotes and comments do not count.
fn too_deep(text: &str) -> Option<usize> {
    let (mut depth, mut end, mut last, mut before) = (0, None, b'\n', b'\n');
    text.bytes().position(|byte| {
        match (end, byte) {
            (Some(b'"'), _) if before == b'\\' => {}
            (Some(close), _) => end = end.filter(|_| byte != close),
            (None, b'"' | b'\'') if b"\n[{,:-?'".contains(&last) => end = Some(byte),
            (None, b'#') if before.is_ascii_whitespace() => end = Some(b'\n'),
            (None, b'[' | b'{') => depth += 1,
            (None, b']' | b'}') => depth = usize::saturating_sub(depth, 1),
            _ => {}
        }
        before = if before == b'\\' { b'a' } else { byte };
        last = if byte == b' ' { last } else { byte };
        depth > DEPTH_MAX
    })
}

/// Visits a document, and keeps only its size.
#[derive(Clone, Copy)]
struct Size<'a>(&'a Cell<usize>);

impl Size<'_> {
    fn add<E: Error>(self, bytes: usize) -> Result<(), E> {
        self.0.set(self.0.get() + bytes);
        match self.0.get() > EXPANDED_BYTES_MAX {
            true => Err(E::custom("with its aliases expanded, the seed is larger than 16 MiB")),
            false => Ok(()),
        }
    }
}

impl<'de> DeserializeSeed<'de> for Size<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        self.add(VALUE_BYTES)?;
        value.deserialize_any(self)
    }
}

macro_rules! scalars {
    ($($visit:ident($($value:ty)?))*) => {
        $(fn $visit<E: Error>(self $(, _: $value)?) -> Result<(), E> { Ok(()) })*
    };
}

impl<'de> Visitor<'de> for Size<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("YAML")
    }

    scalars! {
        visit_unit() visit_none() visit_bool(bool) visit_f64(f64)
        visit_i64(i64) visit_u64(u64) visit_i128(i128) visit_u128(u128)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.add(text.len())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(self)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while members.next_entry_seed(self, self)?.is_some() {}
        Ok(())
    }

    fn visit_enum<A: EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        tagged.variant_seed(self)?.1.newtype_variant_seed(self)
    }
}

/// A text that is within the limits.
pub(super) struct Yaml<'a>(&'a Text);

impl<'a> Yaml<'a> {
    pub fn new(text: &'a Text) -> Result<Self, InputError> {
        if let Some(at) = too_deep(text) {
            return Err(
                text.error_at(at, format!("brackets are nested more than {DEPTH_MAX} deep"))
            );
        }
        let (this, size) = (Self(text), Cell::new(0));
        let visited = Size(&size).deserialize(serde_norway::Deserializer::from_str(text));
        visited.map_err(|error| this.error(&error))?;
        Ok(this)
    }

    pub fn read<T: DeserializeOwned>(&self) -> Result<T, InputError> {
        serde_norway::from_str(self.0).map_err(|error| self.error(&error))
    }

    fn error(&self, error: &serde_norway::Error) -> InputError {
        let at = self.0.floor_char_boundary(error.location().map_or(0, |it| it.index()));
        self.0.error_at(at, format!("{:.300}", error.to_string()))
    }
}
