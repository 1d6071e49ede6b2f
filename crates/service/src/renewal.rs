//! Renewal of certificates before they expire, and replacement of the Region's authority when a
//! node is removed.
//!
//! A node renews its own certificate. Its HSM opens the private key of the Region's authority, so
//! the node needs no other node for that, even after all certificates have expired. Callers renew
//! their certificates online, and authenticate with the certificate that they have.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_authority::Issuer;
use keyward_authority::{Authority, IssuedCertificate, Subject, subject_of};
use keyward_env::Env;
use keyward_model::limits::CERTIFICATE_DAYS;
use keyward_model::{ErrorCode, KmsError, PrincipalArn, Timestamp};
use keyward_state::{Command, FormerAuthority, NodeCertificate, Principal, PrincipalKinds, State};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::authenticate::authenticate;
use crate::call::Caller;
use crate::kms::{Kms, hsm_error, internal_error, not_initialized};
use crate::operator::{CA_LABEL, node_hosts};

/// How often certificates are checked for expiry.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The log warns this long before a certificate expires.
const EXPIRY_WARNING_MS: i64 = 14 * Timestamp::DAY_MS;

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

    /// Returns the lifetime of the next certificate.
    fn lifetime(&self) -> Duration;
}

/// An operator's certificate that was issued on this node's host while the node was stopped.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct QueuedOperator {
    /// The operator's ARN.
    pub arn: PrincipalArn,
    /// The certificate's serial number.
    pub serial: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

/// The properties of a node's certificate that decide about its renewal.
struct NodeCertificateInfo {
    serial: Vec<u8>,
    not_before: Timestamp,
    not_after: Timestamp,
    is_member: bool,
    issued_by_current_authority: bool,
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
            not_before: at(certificate.validity().not_before),
            not_after: at(certificate.validity().not_after),
            is_member: matches!(subject_of(&certificate), Some(Subject::Node(_))),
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
    let host = host.parse::<IpAddr>().map_or_else(|_| host.to_owned(), |ip| ip.to_string());
    hosts.iter().any(|known| known.eq_ignore_ascii_case(&host))
}

impl<E: Env> Kms<E> {
    /// Sets the store of this node's certificate. Call it once, before [`Kms::start`]. Simulated
    /// nodes have none.
    pub fn set_credentials(&self, credentials: Arc<dyn NodeCredentials>) {
        let first = self.credentials.set(credentials).is_ok();
        debug_assert!(first, "a node has one certificate");
    }

    /// Renews this node's certificate if that is due, and registers the current one.
    pub(crate) async fn renew_own_certificate(&self, state: &State) -> Result<(), KmsError> {
        let Some(credentials) = self.credentials.get() else { return Ok(()) };
        let me = self.node.id();
        if !self.node.has_member(me) {
            return Ok(());
        }
        // The certificate must be valid for the node's current address, even if the membership
        // still has the old one: otherwise other nodes could not connect to it.
        let hosts = node_hosts(self.node.address())?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let inspect = |chain: &[Vec<u8>]| {
            let info =
                chain.first().and_then(|own| NodeCertificateInfo::read(own, &facts.ca_certificate));
            info.ok_or_else(|| {
                internal_error("failed to read this node's certificate", &"not X.509")
            })
        };
        let (mut certificate, now) = (inspect(&credentials.chain())?, self.now());
        let lifetime_ms = i64::try_from(credentials.lifetime().as_millis()).unwrap_or(i64::MAX);
        let moved = !hosts.iter().all(|host| is_valid_at(&certificate.hosts, host));
        if moved || certificate.is_due(now, lifetime_ms) {
            let authority = self.authority(state).await?;
            let failed = |why: &dyn std::fmt::Display| {
                internal_error("failed to issue a certificate for this node", why)
            };
            let request = credentials.signing_request().map_err(|e| failed(&e))?;
            // Before this node knows Region time, it has only its own clock, which may be ahead.
            // The certificate must be valid anyway, because the node needs it to learn Region time.
            let not_before = if self.node.knows_time() { now } else { state.time.min(now) };
            let issued = authority
                .renew_node(
                    &request,
                    me,
                    &hosts,
                    Timestamp(now.0 + lifetime_ms),
                    &*self.entropy,
                    not_before,
                )
                .map_err(|e| failed(&e))?;
            let chain = self.chain(state, &authority, issued.certificate).await?;
            certificate = inspect(&chain)?;
            let (store, expires) = (Arc::clone(credentials), issued.not_after);
            let install = move || store.install(&chain);
            match self.node.env().blocking(install).await {
                Ok(()) => tracing::info!(expires = expires.0, "this node renewed its certificate"),
                Err(why) => tracing::error!(
                    %why,
                    "this node renewed its certificate, but failed to write it to its file: after \
                     a restart it presents the old one until it has renewed it again"
                ),
            }
        }
        let registered = state.node_certificates.get(&me);
        if registered.is_some_and(|known| known.serial == certificate.serial)
            || self.node.admit_now().is_err()
        {
            return Ok(());
        }
        let certificate =
            NodeCertificate { serial: certificate.serial, not_after: certificate.not_after };
        let command = Command::RecordNodeCertificate { node: me, certificate };
        self.change(self.step_deadline(), command).await.map(drop)
    }

