//! Base64 and hex.

use std::ops::Range;

use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, DecodeSliceError, Engine};

use crate::unwrapped::Unwrapped;
use crate::{Bytes, Input, InputError};

/// A line with this many base64 characters in a row is not prose.
const RUN_MIN: usize = 32;

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=')
}

impl Unwrapped {
    pub fn base64(&self, range: Range<usize>) -> Result<Bytes, InputError> {
        let digits = &self.bytes[range.clone()];
        let wrong = |at: usize, why: &str| self.error_at(range.start + at, why);
        if let Some(at) = digits.iter().position(|byte| !is_base64(*byte)) {
            return Err(wrong(at, "this character is not base64 (A-Z, a-z, 0-9, + and /)"));
        }
        let mut bytes = Bytes::new(vec![0; digits.len()]);
        match STANDARD.decode_slice(digits, &mut bytes) {
            Ok(len) => {
                bytes.truncate(len);
                Ok(bytes)
            }
            Err(DecodeSliceError::DecodeError(DecodeError::InvalidByte(at, _)))
                if digits[at..].iter().any(|byte| *byte != b'=') =>
            {
                Err(wrong(at, "the base64 ends here, but more follows: keep only one value"))
            }
            Err(_) => Err(wrong(
                digits.len().saturating_sub(1),
                "this is not base64 as a whole: it is cut off, or a character is missing or extra",
            )),
        }
    }

    pub fn hex(&self) -> Result<Bytes, InputError> {
        let mut bytes = Bytes::new(Vec::with_capacity(self.bytes.len()));
        let mut high = None;
        for (at, byte) in self.bytes.iter().enumerate() {
            match (char::from(*byte).to_digit(16), high.take()) {
                (Some(digit), None) => high = Some(digit),
                (Some(low), Some(high)) => bytes.push((high << 4 | low) as u8),
                // `openssl` separates bytes by colons. In a dump, a blank follows the colon.
                (None, None) if *byte == b':' && !self.gap_before(at + 1).starts_with(' ') => {}
                (None, _) => return Err(self.error_at(at, "this character is not a hex digit")),
            }
        }
        let cut_off = || self.error_at(self.bytes.len(), "the number of hex digits is odd");
        high.map_or(Ok(bytes), |_| Err(cut_off()))
    }

    fn is_word(&self, line: &Range<usize>) -> bool {
        line.clone().skip(1).all(|at| self.gap_before(at).is_empty())
            && self.bytes[line.clone()].iter().all(|byte| is_base64(*byte))
    }

    fn is_prose(&self, word: &Range<usize>) -> bool {
        self.bytes[word.clone()][1..].iter().all(u8::is_ascii_lowercase)
    }

    /// Returns whether a blank line precedes this one.
    fn is_apart(&self, line: &Range<usize>) -> bool {
        self.gap_before(line.start).matches('\n').count() > 1
    }

    /// Returns where the text after the last colon and blank of a line begins.
    fn label_end(&self, line: &Range<usize>) -> Option<usize> {
        let mut places = line.clone().skip(1);
        places.rfind(|at| self.bytes[at - 1] == b':' && !self.gap_before(*at).is_empty())
    }

    /// Returns whether the last of these lines ends a value: it is padded, or shorter than the one
    /// before.
    fn ends_value(&self, lines: &[Range<usize>]) -> bool {
        matches!(lines, [.., before, last] if last.len() < before.len())
            || lines.last().is_some_and(|last| self.bytes[last.end - 1] == b'=')
    }

