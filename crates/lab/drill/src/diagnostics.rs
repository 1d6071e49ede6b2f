//! Errors in the file of a drill, with their positions and fixes.

use std::fmt;
use std::ops::Range;

/// An error in the file of a drill.
#[derive(Debug)]
pub struct Diagnostic {
    /// The position, in bytes.
    pub span: Range<usize>,
    pub message: String,
    /// How to fix the error.
    pub help: Option<String>,
}

/// All errors in the file of a drill.
#[derive(Debug)]
pub struct Diagnostics {
    /// The name of the file.
    pub file: String,
    /// The content of the file.
    pub text: String,
    pub diagnostics: Vec<Diagnostic>,
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, diagnostic) in self.diagnostics.iter().enumerate() {
            let before = &self.text[..diagnostic.span.start.min(self.text.len())];
            let line = before.matches('\n').count() + 1;
            let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
            let source = self.text.lines().nth(line - 1).unwrap_or("");
            if number > 0 {
                writeln!(f)?;
            }
            write!(f, "{}:{line}:{column}: {}\n    {source}", self.file, diagnostic.message)?;
            if let Some(help) = &diagnostic.help {
                write!(f, "\n    {help}")?;
            }
        }
        Ok(())
    }
}

/// Returns the known name that is most similar to a misspelled one.
pub fn closest_name(name: &str, known: &[String]) -> Option<String> {
    let (distance, closest) =
        known.iter().map(|known| (strsim::levenshtein(name, known), known)).min()?;
    (distance <= 2.max(name.len() / 3)).then(|| closest.clone())
}
