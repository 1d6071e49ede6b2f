//! Compiling strings with wildcards and policy variables.

use super::json::Node;
use crate::pattern::{ARN_FIELDS, ArnPattern, Pattern, Piece};
use crate::{ConditionKey, PolicyError};

/// The features that a string may use.
#[derive(Clone, Copy)]
pub(super) struct Syntax {
    pub(super) has_wildcards: bool,
    pub(super) has_variables: bool,
    pub(super) ignores_case: bool,
}

impl Syntax {
    pub(super) fn pattern(self, node: &Node) -> Result<Pattern, PolicyError> {
        Ok(self.compile_until(node, node.scalar()?, None)?.0)
    }

    pub(super) fn arn_pattern(self, node: &Node) -> Result<ArnPattern, PolicyError> {
        let mut fields = Vec::new();
        let mut rest = Some(node.scalar()?);
        while let Some(text) = rest {
            let separator = (fields.len() + 1 < ARN_FIELDS).then_some(':');
            let (field, after) = self.compile_until(node, text, separator)?;
            fields.push(field);
            rest = after;
        }
        let is_open = |field: &Pattern| field.has_variables || !field.rest.is_empty();
        if fields.len() < ARN_FIELDS && !fields.last().is_some_and(is_open) {
            return Err(node.invalid("ARN", "Use arn:partition:service:region:account:resource."));
        }
        Ok(ArnPattern(fields))
    }

    /// Returns the pattern before the separator, and the text after the separator.
    fn compile_until<'t>(
        self,
        node: &Node,
        text: &'t str,
        separator: Option<char>,
    ) -> Result<(Pattern, Option<&'t str>), PolicyError> {
        let mut pattern = Pattern {
            first: Vec::new(),
            rest: Vec::new(),
            ignores_case: self.ignores_case,
            has_variables: false,
        };
        let invalid = || {
            node.invalid("policy variable in", "Use ${service:key} or ${service:key, 'default'}.")
        };
        let mut rest = text.chars();
        while let Some(character) = rest.next() {
            let segment = pattern.rest.last_mut().unwrap_or(&mut pattern.first);
            match character {
                '*' if self.has_wildcards => {
                    if !segment.is_empty() || pattern.rest.is_empty() {
                        pattern.rest.push(Vec::new());
                    }
                }
                '?' if self.has_wildcards => segment.push(Piece::AnyCharacter),
                '$' if self.has_variables && rest.as_str().starts_with('{') => {
                    let (body, after) = rest.as_str()[1..].split_once('}').ok_or_else(invalid)?;
                    rest = after.chars();
                    if let Ok(escaped @ ('*' | '?' | '$')) = body.parse() {
                        push_literal(segment, escaped);
                    } else {
                        segment.push(variable(body).ok_or_else(invalid)?);
                        pattern.has_variables = true;
                    }
                }
                _ if Some(character) == separator => return Ok((pattern, Some(rest.as_str()))),
                _ => push_literal(segment, character),
            }
        }
        Ok((pattern, None))
    }
}

fn push_literal(segment: &mut Vec<Piece>, character: char) {
    match segment.last_mut() {
        Some(Piece::Literal(literal)) => literal.push(character),
        _ => segment.push(Piece::Literal(character.into())),
    }
}

/// Parses the text between `${` and `}`.
fn variable(body: &str) -> Option<Piece> {
    let (name, default) = match body.split_once(',') {
        Some((name, quoted)) => (name, Some(quoted.trim().strip_circumfix('\'', '\'')?.into())),
        None => (body, None),
    };
    let key = ConditionKey::parse(name.trim()).filter(|_| !name.contains("${"))?;
    Some(Piece::Variable { key, default })
}
