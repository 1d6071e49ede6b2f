//! Managed objects (KMIP 1.4, section 2.2), as the requests and responses of the key service.

use keyward_api::objects::{FORMAT_RAW, HMACS, USAGE_DECRYPT, USAGE_ENCRYPT};
use keyward_api::{CreateObjectRequest, ObjectMetadata, OpenObjectResponse};
use keyward_model::limits::OBJECT_BYTES_MAX;
use prost_types::Timestamp;

use crate::ResultReason::{
    FeatureNotSupported, InvalidField, ItemNotFound, KeyCompressionTypeNotSupported,
    KeyFormatTypeNotSupported,
};
use crate::{Attribute, AttributeKind, Fields, Item, KmipError, Tag, Value};

/// The Key Format Type of a symmetric key inside a structure.
pub const FORMAT_TRANSPARENT: i32 = 7;
/// The Key Compression Type of a point that is not compressed.
const UNCOMPRESSED: i32 = 1;
/// The bits of a usage mask that allow making and verifying a MAC.
const USAGE_MAC: i32 = 0x180;
/// The RNG Algorithm that names no standard. The operating system supplies the randomness.
const RNG_UNSPECIFIED: i32 = 1;

/// Each type of object: its number, its name in the key service, and its tag.
pub const TYPES: [(i32, &str, Tag); 6] = [
    (1, "Certificate", Tag::CERTIFICATE),
    (2, "SymmetricKey", Tag::SYMMETRIC_KEY),
    (3, "PublicKey", Tag::PUBLIC_KEY),
    (4, "PrivateKey", Tag::PRIVATE_KEY),
    (7, "SecretData", Tag::SECRET_DATA),
    (8, "OpaqueObject", Tag::OPAQUE_OBJECT),
];
const STATES: [(i32, &str); 4] =
    [(1, "PreActive"), (2, "Active"), (3, "Deactivated"), (4, "Compromised")];

/// Returns the name of an Object Type that Keyward stores.
#[must_use]
pub fn type_name(number: i32) -> Option<&'static str> {
    TYPES.iter().find(|it| it.0 == number).map(|it| it.1)
}

/// Returns the name of a State other than the destroyed ones.
#[must_use]
pub fn state_name(number: i32) -> Option<&'static str> {
    STATES.iter().find(|it| it.0 == number).map(|it| it.1)
}

fn type_named(name: &str) -> (i32, &'static str, Tag) {
    TYPES.into_iter().find(|it| it.1 == name).unwrap_or(TYPES[5])
}

/// Returns the attributes of an optional Template-Attribute.
pub fn template(payload: Fields<'_>, tag: Tag) -> Result<Vec<Attribute>, KmipError> {
    let template: Fields<'_> = payload.get(tag)?.unwrap_or_default();
    if template.0.iter().any(|item| item.0 == Tag::NAME) {
        return Err(
            ItemNotFound.because("Keyward has no templates: send the attributes themselves")
        );
    }
    Attribute::read_all(template)
}

/// Returns the request that generates an object with these attributes. It lacks the key and the id.
pub fn generation(
    object_type: &str,
    attributes: impl IntoIterator<Item = Attribute>,
) -> Result<CreateObjectRequest, KmipError> {
    let mut r = CreateObjectRequest { object_type: object_type.to_owned(), ..Default::default() };
    for it in attributes {
        it.check_supported()?;
        match (&*it.name, AttributeKind::of(&it.name)) {
            ("Cryptographic Algorithm", _) => r.algorithm = Some(it.value_as()?),
            ("Cryptographic Length", _) => r.length = Some(it.value_as()?),
            ("Cryptographic Usage Mask", _) => r.usage_mask = Some(it.value_as()?),
            ("Sensitive", _) => r.sensitive = it.value_as()?,
            ("Extractable", _) => r.not_extractable = !it.value_as::<bool>()?,
            ("Activation Date", _) => r.activation_date = Some(it.value_as()?),
            ("Process Start Date", _) => r.process_start_date = Some(it.value_as()?),
            ("Protect Stop Date", _) => r.protect_stop_date = Some(it.value_as()?),
            ("Deactivation Date", _) => r.deactivation_date = Some(it.value_as()?),
            ("Object Type", _) if type_name(it.value_as()?) == Some(object_type) => {}
            (name, AttributeKind::OfServer) => {
                return Err(InvalidField
                    .because(format!("only the server sets the attribute {name}: omit it")));
            }
            (_, AttributeKind::Multiple) => it.add_to(&mut r.attributes),
            _ => r.attributes.extend([Attribute { index: 0, ..it }.stored()]),
        }
    }
    if object_type == "SymmetricKey" {
        let is_hmac = r.algorithm.is_some_and(|it| HMACS.contains(&it));
        r.usage_mask.get_or_insert(if is_hmac { USAGE_MAC } else { USAGE_ENCRYPT | USAGE_DECRYPT });
    }
    Ok(r)
}

