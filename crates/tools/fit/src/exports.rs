//! Events as other services export them: inside an envelope, as text, or as the columns of a query,
//! whose names have lost their case and whose structures are in Hive's notation.

use serde::Deserialize;
use serde_json::{Map, Value};

use crate::event::Event;
use crate::log::Log;

pub(crate) const NO_EVENT: &str = "this is no CloudTrail event";
/// How deep envelopes, and the structures of a column, can be nested.
const DEPTH_MAX: usize = 8;

/// The members or columns with a whole event, or with several: of EventBridge, CloudWatch Logs,
/// `lookup-events` and CloudTrail Lake.
const ENVELOPES: [&str; 6] =
    ["detail", "message", "cloudtrailevent", "eventjson", "records", "logevents"];
/// The members that [`Event`] reads.
const MEMBERS: &str = "eventSource eventName eventTime eventType awsRegion requestID eventID errorCode \
    recipientAccountId userIdentity requestParameters resources additionalEventData arn accountId invokedBy \
    userName principalId sessionContext sessionIssuer encryptionAlgorithm sourceEncryptionAlgorithm \
    destinationEncryptionAlgorithm signingAlgorithm keyPairSpec encryptionContext customKeyStoreId \
    replicaRegion errorMessage";
const STRUCTURES: [&str; 7] = [
    "userIdentity",
    "requestParameters",
    "resources",
    "additionalEventData",
    "sessionContext",
    "sessionIssuer",
    "encryptionContext",
];

fn folded(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|it| it.to_ascii_lowercase()).collect()
}

pub(crate) fn is_envelope(name: &str) -> bool {
    ENVELOPES.contains(&&*folded(name))
}

/// Fails for the columns of a query that has grouped its calls.
pub(crate) fn check_ungrouped<'a>(
    names: impl Iterator<Item = &'a str> + Clone,
) -> Result<(), &'static str> {
    let is_sum = |name: String| {
        let name = name.replace("account", "");
        let is_unnamed = name.strip_prefix("col").is_some_and(|it| it.parse::<u8>().is_ok());
        is_unnamed
            || name == "n"
            || ["count", "cnt", "total", "calls", "requests", "num"]
                .iter()
                .any(|it| name.contains(it))
    };
    let has_id = names.clone().any(|name| matches!(member(name), Some("requestID" | "eventID")));
    match !has_id && names.map(folded).any(is_sum) {
        true => {
            Err("a column seems to count calls: export one row for each call, with its requestID")
        }
        false => Ok(()),
    }
}

fn member(name: &str) -> Option<&'static str> {
    let name = folded(name);
    MEMBERS.split(' ').find(|known| known.eq_ignore_ascii_case(&name))
}

/// Returns where in an event a column belongs, such as `userIdentity.arn`.
pub(crate) fn path(column: &str) -> Option<Vec<&'static str>> {
    let column = column.trim_prefix("detail.");
    let mut path: Vec<_> = column.split('.').map(member).collect::<Option<_>>()?;
    // A query names a column after the last part of its expression.
    match path[0] {
        "arn" | "accountId" | "invokedBy" | "userName" | "principalId" => {
            path.insert(0, "userIdentity")
        }
        "encryptionAlgorithm" | "signingAlgorithm" | "keyPairSpec" | "encryptionContext" => {
            path.insert(0, "requestParameters");
        }
        _ => {}
    }
    Some(path)
}

/// Reads a value such as `{type=Root, sessioncontext={...}}`, which may contain JSON. Returns the rest too.
fn hive(text: &str, depth: usize) -> Option<(Value, &str)> {
    let close = match text.as_bytes().first() {
        Some(b'{') => '}',
        Some(b'[') => ']',
        _ => {
            let ends =
                |(at, it): &(usize, char)| matches!(it, '}' | ']') || text[*at..].starts_with(", ");
            let (word, rest) = text.split_at(text.char_indices().find(ends)?.0);
            return Some((if word == "null" { Value::Null } else { word.into() }, rest));
        }
    };
    let mut json = serde_json::Deserializer::from_str(text).into_iter();
    if let Some(Ok(value)) = json.next() {
        return Some((value, &text[json.byte_offset()..]));
    }
    let (mut rest, mut members, mut items) = (&text[1..], Map::new(), Vec::new());
    while !rest.starts_with(close) {
        let (name, value) = if close == '}' { rest.split_once('=')? } else { ("", rest) };
        let (value, after) = hive(value, depth.checked_sub(1)?)?;
        rest = after.strip_prefix(", ").or(after.starts_with(close).then_some(after))?;
        match close {
            '}' => drop(members.insert(name.to_owned(), value)),
            _ => items.push(value),
        }
    }
    Some((if close == '}' { members.into() } else { items.into() }, &rest[1..]))
}

