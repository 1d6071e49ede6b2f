//! Encrypt and Decrypt.

use keyward_api::objects::AES;
use keyward_api::{
    DecryptWithObjectRequest, DecryptWithObjectResponse, EncryptWithObjectRequest,
    EncryptWithObjectResponse,
};
use keyward_kmip::ResultReason::{
    CryptographicFailure, FeatureNotSupported, GeneralFailure, InvalidField, InvalidMessage,
    ItemNotFound,
};
use keyward_kmip::object::attributes_of;
use keyward_kmip::{Fields, Item, KmipError, Tag, Value, Version};
use zeroize::Zeroizing;

use crate::session::{Payload, Session, id_item, random_bytes};

const MODE_CBC: i32 = 1;
const MODE_GCM: i32 = 9;
const PADDING_NONE: i32 = 1;
const PADDING_PKCS5: i32 = 3;
const GCM: &str = "GCM";
const TAG_BYTES: i32 = 16;
/// Before this version, GCM's tag has no field, and follows the data.
const TAG_FIELD: Version = Version(4);

/// What the Cryptographic Parameters say.
#[derive(Clone, Copy)]
struct Parameters {
    mode: &'static str,
    tag_length: Option<i32>,
    wants_iv: bool,
}

/// An encryption with GCM in several parts. The HSM keeps no state, so each part encrypts all data
/// so far. Only the tag of the last part leaves the node.
pub(crate) struct Stream {
    correlation: [u8; 16],
    id: String,
    parameters: Parameters,
    iv: Vec<u8>,
    additional_data: Vec<u8>,
    data: Zeroizing<Vec<u8>>,
}

impl Parameters {
    fn read(fields: Fields<'_>) -> Result<Self, KmipError> {
        let is_aes = fields.get::<i32>(Tag::CRYPTOGRAPHIC_ALGORITHM)?.is_none_or(|it| it == AES);
        let (mode, iv_bits) = match (
            fields.get(Tag::BLOCK_CIPHER_MODE)?,
            fields.get(Tag::PADDING_METHOD)?.unwrap_or(PADDING_NONE),
        ) {
            (Some(MODE_GCM), PADDING_NONE) if is_aes => (GCM, 96),
            (Some(MODE_CBC), PADDING_NONE) if is_aes => ("CBC", 128),
            (Some(MODE_CBC), PADDING_PKCS5) if is_aes => ("CBC_PKCS5", 128),
            _ => return Err(FeatureNotSupported.because(
                "Keyward encrypts with AES in GCM, or in CBC with PKCS5 or no padding: choose one",
            )),
        };
        let tag_length = fields.get(Tag::TAG_LENGTH)?;
        if tag_length.is_some_and(|it| !(12..=TAG_BYTES).contains(&it)) {
            // This is the reason that OASIS's cases expect.
            return Err(GeneralFailure.because("the Tag Length must be 12 to 16 bytes"));
        }
        let wants_iv = fields.get(Tag::RANDOM_IV)?.unwrap_or(false);
        if wants_iv && fields.get::<i32>(Tag::IV_LENGTH)?.is_some_and(|bits| bits != iv_bits) {
            return Err(
                InvalidField.because(format!("a random IV for this mode has {iv_bits} bits"))
            );
        }
        Ok(Self { mode, tag_length, wants_iv })
    }
}

fn bytes(payload: Fields<'_>, tag: Tag) -> Result<&[u8], KmipError> {
    Ok(payload.get(tag)?.unwrap_or_default())
}

/// Returns whether more parts follow this one.
fn is_continued(payload: Fields<'_>) -> Result<bool, KmipError> {
    let is_part = payload.get(Tag::INIT_INDICATOR)?.unwrap_or(false)
        || !bytes(payload, Tag::CORRELATION_VALUE)?.is_empty();
    Ok(is_part && !payload.get(Tag::FINAL_INDICATOR)?.unwrap_or(false))
}

fn missing_iv() -> KmipError {
    InvalidMessage.because("the IV is missing: send one, or when encrypting, set Random IV")
}

impl Session {
    /// Returns the parameters of the request, or else those of the object.
    async fn parameters(&self, id: &str, payload: Fields<'_>) -> Result<Parameters, KmipError> {
        if let Some(fields) = payload.get(Tag::CRYPTOGRAPHIC_PARAMETERS)? {
            return Parameters::read(fields);
        }
        let own = attributes_of(&self.describe(id).await?)
            .into_iter()
            .find(|it| it.name == "Cryptographic Parameters");
        let own = own.ok_or_else(|| {
            InvalidField.because("neither the request nor the object has Cryptographic Parameters")
        })?;
        Parameters::read(own.value_as()?)
    }

