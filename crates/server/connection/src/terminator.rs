//! A node's TLS: its certificates, whom it trusts, and authenticated connections to other nodes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_model::NodeId;
use keyward_state::State;
use parking_lot::Mutex;
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::CertificateDer;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::PeerIdentity;
use super::connector::{connect_nearby, connector};
use super::files::{TlsError, TlsFiles, certificates, tls_error};
use super::trust::{OutsideVerifier, RegionAuthorities, TrustedAuthorities};
use super::verifier::{CertificateVerifier, HandshakeClock};
use crate::backlog::Backlog;
use crate::limits::ConnectionLimits;
use crate::proxies::Proxies;
use crate::server_certificate::{ServerCertificate, server_only_acceptor};
use crate::settings::Limits;

/// A node's TLS, for connections in both directions.
#[derive(Clone)]
pub struct Terminator {
    /// Locked while `context` is replaced.
    files: Arc<Mutex<TlsFiles>>,
    pub(super) clock: Arc<HandshakeClock>,
    pub(super) context: Arc<ArcSwap<TlsContext>>,
    /// Replaces the node's certificate for clients that present none.
    pub(super) server_certificate: Arc<ArcSwapOption<ServerCertificate>>,
    pub(super) kmip_acceptor: Arc<ArcSwapOption<TlsAcceptor>>,
    pub(super) proxies: Arc<ArcSwap<Proxies>>,
    pub(super) bootstrap: Arc<ArcSwapOption<crate::BootstrapResponder>>,
    pub(super) unlock: Arc<ArcSwapOption<crate::UnlockResponder>>,
    /// Whether the gRPC port serves only the protocols without certificates.
    pub(super) is_anonymous: bool,
    /// The limits on clients, shared by all listeners.
    limits: ConnectionLimits,
    pub(super) backlog: Arc<Backlog>,
    /// The number of times that the TLS files were replaced.
    replacements: Arc<AtomicU64>,
}

/// What happens to a connection if the node at its other end waits for the shares of its root.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IfLocked {
    /// The connection fails. A copy of that node's disk is enough to answer like it.
    Fail,
    /// The connection is made.
    Connect,
}

/// The TLS configuration for one set of trusted authorities. It is replaced when Regions are linked
/// and when authorities or the node's files change.
pub(super) struct TlsContext {
    /// Accepts connections of callers and nodes, which present a certificate.
    pub(super) acceptor: TlsAcceptor,
    /// Accepts connections of clients without a certificate.
    pub(super) server_only_acceptor: TlsAcceptor,
    /// Opens connections to other nodes of the Region.
    connector: TlsConnector,
    /// The Region's own authorities.
    pub(super) own: RegionAuthorities,
    pub(super) trusted: TrustedAuthorities,
    /// The trusted outside authorities whose certificates are usable.
    pub(super) outside: Vec<OutsideVerifier>,
}

