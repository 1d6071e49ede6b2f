//! CSV for spreadsheets.

use std::borrow::Cow;

/// Quotes a field, and keeps a spreadsheet from reading it as a formula. Some split fields at `;` or a tab too.
pub fn csv_field(text: &str) -> Cow<'_, str> {
    if text.trim_start().starts_with(['=', '+', '-', '@']) {
        return Cow::Owned(csv_field(&format!("'{text}")).into_owned());
    }
    match text.contains([',', ';', '\t', '"', '\n', '\r']) {
        true => Cow::Owned(format!("\"{}\"", text.replace('"', "\"\""))),
        false => Cow::Borrowed(text),
    }
}
