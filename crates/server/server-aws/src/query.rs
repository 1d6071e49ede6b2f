//! AWS's Query protocol, which IAM and STS speak. Requests are forms, and responses are XML.

use std::collections::BTreeMap;

use http::Method;
use http::request::Parts;
use keyward_api::actions::Action;
use keyward_api::{ActionRequest, ActionResponse, AwsError, aws_error};
use keyward_model::{ErrorCode, KmsError};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde_json::Value as Json;
use zeroize::Zeroizing;

use crate::request::is_post_to_root;
use crate::sigv4::{Service, URL_SIGNATURE};

const fn namespace(service: Service) -> &'static str {
    match service {
        Service::Iam => "https://iam.amazonaws.com/doc/2010-05-08/",
        _ => "https://sts.amazonaws.com/doc/2011-06-15/",
    }
}

/// Returns whether a request can have this method and target. IAM and STS also take GET, and parameters in the URL.
pub(crate) fn is_well_addressed(head: &Parts) -> bool {
    is_post_to_root(head)
        || matches!(head.method, Method::GET | Method::POST)
            && head.uri.path() == "/"
            && head.uri.query().is_some()
            && Service::of_request(head) != Service::Kms
}

/// Returns the parameters of the URL and of the body, as one form.
pub(crate) fn form(head: &Parts, body: &[u8]) -> Zeroizing<Vec<u8>> {
    [head.uri.query().unwrap_or_default().as_bytes(), b"&", body].concat().into()
}

/// Decodes a request. Keyward's own actions on access belong to IAM.
pub(crate) fn decode(service: Service, body: &[u8]) -> Result<ActionRequest, KmsError> {
    let malformed = |why| KmsError::new(ErrorCode::SerializationException, why);
    let text = |encoded: Option<&[u8]>| {
        let spaced =
            encoded.unwrap_or_default().iter().map(|byte| if *byte == b'+' { b' ' } else { *byte });
        let mut decoded = Vec::with_capacity(spaced.len());
        decoded.extend(percent_decode(&Zeroizing::new(spaced.collect::<Vec<_>>())));
        String::from_utf8(decoded).map_err(|_| malformed("the form is not valid UTF-8"))
    };
    let mut parameters = BTreeMap::new();
    for pair in body.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
        let mut parts = pair.splitn(2, |byte| *byte == b'=');
        if parameters.insert(text(parts.next())?, text(parts.next())?).is_some() {
            return Err(malformed("the form has a parameter twice"));
        }
    }
    // Each service has only one version.
    parameters.remove("Version");
    parameters.retain(|name, _| !URL_SIGNATURE.contains(&name.as_str()));
    let name = parameters.remove("Action").unwrap_or_default();
    let action = Action::named(&name)
        .filter(|action| (action.service() == "sts") == (service == Service::Sts));
    let action = action.ok_or_else(|| {
        let message = format!("Keyward does not support the action '{name:.64}' of this service");
        KmsError::new(ErrorCode::UnknownOperationException, message)
    })?;
    Ok(ActionRequest { action, parameters })
}

/// Encodes a response.
pub(crate) fn encode(
    service: Service,
    action: &Action,
    response: &ActionResponse,
    request_id: &str,
) -> String {
    let name = action.name();
    // Enough for every response with secrets, so that no reallocation leaves a copy of them.
    let mut out = String::with_capacity(4096);
    out.extend(["<", name, "Response xmlns=\"", namespace(service), "\">"]);
    element(&mut out, &format!("{name}Result"), &response.0);
    out.extend(["<ResponseMetadata><RequestId>", request_id, "</RequestId></ResponseMetadata>"]);
    out.extend(["</", name, "Response>"]);
    out
}

