//! Domain keys: generated, opened by a root, and sealed for other nodes and for a recovery key.

use super::*;

impl Hsm {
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

    pub(super) fn check_domain_key(
        &self,
        id: DomainKeyId,
        secret: &Secret,
    ) -> Result<(), HsmError> {
        if secret.len() == DOMAIN_KEY_BYTES && domain_key_id(&*self.crypto, secret) == id {
            return Ok(());
        }
        Err(HsmError::WrongDomainKey(id))
    }

    /// Wipes an open domain key. Only tests need that.
    #[doc(hidden)]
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
                self.faults.count_uncached();
            }
            HsmError::DamagedDomainKey(id)
        })
    }

    /// Seals an open domain key to the HSM that created the request. The member calls this. It must
    /// make sure that the requesting root may have the key.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::ResealRequest`].
    pub(crate) fn export_domain_key(
        &self,
        id: DomainKeyId,
        request: &ResealRequest,
    ) -> Result<Vec<u8>, HsmError> {
        let secret = self.domain_key(id)?;
        let message = reseal::export(&*self.entropy, id, secret.expose(), request);
        self.check_still_intact(id, &secret).and(message)
    }

    /// Seals open domain keys to the public part of a recovery key, in one message.
    ///
    /// # Errors
    /// [`HsmError::DomainKeyNotOpen`], [`HsmError::RecoveryPublicKey`].
    pub(crate) fn seal_for_recovery(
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
}
