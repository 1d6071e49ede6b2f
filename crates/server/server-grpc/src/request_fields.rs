//! Lists every field of an operator's request, for approvers. The descriptors drive it, so a new
//! field cannot be forgotten.
//!
//! Approvals hash this list, so it is frozen: a name and a value keep their form. A field that has
//! its default value is absent, and so adding one to a message changes nothing.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keyward_authority::{fingerprint, requested_key_sha256};
use keyward_proto::DESCRIPTOR_SET;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

static DESCRIPTORS: LazyLock<FileDescriptorSet> =
    LazyLock::new(|| FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap_or_default());

type Fields = Vec<(String, String)>;

/// Returns the fields of the request of the RPC with this name. The items of a list are `name.1`,
/// `name.2` and so on. `None` if the request has a field of a type that this cannot show.
pub(crate) fn request_fields(rpc: &str, request: &impl Message) -> Option<Fields> {
    let services = DESCRIPTORS.file.iter().flat_map(|file| &file.service);
    let method = services.flat_map(|service| &service.method).find(|one| one.name() == rpc)?;
    let (encoded, mut fields) = (zeroize::Zeroizing::new(request.encode_to_vec()), Vec::new());
    add_fields(&mut fields, "", message_named(method.input_type())?, &encoded)?;
    Some(fields)
}

fn message_named(full_name: &str) -> Option<&'static DescriptorProto> {
    let (package, name) = full_name.strip_prefix('.')?.rsplit_once('.')?;
    let files = DESCRIPTORS.file.iter().filter(|file| file.package() == package);
    files.flat_map(|file| &file.message_type).find(|message| message.name() == name)
}

fn add_fields(
    fields: &mut Fields,
    prefix: &str,
    message: &DescriptorProto,
    mut encoded: &[u8],
) -> Option<()> {
    let mut counts = BTreeMap::<u32, usize>::new();
    while !encoded.is_empty() {
        let (tag, wire_type) = decode_key(&mut encoded).ok()?;
        let field = message.field.iter().find(|field| u32::try_from(field.number()) == Ok(tag))?;
        let (first, rest) = field.name().split_at_checked(1)?;
        let mut name = format!("{prefix}{}{rest}", first.to_lowercase());
        if field.label() == Label::Repeated {
            name = format!("{name}.{}", counts.entry(tag).and_modify(|n| *n += 1).or_insert(1));
        }
        let number = decode_varint(&mut encoded).ok()?;
        let mut bytes: &[u8] = &[];
        if wire_type == WireType::LengthDelimited {
            (bytes, encoded) = encoded.split_at_checked(usize::try_from(number).ok()?)?;
        }
        let value = match (field.r#type(), wire_type) {
            (Type::Bool, WireType::Varint) => (number != 0).to_string(),
            (Type::Uint32 | Type::Uint64, WireType::Varint) => number.to_string(),
            (Type::Int32 | Type::Int64 | Type::Enum, WireType::Varint) => {
                number.cast_signed().to_string()
            }
            (Type::String, _) if !crate::adapters::SECRET_FIELDS.contains(&field.name()) => {
                str::from_utf8(bytes).ok()?.to_owned()
            }
            // The signature of a signing request differs in each attempt, so record its key's hash.
            (Type::Bytes, _) if field.name() == "CertificateSigningRequest" => {
                name = keyward_service::PUBLIC_KEY_FIELD.to_owned();
                requested_key_sha256(bytes).unwrap_or_else(|_| "invalid".to_owned())
            }
            (Type::String | Type::Bytes, _) => {
                format!("SHA-256 {}", hex::encode(fingerprint(bytes)))
            }
            (Type::Message, _) if bytes.is_empty() => "{}".to_owned(),
            (Type::Message, _) => {
                add_fields(fields, &format!("{name}."), message_named(field.type_name())?, bytes)?;
                continue;
            }
            _ => return None,
        };
        fields.push((name, value));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use keyward_api::{Access, RPCS};
    use keyward_proto::v1;

    use super::*;

    fn shown(rpc: &str, request: &impl Message) -> Vec<String> {
        let fields = request_fields(rpc, request).unwrap();
        fields.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn fields_keep_their_form_and_secrets_are_hashed() {
        let keepers = vec!["a,b".to_owned(), String::new()];
        let root = v1::AddRootRequest { node_id: 7, spec: String::new(), keepers };
        assert_eq!(shown("AddRoot", &root), ["nodeId=7", "keepers.1=a,b", "keepers.2="]);
        let share = v1::SubmitShareRequest { share: "abc".to_owned(), ..Default::default() };
        assert_eq!(
            shown("SubmitShare", &share),
            ["share=SHA-256 ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"]
        );
    }

    #[test]
    fn every_field_of_every_change_by_an_operator_can_be_shown() {
        fn check(message: &str) {
            for field in &message_named(message).expect(message).field {
                match field.r#type() {
                    Type::Message => check(field.type_name()),
                    Type::String | Type::Bytes => {}
                    Type::Bool
                    | Type::Uint32
                    | Type::Uint64
                    | Type::Int32
                    | Type::Int64
                    | Type::Enum
                        if field.label() != Label::Repeated => {}
                    other => panic!("{message}.{} has type {other:?}", field.name()),
                }
            }
        }
        let services = || DESCRIPTORS.file.iter().flat_map(|file| &file.service);
        for rpc in RPCS.iter().filter(|rpc| rpc.changes && rpc.access == Access::Operator) {
            let methods = services().flat_map(|service| &service.method);
            let named: Vec<_> = methods.filter(|method| method.name() == rpc.name).collect();
            assert_eq!(named.len(), 1, "{}", rpc.name);
            check(named[0].input_type());
        }
    }
}
