//! The client: its choice of an endpoint, its timeout and its retries.

use crate::CallFailure;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use super::config::{AwsConfig, AwsConfigError, HttpVersion};
use super::endpoint::Connector;
use super::request::Request;
use super::response::NoResponse;
use super::sign::Attempt;
use super::{http1, http2};
use crate::call::{Attempts, Call, Context, Reply};

const FIRST_PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);

enum Connections {
    Http1(http1::Connections),
    Http2(http2::Connections),
}

/// A client of one caller. Pass it to [`crate::ClientConnection::aws`].
pub struct AwsClient {
    config: AwsConfig,
    connector: Connector,
    /// The connections to each endpoint, created at its first call.
    connections: Vec<OnceLock<Connections>>,
    /// The index of the endpoint that gets the calls.
    current: AtomicUsize,
    /// Random, because a server takes a change with a known invocation id for a retry.
    first_invocation: u128,
    calls: AtomicU64,
}

impl AwsClient {
    /// Returns a client. It connects at its first call.
    ///
    /// # Errors
    /// Fails if the settings are invalid.
    pub fn new(config: AwsConfig) -> Result<Self, AwsConfigError> {
        config.check()?;
        let mut random = [0; 16];
        RealEnv.entropy().fill(&mut random);
        Ok(Self {
            connector: Connector::new(&config.authorities, config.http),
            connections: config.endpoints.iter().map(|_| OnceLock::new()).collect(),
            config,
            current: AtomicUsize::new(0),
            first_invocation: u128::from_le_bytes(random),
            calls: AtomicU64::new(0),
        })
    }

    pub(crate) async fn call(
        &self,
        call: Call<'_>,
        context: &Context,
        attempts: Attempts,
    ) -> Result<Reply, CallFailure> {
        let request = Request::new(call, context);
        match attempts {
            Attempts::One => self.once(&request).await,
            Attempts::UntilTimeout => self.with_retries(&request).await,
        }
    }

    pub(crate) async fn once(&self, request: &Request) -> Result<Reply, CallFailure> {
        self.attempt(request, self.next_invocation(), 1, self.config.timeout).await
    }

    /// Repeats a change only if it had no effect: not every server recognizes a retry.
    async fn with_retries(&self, request: &Request) -> Result<Reply, CallFailure> {
        let (invocation, timeout) = (self.next_invocation(), self.config.timeout);
        let deadline = RealEnv.boot_now() + timeout;
        let left = || deadline.saturating_sub(RealEnv.boot_now());
        // An endpoint that hangs must leave time for the others.
        let has_alternative = self.connections.len() > 1 && !request.changes;
        let share = if has_alternative { timeout / 3 } else { timeout };
        let (mut number, mut pause) = (1, FIRST_PAUSE);
        loop {
            match self.attempt(request, invocation, number, share.min(left())).await {
                Err(error) if error.retryable && !error.outcome_unknown && left() > 2 * pause => {}
                result => return result,
            }
            RealEnv.sleep(pause).await;
            (number, pause) = (number + 1, PAUSE_MAX.min(2 * pause));
        }
    }

    fn next_invocation(&self) -> u128 {
        self.first_invocation.wrapping_add(self.calls.fetch_add(1, Ordering::Relaxed).into())
    }

    async fn attempt(
        &self,
        request: &Request,
        invocation: u128,
        number: u32,
        timeout: Duration,
    ) -> Result<Reply, CallFailure> {
        let (config, at) = (&self.config, self.current.load(Ordering::Relaxed));
        let attempt =
            Attempt { config, endpoint: &config.endpoints[at], request, invocation, number };
        let connections = self.connections[at].get_or_init(|| match config.http {
            HttpVersion::Http1 => {
                Connections::Http1(http1::Connections::new(config.connections.get()))
            }
            HttpVersion::Http2 => {
                Connections::Http2(http2::Connections::new(config.connections.get()))
            }
        });
        // Pinned here, so that the timeout's futures do not hold copies of it.
        let sent = std::pin::pin!(async {
            match connections {
                Connections::Http1(all) => all.send(&self.connector, &attempt).await,
                Connections::Http2(all) => all.send(&self.connector, &attempt).await,
            }
        });
        let response = RealEnv.timeout(timeout, sent).await.unwrap_or(Err(NoResponse::Timeout));
        let result = response.unwrap_or_else(|why| Err(why.into_error(&attempt)));
        if result.as_ref().is_err_and(|error| error.retryable && error.throttle.is_none()) {
            // If several calls fail together, only the first one switches to the next endpoint.
            let next = (at + 1) % self.connections.len();
            let _ = self.current.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
        }
        result
    }
}
