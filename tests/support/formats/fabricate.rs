//! Fabricates records of any type, and describes their layout.
//!
//! [`Walk`] is a deserializer without input. It answers each request with a new value, and notes
//! the request and the value's bytes. Options are `Some`, and sequences are not empty. A type is
//! walked until every variant of every enum in it has been in a record.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::mem::take;

use serde::de::value::Error;
use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor,
};

use super::codec;

/// The definitions of types, such as `Epoch`, and of variants, such as `Command.07`.
pub type Layout = BTreeMap<String, String>;

/// The forms of text that types accept, with their names in a layout. `#` stands for two digits.
const TEXTS: [(&str, &str); 6] = [
    ("str", "t#"),
    ("Region", "eu-west-#"),
    ("PrincipalArn", "arn:aws:iam::111122223333:user/u#"),
    ("AliasName", "alias/a#"),
    ("RootId", "file:0123456789abcdef0123456789abcd#"),
    ("ChainHash", "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcd#"),
];

/// A sequence gets a second element if the first has at most this many bytes.
const SMALL_ELEMENT_BYTES: usize = 24;

thread_local! {
    /// The walk that [`attempt`] continues. serde cannot pass it through `codec::decode`.
    static WALK: RefCell<Walk> = RefCell::default();
}

/// A fabricated record.
#[derive(Default)]
pub struct Record {
    /// The schema byte, then postcard.
    pub bytes: Vec<u8>,
    /// How a layout refers to the record's type.
    pub shape: String,
    /// The definitions that the record uses.
    pub layout: Layout,
}

/// The name of an enum, and the number of a variant.
type VariantId = (String, usize);

#[derive(Clone)]
enum Variant {
    Untried,
    /// The schema does not have it.
    Absent,
    /// It was in a record, and contains these enums.
    Tried(BTreeSet<String>),
}

/// The progress within one record.
#[derive(Default)]
struct Attempt {
    record: Record,
    /// The number of values so far. It makes neighbours differ.
    count: u64,
    /// The types and fields around the present value.
    path: Vec<String>,
    /// The variants around the present value.
    open: Vec<VariantId>,
    /// Each chosen variant, and the variant around it.
    chosen: Vec<(VariantId, Option<VariantId>)>,
    /// The path of the last number or text, until the next field begins.
    last_value: Option<String>,
    /// The variant that was completed last, until the next field begins.
    last_variant: Option<VariantId>,
    error: Option<Error>,
}

/// What is known about the types of one schema.
#[derive(Default)]
pub struct Walk {
    schema: u8,
    /// Types that are neither described nor explored.
    opaque: &'static [&'static str],
    enums: BTreeMap<String, Vec<Variant>>,
    /// How many values the type at each path has rejected.
    rejections: BTreeMap<String, usize>,
    now: Attempt,
}

/// Fabricates one `T`. It runs inside `codec::decode`, so that fields and variants see the schema.
pub fn attempt<T: DeserializeOwned>(schema: u8) {
    struct Probe<T>(PhantomData<T>);
    impl<'de, T: DeserializeOwned> Deserialize<'de> for Probe<T> {
        fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
            WALK.with_borrow_mut(|walk| walk.now.error = T::deserialize(&mut *walk).err());
            Ok(Self(PhantomData))
        }
    }
    codec::decode::<Probe<T>>(&[schema]).expect("a known schema");
}

