//! Addresses within the console. Every part of one is escaped.

use std::fmt::{self, Display};

use maud::{Output, ToHtml};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');

#[derive(Clone, Debug)]
pub(crate) struct Link {
    path: String,
    query: Vec<(String, String)>,
}

impl Link {
    pub fn to(path: &'static str) -> Self {
        Self { path: path.to_owned(), query: Vec::new() }
    }

    /// Creates a link from the path of a request. Extra leading slashes are removed, because with
    /// two the link would name another host.
    pub fn of_request(path: &str) -> Self {
        Self { path: format!("/{}", path.trim_start_matches(['/', '\\'])), query: Vec::new() }
    }

    /// Returns the link to a key, given its id, ARN or alias.
    pub fn key(name: &str) -> Self {
        Self::to("/keys").then(name)
    }

    pub fn identity(arn: &str) -> Self {
        Self::to("/identities").then(arn)
    }

    /// Appends a segment to the path.
    pub fn then(mut self, segment: &str) -> Self {
        self.path = format!("{}/{}", self.path, utf8_percent_encode(segment, ESCAPED));
        self
    }

    /// Sets a parameter.
    pub fn with(self, name: &str, value: impl Display) -> Self {
        self.optional(name, Some(value))
    }

    /// Sets a parameter, or removes it.
    pub fn optional(self, name: &str, value: Option<impl Display>) -> Self {
        let mut link = self.without(name);
        link.query.extend(value.map(|value| (name.to_owned(), value.to_string())));
        link
    }

    pub fn without(mut self, name: &str) -> Self {
        self.query.retain(|(one, _)| one != name);
        self
    }
}

impl Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        for (index, (name, value)) in self.query.iter().enumerate() {
            let [name, value] = [name, value].map(|text| utf8_percent_encode(text, ESCAPED));
            write!(f, "{}{name}={value}", if index == 0 { '?' } else { '&' })?;
        }
        Ok(())
    }
}

impl ToHtml for Link {
    fn append_html_to(&self, output: &mut Output) {
        output.push(maud::display(self));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_stays_one_segment_or_one_value() {
        let link = Link::key("alias/a?b#c").with("tag", "x").with("tag", "a&b=c d");
        assert_eq!(link.to_string(), "/keys/alias%2Fa%3Fb%23c?tag=a%26b%3Dc%20d");
        assert_eq!(Link::of_request("//example.com/keys").to_string(), "/example.com/keys");
    }
}
