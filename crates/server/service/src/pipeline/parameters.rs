//! The request parameters and the response elements in an audit record.

use keyward_api::{KeyName, Request, Response, Value as Member, encode_json};
use keyward_audit::{Pair, ResponseElements, Value};
use keyward_model::{Algorithm, KeyArn};
use keyward_state::State;

use crate::access::call::Caller;
use crate::keys::crypto::encryption::key_of_blob;
use crate::keys::grants::named_by_token;
use crate::resolve::KeyResolver;

/// No request has more members that are recorded.
const MEMBERS_MAX: usize = 19;

/// Passes the request parameters to `record`, as CloudTrail shows them. They never contain a
/// plaintext or a ciphertext.
pub(super) fn with_parameters<T>(request: &Request, record: impl FnOnce(&[Pair<'_>]) -> T) -> T {
    let (mut tags, mut constraints) = (Vec::new(), [("", Value::Absent); 3]);
    request.visit(&mut |_, value| match value {
        Member::Tags(members) => {
            tags.extend(members.iter().map(|tag| (tag.tag_key.as_str(), tag.tag_value.as_str())))
        }
        Member::Constraints(of) => {
            constraints = [
                ("encryptionContextEquals", (&of.encryption_context_equals).into()),
                ("encryptionContextSubset", (&of.encryption_context_subset).into()),
                ("sourceArn", of.source_arn.as_deref().into()),
            ];
        }
        _ => {}
    });
    let (mut pairs, mut count) = ([("", Value::Absent); MEMBERS_MAX], 0);
    request.visit(&mut |member, value| {
        let value = match value {
            _ if member.secret || member.name.starts_with("grantToken") => return,
            Member::Bytes(_) | Member::Credential(_) => return,
            Member::Absent if member.name.ends_with("ncryptionAlgorithm") => {
                Value::Str(Algorithm::SymmetricDefault.name())
            }
            Member::Absent | Member::Flag(false) | Member::Texts([]) | Member::Tags([]) => return,
            Member::Text(text) => Value::Str(text),
            Member::Number(number) => Value::Int(number),
            Member::Date(date) => Value::Date(date),
            Member::Flag(true) => Value::Bool(true),
            Member::Map(context) => context.into(),
            Member::Texts(texts) => Value::StrList(texts),
            Member::Constraints(_) => Value::Object(&constraints),
            Member::Tags(_) => Value::Tags(&tags),
        };
        if let Some(pair) = pairs.get_mut(count) {
            *pair = (member.name, value);
            count += 1;
        }
    });
    record(&pairs[..count])
}

/// Returns what CloudTrail records of a response, beyond the ids of the key and the grant.
pub(super) fn elements_of(response: &Response) -> Option<ResponseElements> {
    match response {
        Response::CreateKey(_)
        | Response::CreateCustomKeyStore(_)
        | Response::ReplicateKey(_)
        | Response::ScheduleKeyDeletion(_)
        | Response::ImportKeyMaterial(_)
        | Response::DeleteImportedKeyMaterial(_) => {
            ResponseElements::of(&serde_json::from_slice(&encode_json(response)).ok()?)
        }
        _ => None,
    }
}

/// Returns the ARNs of the keys that a request concerns, as far as the Region has them. ReEncrypt has
/// two, the source first.
pub(super) fn arns_of(state: &State, caller: &Caller, request: &Request) -> [Option<KeyArn>; 2] {
    let Some(facts) = &state.region else { return [None, None] };
    let resolver =
        KeyResolver { state, region: &facts.region, account: caller.principal.account() };
    let find = |text: &str| match text.parse() {
        Ok(id) => state.key(&id),
        Err(_) => resolver.find(&KeyName { text, member: "keyId", alias: true }).ok()?,
    };
    let source = request.ciphertext().and_then(|(blob, named)| match named {
        Some(name) => find(name.text),
        None => state.key(&key_of_blob(blob).ok()?),
    });
    let named = match request {
        Request::RetireGrant(request) => request.key_id.as_deref(),
        _ => request.key().map(|name| name.text),
    };
    let key = match named {
        Some(text) => find(text),
        None => named_by_token(request).and_then(|(id, _)| state.key(&id)),
    };
    let mut keys = [source, key].into_iter().flatten().map(|key| resolver.arn(key));
    let (first, second) = (keys.next(), keys.next());
    let second =
        second.filter(|second| first.as_ref().map(KeyArn::as_str) != Some(second.as_str()));
    [first, second]
}