impl TlsContext {
    fn new(
        files: &TlsFiles,
        clock: &Arc<HandshakeClock>,
        trusted: TrustedAuthorities,
        outside: Vec<OutsideVerifier>,
    ) -> Result<Self, TlsError> {
        let from_file = files.authorities()?;
        let (chain, key) = files.chain_and_key()?;
        let own = trusted.own.clone().filter(|own| !own.precede_joining(&chain));
        let own = own.unwrap_or(from_file);
        let add = |roots: &mut RootCertStore, authorities: &RegionAuthorities, what| {
            [&authorities.latest].into_iter().chain(&authorities.former).try_for_each(|der| {
                roots.add(CertificateDer::from(der.clone())).map_err(|e| tls_error(what)(&e))
            })
        };
        let mut roots = RootCertStore::empty();
        add(&mut roots, &own, "the Region's CA certificate")?;
        let own_roots = roots.clone();
        for other in &trusted.regions {
            // An unusable authority must not affect the callers of other authorities.
            if let Err(error) = add(&mut roots, &other.authorities, "a linked Region's authority") {
                tracing::error!(%error, region = %other.region,
                    "callers of a linked Region are rejected");
            }
        }
        for authority in &outside {
            let der = CertificateDer::from(authority.certificate.clone());
            let wrong = tls_error("an outside authority's certificate");
            roots.add(der).map_err(|e| wrong(&e))?;
        }
        let provider = Arc::new(keyward_outgoing::tls_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
                .build()
                .map_err(|e| tls_error("the trusted authorities")(&e))?;
        let verifier = Arc::new(CertificateVerifier { clock: Arc::clone(clock), inner: verifier });
        let connector = connector(own_roots, chain.clone(), key.clone_key(), clock)?;
        let time_provider: Arc<dyn TimeProvider> = Arc::<HandshakeClock>::clone(clock);
        let builder = ServerConfig::builder_with_details(provider, time_provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| tls_error("the default TLS versions")(&e))?;
        let wrong = tls_error("the node's certificate and key");
        let mut config = builder
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|e| wrong(&e))?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            server_only_acceptor: server_only_acceptor(chain, key).map_err(|e| wrong(&e))?,
            connector,
            own,
            trusted,
            outside,
        })
    }

    /// Returns the latest authority of a node's Region. Returns nothing for other identities, whose
    /// certificates are checked by serial number.
    pub(super) fn authority_of(&self, identity: &PeerIdentity) -> Vec<u8> {
        match identity {
            PeerIdentity::Node(_) | PeerIdentity::JoiningNode(_) | PeerIdentity::LockedNode(_) => {
                self.own.latest.clone()
            }
            PeerIdentity::Region(region, _) => {
                let regions = &self.trusted.regions;
                let found = regions.iter().find(|other| other.region == *region);
                found.map(|other| other.authorities.latest.clone()).unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }
}

impl Terminator {
    /// Prepares TLS with a node's files.
    ///
    /// # Errors
    /// Fails if a file is unusable.
    pub fn new(files: &TlsFiles) -> Result<Self, TlsError> {
        let clock = Arc::new(HandshakeClock::default());
        let context = TlsContext::new(files, &clock, TrustedAuthorities::default(), Vec::new())?;
        Ok(Self {
            files: Arc::new(Mutex::new(files.clone())),
            clock,
            context: Arc::new(ArcSwap::from_pointee(context)),
            server_certificate: Arc::default(),
            kmip_acceptor: Arc::default(),
            proxies: Arc::default(),
            bootstrap: Arc::default(),
            unlock: Arc::default(),
            is_anonymous: false,
            limits: ConnectionLimits::default(),
            backlog: Arc::default(),
            replacements: Arc::default(),
        })
    }

    /// Sets the limits of clients and the trusted proxies. Call it before [`Self::serve`].
    pub fn configure(&self, limits: Limits, proxies: Proxies) {
        self.limits.configure(limits);
        self.proxies.store(Arc::new(proxies));
    }

    /// Presents this certificate from now on to clients that present none. With `None`, they get the
    /// node's own. Open connections stay open.
    pub fn set_server_certificate(&self, certificate: Option<ServerCertificate>) {
        self.server_certificate.store(certificate.map(Arc::new));
    }

    /// Answers clients of the gRPC port that have the bootstrap secret instead of a certificate.
    pub fn set_bootstrap(&self, responder: crate::BootstrapResponder) {
        self.bootstrap.store(Some(Arc::new(responder)));
    }

    /// Answers locked nodes, and those who unlock this one, on the gRPC port.
    pub fn set_unlock(&self, responder: crate::UnlockResponder) {
        self.unlock.store(Some(Arc::new(responder)));
    }

    /// Makes the gRPC port close the connections of all who expect a certificate.
    #[must_use]
    pub fn anonymous(self) -> Self {
        Self { is_anonymous: true, ..self }
    }

    /// Returns the certificate that was set with [`Self::set_server_certificate`].
    #[must_use]
    pub fn server_certificate(&self) -> Option<Arc<ServerCertificate>> {
        self.server_certificate.load_full()
    }

    /// Uses these files for each handshake from now on. Open connections stay open.
    ///
    /// # Errors
    /// Fails if a file is unusable. The current files then stay in use.
    pub fn replace(&self, files: &TlsFiles) -> Result<(), TlsError> {
        let mut current = self.files.lock();
        let old = self.context.load_full();
        let new = TlsContext::new(files, &self.clock, old.trusted.clone(), old.outside.clone())?;
        self.context.store(Arc::new(new));
        *current = files.clone();
        self.replacements.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns how often the files were replaced. Connections to other nodes that were opened before
    /// the last time present the former certificate.
    #[must_use]
    pub fn replacements(&self) -> u64 {
        self.replacements.load(Ordering::Acquire)
    }

    /// Returns the files in use.
    #[must_use]
    pub fn files(&self) -> TlsFiles {
        self.files.lock().clone()
    }

    /// Accepts certificates of these authorities from now on, and no others.
    /// They are read under a lock, so that older ones never replace newer ones.
    pub fn set_trusted(&self, read: impl FnOnce() -> TrustedAuthorities) {
        let files = self.files.lock();
        let trusted = read();
        if self.context.load().trusted == trusted {
            return;
        }
        // An unusable authority must not affect the callers of other authorities.
        let outside = trusted.outside.iter().filter_map(|certificate| {
            OutsideVerifier::new(certificate)
                .inspect_err(|error| tracing::error!(%error, "ignoring an outside authority"))
                .ok()
        });
        let outside = outside.collect();
        match TlsContext::new(&files, &self.clock, trusted, outside) {
            Ok(context) => self.context.store(Arc::new(context)),
            Err(error) => tracing::error!(%error, "failed to update the trusted authorities"),
        }
    }

    /// Returns whether this is the certificate (DER) of the Region's own authority.
    pub fn is_own_authority(&self, certificate: &[u8]) -> bool {
        self.context.load().own.latest == certificate
    }

    /// Checks that the node's Region issued the node's certificate (PEM). Peers would reject any
    /// other certificate, and an error at the start is easier to find.
    ///
    /// # Errors
    /// Fails if another authority issued the certificate, or if it cannot be parsed.
    pub fn check_certificate(&self, state: &State, chain: &[u8]) -> Result<(), TlsError> {
        if state.region.is_some() {
            self.set_trusted(|| TrustedAuthorities::of(state));
        }
        let wrong = tls_error("the node's certificate");
        let chain = certificates(chain, "the node's certificate")?;
        let (leaf, intermediates) =
            chain.split_first().ok_or_else(|| wrong(&"the file has no certificate"))?;
        let (_, leaf) = X509Certificate::from_der(leaf).map_err(|e| wrong(&e))?;
        self.context.load().own.issuer_of(&leaf, intermediates).map(|_| ()).ok_or_else(|| {
            wrong(
                &"this Region's authority did not issue it: it is damaged, or from another Region",
            )
        })
    }

    /// Connects to a node of the Region, whose certificate must name `node`. The host name is not
    /// enough, since nodes share names. The node must begin to answer within `answer_timeout`.
    pub async fn connect(
        &self,
        node: NodeId,
        host: &str,
        port: u16,
        answer_timeout: Duration,
        locked: IfLocked,
    ) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let connector = self.context.load().connector.clone();
        let stream = connect_nearby(&connector, host, port, answer_timeout).await?;
        let chain = stream.get_ref().1.peer_certificates().and_then(<[_]>::split_first);
        let identity = chain.map(|(leaf, intermediates)| self.identify(leaf, intermediates));
        match identity {
            Some(PeerIdentity::Node(found) | PeerIdentity::JoiningNode(found)) if found == node => {
                // A node that this one does not know yet has its address from a member.
                let key = crate::identity::key_in(stream.get_ref().1.peer_certificates());
                match self
                    .clock
                    .node()
                    .and_then(|own| crate::identity::is_accepted(&own, node, &key))
                {
                    Some(false) => Err(io::Error::other(format!(
                        "{host}:{port} lacks the registered key of node {node}"
                    ))),
                    _ => Ok(stream),
                }
            }
            Some(PeerIdentity::LockedNode(found)) if found == node => match locked {
                IfLocked::Connect => Ok(stream),
                IfLocked::Fail => {
                    Err(io::Error::other(format!("node {node} waits for the shares of its root")))
                }
            },
            Some(other) => {
                static LIMIT: LogLimit = LogLimit::new();
                let why = format!("{host}:{port} is {other}, not node {node}");
                // The leader keeps calling lost nodes, whose addresses other nodes may have now.
                let is_lost = self
                    .clock
                    .node()
                    .is_some_and(|own| own.state().lost.contains_key(&node) || own.is_recovering());
                if !is_lost && let Some(suppressed) = LIMIT.allow(RealEnv.boot_now()) {
                    tracing::warn!(%why, suppressed,
                        "a node's address leads elsewhere: node.advertise must be its own");
                }
                Err(io::Error::other(why))
            }
            None => Err(io::Error::other(format!("{host}:{port} presented no certificate"))),
        }
    }

    /// Returns the clock that TLS handshakes use.
    pub fn clock(&self) -> &HandshakeClock {
        &self.clock
    }

    /// Returns what clients use, on all listeners of the node.
    pub const fn limits(&self) -> &ConnectionLimits {
        &self.limits
    }
}
