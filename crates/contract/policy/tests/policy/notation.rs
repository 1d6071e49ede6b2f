//! Parses the notation for cases, which `decisions/rules.txt` describes.

use keyward_policy::{GrantConstraint, PolicySource};
use serde_json::{Value as Json, json};

use crate::case::{
    Attachment, Call, Caller, ContextEntry, Grant, KEY, OWNER, PARTNER, Pairs, Permissions, Scope,
};

/// Expands the short name of a principal. Other text is unchanged.
fn full_name(name: &str) -> &str {
    match name {
        "owner" => "arn:aws:iam::111111111111:root",
        "alice" => "arn:aws:iam::111111111111:user/alice",
        "bob" => "arn:aws:iam::111111111111:user/staff/bob",
        "app" => "arn:aws:iam::111111111111:role/prod/app",
        "app/1" => "arn:aws:sts::111111111111:assumed-role/app/s1",
        "app/2" => "arn:aws:sts::111111111111:assumed-role/app/s12",
        "partner" => "arn:aws:iam::222222222222:root",
        // The partner's principals have the same names as the owner's principals.
        "guest" => "arn:aws:iam::222222222222:user/alice",
        "job" => "arn:aws:iam::222222222222:role/prod/app",
        "job/1" => "arn:aws:sts::222222222222:assumed-role/app/s1",
        other => other,
    }
}

pub fn caller(name: &'static str) -> Caller {
    let role = name.split_once('/').map(|(role, _)| role);
    let arn = full_name(role.unwrap_or(name));
    Caller {
        account: if arn.contains(PARTNER) { PARTNER } else { OWNER },
        arn,
        session: role.map(|_| full_name(name)),
        service: name.ends_with(".example").then_some(name),
    }
}

pub fn grant(grantee: &'static str, scope: Scope) -> Grant {
    Grant { grantee: full_name(grantee), grantee_id: caller(grantee).arn, scope }
}

pub fn one_or_many<'a>(items: impl IntoIterator<Item = &'a str>) -> Json {
    let items: Vec<_> = items.into_iter().collect();
    if let [single] = items[..] { json!(single) } else { json!(items) }
}

pub fn principal_element(names: &[&str]) -> Json {
    if names == ["everyone"] {
        return json!("*");
    }
    let (services, others): (Vec<_>, Vec<_>) =
        names.iter().copied().map(full_name).partition(|name| name.ends_with(".example"));
    let members = [("Service", services), ("AWS", others)].into_iter();
    members
        .filter(|(_, names)| !names.is_empty())
        .map(|(kind, names)| (kind, one_or_many(names)))
        .collect()
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

pub fn statement(attachment: Attachment, text: &str) -> Json {
    let mut clauses = text.split(" if ");
    let mut words = clauses.next().unwrap().split(' ');
    let mut statement = json!({ "Effect": words.next(), "Action": "kms:*", "Resource": "*" });
    let members = statement.as_object_mut().unwrap();
    if attachment == Attachment::Trust {
        members.remove("Resource");
        members["Action"] = json!("sts:AssumeRole");
    }
    for word in words {
        let (name, values) = word.split_once('=').unwrap_or(("Principal", word));
        let values: Vec<_> = values.split(',').collect();
        members.remove(name.trim_start_matches("Not"));
        if name.ends_with("Principal") {
            members.insert(name.into(), principal_element(&values));
        } else if values != ["omitted"] {
            members.insert(name.into(), one_or_many(values));
        }
    }
    for clause in clauses {
        let (operator, rest) = first_word(clause);
        let (key, values) = first_word(rest);
        statement["Condition"][operator][key] = match values.strip_prefix("json ") {
            Some(json) => serde_json::from_str(json).unwrap(),
            None => one_or_many(values.split(',')),
        };
    }
    statement
}

pub fn pairs(text: &str) -> Pairs {
    let pairs = text.split_terminator(',').map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(name, value)| (name.into(), value.into())).collect()
}

pub fn scope(text: &str) -> Scope {
    let (operations, constraint) = first_word(text);
    let constraint = match first_word(constraint) {
        ("", _) => None,
        ("Equals", text) => Some(GrantConstraint::Equals(pairs(text))),
        ("Subset", text) => Some(GrantConstraint::Subset(pairs(text))),
        _ => panic!("unknown constraint {constraint}"),
    };
    Scope { operations: operations.split(',').map(String::from).collect(), constraint }
}

/// Adds a statement. Each statement of an identity or session policy gets a separate document.
pub fn add_statement(permissions: &mut Permissions, attachment: Attachment, text: &str) {
    let statement = statement(attachment, text);
    let separate =
        matches!(attachment, Attachment::Caller(PolicySource::Identity | PolicySource::Session));
    let documents = &mut permissions.documents;
    match documents.iter_mut().find(|(place, _)| *place == attachment && !separate) {
        Some((_, document)) => document["Statement"].as_array_mut().unwrap().push(statement),
        None => {
            let statements = if separate { statement } else { json!([statement]) };
            documents
                .push((attachment, json!({ "Version": "2012-10-17", "Statement": statements })));
        }
    }
}

/// Builds a case from lines of settings.
pub fn parse(lines: &[&'static str]) -> (Permissions, Call) {
    let mut permissions = Permissions::default();
    let mut call = Call {
        caller: caller("alice"),
        is_recreated: false,
        action: "kms:Decrypt".into(),
        resource: KEY.into(),
        context: vec![],
        encryption_context: Pairs::new(),
        child: None,
    };
    let mut tested_key = "";
    for setting in lines.iter().flat_map(|line| line.split(';')).map(str::trim) {
        let (name, text) = first_word(setting);
        let mut add = |attachment, text: &str| add_statement(&mut permissions, attachment, text);
        match name {
            "-" | "absent" => {}
            "key" => add(Attachment::Key, text),
            "trust" => add(Attachment::Trust, text),
            "iam" => add(Attachment::Caller(PolicySource::Identity), text),
            "boundary" => add(Attachment::Caller(PolicySource::Boundary), text),
            "session" => add(Attachment::Caller(PolicySource::Session), text),
            "if" => {
                tested_key = text.split(' ').nth(1).unwrap();
                add(Attachment::Key, &format!("Allow alice {setting}"));
            }
            "version" => {
                let (_, document) = permissions.documents.last_mut().unwrap();
                document["Version"] = json!(text);
                document.as_object_mut().unwrap().retain(|_, value| value != "omitted");
            }
            "grant" => {
                let (grantee, rest) = first_word(text);
                permissions.grants.push(grant(grantee, scope(rest)));
            }
            "recreated" => {
                call.is_recreated = true;
                permissions.grants.iter_mut().for_each(|grant| grant.grantee_id = "deleted");
            }
            "as" => call.caller = caller(text),
            "do" => call.action = text.into(),
            "on" => call.resource = text.into(),
            "context" => call.encryption_context = pairs(text),
            "child" => (call.action, call.child) = ("kms:CreateGrant".into(), Some(scope(text))),
            _ => {
                assert!(name == "=" || name.contains(':'), "unknown setting {setting}");
                let key = if name == "=" { tested_key } else { name };
                call.context.extend(text.split(',').map(|value| ContextEntry::new(key, value)));
            }
        }
    }
    (permissions, call)
}