fn element(out: &mut String, name: &str, value: &Json) {
    if value.is_null() {
        return;
    }
    out.extend(["<", name, ">"]);
    match value {
        // IAM percent-encodes policies.
        Json::String(text) if name.ends_with("Document") => {
            out.extend(utf8_percent_encode(text, NON_ALPHANUMERIC))
        }
        Json::String(text) => escape(out, text),
        Json::Array(items) => items.iter().for_each(|item| element(out, "member", item)),
        // The keys of these maps need not be names of XML.
        Json::Object(members) if matches!(name, "Tags" | "Permissions") => {
            for (key, value) in members {
                out.push_str("<entry><key>");
                escape(out, key);
                out.push_str("</key>");
                element(out, "value", value);
                out.push_str("</entry>");
            }
        }
        Json::Object(members) => members.iter().for_each(|(name, value)| element(out, name, value)),
        other => out.push_str(&other.to_string()),
    }
    out.extend(["</", name, ">"]);
}

fn escape(out: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '\r' => out.push_str("&#13;"),
            '\t' | '\n' | ' '..='\u{FFFD}' | '\u{10000}'.. => out.push(character),
            // XML cannot represent any other character.
            _ => out.push(char::REPLACEMENT_CHARACTER),
        }
    }
}

/// Encodes an error.
pub(crate) fn error(service: Service, error: &KmsError, request_id: &str) -> String {
    let AwsError { name: code, status } = aws_error(service.into(), error);
    let namespace = namespace(service);
    let party = if status < 500 { "Sender" } else { "Receiver" };
    let mut message = String::new();
    escape(&mut message, &error.message);
    format!(
        "<ErrorResponse xmlns=\"{namespace}\"><Error><Type>{party}</Type><Code>{code}</Code>\
         <Message>{message}</Message></Error><RequestId>{request_id}</RequestId></ErrorResponse>"
    )
}

#[cfg(test)]
mod tests {
    use keyward_api::actions::parameters as p;

    use super::*;

    #[test]
    fn a_form_names_one_action_of_its_service() {
        let request = decode(Service::Iam, b"UserName=a%2Bb+c&Action=GetUser&Version=1").unwrap();
        assert_eq!((request.action.name(), request.text(p::UserName)), ("GetUser", "a+b c"));
        for body in
            ["", "Action=AssumeRole", "Action=GetUser&Action=GetUser", "Action=GetUser&A=%ff"]
        {
            assert!(decode(Service::Iam, body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn a_message_cannot_add_markup() {
        let text = error(Service::Iam, &KmsError::validation("<a>&\0"), "id");
        assert!(text.contains("<Message>&lt;a&gt;&amp;\u{FFFD}</Message>"), "{text}");
    }

    #[test]
    fn fuzz_query_protocol() {
        let samples = [
            "Action=GetUser&Version=2010-05-08&UserName=a%2Bb",
            "Action=ListRoles&MaxItems=10&PathPrefix=%2Fa%2F",
            "Action=PutUserPolicy&UserName=a&PolicyName=b&PolicyDocument=%7B+%7D",
            "Action=AssumeRole&RoleArn=arn:aws:iam::111122223333:role/a&RoleSessionName=bc\
             &DurationSeconds=900&Tags.member.1.Key=a&Tags.member.1.Value=%C3%A9\
             &TransitiveTagKeys.member.1=a&PolicyArns.member.1.arn=arn:aws:iam::aws:policy/a",
        ];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(3000), &samples, |bytes| {
            let request = decode(Service::Sts, bytes).or_else(|_| decode(Service::Iam, bytes));
            let checked = request.and_then(|request| {
                let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
                let mut form = format!("Action={}", request.action.name());
                for (name, value) in &request.parameters {
                    form += &format!("&{}={}", encoded(name), encoded(value));
                }
                let again = [Service::Sts, Service::Iam].map(|one| decode(one, form.as_bytes()));
                assert!(again.iter().flatten().any(|again| again.parameters == request.parameters));
                drop((request.public_parameters(), request.pairs(p::Tags).count()));
                request.validate()
            });
            let Err(rejection) = checked else { return true };
            assert_eq!(error(Service::Iam, &rejection, "id").matches('<').count(), 12);
            false
        });
    }
}
