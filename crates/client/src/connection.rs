//! Calls to a Region over mutual TLS, with failover between its nodes and typed errors.

mod backlog;
mod changes;
mod channel;
mod members;
mod typed;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_input::{Input, InputError, Kind, encode_certificates};
use keyward_model::describe;
use keyward_proto::v1::audit_service_client::AuditServiceClient;
use keyward_proto::v1::hsm_service_client::HsmServiceClient;
use keyward_proto::v1::join_service_client::JoinServiceClient;
use keyward_proto::v1::key_service_client::KeyServiceClient;
use keyward_proto::v1::operator_service_client::OperatorServiceClient;
use keyward_proto::v1::quota_service_client::QuotaServiceClient;
use keyward_proto::v1::region_service_client::RegionServiceClient;
use keyward_proto::v1::secrets_service_client::SecretsServiceClient;
use keyward_proto::v1::snapshot_service_client::SnapshotServiceClient;

use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Response, Status};
use x509_parser::parse_x509_certificate;

use self::channel::NodeChannel;
use self::members::Members;
use crate::error::transport::Break;
use crate::error::{CallError, DetailedError, Details};
use crate::session::{Session, SessionConfig, SessionConfigError};

/// After this time without a connection, the client tries the next node.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times the client tries all nodes before a call fails.
const ROUNDS_MAX: u32 = 3;
/// The wait after the first round. It grows by the same time with each further round.
const ROUND_BACKOFF: Duration = Duration::from_millis(100);

/// The endpoints of a Region and the credentials of the caller. The PEM can be the content of a file
/// as it was saved: in UTF-16, with other line ends, or with its blocks in any order.
#[derive(Clone)]
pub struct ClientConfig {
    /// `host:port` of the Region's nodes, or of a load balancer. The client uses the first one that
    /// responds.
    pub endpoints: Vec<String>,
    /// The certificate of the Region's authority, PEM.
    pub authority: Vec<u8>,
    /// The caller's certificate, PEM.
    pub certificate: Vec<u8>,
    /// The caller's private key, PEM.
    pub private_key: zeroize::Zeroizing<Vec<u8>>,
    /// The timeout of one call.
    pub timeout: Duration,
}

/// An invalid [`ClientConfig`].
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration has no endpoint.
    #[error("no endpoint: give at least one host:port")]
    NoEndpoint,
    /// An endpoint is not `host:port`.
    #[error("'{0}' is not an endpoint: expected host:port, such as kms-1.example.com:7100")]
    Endpoint(String),
    /// The private key belongs to another certificate.
    #[error(
        "the private key does not match the certificate: give the two files that were created together"
    )]
    KeyMismatch,
    /// The private key or the authority's certificate is unusable.
    #[error("cannot use the caller's private key or the Region's CA certificate: {0}")]
    Tls(String),
    /// The caller's certificate has expired.
    #[error("the certificate expired on {0}")]
    Expired(String),
    /// The caller's certificate cannot be parsed.
    #[error("cannot parse the caller's certificate: {0}")]
    Certificate(String),
}

/// Splits `host:port`. An IPv6 address must be in brackets. Returns None for anything else, such as
/// a URL.
#[must_use]
pub fn host_and_port(endpoint: &str) -> Option<(&str, u16)> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let bare = host.strip_circumfix('[', ']');
    let is_host = match bare {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
        }
    };
    is_host.then_some((bare.unwrap_or(host), port))
}

/// Whether the client may send a call again if it received no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// For reads and data plane calls: the client retries on another node.
    Safe,
    /// For changes: the client retries if the request was certainly not sent. A call of the key
    /// service or of an action is retried in any case, because the Region recognizes the retry, and
    /// makes the change only once.
    IfUnsent,
}

/// A client of one Region. Cheap to share.
pub struct Client {
    endpoints: Vec<String>,
    channels: Vec<NodeChannel>,
    /// How many of the endpoints come from the configuration. The others are remembered members.
    configured: usize,
    members: Option<Members>,
    /// The index of the node that responded last.
    preferred: AtomicUsize,
    timeout: Duration,
    /// Whether the caller's certificate was issued by another authority than the one in the
    /// caller's CA file. It may be valid all the same: the issuer may be an outside authority, or
    /// the Region may have replaced its authority.
    is_foreign: bool,
    /// Set if the caller has no certificate.
    session: Option<Arc<Session>>,
}

