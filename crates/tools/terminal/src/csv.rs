//! CSV for spreadsheets.

use std::borrow::Cow;

use csv::{QuoteStyle, WriterBuilder};

/// Where a spreadsheet that does not expect commas ends a cell, even between quotes.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\n', '\r'];

fn is_formula(cell: &str) -> bool {
    cell.trim_start_matches(|c: char| c.is_whitespace() || c == '"')
        .starts_with(['=', '+', '-', '@'])
}

/// Keeps a spreadsheet from reading any part of a field as a formula. Escapes what would control a
/// terminal or the direction of text.
fn as_text(text: &str) -> Cow<'_, str> {
    let text = crate::output::escape_control(text, &['\t', '\n', '\r']);
    let cells = || text.split_inclusive(OTHER_SEPARATORS);
    match cells().any(is_formula) {
        true => cells().flat_map(|cell| [if is_formula(cell) { "'" } else { "" }, cell]).collect(),
        false => text,
    }
}

/// Returns one row of a table, with its line feed. No field becomes a formula in a spreadsheet.
#[must_use]
pub fn csv_row(fields: &[&str]) -> String {
    // Without quotes, a spreadsheet that accepts several separators would split such a field.
    let has_separator = fields.iter().any(|field| field.contains(OTHER_SEPARATORS));
    let style = if has_separator { QuoteStyle::NonNumeric } else { QuoteStyle::Necessary };
    let mut writer =
        WriterBuilder::new().quote_style(style).buffer_capacity(256).from_writer(Vec::new());
    let fields = Vec::from_iter(fields.iter().map(|field| as_text(field)));
    writer.write_record(fields.iter().map(|field| field.as_bytes())).expect("memory takes a row");
    String::from_utf8(writer.into_inner().expect("memory takes a row"))
        .expect("the fields are text")
}

#[cfg(test)]
mod tests {
    use super::csv_row;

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
            assert_eq!(csv_row(&[text]), format!("{field}\n"));
        }
    }

    #[test]
    fn a_row_has_quotes_only_if_a_field_needs_them() {
        assert_eq!(csv_row(&["a", "", "1", "b,c"]), "a,,1,\"b,c\"\n");
        assert_eq!(csv_row(&["a", "1", "b;c"]), "\"a\",1,\"b;c\"\n");
    }
}
