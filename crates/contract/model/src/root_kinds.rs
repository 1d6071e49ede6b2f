//! The names of the kinds of root, and their strengths.

use crate::KmsError;

/// The kinds of root, each with its strength: a disk has the whole of a file root, and can have the passphrase
/// too. The others need a device, a service or people.
const KINDS: [(&str, u8); 6] =
    [("file", 0), ("passphrase", 1), ("pkcs11", 2), ("tpm", 2), ("aws-kms", 2), ("shamir", 2)];

/// Checks that each name is that of a kind of root.
///
/// # Errors
/// A name is that of no provider.
pub fn check_names(names: &[String]) -> Result<(), KmsError> {
    let known = KINDS.map(|(name, _)| name);
    match names.iter().find(|name| !known.contains(&name.as_str())) {
        None => Ok(()),
        Some(name) => Err(KmsError::validation(format!(
            "'{:.40}' is no kind of root: use {}",
            name.escape_debug().to_string(),
            known.join(", ")
        ))),
    }
}

/// Rates a kind of root: the harder its key is to steal, the higher the number.
#[must_use]
pub fn strength(provider: &str) -> u8 {
    KINDS.iter().find(|(name, _)| *name == provider).map_or(0, |kind| kind.1)
}
