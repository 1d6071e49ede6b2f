//! Compiling the `Condition` element.

use std::cmp::Ordering;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::Parser;
use super::json::{Json, Member, Node};
use super::pattern::Syntax;
use crate::condition::{Comparison, Condition, SetQualifier, Test};
use crate::pattern::Pattern;
use crate::text::excerpt;
use crate::value::Cidr;
use crate::{ConditionKey, PolicyError, Value};

/// The limit on the sum of [`Pattern::search_cost`] in the conditions of a document.
const SEARCH_COST_MAX: usize = 256;

#[derive(Clone, Copy)]
enum Family {
    String { has_wildcards: bool, ignores_case: bool },
    Arn,
    Numeric(Comparison),
    Date(Comparison),
    Bool,
    Binary,
    Ip,
    Null,
}

#[derive(Clone, Copy)]
struct Operator<'t> {
    name: &'t str,
    family: Family,
    qualifier: Option<SetQualifier>,
    is_negated: bool,
    if_exists: bool,
}

impl<'t> Operator<'t> {
    fn parse(name: &'t str) -> Option<Self> {
        let (qualifier, rest) = match name.split_once(':') {
            Some(("ForAllValues", rest)) => (Some(SetQualifier::ForAllValues), rest),
            Some(("ForAnyValue", rest)) => (Some(SetQualifier::ForAnyValue), rest),
            _ => (None, name),
        };
        let base = rest.trim_suffix("IfExists");
        let family = match base {
            "StringEquals" | "StringNotEquals" => {
                Family::String { has_wildcards: false, ignores_case: false }
            }
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => {
                Family::String { has_wildcards: false, ignores_case: true }
            }
            "StringLike" | "StringNotLike" => {
                Family::String { has_wildcards: true, ignores_case: false }
            }
            "ArnEquals" | "ArnNotEquals" | "ArnLike" | "ArnNotLike" => Family::Arn,
            "IpAddress" | "NotIpAddress" => Family::Ip,
            "Bool" => Family::Bool,
            "BinaryEquals" => Family::Binary,
            "Null" if name == base => Family::Null,
            _ => match base.strip_prefix("Numeric") {
                Some(ending) => Family::Numeric(comparison(ending)?),
                None => Family::Date(comparison(base.strip_prefix("Date")?)?),
            },
        };
        Some(Self {
            name,
            family,
            qualifier,
            is_negated: base.contains("Not"),
            if_exists: base != rest,
        })
    }
}

fn comparison(name: &str) -> Option<Comparison> {
    Some(match name {
        "Equals" | "NotEquals" => Ordering::is_eq,
        "LessThan" => Ordering::is_lt,
        "LessThanEquals" => Ordering::is_le,
        "GreaterThan" => Ordering::is_gt,
        "GreaterThanEquals" => Ordering::is_ge,
        _ => return None,
    })
}

impl Parser<'_> {
    pub(super) fn conditions(&mut self, block: &Node) -> Result<Vec<Condition>, PolicyError> {
        let mut conditions = Vec::new();
        for Member { name, value } in block.members()? {
            let operator = Operator::parse(name.string()?).ok_or_else(|| {
                name.invalid("condition operator", "Use an IAM operator, such as StringEquals.")
            })?;
            self.has_later_syntax |= value.members()?.is_empty();
            for member in value.members()? {
                conditions.push(self.condition(operator, member)?);
            }
        }
        Ok(conditions)
    }

    fn condition(
        &mut self,
        operator: Operator<'_>,
        member: &Member,
    ) -> Result<Condition, PolicyError> {
        let Operator { name, family, qualifier, is_negated, if_exists } = operator;
        let key = ConditionKey::parse(member.name.string()?)
            .ok_or_else(|| member.name.invalid("condition key", "Use service:key."))?;
        let single_valued = match key {
            ConditionKey::EncryptionContext(_) => Some("EncryptionContext"),
            ConditionKey::RequestTag(_) => Some("RequestTag"),
            _ => None,
        };
        if let (Some(SetQualifier::ForAllValues), Some(kind)) = (qualifier, single_valued) {
            return Err(member.name.error(format!(
                "OverlyPermissiveCondition:{kind}: ForAllValues with a single-valued condition \
                 key also matches requests without that key. Remove ForAllValues."
            )));
        }
        // Templates produce empty lists of names. No value matches one.
        let is_empty = matches!(&member.value.json, Json::Array(items) if items.is_empty());
        self.has_later_syntax |= is_empty;
        let (test, values) = match family {
            Family::String { .. } | Family::Arn | Family::Ip if is_empty => {
                (Test::String(Vec::new()), String::new())
            }
            _ => (
                self.test(family, &key, &member.value)?,
                member.value.map_items(|item| Ok(format!("{:?}", item.scalar()?)))?.join(", "),
            ),
        };
        let summary = format!("{name} {} [{}]", excerpt(&key.to_string()), excerpt(&values)).into();
        let condition = Condition { key, test, qualifier, is_negated, if_exists, summary };
        self.search_cost += condition.patterns().map(Pattern::search_cost).sum::<usize>();
        if self.search_cost > SEARCH_COST_MAX {
            return Err(member.value.error(format!(
                "Policy is too complex: its conditions need more than {SEARCH_COST_MAX} wildcard \
                 searches. Use fewer values with text or ? between two * wildcards."
            )));
        }
        Ok(condition)
    }

    fn test(&self, family: Family, key: &ConditionKey, values: &Node) -> Result<Test, PolicyError> {
        let syntax = self.wildcard_syntax();
        let booleans = || convert(values, "Boolean", "true", |text| Value::Text(text).to_bool());
        let numbers = || convert(values, "number", "30", |text| Value::Text(text).to_number());
        let dates =
            || convert(values, "date", "2030-01-31T12:00:00Z", |text| Value::Text(text).to_date());
        Ok(match family {
            Family::String { has_wildcards, ignores_case } => {
                let syntax = Syntax { has_wildcards, ignores_case, ..syntax };
                Test::String(values.map_items(|item| syntax.pattern(item))?)
            }
            Family::Arn => Test::Arn(values.map_items(|item| syntax.arn_pattern(item))?),
            // `kms:ValidTo` is a Unix time, so numeric operators apply to it as well.
            Family::Numeric(accepts) if *key == ConditionKey::ValidTo => {
                Test::Date(accepts, numbers()?)
            }
            Family::Numeric(accepts) => Test::Numeric(accepts, numbers()?),
            Family::Date(accepts) => Test::Date(accepts, dates()?),
            Family::Bool => Test::Bool(booleans()?),
            Family::Null => Test::Null(booleans()?),
            Family::Binary => Test::Binary(convert(values, "base64", "a2V5", |text| {
                BASE64_STANDARD.decode(text).is_ok().then(|| text.to_owned())
            })?),
            Family::Ip => {
                Test::Ip(convert(values, "IP address range", "192.0.2.0/24", Cidr::parse)?)
            }
        })
    }
}

fn convert<T>(
    values: &Node,
    what: &str,
    example: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, PolicyError> {
    values.map_items(|item| {
        parse(item.scalar()?)
            .ok_or_else(|| item.invalid(what, &format!("Use a value such as {example}.")))
    })
}
