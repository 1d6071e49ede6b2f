//! Standard output and standard error: tables for people, JSON for programs.
//!
//! **Invariant:** everything that a command prints goes through this module. A write error ends the
//! program with an error. Control characters are escaped, so that text of other users cannot
//! control the terminal.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use serde_json::{Value, json};

use crate::{Columns, Exit, Failure, Fields, Row, value};

/// The format of error messages.
static ERRORS: OnceLock<Format> = OnceLock::new();

/// Sets the format of error messages. Only the first call has an effect.
pub fn print_errors_as(format: Format) {
    let _ = ERRORS.set(format);
}

/// What must run before a write error ends the program.
static CLEANUP: OnceLock<fn()> = OnceLock::new();

/// Sets what must run before a write error ends the program. Only the first call has an effect.
pub fn clean_up_before_exit(cleanup: fn()) {
    let _ = CLEANUP.set(cleanup);
}

/// Writes bytes to standard output unchanged, and flushes.
pub fn write(bytes: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()
}

/// Returns whether standard output is a terminal.
pub fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Returns the failure for an error of [`write()`]. A closed pipe (`| head`) needs no error
/// message.
pub fn write_error(error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return Failure::new("").with_exit(Exit::ClosedPipe);
    }
    Failure::new(format!("cannot write to standard output: {error}"))
        .next("the command has taken effect, but its output is lost")
}

/// Prints a line. If that fails, the program ends with an error.
pub fn print_line(line: &str) {
    if let Err(error) = write(format!("{}\n", escape_control(line, &['\n'])).as_bytes()) {
        let status = report(&write_error(&error));
        if let Some(cleanup) = CLEANUP.get() {
            cleanup();
        }
        std::process::exit(status.into());
    }
}

/// Fails if standard output is /dev/null or closed. Commands call this before they request a secret
/// that is shown only once. Rust's runtime replaces a closed standard output with /dev/null.
pub fn check_secret_output() -> Result<(), Failure> {
    let null_device = rustix::fs::makedev(1, 3);
    match rustix::fs::fstat(io::stdout()) {
        Ok(output) if output.st_rdev == null_device => {
            Err(Failure::new("standard output is closed or /dev/null, so the secret would be lost")
                .next("let the command print to a terminal, a file or a pipe"))
        }
        _ => Ok(()),
    }
}

/// Prints a secret that is shown only once. `if_lost` says what to do if that fails. A closed pipe
/// is an error like any other here, because the secret is lost.
pub fn print_secret(secret: &str, if_lost: &str) -> Result<(), Failure> {
    let line = zeroize::Zeroizing::new(format!("{}\n", escape_control(secret, &['\n'])));
    write(line.as_bytes()).map_err(|error| {
        Failure::new(format!("cannot write to standard output: {error}")).next(if_lost)
    })
}

/// Prints a line to standard error. Ignores errors, because standard error may be a file on a full
/// disk.
pub fn print_error_line(line: &str) {
    let _ = writeln!(io::stderr(), "{}", escape_control(line, &['\n', '\t']));
}

/// Prints the error of a command. Returns the exit status.
pub fn report(failure: &Failure) -> u8 {
    if failure.exit() != Exit::ClosedPipe {
        match ERRORS.get() {
            Some(Format::Json) => print_error_line(&failure.to_json().to_string()),
            _ => print_error_line(&format!("error: {failure}")),
        }
    }
    failure.exit() as u8
}

