//! The values that commands print. The table and the JSON both come from one such value.

use std::marker::PhantomData;
use std::ops::Deref;

use serde::{Serialize, Serializer};
use serde_json::Value;

/// Returns [`Fields`]: `fields![KeyId = key.id, Enabled = true]`. It borrows the values.
#[macro_export]
macro_rules! fields {
    ($($name:ident = $value:expr),+ $(,)?) => {
        $crate::Fields::from_iter([$((stringify!($name), $crate::value(&$value))),+])
    };
}

/// Returns a [`Row`], with the syntax of [`fields!`]. Each use defines a type, so all rows of a list
/// have the same columns, and an empty list has them too.
#[macro_export]
macro_rules! row {
    ($($name:ident = $value:expr),+ $(,)?) => {{
        struct TheseColumns;
        impl $crate::Columns for TheseColumns {
            const NAMES: &'static [&'static str] = &[$(stringify!($name)),+];
        }
        $crate::Row::<TheseColumns>::new($crate::fields![$($name = $value),+])
    }};
}

#[doc(hidden)]
pub fn value(value: &(impl Serialize + ?Sized)) -> Value {
    // A path that is not UTF-8 has no JSON.
    serde_json::to_value(value).unwrap_or_else(|error| error.to_string().into())
}

/// The named values of one object, in the order in which a table shows them.
#[derive(Clone, Default)]
pub struct Fields(Vec<(String, Value)>);

impl Fields {
    /// Appends further fields.
    pub fn add(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Returns these fields and further ones.
    #[must_use]
    pub fn and(mut self, others: Self) -> Self {
        self.add(others);
        self
    }

    /// Returns the fields that `is_kept` accepts.
    #[must_use]
    pub fn only(mut self, is_kept: impl Fn(&str, &Value) -> bool) -> Self {
        self.0.retain(|(name, value)| is_kept(name, value));
        self
    }

    /// Returns the fields that have a value.
    #[must_use]
    pub fn present(self) -> Self {
        self.only(|_, value| !value.is_null())
    }

    /// Returns each name and its value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Returns the values, as the cells of a table.
    #[must_use]
    pub fn cells(&self) -> Vec<Value> {
        self.0.iter().map(|(_, value)| value.clone()).collect()
    }
}

/// For names that are known only at run time.
impl<N: Into<String>> FromIterator<(N, Value)> for Fields {
    fn from_iter<I: IntoIterator<Item = (N, Value)>>(fields: I) -> Self {
        Self(fields.into_iter().map(|(name, value)| (name.into(), value)).collect())
    }
}

impl Extend<Self> for Fields {
    fn extend<I: IntoIterator<Item = Self>>(&mut self, all: I) {
        all.into_iter().for_each(|others| self.add(others));
    }
}

impl From<Fields> for Value {
    fn from(fields: Fields) -> Self {
        fields.0.into_iter().collect()
    }
}

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

/// The columns of a list. [`row!`] implements this.
pub trait Columns {
    /// The headings of the table, and the members of each object in JSON.
    const NAMES: &'static [&'static str];
}

/// One item of a list.
pub struct Row<C>(Fields, PhantomData<C>);

impl<C> Row<C> {
    #[doc(hidden)]
    #[must_use]
    pub fn new(fields: Fields) -> Self {
        Self(fields, PhantomData)
    }
}

impl<C> Deref for Row<C> {
    type Target = Fields;

    fn deref(&self) -> &Fields {
        &self.0
    }
}

impl<C> Serialize for Row<C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}
