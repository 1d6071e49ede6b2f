//! Reaches custom key stores, as far as `[key_stores]` allows.
//!
//! A proxy's name is resolved first, and the connection goes to an address that was checked.

mod resolver;

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_key_store::{
    Connector, Fault, Proxy, ProxyCredential, ProxyTarget, StoreError, StoreFuture, Token,
    TokenTarget,
};
use keyward_outgoing::{Trust, connect_checked};
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use keyward_xks::{Dialer, Endpoint, ProxyClient};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use self::resolver::{LOOKUPS_MAX, Resolver};
use crate::config::KeyStoresSection;
use crate::outbound;

/// The time after which a proxy's next address is tried too. A call has only 250 ms by default.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(50);

/// The section, with the files that it names.
pub(crate) struct StoreSettings {
    section: KeyStoresSection,
    tls: Arc<ClientConfig>,
    /// The number of reloads so far.
    generation: u64,
}

impl StoreSettings {
    pub(crate) fn load(section: &KeyStoresSection) -> Result<Self, Failure> {
        Ok(Self { section: section.clone(), tls: Arc::new(tls(section)?), generation: 0 })
    }
}

fn wrong<E: std::fmt::Display>(setting: &str) -> impl Fn(E) -> Failure {
    move |why| Failure::new(format!("key_stores.{setting}: {why}"))
}

fn authorities(section: &KeyStoresSection) -> Result<Trust, Failure> {
    let own = section.ca_file.as_ref().map(|path| Input::file(path, Kind::PEM));
    match own.transpose().map_err(wrong("ca_file"))? {
        // A node that calls no proxy does not need the host's authorities.
        None if section.allowed_addresses.is_empty() => Ok(Trust::new(Vec::new())),
        own => Trust::read(own).map_err(wrong("ca_file")),
    }
}

fn tls(section: &KeyStoresSection) -> Result<ClientConfig, Failure> {
    let builder = authorities(section)?.tls();
    let (Some(chain), Some(key)) = (&section.client_certificate, &section.client_private_key)
    else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = Input::file(chain, Kind::PEM).and_then(|file| file.chain());
    let chain = chain.map_err(wrong("client_certificate"))?;
    let key = keyward_terminal::pem::read_guarded_key(key).map_err(wrong("client_private_key"))?;
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(wrong("client_private_key"))?;
    builder.with_client_auth_cert(chain.into_iter().map(Into::into).collect(), key).map_err(|why| {
        wrong("client_private_key")(why).next("use the key of key_stores.client_certificate")
    })
}

/// Checks the files of the section. A missing module only hurts its stores, so it is no error.
pub(crate) fn check(section: &KeyStoresSection) -> Result<(), Failure> {
    for module in section.allowed_modules.iter().filter(|module| !module.is_file()) {
        errln!("warning: key_stores.allowed_modules has {}, which is no file", module.display());
    }
    StoreSettings::load(section).map(drop)
}

/// The connector of a node.
pub(crate) struct StoreConnector {
    settings: Arc<ArcSwap<StoreSettings>>,
    lookups: Arc<Semaphore>,
}

impl StoreConnector {
    pub(crate) fn new(settings: StoreSettings) -> Self {
        let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
        Self { settings: Arc::new(ArcSwap::from_pointee(settings)), lookups }
    }

    /// Uses other settings. No further request goes over an earlier connection to a proxy. A module
    /// that is loaded stays in use.
    pub(crate) fn replace(&self, new: StoreSettings) {
        let generation = self.settings.load().generation + 1;
        self.settings.store(Arc::new(StoreSettings { generation, ..new }));
    }

    fn dialer(&self, Endpoint { host, port }: &Endpoint) -> Box<dyn Dialer> {
        let name = host.to_str().into_owned();
        let host = match host {
            ServerName::IpAddress(address) => Host::Address((*address).into()),
            name => {
                let name = (name.to_str().into_owned(), *port);
                let lookup = move || Ok(name.to_socket_addrs()?.collect());
                Host::Name(Resolver::new(Arc::new(lookup), Arc::clone(&self.lookups)))
            }
        };
        Box::new(GuardedDialer { settings: Arc::clone(&self.settings), name, host, port: *port })
    }
}

impl Connector for StoreConnector {
    fn token<'a>(&'a self, target: &'a TokenTarget) -> StoreFuture<'a, Arc<dyn Token>> {
        let is_listed = |module: &std::path::PathBuf| module == Path::new(&target.module);
        let is_allowed = self.settings.load().section.allowed_modules.iter().any(is_listed);
        Box::pin(async move {
            if !is_allowed {
                let why = format!("key_stores.allowed_modules does not list {}", target.module);
                return Err(StoreError::new(Fault::NotAllowed, why));
            }
            keyward_pkcs11::open_store_token(target.clone(), RealEnv.entropy()).await
        })
    }

    fn proxy(
        &self,
        target: &ProxyTarget,
        credential: ProxyCredential,
    ) -> Result<Arc<dyn Proxy>, StoreError> {
        Ok(Arc::new(ProxyClient::new(target, credential, |endpoint| self.dialer(endpoint))?))
    }

    fn proxy_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.load().section.proxy_timeout_ms)
    }
}

enum Host {
    Address(std::net::IpAddr),
    Name(Resolver),
}

struct GuardedDialer {
    settings: Arc<ArcSwap<StoreSettings>>,
    name: String,
    host: Host,
    port: u16,
}

impl Dialer for GuardedDialer {
    fn dial(&self) -> StoreFuture<'_, (TcpStream, Arc<ClientConfig>)> {
        let not_allowed = |what| {
            let why = format!("key_stores.allowed_addresses does not allow {what}");
            StoreError::new(Fault::NotAllowed, why)
        };
        Box::pin(async move {
            let settings = self.settings.load_full();
            let list = &settings.section.allowed_addresses;
            outbound::check_port(list, self.port).map_err(not_allowed)?;
            let found = match &self.host {
                Host::Address(address) => vec![SocketAddr::new(*address, self.port)],
                Host::Name(resolver) => resolver.addresses().await?,
            };
            let addresses = outbound::select(list, &found).map_err(not_allowed)?;
            match connect_checked(&self.name, &addresses, NEXT_ADDRESS_DELAY).await {
                Ok(tcp) => Ok((tcp, Arc::clone(&settings.tls))),
                Err(why) => Err(StoreError::new(Fault::Unreachable, why.to_string())),
            }
        })
    }

    fn generation(&self) -> u64 {
        self.settings.load().generation
    }
}
