//! Which attributes exist (KMIP 1.4, section 3), and how an object stores those that restrict nothing.
//!
//! An object has a text for each instance. A text string and a plain Name are stored as they are. Any
//! other value is `#` and its TTLV in hexadecimal digits. Further instances are `NAME#1`, `NAME#2` and so on.

use std::collections::BTreeMap;

use crate::ResultReason::{FeatureNotSupported, InvalidField};
use crate::{Fields, FromValue, Item, KmipError, Tag, Value, Version};

const NAME_BYTES_MAX: usize = 200;
/// The Name Type of a name that is no URI.
const PLAIN_NAME: Value = Value::Enumeration(1);

/// Who sets an attribute, and how many instances of it an object can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttributeKind {
    /// Only the server sets it.
    OfServer,
    /// The client sets it when it makes the object.
    Fixed,
    /// One of the four dates that decide when an object can be used.
    Date,
    /// It has one instance.
    Single,
    /// It has any number of instances.
    Multiple,
    /// Keyward would have to write at each use, so no object has it.
    Unsupported,
}

/// An instance of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute {
    /// Its name in the standard, or one that begins with `x-`.
    pub name: String,
    /// The number of the instance.
    pub index: i32,
    /// Its value.
    pub value: Value,
}

impl AttributeKind {
    /// Returns the kind of the attribute with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        match name {
            "Unique Identifier"
            | "Object Type"
            | "State"
            | "Digest"
            | "Initial Date"
            | "Last Change Date"
            | "Compromise Date"
            | "Compromise Occurrence Date"
            | "Revocation Reason"
            | "Destroy Date"
            | "Archive Date"
            | "Lease Time"
            | "Certificate Type"
            | "Always Sensitive"
            | "Never Extractable"
            | "Key Value Present" => Self::OfServer,
            _ if name.starts_with("y-") => Self::OfServer,
            "Cryptographic Algorithm"
            | "Cryptographic Length"
            | "Cryptographic Usage Mask"
            | "Sensitive"
            | "Extractable"
            | "Original Creation Date"
            | "Random Number Generator" => Self::Fixed,
            "Activation Date" | "Process Start Date" | "Protect Stop Date"
            | "Deactivation Date" => Self::Date,
            "Contact Information" | "Description" | "Comment" | "Operation Policy Name" => {
                Self::Single
            }
            "Fresh" | "Usage Limits" => Self::Unsupported,
            _ => Self::Multiple,
        }
    }
}

impl Attribute {
    /// Returns a first instance.
    pub fn new(name: &str, value: Value) -> Self {
        Self { name: name.to_owned(), index: 0, value }
    }

    /// Returns a Name.
    #[must_use]
    pub fn plain_name(name: &str) -> Self {
        Self::new(
            "Name",
            Value::Structure(vec![
                Item(Tag::NAME_VALUE, Value::text(name)),
                Item(Tag::NAME_TYPE, PLAIN_NAME),
            ]),
        )
    }

    /// Reads the fields of an Attribute.
    pub fn read(fields: Fields<'_>) -> Result<Self, KmipError> {
        let (name, index) = Self::read_name(fields)?;
        Ok(Self {
            name: name.to_owned(),
            index,
            value: fields.need::<&Value>(Tag::ATTRIBUTE_VALUE)?.clone(),
        })
    }

    /// Reads an Attribute Name and its Attribute Index.
    pub fn read_name(fields: Fields<'_>) -> Result<(&str, i32), KmipError> {
        let name: &str = fields.need(Tag::ATTRIBUTE_NAME)?;
        let index = fields.get(Tag::ATTRIBUTE_INDEX)?.unwrap_or(0);
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || name.contains(|it: char| it == '#' || it.is_control())
            || index < 0
        {
            return Err(InvalidField.because(format!(
                "the name of an attribute has 1 to {NAME_BYTES_MAX} bytes, without # and control characters, and its index is not negative"
            )));
        }
        Ok((name, index))
    }

    /// Reads all attributes in a structure.
    pub fn read_all(fields: Fields<'_>) -> Result<Vec<Self>, KmipError> {
        fields.all(Tag::ATTRIBUTE).map(|it| Self::read(it?)).collect()
    }

