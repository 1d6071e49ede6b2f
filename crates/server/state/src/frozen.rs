//! The encoding of bytes that go into a hash, a signature or a sealing context.
//!
//! Nodes of all versions must compute the same bytes, for ever. So the caller writes each part by
//! itself, and nothing depends on the layout of a type or on a schema.

use keyward_model::KeyId;

/// Builds bytes from parts. Different values of the same parts give different bytes.
#[derive(Default)]
#[must_use]
pub struct Frozen(Vec<u8>);

impl Frozen {
    /// Appends bytes whose length is the same for all values.
    pub fn array<const N: usize>(mut self, bytes: &[u8; N]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    /// Appends a number as unsigned LEB128.
    pub fn number(mut self, mut number: u64) -> Self {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
        self
    }

    /// Appends the length of a text in bytes, and the text.
    pub fn text(self, text: &str) -> Self {
        let mut this = self.number(text.len() as u64);
        this.0.extend_from_slice(text.as_bytes());
        this
    }

    /// Appends whether a key is a multi-Region key, and its 16 bytes.
    pub fn key(self, key: KeyId) -> Self {
        self.number(key.is_multi_region().into()).array(key.bytes())
    }

    /// Appends the number of items, and each of them. An `Option` has none or one.
    pub fn each<I>(self, items: I, append: impl FnMut(Self, I::Item) -> Self) -> Self
    where
        I: IntoIterator<IntoIter: ExactSizeIterator>,
    {
        let items = items.into_iter();
        let count = items.len() as u64;
        items.fold(self.number(count), append)
    }

    /// Returns the bytes.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}
