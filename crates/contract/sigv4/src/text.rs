//! Scans headers with vector instructions. The standard library's functions would take longer for a
//! request than its hashes do.

use http::HeaderValue;

/// The same as [`HeaderValue::to_str`].
pub fn visible(value: &HeaderValue) -> Option<&str> {
    let is_visible = |byte: &u8| (b' '..=b'~').contains(byte) | (*byte == b'\t');
    let are_visible = value.as_bytes().iter().fold(true, |all, byte| all & is_visible(byte));
    str::from_utf8(value.as_bytes()).ok().filter(|_| are_visible)
}

/// The same as [`str::split_once`], for a separator in ASCII.
pub(crate) fn split_once(text: &str, separator: u8) -> Option<(&str, &str)> {
    memchr::memchr(separator, text.as_bytes()).map(|at| (&text[..at], &text[at + 1..]))
}

/// The same as [`str::split`], for a separator in ASCII.
pub(crate) fn split(text: &str, separator: u8) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let Some((part, after)) = split_once(text, separator) else { return Some(text) };
        rest = Some(after);
        Some(part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_results_are_those_of_the_usual_functions() {
        for text in ["", ";", "a", "a;", ";a", "a;;b", "ä;ö", "content-type;host;x-amz-date"] {
            assert!(split(text, b';').eq(text.split(';')), "{text}");
        }
        let values = (0..=255).flat_map(|byte| [[b'a', byte], [0xc3, byte]]);
        for value in values.filter_map(|bytes| HeaderValue::from_bytes(&bytes).ok()) {
            assert_eq!(visible(&value), value.to_str().ok());
        }
    }
}
