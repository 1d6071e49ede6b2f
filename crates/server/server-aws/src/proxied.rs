//! Requests that a terminating proxy passes on. One connection then carries the requests of many
//! clients, and the proxy names the client of each in `X-Forwarded-For`.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, HeaderName};
use keyward_audit::{ClientDetails, ConnectionInfo};
use keyward_connection::{Networks, Proxies};
use keyward_model::KmsError;
use parking_lot::Mutex;

use crate::request::{Client, Services, user_agent};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
/// How many of its latest clients a connection remembers. Their further requests need no lock that
/// other connections use. Any other request takes one of the locks that the clients are spread over.
const CLIENTS_MAX: usize = 16;

/// A connection of a trusted proxy that terminates HTTP.
pub(crate) struct Proxy {
    trusted: Arc<Proxies>,
    clients: Mutex<VecDeque<Arc<ProxiedClient>>>,
}

/// A client behind a proxy.
pub(crate) struct ProxiedClient {
    pub(crate) client: Client,
    /// Has no TLS version and cipher suite: this node only knows those of the proxy.
    pub(crate) details: Arc<ClientDetails>,
}

impl Proxy {
    pub(crate) fn new(trusted: Arc<Proxies>) -> Self {
        Self { trusted, clients: Mutex::default() }
    }

    /// Returns the client of a request. `None` if the request is the proxy's own.
    pub(crate) fn client_of(
        &self,
        head: &Parts,
        origin: &ConnectionInfo,
        services: &Arc<Services>,
    ) -> Result<Option<Arc<ProxiedClient>>, KmsError> {
        let Some(address) = client_address(&head.headers, &self.trusted.forwarded_for_from)? else {
            return Ok(None);
        };
        let is_secure = uses_https(&head.headers).unwrap_or_else(|| origin.is_secure());
        let agent = user_agent(head);
        let mut clients = self.clients.lock();
        let known = clients.iter().find(|known| {
            let details = &known.details;
            (details.ip, details.is_secure, details.user_agent.as_deref())
                == (Some(address), is_secure, agent)
        });
        if let Some(known) = known {
            return Ok(Some(Arc::clone(known)));
        }
        let mut details = ClientDetails::new(Some(address), agent, None);
        details.is_secure = is_secure;
        let limits = services.limits.of_address(address);
        let client = Client::new(Arc::clone(services), address, limits);
        let new = Arc::new(ProxiedClient { client, details: Arc::new(details) });
        clients.truncate(CLIENTS_MAX - 1);
        clients.push_front(Arc::clone(&new));
        Ok(Some(new))
    }
}

/// Returns the elements of all headers with this name, the last one first.
fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let values = headers.get_all(name).into_iter().rev();
    values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Returns the last address that is no trusted proxy, or else the first one. Each proxy appends the
/// address that it sees, so the client has written whatever comes before that.
fn client_address(headers: &HeaderMap, trusted: &Networks) -> Result<Option<IpAddr>, KmsError> {
    let mut client = None;
    for element in elements(headers, X_FORWARDED_FOR) {
        // Taking the proxy for the client could satisfy a policy that the client does not.
        let address = parse_address(element).ok_or_else(|| {
            KmsError::validation(
                "X-Forwarded-For does not end with an IP address: each proxy in \
                 proxy.forwarded_for_from must append the address of its client",
            )
        })?;
        client = Some(address);
        if !trusted.contains(address) {
            break;
        }
    }
    Ok(client)
}

/// Some proxies add a port, or put an IPv6 address in brackets.
fn parse_address(element: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(element).ok()?;
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    let address = bare.parse().or_else(|_| text.parse::<SocketAddr>().map(|both| both.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

/// Returns whether every hop up to the proxy used TLS. `None` if the proxy does not say.
fn uses_https(headers: &HeaderMap) -> Option<bool> {
    let hops = elements(headers, X_FORWARDED_PROTO).map(|it| it.eq_ignore_ascii_case(b"https"));
    hops.reduce(|all, hop| all && hop)
}

/// Returns whether a request looks as if a proxy has rewritten it. Anybody can make it look so.
pub(crate) fn looks_proxied(head: &Parts) -> bool {
    let signs = ["x-forwarded-for", "x-forwarded-host", "x-real-ip", "forwarded", "via"];
    // By default, nginx adds no header, and uses HTTP/1.0.
    head.version == http::Version::HTTP_10
        || signs.into_iter().any(|name| head.headers.contains_key(name))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn headers(name: &HeaderName, values: &[&str]) -> HeaderMap {
        let value = |text: &str| HeaderValue::from_bytes(text.as_bytes()).unwrap();
        values.iter().map(|text| (name.clone(), value(text))).collect()
    }

    #[test]
    fn the_client_is_the_last_address_that_is_no_proxy() {
        let trusted = Networks::try_from(vec!["10.0.0.0/8".to_owned()]).unwrap();
        let client = |values: &[&str]| client_address(&headers(&X_FORWARDED_FOR, values), &trusted);
        let cases: [(&[&str], &str); 8] = [
            (&["192.0.2.1"], "192.0.2.1"),
            (&["10.0.0.9, 192.0.2.1 ,\t10.0.0.1"], "192.0.2.1"),
            (&["198.51.100.1", "192.0.2.1", "::ffff:10.0.0.1"], "192.0.2.1"),
            (&["é, unknown,, 192.0.2.1:4711"], "192.0.2.1"),
            (&["::ffff:192.0.2.1"], "192.0.2.1"),
            (&["[2001:db8::1]:4711"], "2001:db8::1"),
            (&["[2001:db8::1]"], "2001:db8::1"),
            (&["10.0.0.2, 10.0.0.1"], "10.0.0.2"),
        ];
        for (values, address) in cases {
            assert_eq!(client(values).unwrap(), address.parse().ok(), "{values:?}");
        }
        assert_eq!(client(&[]).unwrap(), None);
        for junk in ["", "unknown", "192.0.2.1,", "192.0.2.1, x, 10.0.0.1", "192.0.2.01"] {
            assert!(client(&[junk]).is_err(), "{junk}");
        }
    }

    #[test]
    fn one_hop_without_tls_makes_a_request_insecure() {
        let secure = |values: &[&str]| uses_https(&headers(&X_FORWARDED_PROTO, values));
        assert_eq!((secure(&[]), secure(&["HTTPS, https"])), (None, Some(true)));
        for values in [&["http"][..], &["https", "http"], &["http, https"], &[""]] {
            assert_eq!(secure(values), Some(false), "{values:?}");
        }
    }

    #[test]
    fn fuzz_forwarded_headers() {
        let trusted = Networks::try_from(vec!["10.0.0.0/8".to_owned()]).unwrap();
        let samples = [
            "POST /\nx-forwarded-for: 192.0.2.1:4711, ::ffff:10.0.0.1\nx-forwarded-proto: https",
            "POST /\nx-forwarded-for: unknown\nx-forwarded-for: [2001:db8::1], 10.0.0.1",
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let Some(Parts { mut headers, .. }) = crate::fuzz_head::head(bytes) else {
                return false;
            };
            let is_valid = client_address(&headers, &trusted).is_ok();
            // Nothing that a client writes outweighs what the proxy appends.
            headers.append(X_FORWARDED_FOR, HeaderValue::from_static("198.51.100.1"));
            headers.append(X_FORWARDED_PROTO, HeaderValue::from_static("http"));
            assert_eq!(client_address(&headers, &trusted).unwrap(), "198.51.100.1".parse().ok());
            assert_eq!(uses_https(&headers), Some(false));
            is_valid
        });
    }
}
