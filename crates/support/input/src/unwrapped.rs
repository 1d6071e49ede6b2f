//! Text without what mail programs, editors and shells add to long lines.

use std::ops::Range;

use crate::{Bytes, Input, InputError, Text};

/// Stands for every character beyond ASCII.
const OTHER: u8 = b'?';

/// The visible characters of a text. Left out are blanks, line ends, the `>` of quoted lines, lines
/// that begin with `#`, a `\` that continues a line, and line ends that are written as `\n`.
pub(crate) struct Unwrapped {
    pub text: Text,
    /// One byte for each character.
    pub bytes: Bytes,
    /// Where each character is in the text.
    offsets: Vec<usize>,
    /// Where each line feed is in the text.
    line_feeds: Vec<usize>,
}

fn is_invisible(character: char) -> bool {
    character.is_whitespace()
        || matches!(character, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

impl Unwrapped {
    pub fn of(input: &Input) -> Result<Self, InputError> {
        let text = input.lossy_text()?;
        let (mut bytes, mut offsets) = (Bytes::new(Vec::with_capacity(text.len())), Vec::new());
        let mut end = 0;
        for line in text.split_inclusive('\n') {
            end += line.len();
            let line = line.trim_start_matches(|c| c == '>' || c == '|' || is_invisible(c));
            if line.starts_with('#') {
                continue;
            }
            let mut characters = line.char_indices().peekable();
            while let Some((at, character)) = characters.next() {
                let is_escape = character == '\\'
                    && characters.next_if(|(_, next)| matches!(next, 'n' | 'r' | '\n')).is_some();
                if !is_escape && !is_invisible(character) {
                    bytes.push(if character.is_ascii() { character as u8 } else { OTHER });
                    offsets.push(end - line.len() + at);
                }
            }
        }
        if bytes.is_empty() {
            let has_comment = text.contains('#');
            return Err(text.error(if has_comment {
                "it has only comments"
            } else {
                "it is empty"
            }));
        }
        let line_feeds = text.match_indices('\n').map(|(at, _)| at).collect();
        Ok(Self { text, bytes, offsets, line_feeds })
    }

    /// Also leaves out each `=` at the end of a line, with which quoted-printable wraps lines.
    pub fn remove_soft_breaks(&mut self) {
        let mut kept = 0;
        for at in 0..self.bytes.len() {
            if !self.text[self.offsets[at]..].starts_with("=\n") {
                (self.bytes[kept], self.offsets[kept]) = (self.bytes[at], self.offsets[at]);
                kept += 1;
            }
        }
        self.bytes.truncate(kept);
        self.offsets.truncate(kept);
    }

    /// Returns where `pattern` next begins.
    pub fn find(&self, pattern: &[u8], from: usize) -> Option<usize> {
        let mut windows = self.bytes.get(from..)?.windows(pattern.len());
        windows.position(|window| window == pattern).map(|at| from + at)
    }

    /// Returns what was left out before this character. The text begins and ends with a line end.
    pub fn gap_before(&self, at: usize) -> &str {
        if at == 0 || at >= self.bytes.len() {
            return "\n";
        }
        &self.text[self.text.ceil_char_boundary(self.offsets[at - 1] + 1)..self.offsets[at]]
    }

    /// Returns the characters of each line that has some.
    pub fn lines(&self) -> Vec<Range<usize>> {
        let starts: Vec<_> =
            (0..=self.bytes.len()).filter(|at| self.gap_before(*at).contains('\n')).collect();
        starts.windows(2).map(|pair| pair[0]..pair[1]).collect()
    }

    fn offset(&self, at: usize) -> usize {
        self.offsets.get(at).copied().unwrap_or(self.text.trim_end().len())
    }

    pub fn line_of(&self, at: usize) -> usize {
        let offset = self.offset(at);
        1 + self.line_feeds.partition_point(|line_feed| *line_feed < offset)
    }

    pub fn error_at(&self, at: usize, why: impl Into<String>) -> InputError {
        self.text.error_at(self.offset(at), why)
    }
}
