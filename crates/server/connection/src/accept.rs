//! A connection from its first byte to the end of its handshake: who its client is, and whether the
//! limits admit it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::ConnectionInfo;
use keyward_env::{Env, RealEnv};
use keyward_listener::http::NEXT_REQUEST_TIMEOUT;
use keyward_listener::{Listener, StopSignal};
use tokio::io::BufWriter;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::connection::Stream;
use crate::handshake::{FailedHandshake, finish};
use crate::limits::{PendingHandshake, Resource};
use crate::rejections::{record_failed_handshake, record_rejection, record_untrusted_proxy};
use crate::socket::{Header, Socket};
use crate::{Connection, PeerIdentity, PeerInfo, Terminator};

/// How long a server that stops waits for handshakes in progress. A client can send a request as
/// soon as its side of the handshake is done.
const LAST_HANDSHAKES_TIMEOUT: Duration = Duration::from_millis(500);

/// How the clients of a listener use TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsMode {
    /// Clients present a certificate, which identifies them. This is the gRPC port.
    Mutual,
    /// Clients present a certificate whose fingerprint the Region knows. This is the KMIP port.
    Registered,
    /// Clients present no certificate.
    ServerOnly,
    /// Clients use no TLS. Only for clients on the same machine.
    Off,
}

impl TlsMode {
    /// Returns the name of the port in metrics.
    const fn port(self) -> &'static str {
        match self {
            Self::Mutual => "grpc",
            Self::Registered => "kmip",
            Self::ServerOnly | Self::Off => "aws",
        }
    }

    const fn has_client_certificates(self) -> bool {
        matches!(self, Self::Mutual | Self::Registered)
    }
}

/// Counts a connection in `keyward_connections_open` until it is dropped.
struct Counted(metrics::Gauge);

