//! The calls of a load and their replies, in any protocol.

use crate::{CallFailure, Cause};
use keyward_client::CallError;
use keyward_env::{Env, RealEnv};
use keyward_model::{KeySpec, KeyUsage};

/// The length of a data key, and of the result of GenerateRandom.
pub(crate) const RANDOM_BYTES: u8 = 32;
pub(crate) const DATA_KEY_SPEC: &str = "AES_256";
/// The description of keys that a load creates.
pub const DESCRIPTION: &str = "created by a load";
/// The waiting period before a key is deleted, in days: the minimum.
pub(crate) const DELETION_DAYS: i32 = 7;

/// An encryption context.
pub type Context = std::collections::BTreeMap<String, String>;

/// A call with its parameters.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "named as in AWS KMS")]
pub enum Call<'a> {
    Encrypt { key: &'a str, plaintext: &'a [u8] },
    Decrypt { ciphertext: &'a [u8] },
    ReEncrypt { ciphertext: &'a [u8], destination: &'a str },
    GenerateDataKey { key: &'a str },
    GenerateDataKeyWithoutPlaintext { key: &'a str },
    GenerateRandom,
    Sign { key: &'a str, algorithm: &'a str, message: &'a [u8] },
    Verify { key: &'a str, algorithm: &'a str, message: &'a [u8], signature: &'a [u8] },
    GenerateMac { key: &'a str, algorithm: &'a str, message: &'a [u8] },
    VerifyMac { key: &'a str, algorithm: &'a str, message: &'a [u8], mac: &'a [u8] },
    DescribeKey { key: &'a str },
    ListKeys,
    UpdateKeyDescription { key: &'a str },
    CreateKey { spec: KeySpec, usage: KeyUsage },
    ScheduleKeyDeletion { key: &'a str },
}

impl Call<'_> {
    /// Returns whether the call changes something, so that it must not take effect twice.
    pub(crate) fn changes(&self) -> bool {
        matches!(
            self,
            Self::UpdateKeyDescription { .. }
                | Self::CreateKey { .. }
                | Self::ScheduleKeyDeletion { .. }
        )
    }
}

/// Returns the description for UpdateKeyDescription.
pub(crate) fn new_description() -> String {
    format!("{DESCRIPTION}, changed {}", RealEnv.wall_now_ms())
}

/// How often a client tries a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempts {
    /// Once.
    One,
    /// Until its timeout: on another endpoint after a failure, and later after throttling.
    UntilTimeout,
}

/// What a load reads of a response. Whatever the response lacks is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// The ciphertext, the signature or the MAC.
    pub blob: Vec<u8>,
    /// The plaintext, the data key or the random bytes.
    pub plaintext: Vec<u8>,
    /// Whether the signature or the MAC is valid.
    pub valid: bool,
    /// The key that was created or described.
    pub key: Option<Box<KeyInfo>>,
}

impl Reply {
    /// Returns the key that was created or described.
    ///
    /// # Errors
    /// Fails if the response names no key.
    pub fn into_key(self) -> Result<KeyInfo, CallFailure> {
        let key = self.key.filter(|key| !key.id.is_empty());
        key.map(|key| *key).ok_or_else(|| wrong_response("the response has no KeyMetadata"))
    }
}

/// What a load reads of a key's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyInfo {
    /// The key's id.
    pub id: String,
    /// The key's account.
    pub account: String,
    /// The key's spec, if Keyward knows it.
    pub spec: Option<KeySpec>,
    /// The key's usage, if Keyward knows it.
    pub usage: Option<KeyUsage>,
}

/// Returns the error for a response that reports success, but cannot be right.
pub(crate) fn wrong_response(why: &str) -> CallFailure {
    let error = CallError {
        code: None,
        message: format!("wrong response: {why}"),
        retryable: false,
        outcome_unknown: false,
        throttle: None,
    };
    CallFailure { error, cause: Some(Cause::WrongResponse) }
}
