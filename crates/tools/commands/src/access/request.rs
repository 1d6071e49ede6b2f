//! The request of an action, for the commands and the web console.

use std::collections::BTreeMap;

/// An action and its parameters, as in AWS's Query protocol.
#[derive(Clone)]
pub struct Request {
    action: String,
    parameters: BTreeMap<String, String>,
}

impl Request {
    pub fn new(action: &str) -> Self {
        Self { action: action.to_owned(), parameters: BTreeMap::new() }
    }

    pub fn with(self, name: &str, value: &str) -> Self {
        self.optional(name, Some(value))
    }

    pub fn optional(mut self, name: &str, value: Option<impl ToString>) -> Self {
        self.parameters.extend(value.map(|value| (name.to_owned(), value.to_string())));
        self
    }

    pub fn list(self, name: &str, items: &[impl AsRef<str>]) -> Self {
        (1..).zip(items).fold(self, |request, (n, item)| {
            request.with(&format!("{name}.member.{n}"), item.as_ref())
        })
    }

    pub fn pairs(self, name: &str, pairs: &[(String, String)]) -> Self {
        (1..).zip(pairs).fold(self, |request, (n, (key, value))| {
            request
                .with(&format!("{name}.member.{n}.Key"), key)
                .with(&format!("{name}.member.{n}.Value"), value)
        })
    }

    /// Returns the action's name, and the parameters.
    pub fn into_parts(self) -> (String, BTreeMap<String, String>) {
        (self.action, self.parameters)
    }

    /// Adds the filter `NAME` or `NAME=VALUE` of a search. In the name, `\=` stands for `=`.
    #[must_use]
    pub fn tag_filter(self, tag: Option<&str>) -> Self {
        let Some(tag) = tag else { return self };
        let end = tag.match_indices('=').map(|(at, _)| at).find(|at| !tag[..*at].ends_with('\\'));
        self.with("TagKey", &tag[..end.unwrap_or(tag.len())].replace("\\=", "="))
            .optional("TagValue", end.map(|at| &tag[at + 1..]))
    }
}
