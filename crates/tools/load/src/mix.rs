//! The operations and plaintext sizes of a load, by weight.

use keyward_model::KeyUsage;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde::Serialize;

use crate::PlanError;

/// The most bytes of a plaintext (AWS KMS, Encrypt).
pub const SIZE_MAX: usize = 4096;
const WEIGHT_MAX: u32 = 1_000_000;

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $aws:literal;)+) => {
        /// An operation that a load can call.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum Operation { $($(#[$doc])* $name),+ }

        impl Operation {
            /// All operations.
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Returns the name on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => $text),+ }
            }

            /// Returns the name in AWS KMS.
            #[must_use]
            pub fn aws_name(self) -> &'static str {
                match self { $(Self::$name => $aws),+ }
            }
        }
    };
}

operations! {
    /// Encrypts plaintexts of the load's sizes.
    Encrypt = "encrypt", "Encrypt";
    /// Decrypts ciphertexts that were created before the load began.
    Decrypt = "decrypt", "Decrypt";
    /// Encrypts such ciphertexts again, under another of the load's keys.
    ReEncrypt = "re-encrypt", "ReEncrypt";
    /// Generates AES-256 data keys.
    GenerateDataKey = "generate-data-key", "GenerateDataKey";
    /// Generates AES-256 data keys and returns only their encrypted form.
    GenerateDataKeyWithoutPlaintext =
        "generate-data-key-without-plaintext", "GenerateDataKeyWithoutPlaintext";
    /// Generates 32 random bytes.
    GenerateRandom = "generate-random", "GenerateRandom";
    /// Describes keys. This reads the control plane's state in memory.
    DescribeKey = "describe-key", "DescribeKey";
    /// Changes the description of keys. Each call adds an entry to the Raft log.
    UpdateKeyDescription = "update-key-description", "UpdateKeyDescription";
    /// Creates keys. Each call adds an entry to the Raft log.
    CreateKey = "create-key", "CreateKey";
    /// Signs messages of the load's sizes.
    Sign = "sign", "Sign";
    /// Verifies signatures that were created before the load began.
    Verify = "verify", "Verify";
    /// Computes the MACs of messages of the load's sizes.
    GenerateMac = "generate-mac", "GenerateMac";
    /// Verifies MACs that were created before the load began.
    VerifyMac = "verify-mac", "VerifyMac";
}

impl Operation {
    /// Returns the index in [`Operation::ALL`].
    #[must_use]
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns whether the operation is available on streams.
    #[must_use]
    pub fn streams(self) -> bool {
        self == Self::GenerateRandom || self.key_usage() == Some(KeyUsage::EncryptDecrypt)
    }

    /// Returns the usage that the operation's key must have, if it matters.
    #[must_use]
    pub fn key_usage(self) -> Option<KeyUsage> {
        match self {
            Self::Encrypt
            | Self::Decrypt
            | Self::ReEncrypt
            | Self::GenerateDataKey
            | Self::GenerateDataKeyWithoutPlaintext => Some(KeyUsage::EncryptDecrypt),
            Self::Sign | Self::Verify => Some(KeyUsage::SignVerify),
            Self::GenerateMac | Self::VerifyMac => Some(KeyUsage::GenerateVerifyMac),
            Self::GenerateRandom
            | Self::DescribeKey
            | Self::UpdateKeyDescription
            | Self::CreateKey => None,
        }
    }

    /// Returns the operation that creates the ciphertext, signature or MAC that this one needs.
    pub(crate) fn producer(self) -> Option<Self> {
        match self {
            Self::Decrypt | Self::ReEncrypt => Some(Self::Encrypt),
            Self::Verify => Some(Self::Sign),
            Self::VerifyMac => Some(Self::GenerateMac),
            _ => None,
        }
    }

    /// Returns whether the operation creates or changes keys. Only an administrator may call it,
    /// and a load changes only keys that it has created itself.
    #[must_use]
    pub fn changes(self) -> bool {
        matches!(self, Self::UpdateKeyDescription | Self::CreateKey)
    }

    fn parse(text: &str) -> Result<Self, PlanError> {
        let plain = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
        let found = Self::ALL.iter().find(|operation| plain(operation.name()) == plain(text));
        found.copied().ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|operation| operation.name()).collect();
            PlanError::new(format!(
                "'{text}' is not a supported operation: use one of {}",
                names.join(", ")
            ))
        })
    }
}

/// A random choice between items, by weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Weighted<T> {
    /// Each item with the sum of the weights up to and including its own.
    parts: Vec<(T, u32)>,
}

