//! Reports the node's state to systemd (`sd_notify(3)`) with a datagram to the socket in
//! `NOTIFY_SOCKET`. Does nothing if that variable is not set.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The gRPC server accepts requests.
pub const READY: &str = "READY=1";
/// The node is shutting down.
pub const STOPPING: &str = "STOPPING=1";

/// Returns the state that gives the node at least this long from now, whatever `TimeoutStopSec` is.
pub fn extend_timeout(time: Duration) -> String {
    format!("EXTEND_TIMEOUT_USEC={}", time.as_micros())
}

/// Sends a state to systemd.
pub fn send(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let name = name.as_encoded_bytes();
    let address = match name.strip_prefix(b"@") {
        Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
        None => {
            use std::os::unix::ffi::OsStrExt;
            SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(name))
        }
    };
    let sent = address
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(%error, state, "cannot notify the service manager");
    }
}