    /// Returns a new certificate, followed by one certificate from each earlier authority of this
    /// Region, which certifies the current authority. So callers that know only an earlier
    /// authority accept the new certificate too.
    pub(crate) async fn chain(
        &self,
        state: &State,
        authority: &Authority,
        certificate: Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let mut chain = vec![certificate];
        for former in state.former_authorities.get(&facts.region_id).into_iter().flatten().rev() {
            chain.push(self.successor_certificate(state, former, authority).await?);
        }
        Ok(chain)
    }

    /// Returns a certificate of the latest authority that the replaced authority `former` issues.
    /// Callers that know only `former` need it.
    async fn successor_certificate(
        &self,
        state: &State,
        former: &FormerAuthority,
        latest: &Authority,
    ) -> Result<Vec<u8>, KmsError> {
        let key = former.private_key.as_ref();
        let domain_key = key.and_then(|key| key.domain_key_id());
        let (Some(key), Some(domain_key)) = (key, domain_key) else {
            return Err(internal_error(
                "a replaced authority's key is damaged",
                &"it names no domain key",
            ));
        };
        self.open_domain_key(state, domain_key).await?;
        let key = self.hsm.open_secret(key, CA_LABEL).map_err(|e| hsm_error(&e))?;
        Authority::open(&former.certificate, key.expose())
            .and_then(|former| former.certify_successor(latest, &*self.entropy, self.now()))
            .map_err(|e| internal_error("a replaced authority failed to certify its successor", &e))
    }

    /// Replaces the Region's authority, because the node that is being removed knows its private
    /// key.
    pub(crate) async fn replace_authority(&self, deadline: Duration) -> Result<(), KmsError> {
        if self.credentials.get().is_none() {
            return Ok(());
        }
        let state = self.admit(deadline).await?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let successor = Authority::generate(facts.region.as_str(), &*self.entropy, self.now())
            .map_err(|e| internal_error("failed to create a new certificate authority", &e))?;
        let domain_key = self.active_domain_key(&state).await?;
        let private_key = self
            .hsm
            .seal_secret(domain_key, CA_LABEL, &successor.private_key())
            .map_err(|e| hsm_error(&e))?;
        let former = facts.ca_certificate.clone();
        let certificate = successor.certificate().to_vec();
        let command = Command::ReplaceAuthority { former, certificate, private_key };
        self.change(deadline, command).await?;
        tracing::warn!(
            "the Region's certificate authority was replaced, because a node was removed"
        );
        Ok(())
    }

