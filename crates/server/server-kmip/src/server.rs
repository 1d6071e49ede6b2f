//! The port, its certificate, and the framing of messages.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use keyward_connection::{Connection, Reservation, Resource, Terminator, TlsMode};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_kmip::{
    HEAD_BYTES, Item, KmipError, MESSAGE_BYTES_MAX, ResultReason, Tag, Version, message_length,
};
use keyward_listener::{BindError, Listener, StopSignal};
use keyward_model::KmsError;
use keyward_service::{Kms, Pipeline};
use rcgen::SigningKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use zeroize::Zeroizing;

use crate::session::Session;

/// How long a message that has begun may take to arrive, and a response to be taken.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client has to read why its connection ends.
const LINGER: Duration = Duration::from_secs(1);
/// How long a request runs before the node looks whether its client has gone. So a client that only closes its
/// sending side still gets a prompt response.
const UNWATCHED_TIME: Duration = Duration::from_secs(1);
const CERTIFICATE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between warnings that the port has no certificate. A starting node has no lease
/// yet, which is not worth a warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A server that is bound to its address and does not serve yet.
pub struct KmipServer {
    listener: Listener,
    terminator: Terminator,
    names: Vec<String>,
}

impl KmipServer {
    /// Binds the address. If the Region has no certificate for KMIP yet, it gets one for its members and for `names`.
    pub async fn bind(
        listen: SocketAddr,
        terminator: Terminator,
        names: Vec<String>,
    ) -> Result<Self, BindError> {
        Ok(Self { listener: Listener::bind(listen).await?, terminator, names })
    }

    /// Serves until `stop` completes, then waits for the requests in progress.
    pub fn serve(
        self,
        kms: Arc<Kms<RealEnv>>,
        mut stop: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, ()> {
        let Self { listener, terminator, names } = self;
        Box::pin(async move {
            let mut certificate = PortCertificate {
                kms: &kms,
                terminator: &terminator,
                names: &names,
                presented: Vec::new(),
            };
            // Until then, clients wait in the listener's queue.
            tokio::select! {
                () = certificate.follow_change() => {}
                () = &mut stop => return,
            }
            let (service, pipeline) = (Arc::clone(&kms), Pipeline::on_host(Arc::clone(&kms)));
            let serve = move |connection: Connection, stop| {
                let session =
                    Session::new(Arc::clone(&service), pipeline.clone(), connection.peer());
                async move {
                    if let Some(session) = session {
                        drop(serve_connection(connection, session, stop).await);
                    }
                }
            };
            tokio::select! {
                () = terminator.clone().serve(listener, TlsMode::Registered, stop, serve) => {}
                () = async { loop { certificate.follow_change().await } } => {}
            }
        })
    }
}

/// Keeps the certificate of the KMIP port in sync with the one in the Region's state.
struct PortCertificate<'a> {
    kms: &'a Kms<RealEnv>,
    terminator: &'a Terminator,
    names: &'a [String],
    presented: Vec<u8>,
}

impl PortCertificate<'_> {
    /// Completes when the port presents another certificate.
    async fn follow_change(&mut self) {
        while self
            .kms
            .node()
            .state()
            .port_certificate()
            .is_some_and(|it| it.certificate == self.presented)
        {
            RealEnv.sleep(CERTIFICATE_INTERVAL).await;
        }
        let mut warned = RealEnv.boot_now();
        while let Err(error) = self.present().await {
            if RealEnv.boot_now() >= warned + WARNING_INTERVAL {
                tracing::warn!(%error, "the KMIP port cannot get its certificate");
                warned = RealEnv.boot_now();
            }
            RealEnv.sleep(CERTIFICATE_INTERVAL).await;
        }
    }

    async fn present(&mut self) -> Result<(), KmsError> {
        let (port, key) = self.kms.certificates.open_kmip_certificate(self.names).await?;
        let sign = Arc::new(move |message: &[u8]| key.sign(message).ok());
        let set = self.terminator.set_kmip_certificate(port.certificate.clone(), sign);
        set.map_err(|error| KmsError::unsupported(error.to_string()))?;
        self.presented.clone_from(&port.certificate);
        Ok(())
    }
}

async fn in_time<T: Send>(step: impl Future<Output = io::Result<T>> + Send) -> io::Result<T> {
    RealEnv
        .timeout(MESSAGE_TIMEOUT, step)
        .await
        .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

/// Serves one request after the other. An idle connection stays open until the node stops.
async fn serve_connection(
    mut connection: Connection,
    mut session: Session,
    mut stop: StopSignal,
) -> io::Result<()> {
    // The first byte of a request that has arrived before the response to the previous one.
    let mut early = None;
    loop {
        let first = tokio::select! {
            biased;
            () = stop.wait() => return in_time(connection.shutdown()).await,
            first = next_byte(&mut connection, early.take()) => first?,
        };
        match in_time(read_message(&mut connection, first)).await? {
            Ok((message, memory)) => {
                session.memory = Some(memory);
                let response = tokio::select! {
                    biased;
                    response = session.respond(&message) => response,
                    error = client_has_gone(&mut connection, &mut early) => return Err(error),
                };
                drop(message);
                if *session.is_cut_off.get_mut() {
                    return Ok(());
                }
                write(&mut connection, response).await?;
                session.memory = None;
            }
            Err(error) => {
                let response = session.reject(Version(0), error).await;
                write(&mut connection, response).await?;
                in_time(connection.shutdown()).await?;
                // Unread bytes would reset the connection, and the client would lose the response.
                RealEnv
                    .timeout(LINGER, tokio::io::copy(&mut connection, &mut tokio::io::sink()))
                    .await;
                return Ok(());
            }
        }
    }
}

async fn next_byte(connection: &mut Connection, early: Option<u8>) -> io::Result<u8> {
    match early {
        Some(byte) => Ok(byte),
        None => connection.read_u8().await,
    }
}

/// Completes if the client closes the connection while its request waits. A client that has given up must not
/// have its change made later. If a further request arrives instead, `early` gets its first byte.
async fn client_has_gone(connection: &mut Connection, early: &mut Option<u8>) -> io::Error {
    RealEnv.sleep(UNWATCHED_TIME).await;
    match connection.read_u8().await {
        Ok(byte) => *early = Some(byte),
        Err(error) => return error,
    }
    std::future::pending().await
}

async fn read_message(
    connection: &mut Connection,
    first: u8,
) -> io::Result<Result<(Zeroizing<Vec<u8>>, Reservation), KmipError>> {
    let mut head = [first; HEAD_BYTES];
    connection.read_exact(&mut head[1..]).await?;
    let length = match message_length(&head, Tag::REQUEST_MESSAGE, MESSAGE_BYTES_MAX) {
        Ok(length) => length,
        Err(error) => return Ok(Err(error)),
    };
    let Some(memory) = connection.limits().reserve(Resource::RequestBytes, length) else {
        let why = "this client has too many bytes of requests in progress: see limits.request_bytes_per_client";
        return Ok(Err(ResultReason::GeneralFailure.because(why)));
    };
    let mut message = Zeroizing::new(vec![0; length]);
    message[..HEAD_BYTES].copy_from_slice(&head);
    connection.read_exact(&mut message[HEAD_BYTES..]).await?;
    Ok(Ok((message, memory)))
}

/// Writes a response at once. Some clients fail if one is split into several TLS records.
async fn write(connection: &mut Connection, response: Item) -> io::Result<()> {
    let bytes = response.encode();
    // The client's limit counts one copy.
    drop(response);
    in_time(async {
        connection.write_all(&bytes).await?;
        connection.flush().await
    })
    .await
}