/// Like [`generation`], for the object in the payload of a Register, or of the response to a Get.
pub fn registration(
    payload: Fields<'_>,
    mut attributes: Vec<Attribute>,
) -> Result<CreateObjectRequest, KmipError> {
    let number: i32 = payload.need(Tag::OBJECT_TYPE)?;
    let (_, name, tag) = TYPES.into_iter().find(|it| it.0 == number).ok_or_else(|| {
        InvalidField.because(
            "Keyward stores keys, secret data, opaque objects and certificates, and no other type",
        )
    })?;
    let object: Fields<'_> = payload.need(tag)?;
    let (data_type, format, content): (_, _, &[u8]) = match tag {
        Tag::CERTIFICATE => {
            (Some(object.need(Tag::CERTIFICATE_TYPE)?), None, object.need(Tag::CERTIFICATE_VALUE)?)
        }
        Tag::OPAQUE_OBJECT => {
            (Some(object.need(Tag::OPAQUE_DATA_TYPE)?), None, object.need(Tag::OPAQUE_DATA_VALUE)?)
        }
        _ => {
            let block: Fields<'_> = object.need(Tag::KEY_BLOCK)?;
            // Compression concerns only points on a curve. pg_tde names a type for its AES keys too.
            if matches!(tag, Tag::PUBLIC_KEY | Tag::PRIVATE_KEY)
                && block.get::<i32>(Tag::KEY_COMPRESSION_TYPE)?.is_some_and(|it| it != UNCOMPRESSED)
            {
                return Err(KeyCompressionTypeNotSupported
                    .because("Keyward stores no compressed keys: send the key uncompressed"));
            }
            let (format, content) = read_key_block(block, &mut attributes)?;
            let data_type = (tag == Tag::SECRET_DATA).then(|| object.need(Tag::SECRET_DATA_TYPE));
            (data_type.transpose()?, Some(format), content)
        }
    };
    if !(1..=OBJECT_BYTES_MAX).contains(&content.len()) {
        let why = format!(
            "an object has 1 to {OBJECT_BYTES_MAX} bytes, and this one has {}",
            content.len()
        );
        return Err(InvalidField.because(why));
    }
    let request = generation(name, attributes)?;
    Ok(CreateObjectRequest { data_type, format, content: content.to_vec(), ..request })
}

/// Returns the format and the key, and adds what else the block says to `attributes`.
fn read_key_block<'a>(
    block: Fields<'a>,
    attributes: &mut Vec<Attribute>,
) -> Result<(i32, &'a [u8]), KmipError> {
    block.refuse(Tag::KEY_WRAPPING_DATA, FeatureNotSupported)?;
    let value: Fields<'_> = block.need(Tag::KEY_VALUE)?;
    attributes.extend(Attribute::read_all(value)?);
    for (tag, name) in [
        (Tag::CRYPTOGRAPHIC_ALGORITHM, "Cryptographic Algorithm"),
        (Tag::CRYPTOGRAPHIC_LENGTH, "Cryptographic Length"),
    ] {
        attributes.extend(block.get::<&Value>(tag)?.map(|it| Attribute::new(name, it.clone())));
    }
    match (block.need(Tag::KEY_FORMAT_TYPE)?, value.need::<&Value>(Tag::KEY_MATERIAL)?) {
        (FORMAT_TRANSPARENT, Value::Structure(items)) => {
            Ok((FORMAT_RAW, Fields(items).need(Tag::KEY)?))
        }
        (format, Value::Bytes(bytes)) if format != FORMAT_TRANSPARENT => Ok((format, bytes)),
        _ => Err(KeyFormatTypeNotSupported
            .because("send the key as a byte string, for example as Raw or PKCS#8")),
    }
}

