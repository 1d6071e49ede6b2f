//! The connections over which a locked node gets the other half of its root. Neither end has a certificate
//! then, so both prove that they know the key of one split.

use std::io;
use std::sync::Arc;

use keyward_env::BoxFuture;
use ring::hmac;
use rustls::{ConnectionCommon, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::server::TlsStream;
use zeroize::Zeroizing;

use crate::anonymous;
use crate::socket::Socket;

pub(crate) const PROTOCOL: &[u8] = b"keyward-unlock/1";
const EXPORTER_LABEL: &[u8] = b"EXPORTER-keyward-unlock";
/// The longest message. The server reads it before it knows the sender.
const MESSAGE_BYTES_MAX: u16 = 16 * 1024;

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// One end of a connection.
pub struct UnlockChannel {
    stream: Box<dyn Stream>,
    binding: [u8; 32],
    is_client: bool,
}

fn binding_of<D>(session: &ConnectionCommon<D>) -> io::Result<[u8; 32]> {
    session.export_keying_material([0; 32], EXPORTER_LABEL, None).map_err(io::Error::other)
}

impl UnlockChannel {
    /// Connects to the gRPC port of a node. The caller limits the time.
    ///
    /// # Errors
    /// Fails if no node answers there.
    pub async fn open((host, port): (&str, u16)) -> io::Result<Self> {
        let addresses = Vec::from_iter(tokio::net::lookup_host((host, port)).await?);
        let stream = anonymous::connect(host, &addresses, PROTOCOL).await?;
        let stream =
            stream.ok_or_else(|| io::Error::other("this is not the gRPC port of a node"))?;
        let binding = binding_of(stream.get_ref().1)?;
        Ok(Self { stream: Box::new(stream), binding, is_client: true })
    }

    /// Sends a message.
    ///
    /// # Errors
    /// Fails if the connection does.
    pub async fn send(&mut self, body: &[u8]) -> io::Result<()> {
        let length = u16::try_from(body.len()).map_err(io::Error::other)?;
        let message = Zeroizing::new([&length.to_be_bytes(), body].concat());
        self.stream.write_all(&message).await?;
        self.stream.flush().await
    }

    /// Receives a message.
    ///
    /// # Errors
    /// Fails if the connection does, or the message is too long.
    pub async fn receive(&mut self) -> io::Result<Zeroizing<Vec<u8>>> {
        let length = self.stream.read_u16().await?;
        if length > MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a message exceeds {MESSAGE_BYTES_MAX} bytes")));
        }
        let mut body = Zeroizing::new(vec![0; length.into()]);
        self.stream.read_exact(&mut body).await?;
        Ok(body)
    }

    fn statement(&self, of_client: bool, split: &[u8]) -> Vec<u8> {
        [&[u8::from(of_client)][..], &self.binding, split].concat()
    }

    /// Returns this end's proof that it knows the key of a split. It counts on no other connection.
    #[must_use]
    pub fn prove(&self, split: &[u8], key: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        hmac::sign(&key, &self.statement(self.is_client, split)).as_ref().to_vec()
    }

    /// Returns whether the other end has made this proof.
    #[must_use]
    pub fn is_proved(&self, split: &[u8], key: &[u8], proof: &[u8]) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        hmac::verify(&key, &self.statement(!self.is_client, split), proof).is_ok()
    }
}

type Handler = dyn Fn(UnlockChannel) -> BoxFuture<'static, io::Result<()>> + Send + Sync;

/// The server side of the protocol.
pub struct UnlockResponder {
    pub(crate) config: Arc<ServerConfig>,
    handler: Box<Handler>,
}

impl UnlockResponder {
    /// Creates a responder that passes each connection to `handler`.
    ///
    /// # Errors
    /// Fails if no key can be generated.
    pub fn new(handler: Box<Handler>) -> io::Result<Self> {
        Ok(Self { config: anonymous::server_config(PROTOCOL)?, handler })
    }

    pub(crate) async fn serve(&self, stream: TlsStream<Socket>) -> io::Result<()> {
        let binding = binding_of(stream.get_ref().1)?;
        (self.handler)(UnlockChannel { stream: Box::new(stream), binding, is_client: false }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(binding: u8, is_client: bool) -> UnlockChannel {
        UnlockChannel { stream: Box::new(tokio::io::empty()), binding: [binding; 32], is_client }
    }

    #[test]
    fn a_proof_counts_only_for_its_split_its_key_its_role_and_its_connection() {
        let proof = end(1, true).prove(b"split", b"key");
        assert!(end(1, false).is_proved(b"split", b"key", &proof));
        assert!(!end(1, false).is_proved(b"other", b"key", &proof));
        assert!(!end(1, false).is_proved(b"split", b"other", &proof));
        assert!(!end(1, true).is_proved(b"split", b"key", &proof));
        assert!(!end(2, false).is_proved(b"split", b"key", &proof));
    }
}
