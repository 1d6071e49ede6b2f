//! The addresses that accounts may make a node call.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

const ENTRIES_MAX: usize = 256;

/// The networks of IPv4 that are not on the internet: those of IANA's registry of special purposes,
/// multicast, and the address at which Azure's hosts serve their guests.
const SPECIAL_V4: [([u8; 4], u8); 15] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([168, 63, 129, 16], 32),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

/// Reads a list of addresses, which has a limit.
pub(super) fn bounded<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Vec<AllowedAddress>, D::Error> {
    let list = Vec::deserialize(from)?;
    match list.len() {
        0..=ENTRIES_MAX => Ok(list),
        _ => Err(serde::de::Error::custom(format!("the list has at most {ENTRIES_MAX} entries"))),
    }
}

/// Returns whether a list allows any address with this port.
pub(crate) fn allows_port(list: &[AllowedAddress], port: u16) -> bool {
    list.iter().any(|entry| entry.has_port(port))
}

/// Returns the address to connect to, if the list allows it. `::ffff:10.0.0.1` is `10.0.0.1`.
pub(crate) fn allowed(list: &[AllowedAddress], address: SocketAddr) -> Option<SocketAddr> {
    let (ip, port) = (address.ip().to_canonical(), address.port());
    let has = |entry: &AllowedAddress| {
        entry.has_port(port) && entry.network.map_or_else(|| is_public(ip), |net| net.contains(&ip))
    };
    // A connection to the unspecified address reaches the node's own host.
    (!ip.is_unspecified() && list.iter().any(has)).then(|| (ip, port).into())
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => !SPECIAL_V4
            .iter()
            .any(|(first, bits)| Ipv4Net::new_assert((*first).into(), *bits).contains(&address)),
        IpAddr::V6(address) => match address.segments() {
            // NAT64 leads to the IPv4 address in the last bits.
            [0x64, 0xff9b, 0, 0, 0, 0, high, low] => {
                is_public(Ipv4Addr::from(u32::from(high) << 16 | u32::from(low)).into())
            }
            // Teredo and other protocols, documentation, 6to4, and ISATAP's embedded addresses.
            [0x2001, ..0x200 | 0xdb8, ..] | [0x2002 | 0x3fff, ..] => false,
            [_, _, _, _, 0 | 0x200, 0x5efe, _, _] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

/// An address, a network or `public`, with an optional port.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct AllowedAddress {
    /// `None` for all public addresses.
    network: Option<IpNet>,
    /// `None` for all ports of a network, and for 443 of public addresses.
    port: Option<u16>,
}

impl AllowedAddress {
    fn has_port(&self, port: u16) -> bool {
        self.port.map_or(self.network.is_some() || port == 443, |own| own == port)
    }
}

impl std::str::FromStr for AllowedAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || {
            "expected public, or an address or a network with an optional port, such as 10.0.0.5, \
             10.0.1.0/24:443 or [fd00::/64]:6443; a host name is not allowed"
                .to_owned()
        };
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(expected)?;
                (host, Some(port))
            }
            _ => (text, None),
        };
        if host == "public" {
            return Ok(Self { network: None, port });
        }
        let host = host.strip_circumfix('[', ']').unwrap_or(host);
        let network = host.parse::<IpAddr>().map(IpNet::from).or_else(|_| host.parse::<IpNet>());
        // The parser of networks reads 010 as 10, and other programs read it as 8.
        let address = host.split('/').next().and_then(|address| address.parse::<IpAddr>().ok());
        let (network, address) = network.ok().zip(address).ok_or_else(expected)?;
        if address.is_unspecified() {
            Err(format!(
                "{host} would let accounts make the node call its own host: write public, and list \
                 the private networks that it may call"
            ))
        } else if address != address.to_canonical() {
            Err(format!("{host} is mapped from IPv4: write it with {}", address.to_canonical()))
        } else if network != network.trunc() {
            Err(format!("{host} is ambiguous: write {address} or {}", network.trunc()))
        } else {
            Ok(Self { network: Some(network), port })
        }
    }
}

