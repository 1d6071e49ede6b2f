//! A JSON reader that keeps positions and rejects duplicate members. `serde_json` decodes the
//! strings and validates the numbers.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::text::excerpt;
use crate::{PolicyError, Position};

/// Limits recursion. A valid policy has at most six levels.
const DEPTH_MAX: usize = 12;

pub(super) enum Json {
    Null,
    /// A number or a Boolean, as written.
    Unquoted(String),
    String(String),
    Array(Vec<Node>),
    Object(Vec<Member>),
}

pub(super) struct Member {
    pub(super) name: Node,
    pub(super) value: Node,
}

/// A JSON value and its place in the document.
pub(super) struct Node {
    pub(super) json: Json,
    pub(super) position: Position,
    pub(super) span: Range<usize>,
}

impl Node {
    pub(super) fn parse(text: &str) -> Result<Self, PolicyError> {
        let mut reader = Reader { text, offset: 0, position: Position { line: 1, column: 1 } };
        let node = reader.node(0)?;
        reader.skip_whitespace();
        if reader.rest().is_empty() {
            Ok(node)
        } else {
            Err(reader.expected("the end of the document"))
        }
    }

    pub(super) fn error(&self, message: impl Into<String>) -> PolicyError {
        PolicyError { message: message.into(), position: self.position }
    }

    /// Returns an error that quotes this value.
    pub(super) fn invalid(&self, what: &str, fix: &str) -> PolicyError {
        let value = excerpt(self.scalar().unwrap_or_default());
        self.error(format!("Syntax errors in policy. Invalid {what} \"{value}\". {fix}"))
    }

    pub(super) fn expected(&self, what: &str) -> PolicyError {
        self.error(format!("Syntax errors in policy. Expected {what}."))
    }

    pub(super) fn string(&self) -> Result<&str, PolicyError> {
        match &self.json {
            Json::String(text) => Ok(text),
            _ => Err(self.expected("a string")),
        }
    }

    pub(super) fn scalar(&self) -> Result<&str, PolicyError> {
        match &self.json {
            Json::String(text) | Json::Unquoted(text) => Ok(text),
            _ => Err(self.expected("a string, a number or a Boolean")),
        }
    }

    pub(super) fn members(&self) -> Result<&[Member], PolicyError> {
        match &self.json {
            Json::Object(members) => Ok(members),
            _ => Err(self.expected("an object")),
        }
    }

    /// Returns the members with these names, and rejects all other members.
    pub(super) fn fields<const N: usize>(
        &self,
        names: [&str; N],
    ) -> Result<[Option<&Member>; N], PolicyError> {
        let mut fields = [None; N];
        for member in self.members()? {
            let name = member.name.string()?;
            let Some(index) = names.iter().position(|known| *known == name) else {
                return Err(member.name.invalid("element", &format!("Use {}.", names.join(", "))));
            };
            fields[index] = Some(member);
        }
        Ok(fields)
    }

    /// Returns the items of a list. A single value counts as a list.
    pub(super) fn items(&self) -> Result<&[Node], PolicyError> {
        match &self.json {
            Json::Array(items) if items.is_empty() => {
                Err(self.expected("a list that is not empty"))
            }
            Json::Array(items) => Ok(items),
            _ => Ok(std::slice::from_ref(self)),
        }
    }

    pub(super) fn map_items<T>(
        &self,
        parse: impl FnMut(&Node) -> Result<T, PolicyError>,
    ) -> Result<Vec<T>, PolicyError> {
        let mut items = self.items()?.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        items.shrink_to_fit();
        Ok(items)
    }
}

struct Reader<'t> {
    text: &'t str,
    offset: usize,
    position: Position,
}

impl<'t> Reader<'t> {
    fn rest(&self) -> &'t str {
        &self.text[self.offset..]
    }

    fn expected(&self, what: &str) -> PolicyError {
        let message = format!("Syntax errors in policy. Invalid JSON: expected {what}.");
        PolicyError { message, position: self.position }
    }

    fn advance(&mut self, bytes: usize) {
        for character in self.rest()[..bytes].chars() {
            if character == '\n' {
                self.position = Position { line: self.position.line + 1, column: 1 };
            } else {
                self.position.column += 1;
            }
        }
        self.offset += bytes;
    }

    fn skip_whitespace(&mut self) {
        self.advance(self.rest().bytes().take_while(|byte| b" \t\r\n".contains(byte)).count());
    }

    fn accept(&mut self, token: char) -> bool {
        self.skip_whitespace();
        let is_next = self.rest().starts_with(token);
        if is_next {
            self.advance(1);
        }
        is_next
    }

    fn node(&mut self, depth: usize) -> Result<Node, PolicyError> {
        self.skip_whitespace();
        let (start, position) = (self.offset, self.position);
        let json = if depth > DEPTH_MAX {
            return Err(self.expected("less nesting"));
        } else if self.accept('{') {
            let mut names = BTreeSet::new();
            Json::Object(self.list('}', |reader| reader.member(depth + 1, &mut names))?)
        } else if self.accept('[') {
            Json::Array(self.list(']', |reader| reader.node(depth + 1))?)
        } else {
            self.scalar()?
        };
        Ok(Node { json, position, span: start..self.offset })
    }

    fn list<T>(
        &mut self,
        end: char,
        mut item: impl FnMut(&mut Self) -> Result<T, PolicyError>,
    ) -> Result<Vec<T>, PolicyError> {
        let mut items = Vec::new();
        while !self.accept(end) {
            if !items.is_empty() && !self.accept(',') {
                return Err(self.expected(&format!("',' or '{end}'")));
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn member(
        &mut self,
        depth: usize,
        names: &mut BTreeSet<String>,
    ) -> Result<Member, PolicyError> {
        let name = self.node(depth)?;
        if !names.insert(name.string()?.into()) {
            return Err(name.invalid("duplicate element", "Merge the two elements."));
        }
        if !self.accept(':') {
            return Err(self.expected("':'"));
        }
        Ok(Member { name, value: self.node(depth)? })
    }

    fn scalar(&mut self) -> Result<Json, PolicyError> {
        let mut stream = serde_json::Deserializer::from_str(self.rest()).into_iter();
        let json = match stream.next() {
            Some(Ok(serde_json::Value::String(text))) => Json::String(text),
            Some(Ok(serde_json::Value::Null)) => Json::Null,
            Some(Ok(_)) => Json::Unquoted(self.rest()[..stream.byte_offset()].into()),
            _ => return Err(self.expected("a well-formed value")),
        };
        self.advance(stream.byte_offset());
        Ok(json)
    }
}
