//! Connections, for every protocol: TLS, the identity of the other end, and limits on what one
//! client can use.
//!
//! A server creates a [`Terminator`] from the node's certificate. [`Terminator::serve`] delivers
//! connections whose handshake is done. [`Connection::peer`] returns the identity of the other end,
//! and [`Connection::limits`] counts what this identity uses on all of its connections.
//!
//! Some protocols identify clients by their requests instead of a certificate ([`TlsMode`]). Their
//! limits apply to each address.
//!
//! **Invariant:** this crate knows no protocol above TLS.
//!
//! # Files
//! * `terminator.rs` has a node's TLS. `accept.rs` accepts connections with it, and `connector.rs`
//!   opens them to other nodes.
//! * `handshake.rs` keeps the socket of a rejected client, so that the client learns the reason.
//! * `bootstrap.rs` carries messages between parties that share only the bootstrap secret, and `unlock.rs`
//!   those of locked nodes. Both use the TLS of `anonymous.rs`.
//! * `proxies.rs` has the trusted proxies, and `socket.rs` reads their PROXY headers.
//! * `server_certificate.rs` is a certificate of another authority, for the AWS port.
//! * `registered.rs` has the TLS of the KMIP port, whose clients are known by their fingerprints.
//! * `trust.rs` has the trusted authorities, and `verifier.rs` checks certificates against them.
//! * `identity.rs` reads the identity from a certificate.
//! * `limits.rs` limits the connections and the memory of each client, as `settings.rs` says.
//!   `identities.rs` finds what a client uses. `backlog.rs` holds back handshakes under overload.

mod accept;
mod anonymous;
mod backlog;
mod bootstrap;
mod connection;
mod connector;
mod files;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod handshake;
mod identities;
mod identity;
mod limits;
mod proxies;
mod registered;
mod rejections;
mod server_certificate;
mod settings;
mod socket;
mod terminator;
mod trust;
mod unlock;
mod verifier;

pub use accept::TlsMode;
pub use bootstrap::{
    BootstrapError, BootstrapHandler, BootstrapResponder, BootstrapSecret, ask_with_secret,
};
pub use connection::Connection;
pub use connector::{connect, region_connector};
pub use files::{PrivateKeyPem, TlsError, TlsFiles, chain_of, is_renewal, node_of, validity_of};
pub use identity::{CertifiedPrincipal, PeerIdentity, PeerInfo};
pub use limits::{ConnectionLimits, IdentityLimits, PendingHandshake, Reservation, Resource};
pub use proxies::{Networks, Proxies};
pub use rejections::REJECTION_REASONS;
pub use server_certificate::ServerCertificate;
pub use settings::{Limits, validate_shared_names};
pub use socket::skip_proxy_header;
pub use terminator::{IfLocked, Terminator};
pub use trust::{RegionAuthorities, TrustedAuthorities, TrustedRegion};
pub use unlock::{UnlockChannel, UnlockResponder};
pub use verifier::HandshakeClock;
