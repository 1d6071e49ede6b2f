//! Declares the fields and variants that later schemas have added to records.
//!
//! `keyward_state::codec` encodes the records. The declarations are here, so that the types of every
//! crate can use them.

use std::cell::Cell;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

// These are thread-locals because serde cannot pass context to the fields' serializers.
thread_local! {
    /// The schema of the record that is being encoded or decoded. Outside of a record it is
    /// `u8::MAX`, so that no field is too new.
    static RECORD_SCHEMA: Cell<u8> = const { Cell::new(u8::MAX) };
    /// The lowest schemas that can hold the value that is being encoded.
    static NEEDS: Cell<Needs> = const { Cell::new(Needs::NOTHING) };
}

/// The lowest schemas that hold the parts of a value.
#[derive(Clone, Copy)]
pub struct Needs {
    /// The lowest schema that has the value's fields.
    pub fields: u8,
    /// The lowest schema that has the value's variants.
    pub variants: u8,
    /// The lowest schema that has the value's [`Detail`]s, which a record can omit.
    pub details: u8,
}

impl Needs {
    const NOTHING: Self = Self { fields: 0, variants: 0, details: 0 };
}

/// Runs `code`, which encodes or decodes a record of this schema. Also returns what the encoded
/// value needs.
pub fn in_record<T>(schema: u8, code: impl FnOnce() -> T) -> (T, Needs) {
    let outer = (RECORD_SCHEMA.replace(schema), NEEDS.replace(Needs::NOTHING));
    let result = code();
    RECORD_SCHEMA.set(outer.0);
    (result, NEEDS.replace(outer.1))
}

/// Gives the record that is being encoded at least this schema.
pub fn require(schema: u8) {
    NEEDS.with(|needs| needs.update(|n| Needs { variants: n.variants.max(schema), ..n }));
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

/// Like [`Since`], for a field that a reader can do without. It raises the schema of a record only if the
/// writer knows that all readers have that schema.
pub struct Detail<const FIRST: u8>;

impl<const FIRST: u8> Detail<FIRST> {
    /// Encodes the field, if the record's schema has it.
    pub fn serialize<S: Serializer, T: Serialize>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if RECORD_SCHEMA.get() >= FIRST {
            return value.serialize(serializer);
        }
        NEEDS.with(|needs| needs.update(|n| Needs { details: n.details.max(FIRST), ..n }));
        serializer.serialize_unit()
    }

    /// Decodes the field, if the record's schema has it.
    pub fn deserialize<'de, D, T>(deserializer: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: Deserialize<'de> + Default,
    {
        Since::<FIRST>::deserialize(deserializer)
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

/// Like [`Requires`], for a variant without fields: it has `#[serde(with = "LaterVariant::<8>")]`.
pub struct LaterVariant<const FIRST: u8>;

impl<const FIRST: u8> LaterVariant<FIRST> {
    /// Raises the record's schema.
    pub fn serialize<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
        Requires::<FIRST>::serialize(&(), serializer)
    }

    /// Fails in a record of an earlier schema.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
        Requires::<FIRST>::deserialize(deserializer)
    }
}
