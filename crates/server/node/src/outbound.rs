//! Connections to servers that accounts name: the issuers of web identities, and XKS proxies.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::select_ok;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, InputError, Kind};
use rustls::RootCertStore;
use tokio::net::TcpStream;

use crate::config::allowed_address::{AllowedAddress, allowed, allows_port};

/// The most addresses of a name that are tried.
const ADDRESSES_MAX: usize = 8;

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
    let selected = found.iter().filter_map(|address| allowed(list, *address));
    let selected: Vec<_> = selected.take(ADDRESSES_MAX).collect();
    if selected.is_empty() {
        let found: Vec<_> = found.iter().take(ADDRESSES_MAX).map(ToString::to_string).collect();
        return Err(found.join(", "));
    }
    Ok(selected)
}

/// Connects to the first of the addresses from [`select`] that responds. After each `delay`, the
/// next one is tried too.
pub(crate) async fn connect(
    addresses: &[SocketAddr],
    delay: Duration,
) -> Result<TcpStream, String> {
    let attempts = addresses.iter().zip(0..).map(|(address, earlier)| {
        Box::pin(async move {
            RealEnv.sleep(delay * earlier).await;
            let tcp = TcpStream::connect(address).await;
            let tcp = tcp.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp));
            tcp.map_err(|error| format!("{address}: {error}"))
        })
    });
    Ok(select_ok(attempts).await?.0)
}

/// Returns the authorities in `own`, or else those of the host, which it reads from the disk.
pub(crate) fn trusted(own: Option<Input>) -> Result<RootCertStore, InputError> {
    let of_host = || {
        let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
        let path = named.map(PathBuf::from).or_else(keyward_input::system_authorities_file)?;
        Some(Input::file(path, Kind::PEM))
    };
    let authorities = own.map(Ok).or_else(of_host).map(|file| file?.authorities()).transpose()?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.into_iter().flatten().map(Into::into));
    Ok(roots)
}
