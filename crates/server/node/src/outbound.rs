//! Which addresses accounts may name: of the issuers of web identities, and of XKS proxies.

use std::net::SocketAddr;

use keyward_outgoing::{ADDRESSES_MAX, addresses_to_try};

use crate::config::allowed_address::{AllowedAddress, allowed, allows_port};

/// Checks the port before a name is looked up, which is a call into the network too. The error
/// names what is not allowed.
pub(crate) fn check_port(list: &[AllowedAddress], port: u16) -> Result<(), String> {
    if allows_port(list, port) { Ok(()) } else { Err(format!("any address with the port {port}")) }
}

/// Returns the addresses of a name that the list allows: at least one. The error names the others.
pub(crate) fn select(
    list: &[AllowedAddress],
    found: &[SocketAddr],
) -> Result<Vec<SocketAddr>, String> {
    let selected = addresses_to_try(found.iter().filter_map(|address| allowed(list, *address)));
    if selected.is_empty() {
        let found: Vec<_> = found.iter().take(ADDRESSES_MAX).map(ToString::to_string).collect();
        return Err(found.join(", "));
    }
    Ok(selected)
}
