//! The state of an [`Hsm`], and how it seals and opens. `hsm/commands.rs` and `hsm/objects.rs` have all that a
//! node can do with keys.

mod commands;
mod domain_keys;
#[cfg(test)]
mod hierarchy_tests;
pub(crate) mod objects;
#[cfg(test)]
mod root_tests;
mod roots;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_env::Entropy;
use keyward_model::{Algorithm, DomainKeyId, KeyId, KeyMaterialId, KeySpec};
use parking_lot::RwLock;

use crate::arena::{ARENA_BYTES_MIN, Arena, ArenaConfig, SLOT_BYTES, Secret};
use crate::cache::{Cache, CacheStats};
use crate::ciphertext::{self, ParsedCiphertext};
use crate::context::CanonicalContext;
use crate::domain::{DOMAIN_KEY_BYTES, domain_key_id, wrap_aad};
use crate::error::{ArenaError, HsmError, RootError};
use crate::faults::Faults;
use crate::material::{BACKING_KEY_BYTES, BackingKey, PlainMaterial, material_id};
use crate::provider::{CryptoProvider, RingProvider, scrub_stack};
use crate::recovery::{self, RecoverySecret};
use crate::reseal::{self, ResealRequest, ResealSecret};
use crate::root::{RootFuture, RootId, RootProvider};
use crate::sealing::SALT_BYTES;
use crate::secret_vec::SecretVec;
use crate::token::{self, TokenBinding};
use crate::transfer;
use crate::watch::{RootClock, RootHealth, RootStatus, RootWatchConfig, WatchedRoot, with_timeout};
use crate::{ROOTS_MAX, RootCopy, SealedDomainKey, SealedToken};

/// Default number of backing keys that stay unsealed: 64 MiB of slots. A key takes memory only once
/// it is used: about 230 bytes, including its slot.
pub const CACHE_ENTRIES_DEFAULT: usize = 1 << 20;
/// Maximum number of backing keys that can stay unsealed: 1 GiB of slots.
pub const CACHE_ENTRIES_MAX: usize = 16 << 20;
/// Number of slots besides those of the cache: for domain keys, for small secrets that stay open,
/// and for secrets that are open briefly.
const RESERVED_SLOTS: usize = 1024;
/// Maximum number of asymmetric and HMAC keys that stay unsealed. The largest, an ML-DSA-87 key,
/// takes about 200 KB.
const PARSED_KEYS_MAX: usize = 2048;
/// Maximum size of key material from another Region, in bytes. An RSA-4096 key has about 2,400.
const MATERIAL_BYTES_MAX: usize = 4096;
/// With this many faults of memory, the HSM uses no more keys. The next one may hit what no check covers.
const MEMORY_FAULTS_MAX: u64 = 3;

/// Configuration of an [`Hsm`].
#[derive(Clone, Copy, Debug)]
pub struct HsmConfig {
    /// Maximum number of backing keys that stay unsealed. Rounded down to a multiple of 16, the
    /// number of the cache's shards, and limited to the range from 16 to [`CACHE_ENTRIES_MAX`].
    pub cache_max_entries: usize,
    /// Initial size of the locked memory for keys. If the arena may grow, it grows until
    /// `cache_max_entries` keys fit, as far as the system allows more memory to be locked.
    pub arena: ArenaConfig,
}

impl Default for HsmConfig {
    fn default() -> Self {
        Self { cache_max_entries: CACHE_ENTRIES_DEFAULT, arena: ArenaConfig::default() }
    }
}

/// The cryptographic boundary of one node. It holds all plaintext key material on the node.
pub struct Hsm {
    /// The node's roots. Never empty. The first root identifies the node to others. Any root opens
    /// a domain key.
    roots: RwLock<Vec<Arc<WatchedRoot>>>,
    watch: OnceLock<RootWatch>,
    /// Set if no root has responded for longer than the grace period. Every use of a key checks
    /// this flag, and never waits for a root.
    roots_unavailable: AtomicBool,
    /// When a removed root last responded correctly, in nanoseconds since boot. Without this value,
    /// removing the only healthy root could end the grace period at once.
    removed_root_success_ns: AtomicU64,
    entropy: Arc<dyn Entropy>,
    crypto: Arc<dyn CryptoProvider>,
    arena: Arc<Arena>,
    /// Slots for the probe values of the roots. This arena is separate, so that probes have room
    /// even when backing keys fill the other one.
    probe_arena: Arc<Arena>,
    /// Open domain keys. There are few: a Region creates about one a day, and only recent ones are
    /// in use.
    domains: RwLock<BTreeMap<DomainKeyId, Arc<Secret>>>,
    faults: Arc<Faults>,
    /// Unsealed symmetric encryption keys.
    cache: Cache,
    /// Unsealed asymmetric and HMAC keys.
    parsed_keys: Cache,
}

