//! Where a client may connect, and whom it trusts there.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use keyward_env::BoxFuture;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use crate::dial::{NEXT_ADDRESS_DELAY, connect, connect_checked};

/// A connection before its handshake.
#[allow(missing_docs)]
pub struct Dialed {
    pub tcp: TcpStream,
    pub tls: Option<(ServerName<'static>, Arc<ClientConfig>)>,
}

/// Opens the connections of a client.
pub trait Route: Send + Sync + 'static {
    /// Why there is no connection.
    type Error;

    /// Connects to an allowed address.
    fn dial(&self) -> BoxFuture<'_, Result<Dialed, Self::Error>>;

    /// Returns a number that changes with the settings. Older connections are not used again.
    fn generation(&self) -> u64;
}

/// The addresses that a server may have.
pub enum Reach {
    /// Any address, since the operator has named the server. With TLS, the connection goes through
    /// the proxy.
    Named,
    /// Any address, without the proxy.
    Direct,
    /// Only loopback addresses.
    Loopback,
    /// Only these addresses, even if the connection goes through the proxy.
    Checked(Vec<SocketAddr>),
}

/// A route whose settings never change.
#[allow(missing_docs)]
pub struct Server {
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ClientConfig>>,
    pub reach: Reach,
}

impl Route for Server {
    type Error = io::Error;

    fn dial(&self) -> BoxFuture<'_, io::Result<Dialed>> {
        Box::pin(async move {
            let Self { host, port, tls, reach } = self;
            let with_name = |config| ServerName::try_from(host.clone()).map(|name| (name, config));
            let tls = tls.clone().map(with_name).transpose().map_err(io::Error::other)?;
            let tcp = match reach {
                Reach::Named => connect(host, *port, tls.is_some()).await?,
                Reach::Direct | Reach::Loopback => connect(host, *port, false).await?,
                Reach::Checked(addresses) => {
                    connect_checked(host, addresses, NEXT_ADDRESS_DELAY).await?
                }
            };
            if matches!(reach, Reach::Loopback) && !tcp.peer_addr()?.ip().is_loopback() {
                return Err(io::Error::other("it is not a loopback address: use https://"));
            }
            Ok(Dialed { tcp, tls })
        })
    }

    fn generation(&self) -> u64 {
        0
    }
}
