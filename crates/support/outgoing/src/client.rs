//! The client of one server. It speaks HTTP/1.1, follows no redirect, and decompresses nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response, response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use keyward_env::{Env, RealEnv};

use crate::pool::{Connection, Limits, Place, Pool};
use crate::route::Route;

/// The body of a request.
pub type Body = BoxBody<Bytes, io::Error>;

/// Returns a body that is in memory.
pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// Why a request got no response. The server can have received it only in the case of `Http`.
#[derive(Debug, thiserror::Error)]
pub enum SendError<E = io::Error> {
    /// The route gave no connection.
    #[error(transparent)]
    Dial(E),
    /// TLS failed, or the connection was not ready in time.
    #[error(transparent)]
    Open(io::Error),
    /// The connection broke, or the server speaks no HTTP.
    #[error(transparent)]
    Http(hyper::Error),
}

/// Why the body of a response is incomplete.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The connection broke.
    #[error(transparent)]
    Broken(#[from] hyper::Error),
    /// The body exceeds this limit.
    #[error("the response has more than {0} bytes")]
    TooLong(u64),
}

/// Sends requests to one server. The caller limits their time, and sets the header `Host`.
pub struct Client<E = io::Error>(Arc<Pool<E>>);

impl<E: Send + 'static> Client<E> {
    /// Returns a client without connections.
    pub fn new(route: impl Route<Error = E>, limits: Limits) -> Self {
        Self(Pool::new(Box::new(route), limits))
    }

    /// Sends a request, which the server gets at most once.
    pub async fn send(&self, request: Request<Body>) -> Result<Reply<E>, SendError<E>> {
        self.send_or(request, None).await
    }

    /// Sends a request that is safe to repeat. If a reused connection breaks, sends it again on a
    /// new one.
    pub async fn send_repeatable(&self, request: Request<Bytes>) -> Result<Reply<E>, SendError<E>> {
        self.send_or(request.clone().map(body), Some(request)).await
    }

    async fn send_or(
        &self,
        mut request: Request<Body>,
        copy: Option<Request<Bytes>>,
    ) -> Result<Reply<E>, SendError<E>> {
        let place = self.0.place().await?;
        if let Some(mut connection) = self.0.take_idle() {
            request = match self.0.doubting(connection.send(request)).await {
                Ok(response) => return Ok(self.reply(response, connection, place)),
                Err((_, Some(unsent))) => *unsent,
                Err((error, None)) => {
                    copy.filter(|_| !error.is_parse()).ok_or(SendError::Http(error))?.map(body)
                }
            };
        }
        let (mut connection, place) = self.0.open_for_any_caller(place).await?;
        let response =
            connection.send(request).await.map_err(|(error, _)| SendError::Http(error))?;
        Ok(self.reply(response, connection, place))
    }

    fn reply(
        &self,
        response: Response<Incoming>,
        connection: Connection,
        place: Place,
    ) -> Reply<E> {
        let (head, body) = response.into_parts();
        Reply {
            head,
            body,
            received: 0,
            is_whole: false,
            connection,
            pool: Arc::clone(&self.0),
            _place: place,
        }
    }
}

/// A response. Dropping it closes its connection.
pub struct Reply<E = io::Error> {
    /// The status and the headers.
    pub head: response::Parts,
    body: Incoming,
    received: u64,
    is_whole: bool,
    connection: Connection,
    pool: Arc<Pool<E>>,
    _place: Place,
}

impl<E: Send + 'static> Reply<E> {
    /// Returns the next piece of a body of at most `bytes_max` bytes.
    pub async fn piece(&mut self, bytes_max: u64) -> Result<Option<Bytes>, BodyError> {
        let Some(frame) = self.body.frame().await else {
            self.is_whole = true;
            return Ok(None);
        };
        let piece = frame?.into_data().unwrap_or_default();
        self.received += piece.len() as u64;
        if self.received > bytes_max { Err(BodyError::TooLong(bytes_max)) } else { Ok(Some(piece)) }
    }

    /// Returns a body of at most `bytes_max` bytes.
    pub async fn bytes(&mut self, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
        let mut bytes = Vec::new();
        while let Some(piece) = self.piece(bytes_max as u64).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    /// Keeps the connection for a later request, if the body was read to its end.
    pub fn keep(self) {
        if self.is_whole {
            self.pool.keep(self.connection);
        }
    }
}

/// Makes an attempt, and another one after each pause while the outcome is temporary.
pub async fn with_retries<T, F: Future<Output = T>>(
    pauses_ms: &[u64],
    attempt: impl Fn() -> F,
    is_temporary: impl Fn(&T) -> bool,
) -> T {
    for pause in pauses_ms {
        if let Some(outcome) = Some(attempt().await).filter(|it| !is_temporary(it)) {
            return outcome;
        }
        RealEnv.sleep(Duration::from_millis(*pause)).await;
    }
    attempt().await
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::{Reach, Server};

    /// Returns a client, and the number of the connection of each request. `/cut` gets no response.
    async fn start() -> (Client, Arc<Mutex<Vec<u32>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (port, seen) =
            (listener.local_addr().unwrap().port(), Arc::new(Mutex::new(Vec::new())));
        let requests = Arc::clone(&seen);
        RealEnv.spawn(async move {
            for number in 1..=u32::MAX {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while let Ok(Some(line)) = lines.next_line().await {
                    seen.lock().extend(line.starts_with("GET").then_some(number));
                    match &*line {
                        "GET /cut HTTP/1.1" => break,
                        "" => drop(
                            lines
                                .get_mut()
                                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nabc")
                                .await,
                        ),
                        _ => {}
                    }
                }
            }
        });
        let server = Server { host: "127.0.0.1".into(), port, tls: None, reach: Reach::Loopback };
        (Client::new(server, Limits::USUAL), requests)
    }

    fn get(path: &str) -> Request<Bytes> {
        Request::get(path).body(Bytes::new()).unwrap()
    }

    async fn fits(client: &Client, bytes_max: usize) -> bool {
        let mut reply = client.send(get("/").map(body)).await.unwrap();
        let read = reply.bytes(bytes_max).await;
        reply.keep();
        read.is_ok_and(|bytes| bytes == b"abc")
    }

    #[tokio::test]
    async fn a_connection_is_kept_only_after_a_whole_body() {
        let (client, requests) = start().await;
        for bytes_max in [3, 2, 3] {
            assert_eq!(fits(&client, bytes_max).await, bytes_max == 3);
        }
        assert_eq!(*requests.lock(), [1, 1, 2]);
    }

    #[tokio::test]
    async fn only_a_repeatable_request_reaches_the_server_twice() {
        let (client, requests) = start().await;
        assert!(fits(&client, 3).await);
        assert!(matches!(client.send(get("/cut").map(body)).await, Err(SendError::Http(_))));
        assert!(fits(&client, 3).await);
        assert!(matches!(client.send_repeatable(get("/cut")).await, Err(SendError::Http(_))));
        assert_eq!(*requests.lock(), [1, 1, 2, 2, 3]);
    }
}
