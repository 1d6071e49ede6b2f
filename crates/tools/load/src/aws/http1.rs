//! The HTTP/1.1 connections to one endpoint. A call has a connection to itself, and writes and reads
//! in its own task: usually with one system call each.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use keyward_env::{Env, RealEnv};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;

use super::endpoint::{Connector, Socket};
use super::framing::read_response;
use super::response::{self, NoResponse, Outcome};
use super::sign::{Attempt, Signer};

pub(super) struct Connections {
    slots: Box<[Mutex<Option<Box<Slot>>>]>,
    /// The slot that became free last. In a closed loop, its caller takes it again at once.
    last_freed: AtomicUsize,
    /// Spreads the calls that must wait over the slots.
    waited: AtomicUsize,
}

#[derive(Default)]
struct Slot {
    idle: Option<Box<dyn Socket>>,
    signer: Signer,
    /// The request, and then the response.
    buffer: Vec<u8>,
}

impl Connections {
    pub fn new(count: usize) -> Self {
        let slots = (0..count).map(|_| Mutex::default()).collect();
        Self { slots, last_freed: AtomicUsize::new(0), waited: AtomicUsize::new(0) }
    }

    pub async fn send(
        &self,
        connector: &Connector,
        attempt: &Attempt<'_>,
    ) -> Result<Outcome, NoResponse> {
        // The search begins at the first slot, so that no more connections are opened than needed.
        let free = std::iter::once(self.last_freed.load(Ordering::Relaxed))
            .chain(0..self.slots.len())
            .find_map(|at| Some((at, self.slots[at].try_lock().ok()?)));
        let (at, mut slot) = match free {
            Some(free) => free,
            None => {
                let at = self.waited.fetch_add(1, Ordering::Relaxed) % self.slots.len();
                (at, self.slots[at].lock().await)
            }
        };
        let result = slot.get_or_insert_default().send(connector, attempt).await;
        self.last_freed.store(at, Ordering::Relaxed);
        result
    }
}

impl Slot {
    async fn send(
        &mut self,
        connector: &Connector,
        attempt: &Attempt<'_>,
    ) -> Result<Outcome, NoResponse> {
        // An idle socket is readable only if the server has given it up. The runtime knows that
        // without a system call.
        self.idle.take_if(|socket| socket.read(&mut [0]).now_or_never().is_some());
        // The call owns the socket. So a timeout closes it, and no other call gets its response.
        let mut socket = match self.idle.take() {
            Some(socket) => socket,
            None => {
                Box::pin(connector.connect(attempt.endpoint)).await.map_err(NoResponse::Connect)?
            }
        };
        self.buffer.clear();
        self.signer.at(RealEnv.wall_now_ms(), attempt).write_http1(attempt, &mut self.buffer);
        socket.write_all(&self.buffer).await?;
        socket.flush().await?;
        let (head, body) = read_response(&mut socket, &mut self.buffer).await?;
        self.idle = head.keeps_alive.then_some(socket);
        Ok(response::read(attempt, head.status, head.error_type.as_deref(), &self.buffer[body]))
    }
}
