//! Runs slow cryptography off the async threads, so that it delays neither other calls nor Raft's
//! heartbeats. `decisions` does the same for costly policies. In `queues`, accounts take turns.

pub(crate) mod decisions;
pub(crate) mod queues;
mod rsa_stock;

use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_hsm::{HsmError, PlainMaterial};
use keyward_model::{AccountId, KeyFamily, KeySpec};

use queues::Pool;
use rsa_stock::Stock;

const RSA_SPECS: [KeySpec; 3] = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];

type Generated = Result<PlainMaterial, HsmError>;

/// The queues for slow cryptography. A call that ends while it waits leaves its queue.
pub(crate) struct Compute {
    /// One thread for each processor. An account can use all, while no other account waits.
    processors: Pool,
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
            rsa_keys: RSA_SPECS.map(|spec| Stock::new(generator(env, spec))),
        }
    }

    /// Runs one operation with a key of this spec.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        env: &impl Env,
        payer: AccountId,
        spec: KeySpec,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if is_fast(spec) {
            return work();
        }
        let turns = self.processors.enter(payer).await;
        env.blocking(move || {
            let _turns = turns;
            work()
        })
        .await
    }

    /// Generates the material of an asymmetric or HMAC key. An RSA key comes from the stock, and is
    /// `None` if there is none within `timeout`.
    pub(crate) async fn generate(
        &self,
        env: &impl Env,
        payer: AccountId,
        spec: KeySpec,
        timeout: Duration,
    ) -> Option<Generated> {
        match RSA_SPECS.iter().position(|rsa| *rsa == spec) {
            Some(size) => env.timeout(timeout, self.rsa_keys[size].take(env, payer)).await,
            None => Some(self.run(env, payer, spec, generator(env, spec)).await),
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