impl Counted {
    fn new(gauge: &metrics::Gauge) -> Self {
        gauge.increment(1);
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

/// Runs a step of a handshake until the deadline, or until the handshake is evicted.
async fn in_time<T, E: From<io::Error>>(
    deadline: Duration,
    pending: &mut PendingHandshake,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    tokio::select! {
        // On a busy machine, the client's bytes and the deadline can be noticed together.
        biased;
        result = step => return result,
        () = pending.evicted() => {}
        () = RealEnv.sleep(deadline.saturating_sub(RealEnv.boot_now())) => {}
    }
    Err(io::Error::from(io::ErrorKind::TimedOut).into())
}

/// Converts an IPv4-mapped address to IPv4. A listener on `[::]` sees an IPv4 client as
/// `::ffff:10.0.0.1`.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

impl Terminator {
    /// Passes each connection to `serve` once its handshake is done, until `stop` completes. Then
    /// waits for the connections. Rejected connections are logged and counted.
    pub async fn serve<F: Future<Output = ()> + Send + 'static>(
        self,
        listener: Listener,
        mode: TlsMode,
        stop: impl Future<Output = ()>,
        serve: impl Fn(Connection, StopSignal) -> F + Send + Sync + 'static,
    ) {
        let serve = Arc::new(serve);
        let gauge = metrics::gauge!("keyward_connections_open", "port" => mode.port());
        let admit = |socket, peer: SocketAddr, mut stop: StopSignal| {
            let peer = canonical(peer);
            let pending = self.begin_handshake(peer)?;
            let (this, serve, counted) = (self.clone(), Arc::clone(&serve), Counted::new(&gauge));
            Some(async move {
                let too_late = async {
                    stop.wait().await;
                    RealEnv.sleep(LAST_HANDSHAKES_TIMEOUT).await;
                };
                let opened = tokio::select! {
                    biased;
                    opened = this.open(mode, socket, peer, pending) => opened,
                    () = too_late => None,
                };
                if let Some(connection) = opened {
                    serve(connection, stop).await;
                }
                drop(counted);
            })
        };
        listener.accept(stop, admit).await.closed().await;
    }

    fn begin_handshake(&self, peer: SocketAddr) -> Option<PendingHandshake> {
        let pending = self.limits().begin_handshake(peer.ip(), RealEnv.boot_now());
        if pending.is_none() {
            let why = "too many handshakes are in progress: see limits.handshakes";
            record_rejection("too_many_handshakes", &why, peer);
        }
        pending
    }

    /// Finds the client's address, does the handshake, and counts the connection against the limits.
    async fn open(
        &self,
        mode: TlsMode,
        socket: TcpStream,
        mut peer: SocketAddr,
        mut pending: PendingHandshake,
    ) -> Option<Connection> {
        let timeout = match mode {
            // Without a handshake, the first bytes are a request, and a pool can connect long before.
            TlsMode::Off => NEXT_REQUEST_TIMEOUT,
            _ => Duration::from_secs(self.limits().settings().handshake_seconds as u64),
        };
        let deadline = RealEnv.boot_now() + timeout;
        let proxies = self.proxies.load_full();
        let is_anonymous = !mode.has_client_certificates();
        let (setting, senders) = match is_anonymous {
            true => ("aws", &proxies.aws_protocol_from),
            false => ("grpc", &proxies.grpc_protocol_from),
        };
        let may_send_header = senders.contains(peer.ip());
        if mode == TlsMode::Registered {
            // KMIP has no pings, and its connections never age. Without this, a vanished client would count for good.
            let _ = rustix::net::sockopt::set_socket_keepalive(&socket, true);
            let _ = rustix::net::sockopt::set_tcp_keepidle(&socket, Duration::from_secs(60));
        }
        let opened = in_time(deadline, &mut pending, Socket::open(socket, may_send_header)).await;
        let (socket, header) =
            opened.map_err(|error| record_failed_handshake(&error, peer, false)).ok()?;
        match header {
            Header::Absent | Header::Local => {}
            Header::Client(client) => {
                drop(pending);
                peer = canonical(client);
                pending = self.begin_handshake(peer)?;
            }
            Header::Untrusted => {
                record_untrusted_proxy(setting, peer);
                return None;
            }
            Header::Invalid => {
                let why = "its PROXY header is malformed, too long, or not about TCP";
                record_rejection("bad_proxy_header", &why, peer);
                return None;
            }
        }
        // A client's first connection and a balancer's health check never wait.
        if is_anonymous
            && header != Header::Local
            && self.limits().of_address(peer.ip()).is_connected()
            && in_time(deadline, &mut pending, async {
                self.backlog.pass().await;
                io::Result::Ok(())
            })
            .await
            .is_err()
        {
            let why = "this node is overloaded, and the client has other connections: send fewer \
                       calls at once, or add nodes";
            record_rejection("too_many_handshakes", &why, peer);
            return None;
        }
        let (stream, info) =
            match in_time(deadline, &mut pending, self.handshake(mode, socket, peer)).await {
                Ok(accepted) => accepted,
                Err(_) if header == Header::Local => return None,
                Err(FailedHandshake { error, rejected }) => {
                    let is_proxy = may_send_header && header == Header::Absent;
                    record_failed_handshake(&error, peer, is_proxy);
                    // This still counts as a handshake, so it costs no more than one that stalls.
                    drop(in_time(deadline, &mut pending, rejected?.close_after_client()).await);
                    return None;
                }
            };
        // After a PROXY header, the client writes the requests, and could name any address in them.
        let is_terminating_proxy = is_anonymous
            && header == Header::Absent
            && proxies.forwarded_for_from.contains(peer.ip());
        // Such a node must not use up the connections of the member that it claims to be.
        let is_unregistered = self.clock.node().is_some_and(|own| info.is_unregistered_node(&own));
        let limits = match &info.identity {
            _ if is_anonymous || is_unregistered => self.limits().of_address(peer.ip()),
            identity @ (PeerIdentity::Node(_) | PeerIdentity::Region(..)) => {
                if let PeerIdentity::Node(_) = identity {
                    self.limits().add_node_address(peer.ip());
                }
                self.limits().of_node(identity.name_in_limits(peer.ip()))
            }
            identity => self.limits().of(identity.name_in_limits(peer.ip())),
        };
        // The connections of a terminating proxy belong to no client.
        let count = usize::from(!is_terminating_proxy);
        let Some(reservation) = limits.reserve(Resource::Connections, count) else {
            let why = "its certificate or its address has too many connections open: see \
                       limits.connections_per_client";
            record_rejection("too_many_connections", &why, peer);
            return None;
        };
        let count = usize::from(is_unregistered || !self.runs_the_region(&info.identity));
        let Some(place) = self.limits().reserve_in_all(count) else {
            let why = "this node has too many connections open: see limits.connections";
            record_rejection("node_full", &why, peer);
            return None;
        };
        Some(Connection {
            stream,
            peer: info,
            reservation,
            _place: place,
            is_passed_through: matches!(header, Header::Client(_)),
            unidentified: (is_anonymous && !is_terminating_proxy).then_some(pending),
            proxies: is_terminating_proxy.then_some(proxies),
        })
    }

    /// Returns whether the Region needs this peer to get through, however many clients it has.
    fn runs_the_region(&self, identity: &PeerIdentity) -> bool {
        match identity {
            PeerIdentity::Node(_) | PeerIdentity::JoiningNode(_) | PeerIdentity::Region(..) => true,
            PeerIdentity::Principal(caller) => self.clock.node().is_some_and(|node| {
                node.state().principal(&caller.principal).is_some_and(|it| it.kinds.operator)
            }),
            _ => false,
        }
    }

    async fn handshake(
        &self,
        mode: TlsMode,
        socket: Socket,
        peer: SocketAddr,
    ) -> Result<(BufWriter<Stream>, PeerInfo), FailedHandshake> {
        let no_certificate =
            || PeerIdentity::Unrecognized("the client presented no certificate".to_owned());
        let acceptor = match mode {
            TlsMode::Mutual => {
                // A client can come with the certificate of an authority that was trusted just now.
                if let Some(node) = self.clock.node() {
                    self.set_trusted(|| crate::TrustedAuthorities::of(&node.state()));
                }
                self.context.load().acceptor.clone()
            }
            TlsMode::Registered => match &*self.kmip_acceptor.load() {
                Some(acceptor) => TlsAcceptor::clone(acceptor),
                None => return Err(io::Error::other("the KMIP port has no certificate yet").into()),
            },
            TlsMode::ServerOnly => match &*self.server_certificate.load() {
                Some(certificate) => certificate.acceptor.clone(),
                None => self.context.load().server_only_acceptor.clone(),
            },
            TlsMode::Off => {
                let info = PeerInfo {
                    identity: no_certificate(),
                    origin: Arc::new(ConnectionInfo::new(peer.ip(), "none", "none".to_owned())),
                    authority: Arc::default(),
                    node_key: Arc::default(),
                };
                return Ok((BufWriter::new(Stream::Plain(socket)), info));
            }
        };
        let stream = match mode {
            // A connection that is served to its end counts as closed, which is no rejection.
            TlsMode::Mutual => Box::pin(self.accept_by_protocol(socket, peer, &acceptor))
                .await?
                .ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?,
            _ => finish(acceptor.accept(socket)).await?,
        };
        let (_, session) = stream.get_ref();
        let tls_version = match session.protocol_version() {
            Some(rustls::ProtocolVersion::TLSv1_2) => "TLSv1.2",
            _ => "TLSv1.3",
        };
        let cipher_suite = session
            .negotiated_cipher_suite()
            .and_then(|suite| suite.suite().as_str())
            .map(|name| name.replace("TLS13_", "TLS_"))
            .unwrap_or_default();
        let origin = Arc::new(ConnectionInfo::new(peer.ip(), tls_version, cipher_suite));
        // Read first, so that a certificate of a replaced authority never counts as one of the new.
        let context = self.context.load_full();
        let identity = match session.peer_certificates().and_then(<[_]>::split_first) {
            // No certificate verifier runs for a resumed TLS session, so check the client here.
            Some((leaf, _)) if mode == TlsMode::Registered => PeerIdentity::Principal(
                crate::registered::client_of(&self.clock, leaf).map_err(io::Error::other)?,
            ),
            Some((leaf, intermediates)) => self.identify(leaf, intermediates),
            None => no_certificate(),
        };
        let authority = Arc::new(context.authority_of(&identity));
        let is_node = matches!(identity, PeerIdentity::Node(_) | PeerIdentity::JoiningNode(_));
        let node_key = crate::identity::key_in(session.peer_certificates().filter(|_| is_node));
        let stream = Stream::Tls(Box::new(stream));
        Ok((BufWriter::new(stream), PeerInfo { identity, origin, authority, node_key }))
    }
}