    /// Issues the next certificate of a caller, for the key of a signing request. Also returns the
    /// certificate of the Region's authority, which may have been replaced.
    pub async fn renew_certificate(
        &self,
        caller: &Caller,
        signing_request: &[u8],
        valid: Duration,
        timeout: Duration,
    ) -> Result<(IssuedCertificate, Vec<u8>), KmsError> {
        let deadline = self.node.env().boot_now() + timeout;
        if valid > Duration::from_secs(u64::from(*CERTIFICATE_DAYS.end()) * 86_400)
            || valid.is_zero()
        {
            return Err(KmsError::validation(format!(
                "the validity of a certificate must be positive, and at most {} days",
                CERTIFICATE_DAYS.end()
            )));
        }
        let state = self.admit(deadline).await?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let now = self.now();
        authenticate(&state, caller, now)?;
        if caller.issuer != Issuer::Own {
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                "this Region did not issue the certificate: renew it where it was issued",
            ));
        }
        let arn = caller.principal.clone();
        let not_after = Timestamp(now.0 + i64::try_from(valid.as_millis()).unwrap_or(0));
        let issued = self
            .authority(&state)
            .await?
            .issue_until(signing_request, &arn, not_after, &*self.entropy, now)
            .map_err(|e| KmsError::validation(e.to_string()))?;
        let certificate = (issued.serial.clone(), issued.not_after);
        self.change(deadline, self.renewing_command(caller, certificate)).await?;
        Ok((issued, facts.ca_certificate.clone()))
    }

    /// Reports when certificates expire, as a metric, and as a warning in the log two weeks ahead.
    pub(crate) fn check_expiry(&self, state: &State) {
        let now = self.node.env().boot_now();
        let next = Duration::from_secs(self.next_expiry_check.load(Ordering::Relaxed));
        if now < next || state.region.is_none() {
            return;
        }
        self.next_expiry_check.store((now + EXPIRY_CHECK_INTERVAL).as_secs(), Ordering::Relaxed);
        let own = state.node_certificates.get(&self.node.id()).map(|own| own.not_after);
        let certificates = [
            (
                own,
                "node",
                "this node's certificate expires soon and could not be renewed: see the errors \
                 above",
            ),
            (
                operators_expire(state),
                "operator",
                "all operators' certificates expire soon: renew them (`keyward certificate renew`)",
            ),
        ];
        for (expires, holder, what) in certificates {
            let Some(expires) = expires else { continue };
            metrics::gauge!("keyward_certificate_expiry_timestamp_seconds", "holder" => holder)
                .set(expires.0 as f64 / 1000.0);
            let left_ms = expires.0 - self.now().0;
            let lifetime = self.credentials.get().map_or(Duration::ZERO, |c| c.lifetime());
            let renews_itself = holder == "node" && left_ms > lifetime.as_millis() as i64 / 4;
            if left_ms < EXPIRY_WARNING_MS && !renews_itself {
                tracing::warn!(hours_left = left_ms / 3_600_000, "{what}");
            }
        }
    }

    /// Registers an operator whose certificate was issued on this node's host, while the node was
    /// stopped.
    pub async fn register_queued_operator(&self, queued: &QueuedOperator) -> Result<(), KmsError> {
        let state = self.admit(self.step_deadline()).await?;
        let is_known = |known: &Arc<Principal>| known.certificates.contains_key(&queued.serial);
        let certificate = (queued.serial.clone(), queued.not_after);
        let arn = queued.arn.clone();
        match state.principal(&queued.arn) {
            None => {
                let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
                let command =
                    Command::CreatePrincipal { arn, kinds, certificate: Some(certificate) };
                self.change(self.step_deadline(), command).await?;
            }
            Some(known) if !known.kinds.operator => {
                return Err(KmsError::validation(format!("{arn} exists, but is not an operator")));
            }
            Some(known) => {
                if !is_known(known) {
                    let (serial, not_after) = certificate;
                    let command = Command::AddCertificate { arn: arn.clone(), serial, not_after };
                    self.change(self.step_deadline(), command).await?;
                }
                if known.is_disabled() {
                    let command = Command::SetPrincipalDisabled { arn, disabled: false };
                    self.change(self.step_deadline(), command).await?;
                }
            }
        }
        let details = [("operatorArn", keyward_audit::Value::Str(queued.arn.as_str()))];
        self.audit.event("RecoverOperator", self.now(), "", &details);
        tracing::warn!(operator = %queued.arn, "registered an operator whose certificate was issued on this host");
        Ok(())
    }
}

/// Returns when the last certificate of the last operator expires. From then on nobody can operate
/// the Region. Returns None if an operator has a certificate of an outside authority.
#[must_use]
pub fn operators_expire(state: &State) -> Option<Timestamp> {
    let last = |operator: &Principal| {
        let valid = operator.certificates.values().filter(|record| !record.revoked);
        valid.map(|record| record.not_after).max()
    };
    let operators = state.operators().filter(|operator| !operator.is_disabled());
    operators.map(|operator| last(operator)).try_fold(None, |latest: Option<Timestamp>, one| {
        one.map(|one| Some(latest.map_or(one, |latest| latest.max(one))))
    })?
}
