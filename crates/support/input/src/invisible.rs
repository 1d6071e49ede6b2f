//! Characters that an editor shows as a blank, or not at all. An error names them, since its reader
//! cannot see what is wrong.

use std::fmt;

/// A character that editors show as a blank or not at all. It displays as its code point and name.
#[derive(Clone, Copy, Debug)]
pub struct Invisible(char, &'static str);

impl fmt::Display for Invisible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the invisible character U+{:04X} ({})", u32::from(self.0), self.1)
    }
}

/// Returns `None` for a character that can be seen, and for a space, a tab and a line end.
#[must_use]
pub fn invisible(character: char) -> Option<Invisible> {
    let name = match character {
        ' ' | '\t' | '\n' | '\r' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "no-break space",
        '\u{ad}' => "soft hyphen",
        '\u{200b}' => "zero-width space",
        '\u{200c}' | '\u{200d}' | '\u{2060}'..='\u{2064}' | '\u{34f}' => "zero-width joiner",
        '\u{feff}' => "byte order mark",
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            "mark of direction"
        }
        '\u{85}' | '\u{2028}' | '\u{2029}' => "line separator",
        '\u{fe00}'..='\u{fe0f}' => "variation selector",
        '\u{115f}' | '\u{1160}' | '\u{180e}' | '\u{2800}' | '\u{3164}' | '\u{ffa0}' => "filler",
        _ if character.is_control() => "control character",
        _ if character.is_whitespace() => "special space",
        _ => return None,
    };
    Some(Invisible(character, name))
}

/// Returns a sentence about the invisible character that has probably caused an error at a byte
/// offset: the nearest one in its line. Without an offset, it is the first one in the text.
#[must_use]
pub fn suspect(text: &str, offset: Option<usize>) -> Option<String> {
    let at = text.floor_char_boundary(offset.unwrap_or(0));
    let start = text[..at].rfind('\n').map_or(0, |at| at + 1);
    let end = offset.and_then(|_| text[at..].find('\n')).map_or(text.len(), |length| at + length);
    let all =
        text[start..end].char_indices().filter_map(|(at, it)| Some((start + at, invisible(it)?)));
    let (found, character) = all.min_by_key(|(found, _)| found.abs_diff(at))?;
    let (line, before) = text[..found].split('\n').enumerate().last()?;
    let (line, column) = (line + 1, before.chars().count() + 1);
    Some(format!(
        "Line {line} has {character} in column {column}: delete it, or type a plain space"
    ))
}
