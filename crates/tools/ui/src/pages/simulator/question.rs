//! A call to simulate: as an address, as a request, and as a command.

use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::{Simulated, Simulation};
use keyward_commands::Request;
use serde_json::Value;

use crate::html::{Link, Shell, account_of, is_invisible};
use crate::pages::identities::iam::Reader;
use crate::problem::Problem;

/// The most values of condition keys that fit into a request.
pub(crate) const CONTEXT_MAX: usize = 100;

pub(crate) struct Question<'a> {
    pub principal: &'a str,
    pub action: &'a str,
    pub key: Option<&'a str>,
    pub resource: Option<&'a str>,
    pub context: Vec<(String, String)>,
}

impl<'a> Question<'a> {
    /// Creates the question from the member `Simulation` of an explanation.
    pub fn of(simulation: &'a Simulation) -> Self {
        Self {
            principal: &simulation.principal,
            action: &simulation.action_name,
            key: simulation.key_id.as_deref(),
            resource: simulation.resource_arn.as_deref(),
            context: simulation.context.clone().into_iter().collect(),
        }
    }

    pub fn link(&self) -> Link {
        Link::to("/simulator")
            .with("principal", self.principal)
            .with("action", self.action)
            .optional("key", self.key)
            .optional("resource", self.resource)
            .optional("context", Some(write_context(&self.context)).filter(|it| !it.is_empty()))
    }

    /// Returns the ARN in whose account short names and aliases are looked up.
    fn anchor<'t>(&'t self, default: &'t str) -> &'t str {
        let mut names = [Some(self.principal), self.key, self.resource].into_iter().flatten();
        names.find(|name| account_of(name).is_some()).unwrap_or(default)
    }

    /// `default` is an ARN of the account to use if the question has none.
    pub async fn ask(&self, reader: &Reader<'_>, default: &str) -> Result<Simulated, Problem> {
        if self.context.len() > CONTEXT_MAX {
            return Err(Problem::invalid(format!(
                "A simulation takes at most {CONTEXT_MAX} context values, not {}.",
                self.context.len()
            )));
        }
        if self.key.is_some() && self.resource.is_some() {
            return Err(Problem::invalid("Name either a key or another resource, not both."));
        }
        let request = Request::new(calls::SimulateRequest)
            .with(p::Principal, self.principal)
            .with(p::ActionName, self.action)
            .optional(p::KeyId, self.key)
            .optional(p::ResourceArn, self.resource)
            .pairs(p::Context, &self.context);
        reader.call(self.anchor(default), request).await
    }

    pub fn command(&self, reader: &Reader<'_>, default: &str) -> Shell {
        let command = Shell::new("policy simulate")
            .arg(self.principal)
            .arg(self.action)
            .option("--key-id", self.key)
            .option("--resource", self.resource);
        let command = self.context.iter().fold(command, |command, (name, value)| {
            command.option("--context", Some(format!("{name}={value}")))
        });
        reader.command(self.anchor(default), command)
    }
}

/// Writes one `NAME=VALUE` in each line. What would not be read back becomes a string of JSON.
fn write_context(pairs: &[(String, String)]) -> String {
    let word = |word: &str, is_name: bool| {
        let is_plain =
            word.trim() == word && !word.starts_with('"') && !word.contains(is_invisible);
        match is_plain && !(is_name && word.contains('=')) {
            true => word.to_owned(),
            false => Value::from(word).to_string(),
        }
    };
    let lines = pairs.iter().map(|(name, value)| word(name, true) + "=" + &word(value, false));
    lines.collect::<Vec<_>>().join("\n")
}

pub(crate) fn read_context(lines: &str) -> Result<Vec<(String, String)>, Problem> {
    let lines = (1..).zip(lines.lines().map(str::trim)).filter(|(_, line)| !line.is_empty());
    let pairs = lines.map(|(number, line)| {
        read_pair(line).ok_or_else(|| {
            Problem::invalid(format!("Line {number} of the context is not NAME=VALUE.")).next(
                "Write it like `kms:EncryptionContext:team=shop`, and close any double quote.",
            )
        })
    });
    pairs.collect()
}

fn read_pair(line: &str) -> Option<(String, String)> {
    let (name, value) = if line.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(line).into_iter::<String>();
        let name = strings.next()?.ok()?;
        (name, line[strings.byte_offset()..].trim_start().strip_prefix('=')?)
    } else {
        line.split_once('=').map(|(name, value)| (name.trim().to_owned(), value))?
    };
    let value = match value.trim() {
        quoted if quoted.starts_with('"') => serde_json::from_str(quoted).ok()?,
        plain => plain.to_owned(),
    };
    (!name.is_empty()).then_some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_context_is_read_as_it_was_written() {
        let pairs = [("a", "b=c"), ("a=b", ""), ("\"q", " x\r\nd=e "), ("é", "\"")];
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(read_context(&write_context(&pairs)).unwrap(), pairs);
        for line in ["a", "=b", "a=\"b", "\"a\"b=c"] {
            assert!(read_context(line).is_err(), "{line}");
        }
    }

    #[test]
    fn fuzz_console_contexts() {
        crate::fuzz::fuzz(&["a=b=c\r\n\n \"d=\\n\" = \" \\u00e9\"\né="], |bytes| {
            let Ok(pairs) = read_context(&String::from_utf8_lossy(bytes)) else { return false };
            assert_eq!(read_context(&write_context(&pairs)).unwrap(), pairs);
            true
        });
    }
}
