//! The one place that chooses the algorithms of TLS, for all ports and outgoing connections.

use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};

/// Returns the algorithms of `ring`, and prefers a key exchange that also resists a quantum
/// computer. A peer without it uses one of the others.
#[must_use]
pub fn tls_provider() -> CryptoProvider {
    #[expect(deprecated, reason = "it lacks only the key exchange that the next line adds")]
    let mut provider = ring::default_provider();
    provider.kx_groups.insert(0, aws_lc_rs::kx_group::X25519MLKEM768);
    provider
}
