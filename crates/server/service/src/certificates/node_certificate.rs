//! A node renews its own certificate. Its HSM opens the private key of the Region's authority, so
//! the node needs no other node for that, even after all certificates have expired.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_authority::{CERTIFICATE_BACKDATED_MS, Subject, fingerprint, subject_of};
use keyward_model::{KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Fingerprint, NodeCertificate, State};
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

use super::Certificates;
use crate::errors::{internal_error, not_initialized};
use crate::resolve::node_hosts;

/// The store of a node's certificate.
pub trait NodeCredentials: Send + Sync + 'static {
    /// Returns the current certificate and the chain to its authority, DER. The node's own
    /// certificate comes first.
    fn chain(&self) -> Vec<Vec<u8>>;

    /// Returns a signing request (PKCS #10, DER) for the node's private key.
    ///
    /// # Errors
    /// Fails if the private key is invalid.
    fn signing_request(&self) -> Result<Vec<u8>, String>;

    /// Uses this chain from now on, also after a restart. May block.
    ///
    /// # Errors
    /// Fails if the chain could not be stored. It may be in use anyway.
    fn install(&self, chain: &[Vec<u8>]) -> Result<(), String>;

    /// Makes this certificate (DER) the content of the node's CA file, unless the file begins with
    /// it already. May block.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    fn store_authority(&self, certificate: &[u8]) -> Result<(), String>;

    /// Returns the lifetime of the next certificate.
    fn lifetime(&self) -> Duration;

    /// Returns the names and addresses that this node shares with others, such as a load balancer's.
    fn shared_names(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The properties of a node's certificate that decide about its renewal.
pub(crate) struct NodeCertificateInfo {
    pub(crate) serial: Vec<u8>,
    /// SHA-256 of the public key.
    pub(crate) key: Fingerprint,
    not_before: Timestamp,
    pub(crate) not_after: Timestamp,
    is_member: bool,
    pub(crate) issued_by_current_authority: bool,
    /// Whether it identifies the key of its authority. Those of earlier releases do not, and strict
    /// verifiers reject them.
    names_authority_key: bool,
    /// The names and IP addresses that the certificate is valid for.
    hosts: Vec<String>,
}

impl NodeCertificateInfo {
    fn read(certificate: &[u8], authority: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let (_, authority) = X509Certificate::from_der(authority).ok()?;
        let at = |time: x509_parser::time::ASN1Time| Timestamp(time.timestamp() * 1000);
        Some(Self {
            serial: certificate.raw_serial().to_vec(),
            key: fingerprint(certificate.public_key().raw),
            not_before: at(certificate.validity().not_before),
            not_after: at(certificate.validity().not_after),
            is_member: matches!(subject_of(&certificate), Some(Subject::Node(_))),
            names_authority_key: certificate.extensions().iter().any(|extension| {
                matches!(extension.parsed_extension(), ParsedExtension::AuthorityKeyIdentifier(_))
            }),
            hosts: hosts_of(&certificate),
            issued_by_current_authority: certificate
                .verify_signature(Some(authority.public_key()))
                .is_ok(),
        })
    }

    /// Returns whether the certificate must be renewed: in the last third of its lifetime, and
    /// whenever it no longer fits. For example, an authority that was replaced has issued it, or it
    /// lasts longer than the configuration allows now.
    fn is_due(&self, now: Timestamp, lifetime_ms: i64) -> bool {
        let left = self.not_after.0 - now.0;
        let life = (self.not_after.0 - self.not_before.0).min(lifetime_ms);
        !self.is_member
            || !self.issued_by_current_authority
            || !self.names_authority_key
            || now < self.not_before
            || left < life / 3
            || left > lifetime_ms
    }
}

fn hosts_of(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.into_iter().flat_map(|names| &names.value.general_names);
    names
        .filter_map(|name| match name {
            GeneralName::DNSName(host) => Some((*host).to_owned()),
            GeneralName::IPAddress(bytes) => match bytes.len() {
                4 => <[u8; 4]>::try_from(*bytes).ok().map(|ip| IpAddr::from(ip).to_string()),
                _ => <[u8; 16]>::try_from(*bytes).ok().map(|ip| IpAddr::from(ip).to_string()),
            },
            _ => None,
        })
        .collect()
}

/// Returns whether a certificate for `hosts` is valid for `host`.
fn is_valid_at(hosts: &[String], host: &str) -> bool {
    hosts.iter().any(|known| match (known.parse::<IpAddr>(), host.parse::<IpAddr>()) {
        (Ok(known), Ok(host)) => known == host,
        _ => known.eq_ignore_ascii_case(host),
    })
}

impl<E: NodeEnv> Certificates<E> {
    /// Sets the store of this node's certificate. Call it once, before [`Kms::start`](crate::Kms::start). Simulated
    /// nodes have none.
    pub fn set_credentials(&self, credentials: Arc<dyn NodeCredentials>) {
        let first = self.credentials.set(credentials).is_ok();
        debug_assert!(first, "a node has one certificate");
    }

    /// Returns whether this node is about to replace a certificate that clients may reject: one
    /// that lacks a shared name, or that of a joining node, which has no chain to former authorities.
    /// After one attempt this is false, so a renewal that fails takes no node out of service.
    pub(crate) fn awaits_first_renewal(&self) -> bool {
        let has_tried = self.has_tried_renewal.load(Ordering::Acquire);
        let Some(credentials) = self.credentials.get().filter(|_| !has_tried) else { return false };
        let chain = credentials.chain();
        let Some(Ok((_, own))) = chain.first().map(|own| X509Certificate::from_der(own)) else {
            return false;
        };
        let hosts = hosts_of(&own);
        !matches!(subject_of(&own), Some(Subject::Node(_)))
            || !credentials.shared_names().iter().all(|name| is_valid_at(&hosts, name))
    }

    /// Renews this node's certificate if that is due, and registers the current one.
    pub(crate) async fn renew_own_certificate(&self, state: &State) -> Result<(), KmsError> {
        let (node, hsm) = (&self.host.node, &self.host.hsm);
        let can_renew = node.has_member(node.id())
            && state.region.as_ref().is_some_and(|it| hsm.has_domain_key(it.active_domain_key));
        let result = self.renew_and_register(state).await;
        self.has_tried_renewal.fetch_or(can_renew, Ordering::Release);
        result
    }

    /// Returns the hosts of this node's next certificate. It must be valid for the node's current
    /// address, even if the membership still has the old one: otherwise other nodes could not connect.
    fn own_hosts(&self, shared_names: Vec<String>) -> Result<Vec<String>, KmsError> {
        let mut hosts = node_hosts(self.host.node.address())?;
        for name in shared_names {
            if !is_valid_at(&hosts, &name) {
                hosts.push(name);
            }
        }
        Ok(hosts)
    }

    /// Reads the certificate that this node presents.
    pub(crate) fn own_certificate(&self, state: &State) -> Option<NodeCertificateInfo> {
        let chain = self.credentials.get()?.chain();
        NodeCertificateInfo::read(chain.first()?, &state.region.as_ref()?.ca_certificate)
    }

    /// Certifies another public key (SubjectPublicKeyInfo, DER) of this node, and returns the chain.
    /// Without `not_after`, the certificate has the configured lifetime.
    pub(crate) async fn certify_own_key(
        &self,
        state: &State,
        key: &[u8],
        subject: &Subject,
        not_after: Option<Timestamp>,
    ) -> Result<Vec<Vec<u8>>, KmsError> {
        let credentials = self.credentials.get().ok_or_else(not_initialized)?;
        let lifetime_ms = i64::try_from(credentials.lifetime().as_millis()).unwrap_or(i64::MAX);
        let not_after = not_after.unwrap_or(Timestamp(self.host.now().0 + lifetime_ms));
        let (hosts, now) = (self.own_hosts(credentials.shared_names())?, self.time_of_issue(state));
        let authority = self.authority(state).await?;
        let issued = authority
            .issue_for_key(key, subject, &hosts, not_after, &*self.host.entropy, now)
            .map_err(|e| internal_error("failed to issue a certificate for this node", &e))?;
        self.chain(state, &authority, issued.certificate).await
    }

    /// Returns whether `certificate` (DER) is from the current authority, and is valid as long as this
    /// node's own, and at the same hosts.
    pub(crate) fn is_like_own(&self, state: &State, certificate: &[u8]) -> bool {
        let compare = || {
            let own = self.own_certificate(state)?;
            let other =
                NodeCertificateInfo::read(certificate, &state.region.as_ref()?.ca_certificate)?;
            let hosts = self.own_hosts(self.credentials.get()?.shared_names()).ok()?;
            Some(
                other.issued_by_current_authority
                    && other.not_after == own.not_after
                    && hosts.iter().all(|it| is_valid_at(&other.hosts, it.trim_end_matches('.'))),
            )
        };
        compare().unwrap_or(false)
    }

    async fn renew_and_register(&self, state: &State) -> Result<(), KmsError> {
        let Some(credentials) = self.credentials.get() else { return Ok(()) };
        let me = self.host.node.id();
        // The key that a locked node uses must never get a member's certificate.
        if !self.host.node.has_member(me) || self.host.is_locked() {
            return Ok(());
        }
        let hosts = self.own_hosts(credentials.shared_names())?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let inspect = |chain: &[Vec<u8>]| {
            let info =
                chain.first().and_then(|own| NodeCertificateInfo::read(own, &facts.ca_certificate));
            info.ok_or_else(|| {
                internal_error("failed to read this node's certificate", &"not X.509")
            })
        };
        let (mut certificate, now) = (inspect(&credentials.chain())?, self.host.now());
        let lifetime_ms = i64::try_from(credentials.lifetime().as_millis()).unwrap_or(i64::MAX);
        // The first node's first certificate also has IPv6's loopback address.
        let has_other_hosts = !hosts.iter().all(|host| is_valid_at(&certificate.hosts, host))
            || !certificate.hosts.iter().all(|host| host == "::1" || is_valid_at(&hosts, host));
        // The new authority must not certify an exposed key. Members accept the registered certificate.
        let awaits_key = !certificate.issued_by_current_authority
            && state.open_replacement().is_some_and(|it| it.awaits_key_of(state, me))
            && state.node_certificates.get(&me).is_some_and(|it| it.serial == certificate.serial);
        if awaits_key && !has_other_hosts && now < certificate.not_after {
            return Ok(());
        }
        let is_due =
            certificate.is_due(now, lifetime_ms) || self.time_of_callers() < certificate.not_before;
        if has_other_hosts || is_due {
            // A reload prefers the certificate that begins later, and must not lose the new names.
            let last_issue = Timestamp(certificate.not_before.0 + CERTIFICATE_BACKDATED_MS);
            let issue = self.time_of_issue(state);
            let issue = if is_due { issue } else { issue.max(last_issue) };
            let authority = self.authority(state).await?;
            let failed = |why: &dyn std::fmt::Display| {
                internal_error("failed to issue a certificate for this node", why)
            };
            let request = credentials.signing_request().map_err(|e| failed(&e))?;
            let issued = authority
                .renew_node(
                    &request,
                    me,
                    &hosts,
                    Timestamp(now.0 + lifetime_ms),
                    &*self.host.entropy,
                    issue,
                )
                .map_err(|e| failed(&e))?;
            let chain = self.chain(state, &authority, issued.certificate).await?;
            certificate = inspect(&chain)?;
            let (store, expires) = (Arc::clone(credentials), issued.not_after);
            let install = move || store.install(&chain);
            match self.host.env().blocking(install).await {
                Ok(()) => tracing::info!(expires = expires.0, "this node renewed its certificate"),
                Err(why) => tracing::error!(
                    %why,
                    "this node renewed its certificate, but failed to write it to its file: after \
                     a restart it presents the old one until it has renewed it again"
                ),
            }
        }
        // Programs on this host may use the file to reach this node, so it changes last.
        self.update_ca_file(state, credentials).await;
        let registered = state.node_certificates.get(&me);
        if registered.is_some_and(|known| known.serial == certificate.serial)
            || self.host.node.admit_now().is_err()
        {
            return Ok(());
        }
        let certificate =
            NodeCertificate { serial: certificate.serial, not_after: certificate.not_after };
        let command = Command::RecordNodeCertificate { node: me, certificate };
        self.host.change(self.host.step_deadline(), command).await.map(drop)
    }
}