impl Walk {
    pub fn new(schema: u8, opaque: &'static [&'static str]) -> Self {
        Self { schema, opaque, ..Self::default() }
    }

    /// Returns records of one type: at least one, and enough for all variants not yet tried.
    pub fn records(&mut self, attempt: fn(u8)) -> Vec<Record> {
        let mut records = Vec::new();
        loop {
            let schema = self.schema;
            self.now.record.bytes.push(schema);
            WALK.set(take(self));
            attempt(schema);
            *self = WALK.take();
            let Attempt { record, path, mut open, chosen, last_value, last_variant, error, .. } =
                take(&mut self.now);
            if let Some(error) = error {
                if let Some(path) = last_value {
                    let rejections = self.rejections.entry(path.clone()).or_default();
                    *rejections += 1;
                    assert!(*rejections < TEXTS.len(), "{path}: {error}: add its form to TEXTS");
                } else {
                    // A variant was rejected, or one of its fields failed without reading anything.
                    // That is how a variant of a later schema fails.
                    let id = last_variant.or(open.pop()).filter(|_| schema < codec::SCHEMA);
                    let Some(id) = id else { panic!("{}: {error}", path.join(".")) };
                    *self.variant(&id) = Variant::Absent;
                }
                continue;
            }
            for (id, outer) in &chosen {
                if let variant @ Variant::Untried = self.variant(id) {
                    *variant = Variant::Tried(BTreeSet::new());
                }
                if let Some(Variant::Tried(inner)) = outer.as_ref().map(|id| self.variant(id)) {
                    inner.insert(id.0.clone());
                }
            }
            records.push(record);
            if chosen.iter().all(|((name, _), _)| self.unexplored(name).is_none()) {
                return records;
            }
        }
    }

    fn variant(&mut self, (name, number): &VariantId) -> &mut Variant {
        &mut self.enums.get_mut(name).expect("a known enum")[*number]
    }

    /// Returns a variant that is untried, or that contains an untried one.
    fn unexplored(&self, name: &str) -> Option<usize> {
        self.enums[name].iter().position(|variant| match variant {
            Variant::Untried => true,
            Variant::Absent => false,
            Variant::Tried(inner) => inner.iter().any(|name| self.unexplored(name).is_some()),
        })
    }

    fn is_opaque(&self) -> bool {
        self.now.path.iter().any(|name| self.opaque.contains(&name.as_str()))
    }

    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.now.record.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.now.record.bytes.push(number as u8);
    }

    /// Begins a number or a text. Returns how many values its type has rejected.
    fn value(&mut self, shape: &str) -> usize {
        let path = self.now.path.join(".");
        let rejections = self.rejections.get(&path).copied().unwrap_or(0);
        self.now.count += 1;
        self.now.last_value = Some(path);
        self.now.record.shape = shape.to_owned();
        rejections
    }

    /// Returns a number a little above `base`. A type that rejects it gets the Region version.
    fn number(&mut self, shape: &str, base: u64) -> u64 {
        let rejected = self.value(shape) > 0;
        if rejected { self.schema.into() } else { base + self.now.count % 200 }
    }

    fn text(&mut self) -> String {
        let (shape, form) = TEXTS[self.value("")];
        let text = form.replace('#', &(10 + self.now.count % 90).to_string());
        self.now.record.shape = shape.to_owned();
        self.varint(text.len() as u64);
        self.now.record.bytes.extend(text.bytes());
        text
    }

    /// Enters an enum, and chooses its variant.
    fn enter_enum(&mut self, name: &str, variants: usize) -> usize {
        self.now.path.push(name.to_owned());
        let mut number = 0;
        if !self.is_opaque() {
            let known =
                self.enums.entry(name.to_owned()).or_insert(vec![Variant::Untried; variants]);
            assert_eq!(known.len(), variants, "two enums have the name {name}: rename one");
            let first = known.iter().position(|variant| !matches!(variant, Variant::Absent));
            number = self.unexplored(name).or(first).expect("a variant that the schema has");
            self.now.chosen.push(((name.to_owned(), number), self.now.open.last().cloned()));
            self.now.open.push((name.to_owned(), number));
        }
        self.now.path.push(number.to_string());
        self.now.last_value = None;
        self.varint(number as u64);
        number
    }

    fn leave_enum(&mut self, number: usize, variant: &str) {
        self.now.path.pop();
        if !self.is_opaque() {
            self.now.last_variant = self.now.open.pop();
        }
        self.now.last_value = None;
        self.now.record.shape = format!("{variant} {}", self.now.record.shape).trim().to_owned();
        self.leave_type(&format!(".{number:02}"));
    }

    /// Leaves a named type. The last shape is its definition, or that of one variant.
    fn leave_type(&mut self, variant: &str) {
        let is_opaque = self.is_opaque();
        let name = self.now.path.pop().expect("a type");
        let definition = std::mem::replace(&mut self.now.record.shape, name.clone());
        if !is_opaque {
            define(&mut self.now.record.layout, &(name + variant), &definition);
        }
    }

    /// Visits the fields of a struct or a tuple.
    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        count: usize,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self, Some(count), names);
        let value = visitor.visit_seq(&mut parts)?;
        parts.finish();
        Ok(value)
    }
}

/// Adds a definition to a layout.
pub fn define(layout: &mut Layout, name: &str, definition: &str) {
    let known = layout.entry(name.to_owned()).or_insert_with(|| definition.to_owned());
    assert_eq!(known, definition, "two types have the name {name}: rename one");
}

/// Removes the modules from the name of a type, so that a type can move.
fn without_modules(name: &str) -> String {
    let words = name.split_inclusive(['<', ' ', '(', '[']);
    words.map(|word| word.rsplit("::").next().unwrap_or(word)).collect()
}

/// The fields of a struct or tuple, or the elements of a sequence or map.
struct Parts<'a> {
    walk: &'a mut Walk,
    /// The number of fields. None for a sequence or map.
    fields: Option<usize>,
    names: &'static [&'static str],
    /// The position of the first part in the record.
    start: usize,
    /// The shape of each part. It is empty if the part has no bytes in this schema.
    shapes: Vec<String>,
}

impl<'a> Parts<'a> {
    fn new(walk: &'a mut Walk, fields: Option<usize>, names: &'static [&'static str]) -> Self {
        Self { start: walk.now.record.bytes.len(), walk, fields, names, shapes: Vec::new() }
    }

    fn has_next(&self) -> bool {
        let (done, bytes) = (self.shapes.len(), self.walk.now.record.bytes.len() - self.start);
        match self.fields {
            Some(fields) => done < fields,
            None => done == 0 || (done == 1 && bytes <= SMALL_ELEMENT_BYTES),
        }
    }

    fn enter(&mut self) {
        let number = self.shapes.len();
        let name = self.names.get(number).map_or_else(|| number.to_string(), |&name| name.into());
        self.walk.now.path.push(name);
        (self.walk.now.last_value, self.walk.now.last_variant) = (None, None);
        self.walk.now.record.shape.clear();
    }

    fn next<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.enter();
        let value = seed.deserialize(&mut *self.walk)?;
        self.walk.now.path.pop();
        self.shapes.push(take(&mut self.walk.now.record.shape));
        Ok(value)
    }

