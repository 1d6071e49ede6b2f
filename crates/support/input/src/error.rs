//! Why a file cannot be used.

use std::{fmt, io};

use crate::Kind;

/// A file that is unreadable, wrong or ambiguous. The message quotes nothing secret.
#[derive(Debug)]
pub struct InputError {
    name: String,
    pub(crate) cause: Cause,
}

#[derive(Debug)]
pub(crate) enum Cause {
    Io(io::Error),
    TooLong(Kind),
    Content { line_and_column: Option<(usize, usize)>, why: String },
}

impl InputError {
    pub(crate) fn new(name: &str, cause: Cause) -> Self {
        Self { name: name.to_owned(), cause }
    }

    /// Returns whether the file does not exist.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(&self.cause, Cause::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }

    /// Returns whether the system failed to open or read the file.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        matches!(self.cause, Cause::Io(_))
    }

    /// Returns whether the file exceeds the limit of its kind.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        matches!(self.cause, Cause::TooLong(_))
    }

    /// Returns the position and the cause, for a message that already names the file.
    #[must_use]
    pub fn detail(&self) -> String {
        match &self.cause {
            Cause::Io(error) => error.to_string(),
            Cause::TooLong(kind) => {
                format!(
                    "it is longer than {}, the limit for its kind ({})",
                    kind.limit(),
                    kind.name
                )
            }
            Cause::Content { line_and_column: None, why } => why.clone(),
            Cause::Content { line_and_column: Some((line, column)), why } => {
                format!("line {line}, column {column}: {why}")
            }
        }
    }
}

impl fmt::Display for InputError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = if matches!(self.cause, Cause::Io(_)) { "cannot read " } else { "" };
        write!(f, "{start}{}: {}", self.name, self.detail())
    }
}

impl std::error::Error for InputError {}
