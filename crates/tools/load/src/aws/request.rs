//! The bodies of requests, in AWS JSON 1.1.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::HeaderValue;
use serde_json::json;

use crate::call::{
    Call, Context, DATA_KEY_SPEC, DELETION_DAYS, DESCRIPTION, RANDOM_BYTES, new_description,
};

/// The parts of a request that do not depend on the caller, the endpoint or the time.
pub(crate) struct Request {
    /// The value of `X-Amz-Target`.
    pub target: HeaderValue,
    pub body: Bytes,
    /// The value of `Content-Length`.
    pub length: HeaderValue,
    /// The SHA-256 of the body, in hexadecimal digits.
    pub hash: [u8; 64],
    pub changes: bool,
}

macro_rules! encode {
    ($operation:ident $members:tt) => {
        (concat!("TrentService.", stringify!($operation)), json!($members))
    };
}

impl Request {
    pub fn new(call: Call<'_>, context: &Context) -> Self {
        let blob = |bytes: &[u8]| STANDARD.encode(bytes);
        let (target, mut body) = match call {
            Call::Encrypt { key, plaintext } => {
                encode!(Encrypt { "KeyId": key, "Plaintext": blob(plaintext) })
            }
            Call::Decrypt { ciphertext } => encode!(Decrypt { "CiphertextBlob": blob(ciphertext) }),
            Call::ReEncrypt { ciphertext, destination } => encode!(ReEncrypt {
                "CiphertextBlob": blob(ciphertext), "DestinationKeyId": destination
            }),
            Call::GenerateDataKey { key } => {
                encode!(GenerateDataKey { "KeyId": key, "KeySpec": DATA_KEY_SPEC })
            }
            Call::GenerateDataKeyWithoutPlaintext { key } => {
                encode!(GenerateDataKeyWithoutPlaintext { "KeyId": key, "KeySpec": DATA_KEY_SPEC })
            }
            Call::GenerateRandom => encode!(GenerateRandom { "NumberOfBytes": RANDOM_BYTES }),
            Call::Sign { key, algorithm, message } => encode!(Sign {
                "KeyId": key, "SigningAlgorithm": algorithm, "Message": blob(message)
            }),
            Call::Verify { key, algorithm, message, signature } => encode!(Verify {
                "KeyId": key, "SigningAlgorithm": algorithm, "Message": blob(message),
                "Signature": blob(signature)
            }),
            Call::GenerateMac { key, algorithm, message } => encode!(GenerateMac {
                "KeyId": key, "MacAlgorithm": algorithm, "Message": blob(message)
            }),
            Call::VerifyMac { key, algorithm, message, mac } => encode!(VerifyMac {
                "KeyId": key, "MacAlgorithm": algorithm, "Message": blob(message), "Mac": blob(mac)
            }),
            Call::DescribeKey { key } => encode!(DescribeKey { "KeyId": key }),
            Call::ListKeys => encode!(ListKeys { "Limit": 1 }),
            Call::UpdateKeyDescription { key } => {
                encode!(UpdateKeyDescription { "KeyId": key, "Description": new_description() })
            }
            Call::CreateKey { spec, usage } => encode!(CreateKey {
                "Description": DESCRIPTION, "KeySpec": spec.name(), "KeyUsage": usage.name()
            }),
            Call::ScheduleKeyDeletion { key } => {
                encode!(ScheduleKeyDeletion { "KeyId": key, "PendingWindowInDays": DELETION_DAYS })
            }
        };
        match call {
            _ if context.is_empty() => {}
            Call::ReEncrypt { .. } => {
                body["SourceEncryptionContext"] = json!(context);
                body["DestinationEncryptionContext"] = json!(context);
            }
            Call::Encrypt { .. }
            | Call::Decrypt { .. }
            | Call::GenerateDataKey { .. }
            | Call::GenerateDataKeyWithoutPlaintext { .. } => {
                body["EncryptionContext"] = json!(context)
            }
            _ => {}
        }
        let body = body.to_string().into_bytes().into_boxed_slice();
        Self {
            target: HeaderValue::from_static(target),
            length: body.len().into(),
            hash: keyward_sigv4::sha256_digits(&body),
            body: body.into(),
            changes: call.changes(),
        }
    }
}
