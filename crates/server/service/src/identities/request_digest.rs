//! The hashes by which approvals and receipts know their requests. Nodes of all versions must
//! compute the same.

use std::collections::BTreeMap;

use keyward_api::{ActionRequest, Request, Value as Member};
use keyward_model::KeyArn;
use keyward_state::Frozen;

use crate::digest::sha256;

fn begin(operation: &str) -> Frozen {
    Frozen::default().text("keyward approval").text(operation)
}

/// Hashes a request that is a list of names and values, in any order.
pub(super) fn of_fields(operation: &str, fields: &[(String, String)]) -> [u8; 32] {
    let mut sorted: Vec<_> = fields.iter().collect();
    sorted.sort();
    let all = begin(operation).each(sorted, |all, (name, value)| all.text(name).text(value));
    sha256(&all.into_bytes())
}

/// Hashes the parameters of an action that approvers are `shown`, and those that they are not.
pub(super) fn of_guarded_action(request: &ActionRequest, shown: &[(String, String)]) -> [u8; 32] {
    let is_shown = |name: &str| shown.iter().any(|(known, _)| known.eq_ignore_ascii_case(name));
    // An empty list means the same as none.
    let hidden =
        request.parameters.iter().filter(|(name, value)| !value.is_empty() && !is_shown(name));
    let mut fields = shown.to_vec();
    fields.extend(hidden.map(|(name, value)| (name.clone(), value.clone())));
    of_fields(request.action.name(), &fields)
}

/// Hashes a request of an action with its secret parameters, and the caller's `credential`.
pub(crate) fn of_action(request: &ActionRequest, credential: Option<&[u8]>) -> [u8; 32] {
    let all = begin(request.action.name())
        .each(credential, |all, credential| all.array(&sha256(credential)))
        .each(&request.parameters, |all, (name, value)| {
            all.text(name).array(&sha256(value.as_bytes()))
        });
    sha256(&all.into_bytes())
}

/// Hashes a request of KMS. Absent members do not count, so a version can add one.
///
/// Of a password or a secret access key, only its presence counts. The hash is stored, and would
/// let its reader test guesses.
pub(crate) fn of_operation(request: &Request, key: Option<&KeyArn>) -> [u8; 32] {
    let map = |all: Frozen, map: &BTreeMap<String, String>| {
        all.each(map, |all, (name, value)| all.text(name).text(value))
    };
    let mut members = BTreeMap::new();
    request.visit(&mut |member, value| {
        let new = Frozen::default();
        let encoded = match value {
            Member::Absent | Member::Flag(false) | Member::Texts([]) | Member::Tags([]) => return,
            Member::Map(pairs) if pairs.is_empty() => return,
            Member::Flag(true) => new,
            Member::Text(_) | Member::Bytes(_) if member.secret => new,
            Member::Credential(credential) => new.text(&credential.access_key_id),
            Member::Text(text) => new.text(text),
            Member::Number(number) => new.number(number.cast_unsigned()),
            Member::Date(time) => new.number(time.0.cast_unsigned()),
            Member::Bytes(bytes) => new.array(&sha256(bytes)),
            Member::Map(pairs) => map(new, pairs),
            Member::Texts(texts) => new.each(texts, |all, text| all.text(text)),
            Member::Tags(tags) => {
                new.each(tags, |all, tag| all.text(&tag.tag_key).text(&tag.tag_value))
            }
            // Without `..`, so that a new constraint cannot be left out.
            Member::Constraints(keyward_api::messages::GrantConstraints {
                encryption_context_subset,
                encryption_context_equals,
                source_arn,
            }) => {
                let contexts = map(map(new, encryption_context_subset), encryption_context_equals);
                source_arn.iter().fold(contexts, |all, arn| all.text(arn))
            }
        };
        members.insert(member.name, sha256(&encoded.into_bytes()));
    });
    let all = begin(request.operation().name())
        .each(key, |all, key| all.text(key.as_str()))
        .each(members, |all, (name, hash)| all.text(name).array(&hash));
    sha256(&all.into_bytes())
}

/// Hashes the secrets that [`of_operation`] leaves out, if there are any. Only a MAC of this may be stored.
pub(super) fn of_secrets(request: &Request) -> Option<[u8; 32]> {
    let mut secrets = BTreeMap::new();
    request.visit(&mut |member, value| {
        let secret = match value {
            Member::Text(text) if member.secret => text,
            Member::Credential(credential) => &credential.raw_secret_access_key,
            _ => return,
        };
        secrets.insert(member.name, sha256(secret.as_bytes()));
    });
    let all = Frozen::default().each(&secrets, |all, (name, hash)| all.text(name).array(hash));
    (!secrets.is_empty()).then(|| sha256(&zeroize::Zeroizing::new(all.into_bytes())))
}

#[cfg(test)]
mod tests {
    use keyward_api::messages::{
        Tag, TagResourceRequest, UpdateCustomKeyStoreRequest, XksProxyAuthenticationCredentialType,
    };

    use super::*;

    #[test]
    fn a_digest_reveals_nothing_about_a_password() {
        let digest = |secret: Option<&str>, access_key_id: &str| {
            let request = UpdateCustomKeyStoreRequest {
                key_store_password: secret.map(str::to_owned),
                xks_proxy_authentication_credential: Some(XksProxyAuthenticationCredentialType {
                    access_key_id: access_key_id.to_owned(),
                    raw_secret_access_key: secret.unwrap_or_default().to_owned(),
                }),
                ..Default::default()
            };
            of_operation(&request.into(), None)
        };
        assert_eq!(digest(Some("1234567"), "A"), digest(Some("another one"), "A"));
        assert_ne!(digest(Some("1234567"), "A"), digest(None, "A"));
        assert_ne!(digest(Some("1234567"), "A"), digest(Some("1234567"), "B"));
    }

    #[test]
    fn an_approval_covers_parameters_that_are_not_shown() {
        let digests = |id: &str| {
            let action = keyward_api::actions::Action::named("DeleteAccessKey").unwrap();
            let parameters = [("AccessKeyId".to_owned(), id.to_owned())].into();
            let request = ActionRequest { action, parameters };
            let shown = request.public_parameters();
            (of_guarded_action(&request, &shown), of_fields(action.name(), &shown))
        };
        let (one, other) = (digests("a_hidden_value_1"), digests("a_hidden_value_2"));
        assert!(one.0 != other.0 && one.1 == other.1);
        // Earlier binaries hash only what is shown.
        let (now, earlier) = digests("AKIAIOSFODNN7EXAMPLE");
        assert_eq!(now, earlier);
    }

    #[test]
    fn the_encodings_never_change() {
        let fields = [("b", "2"), ("a", "1")].map(|(name, value)| (name.into(), value.into()));
        let expected = b"\x10keyward approval\x06Invite\x02\x01a\x011\x01b\x012";
        assert_eq!(of_fields("Invite", &fields), sha256(expected));

        let tags = vec![Tag { tag_key: "a".into(), tag_value: "1".into() }];
        let request = Request::TagResource(TagResourceRequest { key_id: "k".into(), tags });
        let expected: [&[u8]; 4] = [
            b"\x10keyward approval\x0bTagResource\x00\x02\x05keyId",
            &sha256(b"\x01k"),
            b"\x04tags",
            &sha256(b"\x01\x01a\x011"),
        ];
        assert_eq!(of_operation(&request, None), sha256(&expected.concat()));
    }
}
