//! Opens TCP connections. The caller limits the time.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::select_ok;
use keyward_env::{Env, RealEnv};
use tokio::net::{TcpStream, lookup_host};

use crate::proxy::Proxy;

/// The most addresses of a name that are tried.
pub const ADDRESSES_MAX: usize = 8;
/// The usual time after which the next address is tried too (RFC 8305).
pub(crate) const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Returns the first addresses of a name. IPv6 and IPv4 take turns, since the route for one of them
/// may be dead (RFC 8305).
pub fn addresses_to_try(found: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut seen = [0, 0];
    let with_turn = |address: SocketAddr| {
        let turn = &mut seen[usize::from(address.is_ipv6())];
        *turn += 1;
        (*turn, address)
    };
    let mut all: Vec<(usize, SocketAddr)> = found.into_iter().map(with_turn).collect();
    all.sort_by_key(|(turn, _)| *turn);
    all.into_iter().map(|(_, address)| address).take(ADDRESSES_MAX).collect()
}

/// Connects to a server that the operator has named. A proxy resolves its name.
pub(crate) async fn connect(host: &str, port: u16, may_use_proxy: bool) -> io::Result<TcpStream> {
    if may_use_proxy && let Some(proxy) = Proxy::of(host)? {
        return proxy.tunnel(host, port).await;
    }
    first_of(&addresses_to_try(lookup_host((host, port)).await?), NEXT_ADDRESS_DELAY, None).await
}

/// Connects for TLS to one of the addresses of `host` that the caller has checked. A proxy gets the
/// address, so that it cannot resolve the name to another one.
pub async fn connect_checked(
    host: &str,
    addresses: &[SocketAddr],
    delay: Duration,
) -> io::Result<TcpStream> {
    first_of(addresses, delay, Proxy::of(host)?).await
}

/// Connects to the first address that responds. After each `delay`, the next one is tried too.
async fn first_of(
    addresses: &[SocketAddr],
    delay: Duration,
    proxy: Option<&Proxy>,
) -> io::Result<TcpStream> {
    if addresses.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    let attempts = addresses.iter().zip(0..).map(|(address, earlier)| {
        Box::pin(async move {
            RealEnv.sleep(delay * earlier).await;
            // The proxy's loopback is another machine than the one that was allowed.
            if let Some(proxy) =
                proxy.filter(|proxy| !address.ip().is_loopback() || proxy.is_local())
            {
                return proxy.tunnel(&address.ip().to_string(), address.port()).await;
            }
            let tcp = TcpStream::connect(address).await;
            let tcp = tcp.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp));
            tcp.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
        })
    });
    Ok(select_ok(attempts).await?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_addresses_of_one_family_do_not_displace_the_other() {
        let v6 = |number| format!("[2001:db8::{number}]:443").parse::<SocketAddr>().unwrap();
        let v4 = |number| SocketAddr::from(([192, 0, 2, number], 443));
        let tried = addresses_to_try((1..=9).map(v6).chain([v4(1), v4(2)]));
        assert_eq!(tried, [v6(1), v4(1), v6(2), v4(2), v6(3), v6(4), v6(5), v6(6)]);
    }
}