    fn finish(self) {
        let (record, shapes) = (&mut self.walk.now.record, self.shapes);
        record.shape = if self.fields.is_none() {
            record.bytes.insert(self.start, shapes.len() as u8);
            format!("[{}]", shapes[0])
        } else if !self.names.is_empty() {
            let fields = self.names.iter().zip(&shapes).filter(|(_, shape)| !shape.is_empty());
            let fields: Vec<_> = fields.map(|(name, shape)| format!("{name}: {shape}")).collect();
            format!("{{ {} }}", fields.join(", "))
        } else if shapes.len() > 3 && shapes.iter().all(|shape| shape == "u8") {
            format!("[u8; {}]", shapes.len())
        } else {
            let shapes: Vec<_> = shapes.into_iter().filter(|shape| !shape.is_empty()).collect();
            format!("({})", shapes.join(", "))
        };
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.has_next() { self.next(seed).map(Some) } else { Ok(None) }
    }
}

/// A map has one entry.
impl<'de> de::MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.shapes.is_empty() { self.next(seed).map(Some) } else { Ok(None) }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let value = self.next(seed)?;
        self.shapes = vec![self.shapes.join(" => ")];
        Ok(value)
    }
}

/// The chosen variant of an enum.
struct Choice<'a>(&'a mut Walk, usize);

impl<'de> de::EnumAccess<'de> for Choice<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.1))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Choice<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.0.now.record.shape.clear();
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        let mut parts = Parts::new(self.0, Some(1), &[]);
        let value = parts.next(seed)?;
        parts.finish();
        Ok(value)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value, Error> {
        self.0.fields(count, &[], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.fields(names.len(), names, visitor)
    }
}

/// Each base needs more bytes than the next smaller type has. `$bits` is 1 for a signed number,
/// whose lowest bit is the sign.
macro_rules! varints {
    ($($method:ident $visit:ident $type:ident $base:literal $bits:literal,)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let number = self.number(stringify!($type), $base);
            self.varint(number << $bits);
            visitor.$visit(number as $type)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Walk {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        panic!("{}: fabricate.rs has no value of this type", self.now.path.join("."))
    }

    serde::forward_to_deserialize_any!(i8 i128 u128 f32 char bytes byte_buf identifier ignored_any);

    varints! {
        deserialize_u16 visit_u16 u16 1_000 0,
        deserialize_i16 visit_i16 i16 1_000 1,
        deserialize_u32 visit_u32 u32 100_000 0,
        deserialize_i32 visit_i32 i32 100_000 1,
        deserialize_i64 visit_i64 i64 5_000_000_000 1,
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut number = self.number("u64", 5_000_000_000);
        if self.now.path.ends_with(&["ReplicaDeletion".into(), "0".into()]) {
            // These bits announce the other parts.
            number |= 3 << 62;
        } else if self.now.path.iter().any(|name| name == "Membership") {
            // Each voter must have an address.
            number = 300;
        }
        self.varint(number);
        visitor.visit_u64(number)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = self.number("u8", 10) as u8;
        self.now.record.bytes.push(number);
        visitor.visit_u8(number)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let number = self.number("f64", 1) as f64;
        self.now.record.bytes.extend(number.to_le_bytes());
        visitor.visit_f64(number)
    }

    /// Always true, because a later field is omitted while it has its default value.
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.value("bool");
        self.varint(1);
        visitor.visit_bool(true)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.text())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.text())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.varint(1);
        let value = visitor.visit_some(&mut *self)?;
        self.now.record.shape.push('?');
        Ok(value)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.now.record.shape.clear();
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.now.path.push(name.to_owned());
        let value = visitor.visit_newtype_struct(&mut *self)?;
        self.leave_type("");
        Ok(value)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self, None, &[]);
        let value = visitor.visit_seq(&mut parts)?;
        parts.finish();
        Ok(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut parts = Parts::new(self, None, &[]);
        let value = visitor.visit_map(&mut parts)?;
        parts.finish();
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if std::any::type_name::<V::Value>().ends_with("::ReplicaDeletion") {
            return self.deserialize_tuple_struct("ReplicaDeletion", count, visitor);
        }
        self.fields(count, &[], visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        count: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.now.path.push(name.to_owned());
        let value = self.fields(count, &[], visitor)?;
        self.leave_type("");
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.now.path.push(name.to_owned());
        let value = self.fields(names.len(), names, visitor)?;
        self.leave_type("");
        Ok(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let generic = without_modules(std::any::type_name::<V::Value>());
        let number =
            self.enter_enum(if name == "Result" { &generic } else { name }, variants.len());
        let value = visitor.visit_enum(Choice(self, number))?;
        self.leave_enum(number, variants[number]);
        Ok(value)
    }
}