/// Clock and configuration that [`Hsm::watch_roots`] was called with.
struct RootWatch {
    clock: Arc<dyn RootClock>,
    config: RootWatchConfig,
    started_at: Duration,
}

impl Hsm {
    /// Creates an HSM with one root.
    ///
    /// # Errors
    /// [`ArenaError`] if the memory for keys cannot be allocated.
    pub fn new(
        root: Arc<dyn RootProvider>,
        entropy: Arc<dyn Entropy>,
        config: &HsmConfig,
    ) -> Result<Arc<Self>, HsmError> {
        let allow_unlocked = config.arena.allow_unlocked;
        let entries_max = config.cache_max_entries.min(CACHE_ENTRIES_MAX);
        let bytes_max = match config.arena.grows {
            true => (entries_max + RESERVED_SLOTS) * SLOT_BYTES,
            false => 0,
        };
        Ok(Arc::new(Self {
            roots: RwLock::new(vec![WatchedRoot::new(root)]),
            watch: OnceLock::new(),
            roots_unavailable: AtomicBool::new(false),
            removed_root_success_ns: AtomicU64::new(0),
            entropy,
            crypto: Arc::new(RingProvider),
            arena: Arena::with_growth(&config.arena, bytes_max)?,
            probe_arena: Arena::new(&ArenaConfig {
                bytes: ARENA_BYTES_MIN,
                grows: false,
                allow_unlocked,
            })?,
            domains: RwLock::default(),
            faults: Arc::default(),
            cache: Cache::new(entries_max),
            parsed_keys: Cache::new(entries_max.min(PARSED_KEYS_MAX)),
        }))
    }

    /// Allocates a secret. If the arena is full, this evicts cached keys.
    fn allocate(
        &self,
        make: impl Fn(&Arc<Arena>) -> Result<Secret, ArenaError>,
    ) -> Result<Secret, ArenaError> {
        loop {
            match make(&self.arena) {
                Err(ArenaError::Exhausted { .. }) if self.cache.evict_one() => {}
                result => return result,
            }
        }
    }

    /// Returns whether key material is locked into memory.
    #[must_use]
    pub fn is_memory_locked(&self) -> bool {
        self.arena.is_locked()
    }

    /// Returns the statistics of the cache of unsealed keys.
    #[must_use]
    pub fn cache_stats(&self) -> CacheStats {
        let (symmetric, parsed) = (self.cache.stats(), self.parsed_keys.stats());
        CacheStats {
            keys: symmetric.keys + parsed.keys,
            hits: symmetric.hits + parsed.hits,
            misses: symmetric.misses + parsed.misses,
            evictions: symmetric.evictions + parsed.evictions,
            damaged: symmetric.damaged
                + parsed.damaged
                + self.faults.uncached.load(Ordering::Relaxed),
        }
    }

    /// Returns whether a domain key is open.
    #[must_use]
    pub fn has_domain_key(&self, id: DomainKeyId) -> bool {
        self.domains.read().contains_key(&id)
    }

    pub(crate) fn crypto(&self) -> Arc<dyn CryptoProvider> {
        Arc::clone(&self.crypto)
    }

    /// Returns a new random secret in locked memory.
    pub(crate) fn random_secret(&self, bytes: usize) -> Result<Secret, HsmError> {
        Ok(self.allocate(|arena| arena.random(&*self.entropy, bytes))?)
    }

    /// Seals `plaintext` under an open domain key.
    pub(crate) fn seal_with_binding(
        &self,
        domain: DomainKeyId,
        binding: TokenBinding<'_>,
        plaintext: &[u8],
    ) -> Result<SealedToken, HsmError> {
        let sealer = self.domain_key(domain)?;
        let token = token::seal(&*self.crypto, domain, &sealer, &self.salt(), binding, plaintext);
        self.check_still_intact(domain, &sealer).and(token)
    }