impl TryFrom<String> for AllowedAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<AllowedAddress> for String {
    fn from(entry: AllowedAddress) -> Self {
        match (entry.network, entry.port) {
            (None, None) => "public".to_owned(),
            (None, Some(port)) => format!("public:{port}"),
            (Some(network), None) => network.to_string(),
            (Some(IpNet::V4(network)), Some(port)) => format!("{network}:{port}"),
            (Some(IpNet::V6(network)), Some(port)) => format!("[{network}]:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(entries: &str, address: &str) -> Option<String> {
        let list: Vec<_> = entries.split_whitespace().map(|one| one.parse().unwrap()).collect();
        super::allowed(&list, address.parse().unwrap()).map(|address| address.to_string())
    }

    #[test]
    fn public_has_no_address_that_leads_into_a_network() {
        let inside = "0.0.0.0 0.1.2.3 10.0.0.1 100.100.100.200 127.0.0.1 127.255.0.1 168.63.129.16 \
            169.254.169.254 172.31.255.255 192.0.0.192 192.168.0.1 198.19.0.1 224.0.0.1 \
            255.255.255.255 [::] [::1] [::127.0.0.1] [::ffff:127.0.0.1] [::ffff:0:10.0.0.1] \
            [64:ff9b::10.0.0.1] [64:ff9b:1::8.8.8.8] [2002:7f00:1::] [2001::1] [2001:db8::1] \
            [2600::5efe:10.0.0.1] [fd00:ec2::254] [fe80::1] [fec0::1] [ff02::1]";
        for host in inside.split_whitespace() {
            assert_eq!(allowed("public", &format!("{host}:443")), None, "{host}");
        }
        for host in ["8.8.8.8", "172.32.0.1", "[2001:4860::1]", "[64:ff9b::808:808]"] {
            assert_eq!(allowed("public", &format!("{host}:443")), Some(format!("{host}:443")));
            assert_eq!(allowed("public", &format!("{host}:22")), None);
            assert_eq!(allowed("", &format!("{host}:443")), None);
        }
    }

    #[test]
    fn an_entry_allows_its_network_and_its_port() {
        let entries = "10.0.1.0/24:443 127.0.0.1 [fd00::/64]:6443 ::1 public:8443";
        for address in ["10.0.1.9:443", "127.0.0.1:1", "[fd00::5]:6443", "[::1]:9", "8.8.8.8:8443"]
        {
            assert_eq!(allowed(entries, address).as_deref(), Some(address));
        }
        for address in
            ["10.0.1.9:80", "10.0.2.1:443", "127.0.0.2:1", "[fd00::5]:443", "8.8.8.8:443"]
        {
            assert_eq!(allowed(entries, address), None, "{address}");
        }
        assert_eq!(allowed(entries, "[::ffff:10.0.1.9]:443").as_deref(), Some("10.0.1.9:443"));
        for entry in entries.split(' ').map(|one| one.parse::<AllowedAddress>().unwrap()) {
            assert_eq!(String::from(entry.clone()).parse(), Ok(entry));
        }
    }

    #[test]
    fn entries_are_exact_and_never_everything() {
        for (entry, why) in [
            ("0.0.0.0/0", "its own host"),
            ("::/0", "its own host"),
            ("0.0.0.0/1:443", "its own host"),
            ("10.0.0.1/8", "ambiguous"),
            ("::ffff:10.0.0.1", "mapped from IPv4"),
            ("issuer.example", "host name"),
            ("https://10.0.0.1", "expected"),
            ("010.0.0.0/8", "expected"),
            ("10.0.0.1:0", "expected"),
            ("10.0.0.1:65536", "expected"),
            ("", "expected"),
        ] {
            assert!(entry.parse::<AllowedAddress>().unwrap_err().contains(why), "{entry}");
        }
        let many = format!("allowed_addresses = {:?}", ["public"; ENTRIES_MAX + 1]);
        assert!(toml::from_str::<crate::config::WebIdentitySection>(&many).is_err());
        assert!(toml::from_str::<crate::config::KeyStoresSection>(&many).is_err());
    }

    #[test]
    fn fuzz_allowed_addresses() {
        crate::fuzz::fuzz(
            &["public:8443", "10.0.1.0/24:443", "[fd00::/64]:6443", "::1"],
            |bytes| {
                let Ok(entry) = String::from_utf8_lossy(bytes).parse::<AllowedAddress>() else {
                    return false;
                };
                assert!(entry.port != Some(0));
                assert!(entry.network.is_none_or(|all| all == all.trunc() && all.prefix_len() > 0));
                true
            },
        );
    }
}
