//! Domain keys: generated, opened by a root, and sealed for other nodes and for a recovery key.

use super::*;

impl Hsm {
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

    pub(super) async fn unwrap(
        &self,
        root: &WatchedRoot,
        id: DomainKeyId,
        copy: &RootCopy,
    ) -> Result<Secret, HsmError> {
        let aad = wrap_aad(id);
        let secret = loop {
            let unwrapped = root.provider().unwrap(&copy.sealed, &aad, &self.arena);
            match self.with_timeout(unwrapped).await {
                // As in `allocate`: a domain key is worth more than a cached backing key.
                Err(RootError::Arena(ArenaError::Exhausted { .. })) if self.cache.evict_one() => {}
                result => break result?,
            }
        };
        self.check_domain_key(id, &secret)?;
        Ok(secret)
    }

    fn check_domain_key(&self, id: DomainKeyId, secret: &Secret) -> Result<(), HsmError> {
        if secret.len() == DOMAIN_KEY_BYTES && domain_key_id(&*self.crypto, secret) == id {
            return Ok(());
        }
        Err(HsmError::WrongDomainKey(id))
    }

    /// Returns whether a domain key is open.
    #[must_use]
    pub fn has_domain_key(&self, id: DomainKeyId) -> bool {
        self.domains.read().contains_key(&id)
    }

    /// Wipes an open domain key.
    pub fn forget_domain_key(&self, id: DomainKeyId) {
        self.domains.write().remove(&id);
    }

    pub(super) fn domain_key(&self, id: DomainKeyId) -> Result<Arc<Secret>, HsmError> {
        self.check_available()?;
        self.domains.read().get(&id).cloned().ok_or(HsmError::DomainKeyNotOpen(id))
    }

    /// Fails if an open domain key has changed in memory, and closes it. A root then opens it again.
    /// Called after a use, so that damage during the use counts too.
    pub(super) fn check_still_intact(
        &self,
        id: DomainKeyId,
        secret: &Arc<Secret>,
    ) -> Result<(), HsmError> {
        self.check_domain_key(id, secret).map_err(|_| {
            let mut domains = self.domains.write();
            if domains.get(&id).is_some_and(|open| Arc::ptr_eq(open, secret)) {
                domains.remove(&id);
                self.damaged_domains.fetch_add(1, Ordering::Relaxed);
                self.memory_faults.fetch_add(1, Ordering::Relaxed);
            }
            HsmError::DamagedDomainKey(id)
        })
    }

    // --- Domain keys for another node's root. A joining node requests them from a member, which is
    // a node of the Region that has them.

    /// Creates a request for a domain key, which the joining node sends to a member. The returned
    /// secret opens the response.
    #[must_use]
    pub fn reseal_request(&self) -> (ResealSecret, ResealRequest) {
        reseal::request(&*self.entropy, self.root_id())
    }

    /// Seals an open domain key to the HSM that created the request. The member calls this. It must
    /// make sure that the requesting root may have the key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::ResealRequest`].
    pub fn export_domain_key(
        &self,
        id: DomainKeyId,
        request: &ResealRequest,
    ) -> Result<Vec<u8>, HsmError> {
        let secret = self.domain_key(id)?;
        let message = reseal::export(&*self.entropy, id, secret.expose(), request);
        self.check_still_intact(id, &secret).and(message)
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

    // --- Domain keys for a recovery key.

    /// Seals open domain keys to the public part of a recovery key, in one message.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RecoveryPublicKey`].
    pub fn seal_for_recovery(
        &self,
        public_key: &[u8],
        ids: &[DomainKeyId],
    ) -> Result<Vec<u8>, HsmError> {
        let keys: Vec<_> = ids.iter().map(|id| self.domain_key(*id)).collect::<Result<_, _>>()?;
        let message = recovery::seal(&*self.entropy, public_key, &keys);
        scrub_stack();
        ids.iter().zip(&keys).try_for_each(|(id, key)| self.check_still_intact(*id, key))?;
        message
    }

    /// Opens the domain keys in a message of [`Hsm::seal_for_recovery`]. Anybody can make such a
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
}