    /// Opens a token into locked memory. Its plaintext must have `bytes` bytes.
    pub(crate) fn open_with_binding(
        &self,
        sealed: &SealedToken,
        binding: TokenBinding<'_>,
        bytes: usize,
    ) -> Result<Secret, HsmError> {
        let domain = sealed.domain_key_id().ok_or(HsmError::TokenFormat("unreadable"))?;
        let opener = self.domain_key(domain)?;
        let mut secret = self.allocate(|arena| arena.zeroed(bytes))?;
        token::open(&*self.crypto, &opener, sealed, binding, secret.expose_mut())
            .map_err(|error| self.check_still_intact(domain, &opener).err().unwrap_or(error))?;
        Ok(secret)
    }

    fn salt(&self) -> [u8; SALT_BYTES] {
        let mut salt = [0; SALT_BYTES];
        self.entropy.fill(&mut salt);
        salt
    }

    /// Seals key material for a KMS key under an open domain key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`].
    pub(crate) fn seal_plain(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        plain: &PlainMaterial,
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        let material = material_id(&*self.crypto, key, plain);
        let binding = TokenBinding::BackingKey(key, material);
        let token = self.seal_with_binding(domain, binding, plain.encoded())?;
        // The token may be about to replace the only other copy.
        self.open_token(key, material, &token)?;
        Ok((material, token))
    }

    /// Copies symmetric key material into locked memory.
    pub(crate) fn symmetric_material(&self, bytes: &[u8]) -> Result<PlainMaterial, HsmError> {
        Ok(PlainMaterial::symmetric(self.allocate(|arena| arena.copy_in(bytes))?))
    }

    pub(crate) fn open_token(
        &self,
        key: KeyId,
        material: KeyMaterialId,
        sealed: &SealedToken,
    ) -> Result<PlainMaterial, HsmError> {
        let binding = TokenBinding::BackingKey(key, material);
        let plain = if sealed.sealed_bytes()? <= BACKING_KEY_BYTES {
            PlainMaterial::symmetric(self.open_with_binding(sealed, binding, BACKING_KEY_BYTES)?)
        } else {
            PlainMaterial::decode(self.open_on_heap(sealed, binding)?)?
        };
        if material_id(&*self.crypto, key, &plain) != material {
            return Err(HsmError::WrongMaterial(material));
        }
        Ok(plain)
    }

    /// Fails if a key has changed in memory, and removes it from the cache.
    fn check_intact(&self, key: &BackingKey) -> Result<(), HsmError> {
        if key.is_intact() {
            return Ok(());
        }
        if self.cache.remove_damaged(key) || self.parsed_keys.remove_damaged(key) {
            self.faults.of_memory.fetch_add(1, Ordering::Relaxed);
        }
        Err(HsmError::DamagedKey { key: key.key_id(), material: key.material_id() })
    }

    /// Seals a small secret of the Region, such as its authority's private key, for one purpose.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::Length`].
    pub(crate) fn seal_labeled(
        &self,
        domain: DomainKeyId,
        label: &str,
        bytes: &[u8],
    ) -> Result<SealedToken, HsmError> {
        if !(1..=crate::SEALED_SECRET_BYTES_MAX).contains(&bytes.len()) {
            return Err(HsmError::Length {
                what: "the small secret",
                bytes: bytes.len(),
                bytes_min: 1,
                bytes_max: crate::SEALED_SECRET_BYTES_MAX,
            });
        }
        self.seal_with_binding(domain, TokenBinding::Secret(label), bytes)
    }

    /// Opens a small secret that was sealed for the purpose `label`.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::TokenFormat`],
    /// [`HsmError::TokenDecryptionFailed`].
    pub(crate) fn open_secret(
        &self,
        sealed: &SealedToken,
        label: &str,
    ) -> Result<SecretVec, HsmError> {
        self.open_on_heap(sealed, TokenBinding::Secret(label))
    }

    fn open_on_heap(
        &self,
        sealed: &SealedToken,
        binding: TokenBinding<'_>,
    ) -> Result<SecretVec, HsmError> {
        let domain = sealed.domain_key_id().ok_or(HsmError::TokenFormat("unreadable"))?;
        let opener = self.domain_key(domain)?;
        let mut secret = SecretVec::zeroed(sealed.sealed_bytes()?);
        token::open(&*self.crypto, &opener, sealed, binding, secret.expose_mut())
            .map_err(|error| self.check_still_intact(domain, &opener).err().unwrap_or(error))?;
        Ok(secret)
    }
}
