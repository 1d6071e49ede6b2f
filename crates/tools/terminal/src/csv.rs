//! CSV for spreadsheets.

use std::borrow::Cow;

/// Where a spreadsheet that does not expect commas ends a cell, even between quotes.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\n', '\r'];

fn is_formula(cell: &str) -> bool {
    cell.trim_start_matches(|c: char| c.is_whitespace() || c == '"')
        .starts_with(['=', '+', '-', '@'])
}

/// Quotes a field, and keeps a spreadsheet from reading any part of it as a formula. Escapes what would
/// control a terminal or the direction of text.
pub fn csv_field(text: &str) -> Cow<'_, str> {
    let text = crate::output::escape_control(text, &['\t', '\n', '\r']);
    let cells = || text.split_inclusive(OTHER_SEPARATORS);
    let text: Cow<'_, str> = match cells().any(is_formula) {
        true => cells().flat_map(|cell| [if is_formula(cell) { "'" } else { "" }, cell]).collect(),
        false => text,
    };
    match text.contains([',', '"']) || text.contains(OTHER_SEPARATORS) {
        true => Cow::Owned(format!("\"{}\"", text.replace('"', "\"\""))),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::csv_field;

    #[test]
    fn no_separator_begins_a_formula() {
        for (text, field) in [
            ("a-b", "a-b"),
            (" =1", "' =1"),
            ("a,=1", "\"a,=1\""),
            ("a;=1+1;b", "\"a;'=1+1;b\""),
            ("a\t@b\n -1", "\"a\t'@b\n' -1\""),
            ("a;\"=1\"", "\"a;'\"\"=1\"\"\""),
        ] {
            assert_eq!(csv_field(text), field);
        }
    }
}
