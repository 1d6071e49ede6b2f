//! Words for a shell.

use std::fmt::Display;

/// Quotes a value so that a shell reads it as one word. Control characters stay as they are.
pub fn shell_word(value: impl Display) -> String {
    let value = value.to_string();
    let word = shlex::Quoter::new().allow_nul(true).quote(&value);
    word.expect("only a zero byte is an error, and it is allowed").into_owned()
}
