//! The proxies that may name the client behind them.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The most networks in one setting. Each connection is compared with all of them.
const NETWORKS_MAX: usize = 256;

/// The proxies that a node trusts, by what they may send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Proxies {
    /// May send a PROXY header to the port for AWS's protocols.
    pub aws_protocol_from: Networks,
    /// May send a PROXY header to the gRPC port.
    pub grpc_protocol_from: Networks,
    /// Terminate HTTP, and name the client of each request in `X-Forwarded-For`.
    pub forwarded_for_from: Networks,
}

impl Proxies {
    /// Returns whether no proxy is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A list of networks. A single address is a network too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "Vec<String>")]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Returns whether one of the networks has this address. `::ffff:10.0.0.1` is `10.0.0.1`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|network| network.contains(&address))
    }
}

impl TryFrom<Vec<String>> for Networks {
    type Error = String;

    fn try_from(list: Vec<String>) -> Result<Self, String> {
        if list.len() > NETWORKS_MAX {
            return Err(format!("a list of proxies has at most {NETWORKS_MAX} networks"));
        }
        list.iter().map(|text| parse_network(text)).collect::<Result<_, _>>().map(Self)
    }
}

fn parse_network(text: &str) -> Result<IpNet, String> {
    let network = text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse::<IpNet>());
    let network = network.map_err(|_| {
        "expected the address or the network of a proxy, such as 10.0.0.5 or 10.0.1.0/24".to_owned()
    })?;
    let address = network.addr();
    if network.prefix_len() == 0 {
        Err(format!("{network} would let every client choose its address: list only the proxies"))
    } else if address != address.to_canonical() {
        Err(format!("{network} is mapped from IPv4: write it with {}", address.to_canonical()))
    } else if network != network.trunc() {
        Err(format!("{network} is ambiguous: write {address} or {}", network.trunc()))
    } else {
        Ok(network)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_exact_and_never_everything() {
        let list = ["10.0.1.0/24", "192.0.2.1", "2001:db8::/32"].map(str::to_owned);
        let networks = Networks::try_from(list.to_vec()).unwrap();
        let has = |address: &str| networks.contains(address.parse().unwrap());
        assert!(["10.0.1.9", "::ffff:10.0.1.9", "192.0.2.1", "2001:db8::7"].into_iter().all(has));
        assert!(!["10.0.2.1", "192.0.2.2", "::10.0.1.9", "2001:db9::"].into_iter().any(has));
        for wrong in ["", "proxy", "0.0.0.0/0", "::/0", "10.0.0.5/8", "::ffff:10.0.0.1", "::1/129"]
        {
            assert!(parse_network(wrong).is_err(), "{wrong}");
        }
        assert!(Networks::try_from(vec!["::1".to_owned(); NETWORKS_MAX + 1]).is_err());
    }
}
