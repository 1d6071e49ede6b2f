//! Finds the user of this machine who has opened a connection.
//!
//! A browser sends the console's cookie to every port of `localhost`, and so to the servers of other
//! users. They cannot use it, because a session belongs to the user who has opened it.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

/// Returns the id of the user whose socket at `from` is connected to `to`. Returns `None` if the
/// socket is not in this machine's tables, as behind the published port of a container.
pub(crate) fn user_of(from: SocketAddr, to: SocketAddr) -> Option<u32> {
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|table| File::open(table).ok())
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
        .find_map(|line| user_in(&line, from, to))
}

/// Returns the user in a line of a table, if the line describes that connection.
fn user_in(line: &str, from: SocketAddr, to: SocketAddr) -> Option<u32> {
    let columns: Vec<&str> = line.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, user, ..] = columns[..] else { return None };
    // The kernel's table lists a closed socket as owned by root, so only established ones count.
    let is_established = state == "01";
    (is_established && is(local, from)? && is(remote, to)?).then(|| user.parse().ok())?
}

/// Compares an address with one of the table, which has words in the machine's byte order.
fn is(column: &str, address: SocketAddr) -> Option<bool> {
    let (ip, port) = column.split_once(':')?;
    if u16::from_str_radix(port, 16).ok()? != address.port() {
        return Some(false);
    }
    let words = hex::decode(ip).ok()?;
    let bytes: Vec<u8> = words
        .as_chunks()
        .0
        .iter()
        .flat_map(|word| u32::from_be_bytes(*word).to_ne_bytes())
        .collect();
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(ip.to_canonical() == address.ip().to_canonical())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn fuzz_socket_tables() {
        let [from, to] = [1, 2].map(|port| SocketAddr::from(([0; 4], port)));
        let line = |ip: &str| format!("0: {ip}:0001 {ip}:0002 01 0:0 0:0 0 1000 0");
        crate::fuzz::fuzz(&[line("00000000"), line(&"0".repeat(32))], |bytes| {
            let line = String::from_utf8_lossy(bytes);
            let is_found = user_in(&line, from, to).is_some();
            assert!(!is_found || user_in(&line, to, from).is_none());
            is_found
        });
    }

    #[test]
    fn a_connection_belongs_to_the_user_who_has_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let client = TcpStream::connect(to).unwrap();
        let me = std::fs::metadata("/proc/self").unwrap().uid();
        assert_eq!(user_of(client.local_addr().unwrap(), to), Some(me));
        assert_eq!(user_of("192.0.2.1:4000".parse().unwrap(), to), None);
    }
}
