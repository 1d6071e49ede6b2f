//! A second evaluator that reads JSON directly and shares no logic with the engine.
//! `decisions/rules.txt` lists the rules that it follows.

use std::cmp::Ordering;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use keyward_policy::{Denial, GrantConstraint, PolicySource, PolicyType};
use serde_json::Value as Json;

use crate::case::{Attachment, Call, Caller, Decision, Grant, OWNER, Pairs, Permissions};

/// The identity of the caller that a statement or a grant names.
#[derive(Clone, Copy, PartialEq)]
enum Named {
    Account,
    Role,
    /// The user, the role session or the service.
    Caller,
}

pub fn decide(permissions: &Permissions, call: &Call) -> Decision {
    use PolicyType::{Boundary, Identity, Resource, Session};
    let is_service = call.caller.service.is_some();
    let (mut allows, mut denies, mut by_policy) = (vec![], vec![], vec![]);
    for (attachment, document) in &permissions.documents {
        let kind = policy_type(*attachment);
        for statement in list(&document["Statement"]) {
            if (is_service && kind != Resource)
                || !applies(permissions, *attachment, document, statement, call)
            {
                continue;
            }
            if statement["Effect"] == "Deny" {
                denies.push(kind);
            } else if kind == Resource {
                by_policy.extend(allowed_identities(statement, call));
            } else {
                allows.push(kind);
            }
        }
    }
    if let Some(kind) =
        [Resource, Identity, Boundary, Session].into_iter().find(|kind| denies.contains(kind))
    {
        return Err(Denial::Explicit(kind));
    }

    let require = |kind, holds: bool| if holds { Ok(()) } else { Err(Denial::NoAllow(kind)) };
    if is_service {
        return require(Resource, !by_policy.is_empty());
    }
    let by_grant: Vec<_> =
        permissions.grants.iter().filter_map(|grant| granted_identity(grant, call)).collect();
    let names = |identity| by_policy.contains(&identity) || by_grant.contains(&identity);
    let same_account = call.caller.account == OWNER;
    if same_account && names(Named::Caller) {
        return Ok(());
    }
    if has(permissions, Resource) || !same_account {
        require(Resource, !by_policy.is_empty() || !by_grant.is_empty())?;
    }
    let is_grantee = by_grant.iter().any(|identity| *identity != Named::Account);
    require(
        Identity,
        allows.contains(&Identity) || is_grantee || (same_account && names(Named::Role)),
    )?;
    require(Boundary, allows.contains(&Boundary) || !has(permissions, Boundary))?;
    require(Session, allows.contains(&Session) || !has(permissions, Session))
}

fn policy_type(attachment: Attachment) -> PolicyType {
    match attachment {
        Attachment::Key | Attachment::Trust => PolicyType::Resource,
        Attachment::Caller(PolicySource::Identity) => PolicyType::Identity,
        Attachment::Caller(PolicySource::Boundary) => PolicyType::Boundary,
        Attachment::Caller(PolicySource::Session) => PolicyType::Session,
    }
}

fn has(permissions: &Permissions, kind: PolicyType) -> bool {
    permissions.documents.iter().any(|(attachment, _)| policy_type(*attachment) == kind)
}

