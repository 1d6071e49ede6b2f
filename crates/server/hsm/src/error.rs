//! The errors of this crate. Their texts contain no secret, and do not reveal why a ciphertext did
//! not open.

use std::path::PathBuf;
use std::time::Duration;

use keyward_model::{DomainKeyId, KeyId, KeyMaterialId};
use keyward_sealed::{RootIdError, TokenFormatError};
use rustix::io::Errno;
use thiserror::Error;

use crate::arena::SLOT_BYTES;
use crate::root::{RootId, SHARE_CHARS, SHARES_MAX};

/// An error of [`Hsm`](crate::Hsm).
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HsmError {
    /// The replicated state does not admit the recipient of an export.
    #[error("the Region has not admitted the recipient of this export")]
    NotAdmitted,
    /// The locked memory for secrets failed or is full.
    #[error(transparent)]
    Arena(#[from] ArenaError),
    /// A root provider failed.
    #[error(transparent)]
    Root(#[from] RootError),
    /// The bytes are not a ciphertext in Keyward's format. Detected before any cryptography.
    #[error(transparent)]
    CiphertextFormat(#[from] CiphertextError),
    /// The encryption context is invalid.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// The ciphertext does not open: wrong key, wrong context or changed bits. The error does not
    /// reveal which one.
    #[error("the ciphertext does not open under this key and encryption context")]
    InvalidCiphertext,
    /// An operation with an asymmetric or HMAC key failed.
    #[error(transparent)]
    Algorithm(#[from] keyward_crypto::CryptoError),
    /// The key material has another key spec than the operation needs.
    #[error("the key material has the wrong key spec")]
    WrongKeySpec,
    /// The import token is malformed, or belongs to another key.
    #[error("the import token is malformed, or belongs to another key or Region")]
    InvalidImportToken,
    /// The import token has expired.
    #[error("the import token has expired")]
    ExpiredImportToken,
    /// The domain key has not been opened on this node.
    #[error("domain key {0} is not open on this node: open one of its sealed copies first")]
    DomainKeyNotOpen(DomainKeyId),
    /// The domain key has no copy for a root of this node.
    #[error(
        "domain key {domain} has no copy for root {root}: another member must reseal it for this \
         node"
    )]
    NoCopyForRoot {
        /// The domain key.
        domain: DomainKeyId,
        /// The node's first root.
        root: RootId,
    },
    /// The sealed copy contains another domain key.
    #[error("the sealed copy of domain key {0} contains another key")]
    WrongDomainKey(DomainKeyId),
    /// An open domain key has changed in memory.
    #[error("domain key {0} was damaged in this node's memory, and is opened again")]
    DamagedDomainKey(DomainKeyId),
    /// The key of a file has changed in memory.
    #[error(
        "the key of this file was damaged in memory: try again, and test this machine's memory"
    )]
    DamagedFileKey,
    /// The token is truncated, or of an unknown version, or of the wrong kind.
    #[error("invalid sealed token: {0}")]
    TokenFormat(&'static str),
    /// The token was altered, or sealed for another key or label.
    #[error("the sealed token does not open: it was altered, or sealed for another key or purpose")]
    TokenDecryptionFailed,
    /// The token contains another key material than the one it is stored under.
    #[error("the sealed token of key material {0} contains another material")]
    WrongMaterial(KeyMaterialId),
    /// A cached backing key has changed since it was unsealed. It is no longer in the cache.
    #[error(
        "key material {material} of key {key} was damaged in this node's memory, so the call \
         failed; the next call unseals it again: test this machine's memory"
    )]
    DamagedKey {
        /// The KMS key.
        key: KeyId,
        /// Its material.
        material: KeyMaterialId,
    },
    /// A known-answer test has failed.
    #[error(
        "{0} gives a wrong result on this machine: install Keyward again, and test the processor and the memory"
    )]
    WrongAnswer(&'static str),
    /// Keys have changed in memory again and again.
    #[error(
        "keys were damaged in this node's memory several times, so it uses no more keys: test this machine's memory, and then restart the node"
    )]
    FaultyMemory,
    /// The public key of a reseal request is not a point on the curve.
    #[error(
        "the reseal request of root {0} has an invalid public key: create a new request on the \
         joining node"
    )]
    ResealRequest(RootId),
    /// A resealed domain key does not open.
    #[error("the resealed domain key does not open: it was altered, or sealed for another request")]
    ResealDecryptionFailed,
    /// The public part of a recovery key is not a point on the curve.
    #[error("the recovery key is invalid: an uncompressed P-256 point is expected")]
    RecoveryPublicKey,
    /// Domain keys that were sealed to a recovery key do not open.
    #[error("the domain keys do not open: they were altered, or sealed to another recovery key")]
    RecoveryDecryptionFailed,
    /// A public key from another Region is not a point on the curve, or a private transfer key is
    /// invalid.
    #[error("{0} is invalid: an uncompressed P-256 point and its private key are expected")]
    TransferKey(&'static str),
    /// Key material from another Region does not open.
    #[error(
        "the key material from another Region does not open: it was altered, or sealed by or for \
         another Region, key or version"
    )]
    TransferDecryptionFailed,
    /// A chunk of an encrypted file does not open.
    #[error("the chunk does not open: it was altered, or is not the next chunk of this file")]
    ChunkDecryptionFailed,
    /// The last chunk of the file was already processed, or the file has the maximum number of
    /// chunks.
    #[error("the file is complete: no chunk can follow the last one")]
    FileComplete,
    /// An input is too long or too short.
    #[error("{what} has {bytes} bytes: {bytes_min} to {bytes_max} are allowed")]
    Length {
        /// The name of the input.
        what: &'static str,
        /// The actual length.
        bytes: usize,
        /// The minimum.
        bytes_min: usize,
        /// The maximum.
        bytes_max: usize,
    },
    /// The crypto provider failed on valid inputs. This is a bug or a hardware fault.
    #[error("the crypto provider failed: {0}")]
    Crypto(&'static str),
    /// No root of this node has responded correctly for longer than the configured grace period.
    /// Keys can be used again as soon as a root responds correctly.
    #[error(
        "no root of this node has responded correctly for at least {} s ({reason}): repair a root, \
         or use another node; keys can be used again as soon as a root responds",
        grace.as_secs()
    )]
    RootsUnavailable {
        /// When a root last responded correctly, as time since boot.
        since: Duration,
        /// The configured grace period.
        grace: Duration,
        /// The error of the last probe.
        reason: String,
    },
    /// The node already has this root.
    #[error("this node already has root {0}")]
    DuplicateRoot(RootId),
    /// The node has no such root.
    #[error("this node has no root {0}: `keyward root list` shows its roots")]
    NoSuchRoot(RootId),
    /// The node's only root cannot be removed.
    #[error("root {0} is the only root of this node: add another one before you remove it")]
    LastRoot(RootId),
    /// The node has the maximum number of roots.
    #[error("this node has {roots_max} roots, which is the maximum: remove one first")]
    TooManyRoots {
        /// The maximum.
        roots_max: usize,
    },
}

