//! The handles of keys.
//!
//! A search is slow, so handles are cached. But once somebody has deleted a key, the token may give
//! its handle to another. So no result leaves before a later call has *confirmed* that the handle
//! still names the key. That call can cost more than the use, so concurrent uses share one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cryptoki::object::{Attribute, AttributeType, ObjectClass};
use keyward_key_store::{Fault, StoreError};
use keyward_model::KeyId;
use parking_lot::{Mutex, RwLock};

use super::Result;
use super::queue::{Reply, now};
use super::worker::Worker;
use crate::module::ObjectHandle;

const HANDLES_MAX: usize = 100_000;
/// After this time, uses no longer rely on the thread that confirms, since it may hang.
const CONFIRMATION_OVERDUE: Duration = Duration::from_millis(100);
/// A confirmation that served this many uses is followed by a pause, in which more can gather.
const CROWD: usize = 3;
const CROWD_PAUSE: Duration = Duration::from_millis(1);

/// The handles of secret and private keys.
#[derive(Default)]
pub(super) struct Handles(RwLock<BTreeMap<KeyId, Arc<Cached>>>);

struct Cached {
    handle: ObjectHandle,
    unconfirmed: Mutex<Unconfirmed>,
}

/// Sends the result of a use, or the reason why it was not confirmed.
type Release = Box<dyn FnOnce(Result<()>) + Send>;

#[derive(Default)]
struct Unconfirmed {
    uses: Vec<Release>,
    /// When the running confirmation began. Its thread then attends to `uses`.
    confirming_since: Option<Instant>,
}

impl Handles {
    pub(super) fn forget(&self, key: KeyId) {
        self.0.write().remove(&key);
    }

    fn get(&self, key: KeyId) -> Option<Arc<Cached>> {
        self.0.read().get(&key).cloned()
    }

    fn insert(&self, key: KeyId, handle: ObjectHandle) -> Arc<Cached> {
        let cached = Arc::new(Cached { handle, unconfirmed: Mutex::default() });
        let mut handles = self.0.write();
        if handles.len() >= HANDLES_MAX {
            handles.pop_first();
        }
        handles.insert(key, Arc::clone(&cached));
        cached
    }
}

fn not_found(key: KeyId) -> StoreError {
    StoreError::new(Fault::KeyNotFound, format!("the token has no key with the id {key}"))
}

impl Worker<'_> {
    /// Runs `work` with the handle of a key, and replies once the handle is confirmed.
    pub(super) fn use_key<T: Send + 'static>(
        &self,
        key: KeyId,
        class: ObjectClass,
        work: impl Fn(&Self, ObjectHandle) -> Result<T>,
        reply: Reply<T>,
    ) {
        let attempt = |cached: Arc<Cached>| match work(self, cached.handle) {
            Ok(value) => Ok((cached, value)),
            // The error may be that of another key.
            Err(error) => self.check_handle(key, cached.handle).and(Err(error)),
        };
        let used = match self.login.handles.get(key).map(&attempt) {
            // A key that was restored from a backup has a new handle.
            None | Some(Err(StoreError { fault: Fault::KeyNotFound, .. })) => {
                self.search(key, class).and_then(&attempt)
            }
            Some(used) => used,
        };
        match used {
            Ok((cached, value)) => {
                let release =
                    move |confirmed: Result<()>| drop(reply.send(confirmed.map(|()| value)));
                self.confirm(key, class, &cached, Box::new(release));
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn search(&self, key: KeyId, class: ObjectClass) -> Result<Arc<Cached>> {
        self.login.handles.forget(key);
        let template =
            [Attribute::Token(true), Attribute::Class(class), Attribute::Id(key.bytes().to_vec())];
        match self.find(&template)?[..] {
            [] => self.check_login().and(Err(not_found(key))),
            [handle] => Ok(self.login.handles.insert(key, handle)),
            _ => {
                let detail =
                    format!("the token has several keys with the id {key}: remove the copies");
                Err(StoreError::new(Fault::KeyUnusable, detail))
            }
        }
    }

    /// Fails with [`Fault::KeyNotFound`] unless the handle names the key.
    pub(super) fn check_handle(&self, key: KeyId, handle: ObjectHandle) -> Result<()> {
        match &self.checked(self.session.get_attributes(handle, &[AttributeType::Id]))?[..] {
            [Attribute::Id(id)] if id == key.bytes() => Ok(()),
            _ => Err(not_found(key)),
        }
    }

    fn confirm(&self, key: KeyId, class: ObjectClass, cached: &Cached, release: Release) {
        let mut unconfirmed = cached.unconfirmed.lock();
        unconfirmed.uses.push(release);
        if unconfirmed.confirming_since.is_some_and(|since| now() < since + CONFIRMATION_OVERDUE) {
            return;
        }
        while !unconfirmed.uses.is_empty() {
            unconfirmed.confirming_since = Some(now());
            let uses = std::mem::take(&mut unconfirmed.uses);
            drop(unconfirmed);
            let confirmed =
                self.check_handle(key, cached.handle).map_err(|error| match error.fault {
                    Fault::KeyNotFound => self.search(key, class).err().unwrap_or_else(|| {
                        StoreError::new(Fault::Busy, "the key's handle changed during the call")
                    }),
                    _ => error,
                });
            let is_crowded = uses.len() >= CROWD;
            uses.into_iter().for_each(|release| release(confirmed.clone()));
            if is_crowded {
                std::thread::park_timeout(CROWD_PAUSE);
            }
            unconfirmed = cached.unconfirmed.lock();
        }
        unconfirmed.confirming_since = None;
    }
}