/// Returns the values of an element, which may be absent, a single value or an array.
pub fn list(json: &Json) -> &[Json] {
    match json {
        Json::Null => &[],
        Json::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

/// Returns whether every element of the statement matches the call.
pub fn applies(
    permissions: &Permissions,
    attachment: Attachment,
    document: &Json,
    statement: &Json,
    call: &Call,
) -> bool {
    let variables = (document["Version"] == "2012-10-17").then_some(call);
    let element = |name: &str, inverse: &str, matches: &dyn Fn(&str) -> bool| {
        let any = |json| list(json).iter().any(|item| matches(item.as_str().unwrap()));
        statement.get(name).is_some_and(any)
            || statement.get(inverse).is_some_and(|json| !any(json))
    };
    let action = |pattern: &str| {
        like(&expand(&pattern.to_lowercase(), None).unwrap(), &call.action.to_lowercase())
    };
    let resource = |pattern: &str| {
        expand(pattern, variables).is_some_and(|pattern| like(&pattern, &call.resource))
    };
    let principal = match attachment {
        Attachment::Caller(_) => true,
        _ if statement["Effect"] == "Allow" => !allowed_identities(statement, call).is_empty(),
        _ => denies_caller(statement, call, has(permissions, PolicyType::Boundary)),
    };
    principal
        && element("Action", "NotAction", &action)
        && (attachment == Attachment::Trust || element("Resource", "NotResource", &resource))
        && statement["Condition"].as_object().into_iter().flatten().all(|(operator, keys)| {
            let mut keys = keys.as_object().unwrap().iter();
            keys.all(|(key, values)| {
                condition(operator, list(values), &lookup(call, key), variables)
            })
        })
}

fn identities(caller: Caller) -> Vec<(Named, &'static str)> {
    let account = (Named::Account, caller.account);
    match caller {
        Caller { service: Some(service), .. } => vec![(Named::Caller, service)],
        Caller { session: Some(session), arn, .. } => {
            vec![account, (Named::Role, arn), (Named::Caller, session)]
        }
        Caller { arn, .. } if arn.contains(":role/") => vec![account, (Named::Role, arn)],
        Caller { arn, .. } => vec![account, (Named::Caller, arn)],
    }
}

/// Reduces the ARN of an account to its 12 digits.
fn normalize(name: &str) -> &str {
    name.strip_suffix(":root").map_or(name, |arn| &arn[arn.len() - 12..])
}

fn lists(element: &Json, name: &str) -> bool {
    let mut names = list(&element["AWS"]).iter().chain(list(&element["Service"]));
    element == name || names.any(|listed| normalize(listed.as_str().unwrap()) == name)
}

fn lists_any_identity(element: &Json, call: &Call) -> bool {
    lists(element, "*") || identities(call.caller).iter().any(|(_, name)| lists(element, name))
}

/// Returns the listed identities that the caller already had when the policy was written.
fn bound_identities(element: &Json, call: &Call) -> Vec<Named> {
    identities(call.caller)
        .into_iter()
        .filter(|(kind, name)| {
            lists(element, name) && (*kind == Named::Account || !call.is_recreated)
        })
        .map(|(kind, _)| kind)
        .collect()
}

fn allowed_identities(statement: &Json, call: &Call) -> Vec<Named> {
    match statement.get("Principal") {
        Some(element) if lists(element, "*") => vec![Named::Caller],
        Some(element) => bound_identities(element, call),
        None if lists_any_identity(&statement["NotPrincipal"], call) => vec![],
        None => vec![Named::Caller],
    }
}

fn denies_caller(statement: &Json, call: &Call, has_boundary: bool) -> bool {
    match statement.get("NotPrincipal") {
        None => lists_any_identity(&statement["Principal"], call),
        Some(_) if has_boundary && call.caller.service.is_none() => true,
        Some(element) if lists(element, "*") => false,
        Some(element) => bound_identities(element, call).len() < identities(call.caller).len(),
    }
}

fn granted_identity(grant: &Grant, call: &Call) -> Option<Named> {
    use GrantConstraint::{Equals, Subset};
    let (named, _) =
        identities(call.caller).into_iter().find(|(_, name)| *name == normalize(grant.grantee))?;
    let operation = call.action.strip_prefix("kms:")?;
    let gives = |name: &str| grant.scope.operations.iter().any(|given| given == name);
    let satisfies = |context: &Pairs| match &grant.scope.constraint {
        None => true,
        Some(Subset(pairs)) => {
            let mut tested = context.clone();
            tested.retain(|name, _| pairs.keys().any(|required| same_name(name, required)));
            includes(context, pairs) && includes(pairs, &tested)
        }
        Some(Equals(pairs)) => {
            context.len() == pairs.len() && includes(context, pairs) && includes(pairs, context)
        }
    };
    let within_scope = match &call.child {
        None => {
            matches!(operation, "DescribeKey" | "RetireGrant")
                || satisfies(&call.encryption_context)
        }
        Some(child) => {
            child.operations.iter().all(|name| gives(name))
                && match (&grant.scope.constraint, &child.constraint) {
                    (parent, None) => parent.is_none(),
                    (Some(Equals(_)), Some(Subset(_))) => false,
                    (_, Some(Equals(pairs) | Subset(pairs))) => satisfies(pairs),
                }
        }
    };
    let same_id = named == Named::Account || grant.grantee_id == call.caller.arn;
    (same_id && gives(operation) && within_scope).then_some(named)
}

fn includes(whole: &Pairs, part: &Pairs) -> bool {
    part.iter()
        .all(|wanted| whole.iter().any(|pair| pair.1 == wanted.1 && same_name(pair.0, wanted.0)))
}

fn same_name(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || (!a.is_ascii() && a.to_lowercase() == b.to_lowercase())
}

fn lookup<'a>(call: &'a Call, key: &str) -> Vec<&'a str> {
    let key = key.replace("kms:CustomerMasterKey", "kms:Key");
    call.context
        .iter()
        .filter(|entry| same_name(&entry.name, &key))
        .map(|entry| &*entry.text)
        .collect()
}

fn condition(operator: &str, expected: &[Json], actual: &[&str], variables: Option<&Call>) -> bool {
    let text = |json: &Json| json.as_str().map_or_else(|| json.to_string(), str::to_owned);
    if operator == "Null" {
        return expected.iter().any(|value| (text(value) == "true") == actual.is_empty());
    }
    if operator.ends_with("IfExists") && actual.is_empty() {
        return true;
    }
    let (qualifier, operator) = operator.split_once(':').unwrap_or(("", operator));
    let negated = operator.contains("Not");
    let positive = operator.trim_end_matches("IfExists").replace("Not", "");
    let passes = |actual: &&str| {
        let mut patterns = expected.iter().filter_map(|value| expand(&text(value), variables));
        patterns.any(|pattern| compare(&positive, &pattern, actual) == Some(true)) != negated
    };
    match (qualifier, negated) {
        ("ForAllValues", _) | ("", true) => actual.iter().all(passes),
        _ => actual.iter().any(passes),
    }
}

