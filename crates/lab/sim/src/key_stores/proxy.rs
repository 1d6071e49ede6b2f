//! A node's client of the imitated proxy.

use std::sync::Arc;

use keyward_key_store::{
    ExternalKey, Fault, Proxy, ProxyCredential, RequestMetadata, StoreCiphertext, StoreError,
    StoreFuture,
};

use super::Device;

pub(super) struct SimProxy {
    pub device: Arc<Device>,
    pub machine: usize,
    pub credential: ProxyCredential,
}

impl SimProxy {
    async fn reach(&self) -> Result<(), StoreError> {
        self.device.reach().await?;
        match self.device.state().credential == *self.credential.secret {
            true => Ok(()),
            false => Err(StoreError::new(Fault::Credentials, "the signature is wrong")),
        }
    }
}

impl Proxy for SimProxy {
    fn health<'a>(&'a self, _: &'a RequestMetadata) -> StoreFuture<'a, ()> {
        Box::pin(self.reach())
    }

    fn describe<'a>(
        &'a self,
        _: &'a RequestMetadata,
        key: &'a str,
    ) -> StoreFuture<'a, ExternalKey> {
        Box::pin(async move {
            self.reach().await?;
            self.device.secret(key)?;
            Ok(ExternalKey { is_aes_256: true, encrypts_and_decrypts: true, is_enabled: true })
        })
    }

    fn encrypt<'a>(
        &'a self,
        _: &'a RequestMetadata,
        key: &'a str,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, StoreCiphertext> {
        Box::pin(async move {
            let _in_flight = self.device.begin_use(self.machine, key);
            self.reach().await?;
            self.device.encrypt(key, plaintext, &aad)
        })
    }

    fn decrypt<'a>(
        &'a self,
        _: &'a RequestMetadata,
        key: &'a str,
        ciphertext: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let _in_flight = self.device.begin_use(self.machine, key);
            self.reach().await?;
            self.device.decrypt(key, &ciphertext, &aad)
        })
    }
}