    /// Returns the encryption that a request begins or continues.
    async fn stream_of(&mut self, payload: Fields<'_>) -> Result<Stream, KmipError> {
        let (correlation, iv) =
            (bytes(payload, Tag::CORRELATION_VALUE)?, bytes(payload, Tag::IV_COUNTER_NONCE)?);
        if !correlation.is_empty() {
            let stream = self.stream.take_if(|it| it.correlation == correlation);
            return stream.ok_or_else(|| {
                ItemNotFound.because(
                    "this connection has no encryption in progress with that Correlation Value",
                )
            });
        }
        let id = self.object_id(payload)?;
        let parameters = self.parameters(&id, payload).await?;
        if iv.is_empty() && !parameters.wants_iv {
            return Err(missing_iv());
        }
        let (iv, additional_data, data) = (iv.to_vec(), Vec::new(), Zeroizing::default());
        Ok(Stream { correlation: random_bytes(), id, parameters, iv, additional_data, data })
    }

    pub(crate) async fn encrypt(&mut self, payload: Fields<'_>) -> Payload {
        let (mut stream, is_continued) = (self.stream_of(payload).await?, is_continued(payload)?);
        if is_continued && stream.parameters.mode != GCM {
            return Err(FeatureNotSupported
                .because("only GCM encrypts in several parts: send all data at once"));
        }
        let done = stream.data.len();
        stream.data = [&stream.data, bytes(payload, Tag::DATA)?].concat().into();
        stream
            .additional_data
            .extend(bytes(payload, Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)?);
        let request = EncryptWithObjectRequest {
            key_id: self.key_id(),
            object_id: stream.id.clone(),
            mode: stream.parameters.mode.to_owned(),
            data: stream.data.to_vec(),
            iv: stream.iv.clone(),
            additional_data: stream.additional_data.clone(),
            tag_length: stream.parameters.tag_length,
        };
        let EncryptWithObjectResponse { mut data, iv, mut tag, .. } = self.call(request).await?;
        data.drain(..done);
        if !is_continued && self.version < TAG_FIELD {
            data.append(&mut tag);
        }
        let mut items = vec![id_item(&stream.id), Item(Tag::DATA, Value::bytes(data))];
        if stream.iv.is_empty() {
            items.push(Item(Tag::IV_COUNTER_NONCE, Value::bytes(&*iv)));
        }
        if is_continued {
            items.push(Item(Tag::CORRELATION_VALUE, Value::bytes(stream.correlation)));
            self.stream = Some(Stream { iv, ..stream });
        } else if !tag.is_empty() {
            items.push(Item(Tag::AUTHENTICATED_ENCRYPTION_TAG, Value::bytes(tag)));
        }
        Ok(items)
    }

    pub(crate) async fn decrypt(&self, payload: Fields<'_>) -> Payload {
        payload.refuse(Tag::CORRELATION_VALUE, FeatureNotSupported)?;
        if is_continued(payload)? {
            return Err(FeatureNotSupported.because("Keyward returns no plaintext before it has verified all of it: send all data at once"));
        }
        let id = self.object_id(payload)?;
        let Parameters { mode, tag_length, .. } = self.parameters(&id, payload).await?;
        let (iv, data) = (bytes(payload, Tag::IV_COUNTER_NONCE)?, bytes(payload, Tag::DATA)?);
        if iv.is_empty() {
            return Err(missing_iv());
        }
        let (data, tag) = match bytes(payload, Tag::AUTHENTICATED_ENCRYPTION_TAG)? {
            [] if mode == GCM && self.version < TAG_FIELD => {
                let end = data.len().checked_sub(tag_length.unwrap_or(TAG_BYTES) as usize);
                data.split_at(end.ok_or_else(|| {
                    CryptographicFailure.because("the data is shorter than its tag")
                })?)
            }
            tag => (data, tag),
        };
        let request = DecryptWithObjectRequest {
            key_id: self.key_id(),
            object_id: id.clone(),
            mode: mode.to_owned(),
            data: data.to_vec(),
            iv: iv.to_vec(),
            additional_data: bytes(payload, Tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA)?
                .to_vec(),
            tag_length,
            tag: tag.to_vec(),
        };
        let DecryptWithObjectResponse { data, .. } = self.call(request).await?;
        Ok(vec![id_item(id), Item(Tag::DATA, Value::bytes(data))])
    }
}