/// Returns the payload of the response to a Get.
#[must_use]
pub fn managed_object(id: &str, opened: OpenObjectResponse) -> Vec<Item> {
    let number = |tag, number: Option<i32>| number.map(|it| Item(tag, Value::Enumeration(it)));
    let ((object_type, _, tag), content) =
        (type_named(&opened.object_type), Value::bytes(opened.content));
    let data_type = opened.data_type.or(Some(1));
    let fields = match tag {
        Tag::CERTIFICATE => {
            [number(Tag::CERTIFICATE_TYPE, data_type), Some(Item(Tag::CERTIFICATE_VALUE, content))]
        }
        Tag::OPAQUE_OBJECT => {
            [number(Tag::OPAQUE_DATA_TYPE, data_type), Some(Item(Tag::OPAQUE_DATA_VALUE, content))]
        }
        _ => {
            let material = match opened.format {
                Some(FORMAT_TRANSPARENT) => {
                    Item::structure(Tag::KEY_MATERIAL, [Item(Tag::KEY, content)])
                }
                _ => Item(Tag::KEY_MATERIAL, content),
            };
            let block = [
                number(Tag::KEY_FORMAT_TYPE, opened.format.or(Some(FORMAT_RAW))),
                Some(Item::structure(Tag::KEY_VALUE, [material])),
                number(Tag::CRYPTOGRAPHIC_ALGORITHM, opened.algorithm),
                opened.length.map(|it| Item(Tag::CRYPTOGRAPHIC_LENGTH, Value::Integer(it))),
            ];
            let data_type =
                number(Tag::SECRET_DATA_TYPE, data_type.filter(|_| tag == Tag::SECRET_DATA));
            [data_type, Some(Item::structure(Tag::KEY_BLOCK, block.into_iter().flatten()))]
        }
    };
    vec![
        Item(Tag::OBJECT_TYPE, Value::Enumeration(object_type)),
        Item(Tag::UNIQUE_IDENTIFIER, Value::text(id)),
        Item::structure(tag, fields.into_iter().flatten()),
    ]
}

/// Returns all attributes of an object except its Digest, which needs the content.
#[must_use]
pub fn attributes_of(object: &ObjectMetadata) -> Vec<Attribute> {
    let date = |date: Option<Timestamp>| date.map(|it| Value::Date(it.seconds));
    let (object_type, _, tag) = type_named(&object.object_type);
    let generator =
        Value::Structure(vec![Item(Tag::RNG_ALGORITHM, Value::Enumeration(RNG_UNSPECIFIED))]);
    let own = [
        ("Unique Identifier", Some(Value::text(&object.object_id))),
        ("Object Type", Some(Value::Enumeration(object_type))),
        ("Cryptographic Algorithm", object.algorithm.map(Value::Enumeration)),
        ("Cryptographic Length", object.length.map(Value::Integer)),
        ("Cryptographic Usage Mask", object.usage_mask.map(Value::Integer)),
        (
            "Certificate Type",
            object.data_type.filter(|_| tag == Tag::CERTIFICATE).map(Value::Enumeration),
        ),
        ("State", STATES.iter().find(|it| it.1 == object.state).map(|it| Value::Enumeration(it.0))),
        ("Initial Date", date(object.creation_date)),
        ("Last Change Date", date(object.last_change_date)),
        ("Activation Date", date(object.activation_date)),
        ("Process Start Date", date(object.process_start_date)),
        ("Protect Stop Date", date(object.protect_stop_date)),
        ("Deactivation Date", date(object.deactivation_date)),
        ("Compromise Date", date(object.compromise_date)),
        ("Sensitive", Some(Value::Boolean(object.sensitive))),
        ("Always Sensitive", Some(Value::Boolean(object.sensitive))),
        ("Extractable", Some(Value::Boolean(!object.not_extractable))),
        ("Never Extractable", Some(Value::Boolean(object.not_extractable))),
        ("Original Creation Date", date(object.creation_date).filter(|_| object.generated)),
        ("Random Number Generator", object.generated.then_some(generator)),
    ];
    let mut all = Vec::from_iter(
        own.into_iter().filter_map(|(name, value)| Some(Attribute::new(name, value?))),
    );
    // Other protocols can store any name, but must not contradict what Keyward knows and enforces.
    let stored = object.attributes.iter().map(|(name, text)| Attribute::from_stored(name, text));
    let is_free = |it: &Attribute| match AttributeKind::of(&it.name) {
        AttributeKind::Date | AttributeKind::Unsupported => false,
        _ => it.name != "Digest" && all.iter().all(|own| own.name != it.name),
    };
    let stored = Vec::from_iter(stored.filter(is_free));
    all.extend(stored);
    all
}
