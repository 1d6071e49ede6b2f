//! The requests to a module's process, and their parts. Both sides run the same binary, so the
//! encoding has no version.

use std::ffi::c_ulong;

use cryptoki::object::Attribute;
use serde::{Deserialize, Serialize};

use super::Error;

#[derive(Serialize, Deserialize)]
pub(super) enum Request<'a> {
    Load,
    Tokens,
    TokenInfo {
        slot: u64,
    },
    Mechanisms {
        slot: u64,
    },
    /// The session belongs to the channel of this request, and ends with it.
    Open {
        slot: u64,
        writes: bool,
    },
    Close,
    #[serde(borrow)]
    InSession(Call<'a>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Call<'a> {
    Info,
    LogIn(&'a [u8]),
    LogOut,
    Random(u16),
    Find(Template<'a>),
    Attributes(ObjectHandle, Vec<c_ulong>),
    Create(Template<'a>),
    Destroy(ObjectHandle),
    Generate(Mechanism<'a>, Template<'a>),
    GeneratePair(Mechanism<'a>, Template<'a>, Template<'a>),
    Encrypt(Mechanism<'a>, ObjectHandle, &'a [u8]),
    Decrypt(Mechanism<'a>, ObjectHandle, &'a [u8]),
    Sign(Mechanism<'a>, ObjectHandle, &'a [u8]),
    Wrap(Mechanism<'a>, ObjectHandle, ObjectHandle),
    Unwrap(Mechanism<'a>, ObjectHandle, &'a [u8], Template<'a>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectHandle(pub(super) c_ulong);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Digest {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Mechanism<'a> {
    AesKeyGen,
    /// AES-GCM with a 128-bit tag.
    AesGcm {
        iv: &'a [u8],
        aad: &'a [u8],
    },
    AesKeyWrap,
    AesKeyWrapPad,
    RsaPkcsKeyPairGen,
    RsaPkcs,
    RsaPkcsOaep(Digest),
    /// RSA-PSS with a salt as long as the digest.
    RsaPkcsPss(Digest),
    EccKeyPairGen,
    Ecdsa,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TokenInfo {
    pub(crate) label: String,
    pub(crate) manufacturer: String,
    pub(crate) model: String,
    pub(crate) serial: String,
    pub(crate) login_required: bool,
    pub(crate) pin: PinFlags,
}

/// The flags of a token about its failed logins (PKCS#11 3.1, section 3.2, `CK_TOKEN_INFO`).
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PinFlags {
    pub(crate) count_low: bool,
    pub(crate) final_try: bool,
    pub(crate) locked: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SessionInfo {
    pub(crate) is_logged_in: bool,
    pub(crate) writes: bool,
}

/// Attributes. They borrow their bytes, so a secret gets no further copy.
#[derive(Serialize, Deserialize)]
pub(super) struct Template<'a>(#[serde(borrow)] Vec<Entry<'a>>);

macro_rules! attributes {
    (flags: $($flag:ident)+; numbers: $($number:ident)+; kinds: $($kind:ident)+; bytes: $($bytes:ident)+) => {
        #[derive(Serialize, Deserialize)]
        enum Entry<'a> {
            $($flag(bool),)+
            $($number(c_ulong),)+
            $($kind(c_ulong),)+
            $($bytes(&'a [u8]),)+
        }

        impl<'a> Template<'a> {
            pub(super) fn new(attributes: &'a [Attribute]) -> Result<Self, Error> {
                let entry = |attribute: &'a Attribute| match attribute {
                    $(Attribute::$flag(value) => Ok(Entry::$flag(*value)),)+
                    $(Attribute::$number(value) => Ok(Entry::$number(**value)),)+
                    $(Attribute::$kind(value) => Ok(Entry::$kind(**value)),)+
                    $(Attribute::$bytes(value) => Ok(Entry::$bytes(value)),)+
                    _ => Err(Error::NotSupported),
                };
                attributes.iter().map(entry).collect::<Result<_, _>>().map(Self)
            }

            pub(super) fn attributes(&self) -> Result<Vec<Attribute>, Error> {
                let attribute = |entry: &Entry<'_>| Ok(match *entry {
                    $(Entry::$flag(value) => Attribute::$flag(value),)+
                    $(Entry::$number(value) => Attribute::$number(value.into()),)+
                    $(Entry::$kind(value) => Attribute::$kind(value.try_into()?),)+
                    $(Entry::$bytes(value) => Attribute::$bytes(value.to_vec()),)+
                });
                self.0.iter().map(attribute).collect()
            }
        }
    };
}

attributes! {
    flags: Token Private Sensitive Extractable Encrypt Decrypt Wrap Unwrap Sign Verify Derive;
    numbers: ValueLen ModulusBits;
    kinds: Class KeyType;
    bytes: Id Label Value Modulus PublicExponent EcParams EcPoint
}
