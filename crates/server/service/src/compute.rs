//! Runs slow cryptography off the async threads, so that it delays neither other calls nor Raft's
//! heartbeats. `decisions` does the same for costly policies. In `queues`, accounts take turns.

mod backlog;
pub(crate) mod decisions;
pub(crate) mod queues;
mod rsa_stock;

use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_hsm::{HsmError, PlainMaterial};
use keyward_model::{AccountId, KeyFamily, KeySpec, KmsError};

use backlog::Backlog;
use queues::Pool;
use rsa_stock::Stock;

const RSA_SPECS: [KeySpec; 3] = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];

type Generated = Result<PlainMaterial, HsmError>;

/// Who waits for an operation, and until when.
#[derive(Clone, Copy)]
pub(crate) struct Order {
    pub(crate) payer: AccountId,
    pub(crate) operation: &'static str,
    pub(crate) deadline: Duration,
}

/// The queues for slow cryptography. A call that ends while it waits leaves its queue.
pub(crate) struct Compute {
    /// One thread for each processor. An account can use all, while no other account waits.
    processors: Pool,
    backlog: Backlog,
    /// One stock for each of [`RSA_SPECS`].
    rsa_keys: [Arc<Stock<Generated>>; RSA_SPECS.len()],
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns whether operations with such keys take so little time (under 100 us) that they can run
/// on an async thread.
fn is_fast(spec: KeySpec) -> bool {
    matches!(spec, KeySpec::P256 | KeySpec::Ed25519)
        || matches!(spec.family(), KeyFamily::Aes | KeyFamily::Hmac)
}

impl Compute {
    pub(crate) fn new(env: &impl Env) -> Self {
        Self {
            processors: Pool::new(processors(), processors()),
            backlog: Backlog::new(processors()),
            rsa_keys: RSA_SPECS.map(|spec| Stock::new(generator(env, spec))),
        }
    }

    /// Runs one operation with a key of this spec, unless it would wait too long for a processor.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        env: &impl Env,
        Order { payer, operation, deadline }: Order,
        spec: KeySpec,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, KmsError> {
        if is_fast(spec) {
            return Ok(work());
        }
        let kind = (operation, spec.name());
        let left = deadline.saturating_sub(env.boot_now());
        let mut admitted = self.backlog.admit(payer, kind, left, || env.boot_now())?;
        let (turns, began) = (self.processors.enter(payer).await, env.boot_now());
        admitted.waits_since = None;
        let work = move || {
            let _turns = turns;
            work()
        };
        let result = env.blocking(work).await;
        self.backlog.measure(kind, env.boot_now().saturating_sub(began));
        Ok(result)
    }

    /// Generates the material of an asymmetric or HMAC key. An RSA key comes from the stock, and is
    /// `None` if there is none in time.
    pub(crate) async fn generate(
        &self,
        env: &impl Env,
        order: Order,
        spec: KeySpec,
    ) -> Result<Option<Generated>, KmsError> {
        let left = order.deadline.saturating_sub(env.boot_now());
        match RSA_SPECS.iter().position(|rsa| *rsa == spec) {
            Some(size) => self.rsa_keys[size].take_within(env, order.payer, left).await,
            None => self.run(env, order, spec, generator(env, spec)).await.map(Some),
        }
    }

    /// Fills the stocks of RSA keys in the background.
    pub(crate) fn stock_rsa_keys(&self, env: &impl Env) {
        self.rsa_keys.iter().for_each(|stock| stock.refill(env));
    }
}

fn generator<E: Env>(env: &E, spec: KeySpec) -> impl Fn() -> Generated + Send + Sync + use<E> {
    let entropy = env.entropy();
    move || PlainMaterial::generate(spec, &*entropy)
}