impl Client {
    /// Returns a client that connects to a node when it is first needed.
    pub fn new(config: &ClientConfig) -> Result<Self, ConfigError> {
        if config.endpoints.is_empty() {
            return Err(ConfigError::NoEndpoint);
        }
        let pem = |name, bytes| Input::memory(name, bytes, Kind::PEM);
        let unusable = |error: InputError| ConfigError::Tls(error.to_string());
        let chain = pem("certificate", &config.certificate)
            .and_then(|pem| pem.chain())
            .map_err(|error| ConfigError::Certificate(error.detail()))?;
        check_expiry(&chain[0])?;
        let authorities = pem("authority", &config.authority)
            .and_then(|pem| pem.authorities())
            .map_err(unusable)?;
        let key = pem("private_key", &config.private_key)
            .and_then(|pem| pem.private_key())
            .map_err(unusable)?;
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(encode_certificates(&authorities)))
            .identity(Identity::from_pem(encode_certificates(&chain), &*key.to_pem()));
        let channel = |endpoint: &String| {
            let invalid = || ConfigError::Endpoint(endpoint.clone());
            host_and_port(endpoint).ok_or_else(invalid)?;
            let prepared = Endpoint::from_shared(format!("https://{endpoint}"))
                .and_then(crate::user_agent::named)
                .map_err(|_| invalid())?
                .connect_timeout(CONNECT_TIMEOUT)
                .tcp_nodelay(true)
                .tls_config(tls.clone())
                .map_err(|e| match describe(&e) {
                    _ if is_key_mismatch(&e) => ConfigError::KeyMismatch,
                    why => ConfigError::Tls(why),
                })?;
            Ok(NodeChannel::new(prepared))
        };
        let channels = config.endpoints.iter().map(channel).collect::<Result<_, _>>()?;
        Ok(Self {
            endpoints: config.endpoints.clone(),
            channels,
            configured: config.endpoints.len(),
            members: None,
            preferred: AtomicUsize::new(0),
            timeout: config.timeout,
            is_foreign: !authorities.iter().any(|authority| issued_by(&chain[0], authority)),
            session: None,
        })
    }

    /// Returns a client without a certificate. It calls the nodes' AWS port, which has the key
    /// service and the actions, but neither [`crate::DataPlane`] nor the services for operators.
    pub fn with_session(config: SessionConfig) -> Result<Self, SessionConfigError> {
        let timeout = config.timeout;
        let session = Session::new(config)?;
        let (endpoints, channels): (Vec<_>, _) = session
            .channels()
            .map(|(url, channel)| (url, NodeChannel::of_session(channel)))
            .unzip();
        let (preferred, session) = (AtomicUsize::new(0), Some(session));
        let (configured, members) = (endpoints.len(), None);
        Ok(Self {
            endpoints,
            channels,
            configured,
            members,
            preferred,
            timeout,
            is_foreign: false,
            session,
        })
    }

    async fn renew_session(&self) -> Result<(), DetailedError> {
        match &self.session {
            Some(session) => session.renew_if_due(self).await,
            None => Ok(()),
        }
    }

    /// Returns the addresses of the nodes.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints[..self.configured]
    }

    /// Calls the key service once, on the preferred node, without retries. If that node does not
    /// serve, the next call goes to the next node.
    pub async fn key_once<In, Out, F, Fut>(&self, message: In, call: F) -> Result<Out, CallError>
    where
        F: Fn(KeyServiceClient<Channel>, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        Ok(self.once(message, |channel, r| call(KeyServiceClient::new(channel), r)).await?)
    }

    async fn once<In, Out, F, Fut>(&self, message: In, call: F) -> Result<Out, DetailedError>
    where
        F: Fn(Channel, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        self.renew_session().await?;
        let node = self.preferred();
        let result = self.call_node(node, message, &call).await;
        self.update_preferred(node, &result);
        result
    }

    /// Calls an action of IAM, STS or Keyward, such as `CreateUser`, with the parameters of AWS's
    /// Query protocol. Returns a JSON object. A change is retried as with [`Retry::IfUnsent`].
    pub async fn call_action(
        &self,
        action: &str,
        parameters: BTreeMap<String, String>,
    ) -> Result<zeroize::Zeroizing<String>, CallError> {
        Ok(self.send_action(action.to_owned(), parameters).await?)
    }

    /// Prefers the next node if `node` does not serve. Throttling is no reason: a quota applies to
    /// the whole Region.
    pub(crate) fn update_preferred<Out>(&self, node: usize, result: &Result<Out, DetailedError>) {
        let is_unavailable = |error: &DetailedError| {
            (error.retryable || error.code.is_none()) && error.throttle.is_none()
        };
        if result.as_ref().is_err_and(is_unavailable) {
            let next = (node + 1) % self.configured;
            // Several calls to the node may fail at the same time. Only the first one changes the
            // preference.
            let _ =
                self.preferred.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    async fn run<In, Out, F, Fut>(
        &self,
        retry: Retry,
        message: In,
        call: F,
    ) -> Result<Out, DetailedError>
    where
        In: Clone,
        F: Fn(Channel, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        self.with_failover(retry, |node| self.call_node(node, message.clone(), &call)).await
    }

    /// Calls the nodes in turn, the preferred one first, as often as `retry` allows. The error says
    /// whether a change may have taken effect.
    pub(crate) async fn with_failover<Out, Fut>(
        &self,
        retry: Retry,
        call: impl Fn(usize) -> Fut,
    ) -> Result<Out, DetailedError>
    where
        Fut: Future<Output = Result<Out, DetailedError>>,
    {
        self.try_nodes(retry, call).await.map_err(|error| error.with_outcome(retry))
    }

    async fn try_nodes<Out, Fut>(
        &self,
        retry: Retry,
        call: impl Fn(usize) -> Fut,
    ) -> Result<Out, DetailedError>
    where
        Fut: Future<Output = Result<Out, DetailedError>>,
    {
        let count = self.channels.len();
        let first = self.preferred();
        let mut last: Option<DetailedError> = None;
        let end = RealEnv.boot_now() + self.timeout;
        for round in 0..ROUNDS_MAX {
            let configured = (0..self.configured).map(|step| (first + step) % self.configured);
            let members = (self.configured..count).filter(|it| round == 0 && *it != first);
            for node in (first >= self.configured)
                .then_some(first)
                .into_iter()
                .chain(configured)
                .chain(members)
            {
                let error = match call(node).await {
                    Ok(response) => {
                        self.preferred.store(node, Ordering::Relaxed);
                        return Ok(response);
                    }
                    Err(error) => error,
                };
                if !error.may_retry(retry) {
                    return Err(error);
                }
                // A quota applies to the whole Region, so another node would throttle the call,
                // too.
                if let Some(throttle) = &error.throttle {
                    let wait = Duration::from_millis(throttle.retry_after_milliseconds);
                    if RealEnv.boot_now() + wait >= end {
                        return Err(error);
                    }
                    RealEnv.sleep(wait).await;
                }
                // A remembered member may be gone, or behind a firewall.
                let counts = node < self.configured || error.code.is_some();
                if last.as_ref().is_none_or(|last| counts && error.rank() >= last.rank()) {
                    last = Some(error);
                }
            }
            RealEnv.sleep(ROUND_BACKOFF * (round + 1)).await;
        }
        Err(last.unwrap_or_else(|| Status::unavailable("no node was called").into()))
    }

    /// Returns the index of the node that responded last.
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Returns the timeout of one call.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns how long to wait for a server that does not respond at all. Others respond a little
    /// before the deadline that the request names.
    pub(crate) fn patience(&self) -> Duration {
        self.timeout + Duration::from_millis(250)
    }

    pub(crate) fn channel(&self, node: usize) -> Channel {
        self.channels[node].get()
    }

    /// Makes one call to one node.
    async fn call_node<In, Out, F, Fut>(
        &self,
        node: usize,
        message: In,
        call: &F,
    ) -> Result<Out, DetailedError>
    where
        F: Fn(Channel, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        let waiting = self.channels[node].backlog.enter(RealEnv.boot_now(), self.timeout)?;
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        let result = RealEnv.timeout(self.patience(), call(self.channel(node), request)).await;
        match result.unwrap_or_else(|| Err(Status::deadline_exceeded("the call timed out"))) {
            Ok(response) => {
                waiting.served(RealEnv.boot_now());
                if let Some(members) = &self.members {
                    members.learn(response.metadata());
                }
                Ok(response.into_inner())
            }
            Err(status) => {
                let error = self.call_error(node, status);
                self.reconnect_after(&error);
                Err(error)
            }
        }
    }

    /// Returns the error for a node's status, with the node's endpoint if no server responded.
    pub(crate) fn call_error(&self, node: usize, status: Status) -> DetailedError {
        let mut detailed = DetailedError::from(status);
        let Details { error, cause, is_of_aws_port, .. } = &mut *detailed.0;
        *is_of_aws_port = self.session.is_some();
        if error.code.is_none() {
            if self.is_foreign && *cause == Break::Closed {
                *cause = Break::Certificate;
                // The server may have rejected the certificate. Its TLS alert can get lost if the
                // server closes the connection while the client writes. But a connection can also
                // break after the server has read the request. So this says nothing of the outcome.
                error.message = format!(
                    "the server closed the connection. It may not accept the certificate, which \
                     the authority in the CA file did not issue ({})",
                    error.message
                );
            }
            error.message = format!("{}: {}", self.endpoints[node], error.message);
        }
        detailed
    }
}

/// Defines a method for each service. It calls the nodes in turn, as often as `retry` allows.
macro_rules! services {
    ($($(#[$doc:meta])* $name:ident: $service:ident, $run:ident);+ $(;)?) => {
        impl Client {
            $($(#[$doc])*
            pub async fn $name<In, Out, F, Fut>(
                &self,
                retry: Retry,
                message: In,
                call: F,
            ) -> Result<Out, CallError>
            where
                In: Clone,
                F: Fn($service<Channel>, Request<In>) -> Fut,
                Fut: Future<Output = Result<Response<Out>, Status>> + Send,
                Out: Send,
            {
                self.$run(retry, message, |channel, request| call($service::new(channel), request))
                    .await
                    .map_err(CallError::from)
            })+
        }
    };
}

services! {
    /// Calls the key service.
    key: KeyServiceClient, invoke;
    /// Calls the operator service.
    operator: OperatorServiceClient, run;
    /// Calls the quota service.
    quota: QuotaServiceClient, run;
    /// Calls the Region service.
    region: RegionServiceClient, run;
    /// Calls the snapshot service.
    snapshot: SnapshotServiceClient, run;
    /// Calls the service that registers tokens for custom key stores.
    hsm: HsmServiceClient, run;
    /// Calls the service that replaces exposed secrets.
    secrets: SecretsServiceClient, run;
    /// Calls the audit service.
    audit: AuditServiceClient, run;
    /// Calls the join service.
    joining: JoinServiceClient, run;
}

fn is_key_mismatch(error: &(dyn std::error::Error + 'static)) -> bool {
    use tokio_rustls::rustls::Error::InconsistentKeys;
    matches!(error.downcast_ref(), Some(InconsistentKeys(_)))
        || error.source().is_some_and(is_key_mismatch)
}

/// Returns whether `authority` signed `certificate`, both DER.
fn issued_by(certificate: &[u8], authority: &[u8]) -> bool {
    match (parse_x509_certificate(certificate), parse_x509_certificate(authority)) {
        (Ok((_, leaf)), Ok((_, issuer))) => {
            leaf.verify_signature(Some(issuer.public_key())).is_ok()
        }
        _ => false,
    }
}

/// Checks that the certificate has not expired. This error is clearer than the TLS alert of a
/// failed handshake.
fn check_expiry(der: &[u8]) -> Result<(), ConfigError> {
    let (_, certificate) = parse_x509_certificate(der)
        .map_err(|_| ConfigError::Certificate("not an X.509 certificate".to_owned()))?;
    let end = certificate.validity().not_after;
    if end.timestamp() * 1000 <= RealEnv.wall_now_ms() {
        return Err(ConfigError::Expired(end.to_string()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn not_connected() -> Status {
        Status::from_error(tonic::ConnectError("any words".into()).into())
    }

    async fn not_taken() -> Vec<Status> {
        use hyper_util::rt::{TokioExecutor, TokioIo};
        let (near, _far) = tokio::io::duplex(4096);
        let opened =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut sender, connection) = opened.await.unwrap();
        let queued = sender.send_request(http::Request::new(String::new()));
        drop(connection);
        let late = sender.send_request(http::Request::new(String::new()));
        [queued.await, late.await].map(|it| Status::from_error(it.unwrap_err().into())).into()
    }

    #[test]
    fn no_words_prove_that_a_change_was_not_sent() {
        // A proxy can respond with any of these after it has passed the request on.
        for words in
            ["upstream: Connection refused", "tcp connect error", "operation was canceled", ""]
        {
            let error = DetailedError::from(Status::unavailable(words));
            assert!(!error.may_retry(Retry::IfUnsent), "{words}");
            assert!(error.with_outcome(Retry::IfUnsent).outcome_unknown, "{words}");
        }
    }

    #[test]
    fn calls_are_retried_after_a_broken_connection_only_if_that_is_safe() {
        // The status codes that tonic returns for a node that dies while it responds.
        for code in [Code::Unknown, Code::Internal, Code::Cancelled, Code::Unavailable] {
            let error = DetailedError::from(Status::new(code, "h2 protocol error: broken pipe"));
            assert!(error.may_retry(Retry::Safe), "{code:?}");
            assert!(!error.may_retry(Retry::IfUnsent), "{code:?}");
        }
        let late = DetailedError::from(Status::deadline_exceeded("the call timed out"));
        assert!(!late.may_retry(Retry::Safe) && !late.may_retry(Retry::IfUnsent));
        let unsent = DetailedError::from(not_connected());
        assert!(unsent.may_retry(Retry::IfUnsent));
    }

    #[tokio::test]
    async fn a_change_is_retried_if_its_connection_closed_before_it_took_the_request() {
        for status in not_taken().await {
            let error = DetailedError::from(status);
            assert!(error.may_retry(Retry::IfUnsent), "{error:?}");
            assert!(!error.with_outcome(Retry::IfUnsent).outcome_unknown);
        }
    }

    #[tokio::test]
    async fn a_call_fails_with_the_attempt_that_explains_most() {
        let client = Client {
            endpoints: vec!["kms-1:7100".to_owned()],
            channels: vec![NodeChannel::new(Endpoint::from_static("https://kms-1:7100"))],
            configured: 1,
            members: None,
            preferred: AtomicUsize::new(0),
            timeout: Duration::from_secs(1),
            is_foreign: false,
            session: None,
        };
        let attempts = AtomicUsize::new(0);
        let call = async |_| -> Result<(), DetailedError> {
            Err(DetailedError::from(match attempts.fetch_add(1, Ordering::Relaxed) {
                0 => Status::unknown("received fatal alert: UnknownCA"),
                _ => not_taken().await.remove(0),
            }))
        };
        let error = client.with_failover(Retry::Safe, call).await.unwrap_err();
        assert!(attempts.into_inner() > 1);
        assert!(error.message.contains("rejected the certificate"), "{error}");
    }

    #[test]
    fn a_change_may_have_taken_effect_unless_the_handshake_failed() {
        for is_foreign in [false, true] {
            let client = Client {
                endpoints: vec!["kms-1:7100".to_owned()],
                channels: Vec::new(),
                configured: 1,
                members: None,
                preferred: AtomicUsize::new(0),
                timeout: Duration::from_secs(1),
                is_foreign,
                session: None,
            };
            let outcome_unknown =
                |status| client.call_error(0, status).with_outcome(Retry::IfUnsent).outcome_unknown;
            for broken in ["Connection reset by peer", "broken pipe", "connection closed"] {
                let status = Status::unknown(format!("h2 protocol error: {broken}"));
                assert!(outcome_unknown(status), "{broken}, foreign certificate: {is_foreign}");
            }
            for alert in ["UnknownCA", "CertificateExpired", "CertificateRequired"] {
                let status = Status::unknown(format!("received fatal alert: {alert}"));
                assert!(!outcome_unknown(status), "{alert}");
            }
            assert!(!outcome_unknown(not_connected()));
        }
    }
}
