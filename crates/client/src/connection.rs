//! Calls to a Region over mutual TLS, with failover between its nodes and typed errors.

mod backlog;
mod changes;
mod channel;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use keyward_api::actions::Action;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, InputError, Kind, encode_certificates};
use keyward_model::{describe, with_causes};
use keyward_proto::v1::access_service_client::AccessServiceClient;
use keyward_proto::v1::audit_service_client::AuditServiceClient;
use keyward_proto::v1::hsm_service_client::HsmServiceClient;
use keyward_proto::v1::join_service_client::JoinServiceClient;
use keyward_proto::v1::key_service_client::KeyServiceClient;
use keyward_proto::v1::operator_service_client::OperatorServiceClient;
use keyward_proto::v1::quota_service_client::QuotaServiceClient;
use keyward_proto::v1::region_service_client::RegionServiceClient;
use keyward_proto::v1::secrets_service_client::SecretsServiceClient;
use keyward_proto::v1::snapshot_service_client::SnapshotServiceClient;
use keyward_proto::{rpc, v1};
use prost::Message;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Response, Status};
use x509_parser::parse_x509_certificate;

use self::channel::NodeChannel;
use crate::session::{NOT_CONNECTED, Session, SessionConfig, SessionConfigError};

/// After this time without a connection, the client tries the next node.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the client tries all nodes before a call fails.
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

/// How hyper's error begins if a connection closes before it has taken a request.
const NEVER_SENT: &str = "operation was canceled";

/// The error of a call: the server's typed error, or a failure to reach a server.
#[derive(Debug, Clone)]
pub struct CallError {
    /// The error name, as in AWS KMS. None if no server responded.
    pub code: Option<String>,
    /// The error message.
    pub message: String,
    /// Whether the same call may succeed later.
    pub retryable: bool,
    /// Whether the outcome is unknown: the call may have taken effect.
    pub outcome_unknown: bool,
    /// The exhausted quota, if the call was throttled.
    pub throttle: Option<v1::Throttle>,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.code {
            Some(code) if self.message.is_empty() => f.write_str(code),
            Some(code) => write!(f, "{code}: {}", self.message),
            None => f.write_str(&self.message),
        }?;
        match &self.throttle {
            Some(throttle) => {
                write!(f, ". Try again in {} ms", throttle.retry_after_milliseconds)
            }
            None => Ok(()),
        }
    }
}

impl std::error::Error for CallError {}

impl CallError {
    /// Returns the error for the server's typed detail.
    pub(crate) fn from_detail(detail: v1::ErrorDetail) -> Self {
        Self {
            code: Some(detail.code),
            message: detail.message,
            retryable: detail.retryable,
            outcome_unknown: detail.outcome_unknown,
            throttle: detail.throttle,
        }
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        let detail = rpc::Status::decode(status.details())
            .ok()
            .and_then(|envelope| envelope.details.into_iter().next())
            .and_then(|any| v1::ErrorDetail::decode(any.value.as_slice()).ok());
        match detail {
            Some(detail) => Self::from_detail(detail),
            None => Self {
                code: None,
                message: explain(&status),
                retryable: status.code() == Code::Unavailable
                    || status.message().starts_with(NEVER_SENT),
                outcome_unknown: status.code() == Code::DeadlineExceeded,
                throttle: None,
            },
        }
    }
}

