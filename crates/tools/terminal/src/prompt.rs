//! Secrets that a person pastes at a terminal.

use keyward_input::{Input, Kind};
use zeroize::Zeroizing;

use crate::Failure;

/// Reads lines without showing them, until they are complete or one is empty. So a value that a
/// mail program has wrapped is read whole, and its other lines do not reach the shell.
pub fn paste(what: &str, is_complete: &dyn Fn(&Input) -> bool) -> Result<Input, Failure> {
    let mut text = Zeroizing::new(String::new());
    loop {
        let prompt = match text.is_empty() {
            true => format!("{what}: "),
            false => "Next line (leave empty to end): ".to_owned(),
        };
        let line = rpassword::prompt_password(prompt)
            .map(Zeroizing::new)
            .map_err(|error| Failure::new(format!("cannot read from the terminal: {error}")))?;
        if !line.is_empty() {
            text = [&text, &line, "\n"].concat().into();
        }
        let input = Input::memory("what you entered", text.as_bytes(), Kind::TOKEN)?;
        if line.is_empty() || is_complete(&input) {
            return Ok(input);
        }
    }
}
