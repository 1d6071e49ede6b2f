//! Calls to Keyward, with failover between nodes and Regions.
//!
//! Kubernetes' API server waits 3 s, which is too short to wait for a timeout at each frozen node in turn.
//! So a call also goes to the next node if the last one is slow, and the first response wins.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use keyward_client::{CallError, Client, ClientConfig, ConfigError};
use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1250);
/// The longest wait before the next node is called too.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// Within this time, a round calls all nodes. No further round begins later.
const SPREAD: Duration = Duration::from_millis(1400);
const ROUNDS_MAX: u32 = 3;
/// Long enough for the client to replace a failed connection.
const ROUND_PAUSE: Duration = Duration::from_millis(110);
/// While a fallback serves, one call in this time tries the first Region.
const RETURN_INTERVAL: Duration = Duration::from_secs(5);

/// One endpoint.
pub struct Node {
    /// The client for this endpoint.
    pub client: Client,
    /// Whether it belongs to another Region than the first.
    pub is_fallback: bool,
}

/// The nodes of a Region, or why it cannot be called.
type Nodes = Result<Vec<Arc<Node>>, CallError>;

/// The Regions that a server calls. The first is the preferred one, the others are fallbacks.
pub struct Regions {
    regions: Vec<Mutex<Nodes>>,
    /// The Region and the node that responded last.
    preferred: Mutex<(usize, usize)>,
    /// When a call tries the first Region again, in boot time.
    return_at: Mutex<Duration>,
}

fn connect(config: &ClientConfig, is_fallback: bool) -> Result<Nodes, ConfigError> {
    let node = |endpoint: &String| {
        let endpoints = vec![endpoint.clone()];
        let config = ClientConfig { endpoints, timeout: ATTEMPT_TIMEOUT, ..config.clone() };
        Ok(Arc::new(Node { client: Client::new(&config)?, is_fallback }))
    };
    match config.endpoints.iter().map(node).collect() {
        Ok(nodes) => Ok(Ok(nodes)),
        // Other Regions may still serve, and an operator can replace the file.
        Err(expired @ ConfigError::Expired(_)) => Ok(Err(unavailable(format!(
            "{}: {expired}: get a new one with `keyward principal renew`",
            config.endpoints.join(",")
        )))),
        Err(error) => Err(error),
    }
}

/// Returns an error that no node has sent.
pub fn unavailable(message: String) -> CallError {
    CallError { code: None, message, retryable: true, outcome_unknown: false, throttle: None }
}

/// Returns whether a Region has decided the call, so that its other nodes would say the same.
pub fn is_rejection(error: &CallError) -> bool {
    error.code.is_some() && (!error.retryable || error.throttle.is_some())
}

impl Regions {
    /// Returns clients that connect when they are first needed.
    pub fn new(configs: &[ClientConfig]) -> Result<Self, ConfigError> {
        if configs.is_empty() || configs.iter().any(|config| config.endpoints.is_empty()) {
            return Err(ConfigError::NoEndpoint);
        }
        let region = |(at, config)| connect(config, at > 0).map(Mutex::new);
        Ok(Self {
            regions: configs.iter().enumerate().map(region).collect::<Result<_, _>>()?,
            preferred: Mutex::default(),
            return_at: Mutex::default(),
        })
    }

    /// Makes later calls to a Region with new credentials. Calls in progress continue.
    pub fn replace(&self, region: usize, config: &ClientConfig) -> Result<(), ConfigError> {
        *self.regions[region].lock() = connect(config, region > 0)?;
        Ok(())
    }

    /// Makes an idempotent call. Setting `with_fallbacks` is useful only for a multi-Region key.
    pub async fn call<T: Send, Fut: Future<Output = Result<T, CallError>> + Send>(
        &self,
        with_fallbacks: bool,
        call: impl Fn(Arc<Node>) -> Fut,
    ) -> Result<T, CallError> {
        let (end, mut rounds) = (RealEnv.boot_now() + SPREAD, 1);
        loop {
            let error = match self.round(with_fallbacks, &call).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let pause = match &error.throttle {
                Some(throttle) => Duration::from_millis(throttle.retry_after_milliseconds),
                None if is_rejection(&error) => return Err(error),
                None => ROUND_PAUSE,
            };
            if rounds == ROUNDS_MAX || RealEnv.boot_now().saturating_add(pause) > end {
                return Err(error);
            }
            rounds += 1;
            RealEnv.sleep(pause).await;
        }
    }