/// An error of the locked memory for secrets.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ArenaError {
    /// The system failed to lock memory.
    #[error(
        "cannot lock {bytes} bytes of memory for keys ({source}; the limit is {}): raise it \
         (`ulimit -l`, or LimitMEMLOCK= in a systemd unit), or set allow_unlocked if swap is off or \
         encrypted",
        limit(limit_bytes)
    )]
    NotLocked {
        /// The smallest size that was tried.
        bytes: usize,
        /// `RLIMIT_MEMLOCK`, or `None` if it is unlimited.
        limit_bytes: Option<u64>,
        /// The system's error.
        source: Errno,
    },
    /// The system failed to map memory.
    #[error("cannot map {bytes} bytes of memory for keys ({source})")]
    NotMapped {
        /// The requested size.
        bytes: usize,
        /// The system's error.
        source: Errno,
    },
    /// All slots are in use.
    #[error(
        "all {slots} slots for secrets are in use: raise the memory lock limit (`ulimit -l`, or \
         LimitMEMLOCK= in a systemd unit), so that the arena can grow"
    )]
    Exhausted {
        /// The number of slots.
        slots: usize,
    },
    /// The secret does not fit a slot.
    #[error("a secret of {bytes} bytes does not fit: 1 to {SLOT_BYTES} bytes are allowed")]
    Length {
        /// The actual length.
        bytes: usize,
    },
    /// The key has the wrong length for its algorithm.
    #[error("the key has {bytes} bytes: {expected} are expected")]
    KeyLength {
        /// The actual length.
        bytes: usize,
        /// The expected length.
        expected: usize,
    },
}

