//! Custom key stores: an imitated token and an imitated proxy, which all nodes of a Region share.
//!
//! * `device.rs`: what both have in common: keys, faults, and a record of what reached them.
//! * `token.rs` and `proxy.rs`: a node's connection to each.
//! * `callers.rs`: callers who use keys on every node, and check each response.

mod callers;
mod device;
mod proxy;
mod token;

use std::sync::Arc;

use keyward_key_store::{
    Connector, Proxy, ProxyCredential, ProxyTarget, StoreError, StoreFuture, Token, TokenTarget,
};

use crate::rng::{RngStream, SimRng};
use crate::runtime::World;

pub use callers::{Expected, UsedKey};
pub use device::{Condition, Device};

/// The stores of a Region.
#[derive(Clone)]
pub struct SimStores {
    /// The PKCS#11 token.
    pub token: Arc<Device>,
    /// The XKS proxy, with its key manager.
    pub proxy: Arc<Device>,
}

impl SimStores {
    /// Creates healthy stores without keys.
    #[must_use]
    pub fn new(seed: u64, world: &Arc<World>) -> Self {
        let mut rng = SimRng::new(seed, RngStream::KeyStores);
        Self {
            token: Device::new("token", world, rng.fork()),
            proxy: Device::new("proxy", world, rng.fork()),
        }
    }

    /// Returns the connector of the node on a machine.
    #[must_use]
    pub fn connector(&self, machine: usize) -> Arc<dyn Connector> {
        Arc::new(SimConnector { stores: self.clone(), machine })
    }
}

struct SimConnector {
    stores: SimStores,
    machine: usize,
}

impl Connector for SimConnector {
    fn token<'a>(&'a self, _: &'a TokenTarget) -> StoreFuture<'a, Arc<dyn Token>> {
        Box::pin(async move {
            self.stores.token.reach().await?;
            let token = token::SimToken::new(Arc::clone(&self.stores.token), self.machine);
            Ok(Arc::new(token) as Arc<dyn Token>)
        })
    }

    fn proxy(
        &self,
        _: &ProxyTarget,
        credential: ProxyCredential,
    ) -> Result<Arc<dyn Proxy>, StoreError> {
        let device = Arc::clone(&self.stores.proxy);
        Ok(Arc::new(proxy::SimProxy { device, machine: self.machine, credential }))
    }
}