/// Escapes control characters in the syntax of JSON, for example as `\u001b`. Also escapes
/// characters that change the direction of text. Leaves the characters in `kept` unchanged.
pub fn escape_control<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_escaped = |c: char| {
        (c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
            && !kept.contains(&c)
    };
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if is_escaped(c) {
            let _ = write!(shown, "\\u{:04x}", u32::from(c));
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

/// [`print_error_line`] with the arguments of `format!`.
#[macro_export]
macro_rules! errln {
    ($($argument:tt)*) => { $crate::output::print_error_line(&format!($($argument)*)) };
}

/// [`print_line`] with the arguments of `format!`.
#[macro_export]
macro_rules! outln {
    ($($argument:tt)*) => { $crate::output::print_line(&format!($($argument)*)) };
}
pub use crate::{errln, outln};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Tables, for people.
    #[default]
    Table,
    /// JSON, for programs.
    Json,
}

/// Formats a time as RFC 3339 in UTC.
pub fn date(at: Option<&prost_types::Timestamp>) -> String {
    at.and_then(|at| {
        let seconds = time::OffsetDateTime::from_unix_timestamp(at.seconds).ok()?;
        seconds.format(&time::format_description::well_known::Rfc3339).ok()
    })
    .unwrap_or_default()
}

/// Formats milliseconds since 1970 as RFC 3339 in UTC.
#[must_use]
pub fn format_time(ms: i64) -> String {
    date(Some(&prost_types::Timestamp { seconds: ms.div_euclid(1000), nanos: 0 }))
}

/// Prints the fields of one object, in order.
pub fn print_fields(format: Format, fields: &Fields) {
    print_line(&format_fields(format, fields));
}

/// Returns the text that [`print_fields`] prints.
pub fn format_fields(format: Format, fields: &Fields) -> String {
    match format {
        Format::Json => format_json(&value(fields)),
        Format::Table => {
            let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
            let line = |(name, value)| format!("{name:width$}  {}", cell(value));
            fields.iter().map(line).collect::<Vec<_>>().join("\n")
        }
    }
}

/// Prints a list: a table with a row for each item, or a JSON object with the array `name`.
pub fn print_list<C: Columns>(format: Format, name: &str, rows: &[Row<C>]) {
    match format {
        Format::Json => print_json(json!({ name: rows })),
        Format::Table => print_rows(rows),
    }
}

/// Prints a list as a table, below other output for people.
pub fn print_rows<C: Columns>(rows: &[Row<C>]) {
    print_table(C::NAMES, &Vec::from_iter(rows.iter().map(|row| row.cells())));
}

/// Prints some fields of each object as a table, where the JSON has all.
pub fn print_columns(columns: &[&str], objects: &[Fields]) {
    let row = |object: &Fields| {
        let cell = |column: &&str| object.iter().find(|(name, _)| name == column);
        columns.iter().map(|it| cell(it).map_or(Value::Null, |(_, value)| value.clone())).collect()
    };
    print_table(columns, &Vec::from_iter(objects.iter().map(row)));
}

/// Prints a table for people whose columns are known only at run time.
pub fn print_table(columns: &[&str], rows: &[Vec<Value>]) {
    let cells: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(cell).collect()).collect();
    let width = |at: usize| {
        let widest = cells.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
        widest.max(columns[at].len())
    };
    let widths: Vec<usize> = (0..columns.len()).map(width).collect();
    let line = |row: Vec<&str>| {
        let padded: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        outln!("{}", padded.join("  ").trim_end());
    };
    line(columns.to_vec());
    for row in &cells {
        line(row.iter().map(String::as_str).collect());
    }
    if cells.is_empty() {
        outln!("(none)");
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => escape_control(text, &[]).into_owned(),
        Value::Array(items) => items.iter().map(cell).collect::<Vec<_>>().join(", "),
        Value::Object(map) => {
            let pair =
                |(k, v): (&String, &Value)| format!("{}={}", escape_control(k, &[]), cell(v));
            map.iter().map(pair).collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}

/// Prints a JSON value.
pub fn print_json(shown: impl serde::Serialize) {
    print_line(&format_json(&value(&shown)));
}

fn format_json(value: &Value) -> String {
    serde_json::to_string_pretty(value).unwrap_or_default()
}

/// The key whose alias the command has looked up.
static RESOLVED_KEY: OnceLock<String> = OnceLock::new();

/// Says which key an alias stands for: to people at once, and to programs in [`print_done`].
pub fn print_resolved_key(format: Format, alias: &str, arn: &str) {
    match format {
        Format::Json => drop(RESOLVED_KEY.set(arn.to_owned())),
        Format::Table => print_error_line(&format!("{alias} is {arn}")),
    }
}

/// Prints what a command has done. The JSON output is an object, with the key that an alias stood for.
pub fn print_done(format: Format, what: &str) {
    match format {
        Format::Json => {
            outln!("{}", RESOLVED_KEY.get().map_or(json!({}), |arn| json!({"KeyArn": arn})))
        }
        Format::Table => outln!("{what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_json_stays_json() {
        let hostile = "a\u{1b}[2J\u{9b}1m\u{202e}b\u{7f}\n\u{e9}\u{1f600}";
        assert_eq!(
            escape_control(hostile, &[]),
            "a\\u001b[2J\\u009b1m\\u202eb\\u007f\\u000a\u{e9}\u{1f600}"
        );
        assert_eq!(cell(&json!({ hostile: [hostile] })).matches('\n').count(), 0);
        let printed = json!({ "Description": hostile }).to_string();
        let read: Value = serde_json::from_str(&escape_control(&printed, &['\n'])).unwrap();
        assert_eq!(read["Description"], hostile);
        assert!(matches!(escape_control("\u{e9} plain", &[]), Cow::Borrowed(_)));
    }
}
