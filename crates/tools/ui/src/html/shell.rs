//! Commands that a person can paste into a shell. Each value stays one word.

use std::fmt::Display;

use keyward_terminal::shell_word;
use maud::{Output, ToHtml, html};

use super::is_invisible;

#[derive(Clone)]
pub(crate) struct Shell {
    start: String,
    /// The first argument that would be mistaken for an option, and all arguments after it.
    end: String,
}

/// Quotes a word. Invisible characters become escapes, so that the reader sees what the shell gets.
fn quoted(word: &str) -> String {
    if !word.contains(is_invisible) {
        return shell_word(word);
    }
    let escape = |c: char| match c {
        '\'' | '\\' => format!("\\{c}"),
        c if is_invisible(c) => {
            c.to_string().bytes().map(|byte| format!("\\x{byte:02x}")).collect()
        }
        c => c.to_string(),
    };
    format!("$'{}'", word.chars().map(escape).collect::<String>())
}

impl Shell {
    /// Begins with `keyward` and these words, such as `key show`.
    pub fn new(words: &'static str) -> Self {
        Self { start: format!("keyward {words}"), end: String::new() }
    }

    pub fn arg(mut self, value: impl Display) -> Self {
        let value = value.to_string();
        let is_last = !self.end.is_empty() || (value.starts_with('-') && value != "-");
        *(if is_last { &mut self.end } else { &mut self.start }) += &format!(" {}", quoted(&value));
        self
    }

    /// Adds an option, if it has a value.
    pub fn option(mut self, name: &'static str, value: Option<impl Display>) -> Self {
        if let Some(value) = value.map(|value| value.to_string()) {
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            self.start += &format!(" {name}{separator}{}", quoted(&value));
        }
        self
    }

    pub fn flag(mut self, name: &'static str, is_set: bool) -> Self {
        if is_set {
            self.start += &format!(" {name}");
        }
        self
    }

    fn line(&self) -> String {
        format!("{}{}{}", self.start, if self.end.is_empty() { "" } else { " --" }, self.end)
    }
}

impl ToHtml for Shell {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            div.command {
                code { (self.line()) }
                button.quiet.small type="button" data-copy aria-label="Copy the command" { "Copy" }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_never_becomes_an_option() {
        let command = Shell::new("key search").arg("--endpoint=x").option("--tag", Some("-a"));
        assert_eq!(command.line(), "keyward key search --tag=-a -- '--endpoint=x'");
    }

    #[test]
    fn a_shell_reads_each_value_as_it_was() {
        for word in ["", "plain", "a b", "it's", "$(id) `id` !! *", "a\nb\u{202e}'\\", "~", "é#"] {
            let script = format!("printf '<%s>' {}", quoted(word));
            let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("<{word}>"));
            assert!(!script.contains(is_invisible), "{script:?}");
        }
    }
}
