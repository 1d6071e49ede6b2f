//! The text of an error and its causes, for people.

use std::error::Error;

/// The texts after which rustls prints a value as Rust's debug output.
const BEFORE_DEBUG_OUTPUT: [&str; 7] = [
    "invalid peer certificate: ",
    "received fatal alert: ",
    "received corrupt message of type ",
    "peer misbehaved: ",
    "peer is incompatible: ",
    "keys may not be consistent: ",
    "other error: ",
];

/// The text of a library's wrapper, which says nothing that its cause does not.
const WRAPPER: &str = "transport error";

/// Returns an error's message with its causes, on one line.
#[must_use]
pub fn describe(error: &(dyn Error + 'static)) -> String {
    with_causes(error.to_string(), error)
}

/// Adds the causes of `error` to `message`, on the same line.
#[must_use]
pub fn with_causes(message: String, error: &(dyn Error + 'static)) -> String {
    let mut text = message;
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if text == WRAPPER {
            text = cause;
        } else if cause != WRAPPER && !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    BEFORE_DEBUG_OUTPUT.iter().fold(text, |text, before| in_words(&text, before))
}

/// Replaces each value such as `Other(OtherError(CaUsedAsEndEntity))` that follows `before` by the
/// words of its innermost name.
fn in_words(text: &str, before: &str) -> String {
    let mut parts = text.split(before);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        result.push_str(before);
        let (value, rest) = part.split_at(debug_length(part));
        let mut names = value.split(['(', ')']).filter(|name| name.starts_with(char::is_uppercase));
        let name = names.next_back().and_then(|name| name.split(' ').next()).unwrap_or_default();
        let mut previous = ' ';
        for letter in name.chars() {
            if letter.is_uppercase() && previous.is_lowercase() {
                result.push(' ');
            }
            result.push(letter.to_ascii_lowercase());
            previous = letter;
        }
        result.push_str(rest);
    }
    result
}

/// Returns the length of the name and its brackets with which `text` begins, or 0.
fn debug_length(text: &str) -> usize {
    if !text.starts_with(|first: char| first.is_ascii_uppercase()) {
        return 0;
    }
    let mut depth = 0_usize;
    for (at, next) in text.char_indices() {
        match next {
            '(' | '{' => depth += 1,
            ')' | '}' if depth > 0 => depth -= 1,
            _ if depth > 0 || next.is_ascii_alphanumeric() || text[at..].starts_with(" {") => {}
            _ => return at,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::*;

    #[derive(Debug)]
    struct Chain(&'static str, Option<Box<Chain>>);

    impl fmt::Display for Chain {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Chain {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|cause| cause as _)
        }
    }

    fn text(texts: &[&'static str]) -> String {
        let chain = texts.iter().rev().fold(None, |cause, text| Some(Box::new(Chain(text, cause))));
        describe(&*chain.expect("an error"))
    }

    #[test]
    fn wrappers_and_repeated_causes_are_left_out() {
        assert_eq!(
            text(&["no connection", WRAPPER, "refused", "refused"]),
            "no connection: refused"
        );
        assert_eq!(text(&[WRAPPER, "refused"]), "refused");
        assert_eq!(text(&[WRAPPER]), WRAPPER);
    }

    #[test]
    fn debug_output_of_tls_errors_becomes_words() {
        for (raw, shown) in [
            ("(received fatal alert: UnknownCA)", "(received fatal alert: unknown ca)"),
            (
                "invalid peer certificate: Other(OtherError(CaUsedAsEndEntity)): é",
                "invalid peer certificate: ca used as end entity: é",
            ),
            ("peer misbehaved: TooMany { limit: 3 }", "peer misbehaved: too many"),
            (
                "invalid peer certificate: not for 'KmsOne'",
                "invalid peer certificate: not for 'KmsOne'",
            ),
        ] {
            assert_eq!(text(&[raw]), shown);
        }
    }
}
