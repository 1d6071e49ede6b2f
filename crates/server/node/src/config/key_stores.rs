//! What a node may load and call for custom key stores.

use std::path::PathBuf;

use keyward_key_store::PROXY_TIMEOUT_DEFAULT;
use serde::{Deserialize, Serialize};

use super::allowed_address::{AllowedAddress, bounded};

const MODULES_MAX: usize = 64;
/// The largest `key_stores.proxy_timeout_ms`.
pub const PROXY_TIMEOUT_MS_MAX: u64 = 10_000;

/// Custom key stores.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct KeyStoresSection {
    /// The PKCS#11 modules that the node may load for registered HSMs. By default, none.
    pub allowed_modules: Vec<PathBuf>,
    /// Where the node may call XKS proxies. By default, nowhere.
    #[serde(deserialize_with = "bounded")]
    pub allowed_addresses: Vec<AllowedAddress>,
    /// The authorities of the proxies' certificates. By default, those of the host.
    pub ca_file: Option<PathBuf>,
    /// The certificate chain that the node shows to any account's proxy that asks for one.
    pub client_certificate: Option<PathBuf>,
    /// The private key of that certificate.
    pub client_private_key: Option<PathBuf>,
    /// How long a call waits for a proxy, in milliseconds.
    pub proxy_timeout_ms: u64,
}

impl Default for KeyStoresSection {
    fn default() -> Self {
        Self {
            allowed_modules: Vec::new(),
            allowed_addresses: Vec::new(),
            ca_file: None,
            client_certificate: None,
            client_private_key: None,
            proxy_timeout_ms: PROXY_TIMEOUT_DEFAULT.as_millis() as u64,
        }
    }
}

impl KeyStoresSection {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the paths that may be relative.
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        [&mut self.ca_file, &mut self.client_certificate, &mut self.client_private_key]
            .into_iter()
            .flatten()
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        if self.allowed_modules.len() > MODULES_MAX {
            return Err(format!("key_stores.allowed_modules has at most {MODULES_MAX} entries"));
        }
        if let Some(module) = self.allowed_modules.iter().find(|module| module.is_relative()) {
            let module = module.display();
            return Err(format!("key_stores.allowed_modules has '{module}': use an absolute path"));
        }
        if self.client_certificate.is_some() != self.client_private_key.is_some() {
            return Err("set both key_stores.client_certificate and \
                        key_stores.client_private_key, or neither"
                .to_owned());
        }
        match self.proxy_timeout_ms {
            1..=PROXY_TIMEOUT_MS_MAX => Ok(()),
            ms => {
                Err(format!("key_stores.proxy_timeout_ms is {ms}: use 1 to {PROXY_TIMEOUT_MS_MAX}"))
            }
        }
    }
}
