//! The names of the kinds of root, and their strengths.

use crate::KmsError;

/// The name of a root in a file.
pub const FILE: &str = "file";
/// The name of a root that the other nodes unlock.
pub const PEERS: &str = "peers";

/// The kinds of root, each with its strength: a disk has the whole of a file root, and can have the passphrase
/// too. Two disks have a root of the peers. The others need a device, a service or people.
const KINDS: [(&str, u8); 7] = [
    (FILE, 0),
    ("passphrase", 1),
    (PEERS, 2),
    ("pkcs11", 3),
    ("tpm", 3),
    ("aws-kms", 3),
    ("shamir", 3),
];

/// The kinds that a new node can have, each with what it protects.
pub const CHOICES: &str = "  peers                  one disk opens nothing. It needs a recovery key, and a node that is alone needs that at each start
  tpm, pkcs11, aws-kms   the disks open nothing without the device or the service
  passphrase             the disk opens nothing, if the passphrase is elsewhere
  file                   whoever has the disk has every key";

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