    /// Returns the indices of the fallback Regions.
    pub fn fallbacks(&self) -> Range<usize> {
        1..self.regions.len()
    }

    /// Calls the nodes of one Region in turn, until one decides. Other calls are not affected.
    pub async fn call_region<T, Fut: Future<Output = Result<T, CallError>>>(
        &self,
        region: usize,
        call: impl Fn(Arc<Node>) -> Fut,
    ) -> Result<T, CallError> {
        let (nodes, mut errors) = (self.regions[region].lock().clone()?, Vec::new());
        for node in nodes {
            match call(node).await {
                Err(error) if !is_rejection(&error) => errors.push((region, error)),
                decided => return decided,
            }
        }
        Err(summary(errors))
    }

    /// Returns the node to call first.
    fn first(&self) -> (usize, usize) {
        let preferred = *self.preferred.lock();
        if preferred.0 > 0 {
            let (mut return_at, now) = (self.return_at.lock(), RealEnv.boot_now());
            if now >= *return_at {
                *return_at = now + RETURN_INTERVAL;
                return (0, 0);
            }
        }
        preferred
    }

    /// Calls each node at most once.
    async fn round<T: Send, Fut: Future<Output = Result<T, CallError>> + Send>(
        &self,
        with_fallbacks: bool,
        call: &impl Fn(Arc<Node>) -> Fut,
    ) -> Result<T, CallError> {
        let (mut nodes, mut errors) = (Vec::new(), Vec::new());
        let regions = if with_fallbacks { &self.regions[..] } else { &self.regions[..1] };
        for (region, state) in regions.iter().enumerate() {
            match &*state.lock() {
                Ok(all) => nodes.extend((0..).map(|at| (region, at)).zip(all.iter().cloned())),
                Err(error) => errors.push((region, error.clone())),
            }
        }
        let first = self.first();
        nodes.sort_by_key(|(at, _)| *at != first);
        let delay = HEDGE_DELAY.min(SPREAD.div_f64(nodes.len().max(1) as f64));
        let (mut waiting, mut running) = (nodes.into_iter(), FuturesUnordered::new());
        loop {
            if let Some((at, node)) = waiting.next() {
                let attempt = call(node);
                running.push(async move { (at, attempt.await) });
            }
            let finished = match waiting.len() {
                0 => Some(running.next().await),
                _ => RealEnv.timeout(delay, running.next()).await,
            };
            match finished {
                None => {}
                Some(None) => return Err(summary(errors)),
                // A key that is disabled in the first Region stays so. A fallback's rejection is
                // not final: the first Region may only be slow.
                Some(Some((at, Err(error)))) if at.0 > 0 || !is_rejection(&error) => {
                    errors.push((at.0, error));
                }
                Some(Some((at, result))) => {
                    let last = std::mem::replace(&mut *self.preferred.lock(), at);
                    if last.0 != at.0 {
                        *self.return_at.lock() = RealEnv.boot_now() + RETURN_INTERVAL;
                        tracing::info!(fallback = at.0, "calls go to another Region");
                    }
                    return result;
                }
            }
        }
    }
}

/// Returns the first Region's error, with the causes in the fallbacks.
fn summary(mut errors: Vec<(usize, CallError)>) -> CallError {
    // A node's own error says more than a failed connection.
    errors.sort_by_key(|(region, error)| (*region, error.code.is_none()));
    errors.dedup_by_key(|(region, _)| *region);
    let mut errors = errors.into_iter();
    let mut first = errors.next().map_or_else(|| unavailable("no node".to_owned()), |it| it.1);
    for (region, error) in errors {
        first.message += &format!("; fallback {region}: {error}");
    }
    first
}
