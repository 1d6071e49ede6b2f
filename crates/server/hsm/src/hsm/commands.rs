//! The commands of the HSM: with those in `objects.rs`, all that the rest of a node can do with a key or a secret.
//!
//! They take and return data and handles, and no closure. None returns a domain key, key material, the
//! authority's key, the transfer key or a store's credential. `docs/reference/hsm.md` lists them.

use keyward_model::{CustomKeyStoreId, Timestamp, WrappingAlgorithm};
use keyward_sealed::Admissions;

use super::*;
use crate::file_key::{self, FileKey, FileOpener, FileSealer};
use crate::handles::{AccessKeySecret, AuthorityKey, StoreCredential};
use crate::import::{self, ImportParameters};
use crate::node_key::{self, NodeKeyCopy};
use crate::operation::{KeyOperation, KeyOutput};
use crate::provider::AES_256_KEY_BYTES;
use crate::requests::{CallerSecret, Export, Import, NewMaterial, Purpose, RegionKey, Sealed};

impl Hsm {
    // --- Domain keys.

    /// Generates a domain key, seals it for every root of this node that responds, and keeps it
    /// open.
    ///
    /// # Errors
    /// If every root fails: the error of the first one.
    pub async fn generate_domain_key(&self) -> Result<SealedDomainKey, HsmError> {
        let secret = self.allocate(|arena| arena.random(&*self.entropy, DOMAIN_KEY_BYTES))?;
        let id = domain_key_id(&*self.crypto, &secret);
        let (mut copies, mut first_error) = (Vec::new(), None);
        for root in self.roots_healthy_first() {
            match self.wrap(&root, id, &secret).await {
                Ok(copy) => copies.push(copy),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let (true, Some(error)) = (copies.is_empty(), first_error) {
            return Err(error);
        }
        self.domains.write().insert(id, Arc::new(secret));
        Ok(SealedDomainKey { id, copies })
    }

    /// Opens a domain key with a root of this node, and keeps it open. Tries the roots that have a
    /// copy in order, but roots that failed their last probe come last.
    ///
    /// # Errors
    /// [`HsmError::NoCopyForRoot`] if none of the copies is for a root of this node. If every root
    /// that has a copy fails: the error of the first one, which is [`HsmError::WrongDomainKey`] if
    /// its copy contains another key.
    pub async fn open_domain_key(&self, sealed: &SealedDomainKey) -> Result<(), HsmError> {
        if self.has_domain_key(sealed.id) {
            return Ok(());
        }
        let mut first_error = None;
        for root in self.roots_healthy_first() {
            let Some(copy) = sealed.copy_for(root.id()) else { continue };
            match self.unwrap(&root, sealed.id, copy).await {
                Ok(secret) => {
                    self.domains.write().insert(sealed.id, Arc::new(secret));
                    return Ok(());
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let no_copy = || HsmError::NoCopyForRoot { domain: sealed.id, root: self.root_id() };
        Err(first_error.unwrap_or_else(no_copy))
    }

    /// Creates a request for a domain key, which the joining node sends to a member. The returned
    /// secret opens the response.
    #[must_use]
    pub fn reseal_request(&self) -> (ResealSecret, ResealRequest) {
        reseal::request(&*self.entropy, self.root_id())
    }

    /// Opens a domain key that a member sealed, seals it for the root of the request, and keeps it
    /// open. The joining node calls this.
    ///
    /// # Errors
    /// [`HsmError::ResealDecryptionFailed`], [`HsmError::WrongDomainKey`],
    /// [`HsmError::NoSuchRoot`], and errors of the root provider.
    pub async fn import_domain_key(
        &self,
        id: DomainKeyId,
        secret: &ResealSecret,
        message: &[u8],
    ) -> Result<RootCopy, HsmError> {
        let root = self.find_root(secret.root())?;
        let key = {
            let opened = reseal::import(secret, id, message)?;
            self.allocate(|arena| arena.copy_in(&opened))?
        };
        self.check_domain_key(id, &key)?;
        let copy = self.wrap(&root, id, &key).await?;
        self.domains.write().insert(id, Arc::new(key));
        Ok(copy)
    }

    /// Opens the domain keys in a message of [`Export::Recovery`]. Anybody can make such a
    /// message, so the caller must have authenticated it.
    ///
    /// # Errors
    /// [`HsmError::RecoveryDecryptionFailed`], or the locked memory is full.
    pub fn open_recovered(&self, secret: &RecoverySecret, message: &[u8]) -> Result<(), HsmError> {
        let opened = recovery::open(secret, message, &mut |bytes| {
            let key = self.allocate(|arena| arena.copy_in(bytes))?;
            self.domains.write().insert(domain_key_id(&*self.crypto, &key), Arc::new(key));
            Ok(())
        });
        scrub_stack();
        opened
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

    // --- The node's TLS key.

    /// Seals the node's TLS key for a root of this node, and checks that the copy opens.
    ///
    /// # Errors
    /// [`HsmError::NoSuchRoot`], and errors of the root provider.
    pub async fn seal_node_key(&self, key: &[u8], root: &RootId) -> Result<NodeKeyCopy, HsmError> {
        let provider = Arc::clone(self.find_root(root)?.provider());
        let secret = self.random_secret(DOMAIN_KEY_BYTES)?;
        let wrapping_key =
            self.with_timeout(provider.wrap(&secret, node_key::LABEL.as_bytes())).await?;
        let (id, binding) =
            (domain_key_id(&*self.crypto, &secret), TokenBinding::Secret(node_key::LABEL));
        let token = token::seal(&*self.crypto, id, &secret, &self.salt(), binding, key)?;
        let copy = NodeKeyCopy { root: root.clone(), wrapping_key, token };
        self.open_node_key(&copy).await?;
        Ok(copy)
    }

    /// Opens the node's TLS key.
    ///
    /// # Errors
    /// [`HsmError::NoSuchRoot`], [`HsmError::TokenDecryptionFailed`], and errors of the root provider.
    pub async fn open_node_key(&self, copy: &NodeKeyCopy) -> Result<SecretVec, HsmError> {
        let provider = Arc::clone(self.find_root(&copy.root)?.provider());
        let aad = node_key::LABEL.as_bytes();
        let secret =
            self.with_timeout(provider.unwrap(&copy.wrapping_key, aad, &self.probe_arena)).await?;
        let mut key = SecretVec::zeroed(copy.token.sealed_bytes()?);
        let binding = TokenBinding::Secret(node_key::LABEL);
        token::open(&*self.crypto, &secret, &copy.token, binding, key.expose_mut())?;
        Ok(key)
    }

    // --- Key material.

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
        self.seal_plain(domain, key, &PlainMaterial::symmetric(secret))
    }

    /// Seals other key material for a KMS key, under an open domain key.
    pub fn seal_material(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        material: NewMaterial<'_>,
    ) -> Result<(KeyMaterialId, SealedToken), HsmError> {
        match material {
            NewMaterial::Generated(plain) => self.seal_plain(domain, key, plain),
            NewMaterial::Known(spec, bytes) => self.seal_known_material(domain, key, spec, bytes),
            NewMaterial::Imported { spec, token, wrapped, now } => {
                self.unwrap_import(domain, key, spec, token, wrapped, now)
            }
        }
    }

    /// Creates the parameters for an import into `key`, from a new RSA key.
    ///
    /// # Errors
    /// As [`Hsm::seal_secret`].
    pub fn import_parameters(
        &self,
        domain: DomainKeyId,
        key: KeyId,
        wrapping_key: PlainMaterial,
        algorithm: WrappingAlgorithm,
        valid_to: Timestamp,
    ) -> Result<ImportParameters, HsmError> {
        let parts: [&[u8]; 3] =
            [&valid_to.0.to_be_bytes(), &[algorithm as u8], wrapping_key.encoded()];
        let token = self.seal_labeled(
            domain,
            &import::label(key),
            SecretVec::new(parts.concat()).expose(),
        )?;
        Ok(ImportParameters { public_key: wrapping_key.public_key()?, token })
    }

    /// Returns key material if it is in the cache. This is the hot path: it takes the read lock of one shard.
    #[must_use]
    pub fn cached_key(&self, spec: KeySpec, material: &KeyMaterialId) -> Option<Arc<BackingKey>> {
        match spec {
            KeySpec::SymmetricDefault => self.cache.get(material),
            _ => self.parsed_keys.get(material),
        }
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

    /// Runs an operation of an asymmetric or HMAC key, and checks the key afterwards. `now` is the time
    /// since boot. [`HsmError::Algorithm`] says what is wrong with the input.
    pub fn operate(
        &self,
        key: &BackingKey,
        algorithm: Algorithm,
        operation: &KeyOperation,
        now: Duration,
    ) -> Result<KeyOutput, HsmError> {
        self.check_available()?;
        let result = operation.run(key.parsed()?, algorithm, &*self.entropy);
        self.check_intact(key)?;
        // The caller must not hear that a good ciphertext is invalid.
        let is_due = key.claims_round_trip(now)
            || matches!(
                (operation, &result),
                (KeyOperation::Test, _) | (KeyOperation::Decrypt(_), Err(_))
            );
        if is_due && !key.passes_round_trip(algorithm)? {
            if self.parsed_keys.remove_damaged(key) && key.was_sound() {
                self.faults.of_memory.fetch_add(1, Ordering::Relaxed);
            }
            return Err(HsmError::DamagedKey { key: key.key_id(), material: key.material_id() });
        }
        Ok(result?)
    }

    /// Returns the SubjectPublicKeyInfo of an asymmetric key.
    pub fn public_key(&self, key: &BackingKey) -> Result<Vec<u8>, HsmError> {
        self.check_available()?;
        let public = key.parsed()?.public_key().ok_or(HsmError::WrongKeySpec)?.to_vec();
        self.check_intact(key).map(|()| public)
    }

    // --- Secrets with one purpose.

    /// Seals a secret that the node was given, or has made for a caller.
    pub fn seal_secret(
        &self,
        domain: DomainKeyId,
        purpose: Purpose,
        secret: &[u8],
    ) -> Result<SealedToken, HsmError> {
        self.seal_labeled(domain, &purpose.label(), secret)
    }

    /// Returns a MAC of a request with secrets. Unlike a hash, it does not let its reader test guesses.
    pub fn request_mac(&self, domain: DomainKeyId, request: &[u8]) -> Result<[u8; 32], HsmError> {
        self.mac(domain, crate::domain::REQUEST_LABEL, request)
    }

    /// Returns a MAC of the digest of an audit segment's index, so that the node can trust the index after a restart.
    pub fn index_mac(&self, domain: DomainKeyId, digest: &[u8]) -> Result<[u8; 32], HsmError> {
        self.mac(domain, crate::domain::INDEX_LABEL, digest)
    }

    fn mac(&self, domain: DomainKeyId, label: &[u8], message: &[u8]) -> Result<[u8; 32], HsmError> {
        let key = self.domain_key(domain)?;
        let mac = crate::domain::mac(&*self.crypto, &key, label, message);
        self.check_still_intact(domain, &key).map(|()| mac)
    }

    /// Generates a key pair of the Region. Returns the public key, an uncompressed P-256 point, and the
    /// sealed private key.
    pub fn generate_region_key(
        &self,
        domain: DomainKeyId,
        kind: RegionKey,
    ) -> Result<(Vec<u8>, SealedToken), HsmError> {
        let ((private, public), label) = match kind {
            RegionKey::Authority => (AuthorityKey::key_pair()?, Purpose::Authority.label()),
            RegionKey::Transfer => (transfer::key_pair(&*self.entropy), transfer::KEY_LABEL.into()),
        };
        Ok((public, self.seal_labeled(domain, &label, &private)?))
    }

    /// Returns a handle that signs certificates.
    pub fn open_authority_key(&self, sealed: &SealedToken) -> Result<AuthorityKey, HsmError> {
        AuthorityKey::parse(&self.open_secret(sealed, &Purpose::Authority.label())?)
    }

    /// Returns a handle that derives signing keys.
    pub fn open_access_key(&self, sealed: &SealedToken) -> Result<AccessKeySecret, HsmError> {
        let label = Purpose::Caller(CallerSecret::AccessKey).label();
        self.open_with_binding(sealed, TokenBinding::Secret(&label), sealed.sealed_bytes()?)
            .map(AccessKeySecret)
    }

    /// Returns a handle that logs in to a custom key store.
    pub fn open_store_credential(
        &self,
        store: CustomKeyStoreId,
        sealed: &SealedToken,
    ) -> Result<StoreCredential, HsmError> {
        self.open_secret(sealed, &Purpose::Store(store).label()).map(StoreCredential)
    }

    /// Returns a secret that its caller holds too: for a response that is repeated, or to verify a signature.
    pub fn open_caller_secret(
        &self,
        kind: CallerSecret,
        sealed: &SealedToken,
    ) -> Result<SecretVec, HsmError> {
        self.open_secret(sealed, &Purpose::Caller(kind).label())
    }

    /// Generates the key of one file. Returns the sealer, and the key sealed under an open domain
    /// key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RootsUnavailable`], [`HsmError::Arena`].
    pub fn generate_file_key(
        &self,
        domain: DomainKeyId,
    ) -> Result<(FileSealer, SealedToken), HsmError> {
        let key = FileKey::new(self.random_secret(AES_256_KEY_BYTES)?, self.crypto(), &self.faults);
        let sealed =
            self.seal_with_binding(domain, TokenBinding::Secret(file_key::LABEL), key.key()?)?;
        Ok((FileSealer(key), sealed))
    }

    /// Opens the sealed key of a file. The domain key must be open.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::TokenFormat`],
    /// [`HsmError::TokenDecryptionFailed`], [`HsmError::Arena`].
    pub fn open_file_key(&self, sealed: &SealedToken) -> Result<FileOpener, HsmError> {
        let secret = self.open_with_binding(
            sealed,
            TokenBinding::Secret(file_key::LABEL),
            AES_256_KEY_BYTES,
        )?;
        Ok(FileOpener(FileKey::new(secret, self.crypto(), &self.faults)))
    }

    /// Checks that a token opens, and wipes its content at once.
    pub fn check(&self, content: Sealed, token: &SealedToken) -> Result<(), HsmError> {
        match content {
            Sealed::Material(key, material) => self.open_token(key, material, token).map(drop),
            Sealed::TransferKey => self.open_secret(token, transfer::KEY_LABEL).map(drop),
        }
    }

    // --- Other HSMs.

    /// Seals something for a recipient outside this node. The caller must record that.
    ///
    /// # Errors
    /// [`HsmError::NotAdmitted`] unless `state` admits the recipient for it.
    pub fn export(&self, state: &dyn Admissions, export: Export<'_>) -> Result<Vec<u8>, HsmError> {
        match export {
            Export::DomainKey { id, node, request } if state.has_root(node, &request.root) => {
                self.export_domain_key(id, request)
            }
            Export::DomainKey { .. } => Err(HsmError::NotAdmitted),
            Export::Recovery(ids) => {
                self.seal_for_recovery(state.recovery_key().ok_or(HsmError::NotAdmitted)?, ids)
            }
            Export::ToRegion { region, what, token, info } => {
                self.seal_for_region(state, region, what, token, info)
            }
            Export::Batch { region, materials } => self.seal_batch(state, region, materials),
        }
    }

    /// Opens what another Region has exported, and seals it under an open domain key.
    pub fn import(
        &self,
        domain: DomainKeyId,
        import: &Import<'_>,
    ) -> Result<SealedToken, HsmError> {
        self.open_from_region(domain, import)
    }

    /// Like [`Self::import`], for a batch. Returns a token for each entry, or fails as a whole.
    pub fn import_batch(
        &self,
        domain: DomainKeyId,
        import: &crate::BatchImport<'_>,
    ) -> Result<Vec<SealedToken>, HsmError> {
        self.open_batch(domain, import)
    }
}
