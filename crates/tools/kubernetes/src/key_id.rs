//! The `key_id` that Kubernetes stores beside each encrypted seed.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const PREFIX: &str = "keyward:v1:";

/// A key, and one of its key materials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Material {
    pub key: keyward_model::KeyId,
    pub id: [u8; 32],
}

impl Material {
    /// Reads the header of a ciphertext of Keyward (docs/decisions/0002-ciphertext-format.md).
    pub fn of(blob: &[u8]) -> Option<Self> {
        let ([1, kind @ (0 | 1), rest @ ..] | [2, kind @ 0, rest @ ..]) = blob else { return None };
        let (key, rest) = rest.split_first_chunk()?;
        let key = keyward_model::KeyId::from_parts(*kind == 1, *key);
        Some(Self { key, id: *rest.first_chunk()? })
    }
}

/// `keyward:v1:KEY:MATERIAL:SERIAL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId {
    pub material: Material,
    /// A time in milliseconds since the Unix epoch. It grows with each id of a plugin.
    pub serial: u64,
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Material { key, id } = self.material;
        write!(f, "{PREFIX}{key}:{}:{}", hex::encode(id), self.serial)
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    /// Accepts only the spelling that the plugin issues.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (key, rest) = text.strip_prefix(PREFIX)?.split_once(':')?;
            let (digits, serial) = rest.split_once(':')?;
            let mut id = [0; 32];
            hex::decode_to_slice(digits, &mut id).ok()?;
            let material = Material { key: key.parse().ok()?, id };
            Some(Self { material, serial: serial.parse().ok()? })
        };
        parse().filter(|id| id.to_string() == text).ok_or("not a key_id of this plugin")
    }
}

impl TryFrom<String> for KeyId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(key: &str) -> String {
        format!("keyward:v1:{key}:{}:1798331400000", "ab".repeat(32))
    }

    /// These ids stay in etcd for years, so their format must not change.
    #[test]
    fn the_format_is_frozen_and_has_one_spelling() {
        let blob = [&[1, 1][..], &[0xcd; 16], &[0xab; 32], &[0; 64]].concat();
        let id = KeyId { material: Material::of(&blob).unwrap(), serial: 1_798_331_400_000 };
        let text = sample(&format!("mrk-{}", "cd".repeat(16)));
        assert_eq!((id.to_string(), text.parse()), (text.clone(), Ok(id)));
        for (from, to) in [("ab", "AB"), (":17", ":017"), (":17", ":+17"), ("v1", "v2")] {
            assert!(text.replace(from, to).parse::<KeyId>().is_err(), "{to}");
        }
        assert_eq!(Material::of(&blob[..49]), None);
        assert_eq!(Material::of(&[&[2], &blob[1..]].concat()), None);
    }

    #[test]
    fn fuzz_key_ids_and_ciphertext_headers() {
        let keys = ["mrk-0123456789abcdef0123456789abcdef", "12345678-1234-4234-8234-123456789012"];
        let mut samples = keys.map(|key| sample(key).into_bytes()).to_vec();
        samples.push(vec![1; 114]);
        crate::fuzz::fuzz(&samples, |input| {
            let text = String::from_utf8_lossy(input);
            if let Ok(id) = text.parse::<KeyId>() {
                assert_eq!(id.to_string(), text);
            }
            if let Some(material) = Material::of(input) {
                let id = KeyId { material, serial: u64::MAX };
                assert_eq!(id.to_string().parse(), Ok(id));
            }
        });
    }
}