/// Returns the value of a member as CloudTrail writes it. What cannot be read counts as absent.
fn restored(name: &str, value: Value) -> Value {
    let is_structure = STRUCTURES.contains(&name);
    let value = match value {
        Value::String(text) if is_structure => hive(text.trim(), DEPTH_MAX).unwrap_or_default().0,
        value => value,
    };
    let of_members = |members: Map<String, Value>| {
        let known = members.into_iter().filter_map(|(name, value)| Some((member(&name)?, value)));
        known.map(|(name, value)| (name.to_owned(), restored(name, value))).collect()
    };
    match (name, value) {
        ("encryptionContext", Value::Object(pairs)) => {
            pairs.into_iter().filter(|it| it.1.is_string()).collect()
        }
        ("resources", Value::Array(all)) => {
            all.into_iter().map(|it| restored("sessionIssuer", it)).collect()
        }
        ("resources", _) => Value::Null,
        (_, Value::Object(members)) if is_structure => Value::Object(of_members(members)),
        (_, Value::String(text)) if !is_structure && text != "null" => text.into(),
        (_, Value::Number(number)) if !is_structure => number.to_string().into(),
        _ => Value::Null,
    }
}

/// Adds the event that has these columns.
pub(crate) fn add_columns<'a>(
    log: &mut Log,
    columns: impl Iterator<Item = (&'a [&'static str], Value)>,
) -> Result<(), &'static str> {
    let mut event = Value::Null;
    for (path, value) in columns {
        let value = restored(path[path.len() - 1], value);
        let place = path.iter().try_fold(&mut event, |place, name| {
            (place.is_null() || place.is_object()).then(|| &mut place[name])
        });
        if let Some(place) = place.filter(|_| !value.is_null()) {
            *place = value;
        }
    }
    let event = Event::deserialize(&event).map_err(|_| NO_EVENT)?;
    let identity = event.user_identity.as_ref();
    log.lacks_arns |= identity
        .is_none_or(|it| it.arn.is_none() && it.account_id.is_none() && it.invoked_by.is_none());
    log.add(&event)
}

/// Adds the events in a text, which may begin with the time of its line.
pub(crate) fn add_text(log: &mut Log, text: &str, depth: usize) -> Result<(), &'static str> {
    match text.find('{') {
        Some(at) => crate::json::add_at_depth(log, &text.as_bytes()[at..], depth)
            .map(drop)
            .map_err(|it| it.why()),
        None if text.starts_with("CWL CONTROL MESSAGE") => Ok(()),
        None => Err(NO_EVENT),
    }
}

/// Returns the name and the value of a cell of CloudTrail Lake or of Logs Insights.
fn cell(value: &Value) -> Option<(String, Value)> {
    match (value.as_object()?, value["field"].as_str()) {
        (_, Some(name)) => Some((name.to_owned(), value["value"].clone())),
        (cell, _) => cell.clone().into_iter().next().filter(|_| cell.len() == 1),
    }
}

/// Adds the events in any other JSON than a plain event.
pub(crate) fn add(log: &mut Log, value: Value, depth: usize) -> Result<(), &'static str> {
    let depth = Some(depth + 1).filter(|it| *it <= DEPTH_MAX).ok_or(NO_EVENT)?;
    let mut columns: Vec<(String, Value)> = match value {
        Value::String(text) => return add_text(log, &text, depth),
        Value::Array(items) => match items.iter().map(cell).collect() {
            Some(cells) if !items.is_empty() => cells,
            _ => return items.into_iter().try_for_each(|item| add(log, item, depth)),
        },
        // A row of Athena. The first one has the names.
        Value::Object(ref row) if let Some(Value::Array(cells)) = row.get("Data") => {
            let cells: Vec<_> = cells.iter().map(|cell| cell["VarCharValue"].clone()).collect();
            let names = cells.iter().map(|cell| cell.as_str().unwrap_or_default().to_owned());
            if names.clone().any(|name| member(&name) == Some("eventName")) {
                log.athena_columns = names.collect();
                return Ok(());
            }
            log.athena_columns.iter().cloned().zip(cells).collect()
        }
        Value::Object(members) => members.into_iter().collect(),
        _ => return Err(NO_EVENT),
    };
    if let Some(at) = columns.iter().position(|(name, value)| is_envelope(name) && !value.is_null())
    {
        return add(log, columns.swap_remove(at).1, depth);
    }
    check_ungrouped(columns.iter().map(|(name, _)| name.as_str()))?;
    // JSON can omit an empty column. A row with the version and the type counts as having all others.
    let has = |wanted: &str| columns.iter().any(|(name, _)| folded(name) == wanted);
    let is_whole = has("eventversion") && has("eventtype") && !has("errormessage");
    let hides_errors = !has("errorcode") && !is_whole;
    let (paths, values): (Vec<_>, Vec<_>) =
        columns.into_iter().filter_map(|(name, value)| Some((path(&name)?, value))).unzip();
    log.hides_errors = hides_errors;
    let added = add_columns(log, paths.iter().map(Vec::as_slice).zip(values));
    log.hides_errors = false;
    added
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hives_notation_keeps_what_is_nested_and_what_is_json() {
        let text = r#"{keyid=a=b,c, encryptioncontext={"x": "}, "}, other=[{a=null}, {}], keypairspec=RSA_2048}"#;
        let expected = json!({"encryptionContext": {"x": "}, "}, "keyPairSpec": "RSA_2048"});
        assert_eq!(restored("requestParameters", text.into()), expected);
        for cut in 0..text.len() {
            assert_eq!(restored("requestParameters", text[..cut].into()), Value::Null);
        }
        assert_eq!(restored("resources", "[".repeat(100_000).into()), Value::Null);
    }
}