    /// Returns its item in a message.
    #[must_use]
    pub fn item(self) -> Item {
        let index =
            (self.index > 0).then_some(Item(Tag::ATTRIBUTE_INDEX, Value::Integer(self.index)));
        let fields = [
            Some(Item(Tag::ATTRIBUTE_NAME, Value::Text(self.name))),
            index,
            Some(Item(Tag::ATTRIBUTE_VALUE, self.value)),
        ];
        Item::structure(Tag::ATTRIBUTE, fields.into_iter().flatten())
    }

    /// Returns the value, if it has this type.
    pub fn value_as<'a, T: FromValue<'a>>(&'a self) -> Result<T, KmipError> {
        T::from_value(&self.value).ok_or_else(|| {
            InvalidField.because(format!("the attribute {} has the wrong type", self.name))
        })
    }

    /// Returns whether a client of this version can know the attribute.
    #[must_use]
    pub fn is_in(&self, version: Version) -> bool {
        let since = match &*self.name {
            "Certificate Length" | "Digital Signature Algorithm" => 1,
            name if name.starts_with("X.509 Certificate") => 1,
            "Alternative Name" | "Key Value Location" | "Original Creation Date" => 2,
            "Random Number Generator" => 3,
            "Sensitive" | "Always Sensitive" | "Extractable" | "Never Extractable"
            | "Description" | "Comment" => 4,
            _ => 0,
        };
        version >= Version(since)
    }

    /// Fails for an attribute that would restrict something which Keyward does not enforce.
    pub fn check_supported(&self) -> Result<(), KmipError> {
        match &*self.name {
            name if AttributeKind::of(name) == AttributeKind::Unsupported => {
                Err(FeatureNotSupported.because(format!("Keyward does not support the attribute {name}: omit it")))
            }
            "Operation Policy Name" if self.value_as::<&str>()? != "default" => {
                Err(InvalidField.because("the only Operation Policy Name is 'default': the policies of the KMS key decide"))
            }
            "Name" => self.value_as::<Fields<'_>>()?.need::<&str>(Tag::NAME_VALUE).map(drop),
            _ => Ok(()),
        }
    }

    /// Returns the name under which an object stores an instance.
    #[must_use]
    pub fn stored_name(name: &str, index: i32) -> String {
        if index == 0 { name.to_owned() } else { format!("{name}#{index}") }
    }

    /// Returns the name and the text that an object stores.
    #[must_use]
    pub fn stored(&self) -> (String, String) {
        let plain = match (&*self.name, &self.value) {
            ("Name", Value::Structure(items)) => match &items[..] {
                [Item(Tag::NAME_VALUE, Value::Text(text)), Item(Tag::NAME_TYPE, kind)]
                    if *kind == PLAIN_NAME =>
                {
                    Some(text)
                }
                _ => None,
            },
            (name, Value::Text(text)) if name != "Name" => Some(text),
            _ => None,
        };
        let plain = plain.filter(|text| !text.starts_with('#') && !text.contains('\0')).cloned();
        let encoded =
            || format!("#{}", hex::encode(Item(Tag::ATTRIBUTE_VALUE, self.value.clone()).encode()));
        (Self::stored_name(&self.name, self.index), plain.unwrap_or_else(encoded))
    }

    /// Reverses [`Self::stored`].
    #[must_use]
    pub fn from_stored(name: &str, text: &str) -> Self {
        let (name, index) = name
            .split_once('#')
            .map_or((name, 0), |(name, index)| (name, index.parse().unwrap_or(0)));
        let decoded =
            text.strip_prefix('#').and_then(|digits| Item::decode(&hex::decode(digits).ok()?).ok());
        let attribute = match decoded {
            Some(Item(_, value)) => Self::new(name, value),
            None if name == "Name" => Self::plain_name(text),
            None => Self::new(name, Value::text(text)),
        };
        Self { index, ..attribute }
    }

    /// Stores this as a further instance among `all`.
    pub fn add_to(mut self, all: &mut BTreeMap<String, String>) {
        let prefix = format!("{}#", self.name);
        let further = all.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        // An object has far fewer attributes, and a message could have thousands.
        self.index = further.take(1000).count() as i32 + i32::from(all.contains_key(&self.name));
        all.extend([self.stored()]);
    }
}