/// Returns the text of a connection error, with an explanation for the most common ones.
pub(crate) fn explain(status: &Status) -> String {
    // The libraries' own texts have Rust's debug output. They are searched, but not shown.
    let first: &(dyn std::error::Error + 'static) = status;
    let chain = std::iter::successors(Some(first), |&error| error.source());
    let all: String = chain.map(ToString::to_string).collect();
    let message = Some(status.message()).filter(|message| !message.is_empty());
    let text = with_causes(message.unwrap_or(status.code().description()).to_owned(), status);
    let causes = [
        (
            "CertificateExpired",
            "the server rejected the certificate: it has expired; get a new one from an operator. \
             If no operator has a valid certificate, run `keyward cluster recover-operator`",
        ),
        ("certificate expired", "the server's or the caller's certificate has expired"),
        (
            "UnknownCA",
            "the server rejected the certificate: it was not issued by this Region's authority",
        ),
        (
            "DecryptError",
            "the server rejected the certificate: it was not issued by this Region's authority",
        ),
        ("BadCertificate", "the server rejected the certificate"),
        ("alert: CertificateUnknown", "the server rejected the certificate"),
        ("CertificateRequired", "the server requires a client certificate"),
        (
            "UnknownIssuer",
            "the server's certificate was not issued by the given CA: is this the right Region?",
        ),
        (
            // The server belongs to another Region with the same name, whose authority has the same
            // subject.
            "BadSignature",
            "the server's certificate was not issued by the given CA: is this the right Region?",
        ),
        (
            "not valid for name",
            "the server's certificate lacks this name: use the node's own address, or add the name \
             to its tls.names",
        ),
        ("InvalidContentType", "this port does not speak TLS: is it the node's gRPC port?"),
        ("receiving response with status", "this is not a node's gRPC port: is it the AWS port?"),
        (
            "tls handshake eof",
            "the connection was closed at once, as a load balancer does if no node is ready",
        ),
        ("dns error", "the host name cannot be resolved"),
        ("Connection refused", "nothing listens there: is the node running?"),
    ];
    match causes.iter().find(|(pattern, _)| all.contains(pattern)) {
        Some((_, cause)) => format!("{cause} ({text})"),
        None => text,
    }
}

/// Splits `host:port`. An IPv6 address must be in brackets. Returns None for anything else, such as
/// a URL.
#[must_use]
pub fn host_and_port(endpoint: &str) -> Option<(&str, u16)> {
    let (host, port) = endpoint.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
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
    /// service or of an action is also retried if the Region recognizes retries, and so makes the
    /// change only once.
    IfUnsent,
}

/// A client of one Region. Cheap to share.
pub struct Client {
    endpoints: Vec<String>,
    channels: Vec<NodeChannel>,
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
                    why if why.contains("key mismatch") => ConfigError::KeyMismatch,
                    why => ConfigError::Tls(why),
                })?;
            Ok(NodeChannel::new(prepared))
        };
        let channels = config.endpoints.iter().map(channel).collect::<Result<_, _>>()?;
        Ok(Self {
            endpoints: config.endpoints.clone(),
            channels,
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
        let (endpoints, channels) = session
            .channels()
            .map(|(url, channel)| (url, NodeChannel::of_session(channel)))
            .unzip();
        let (preferred, session) = (AtomicUsize::new(0), Some(session));
        Ok(Self { endpoints, channels, preferred, timeout, is_foreign: false, session })
    }

    async fn renew_session(&self) -> Result<(), CallError> {
        match &self.session {
            Some(session) => session.renew_if_due(self).await,
            None => Ok(()),
        }
    }

    /// Returns the addresses of the nodes.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Calls the key service once, on the preferred node, without retries. If that node does not
    /// serve, the next call goes to the next node.
    pub async fn key_once<In, Out, F, Fut>(&self, message: In, call: F) -> Result<Out, CallError>
    where
        F: Fn(KeyServiceClient<Channel>, Request<In>) -> Fut,
        Fut: Future<Output = Result<Response<Out>, Status>> + Send,
        Out: Send,
    {
        self.renew_session().await?;
        let node = self.preferred();
        let call = |channel, r| call(KeyServiceClient::new(channel), r);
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
        let changes = Action::named(action).is_none_or(Action::changes);
        let retry = if changes { Retry::IfUnsent } else { Retry::Safe };
        let request = v1::CallActionRequest { action: action.to_owned(), parameters };
        let call =
            |channel, r| async move { AccessServiceClient::new(channel).call_action(r).await };
        Ok(self.invoke(retry, request, call).await?.json.into())
    }

    /// Prefers the next node if `node` does not serve. Throttling is no reason: a quota applies to
    /// the whole Region.
    pub(crate) fn update_preferred<Out>(&self, node: usize, result: &Result<Out, CallError>) {
        let is_unavailable = |error: &CallError| {
            (error.retryable || error.code.is_none()) && error.throttle.is_none()
        };
        if result.as_ref().is_err_and(is_unavailable) {
            let next = (node + 1) % self.channels.len();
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
    ) -> Result<Out, CallError>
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
    ) -> Result<Out, CallError>
    where
        Fut: Future<Output = Result<Out, CallError>>,
    {
        self.try_nodes(retry, call).await.map_err(|error| with_outcome(retry, error))
    }

    async fn try_nodes<Out, Fut>(
        &self,
        retry: Retry,
        call: impl Fn(usize) -> Fut,
    ) -> Result<Out, CallError>
    where
        Fut: Future<Output = Result<Out, CallError>>,
    {
        let count = self.channels.len();
        let first = self.preferred();
        let mut last: Option<CallError> = None;
        let end = RealEnv.boot_now() + self.timeout;
        for round in 0..ROUNDS_MAX {
            for step in 0..count {
                let node = (first + step) % count;
                let error = match call(node).await {
                    Ok(response) => {
                        self.preferred.store(node, Ordering::Relaxed);
                        return Ok(response);
                    }
                    Err(error) => error,
                };
                if !may_retry(retry, &error) {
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
                if last.as_ref().is_none_or(|last| error_rank(&error) >= error_rank(last)) {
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
    ) -> Result<Out, CallError>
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
    pub(crate) fn call_error(&self, node: usize, status: Status) -> CallError {
        let mut error = CallError::from(status);
        if error.code.is_none() {
            let closed = ["roken pipe", "onnection reset", "connection closed"];
            if self.is_foreign && closed.iter().any(|pattern| error.message.contains(pattern)) {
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
        error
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

/// Sets `outcome_unknown` and `retryable` of an error without a server's typed detail. They depend
/// on whether the request was sent, and on whether the call may be repeated.
fn with_outcome(retry: Retry, error: CallError) -> CallError {
    // With TLS 1.3, the client may send its request before the server has checked the certificate.
    // A server that rejects the certificate sends a fatal alert, and does not read the request. If
    // a connection breaks without an alert, the server may have read the request.
    let failed_handshake = ["rejected the certificate", "requires a client certificate"];
    let is_unsent =
        error.retryable || failed_handshake.iter().any(|pattern| error.message.contains(pattern));
    match retry {
        _ if error.code.is_some() => error,
        Retry::IfUnsent => CallError { outcome_unknown: !is_unsent, ..error },
        // The call is idempotent, so it does not matter whether it took effect.
        Retry::Safe => CallError {
            outcome_unknown: false,
            retryable: error.retryable || error.outcome_unknown,
            ..error
        },
    }
}

/// Ranks the errors of a call's attempts. A server's typed error says more than the failure to reach
/// another server, and any such failure says more than a connection that closed before the request.
fn error_rank(error: &CallError) -> (bool, bool) {
    (error.code.is_some(), error.code.is_some() || !error.message.contains(NEVER_SENT))
}

fn may_retry(retry: Retry, error: &CallError) -> bool {
    if error.outcome_unknown && retry == Retry::IfUnsent {
        return false;
    }
    match (&error.code, retry) {
        // The server's typed error says whether a retry can help.
        (Some(_), _) => error.retryable,
        // When a node dies, its calls fail with various status codes, so the code does not matter.
        // A call that timed out has no time left for a retry.
        (None, Retry::Safe) => error.retryable || !error.outcome_unknown,
        (None, Retry::IfUnsent) => {
            let unsent = [
                "tcp connect error",
                "Connection refused",
                "connect timed out",
                // A load balancer accepts a connection before it knows whether a node does.
                "tls handshake eof",
                // A node that has missed a removal has a certificate of a former authority.
                "invalid peer certificate",
                NEVER_SENT,
                NOT_CONNECTED,
            ];
            error.retryable && unsent.iter().any(|pattern| error.message.contains(pattern))
        }
    }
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
    use super::*;

    #[test]
    fn calls_are_retried_after_a_broken_connection_only_if_that_is_safe() {
        // The status codes that tonic returns for a node that dies while it responds.
        for code in [Code::Unknown, Code::Internal, Code::Cancelled, Code::Unavailable] {
            let error = CallError::from(Status::new(code, "h2 protocol error: broken pipe"));
            assert!(may_retry(Retry::Safe, &error), "{code:?}");
            assert!(!may_retry(Retry::IfUnsent, &error), "{code:?}");
        }
        let late = CallError::from(Status::deadline_exceeded("the call timed out"));
        assert!(!may_retry(Retry::Safe, &late) && !may_retry(Retry::IfUnsent, &late));
        let unsent = CallError::from(Status::unavailable("tcp connect error"));
        assert!(may_retry(Retry::IfUnsent, &unsent));
    }

    #[tokio::test]
    async fn a_change_is_retried_if_its_connection_closed_before_it_took_the_request() {
        use hyper_util::rt::{TokioExecutor, TokioIo};
        let (near, _far) = tokio::io::duplex(4096);
        let opened =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (mut sender, connection) = opened.await.unwrap();
        let queued = sender.send_request(http::Request::new(String::new()));
        drop(connection);
        let late = sender.send_request(http::Request::new(String::new()));
        for failed in [queued.await, late.await] {
            let error = CallError::from(Status::from_error(failed.unwrap_err().into()));
            assert!(may_retry(Retry::IfUnsent, &error), "{error:?}");
            assert!(!with_outcome(Retry::IfUnsent, error).outcome_unknown);
        }
    }

    #[tokio::test]
    async fn a_call_fails_with_the_attempt_that_explains_most() {
        let client = Client {
            endpoints: vec!["kms-1:7100".to_owned()],
            channels: vec![NodeChannel::new(Endpoint::from_static("https://kms-1:7100"))],
            preferred: AtomicUsize::new(0),
            timeout: Duration::from_secs(1),
            is_foreign: false,
            session: None,
        };
        let attempts = AtomicUsize::new(0);
        let call = async |_| -> Result<(), CallError> {
            Err(CallError::from(match attempts.fetch_add(1, Ordering::Relaxed) {
                0 => Status::unknown("received fatal alert: UnknownCA"),
                _ => Status::cancelled(NEVER_SENT),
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
                preferred: AtomicUsize::new(0),
                timeout: Duration::from_secs(1),
                is_foreign,
                session: None,
            };
            let outcome_unknown = |status| {
                with_outcome(Retry::IfUnsent, client.call_error(0, status)).outcome_unknown
            };
            for broken in ["Connection reset by peer", "broken pipe", "connection closed"] {
                let status = Status::unknown(format!("h2 protocol error: {broken}"));
                assert!(outcome_unknown(status), "{broken}, foreign certificate: {is_foreign}");
            }
            for alert in ["UnknownCA", "CertificateExpired", "CertificateRequired"] {
                let status = Status::unknown(format!("received fatal alert: {alert}"));
                assert!(!outcome_unknown(status), "{alert}");
            }
            assert!(!outcome_unknown(Status::unavailable("tcp connect error")));
        }
    }
}