impl<T: Copy + PartialEq> Weighted<T> {
    /// Parses `a=3,b=1`. The default weight is 1.
    fn parse(
        text: &str,
        parse_item: impl Fn(&str) -> Result<T, PlanError>,
    ) -> Result<Self, PlanError> {
        let mut parts: Vec<(T, u32)> = Vec::new();
        let mut sum = 0u32;
        for part in text.split(',').map(str::trim) {
            let (name, weight) = part.split_once('=').unwrap_or((part, "1"));
            let item = parse_item(name.trim())?;
            let weight = weight.trim().trim_end_matches('%');
            let weight: u32 =
                weight.parse().ok().filter(|weight| *weight <= WEIGHT_MAX).ok_or_else(|| {
                    PlanError::new(format!(
                        "'{part}' has no valid weight: use a whole number up to {WEIGHT_MAX}, as in {name}=70"
                    ))
                })?;
            if parts.iter().any(|(known, _)| *known == item) {
                return Err(PlanError::new(format!("'{name}' occurs twice in '{text}'")));
            }
            sum = sum.saturating_add(weight);
            if weight > 0 {
                parts.push((item, sum));
            }
        }
        if parts.is_empty() {
            return Err(PlanError::new(format!(
                "'{text}' has no weight above 0: give at least one part such a weight"
            )));
        }
        Ok(Self { parts })
    }

    fn index(&self, rng: &mut ChaCha8Rng) -> usize {
        let sum = self.parts.last().map_or(1, |(_, sum)| *sum);
        if self.parts.len() == 1 {
            return 0;
        }
        let drawn = rng.random_range(0..sum);
        self.parts.partition_point(|(_, up_to)| *up_to <= drawn)
    }

    fn items(&self) -> impl Iterator<Item = T> {
        self.parts.iter().map(|(item, _)| *item)
    }
}

/// Operations by weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mix(Weighted<Operation>);

impl Mix {
    /// Parses `encrypt=70,decrypt=30`.
    ///
    /// # Errors
    /// Fails if the text is not a mix.
    pub fn parse(text: &str) -> Result<Self, PlanError> {
        Weighted::parse(text, Operation::parse).map(Self)
    }

    /// Returns the operations.
    pub fn operations(&self) -> impl Iterator<Item = Operation> {
        self.0.items()
    }

    /// Returns whether an operation needs keys with this usage.
    #[must_use]
    pub fn needs(&self, usage: KeyUsage) -> bool {
        self.operations().any(|operation| operation.key_usage() == Some(usage))
    }

    /// Draws an operation.
    pub fn draw(&self, rng: &mut ChaCha8Rng) -> Operation {
        self.0.parts[self.0.index(rng)].0
    }
}

/// Plaintext sizes by weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sizes(Weighted<usize>);

impl Sizes {
    /// Parses `32` or `32=9,4096=1`. Sizes are 1 to 4096 bytes.
    ///
    /// # Errors
    /// Fails if the text is not a list of sizes.
    pub fn parse(text: &str) -> Result<Self, PlanError> {
        let size = |text: &str| {
            let size = text.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size));
            size.ok_or_else(|| {
                PlanError::new(format!(
                    "'{text}' is not a valid size: use 1 to {SIZE_MAX} bytes, as in 32 or 32=9,4096=1"
                ))
            })
        };
        Weighted::parse(text, size).map(Self)
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        self.0.items().collect()
    }

    /// Draws a size. Returns its index in [`Self::all`].
    pub(crate) fn draw(&self, rng: &mut ChaCha8Rng) -> usize {
        self.0.index(rng)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn the_distribution_follows_the_weights() {
        let mix =
            Mix::parse("Encrypt=70, decrypt=20,generate-data-key=10,generate-random=0").unwrap();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut drawn = [0; Operation::ALL.len()];
        (0..10_000).for_each(|_| drawn[mix.draw(&mut rng).index()] += 1);
        let of = |operation: Operation| drawn[operation.index()];
        assert!((6800..7200).contains(&of(Operation::Encrypt)));
        assert!((1850..2150).contains(&of(Operation::Decrypt)));
        assert!((880..1120).contains(&of(Operation::GenerateDataKey)));
        assert_eq!(of(Operation::GenerateRandom), 0);
        assert_eq!(Sizes::parse("32=9,4096=1").unwrap().all(), [32, 4096]);
    }

    #[test]
    fn errors_about_mixes_name_the_problem() {
        let error = |text: &str| Mix::parse(text).unwrap_err().to_string();
        assert!(
            error("encript=1")
                .contains("'encript' is not a supported operation: use one of encrypt, decrypt")
        );
        assert!(error("encrypt=lots").contains("use a whole number"));
        assert!(error("encrypt=1,encrypt=2").contains("occurs twice"));
        assert!(error("encrypt=0").contains("no weight above 0"));
        let error = |text: &str| Sizes::parse(text).unwrap_err().to_string();
        assert!(error("5000").contains("1 to 4096 bytes"));
        assert!(error("0").contains("is not a valid size"));
    }
}
