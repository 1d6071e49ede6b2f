//! The connection to one endpoint. If that is a load balancer, a new connection is the only way to
//! reach another node.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use super::backlog::Backlog;
use super::{CallError, Client, ROUND_BACKOFF};

pub(super) struct NodeChannel {
    /// None for the channel of a session, which has no connection of its own.
    endpoint: Option<Endpoint>,
    /// The channel, and when it may be replaced next, in boot time.
    current: Mutex<(Channel, Duration)>,
    pub backlog: Backlog,
}

impl NodeChannel {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            current: Mutex::new((endpoint.connect_lazy(), Duration::ZERO)),
            endpoint: Some(endpoint),
            backlog: Backlog::new(),
        }
    }

    pub(super) fn of_session(channel: Channel) -> Self {
        Self {
            current: Mutex::new((channel, Duration::ZERO)),
            endpoint: None,
            backlog: Backlog::new(),
        }
    }

    pub(super) fn get(&self) -> Channel {
        self.current.lock().0.clone()
    }

    /// Gives later calls a new connection. Many calls that fail together cause only one.
    fn replace(&self) -> bool {
        let Some(endpoint) = &self.endpoint else { return false };
        let (mut current, now) = (self.current.lock(), RealEnv.boot_now());
        let is_due = now >= current.1;
        if is_due {
            *current = (endpoint.connect_lazy(), now + ROUND_BACKOFF);
        }
        is_due
    }
}

impl Client {
    /// Replaces the connection if its node does not serve, and there is no other endpoint to try.
    /// Calls in flight continue on the former one. Returns whether it did.
    pub(crate) fn reconnect_after(&self, error: &CallError) -> bool {
        // Handshakes would add to the load of a node that throttles.
        let is_unavailable = match error.code.as_deref() {
            None => true,
            Some(code) => error.retryable && code != "ThrottlingException",
        };
        matches!(self.channels.get(..self.configured), Some([only]) if is_unavailable && only.replace())
    }
}
