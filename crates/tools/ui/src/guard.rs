//! Checks where a request comes from, and limits what a browser does with the response.

use std::net::{IpAddr, SocketAddr};

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use crate::problem::Problem;

/// From where browsers reach a console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Over loopback, at the port on which the console listens.
    ThisMachine,
    /// Through a port that a container publishes. The browser can name any port of `localhost`.
    PublishedPort,
}

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// Returns the request's `Host`. Fails if another site has caused the request.
pub(crate) fn check(head: &Parts, address: SocketAddr, reach: Reach) -> Result<&str, Problem> {
    let only = |name| {
        let mut values = head.headers.get_all(name).iter();
        let first = values.next()?;
        Some(first.to_str().ok().filter(|_| values.next().is_none()).unwrap_or_default())
    };
    let host = only("host").unwrap_or_default();
    // Another site's name can resolve to loopback. Its scripts could then read the responses.
    if !is_own_host(host, address, reach) {
        let port = address.port();
        return Err(Problem::new(
            StatusCode::MISDIRECTED_REQUEST,
            "This is not the console's address",
            "The console responds only to localhost and to loopback addresses, at its own port.",
        )
        .next(format!(
            "Open the address that it has printed. From another machine, forward the same port: \
             `ssh -L {port}:127.0.0.1:{port} HOST`"
        )));
    }
    let is_change = match head.method {
        Method::GET | Method::HEAD => false,
        Method::POST => true,
        _ => {
            return Err(Problem::invalid("The console takes only GET, HEAD and POST.")
                .with_status(StatusCode::METHOD_NOT_ALLOWED));
        }
    };
    // For cookies, all ports of a host are one site. So only the origin tells who has sent a form.
    match only("origin") {
        Some(origin) if origin.strip_prefix("http://") != Some(host) => {
            return Err(forged("another site has sent it"));
        }
        None if is_change => return Err(forged("it does not say which site has sent it")),
        _ => {}
    }
    let is_foreign =
        only("sec-fetch-site").is_some_and(|it| !["same-origin", "none"].contains(&it));
    if is_foreign && (is_change || only("sec-fetch-dest") != Some("document")) {
        return Err(forged("another site has sent it"));
    }
    Ok(host)
}

fn is_own_host(host: &str, address: SocketAddr, reach: Reach) -> bool {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, port),
        _ => (host, "80"),
    };
    let bare = name.strip_circumfix('[', ']').unwrap_or(name);
    let port = port.parse::<u16>().ok().filter(|number| number.to_string() == port);
    (name == "localhost" || bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()))
        && port.is_some_and(|port| reach == Reach::PublishedPort || port == address.port())
}

pub(crate) fn forged(why: &str) -> Problem {
    let message =
        format!("The console did not accept the request, because {why}. Nothing was changed.");
    Problem::new(StatusCode::FORBIDDEN, "The request was refused", message)
        .next("Open the page in the console again, and repeat the step there.")
}

/// Returns whether a redirect to this text stays in the console.
pub(crate) fn is_own_path(text: &str) -> bool {
    text.starts_with('/')
        && !text.starts_with("//")
        && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
}

/// Adds the headers that every response has.
pub(crate) fn protect(headers: &mut HeaderMap) {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY.as_str(), CONTENT_SECURITY_POLICY),
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        // With `no-referrer`, browsers would send forms with the origin `null`.
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_published_console_accepts_other_ports_and_none_accepts_other_names() {
        let address = "127.0.0.1:7080".parse().unwrap();
        let accepted = |host| {
            [Reach::ThisMachine, Reach::PublishedPort].map(|it| is_own_host(host, address, it))
        };
        for host in ["127.0.0.1:7080", "localhost:7080", "[::1]:7080"] {
            assert_eq!(accepted(host), [true, true], "{host}");
        }
        for host in ["localhost:9000", "localhost", "[::1]"] {
            assert_eq!(accepted(host), [false, true], "{host}");
        }
        for host in [
            "",
            "example.com:7080",
            "localhost.example.com:7080",
            "127.0.0.1.example.com:7080",
            "192.0.2.1:7080",
            "localhost:+7080",
            "localhost:7080@example.com",
        ] {
            assert_eq!(accepted(host), [false, false], "{host}");
        }
    }

    #[test]
    fn a_redirect_cannot_leave_the_console() {
        assert!(is_own_path("/keys?search=a%20b"));
        for text in ["", "//example.com", "/\\example.com", "/\t/example.com", "http://example.com"]
        {
            assert!(!is_own_path(text), "{text}");
        }
    }

    #[test]
    fn fuzz_console_headers_and_cookies() {
        let address = "127.0.0.1:7080".parse().unwrap();
        let samples = [
            "POST /keys\nhost: localhost:7080\norigin: http://localhost:7080\ncookie: a=b; keyward-7080=c",
            "GET /?a=b\nhost: [::1]:7080\nsec-fetch-site: cross-site\nsec-fetch-dest: document",
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let Some(head) = crate::fuzz_head::head(bytes) else { return false };
            let Ok(host) = check(&head, address, Reach::ThisMachine) else { return false };
            assert!(host.ends_with(":7080"));
            assert!(
                head.method != Method::POST || head.headers["origin"] == format!("http://{host}")
            );
            assert!(
                crate::sessions::cookies(&head.headers, host).all(|value| !value.contains(';'))
            );
            true
        });
    }
}
