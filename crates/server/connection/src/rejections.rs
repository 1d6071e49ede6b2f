//! Metrics and logs of rejected connections.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;

use keyward_env::{Env, LogLimit, RealEnv};

/// The reasons in the metric `keyward_connections_rejected_total`.
pub const REJECTION_REASONS: [&str; 12] = [
    "expired_certificate",
    "foreign_certificate",
    "bad_certificate",
    "no_certificate",
    "tls",
    "timeout",
    "connection",
    "too_many_handshakes",
    "too_many_connections",
    "node_full",
    "untrusted_proxy",
    "bad_proxy_header",
];

/// Records a failed handshake, unless it may be a health check: the other end has closed the
/// connection, or it `is_proxy` and has no certificate.
pub(super) fn record_failed_handshake(error: &io::Error, peer: SocketAddr, is_proxy: bool) {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    use rustls::AlertDescription::{CloseNotify, UserCanceled};
    use rustls::CertificateError as Cert;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let is_health_check = match inner {
        Some(rustls::Error::AlertReceived(CloseNotify | UserCanceled)) => true,
        Some(rustls::Error::NoCertificatesPresented) => is_proxy,
        Some(_) => false,
        None => {
            matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
        }
    };
    if is_health_check {
        return tracing::debug!(%peer, %error, "a connection was closed during its handshake");
    }
    let reason = match inner {
        Some(rustls::Error::InvalidCertificate(Cert::Expired | Cert::ExpiredContext { .. })) => {
            "expired_certificate"
        }
        Some(rustls::Error::InvalidCertificate(Cert::UnknownIssuer | Cert::BadSignature)) => {
            "foreign_certificate"
        }
        Some(rustls::Error::InvalidCertificate(Cert::Other(other)))
            if let Some(why) = other.0.downcast_ref::<crate::registered::Rejected>() =>
        {
            // Strangers on the other ports must not hide why an appliance cannot connect.
            static LIMIT: LogLimit = LogLimit::new();
            return record(&LIMIT, "bad_certificate", why, peer);
        }
        Some(rustls::Error::InvalidCertificate(_)) => "bad_certificate",
        Some(rustls::Error::NoCertificatesPresented) => "no_certificate",
        Some(_) => "tls",
        None if error.kind() == io::ErrorKind::TimedOut => "timeout",
        None => "connection",
    };
    record_rejection(reason, error, peer);
}

/// Records a PROXY header from an address that may not send one to this port. It has a log limit of
/// its own, so that other rejections do not hide it.
pub(super) fn record_untrusted_proxy(port: &str, peer: SocketAddr) {
    static LIMIT: LogLimit = LogLimit::new();
    let why = format_args!(
        "it sent a PROXY header: if {} is your proxy, add it to proxy.{port}_protocol_from",
        peer.ip()
    );
    record(&LIMIT, "untrusted_proxy", &why, peer);
}

/// Counts a rejected connection, and logs at most one a second, because any client can cause this
/// at will.
pub(super) fn record_rejection(reason: &'static str, why: &dyn Display, peer: SocketAddr) {
    static LIMIT: LogLimit = LogLimit::new();
    record(&LIMIT, reason, why, peer);
}

fn record(limit: &LogLimit, reason: &'static str, why: &dyn Display, peer: SocketAddr) {
    metrics::counter!("keyward_connections_rejected_total", "reason" => reason).increment(1);
    if let Some(suppressed) = limit.allow(RealEnv.boot_now()) {
        tracing::warn!(%peer, reason, %why, suppressed, "a connection was rejected");
    }
}
