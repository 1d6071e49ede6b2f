//! The entry point of the cryptographic boundary: [`Hsm`].

mod domain_keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_env::Entropy;
use keyward_model::{Algorithm, DomainKeyId, KeyId, KeyMaterialId, KeySpec};
use parking_lot::RwLock;

use crate::arena::{ARENA_BYTES_MIN, Arena, ArenaConfig, ReadableSecret, SLOT_BYTES, Secret};
use crate::cache::{Cache, CacheStats};
use crate::ciphertext::{self, ParsedCiphertext};
use crate::context::CanonicalContext;
use crate::domain::{DOMAIN_KEY_BYTES, domain_key_id, wrap_aad};
use crate::error::{ArenaError, HsmError, RootError};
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
    damaged_domains: AtomicU64,
    /// How many keys have changed in a way that only a fault of memory explains.
    memory_faults: AtomicU64,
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
            damaged_domains: 0.into(),
            memory_faults: 0.into(),
            cache: Cache::new(entries_max),
            parsed_keys: Cache::new(entries_max.min(PARSED_KEYS_MAX)),
        }))
    }

    // --- Roots.

    /// Returns the id of the first of [`Hsm::roots`]. It identifies this node to others, and other
    /// nodes reseal domain keys for it.
    #[must_use]
    pub fn root_id(&self) -> RootId {
        self.first_root().id().clone()
    }

    /// Returns the provider of the first root.
    #[must_use]
    pub fn root(&self) -> Arc<dyn RootProvider> {
        Arc::clone(self.first_root().provider())
    }

    fn first_root(&self) -> Arc<WatchedRoot> {
        Arc::clone(&self.roots.read()[0])
    }

    /// Returns the roots of this node and their health, in the order in which they are tried.
    #[must_use]
    pub fn roots(&self) -> Vec<RootStatus> {
        self.roots.read().iter().map(|root| root.status()).collect()
    }

    /// Adds a root at the end of the list. Domain keys that are generated from now on get a copy
    /// for it. [`Hsm::copy_for_root`] makes a copy of an existing domain key.
    ///
    /// # Errors
    /// [`HsmError::DuplicateRoot`], [`HsmError::TooManyRoots`].
    pub fn add_root(&self, root: Arc<dyn RootProvider>) -> Result<(), HsmError> {
        let mut roots = self.roots.write();
        if roots.iter().any(|present| present.id() == root.identity()) {
            return Err(HsmError::DuplicateRoot(root.identity().clone()));
        }
        if roots.len() >= ROOTS_MAX {
            return Err(HsmError::TooManyRoots { roots_max: ROOTS_MAX });
        }
        roots.push(WatchedRoot::new(root));
        Ok(())
    }

    /// Removes a root. The caller must make sure that the other roots have copies of all domain
    /// keys.
    ///
    /// # Errors
    /// [`HsmError::NoSuchRoot`], [`HsmError::LastRoot`].
    pub fn remove_root(&self, id: &RootId) -> Result<(), HsmError> {
        let mut roots = self.roots.write();
        let at = roots.iter().position(|root| root.id() == id);
        let at = at.ok_or_else(|| HsmError::NoSuchRoot(id.clone()))?;
        if roots.len() == 1 {
            return Err(HsmError::LastRoot(id.clone()));
        }
        let last_success = roots.remove(at).health().last_success().unwrap_or_default();
        let success_ns = u64::try_from(last_success.as_nanos()).unwrap_or(u64::MAX);
        self.removed_root_success_ns.fetch_max(success_ns, Ordering::AcqRel);
        Ok(())
    }

    /// Returns all roots. Roots that failed their last probe come last.
    fn roots_healthy_first(&self) -> Vec<Arc<WatchedRoot>> {
        let mut roots = self.roots.read().clone();
        roots.sort_by_key(|root| root.is_failing());
        roots
    }

    fn find_root(&self, id: &RootId) -> Result<Arc<WatchedRoot>, HsmError> {
        let roots = self.roots.read();
        let root = roots.iter().find(|root| root.id() == id);
        root.cloned().ok_or_else(|| HsmError::NoSuchRoot(id.clone()))
    }

    /// Returns a task that probes every root each `probe_interval`. The caller spawns it. It ends
    /// when the HSM is dropped.
    ///
    /// If no root has responded correctly for `grace`, every use of a key fails with
    /// [`HsmError::RootsUnavailable`] until a root responds again. The failures may begin later
    /// than that, by at most one `probe_timeout` for each root. Open keys stay in memory meanwhile.
    /// After this call, no operation waits for a root longer than `operation_timeout`.
    ///
    /// A second such task for the same HSM ends at once.
    pub fn watch_roots(
        self: &Arc<Self>,
        clock: Arc<dyn RootClock>,
        config: RootWatchConfig,
    ) -> impl Future<Output = ()> + Send + 'static + use<> {
        let watch = RootWatch { clock: Arc::clone(&clock), config, started_at: clock.boot_now() };
        let is_first = self.watch.set(watch).is_ok();
        let hsm = Arc::downgrade(self);
        async move {
            while is_first && let Some(hsm) = hsm.upgrade() {
                hsm.probe_roots().await;
                let pause = hsm.next_probe_delay();
                drop(hsm);
                clock.sleep(pause).await;
            }
        }
    }

    /// Probes every root now. Does nothing before [`Hsm::watch_roots`] is called.
    pub async fn probe_roots(&self) {
        let Some(watch) = self.watch.get() else { return };
        let roots = self.roots.read().clone();
        for root in roots {
            let limit = watch.config.probe_timeout;
            root.probe(&*watch.clock, limit, &*self.entropy, &self.probe_arena).await;
            self.update_availability(watch);
        }
    }

    /// Updates whether keys may be used.
    fn update_availability(&self, watch: &RootWatch) {
        // In a statement of its own, so that the lock is free again for `last_success`.
        let all_failing = self.roots.read().iter().all(|root| root.is_failing());
        let unavailable = all_failing
            && watch.clock.boot_now().saturating_sub(self.last_success(watch)) > watch.config.grace;
        self.roots_unavailable.store(unavailable, Ordering::Release);
    }

    /// Returns when a root last responded correctly, or when the watch began if that is later.
    fn last_success(&self, watch: &RootWatch) -> Duration {
        let latest = self.roots.read().iter().filter_map(|root| root.health().last_success()).max();
        let removed = Duration::from_nanos(self.removed_root_success_ns.load(Ordering::Acquire));
        latest.unwrap_or(watch.started_at).max(watch.started_at).max(removed)
    }

    /// Returns how long keys stay usable if no root responds any more. `None` before
    /// [`Hsm::watch_roots`].
    #[must_use]
    pub fn grace_left(&self) -> Option<Duration> {
        let watch = self.watch.get()?;
        let silent = watch.clock.boot_now().saturating_sub(self.last_success(watch));
        Some(watch.config.grace.saturating_sub(silent))
    }

    /// Returns one probe interval, or the rest of the grace period if that is shorter.
    fn next_probe_delay(&self) -> Duration {
        let Some(watch) = self.watch.get() else { return Duration::ZERO };
        let interval = watch.config.probe_interval.max(Duration::from_millis(10));
        let end = self.last_success(watch) + watch.config.grace + Duration::from_millis(1);
        match end.saturating_sub(watch.clock.boot_now()) {
            Duration::ZERO => interval,
            left => left.min(interval),
        }
    }

    /// Checks whether keys may be used on this node now. Readiness probes use it as well.
    /// [`Hsm::roots`] has the details.
    ///
    /// # Errors
    /// [`HsmError::RootsUnavailable`], the same error that every use of a key returns.
    pub fn check_available(&self) -> Result<(), HsmError> {
        if self.roots_unavailable.load(Ordering::Acquire) {
            self.unavailable_error()
        } else if self.memory_faults.load(Ordering::Relaxed) >= MEMORY_FAULTS_MAX {
            Err(HsmError::FaultyMemory)
        } else {
            Ok(())
        }
    }

    #[cold]
    fn unavailable_error(&self) -> Result<(), HsmError> {
        let Some(watch) = self.watch.get() else { return Ok(()) };
        let reason = match self.first_root().health() {
            RootHealth::Failing { reason, .. } => reason,
            RootHealth::Healthy { .. } | RootHealth::Unknown => String::new(),
        };
        let grace = watch.config.grace;
        Err(HsmError::RootsUnavailable { since: self.last_success(watch), grace, reason })
    }

    /// Waits for a root, at most for the configured `operation_timeout`.
    async fn with_timeout<T>(&self, operation: RootFuture<'_, T>) -> Result<T, RootError> {
        match self.watch.get() {
            Some(watch) => {
                with_timeout(&*watch.clock, watch.config.operation_timeout, operation).await
            }
            None => operation.await,
        }
    }

    /// Wraps a domain key with a root, then unwraps the copy to check it. So a copy that does not
    /// open is detected now, and not when it is the only copy left.
    async fn wrap(
        &self,
        root: &WatchedRoot,
        id: DomainKeyId,
        secret: &Secret,
    ) -> Result<RootCopy, HsmError> {
        let aad = wrap_aad(id);
        let sealed = self.with_timeout(root.provider().wrap(secret, &aad)).await?;
        let unwrapped = root.provider().unwrap(&sealed, &aad, &self.probe_arena);
        let unwrapped = self.with_timeout(unwrapped).await?;
        if !self.crypto.equal(secret.expose(), unwrapped.expose()) {
            return Err(RootError::RoundTripMismatch(root.id().clone()).into());
        }
        Ok(RootCopy { root: root.id().clone(), sealed })
    }

    /// Seals an open domain key for a root of this node that has no copy of it yet.
    ///
    /// # Errors
    /// [`HsmError::NoSuchRoot`], [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`],
    /// and errors of the root provider.
    pub async fn copy_for_root(
        &self,
        id: DomainKeyId,
        root: &RootId,
    ) -> Result<RootCopy, HsmError> {
        let root = self.find_root(root)?;
        let secret = self.domain_key(id)?;
        let copy = self.wrap(&root, id, &secret).await;
        self.check_still_intact(id, &secret).and(copy)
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
                + self.damaged_domains.load(Ordering::Relaxed),
        }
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

    // --- Backing keys.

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

    /// Generates symmetric key material for a KMS key, sealed under an open domain key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`], [`HsmError::Arena`].
    pub fn generate_backing_key(
        &self,
        domain: DomainKeyId,
        key: KeyId,
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        let secret = self.random_secret(BACKING_KEY_BYTES)?;
        self.seal_material(domain, key, &PlainMaterial::symmetric(secret))
    }

    /// Seals key material for a KMS key under an open domain key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`].
    pub fn seal_material(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        plain: &PlainMaterial,
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        let material = material_id(&*self.crypto, key, plain);
        let binding = TokenBinding::BackingKey(key, material);
        let token = self.seal_with_binding(domain, binding, plain.encoded())?;
        // The token may be about to replace the only other copy.
        self.check_token(key, material, &token)?;
        Ok((material, token))
    }

    /// Checks that a token opens, and contains this material. The cache stays as it is.
    ///
    /// # Errors
    /// As [`Hsm::unseal`].
    pub fn check_token(
        &self,
        key: KeyId,
        material: KeyMaterialId,
        sealed: &SealedToken,
    ) -> Result<(), HsmError> {
        self.open_token(key, material, sealed).map(drop)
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

    /// Reseals key material under another domain key.
    ///
    /// # Errors
    /// As [`Hsm::unseal`] and [`Hsm::generate_backing_key`].
    pub fn reseal_token(
        &self,
        sealed: &SealedToken,
        key: KeyId,
        material: KeyMaterialId,
        domain: DomainKeyId,
    ) -> Result<SealedToken, HsmError> {
        Ok(self.seal_material(domain, key, &self.open_token(key, material, sealed)?)?.1)
    }

    /// Returns a symmetric backing key, if it is in the cache. This is the hot path: it takes
    /// the read lock of one shard.
    #[must_use]
    pub fn cached_key(&self, material: &KeyMaterialId) -> Option<Arc<BackingKey>> {
        self.cache.get(material)
    }

    /// Returns the backing key of an asymmetric or HMAC key, if it is in the cache.
    #[must_use]
    pub fn cached_parsed_key(&self, material: &KeyMaterialId) -> Option<Arc<BackingKey>> {
        self.parsed_keys.get(material)
    }

    /// Returns the operations of an asymmetric or HMAC key.
    ///
    /// # Errors
    /// [`HsmError::RootsUnavailable`], [`HsmError::WrongKeySpec`], [`HsmError::DamagedKey`].
    pub fn operations<'a>(&self, key: &'a BackingKey) -> Result<&'a keyward_crypto::Key, HsmError> {
        self.check_available()?;
        self.check_intact(key)?;
        key.parsed()
    }

    /// Runs an operation of an asymmetric or HMAC key, and checks the key afterwards. `now` is the time
    /// since boot.
    ///
    /// # Errors
    /// As [`Hsm::operations`].
    pub fn operate<T>(
        &self,
        key: &BackingKey,
        algorithm: Algorithm,
        now: Duration,
        operation: impl FnOnce(&keyward_crypto::Key, Algorithm) -> T,
    ) -> Result<T, HsmError> {
        self.check_available()?;
        let result = operation(key.parsed()?, algorithm);
        self.check_intact(key)?;
        if key.claims_round_trip(now) && !matches!(key.parsed()?.round_trip(algorithm), Ok(true)) {
            // This must not stop the node: anybody can import an RSA key whose factors are not prime.
            self.parsed_keys.remove_damaged(key);
            return Err(HsmError::DamagedKey { key: key.key_id(), material: key.material_id() });
        }
        Ok(result)
    }

    /// Fails if a key has changed in memory, and removes it from the cache.
    fn check_intact(&self, key: &BackingKey) -> Result<(), HsmError> {
        if key.is_intact() {
            return Ok(());
        }
        if self.cache.remove_damaged(key) || self.parsed_keys.remove_damaged(key) {
            self.memory_faults.fetch_add(1, Ordering::Relaxed);
        }
        Err(HsmError::DamagedKey { key: key.key_id(), material: key.material_id() })
    }

    /// Unseals key material and puts it into the cache.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::TokenFormat`],
    /// [`HsmError::TokenDecryptionFailed`], [`HsmError::WrongMaterial`], [`HsmError::Arena`].
    pub fn unseal(
        &self,
        key: KeyId,
        material: KeyMaterialId,
        sealed: &SealedToken,
    ) -> Result<Arc<BackingKey>, HsmError> {
        let key = BackingKey::new(key, material, self.open_token(key, material, sealed)?)?;
        Ok(match key.spec() {
            KeySpec::SymmetricDefault => self.cache.insert(key),
            _ => self.parsed_keys.insert(key),
        })
    }

    /// Removes key material from the cache. The material is wiped when the last call that uses it
    /// ends.
    pub fn evict(&self, material: &KeyMaterialId) {
        self.cache.remove(material);
        self.parsed_keys.remove(material);
    }

    // --- Material for other Regions.

    /// Generates a Region's transfer key, to which other Regions seal key material. Returns the
    /// public key, an uncompressed P-256 point, and the private key, sealed under an open domain
    /// key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`].
    pub fn generate_transfer_key(
        &self,
        domain: DomainKeyId,
    ) -> Result<(Vec<u8>, SealedToken), HsmError> {
        let (private, public) = transfer::key_pair(&*self.entropy);
        let sealed = self.seal_secret(domain, transfer::KEY_LABEL, &private)?;
        Ok((public, sealed))
    }

    /// Seals key material to another Region's public key `to`, authenticated with this Region's
    /// sealed private key `own`. The receiver must know `info`, which states the sender, the
    /// receiver and the purpose.
    ///
    /// # Errors
    /// As [`Hsm::unseal`] and [`Hsm::open_secret`]; [`HsmError::TransferKey`].
    pub fn export_material(
        &self,
        own: &SealedToken,
        to: &[u8],
        key: KeyId,
        material: KeyMaterialId,
        sealed: &SealedToken,
        info: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let own = self.open_secret(own, transfer::KEY_LABEL)?;
        let secret = self.open_token(key, material, sealed)?;
        transfer::seal(&*self.entropy, own.expose(), to, info, secret.encoded())
    }

    /// Opens key material that another Region sealed, and seals it under an open domain key of this
    /// Region. `own` is this Region's sealed private key, and `from` the other Region's public key.
    ///
    /// # Errors
    /// [`HsmError::TransferDecryptionFailed`], [`HsmError::WrongMaterial`],
    /// [`HsmError::TransferKey`], and as [`Hsm::generate_backing_key`].
    #[allow(clippy::too_many_arguments, reason = "the sender's message must match each of them")]
    pub fn import_material(
        &self,
        own: &SealedToken,
        from: &[u8],
        key: KeyId,
        material: KeyMaterialId,
        message: &[u8],
        info: &[u8],
        domain: DomainKeyId,
    ) -> Result<SealedToken, HsmError> {
        let plain = {
            let own = self.open_secret(own, transfer::KEY_LABEL)?;
            let opened = transfer::open(own.expose(), from, info, message)?;
            match opened.len() {
                BACKING_KEY_BYTES => self.symmetric_material(&opened)?,
                bytes if (BACKING_KEY_BYTES..=MATERIAL_BYTES_MAX).contains(&bytes) => {
                    PlainMaterial::decode(SecretVec::new(opened.to_vec()))?
                }
                _ => return Err(HsmError::WrongMaterial(material)),
            }
        };
        match self.seal_material(domain, key, &plain)? {
            (id, token) if id == material => Ok(token),
            _ => Err(HsmError::WrongMaterial(material)),
        }
    }

    // --- Messages.

    /// Encrypts 1 to 4096 bytes. `docs/decisions/0002-ciphertext-format.md` defines the format.
    ///
    /// # Errors
    /// [`HsmError::Length`], [`HsmError::RootsUnavailable`], [`HsmError::DamagedKey`].
    pub fn encrypt(
        &self,
        key: &BackingKey,
        plaintext: &[u8],
        context: &CanonicalContext,
    ) -> Result<Vec<u8>, HsmError> {
        self.check_available()?;
        let blob = ciphertext::encrypt(&*self.crypto, key, &self.salt(), plaintext, context);
        // Afterwards, so that damage during the encryption counts too.
        self.check_intact(key)?;
        blob
    }

    /// Decrypts a blob. The error does not reveal whether the key, the context or the ciphertext
    /// was wrong.
    ///
    /// # Errors
    /// [`HsmError::InvalidCiphertext`], [`HsmError::RootsUnavailable`], [`HsmError::DamagedKey`].
    pub fn decrypt(
        &self,
        key: &BackingKey,
        blob: &ParsedCiphertext<'_>,
        context: &CanonicalContext,
    ) -> Result<SecretVec, HsmError> {
        self.check_available()?;
        if blob.material_id() != key.material_id() || blob.key_id() != key.key_id() {
            return self.check_intact(key).and(Err(HsmError::InvalidCiphertext));
        }
        // A damaged key opens nothing, so only a failure needs the check.
        ciphertext::decrypt(&*self.crypto, key, blob, context)
            .or_else(|error| self.check_intact(key).and(Err(error)))
    }

    // --- Other small secrets.

    /// Seals a small secret of the Region, such as its authority's private key, for one purpose.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::Length`].
    pub fn seal_secret(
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
    pub fn open_secret(&self, sealed: &SealedToken, label: &str) -> Result<SecretVec, HsmError> {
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

    /// Like [`Hsm::open_secret`], for a secret that stays open. It is in locked memory, and has at
    /// most [`SLOT_BYTES`].
    ///
    /// # Errors
    /// As [`Hsm::open_secret`]; [`HsmError::Arena`].
    pub fn open_lasting_secret(
        &self,
        sealed: &SealedToken,
        label: &str,
    ) -> Result<ReadableSecret, HsmError> {
        let binding = TokenBinding::Secret(label);
        self.open_with_binding(sealed, binding, sealed.sealed_bytes()?).map(ReadableSecret)
    }

    /// Seals a small secret for another Region's HSM, like [`Hsm::export_material`].
    ///
    /// # Errors
    /// [`HsmError::TransferKey`], and as [`Hsm::open_secret`].
    pub fn export_secret(
        &self,
        own: &SealedToken,
        to: &[u8],
        sealed: &SealedToken,
        label: &str,
        info: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let own = self.open_secret(own, transfer::KEY_LABEL)?;
        let secret = self.open_secret(sealed, label)?;
        let info = transfer::secret_info(label, info);
        transfer::seal(&*self.entropy, own.expose(), to, &info, secret.expose())
    }

    /// Opens the result of another Region's [`Hsm::export_secret`], and seals the secret under an
    /// open domain key of this Region. The secret's length must be in the range `bytes`.
    ///
    /// # Errors
    /// [`HsmError::TransferDecryptionFailed`], [`HsmError::TransferKey`], and as
    /// [`Hsm::seal_secret`].
    pub fn import_secret(
        &self,
        own: &SealedToken,
        from: &[u8],
        message: &[u8],
        (label, bytes): (&str, std::ops::RangeInclusive<usize>),
        info: &[u8],
        domain: DomainKeyId,
    ) -> Result<SealedToken, HsmError> {
        let own = self.open_secret(own, transfer::KEY_LABEL)?;
        let info = transfer::secret_info(label, info);
        let secret = transfer::open(own.expose(), from, &info, message)?;
        if !bytes.contains(&secret.len()) {
            return Err(HsmError::TransferDecryptionFailed);
        }
        self.seal_secret(domain, label, &secret)
    }
}
