//! One node's connection to one revision of a store.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures_util::future::{Either, select};
use keyward_key_store::{Proxy, StoreError, Token};
use keyward_state::KeyStore;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::relay::Relay;

#[derive(Clone)]
pub(super) enum Backend {
    Token(Arc<dyn Token>),
    Proxy(Arc<dyn Proxy>),
}

#[derive(Clone)]
pub(super) enum Status {
    /// The node is connecting. Calls wait briefly for the result.
    Connecting,
    Up(Backend),
    /// Calls fail at once, unless they can try [`Link::proxy`].
    Down(StoreError),
    /// The state has replaced or ended the link. This is final.
    Retired,
}

pub(super) struct Link {
    /// The store's row when the link began. Its name and connection state may be old.
    pub(super) store: Arc<KeyStore>,
    status: RwLock<Status>,
    /// The client of the latest attempt to connect to a proxy, whatever its health check has said.
    pub(super) proxy: RwLock<Option<Arc<dyn Proxy>>>,
    /// The node that relays calls to the store. Used only while the link is down.
    pub(super) relay: Mutex<Relay>,
    pub(super) changed: Notify,
    /// Asks for a health check now.
    pub(super) suspected: Notify,
    /// The number of calls that have succeeded.
    pub(super) successes: AtomicU64,
}

impl Link {
    pub(super) fn new(store: &Arc<KeyStore>) -> Arc<Self> {
        Arc::new(Self {
            store: Arc::clone(store),
            status: RwLock::new(Status::Connecting),
            proxy: RwLock::default(),
            relay: Mutex::default(),
            changed: Notify::new(),
            suspected: Notify::new(),
            successes: AtomicU64::new(0),
        })
    }

    pub(super) fn status(&self) -> Status {
        self.status.read().clone()
    }

    pub(super) fn is_retired(&self) -> bool {
        matches!(*self.status.read(), Status::Retired)
    }

    /// Changes the status of a link that is not retired. Returns the status before.
    pub(super) fn set(&self, status: Status) -> Status {
        let before = match &mut *self.status.write() {
            Status::Retired => Status::Retired,
            current => std::mem::replace(current, status),
        };
        self.changed.notify_waiters();
        before
    }

    /// Runs `work`, and drops it when the link is retired.
    pub(super) async fn unless_retired<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let retired = async {
            loop {
                let changed = self.changed.notified();
                if self.is_retired() {
                    return;
                }
                changed.await;
            }
        };
        match select(pin!(retired), pin!(work)).await {
            Either::Left(_) => None,
            Either::Right((result, _)) => Some(result),
        }
    }
}
