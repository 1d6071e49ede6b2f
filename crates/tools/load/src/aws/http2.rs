//! The HTTP/2 connections to one endpoint. A call queues its frames itself. The connection's task
//! writes those of many calls together.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use keyward_env::{Env, RealEnv};
use tokio::sync::Mutex;

use super::endpoint::Connector;
use super::response::{self, ERROR_TYPE, NoResponse, Outcome, RESPONSE_BYTES_MAX};
use super::sign::{Attempt, Signer};

/// The calls in flight until the server states its limit (RFC 9113, section 6.5.2).
const FIRST_STREAMS_MAX: usize = 100;
/// Large enough that flow control never delays a response.
const WINDOW_BYTES: u32 = 16 << 20;
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// How often a request is sent again that the server has refused to read. Proxies do that whenever
/// a connection reaches their limit of requests.
const REFUSALS_MAX: usize = 3;

pub(super) struct Connections {
    slots: Box<[Mutex<Option<Box<Connection>>>]>,
    turn: AtomicUsize,
}

struct Connection {
    sender: SendRequest<Bytes>,
    signer: Signer,
    /// Set if a call has timed out. The peer may be gone, so later calls get a new connection.
    is_retired: Arc<AtomicBool>,
}

/// Retires a connection if its call is dropped before it ends.
struct RetireOnDrop(Option<Arc<AtomicBool>>);

impl Drop for RetireOnDrop {
    fn drop(&mut self) {
        if let Some(is_retired) = &self.0 {
            is_retired.store(true, Ordering::Relaxed);
        }
    }
}

impl From<h2::Error> for NoResponse {
    fn from(error: h2::Error) -> Self {
        match error.reason().filter(|_| error.is_remote()) {
            Some(Reason::REFUSED_STREAM) => Self::Refused,
            Some(Reason::NO_ERROR) if error.is_go_away() => Self::Refused,
            _ => Self::Http2(error),
        }
    }
}

impl Connections {
    pub fn new(count: usize) -> Self {
        Self { slots: (0..count).map(|_| Mutex::default()).collect(), turn: AtomicUsize::new(0) }
    }

    pub async fn send(
        &self,
        connector: &Connector,
        attempt: &Attempt<'_>,
    ) -> Result<Outcome, NoResponse> {
        let slot = &self.slots[self.turn.fetch_add(1, Ordering::Relaxed) % self.slots.len()];
        for _ in 0..=REFUSALS_MAX {
            let started = start(&mut *slot.lock().await, connector, attempt).await;
            let result = match started {
                Ok((response, mut retire)) => {
                    let result = receive(response, attempt).await;
                    retire.0.take();
                    result
                }
                Err(error) => Err(error),
            };
            if !matches!(result, Err(NoResponse::Refused)) {
                return result;
            }
        }
        Err(NoResponse::Refused)
    }
}

/// Queues a request, on a new connection if necessary.
async fn start(
    slot: &mut Option<Box<Connection>>,
    connector: &Connector,
    attempt: &Attempt<'_>,
) -> Result<(ResponseFuture, RetireOnDrop), NoResponse> {
    if let Some(open) = slot
        && (open.is_retired.load(Ordering::Relaxed)
            || poll_fn(|context| open.sender.poll_ready(context)).await.is_err())
    {
        *slot = None;
    }
    let connection = match slot {
        Some(open) => open,
        None => slot.insert(Box::pin(connect(connector, attempt)).await?),
    };
    let mut request = http::Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = attempt.endpoint.uri.clone();
    *request.headers_mut() =
        connection.signer.at(RealEnv.wall_now_ms(), attempt).http2_headers(attempt);
    let (response, mut stream) = connection.sender.send_request(request, false)?;
    // If the stream has ended already, its response says why.
    drop(stream.send_data(attempt.request.body.clone(), true));
    Ok((response, RetireOnDrop(Some(Arc::clone(&connection.is_retired)))))
}

async fn connect(
    connector: &Connector,
    attempt: &Attempt<'_>,
) -> Result<Box<Connection>, NoResponse> {
    let socket = connector.connect(attempt.endpoint).await.map_err(NoResponse::Connect)?;
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .initial_max_send_streams(FIRST_STREAMS_MAX)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .handshake(socket)
        .await?;
    // The calls report the errors of their connection.
    RealEnv.spawn(async move { drop(connection.await) });
    Ok(Box::new(Connection { sender, signer: Signer::default(), is_retired: Arc::default() }))
}

async fn receive(response: ResponseFuture, attempt: &Attempt<'_>) -> Result<Outcome, NoResponse> {
    let (head, stream) = response.await?.into_parts();
    let body = read_body(stream).await?;
    let error_type = head.headers.get(ERROR_TYPE).map(http::HeaderValue::as_bytes);
    Ok(response::read(attempt, head.status.as_u16(), error_type, &body))
}

/// Copies a body only if it has several frames.
async fn read_body(mut stream: RecvStream) -> Result<Bytes, NoResponse> {
    let mut joined = Vec::new();
    while let Some(frame) = stream.data().await {
        let frame = frame.map_err(NoResponse::Http2)?;
        stream.flow_control().release_capacity(frame.len()).map_err(NoResponse::Http2)?;
        if joined.is_empty() && stream.is_end_stream() {
            return Ok(frame);
        }
        joined.extend_from_slice(&frame);
        if joined.len() > RESPONSE_BYTES_MAX {
            return Err(NoResponse::TooLong);
        }
    }
    Ok(joined.into())
}
