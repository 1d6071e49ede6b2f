//! The attributes of an object that restrict nothing.

use std::collections::BTreeMap;

use keyward_model::KmsError;
use keyward_model::limits::{OBJECT_ATTRIBUTE_BYTES_MAX, OBJECT_ATTRIBUTES_MAX};
use serde::{Deserialize, Serialize};

/// Names with their values, sorted by name. They are one text, because a map would take more memory than the
/// rest of an object. Each name and each value ends with a zero byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attributes(Box<str>);

/// Returns the name without the number of its instance.
fn attribute_of(name: &str) -> &str {
    name.split_once('#').map_or(name, |(name, _)| name)
}

impl Attributes {
    /// Checks attributes against their limits.
    pub fn new(all: &BTreeMap<String, String>) -> Result<Self, KmsError> {
        Self::within(all.iter().map(|(name, value)| (&**name, &**value)).collect(), 1)
    }

    /// Checks the attributes against `room` times the usual limits.
    fn within(all: BTreeMap<&str, &str>, room: usize) -> Result<Self, KmsError> {
        let bytes: usize = all.iter().map(|(name, value)| name.len() + value.len()).sum();
        if all.len() > room * OBJECT_ATTRIBUTES_MAX || bytes > room * OBJECT_ATTRIBUTE_BYTES_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "an object can have {OBJECT_ATTRIBUTES_MAX} attributes with {OBJECT_ATTRIBUTE_BYTES_MAX} bytes in all, \
                 and these are {} with {bytes} bytes",
                all.len()
            )));
        }
        if all
            .iter()
            .any(|(name, value)| name.is_empty() || name.contains('\0') || value.contains('\0'))
        {
            return Err(KmsError::validation("an attribute has no name, or contains a zero byte"));
        }
        Ok(Self(all.into_iter().flat_map(|(name, value)| [name, "\0", value, "\0"]).collect()))
    }

    /// Returns these attributes after a change. A revocation gets more room, so that its reason always fits.
    pub(super) fn changed(
        &self,
        set: &Self,
        removed: &[String],
        is_revocation: bool,
    ) -> Result<Self, KmsError> {
        let kept = self.iter().filter(|(name, _)| !removed.iter().any(|it| it == name));
        Self::within(kept.chain(set.iter()).collect(), if is_revocation { 2 } else { 1 })
    }

    /// Returns whether this Region could have made these attributes.
    pub(super) fn is_valid(&self) -> bool {
        Self::within(self.iter().collect(), 2).is_ok_and(|it| it == *self)
    }

    /// Returns each name and its value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut texts = self.0.split_terminator('\0');
        std::iter::from_fn(move || texts.next().zip(texts.next()))
    }

    /// Returns the values of all instances of an attribute. `name` can have the number of any instance.
    pub fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        let name = attribute_of(name);
        self.iter().filter(move |(own, _)| attribute_of(own) == name).map(|(_, value)| value)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }
}
