//! Compiling documents and their statements.

mod condition;
mod json;
mod pattern;

use keyward_model::ground::{Label, PolicyName};
use std::collections::BTreeSet;

use self::json::{Json, Member, Node};
use self::pattern::Syntax;
use crate::action::Actions;
use crate::forbidden::Forbidden;
use crate::policy::{Resources, Statement};
use crate::principal::Principals;
use crate::text::{shorten, strip_prefix_ignore_case};
use crate::{
    ConditionKey, NamedPrincipal, Policy, PolicyError, PolicyKind, Position, PrincipalName,
};

const INVALID_PRINCIPAL: &str = "Policy contains a statement with one or more invalid principals.";
/// The longest part of a Sid that a label shows. Labels go into every audit record.
const LABEL_SID_BYTES_MAX: usize = 64;

impl Policy {
    /// Compiles a document. `name` names it in labels. The caller limits the size of `text`, and
    /// asks [`Self::forbidden`] if the document is new.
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
            sids: BTreeSet::new(),
            forbidden: Vec::new(),
            has_later_syntax: false,
        };
        if kind == PolicyKind::Identity && !has_variables {
            parser.forbid(Forbidden::OldVersion, version.map_or(&document, |one| &one.value));
        }
        let statements = statements.value.map_items(|node| parser.statement(node))?;
        let Parser { principals, forbidden, has_later_syntax, .. } = parser;
        Ok(Self { kind, statements, principals, forbidden: forbidden.into(), has_later_syntax })
    }
}

struct Parser<'n> {
    kind: PolicyKind,
    name: &'n str,
    has_variables: bool,
    statement_count: usize,
    search_cost: usize,
    principals: Vec<NamedPrincipal>,
    sids: BTreeSet<String>,
    forbidden: Vec<(Forbidden, Position)>,
    has_later_syntax: bool,
}

impl Parser<'_> {
    /// Notes the first place at which AWS would reject the document for this reason.
    fn forbid(&mut self, reason: Forbidden, node: &Node) {
        if self.forbidden.iter().all(|(noted, _)| *noted != reason) {
            self.forbidden.push((reason, node.position));
        }
    }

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
            (Some(member), kind) => {
                match (not_principal.is_some(), kind) {
                    (true, _) if is_allow => {
                        self.forbid(Forbidden::AllowWithNotPrincipal, &member.name)
                    }
                    (true, PolicyKind::Trust) => {
                        self.forbid(Forbidden::NotPrincipalInTrust, &member.name)
                    }
                    (false, PolicyKind::Trust) if member.value.string().is_ok() => {
                        self.forbid(Forbidden::BareWildcardInTrust, &member.value)
                    }
                    _ => {}
                }
                Some(self.principals(&member.value, not_principal.is_some(), is_allow)?)
            }
        };
        let actions = match (either(action, not_action)?, self.kind) {
            (None, PolicyKind::Key) => Actions::default(),
            (None, _) => return Err(node.error("Policy statement must contain actions.")),
            (Some(member), _) => self.actions(&member.value, not_action.is_some())?,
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
        let sid = &shorten(sid.map_or(Ok(""), |sid| self.sid(&sid.value))?, LABEL_SID_BYTES_MAX);
        let (number, line) = (self.statement_count, node.position.line as usize);
        let label = Label::Statement { policy: PolicyName::Other(self.name), number, sid, line }
            .to_string()
            .into();
        let is_public = is_allow
            && principals.as_ref().is_some_and(|all| all.has_everyone != all.is_negated)
            && !conditions.iter().any(|one| {
                !matches!(one.key, ConditionKey::Other(_)) && crate::lint::limits_callers(one)
            });
        Ok(Statement { label, is_allow, is_public, principals, actions, resources, conditions })
    }

    /// Returns a Sid. In the policies of keys and buckets, it can have any text, and repeat.
    fn sid<'s>(&mut self, node: &'s Node) -> Result<&'s str, PolicyError> {
        let sid = node.string()?;
        if self.kind == PolicyKind::Identity
            && !sid.bytes().all(|byte| byte.is_ascii_alphanumeric())
        {
            self.forbid(Forbidden::SidCharacters, node);
        }
        let must_be_unique = matches!(self.kind, PolicyKind::Identity | PolicyKind::Trust);
        if must_be_unique && !sid.is_empty() && !self.sids.insert(sid.to_owned()) {
            self.forbid(Forbidden::DuplicateSid, node);
        }
        Ok(sid)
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
                let (kind, text) = (member.name.string()?, item.string()?);
                let name = match (kind, text) {
                    ("AWS", "*") => {
                        principals.has_everyone = true;
                        continue;
                    }
                    ("AWS", text) => PrincipalName::parse_aws(text),
                    ("Service", text) => PrincipalName::parse_service(text),
                    _ => None,
                };
                let name = name
                    .or_else(|| PrincipalName::parse_other(self.kind, kind, text))
                    .ok_or_else(|| item.error(INVALID_PRINCIPAL))?;
                self.has_later_syntax |=
                    matches!(name, PrincipalName::Provider(_) | PrincipalName::Unsupported(_));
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

    fn actions(&mut self, node: &Node, is_negated: bool) -> Result<Actions, PolicyError> {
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
            let reason = match self.kind {
                PolicyKind::Identity => Forbidden::in_action(text),
                PolicyKind::Trust if strip_prefix_ignore_case(text, "sts:").is_none() => {
                    Some(Forbidden::OtherActionInTrust)
                }
                _ => None,
            };
            if let Some(reason) = reason {
                self.forbid(reason, item);
            }
            if text.contains(['*', '?']) {
                actions.patterns.push((syntax.pattern(item)?, text.into()));
            } else {
                actions.insert_literal(text);
            }
        }
        Ok(actions)
    }

    fn resources(&mut self, node: &Node, is_negated: bool) -> Result<Resources, PolicyError> {
        let patterns = node.map_items(|item| {
            let text = item.string()?;
            if text != "*" && !text.starts_with("arn:") {
                return Err(item.invalid("resource", "Resource must be in ARN format or \"*\"."));
            }
            if self.kind == PolicyKind::Identity
                && let Some(reason) = Forbidden::in_resource(text)
            {
                self.forbid(reason, item);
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
