//! The calls of a load in gRPC.

use crate::CallFailure;
use std::sync::Arc;

use keyward_client::{Client, DataPlane, Retry};
use keyward_model::{KeySpec, KeyUsage};
use keyward_proto::v1;
use keyward_proto::v1::stream_request::Call as StreamCall;
use keyward_proto::v1::stream_response::Outcome;

use crate::call::{
    Attempts, Call, Context, DATA_KEY_SPEC, DELETION_DAYS, DESCRIPTION, KeyInfo, RANDOM_BYTES,
    Reply, new_description, wrong_response,
};

/// A client for unary calls, or with one stream.
pub(crate) struct GrpcClient {
    pub client: Arc<Client>,
    pub stream: Option<DataPlane>,
}

impl GrpcClient {
    pub async fn call(
        &self,
        call: Call<'_>,
        context: &Context,
        attempts: Attempts,
    ) -> Result<Reply, CallFailure> {
        let retry = if call.changes() { Retry::IfUnsent } else { Retry::Safe };
        // Makes a unary call. With the name of its operation, it prefers the stream.
        macro_rules! send {
            ($request:expr) => {
                match attempts {
                    Attempts::One => self.client.call_once($request).await?,
                    Attempts::UntilTimeout => self.client.call_with(retry, $request).await?,
                }
            };
            ($operation:ident, $request:expr) => {
                match self.stream.as_ref().filter(|_| attempts == Attempts::One) {
                    Some(stream) => match stream.call_once(StreamCall::$operation($request)).await?
                    {
                        Outcome::$operation(response) => response,
                        _ => return Err(wrong_response("its type does not match the operation")),
                    },
                    None => send!($request),
                }
            };
        }
        let mut reply = Reply::default();
        match call {
            Call::Encrypt { key, plaintext } => {
                let request = v1::EncryptRequest {
                    encryption_context: context.clone(),
                    key_id: key.into(),
                    plaintext: plaintext.into(),
                    ..Default::default()
                };
                reply.blob = send!(Encrypt, request).ciphertext_blob;
            }
            Call::Decrypt { ciphertext } => {
                let request = v1::DecryptRequest {
                    encryption_context: context.clone(),
                    ciphertext_blob: ciphertext.into(),
                    ..Default::default()
                };
                reply.plaintext = send!(Decrypt, request).plaintext;
            }
            Call::ReEncrypt { ciphertext, destination } => {
                let request = v1::ReEncryptRequest {
                    source_encryption_context: context.clone(),
                    destination_encryption_context: context.clone(),
                    ciphertext_blob: ciphertext.into(),
                    destination_key_id: destination.into(),
                    ..Default::default()
                };
                reply.blob = send!(ReEncrypt, request).ciphertext_blob;
            }
            Call::GenerateDataKey { key } => {
                let request = v1::GenerateDataKeyRequest {
                    encryption_context: context.clone(),
                    key_id: key.into(),
                    key_spec: Some(DATA_KEY_SPEC.into()),
                    ..Default::default()
                };
                let response = send!(GenerateDataKey, request);
                (reply.blob, reply.plaintext) = (response.ciphertext_blob, response.plaintext);
            }
            Call::GenerateDataKeyWithoutPlaintext { key } => {
                let request = v1::GenerateDataKeyWithoutPlaintextRequest {
                    encryption_context: context.clone(),
                    key_id: key.into(),
                    key_spec: Some(DATA_KEY_SPEC.into()),
                    ..Default::default()
                };
                let response = send!(GenerateDataKeyWithoutPlaintext, request);
                reply.blob = response.ciphertext_blob;
            }
            Call::GenerateRandom => {
                let request = v1::GenerateRandomRequest {
                    number_of_bytes: Some(RANDOM_BYTES.into()),
                    custom_key_store_id: None,
                };
                reply.plaintext = send!(GenerateRandom, request).plaintext;
            }
            Call::Sign { key, algorithm, message } => {
                let request = v1::SignRequest {
                    key_id: key.into(),
                    signing_algorithm: algorithm.into(),
                    message: message.into(),
                    ..Default::default()
                };
                reply.blob = send!(request).signature;
            }
            Call::Verify { key, algorithm, message, signature } => {
                let request = v1::VerifyRequest {
                    key_id: key.into(),
                    signing_algorithm: algorithm.into(),
                    message: message.into(),
                    signature: signature.into(),
                    ..Default::default()
                };
                reply.valid = send!(request).signature_valid;
            }
            Call::GenerateMac { key, algorithm, message } => {
                let request = v1::GenerateMacRequest {
                    key_id: key.into(),
                    mac_algorithm: algorithm.into(),
                    message: message.into(),
                    ..Default::default()
                };
                reply.blob = send!(request).mac;
            }
            Call::VerifyMac { key, algorithm, message, mac } => {
                let request = v1::VerifyMacRequest {
                    key_id: key.into(),
                    mac_algorithm: algorithm.into(),
                    message: message.into(),
                    mac: mac.into(),
                    ..Default::default()
                };
                reply.valid = send!(request).mac_valid;
            }
            Call::DescribeKey { key } => {
                let request = v1::DescribeKeyRequest { key_id: key.into(), ..Default::default() };
                reply.key = send!(request).key_metadata.map(key_info).map(Box::new);
            }
            Call::ListKeys => {
                let request = v1::ListKeysRequest { limit: Some(1), ..Default::default() };
                send!(request);
            }
            Call::UpdateKeyDescription { key } => {
                let request = v1::UpdateKeyDescriptionRequest {
                    key_id: key.into(),
                    description: new_description(),
                };
                send!(request);
            }
            Call::CreateKey { spec, usage } => {
                let request = v1::CreateKeyRequest {
                    description: Some(DESCRIPTION.into()),
                    key_spec: Some(spec.name().into()),
                    key_usage: Some(usage.name().into()),
                    ..Default::default()
                };
                reply.key = send!(request).key_metadata.map(key_info).map(Box::new);
            }
            Call::ScheduleKeyDeletion { key } => {
                let request = v1::ScheduleKeyDeletionRequest {
                    key_id: key.into(),
                    pending_window_in_days: Some(DELETION_DAYS),
                };
                send!(request);
            }
        }
        Ok(reply)
    }
}

fn key_info(key: v1::KeyMetadata) -> KeyInfo {
    KeyInfo {
        id: key.key_id,
        account: key.aws_account_id,
        spec: KeySpec::named(&key.key_spec),
        usage: KeyUsage::named(&key.key_usage),
    }
}