/// Applies an operator without negation. Returns `None` if a value has the wrong type.
fn compare(operator: &str, pattern: &[Symbol], actual: &str) -> Option<bool> {
    let expected: String = pattern.iter().map(|symbol| symbol.character).collect();
    if let Some(relation) = operator.strip_prefix("Numeric") {
        return Some(holds(
            relation,
            actual.parse::<f64>().ok()?.partial_cmp(&expected.parse().ok()?)?,
        ));
    }
    if let Some(relation) = operator.strip_prefix("Date") {
        return Some(holds(relation, epoch_millis(actual)?.cmp(&epoch_millis(&expected)?)));
    }
    Some(match operator {
        "StringEquals" => expected == actual,
        "StringEqualsIgnoreCase" | "Bool" => expected.to_lowercase() == actual.to_lowercase(),
        "StringLike" => like(pattern, actual),
        "BinaryEquals" => {
            BASE64_STANDARD.decode(expected).ok()? == BASE64_STANDARD.decode(actual).ok()?
        }
        "ArnEquals" | "ArnLike" => {
            let parts =
                pattern.splitn(6, |symbol| symbol.character == ':').zip(actual.splitn(6, ':'));
            parts.filter(|(pattern, part)| like(pattern, part)).count() == 6
        }
        "IpAddress" => {
            let (network, prefix) = expected.split_once('/').unwrap_or((&expected, "128"));
            let (network, address) = (address_bits(network)?, address_bits(actual)?);
            let prefix = network.len().min(prefix.parse().ok()?);
            network.len() == address.len() && network[..prefix] == address[..prefix]
        }
        _ => panic!("unknown operator {operator}"),
    })
}

fn holds(relation: &str, order: Ordering) -> bool {
    relation.contains(match order {
        Ordering::Less => "LessThan",
        Ordering::Equal => "Equals",
        Ordering::Greater => "GreaterThan",
    })
}

fn address_bits(text: &str) -> Option<String> {
    Some(match text.parse().ok()? {
        IpAddr::V4(address) => format!("{:032b}", address.to_bits()),
        IpAddr::V6(address) => format!("{:0128b}", address.to_bits()),
    })
}

/// Parses epoch seconds, or an ISO 8601 date between 1970 and 2099.
pub fn epoch_millis(text: &str) -> Option<i64> {
    if let Ok(seconds) = text.parse::<i64>() {
        return Some(seconds * 1000);
    }
    let (date, time) = text.split_once('T').unwrap_or((text, "00:00Z"));
    let mut fields = date.split('-').map(|field| field.parse::<usize>().ok());
    let (year, month, day) = (fields.next()??, fields.next()??, fields.next()??);
    let leap = |year: usize| usize::from(year.is_multiple_of(4));
    let months = [31, 28 + leap(year), 31, 30, 31, 30, 31, 31, 30, 31, 30];
    let years = (1970..year).map(|year| 365 + leap(year));
    let days = years.chain(months.into_iter().take(month - 1)).sum::<usize>() + day - 1;
    let millis = |clock: &str| {
        let fields = clock.split_terminator(':').zip([3_600_000.0, 60_000.0, 1000.0]);
        fields.map(|(field, unit)| field.parse::<f64>().unwrap() * unit).sum::<f64>() as i64
    };
    let (clock, offset) = time.split_once(['Z', '+', '-'])?;
    let sign = if time.contains('-') { -1 } else { 1 };
    Some(days as i64 * 86_400_000 + millis(clock) - sign * millis(offset))
}

/// A character of a pattern. A substituted character is never a wildcard.
struct Symbol {
    character: char,
    substituted: bool,
}

/// Substitutes variables. Returns `None` if a variable has no single value.
fn expand(mut text: &str, variables: Option<&Call>) -> Option<Vec<Symbol>> {
    let mut symbols = Vec::with_capacity(text.len());
    let mut push = |text: &str, substituted| {
        symbols.extend(text.chars().map(|character| Symbol { character, substituted }));
    };
    while let Some(call) = variables
        && let Some((before, rest)) = text.split_once("${")
    {
        let (variable, after) = rest.split_once('}').unwrap();
        let mut parts = variable.splitn(2, ',').map(str::trim);
        let name = parts.next().unwrap();
        let value = match lookup(call, name)[..] {
            _ if matches!(name, "*" | "?" | "$") => name,
            [] => parts.next()?.trim_matches('\''),
            [value] => value,
            _ => return None,
        };
        push(before, false);
        push(value, true);
        text = after;
    }
    push(text, false);
    Some(symbols)
}

fn like(pattern: &[Symbol], text: &str) -> bool {
    let Some((symbol, rest)) = pattern.split_first() else { return text.is_empty() };
    let mut tail = text.chars();
    let first = tail.next();
    match (symbol.character, symbol.substituted) {
        ('*', false) => {
            rest.is_empty() || like(rest, text) || (first.is_some() && like(pattern, tail.as_str()))
        }
        ('?', false) => first.is_some() && like(rest, tail.as_str()),
        (character, _) => first == Some(character) && like(rest, tail.as_str()),
    }
}
