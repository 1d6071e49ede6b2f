//! Data keys and Bucket Keys. For `aws:kms`, the server calls KMS as the caller. For `AES256`, it
//! calls as itself, with the managed key of the bucket's owner.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use s3s::{S3Result, s3_error};
use serde::Deserialize;
use serde_json::json;

use crate::cache::Cache;
use crate::config::Secret;
use crate::format::{Codec, DataKey};
use crate::keyward::{Caller, Keyward, unreadable};
use crate::operations::{AWS_KMS, SSE, SSE_BUCKET_KEY, SSE_CONTEXT, SSE_KEY_ID};
use crate::request::{Request, arn};
use crate::store::{Bucket, DefaultEncryption, Envelope, Pairs};

const MANAGED_KEY: &str = "alias/aws/s3";
const CONTEXT_KEY: &str = "aws:s3:arn";
/// Keyward lets the server use a managed key under its own identity only if the encryption context
/// has this pair.
const MARK: (&str, &str) = ("keyward:owner", "service");

fn is_marked(context: &Pairs) -> bool {
    context.get(MARK.0).is_some_and(|value| value == MARK.1)
}

impl Envelope {
    pub fn is_aes256(&self) -> bool {
        is_marked(&self.context)
    }
}

/// The encryption of a new object.
struct Choice {
    key_id: String,
    bucket_key: bool,
    context: Pairs,
}

/// A response of GenerateDataKey or Decrypt.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyResponse {
    key_id: String,
    plaintext: Secret,
    ciphertext_blob: Option<String>,
}

impl KeyResponse {
    fn codec(&self, path: String) -> S3Result<Codec> {
        let key =
            DataKey::new(BASE64_STANDARD.decode(&self.plaintext.0).map_err(unreadable)?.into());
        Ok(Codec { path, key: Some(key) })
    }
}

pub struct Keys {
    keyward: Arc<Keyward>,
    bucket_keys: Cache<Arc<KeyResponse>>,
    /// The default of the buckets that have none of their own.
    fallback: Option<DefaultEncryption>,
}

impl Keys {
    pub fn new(
        keyward: Arc<Keyward>,
        bucket_key_lifetime: Duration,
        fallback: Option<DefaultEncryption>,
    ) -> Self {
        Self { keyward, bucket_keys: Cache::new(bucket_key_lifetime), fallback }
    }

    /// Returns how a bucket encrypts an object whose request does not say.
    pub fn default_of<'a>(&'a self, bucket: &'a Bucket) -> Option<&'a DefaultEncryption> {
        bucket.encryption.as_ref().or(self.fallback.as_ref())
    }

    pub fn remove_expired(&self, now: Duration) {
        self.bucket_keys.remove_expired(now);
    }

    /// Returns the key for a new object, as the request or the bucket's default asks.
    pub async fn create(
        &self,
        caller: &Caller,
        bucket: &Bucket,
        request: &Request,
    ) -> S3Result<(Codec, Option<Envelope>)> {
        let path = format!("{}/{}", bucket.name, request.key);
        let Some(Choice { key_id, bucket_key, context }) = self.choose(bucket, request)? else {
            return Ok((Codec { path, key: None }, None));
        };
        let input = json!({
            "KeyId": key_id,
            "KeySpec": "AES_256",
            "EncryptionContext": full_context(&context, bucket, &request.key, bucket_key)?,
        });
        let cache_for = bucket_key.then_some(bucket);
        let response = self.call(caller, "GenerateDataKey", input, &context, cache_for).await?;
        let encrypted_key = response.ciphertext_blob.clone().ok_or_else(|| unreadable(()))?;
        let envelope =
            Envelope { key_arn: response.key_id.clone(), encrypted_key, bucket_key, context };
        Ok((response.codec(path)?, Some(envelope)))
    }

