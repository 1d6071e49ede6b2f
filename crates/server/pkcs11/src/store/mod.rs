//! The PKCS#11 token of a custom key store. The token generates the keys, and they never leave it.
//!
//! Calls into a module block and may hang. So each login has threads of its own, with one session
//! each, which take jobs from a bounded queue.
//!
//! # Files
//! * `login.rs`: finds the token and logs in. `threads.rs` limits the threads of a token.
//! * `queue.rs`: the waiting jobs. `worker.rs` runs them.
//! * `keys.rs`: generates, lists and destroys keys. `handles.rs` finds them for use.
//! * `encryption.rs` and `signing.rs`: the uses of a key.
//! * `softhsm.rs`: the order that searches and changes need in SoftHSM.
//! * `error.rs`: the fault behind each error of a module.

mod encryption;
mod error;
mod handles;
mod keys;
mod login;
mod queue;
mod signing;
mod softhsm;
mod threads;
mod worker;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cryptoki::object::ObjectClass;
use futures_channel::oneshot;
use keyward_env::Entropy;
use keyward_key_store::{
    Fault, SecretBytes, StoreCiphertext, StoreError, StoreFuture, Token, TokenKey, TokenTarget,
};
use keyward_model::{Algorithm, KeyId, KeySpec};
use parking_lot::Mutex;

pub(crate) use self::error::fault;
use self::queue::{Lane, Queue, Reply};
use self::worker::Worker;
use crate::Pkcs11Error;
use crate::module::{Error, Module, ObjectHandle};

/// Number of threads, and of sessions, that a node uses for each connected store.
pub const STORE_TOKEN_THREADS: usize = 8;

type Result<T, E = StoreError> = std::result::Result<T, E>;

/// Loads the module and finds the token. This tries no PIN. The caller must have checked that the
/// node may load the module.
pub fn open_store_token(
    target: TokenTarget,
    entropy: Arc<dyn Entropy>,
) -> StoreFuture<'static, Arc<dyn Token>> {
    Box::pin(async move {
        let (reply, result) = oneshot::channel();
        threads::start(&target.clone(), move || {
            let path = Path::new(&target.module);
            let module = Module::load(path, Duration::ZERO).map_err(|error| {
                let cause = Pkcs11Error::of_module(path, &error);
                match error {
                    Error::NotLoaded(_) | Error::Ended(_) => {
                        StoreError::new(Fault::Configuration, cause.to_string())
                    }
                    _ => login::not_initialized(&cause),
                }
            });
            let place = module.and_then(|module| {
                let place = Place { module, target, entropy };
                place.look_for_token().map(|()| place)
            });
            // The caller may have stopped waiting.
            let _ = reply.send(place);
        })?;
        let place = Arc::new(receive(result).await?);
        Ok(Arc::new(StoreToken { place, queue: Mutex::default() }) as Arc<dyn Token>)
    })
}

/// What all logins of a [`StoreToken`] share.
struct Place {
    module: Arc<Module>,
    target: TokenTarget,
    entropy: Arc<dyn Entropy>,
}

struct StoreToken {
    place: Arc<Place>,
    /// The queue of the latest login.
    queue: Mutex<Option<Arc<Queue>>>,
}

async fn receive<T>(result: oneshot::Receiver<Result<T>>) -> Result<T> {
    result.await.unwrap_or_else(|_| Err(error::logged_out()))
}

impl StoreToken {
    /// Ends the present login. Its threads close their sessions when their jobs return.
    fn replace_queue(&self, next: Option<Arc<Queue>>) {
        let previous = std::mem::replace(&mut *self.queue.lock(), next);
        previous.inspect(|queue| queue.close());
    }

    /// Queues work that sends its own reply.
    fn submit<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce(&Worker<'_>, Reply<T>) + Send + 'static,
    ) -> StoreFuture<'_, T> {
        Box::pin(async move {
            let queue = self.queue.lock().clone().ok_or_else(error::logged_out)?;
            receive(queue.push(lane, work)?).await
        })
    }

    fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        work: impl FnOnce(&Worker<'_>) -> Result<T> + Send + 'static,
    ) -> StoreFuture<'_, T> {
        self.submit(lane, |worker, reply| drop(reply.send(work(worker))))
    }

    fn use_key<T: Send + 'static>(
        &self,
        key: KeyId,
        class: ObjectClass,
        work: impl Fn(&Worker<'_>, ObjectHandle) -> Result<T> + Send + 'static,
    ) -> StoreFuture<'_, T> {
        self.submit(Lane::Use, move |worker, reply| worker.use_key(key, class, work, reply))
    }
}

impl Drop for StoreToken {
    fn drop(&mut self) {
        self.replace_queue(None);
    }
}

impl Token for StoreToken {
    fn login(&self, pin: SecretBytes) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let (place, queue) = (Arc::clone(&self.place), Arc::new(Queue::default()));
            self.replace_queue(Some(Arc::clone(&queue)));
            let (reply, result) = oneshot::channel();
            threads::start(&self.place.target, move || {
                worker::log_in_and_work(&place, &queue, pin, reply);
            })
            .inspect_err(|_| self.replace_queue(None))?;
            receive(result).await
        })
    }

    fn health(&self) -> StoreFuture<'_, ()> {
        self.run(Lane::Health, |worker| worker.check_health())
    }

    fn generate<'a>(
        &'a self,
        key: &'a TokenKey,
        spec: KeySpec,
    ) -> StoreFuture<'a, Option<Vec<u8>>> {
        let key = key.clone();
        self.submit(Lane::Manage, move |worker, reply| {
            if let Err(Ok(_)) = reply.send(worker.generate(&key, spec)) {
                // The caller has gone, so nobody can use the key. If it stays, it is an orphan.
                let _ = worker.destroy(key.id);
            }
        })
    }

    fn destroy(&self, key: KeyId) -> StoreFuture<'_, ()> {
        self.run(Lane::Manage, move |worker| worker.destroy(key))
    }

    fn keys(&self) -> StoreFuture<'_, Vec<TokenKey>> {
        self.run(Lane::Manage, |worker| worker.keys())
    }

    fn encrypt(
        &self,
        key: KeyId,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, StoreCiphertext> {
        self.use_key(key, ObjectClass::SECRET_KEY, move |worker, handle| {
            worker.encrypt(handle, &plaintext, &aad)
        })
    }

    fn decrypt(
        &self,
        key: KeyId,
        ciphertext: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'_, Vec<u8>> {
        self.use_key(key, ObjectClass::SECRET_KEY, move |worker, handle| {
            worker.decrypt(handle, &ciphertext, &aad)
        })
    }

    fn sign(&self, key: KeyId, algorithm: Algorithm, digest: Vec<u8>) -> StoreFuture<'_, Vec<u8>> {
        self.use_key(key, ObjectClass::PRIVATE_KEY, move |worker, handle| {
            // Another key must not even make a signature that is then discarded.
            worker.check_handle(key, handle)?;
            worker.sign(handle, algorithm, &digest)
        })
    }

    fn random(&self, bytes: usize) -> StoreFuture<'_, SecretBytes> {
        self.run(Lane::Use, move |worker| worker.checked(worker.session.random(bytes)))
    }
}