    /// Returns the first and the last line of a value whose lines are as short as words. Only whole
    /// paragraphs count, so that a damaged line is reported and not left out.
    fn narrow_lines(&self, lines: &[Range<usize>]) -> Option<(Range<usize>, Range<usize>)> {
        let is_fence = |line: &Range<usize>| self.bytes[line.clone()].starts_with(b"```");
        let paragraphs: Vec<_> = lines
            .chunk_by(|line, next| {
                let is_label = self.bytes[line.end - 1] == b':' || self.label_end(next).is_some();
                !(self.is_apart(next) || is_label || is_fence(line) || is_fence(next))
            })
            .collect();
        let is_prose =
            |lines: &[Range<usize>]| lines.iter().all(|line| line.len() > 1 && self.is_prose(line));
        let is_data = |lines: &&[Range<usize>]| {
            let words = lines.iter().filter(|line| self.is_word(line));
            words.map(Range::len).sum::<usize>() >= RUN_MIN && !is_prose(lines)
        };
        let mut first = paragraphs.iter().position(is_data)?;
        let mut last = paragraphs.iter().rposition(is_data)?;
        // A stray blank line can split off a short piece.
        let is_piece = |lines: &[Range<usize>]| {
            lines.iter().all(|line| self.is_word(line)) && !is_prose(lines)
        };
        let width = paragraphs[first][0].len();
        while first > 0
            && is_piece(paragraphs[first - 1])
            && paragraphs[first - 1][0].len() == width
        {
            first -= 1;
        }
        while paragraphs.get(last + 1).is_some_and(|next| is_piece(next))
            && !self.ends_value(paragraphs[last])
        {
            last += 1;
        }
        Some((paragraphs[first].first()?.clone(), paragraphs[last].last()?.clone()))
    }

    /// Returns the first and the last line of a value that has a line too long for a word.
    fn wide_lines(&self, lines: &[Range<usize>]) -> Option<(Range<usize>, Range<usize>)> {
        let is_data = |line: &Range<usize>| {
            let mut run = 0;
            line.clone().any(|at| {
                run = if self.gap_before(at).is_empty() { run + 1 } else { 1 };
                run *= usize::from(is_base64(self.bytes[at]));
                run >= RUN_MIN
            })
        };
        let mut first = lines.iter().position(is_data)?;
        let mut last = lines.iter().rposition(is_data)?;
        // Wrapping leaves short pieces at both ends.
        let double_spaced = first < last && self.is_apart(&lines[last]);
        while first > 0 && self.is_word(&lines[first - 1]) && !self.is_apart(&lines[first]) {
            first -= 1;
        }
        let data_end = last;
        while let Some(next) = lines.get(last + 1)
            && self.bytes[next.start - 1] != b'='
            && self.is_word(next)
            && (!self.is_apart(next)
                || double_spaced && last == data_end
                || !self.is_prose(next)
                    && (double_spaced || !self.ends_value(&lines[first..=last])))
        {
            last += 1;
        }
        Some((lines[first].clone(), lines[last].clone()))
    }

    /// Returns the characters of a base64 value, without the prose, label and quotes around it.
    fn base64_range(&self) -> Range<usize> {
        let lines = self.lines();
        let Some((first, last)) = self.wide_lines(&lines).or_else(|| self.narrow_lines(&lines))
        else {
            return 0..self.bytes.len();
        };
        let Range { mut start, mut end } = first.start..last.end;
        // The second `=` can have a line of its own.
        end += usize::from(self.bytes.get(end) == Some(&b'=') && (end - start) % 4 == 3);
        start = self.label_end(&first).unwrap_or(start);
        if let [quote @ (b'"' | b'\'' | b'`'), rest @ ..] = &self.bytes[start..]
            && let Some(len) = rest.iter().position(|byte| byte == quote)
            && start + len + 3 >= end
        {
            return start + 1..start + 1 + len;
        }
        start..end
    }
}

impl Input {
    /// Returns a ciphertext, signature or MAC in base64. Text may surround it: a wrong guess of its
    /// limits cannot go unnoticed, since the value is verified.
    pub fn base64(&self) -> Result<Bytes, InputError> {
        let text = Unwrapped::of(self)?;
        if let Some(at) = text.bytes.iter().position(u8::is_ascii_control) {
            return Err(
                text.error_at(at, "the file is binary, not base64: encode it with `base64`")
            );
        }
        text.base64(text.base64_range())
    }

    /// Returns the bytes that hex digits stand for. Blanks and colons may separate them.
    pub fn hex(&self) -> Result<Bytes, InputError> {
        Unwrapped::of(self)?.hex()
    }
}
