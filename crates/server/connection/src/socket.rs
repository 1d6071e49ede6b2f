//! An accepted socket, and the header of the PROXY protocol (versions 1 and 2) that it may begin
//! with.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use proxy_header::{ParseConfig, Protocol, ProxyHeader};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use crate::proxies::Proxies;

/// How a header begins. Neither TLS nor HTTP begins like this.
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];
/// The most bytes of a header. Version 2 can have extensions, which are skipped.
const HEADER_BYTES_MAX: usize = 4096;
/// The most bytes that are discarded before a socket is closed. An HTTP/2 client sends about 64 KiB
/// before it waits for the server.
const DISCARDED_BYTES_MAX: u64 = 256 * 1024;

/// What a connection begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    /// No header.
    Absent,
    /// A header without a client (`LOCAL` or `UNKNOWN`), as health checks send it.
    Local,
    /// A header with the address of a client.
    Client(SocketAddr),
    /// A header that the sender may not send.
    Untrusted,
    /// A header that is malformed, too long, or not about TCP.
    Invalid,
}

/// Returns the header and its length, or `None` if that takes more bytes.
fn parse(bytes: &[u8], is_trusted: bool) -> Option<(Header, usize)> {
    if !SIGNATURES.iter().any(|signature| bytes.starts_with(signature)) {
        let is_undecided = SIGNATURES.iter().any(|signature| signature.starts_with(bytes));
        return (!is_undecided).then_some((Header::Absent, 0));
    }
    if !is_trusted {
        return Some((Header::Untrusted, 0));
    }
    let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
    match ProxyHeader::parse(bytes, config) {
        Ok((header, length)) => match header.proxied_address() {
            None => Some((Header::Local, length)),
            Some(client) if client.protocol == Protocol::Stream => {
                Some((Header::Client(client.source), length))
            }
            Some(_) => Some((Header::Invalid, 0)),
        },
        Err(proxy_header::Error::BufferTooShort) if bytes.len() < HEADER_BYTES_MAX => None,
        Err(_) => Some((Header::Invalid, 0)),
    }
}

/// A TCP connection, without its header.
pub(crate) struct Socket {
    stream: TcpStream,
    /// What was read to find the header, and is no part of it. Without TLS, this is plaintext.
    unread: Zeroizing<Vec<u8>>,
}

impl Socket {
    /// Reads the header. Only the first one counts: a second one came from the proxy's client, and
    /// is passed on like any other bytes.
    pub(crate) async fn open(
        mut stream: TcpStream,
        is_trusted: bool,
    ) -> io::Result<(Self, Header)> {
        let mut unread = Zeroizing::new(Vec::with_capacity(HEADER_BYTES_MAX));
        loop {
            let room = (HEADER_BYTES_MAX - unread.len()) as u64;
            if (&mut stream).take(room).read_buf(&mut *unread).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Some((header, length)) = parse(&unread, is_trusted) {
                let unread = Zeroizing::new(unread[length..].to_vec());
                return Ok((Self { stream, unread }, header));
            }
        }
    }

    /// Closes this end, and discards what arrives until the client closes its own. A socket that is
    /// closed at once resets the connection, and a client that still writes then misses the last
    /// bytes that it was sent. The caller limits the time.
    pub(crate) async fn close_after_client(mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        let mut rest = self.stream.take(DISCARDED_BYTES_MAX);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await.map(drop)
    }
}

/// Skips the header of a listed proxy, on a port that has no use for the client's address. A
/// balancer sends its header with health checks too, whatever their port. Any other header stays.
pub async fn skip_proxy_header(
    stream: TcpStream,
    proxies: &Proxies,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<>> {
    let peer = stream.peer_addr()?.ip().to_canonical();
    let is_trusted =
        proxies.aws_protocol_from.contains(peer) || proxies.grpc_protocol_from.contains(peer);
    Ok(Socket::open(stream, is_trusted).await?.0)
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let (now, later) = self.unread.split_at(self.unread.len().min(buf.remaining()));
        buf.put_slice(now);
        self.unread = Zeroizing::new(later.to_vec());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [SIGNATURES[1], &[command, family], &length, rest].concat()
    }

    fn valid_headers() -> [(Vec<u8>, Header); 6] {
        let client = |address: &str| Header::Client(address.parse().unwrap());
        let addresses = [192, 0, 2, 1, 10, 0, 0, 1, 0, 7, 1, 187];
        let extended = [&addresses[..], &[4, 0, 1, 0]].concat();
        [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 7 443\r\n".to_vec(), client("192.0.2.1:7")),
            (b"PROXY TCP6 2001:db8::1 ::1 7 443\r\n".to_vec(), client("[2001:db8::1]:7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Header::Local),
            (version_2(0x21, 0x11, &extended), client("192.0.2.1:7")),
            (version_2(0x20, 0x11, &addresses), Header::Local),
            (version_2(0x20, 0, &[]), Header::Local),
        ]
    }

    #[test]
    fn a_header_can_arrive_in_any_pieces() {
        for (bytes, header) in valid_headers() {
            assert!((0..bytes.len()).all(|length| parse(&bytes[..length], true).is_none()));
            assert_eq!(parse(&bytes.repeat(2), true), Some((header, bytes.len())));
            assert_eq!(parse(&bytes, false), Some((Header::Untrusted, 0)));
        }
        for other in [&b"\x16"[..], b"PO", b"PRI", b"\r\nG"] {
            assert_eq!(parse(other, true), Some((Header::Absent, 0)));
        }
    }

    #[test]
    fn a_wrong_header_is_invalid() {
        let long = version_2(0x20, 0, &[0; HEADER_BYTES_MAX]);
        let endless = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let (datagram, short) = (version_2(0x21, 0x12, &[0; 12]), version_2(0x21, 0x11, &[0; 12]));
        let short = [&short[..15], &[4], &short[16..]].concat();
        let mixed = b"PROXY TCP4 ::1 ::1 7 443\r\n";
        for bytes in [&long[..HEADER_BYTES_MAX], &endless, &datagram, &short, mixed] {
            assert_eq!(parse(bytes, true), Some((Header::Invalid, 0)), "{bytes:?}");
        }
    }

    #[test]
    fn no_changed_byte_causes_a_panic() {
        for (valid, _) in valid_headers() {
            for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |it| (at, it))) {
                let mut bytes = valid.clone();
                bytes[at] = byte;
                assert!(parse(&bytes, true).is_none_or(|(_, length)| length <= bytes.len()));
            }
        }
    }

    #[test]
    fn fuzz_proxy_headers() {
        crate::fuzz::fuzz(&valid_headers().map(|(bytes, _)| bytes), |bytes| {
            let untrusted = parse(bytes, false);
            assert!(matches!(untrusted, None | Some((Header::Absent | Header::Untrusted, 0))));
            let Some((header, length)) = parse(bytes, true) else {
                assert!(bytes.len() < HEADER_BYTES_MAX);
                return false;
            };
            // What follows a header does not change it.
            assert!(length == 0 || parse(&bytes[..length], true) == Some((header, length)));
            length > 0
        });
    }
}
