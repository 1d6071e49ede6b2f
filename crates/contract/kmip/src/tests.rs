use std::collections::BTreeMap;

use crate::object::{managed_object, registration, template};
use crate::*;

fn all_types() -> Vec<Value> {
    vec![
        Value::Integer(-8),
        Value::LongInteger(1 << 40),
        Value::BigInteger(vec![1; 16].into()),
        Value::Enumeration(i32::MIN),
        Value::Boolean(true),
        Value::text("Zoë"),
        Value::text("#00"),
        Value::text("a\0b"),
        Value::bytes([1, 2, 3]),
        Value::Date(1_800_000_000),
        Value::Interval(3600),
        Value::Structure(vec![Item(Tag::DATA, Value::bytes([]))]),
    ]
}

fn register(object_type: &str) -> Item {
    let opened = keyward_api::OpenObjectResponse {
        content: b"a secret".to_vec(),
        object_type: object_type.to_owned(),
        algorithm: Some(3),
        length: Some(64),
        ..Default::default()
    };
    let custom = all_types().into_iter().map(|value| Attribute::new("x-own", value));
    let attributes = custom.chain([Attribute::plain_name("disk")]).map(Attribute::item);
    let mut payload = managed_object("1", opened);
    payload[1] = Item::structure(Tag::TEMPLATE_ATTRIBUTE, attributes);
    one_request(Version(2), Operation::Register, payload)
}

fn read_registration(item: &Item) -> Result<keyward_api::CreateObjectRequest, KmipError> {
    let (_, payload) = RequestMessage::read(item)?.batch[0].operation()?;
    registration(payload, template(payload, Tag::TEMPLATE_ATTRIBUTE)?)
}

#[test]
fn an_item_is_its_tag_type_length_and_padded_value() {
    let item = Item::structure(
        Tag::NAME,
        [Item(Tag::NAME_VALUE, Value::text("abc")), Item(Tag::NAME_TYPE, Value::Enumeration(1))],
    );
    let expected =
        "4200530100000020 4200550700000003 6162630000000000 4200540500000004 0000000100000000";
    assert_eq!(hex::encode(item.encode()), expected.replace(' ', ""));
    assert_eq!(item.size(), 40);
}

#[test]
fn every_value_survives_in_an_objects_attributes() {
    for name in ["x-own", "Name"] {
        let mut stored = BTreeMap::new();
        let values = all_types()
            .into_iter()
            .chain([Attribute::plain_name("#disk").value, Attribute::plain_name("disk").value]);
        let values = Vec::from_iter(values);
        values.iter().for_each(|value| Attribute::new(name, value.clone()).add_to(&mut stored));
        assert!(stored.values().all(|text| !text.contains('\0')));
        let mut read =
            Vec::from_iter(stored.iter().map(|(name, text)| Attribute::from_stored(name, text)));
        read.sort_by_key(|it| it.index);
        assert_eq!(Vec::from_iter(read.into_iter().map(|it| it.value)), values);
    }
}

#[test]
fn every_type_of_object_is_read_as_it_is_written() {
    for (_, name, _) in object::TYPES {
        let request = read_registration(&register(name)).unwrap();
        assert_eq!((&*request.object_type, &*request.content), (name, &b"a secret"[..]));
        assert_eq!(request.attributes["Name"], "disk");
    }
}

#[test]
fn nesting_and_size_have_limits() {
    let nested = |depth| {
        (0..depth).fold(Item(Tag::DATA, Value::Integer(1)), |inner, _| {
            Item::structure(Tag::DATA, [inner])
        })
    };
    assert!(Item::decode(&nested(12).encode()).is_ok());
    assert_eq!(
        Item::decode(&nested(13).encode()).unwrap_err().reason,
        ResultReason::InvalidMessage
    );
    let length = |bytes: usize| {
        let head = (0x4200_7801_0000_0000 + bytes as u64).to_be_bytes();
        message_length(&head, Tag::REQUEST_MESSAGE, MESSAGE_BYTES_MAX).ok()
    };
    assert_eq!(length(MESSAGE_BYTES_MAX - 8), Some(MESSAGE_BYTES_MAX));
    assert_eq!(length(MESSAGE_BYTES_MAX), None);
}

#[test]
fn no_value_is_printed() {
    let printed = format!("{:?}", register("SecretData"));
    assert!(printed.contains("KEY_MATERIAL, 8 bytes") && !printed.contains("disk"), "{printed}");
}

#[test]
fn fuzz_kmip_messages() {
    let samples = object::TYPES.map(|(_, name, _)| register(name).encode().to_vec());
    fuzz::fuzz(&samples, |bytes| {
        let Ok(item) = Item::decode(bytes) else { return false };
        let encoded = item.encode();
        assert_eq!((encoded.len(), encoded.capacity()), (bytes.len(), bytes.len()));
        assert_eq!(Item::decode(&encoded).unwrap(), item);
        assert!(
            Version::for_answer_to(&item) <= Version::LATEST
                && one_result(&item).is_err() | (item.0 == Tag::RESPONSE_MESSAGE)
        );
        read_registration(&item).is_ok()
    });
}
