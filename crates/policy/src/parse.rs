//! Compiling documents and their statements.

mod condition;
mod json;
mod pattern;

use self::json::{Json, Member, Node};
use self::pattern::Syntax;
use crate::action::Actions;
use crate::policy::{Resources, Statement};
use crate::principal::Principals;
use crate::text::shorten;
use crate::{NamedPrincipal, Policy, PolicyError, PolicyKind, PrincipalName};

const INVALID_PRINCIPAL: &str = "Policy contains a statement with one or more invalid principals.";
/// The longest part of a Sid that a label shows. Labels go into every audit record.
const LABEL_SID_BYTES_MAX: usize = 64;

impl Policy {
    /// Compiles a document. `name` names it in labels. The caller limits the size of `text`.
    ///
    /// # Errors
    /// Returns a mistake in the document, with its position.
    pub fn parse(kind: PolicyKind, name: &str, text: &str) -> Result<Self, PolicyError> {
        let document = Node::parse(text)?;
        let [version, id, statements] = document.fields(["Version", "Id", "Statement"])?;
        let has_variables = match version {
            None => false,
            Some(Member { value, .. }) => match value.string()? {
                "2012-10-17" => true,
                "2008-10-17" => false,
                _ => return Err(value.invalid("Version", "Use 2012-10-17 or 2008-10-17.")),
            },
        };
        if let Some(id) = id {
            id.value.string()?;
        }
        let statements =
            statements.ok_or_else(|| document.error("Missing required field Statement."))?;
        let mut parser = Parser {
            kind,
            name,
            has_variables,
            statement_count: 0,
            search_cost: 0,
            principals: Vec::new(),
        };
        let statements = statements.value.map_items(|node| parser.statement(node))?;
        Ok(Self { kind, statements, principals: parser.principals })
    }
}

struct Parser<'n> {
    kind: PolicyKind,
    name: &'n str,
    has_variables: bool,
    statement_count: usize,
    search_cost: usize,
    principals: Vec<NamedPrincipal>,
}

impl Parser<'_> {
    fn statement(&mut self, node: &Node) -> Result<Statement, PolicyError> {
        self.statement_count += 1;
        let [
            sid,
            effect,
            principal,
            not_principal,
            action,
            not_action,
            resource,
            not_resource,
            condition,
        ] = node.fields([
            "Sid",
            "Effect",
            "Principal",
            "NotPrincipal",
            "Action",
            "NotAction",
            "Resource",
            "NotResource",
            "Condition",
        ])?;
        let effect = &effect.ok_or_else(|| node.error("Missing required field Effect."))?.value;
        let is_allow = match effect.string()? {
            "Allow" => true,
            "Deny" => false,
            _ => return Err(effect.invalid("Effect", "Use Allow or Deny.")),
        };
        let principals = match (either(principal, not_principal)?, self.kind) {
            (None, PolicyKind::Identity) => None,
            (Some(member), PolicyKind::Identity) => {
                return Err(member.name.error("Policy document should not specify a principal."));
            }
            (None, _) => return Err(node.error("Policy contains a statement with no principal.")),
            (Some(member), _) => {
                Some(self.principals(&member.value, not_principal.is_some(), is_allow)?)
            }
        };
        let actions = match (either(action, not_action)?, self.kind) {
            (None, PolicyKind::Key) => Actions::default(),
            (None, _) => return Err(node.error("Policy statement must contain actions.")),
            (Some(member), _) => actions(&member.value, not_action.is_some())?,
        };
        let resources = match (either(resource, not_resource)?, self.kind) {
            (None, PolicyKind::Key) => Resources::default(),
            (None, PolicyKind::Trust) => Resources::all(),
            (None, PolicyKind::Identity | PolicyKind::Resource) => {
                return Err(node.error("Policy statement must contain resources."));
            }
            (Some(member), PolicyKind::Trust) => {
                return Err(member.name.error("Has prohibited field Resource."));
            }
            (Some(member), _) => self.resources(&member.value, not_resource.is_some())?,
        };
        let conditions = condition.map_or(Ok(Vec::new()), |block| self.conditions(&block.value))?;
        let sid = match sid.map_or(Ok(""), |sid| sid.value.string())? {
            "" => String::new(),
            sid => format!(" (Sid {})", shorten(sid, LABEL_SID_BYTES_MAX)),
        };
        let (number, line) = (self.statement_count, node.position.line);
        let label = format!("{}, statement {number}{sid}, line {line}", self.name).into();
        Ok(Statement { label, is_allow, principals, actions, resources, conditions })
    }

    fn principals(
        &mut self,
        node: &Node,
        is_negated: bool,
        is_allow: bool,
    ) -> Result<Principals, PolicyError> {
        let mut principals = Principals { is_negated, ..Principals::default() };
        let members = match &node.json {
            Json::String(text) if text == "*" => {
                return Ok(Principals { has_everyone: true, ..principals });
            }
            Json::Object(members) if !members.is_empty() => members,
            _ => return Err(node.error(INVALID_PRINCIPAL)),
        };
        for member in members {
            for item in member.value.items()? {
                let name = match (member.name.string()?, item.string()?) {
                    ("AWS", "*") => {
                        principals.has_everyone = true;
                        continue;
                    }
                    ("AWS", text) => PrincipalName::parse_aws(text),
                    ("Service", text) => PrincipalName::parse_service(text),
                    _ => None,
                };
                let name = name.ok_or_else(|| item.error(INVALID_PRINCIPAL))?;
                principals.names.push(name.clone());
                self.principals.push(NamedPrincipal {
                    name,
                    position: item.position,
                    span: item.span.clone(),
                    is_allowed: is_allow != is_negated,
                });
            }
        }
        Ok(principals)
    }

    fn resources(&self, node: &Node, is_negated: bool) -> Result<Resources, PolicyError> {
        let patterns = node.map_items(|item| {
            let text = item.string()?;
            if text != "*" && !text.starts_with("arn:") {
                return Err(item.invalid("resource", "Resource must be in ARN format or \"*\"."));
            }
            Ok((self.wildcard_syntax().pattern(item)?, text.into()))
        })?;
        Ok(Resources { is_negated, patterns })
    }

    fn wildcard_syntax(&self) -> Syntax {
        Syntax { has_wildcards: true, has_variables: self.has_variables, ignores_case: false }
    }
}

/// Returns an element or its `Not` form. A statement must not have both.
fn either<'m>(
    positive: Option<&'m Member>,
    negated: Option<&'m Member>,
) -> Result<Option<&'m Member>, PolicyError> {
    if let (Some(positive), Some(negated)) = (positive, negated) {
        let name = positive.name.string()?;
        return Err(negated.name.expected(&format!("{name} or Not{name}, but not both")));
    }
    Ok(positive.or(negated))
}

fn actions(node: &Node, is_negated: bool) -> Result<Actions, PolicyError> {
    let syntax = Syntax { has_wildcards: true, has_variables: false, ignores_case: true };
    let is_word = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_*?".contains(&byte))
    };
    let mut actions = Actions { is_negated, ..Actions::default() };
    for item in node.items()? {
        let text = item.string()?;
        if text != "*"
            && !text
                .split_once(':')
                .is_some_and(|(service, name)| is_word(service) && is_word(name))
        {
            return Err(item.invalid("action", "Use service:action, such as kms:Decrypt."));
        }
        if text.contains(['*', '?']) {
            actions.patterns.push((syntax.pattern(item)?, text.into()));
        } else {
            actions.insert_literal(text);
        }
    }
    Ok(actions)
}