fn limit(bytes: &Option<u64>) -> String {
    bytes.map_or_else(|| "none".to_owned(), |bytes| format!("{bytes} bytes"))
}

/// An error of a root provider.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RootError {
    /// The locked memory for secrets failed or is full.
    #[error(transparent)]
    Arena(#[from] ArenaError),
    /// The sealed value was altered, or another root wrapped it, or it was wrapped for another
    /// purpose.
    #[error("root {0} cannot unwrap the value: it was altered, or another root wrapped it")]
    UnwrapFailed(RootId),
    /// The root unwrapped a value to other bytes than it had wrapped.
    #[error("root {0} is faulty: it unwraps a value to other bytes than it wrapped")]
    RoundTripMismatch(RootId),
    /// The root did not respond in time.
    #[error("the root did not respond within {} ms: check its device or network", limit.as_millis())]
    Timeout {
        /// The timeout.
        limit: Duration,
    },
    /// The error of a provider in another crate.
    #[error(transparent)]
    Driver(Box<dyn std::error::Error + Send + Sync>),
    /// The root is temporarily unavailable.
    #[error("the root is unavailable: {0}")]
    Unavailable(String),
    /// The root key is not in memory: not enough of its shares were submitted since the start.
    #[error(
        "root {root} is sealed: {given} of {needed} shares were submitted, {} more are needed",
        needed.saturating_sub(*given)
    )]
    Sealed {
        /// The root.
        root: RootId,
        /// Number of shares submitted so far.
        given: u8,
        /// Number of shares that unseal the root.
        needed: u8,
    },
    /// The text does not have the format of a share.
    #[error("invalid share: {SHARE_CHARS} letters and digits are expected, in groups of four")]
    ShareFormat,
    /// The checksum of the share does not match: there is a typing error in it.
    #[error("the share has a typing error: compare it with the original, letter by letter")]
    ShareDamaged,
    /// The share belongs to another root.
    #[error("the share belongs to root {found}: this node's root is {expected}")]
    ShareOfOtherRoot {
        /// The root of this node.
        expected: RootId,
        /// The root that the share belongs to.
        found: RootId,
    },
    /// The share was already submitted.
    #[error("share {index} was already submitted: submit another one")]
    ShareDuplicate {
        /// The number of the share.
        index: u8,
    },
    /// The shares claim to belong to this root, but do not produce its key.
    #[error(
        "the shares do not produce the key of root {0}, so at least one was forged: all were \
         discarded, and each keeper must submit their share again"
    )]
    SharesInvalid(RootId),
    /// The number of shares, or the number that is needed, is out of range.
    #[error(
        "{needed} of {shares} shares is not allowed: a root has 2 to {SHARES_MAX} shares, and at \
         least 2 must be needed"
    )]
    ShareCounts {
        /// Number of shares that would unseal the root.
        needed: u8,
        /// Total number of shares.
        shares: u8,
    },
    /// The crypto provider failed.
    #[error("the crypto provider failed: {0}")]
    Crypto(&'static str),
    /// The file exists. Roots are never overwritten.
    #[error(
        "{} exists: a root is never overwritten; move the file away if it is no longer needed",
        path.display()
    )]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The file does not exist.
    #[error(
        "{} does not exist: restore it from a backup; without it the keys that are sealed for this \
         node do not open",
        path.display()
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file's mode has bits for programs or directories.
    #[error(
        "{} has mode {mode:04o}, which is not that of a key: run `chmod 600 {}`",
        path.display(), path.display()
    )]
    PermissionsTooOpen {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The path is not a regular file, or the file has the wrong length.
    #[error(
        "{} is not a root key: it has {bytes} bytes instead of {expected}, or is not a regular \
         file; if it is this root's file, restore it from a backup, or else choose another path",
        path.display()
    )]
    WrongLength {
        /// The file.
        path: PathBuf,
        /// The actual length.
        bytes: u64,
        /// The expected length.
        expected: u64,
    },
    /// The file contains another root than when this process started.
    #[error(
        "{} no longer contains root {root}: restore the file before the next start",
        path.display()
    )]
    Changed {
        /// The file.
        path: PathBuf,
        /// The root that the file contained.
        root: RootId,
    },
    /// The parameter file is invalid.
    #[error(
        "{}: {what}; if it is this root's file, restore it from a backup, or else choose another \
         path",
        path.display()
    )]
    Params {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        what: String,
    },
    /// Argon2id parameters are out of range.
    #[error("invalid Argon2id parameters: {0}")]
    ParamsRange(&'static str),
    /// The passphrase does not belong to this root.
    #[error("wrong passphrase for {}", path.display())]
    WrongPassphrase {
        /// The parameter file.
        path: PathBuf,
    },
    /// The passphrase is too short or too long.
    #[error("the passphrase has {bytes} bytes: {bytes_min} to {bytes_max} are allowed")]
    PassphraseLength {
        /// The actual length.
        bytes: usize,
        /// The minimum.
        bytes_min: usize,
        /// The maximum.
        bytes_max: usize,
    },
    /// The system rejected a file operation.
    #[error("cannot {what} {}: {source}", path.display())]
    File {
        /// The operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// A file with a root key, a PIN or parameters cannot be used.
    #[error(transparent)]
    Input(#[from] keyward_input::InputError),
    /// The text is not a root id.
    #[error("{}", RootIdError)]
    Id,
}

impl From<TokenFormatError> for HsmError {
    fn from(error: TokenFormatError) -> Self {
        Self::TokenFormat(error.0)
    }
}

/// The bytes are not a ciphertext in Keyward's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CiphertextError {
    /// The blob is shorter than any ciphertext.
    #[error("the ciphertext has {bytes} bytes: at least {bytes_min} are expected")]
    TooShort {
        /// The actual length.
        bytes: usize,
        /// The shortest possible length.
        bytes_min: usize,
    },
    /// The blob is longer than any ciphertext.
    #[error("the ciphertext has {bytes} bytes: at most {bytes_max} are allowed")]
    TooLong {
        /// The actual length.
        bytes: usize,
        /// The maximum.
        bytes_max: usize,
    },
    /// The format version is unknown. Another program or a later version of Keyward made the blob.
    #[error("unknown ciphertext format version {0}")]
    UnknownVersion(u8),
    /// The key-id kind is unknown.
    #[error("unknown key id kind {0}")]
    UnknownKeyIdKind(u8),
}

/// The encryption context is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ContextError {
    /// The encoded context exceeds the limit.
    #[error("the encoded encryption context is too long: at most {bytes_max} bytes are allowed")]
    TooLong {
        /// The maximum.
        bytes_max: usize,
    },
    /// The context contains a key twice.
    #[error("the encryption context contains a key twice")]
    DuplicateKey,
}
