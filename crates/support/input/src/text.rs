//! Encodings, byte order marks, line ends, and positions in a text.
//!
//! The standard library decodes. `encoding_rs` leaves a copy of a secret in memory, if its file is in
//! UTF-8 and has 64 bytes or more. It also has no UTF-32, and needs a byte order mark to find UTF-16.

use std::ops::Deref;

use zeroize::Zeroizing;

use crate::error::Cause;
use crate::{Input, InputError};

const MARK: char = '\u{feff}';
/// `copy` of Windows ends a text file with this character.
const END_OF_FILE: char = '\u{1a}';

/// A file as UTF-8 without a byte order mark, whose lines end with line feeds.
pub struct Text {
    name: String,
    text: Zeroizing<String>,
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Wide { unit_bytes: usize, big_endian: bool },
}

fn unit(bytes: &[u8], big_endian: bool) -> u32 {
    let append = |value: u32, byte: &u8| value << 8 | u32::from(*byte);
    if big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rev().fold(0, append) }
}

impl Encoding {
    /// Without a byte order mark, a file is UTF-16 if that makes three quarters of it ASCII. Half of
    /// such bytes are zero, which no text in UTF-8 has.
    fn of(bytes: &[u8]) -> Self {
        let wide = |unit_bytes, big_endian| Self::Wide { unit_bytes, big_endian };
        let is_utf16 = |big_endian| {
            let units = bytes.as_chunks::<2>().0.iter().map(|pair| unit(pair, big_endian));
            bytes.contains(&0)
                && 8 * units.filter(|unit| (1..128).contains(unit)).count() >= 3 * bytes.len()
        };
        match bytes {
            [0xff, 0xfe, 0, 0, ..] => wide(4, false),
            [0, 0, 0xfe, 0xff, ..] => wide(4, true),
            [0xff, 0xfe, ..] => wide(2, false),
            [0xfe, 0xff, ..] => wide(2, true),
            _ if is_utf16(false) => wide(2, false),
            _ if is_utf16(true) => wide(2, true),
            _ => Self::Utf8,
        }
    }

    /// Returns the characters, and `None` for each invalid sequence.
    fn decode(self, bytes: &[u8]) -> Box<dyn Iterator<Item = Option<char>> + '_> {
        let Self::Wide { unit_bytes, big_endian } = self else {
            return Box::new(bytes.utf8_chunks().flat_map(|chunk| {
                chunk.valid().chars().map(Some).chain(chunk.invalid().first().map(|_| None))
            }));
        };
        let chunks = bytes.chunks_exact(unit_bytes);
        let cut_off = chunks.remainder().first().map(|_| None);
        let units = chunks.map(move |bytes| unit(bytes, big_endian));
        if unit_bytes == 4 {
            return Box::new(units.map(char::from_u32).chain(cut_off));
        }
        Box::new(char::decode_utf16(units.map(|unit| unit as u16)).map(Result::ok).chain(cut_off))
    }
}

impl Input {
    /// Returns the text. It may be UTF-8, UTF-16 or UTF-32, with any line ends.
    pub fn text(&self) -> Result<Text, InputError> {
        self.decode(false)
    }

    /// Like [`Self::text`], for formats in ASCII: the text around them may be in any code page.
    pub(crate) fn lossy_text(&self) -> Result<Text, InputError> {
        self.decode(true)
    }

    fn decode(&self, lossy: bool) -> Result<Text, InputError> {
        let (bytes, encoding) = (self.bytes(), Encoding::of(self.bytes()));
        // The text never grows beyond this, so it leaves no copy behind.
        let text = String::with_capacity(bytes.len() + bytes.len() / 2).into();
        let mut text = Text { name: self.name().to_owned(), text };
        let mut returns = 0;
        for character in encoding.decode(bytes) {
            match character {
                // Each transfer in text mode may add a carriage return before a line feed.
                Some('\r') => returns += 1,
                Some('\n') => {
                    returns = 0;
                    text.text.push('\n');
                }
                _ => text.text.extend(std::iter::repeat_n('\n', std::mem::take(&mut returns))),
            }
            let why = match (character, encoding) {
                (Some('\r' | '\n'), _) => continue,
                // Concatenated files can each begin with a byte order mark.
                (Some(MARK), _) if text.is_empty() || text.ends_with('\n') => continue,
                (Some('\0'), _) => {
                    "a zero byte: the file is binary, or mixes UTF-16 with another encoding"
                }
                (Some(character), _) => {
                    text.text.push(character);
                    continue;
                }
                (None, Encoding::Utf8) if lossy => {
                    text.text.push('?');
                    continue;
                }
                (None, Encoding::Utf8) => "this byte is not UTF-8: save the file as UTF-8",
                (None, _) => "the file begins as UTF-16 or UTF-32, but is cut off or damaged here",
            };
            return Err(text.error_at(text.len(), why));
        }
        text.text.extend(std::iter::repeat_n('\n', returns));
        if text.ends_with(END_OF_FILE) {
            text.text.pop();
        }
        Ok(text)
    }
}

impl Text {
    /// Returns an error about the text as a whole.
    pub fn error(&self, why: impl Into<String>) -> InputError {
        self.error_about(None, why.into())
    }

    /// Returns an error about the character at a byte offset.
    pub fn error_at(&self, offset: usize, why: impl Into<String>) -> InputError {
        self.error_about(Some(offset), why.into())
    }

    /// Returns the byte offset of a position that a parser of JSON names. Both count from 1.
    #[must_use]
    pub fn offset_of(&self, line: usize, column: usize) -> usize {
        let before = self.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len);
        before.sum::<usize>() + column.saturating_sub(1)
    }

    fn error_about(&self, offset: Option<usize>, why: String) -> InputError {
        let place = |at| (self.line_of(at), self.line_before(at).chars().count() + 1);
        let why = match crate::suspect(self, offset) {
            Some(suspect) => format!("{}. {suspect}", why.trim_end_matches(['.', '\n'])),
            None => why,
        };
        InputError::new(&self.name, Cause::Content { line_and_column: offset.map(place), why })
    }

    /// Returns an error of a TOML parser, and names the setting. The parser's own form quotes the
    /// line, which is a secret if this is the wrong file.
    pub fn toml_error(&self, span: Option<std::ops::Range<usize>>, why: &str) -> InputError {
        let Some(span) = span else { return self.error(why) };
        let is_name = |name: &&str| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        let setting = self.line_before(span.start).split_once(" =").map(|(name, _)| name.trim());
        match setting.filter(is_name) {
            Some(name) => self.error_at(span.start, format!("`{name}`: {why}")),
            None => self.error_at(span.start, why),
        }
    }

    pub(crate) fn line_of(&self, offset: usize) -> usize {
        1 + self.bytes().take(offset).filter(|byte| *byte == b'\n').count()
    }

    fn line_before(&self, offset: usize) -> &str {
        self[..self.floor_char_boundary(offset)].rsplit('\n').next().unwrap_or_default()
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}
