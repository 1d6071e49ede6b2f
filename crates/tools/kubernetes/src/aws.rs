//! What `aws-encryption-provider` has written through KMS v2. Its `key_id` is the text of its
//! `--key`, its ciphertext is the character `1` and Keyward's blob, and it has no annotations.

use std::collections::BTreeMap;
use std::str::FromStr;

/// The version byte that AWS's plugin puts before the ciphertext blob.
pub(crate) const VERSION: u8 = b'1';

/// The settings with which AWS's plugin ran. Its ciphertexts look like those of any application, so
/// only these keys are opened, and only with this context.
#[derive(Clone, Debug, Default)]
pub struct AwsData {
    /// The values of the option `--key` of AWS's plugin.
    pub keys: Vec<AwsKey>,
    /// The value of the option `--encryption-context` of AWS's plugin.
    pub context: BTreeMap<String, String>,
}

/// A `key_id` of AWS's plugin, and a key that it stood for: `KEY_ID` or `KEY_ID=KEY`.
#[derive(Clone, Debug)]
pub struct AwsKey {
    key_id: String,
    key: String,
}

impl FromStr for AwsKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key_id, key) = text.split_once('=').unwrap_or((text, text));
        match [key_id, key].iter().all(|part| (1..=1024).contains(&part.len())) {
            true => Ok(Self { key_id: key_id.to_owned(), key: key.to_owned() }),
            false => Err("expected KEY_ID or KEY_ID=KEY, with 1 to 1024 bytes each"),
        }
    }
}

impl AwsData {
    /// Returns the keys that a `key_id` may stand for.
    pub(crate) fn keys_of(&self, key_id: &str) -> Vec<&str> {
        self.keys.iter().filter(|one| one.key_id == key_id).map(|one| &*one.key).collect()
    }
}
