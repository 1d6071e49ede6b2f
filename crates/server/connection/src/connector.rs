//! The client side of TLS: connections to nodes of this Region and of others.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use keyward_authority::{Subject, subject_of};
use keyward_env::{Env, RealEnv};
use rustls::client::WebPkiServerVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{Connect, TlsConnector};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::files::{TlsError, tls_error};
use super::verifier::{CertificateVerifier, HandshakeClock};

/// Returns a connector that trusts `roots` and presents `chain`.
pub(super) fn connector(
    roots: RootCertStore,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clock: &Arc<HandshakeClock>,
) -> Result<TlsConnector, TlsError> {
    let provider = Arc::new(keyward_outgoing::tls_provider());
    let time_provider: Arc<dyn TimeProvider> = Arc::<HandshakeClock>::clone(clock);
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .build()
        .map_err(|e| tls_error("the Region's CA certificate")(&e))?;
    let verifier = Arc::new(CertificateVerifier { clock: Arc::clone(clock), inner });
    let mut config = ClientConfig::builder_with_details(provider, time_provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| tls_error("the default TLS versions")(&e))?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)
        .map_err(|e| tls_error("the node's certificate and key")(&e))?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Returns a connector for nodes of another Region, whose authority is `authority` (DER).
pub fn region_connector(
    authority: &[u8],
    chain: &[Vec<u8>],
    private_key: &[u8],
    clock: &Arc<HandshakeClock>,
) -> Result<TlsConnector, TlsError> {
    let mut roots = RootCertStore::empty();
    let what = "another Region's CA certificate";
    roots.add(CertificateDer::from(authority.to_vec())).map_err(|e| tls_error(what)(&e))?;
    let chain = chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::Pkcs8(private_key.to_vec().into());
    connector(roots, chain, key, clock)
}

/// Opens a TLS connection to `host`. Rejects a locked node, whose key is on its disk in clear.
pub async fn connect(
    connector: &TlsConnector,
    host: &str,
    port: u16,
) -> io::Result<TlsStream<TcpStream>> {
    let stream = begin_handshake(connector, host, port).await?.await?;
    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let leaf = leaf.and_then(|der| X509Certificate::from_der(der).ok());
    match leaf.and_then(|(_, leaf)| subject_of(&leaf)) {
        Some(Subject::LockedNode(_)) => {
            Err(io::Error::other(format!("{host}:{port} waits for the shares of its root")))
        }
        _ => Ok(stream),
    }
}

/// Opens a TLS connection to `host`, which must begin to answer within `answer_timeout`.
///
/// The rest of the handshake may take longer. It carries a certificate for each former authority,
/// so handshakes that were given up and repeated could fill a narrow link forever.
pub(super) async fn connect_nearby(
    connector: &TlsConnector,
    host: &str,
    port: u16,
    answer_timeout: Duration,
) -> io::Result<TlsStream<TcpStream>> {
    let answered = async {
        let mut handshake = begin_handshake(connector, host, port).await?;
        let finished = poll_fn(|context| {
            let mut byte = [0];
            let peek = |socket: &TcpStream| socket.poll_peek(context, &mut ReadBuf::new(&mut byte));
            match handshake.get_ref().map(peek) {
                Some(Poll::Ready(_)) => Poll::Ready(None),
                _ => Pin::new(&mut handshake).poll(context).map(Some),
            }
        });
        io::Result::Ok((finished.await, handshake))
    };
    let silent =
        || io::Error::new(io::ErrorKind::TimedOut, format!("{host}:{port} does not answer"));
    match RealEnv.timeout(answer_timeout, answered).await.ok_or_else(silent)?? {
        (Some(finished), _) => finished,
        (None, handshake) => handshake.await,
    }
}

async fn begin_handshake(
    connector: &TlsConnector,
    host: &str,
    port: u16,
) -> io::Result<Connect<TcpStream>> {
    // A URI has an IPv6 address in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    Ok(connector.connect(name, socket))
}

#[cfg(test)]
mod tests {
    use rustls::ServerConfig;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional, duplex};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

    /// Connects to a server that pauses after the first `sent` bytes of its handshake.
    async fn connect_with_pause_after(sent: usize) -> io::Result<()> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let chain = vec![identity.cert.der().clone()];
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(chain.clone());
        let connector = connector(roots, chain.clone(), key.clone_key(), &Arc::default()).unwrap();
        let config = ServerConfig::builder_with_provider(keyward_outgoing::tls_provider().into())
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();

        let (mut to_server, server) = duplex(1 << 16);
        let server = TlsAcceptor::from(Arc::new(config.unwrap())).accept(server);
        let link = async {
            let (mut to_client, _) = listener.accept().await?;
            let mut bytes = vec![0; 1 << 16];
            let hello = to_client.read(&mut bytes).await?;
            to_server.write_all(&bytes[..hello]).await?;
            to_server.read_exact(&mut bytes[..sent]).await?;
            to_client.write_all(&bytes[..sent]).await?;
            RealEnv.sleep(2 * ANSWER_TIMEOUT).await;
            copy_bidirectional(&mut to_client, &mut to_server).await
        };
        tokio::select! {
            stream = connect_nearby(&connector, "127.0.0.1", port, ANSWER_TIMEOUT) => stream.map(drop),
            ended = futures_util::future::join(link, server) => panic!("{:?}", ended.0),
        }
    }

    #[tokio::test]
    async fn a_slow_handshake_is_finished_and_a_silent_peer_is_given_up() {
        let (slow, silent) = tokio::join!(connect_with_pause_after(1), connect_with_pause_after(0));
        slow.unwrap();
        assert_eq!(silent.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
