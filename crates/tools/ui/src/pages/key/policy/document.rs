//! The text of a policy, between the Region and a browser.

use keyward_model::limits::POLICY_BYTES_MAX;
use ring::digest::{Context, SHA256};

use crate::pages::audit::indented;

/// Replaces the line breaks that browsers send, and that they would make of a stored text.
pub(super) fn with_plain_breaks(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Identifies a sequence of texts.
pub(super) fn digest(texts: &[&str]) -> String {
    let mut context = Context::new(&SHA256);
    for text in texts {
        context.update(&(text.len() as u64).to_be_bytes());
        context.update(text.as_bytes());
    }
    hex::encode(context.finish())
}

/// Returns a stored policy for the editor. One on a single line is indented, if it then still fits.
pub(super) fn editable(stored: &str) -> String {
    let text = with_plain_breaks(stored);
    let is_one_line = !text.trim().contains('\n');
    let indented = is_one_line.then(|| indented(&text));
    indented.filter(|indented| indented.len() <= POLICY_BYTES_MAX).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_keeps_strings_and_order() {
        assert_eq!(
            editable(r#"{"Z":"a, {\"b\\","A": [ ],"M":[1.0,{}]}"#),
            "{\n  \"Z\": \"a, {\\\"b\\\\\",\n  \"A\": [],\n  \"M\": [\n    1.0,\n    {}\n  ]\n}"
        );
    }

    #[test]
    fn a_policy_keeps_its_own_lines_and_its_size_limit() {
        assert_eq!(editable("{\r\n\"A\":1}"), "{\n\"A\":1}");
        let long = format!("[{}1]", "1,".repeat(POLICY_BYTES_MAX / 2 - 2));
        assert_eq!(editable(&long), long);
    }
}
