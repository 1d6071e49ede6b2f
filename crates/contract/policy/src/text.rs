//! Comparing, hashing and shortening text.

use std::fmt::{self, Write};

/// Returns the lowercase form of a character, if that form is a single character.
pub(crate) fn fold_case(character: char) -> char {
    if character.is_ascii() {
        return character.to_ascii_lowercase();
    }
    let mut lower = character.to_lowercase();
    if lower.len() == 1 { lower.next().unwrap_or(character) } else { character }
}

/// Compares two Unicode strings without regard to case, and without allocating.
#[must_use]
pub fn eq_ignore_case(a: &str, b: &str) -> bool {
    a == b || strip_prefix_ignore_case(a, b) == Some("")
}

pub(crate) fn strip_prefix_ignore_case<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    let mut rest = text.chars();
    let is_prefix = prefix.chars().all(|a| rest.next().is_some_and(|b| is_same_letter(a, b)));
    is_prefix.then_some(rest.as_str())
}

pub(crate) fn strip_suffix_ignore_case<'t>(text: &'t str, suffix: &str) -> Option<&'t str> {
    let mut rest = text.chars();
    let is_suffix =
        suffix.chars().rev().all(|a| rest.next_back().is_some_and(|b| is_same_letter(a, b)));
    is_suffix.then_some(rest.as_str())
}

fn is_same_letter(a: char, b: char) -> bool {
    a == b || fold_case(a) == fold_case(b)
}

/// Returns an FNV-1a hash. It only serves to skip comparisons, so collisions are harmless.
pub(crate) fn hash(units: impl Iterator<Item = u32>) -> u64 {
    units.fold(0xcbf2_9ce4_8422_2325, |hash, unit| {
        (hash ^ u64::from(unit)).wrapping_mul(0x100_0000_01b3)
    })
}

/// Returns at most `bytes_max` bytes of untrusted text, without control characters.
pub(crate) fn shorten(text: &str, bytes_max: usize) -> String {
    let (kept, ending) = if text.len() <= bytes_max {
        (text, "")
    } else {
        (&text[..text.floor_char_boundary(bytes_max - 3)], "...")
    };
    kept.replace(char::is_control, " ") + ending
}

/// Shortens untrusted text for use in a message.
pub(crate) fn excerpt(text: &str) -> String {
    shorten(text, 100)
}

/// A string on the stack, long enough for a number, a date or an IP address.
pub(crate) struct StackString {
    bytes: [u8; 48],
    len: usize,
}

impl StackString {
    /// Formats the arguments. The result is empty if they do not fit.
    pub(crate) fn format(arguments: fmt::Arguments<'_>) -> Self {
        let mut text = Self { bytes: [0; 48], len: 0 };
        if text.write_fmt(arguments).is_err() {
            text.len = 0;
        }
        text
    }

    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..self.len]).unwrap_or_default()
    }
}

impl Write for StackString {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.len + text.len();
        self.bytes.get_mut(self.len..end).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}
