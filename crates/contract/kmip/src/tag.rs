//! The tags that Keyward reads or writes (KMIP 1.4, section 9.1.3.1).

use std::fmt;

/// The three bytes that say what an item is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Tag(pub(crate) u32);

macro_rules! tags {
    ($($name:ident = $number:literal,)+) => {
        #[allow(missing_docs, reason = "these are the standard's names")]
        impl Tag {
            $(pub const $name: Self = Self(0x42_0000 + $number);)+
        }

        impl fmt::Debug for Tag {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match *self {
                    $(Self::$name => f.write_str(stringify!($name)),)+
                    Self(number) => write!(f, "tag {number:#08x}"),
                }
            }
        }
    };
}

tags! {
    ATTRIBUTE = 0x08,
    ATTRIBUTE_INDEX = 0x09,
    ATTRIBUTE_NAME = 0x0a,
    ATTRIBUTE_VALUE = 0x0b,
    BATCH_COUNT = 0x0d,
    BATCH_ERROR_CONTINUATION_OPTION = 0x0e,
    BATCH_ITEM = 0x0f,
    BLOCK_CIPHER_MODE = 0x11,
    CERTIFICATE = 0x13,
    CERTIFICATE_TYPE = 0x1d,
    CERTIFICATE_VALUE = 0x1e,
    COMMON_TEMPLATE_ATTRIBUTE = 0x1f,
    COMPROMISE_OCCURRENCE_DATE = 0x21,
    CRITICALITY_INDICATOR = 0x26,
    CRYPTOGRAPHIC_ALGORITHM = 0x28,
    CRYPTOGRAPHIC_LENGTH = 0x2a,
    CRYPTOGRAPHIC_PARAMETERS = 0x2b,
    DIGEST_VALUE = 0x35,
    HASHING_ALGORITHM = 0x38,
    IV_COUNTER_NONCE = 0x3d,
    KEY = 0x3f,
    KEY_BLOCK = 0x40,
    KEY_COMPRESSION_TYPE = 0x41,
    KEY_FORMAT_TYPE = 0x42,
    KEY_MATERIAL = 0x43,
    KEY_VALUE = 0x45,
    KEY_WRAPPING_DATA = 0x46,
    KEY_WRAPPING_SPECIFICATION = 0x47,
    LINK_TYPE = 0x4b,
    LINKED_OBJECT_IDENTIFIER = 0x4c,
    MAXIMUM_ITEMS = 0x4f,
    MAXIMUM_RESPONSE_SIZE = 0x50,
    MESSAGE_EXTENSION = 0x51,
    NAME = 0x53,
    NAME_TYPE = 0x54,
    NAME_VALUE = 0x55,
    OBJECT_TYPE = 0x57,
    OPAQUE_DATA_TYPE = 0x59,
    OPAQUE_DATA_VALUE = 0x5a,
    OPAQUE_OBJECT = 0x5b,
    OPERATION = 0x5c,
    PADDING_METHOD = 0x5f,
    PRIVATE_KEY = 0x64,
    PRIVATE_KEY_TEMPLATE_ATTRIBUTE = 0x65,
    PRIVATE_KEY_UNIQUE_IDENTIFIER = 0x66,
    PROTOCOL_VERSION = 0x69,
    PROTOCOL_VERSION_MAJOR = 0x6a,
    PROTOCOL_VERSION_MINOR = 0x6b,
    PUBLIC_KEY = 0x6d,
    PUBLIC_KEY_TEMPLATE_ATTRIBUTE = 0x6e,
    PUBLIC_KEY_UNIQUE_IDENTIFIER = 0x6f,
    QUERY_FUNCTION = 0x74,
    REQUEST_HEADER = 0x77,
    REQUEST_MESSAGE = 0x78,
    REQUEST_PAYLOAD = 0x79,
    RESPONSE_HEADER = 0x7a,
    RESPONSE_MESSAGE = 0x7b,
    RESPONSE_PAYLOAD = 0x7c,
    RESULT_MESSAGE = 0x7d,
    RESULT_REASON = 0x7e,
    RESULT_STATUS = 0x7f,
    REVOCATION_REASON = 0x81,
    REVOCATION_REASON_CODE = 0x82,
    SECRET_DATA = 0x85,
    SECRET_DATA_TYPE = 0x86,
    SERVER_INFORMATION = 0x88,
    STORAGE_STATUS_MASK = 0x8e,
    SYMMETRIC_KEY = 0x8f,
    TEMPLATE_ATTRIBUTE = 0x91,
    TIME_STAMP = 0x92,
    UNIQUE_BATCH_ITEM_ID = 0x93,
    UNIQUE_IDENTIFIER = 0x94,
    VENDOR_IDENTIFICATION = 0x9d,
    OBJECT_GROUP_MEMBER = 0xac,
    DATA = 0xc2,
    RANDOM_IV = 0xc5,
    IV_LENGTH = 0xcd,
    TAG_LENGTH = 0xce,
    OFFSET_ITEMS = 0xd4,
    LOCATED_ITEMS = 0xd5,
    CORRELATION_VALUE = 0xd6,
    INIT_INDICATOR = 0xd7,
    FINAL_INDICATOR = 0xd8,
    RNG_ALGORITHM = 0xda,
    AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA = 0xfe,
    AUTHENTICATED_ENCRYPTION_TAG = 0xff,
}
