//! Keyward's cryptographic boundary: root providers, the key hierarchy, sealing, the ciphertext
//! format, and the memory for secrets.
//!
//! ```text
//! root key      inside a RootProvider: wraps and unwraps, never returns its bytes
//!   domain key    one active per Region; stored once for every root   (SealedDomainKey)
//!     backing key   one per rotation of a KMS key                     (SealedToken)
//!       message key   one per Encrypt, SP 800-108 over a fresh nonce  (the ciphertext blob)
//! ```
//!
//! # Where to start
//! * [`Hsm`] is the entry point for callers.
//! * [`Arena`] is the locked memory.
//! * [`FileRoot`], [`PassphraseRoot`], [`PeersRoot`] and [`ShamirRoot`] are roots.
//!   So are [`TpmRoot`] and [`RemoteRoot`], for which the caller reaches the device or the service.
//!   [`Hsm::watch_roots`] probes them.
//! * [`ParsedCiphertext`] is the part of the ciphertext format that needs no key.
//! * [`CryptoProvider`] is the interface to the library that computes the primitives.
//!
//! # Files
//! * `hsm/commands.rs`: the commands, with `requests.rs`, `operation.rs` and `handles.rs`.
//! * `cache.rs` holds the unsealed backing keys, and
//!   `check_value.rs` notices when one is damaged. `known_answers.rs` tests the algorithms.
//! * `ciphertext.rs` and `token.rs`: encrypt data, and seal keys. Both use
//!   `sealing.rs`. `store_ciphertext.rs` is the format for keys in custom key stores.
//! * `root/`: one file or directory for each root provider. `watch.rs` stops the use of keys if no
//!   root responds for too long.
//! * `reseal.rs` sends domain keys to another node, and `transfer.rs` key material to another
//!   Region. `recovery.rs` seals domain keys to a recovery key. `node_key.rs` has the node's sealed TLS key.
//!
//! # Scope
//! This crate has no network, consensus, authorization or account code. It reads and writes only
//! the files of roots: a key or a part of it, a passphrase's parameters, the public data of shares.
//! It also reads credential files. The drivers for PKCS#11 are in the crate `pkcs11`.
//!
//! # Invariants
//! * A command returns in clear only what a caller gets or holds: plaintexts, data keys, and its own
//!   credentials. The node gets its own TLS key. A root gets the domain keys that it wraps, and a store's driver its credential. A new
//!   [`RecoverySecret`] leaves the crate too, to be kept offline. A [`PeersRoot`] leaves it in two halves.
//! * [`Secret`], [`SecretVec`], [`BackingKey`] and [`ResealSecret`] have no
//!   `Debug`, `Display`, `Clone` or `Serialize`, and are wiped on drop.
//! * Only `arena.rs` contains `unsafe`.
//! * All randomness comes from [`keyward_env::Entropy`], except what AWS-LC draws itself for RSA
//!   and elliptic curves.
//! * If a ciphertext does not open, the error does not reveal the reason: a wrong key, a wrong
//!   context or a changed bit.

mod arena;
mod cache;
mod check_value;
mod ciphertext;
mod context;
mod domain;
mod error;
mod faults;
mod file_key;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod handles;
mod hsm;
mod import;
mod kdf;
mod known_answers;
mod material;
mod node_key;
mod operation;
mod provider;
mod recovery;
mod requests;
mod reseal;
mod root;
mod sealing;
mod secret_vec;
mod store_ciphertext;
mod token;
mod transfer;
mod watch;

#[cfg(test)]
extern crate self as keyward_hsm;
#[cfg(test)]
#[path = "../tests/common/mod.rs"]
mod common;

pub mod testing;

pub use arena::{ARENA_BYTES_DEFAULT, ARENA_BYTES_MIN, Arena, ArenaConfig, SLOT_BYTES, Secret};
pub use cache::CacheStats;
pub use ciphertext::{CIPHERTEXT_OVERHEAD_BYTES, ParsedCiphertext};
pub use context::CanonicalContext;
pub use domain::DOMAIN_KEY_BYTES;
pub use error::{ArenaError, CiphertextError, ContextError, HsmError, RootError};
pub use file_key::{FileOpener, FileSealer};
pub use handles::{AccessKeySecret, AuthorityKey, SIGNING_KEY_BYTES, StoreCredential};
pub use hsm::objects::StoredObject;
pub use hsm::{CACHE_ENTRIES_DEFAULT, CACHE_ENTRIES_MAX, Hsm, HsmConfig};
pub use import::ImportParameters;
pub use kdf::counter_hmac_sha256;
pub use keyward_sealed::{
    ROOTS_MAX, RootCopy, SEALED_SECRET_BYTES_MAX, SealedDomainKey, SealedToken, TOKEN_BYTES_MAX,
};
pub use known_answers::test_algorithms;
pub use material::{BACKING_KEY_BYTES, BackingKey, PlainMaterial};
pub use node_key::NodeKeyCopy;
pub use operation::{KeyOperation, KeyOutput};
pub use provider::{
    AES_256_KEY_BYTES, CryptoFailure, CryptoProvider, GCM_NONCE_BYTES, GCM_TAG_BYTES, RingProvider,
    SHA_256_BYTES,
};
pub use recovery::{RecoverySecret, check_recovery_key, open_pad, seal_pad};
pub use requests::{
    BatchEntry, BatchImport, CallerSecret, Export, Import, NewMaterial, Purpose, RegionKey, Sealed,
    Transferred,
};
pub use reseal::{ResealRequest, ResealSecret};
pub use root::{
    ArgonParams, FileRoot, MemoryRoot, PASSPHRASE_BYTES_MIN, PassphraseRoot, RootFuture, RootId,
    RootKind, RootProvider, SHARE_CHARS, SHARES_MAX, ShamirRoot, Share, ShareProgress, ShareText,
    Shares, Sharing, root_arena,
};
pub use root::{Half, PeersRoot, RemoteCall, RemoteKey, RemoteRoot, RootBinding, Sealer, TpmRoot};
pub use secret_vec::SecretVec;
pub use store_ciphertext::{InnerCiphertext, OuterCiphertext};
pub use watch::{EnvClock, RootClock, RootHealth, RootStatus, RootWatchConfig, with_timeout};
