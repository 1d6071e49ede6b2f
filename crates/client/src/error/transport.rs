//! Why no server has responded. The library of HTTP/2 turns the errors of an open connection into
//! texts, TLS alerts too, so these are searched.

use keyward_model::with_causes;
use tonic::Status;

/// The way in which a connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Break {
    /// The server has rejected the caller's certificate with an alert, and so has read no request.
    Refused,
    /// Either side may not accept the other's certificate.
    Certificate,
    Closed,
    Unreadable,
    Other,
}

/// Returns the text of a connection error, with an explanation for the most common ones.
pub(crate) fn explain(status: &Status) -> (String, Break) {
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
            Break::Refused,
        ),
        (
            "certificate expired",
            "the server's or the caller's certificate has expired",
            Break::Certificate,
        ),
        (
            "UnknownCA",
            "the server rejected the certificate: it was not issued by this Region's authority",
            Break::Refused,
        ),
        (
            "DecryptError",
            "the server rejected the certificate: it was not issued by this Region's authority",
            Break::Refused,
        ),
        ("BadCertificate", "the server rejected the certificate", Break::Refused),
        ("alert: CertificateUnknown", "the server rejected the certificate", Break::Refused),
        ("CertificateRequired", "the server requires a client certificate", Break::Refused),
        (
            "UnknownIssuer",
            "the server's certificate was not issued by the given CA: is this the right Region?",
            Break::Certificate,
        ),
        (
            // The server belongs to another Region with the same name, whose authority has the same
            // subject.
            "BadSignature",
            "the server's certificate was not issued by the given CA: is this the right Region?",
            Break::Certificate,
        ),
        (
            "not valid for name",
            "the server's certificate lacks this name: use the node's own address, or add the name \
             to its tls.names",
            Break::Certificate,
        ),
        (
            "InvalidContentType",
            "this port does not speak TLS: is it the node's gRPC port?",
            Break::Other,
        ),
        (
            "receiving response with status",
            "this is not a node's gRPC port: is it the AWS port?",
            Break::Other,
        ),
        (
            "tls handshake eof",
            "the connection was closed at once, as a load balancer does if no node is ready",
            Break::Other,
        ),
        ("KEYWARD_HTTPS_PROXY", "the HTTP proxy has not opened a connection", Break::Other),
        ("dns error", "the host name cannot be resolved", Break::Other),
        ("Connection refused", "nothing listens there: is the node running?", Break::Other),
    ];
    let is_closed =
        ["roken pipe", "onnection reset", "connection closed"].iter().any(|it| text.contains(it));
    match causes.iter().find(|(pattern, ..)| all.contains(pattern)) {
        Some((_, cause, kind)) => (format!("{cause} ({text})"), *kind),
        None => (text, if is_closed { Break::Closed } else { Break::Other }),
    }
}