    fn choose(&self, bucket: &Bucket, request: &Request) -> S3Result<Option<Choice>> {
        let default = self.default_of(bucket);
        let bucket_key = request
            .header(SSE_BUCKET_KEY)
            .map_or(default.is_some_and(|default| default.bucket_key), |value| value == "true");
        let needs_kms = |name| Err(s3_error!(InvalidArgument, "{name} needs {SSE}: {AWS_KMS}."));
        let context = request.header(SSE_CONTEXT);
        let key_id = match (request.header(SSE), request.header(SSE_KEY_ID), default) {
            (Some(AWS_KMS), key_id, _) => key_id,
            (_, Some(_), _) => return needs_kms(SSE_KEY_ID),
            (None, None, Some(default)) if !default.is_aes256 => default.key_id.as_deref(),
            _ if context.is_some() => return needs_kms(SSE_CONTEXT),
            (None, None, None) if bucket_key => return needs_kms(SSE_BUCKET_KEY),
            (None, None, None) => return Ok(None),
            _ => {
                let (region, owner) = (&self.keyward.region, &bucket.owner);
                let key_id = format!("arn:aws:kms:{region}:{owner}:{MANAGED_KEY}");
                let context = [(MARK.0.into(), MARK.1.into())].into();
                return Ok(Some(Choice { key_id, bucket_key: true, context }));
            }
        };
        let context = context.map(parse_context).transpose()?.unwrap_or_default();
        Ok(Some(Choice { key_id: key_id.unwrap_or(MANAGED_KEY).into(), bucket_key, context }))
    }

    /// Returns the key of an object or an upload. For `aws:kms`, the caller needs `kms:Decrypt`.
    pub async fn open(
        &self,
        caller: &Caller,
        bucket: &Bucket,
        key: &str,
        envelope: Option<&Envelope>,
    ) -> S3Result<Codec> {
        let path = format!("{}/{key}", bucket.name);
        let Some(envelope) = envelope else { return Ok(Codec { path, key: None }) };
        let input = json!({
            // With this member, a denial names the key.
            "KeyId": envelope.key_arn,
            "CiphertextBlob": envelope.encrypted_key,
            "EncryptionContext": full_context(&envelope.context, bucket, key, envelope.bucket_key)?,
        });
        self.call(
            caller,
            "Decrypt",
            input,
            &envelope.context,
            envelope.bucket_key.then_some(bucket),
        )
        .await?
        .codec(path)
    }

    /// Calls KMS. For a Bucket Key, the cache answers if KMS has recently allowed the same call to
    /// the same access key. So the permission to encrypt never lets a caller decrypt.
    async fn call(
        &self,
        caller: &Caller,
        operation: &str,
        input: serde_json::Value,
        context: &Pairs,
        cache_for: Option<&Bucket>,
    ) -> S3Result<Arc<KeyResponse>> {
        let as_server = is_marked(context);
        let call = async {
            match as_server {
                true => self.keyward.kms_as_server(caller, operation, &input).await.map(Arc::new),
                false => self.keyward.kms(caller, operation, &input).await.map(Arc::new),
            }
        };
        let Some(bucket) = cache_for else { return call.await };
        let signer = (!as_server).then(|| caller.access_key_id());
        let name = json!([signer, bucket.id, operation, input]).to_string();
        let hash = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        self.bucket_keys.get(&hex::encode(hash), call).await
    }
}

fn parse_context(header: &str) -> S3Result<Pairs> {
    let context =
        BASE64_STANDARD.decode(header).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let context: Pairs = context.ok_or_else(|| {
        s3_error!(InvalidArgument, "{SSE_CONTEXT} must be a JSON object of strings, in Base64.")
    })?;
    match context.keys().find(|name| keyward_policy::eq_ignore_case(name, MARK.0)) {
        Some(name) => Err(s3_error!(
            InvalidArgument,
            "{name} is reserved. Remove it from the encryption context."
        )),
        None => Ok(context),
    }
}

fn full_context(context: &Pairs, bucket: &Bucket, key: &str, bucket_key: bool) -> S3Result<Pairs> {
    let arn = arn(&bucket.name, if bucket_key { "" } else { key });
    // Policies ignore the case of context keys, so another spelling could satisfy a condition.
    if context
        .iter()
        .any(|(name, value)| keyward_policy::eq_ignore_case(name, CONTEXT_KEY) && *value != arn)
    {
        return Err(s3_error!(
            InvalidArgument,
            "The server sets {CONTEXT_KEY}. Remove it from the encryption context."
        ));
    }
    let mut full = context.clone();
    full.insert(CONTEXT_KEY.into(), arn);
    Ok(full)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_s3_encryption_contexts() {
        crate::fuzz::fuzz(&[r#"{"a":"\u00e9"}"#, r#"{"Keyward:owner":"service"}"#], |bytes| {
            let context = parse_context(&BASE64_STANDARD.encode(bytes));
            context.map(|context| assert!(!context.contains_key(MARK.0))).is_ok()
        });
    }
}
