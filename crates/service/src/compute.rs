//! Runs slow cryptography off the async threads, so that it delays neither other calls nor Raft's
//! heartbeats. `decisions` does the same for costly policies. In `queues`, accounts take turns.

pub(crate) mod decisions;
pub(crate) mod queues;

use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_hsm::{HsmError, PlainMaterial};
use keyward_model::{AccountId, KeyFamily, KeySpec};
use tokio::sync::Mutex;

use queues::{AccountQueues, Pool};

const RSA_SPECS: [KeySpec; 3] = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];
/// How long the generation of an RSA key may use only idle processors.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The priority of the thread that generates an RSA key.
#[derive(Clone, Copy)]
enum Priority {
    Idle,
    Normal,
}

/// A lock that is held while an RSA key is generated. If the caller gives up meanwhile, the key stays
/// here for the next one. So a retry on a busy node makes progress.
type RsaSlot = Arc<Mutex<Option<PlainMaterial>>>;

/// The queues for slow cryptography. A call that ends while it waits leaves its queue.
pub(crate) struct Compute {
    /// One thread for each processor. An account can use all, while no other account waits.
    processors: Pool,
    /// For each of [`RSA_SPECS`], an account waits for one key of each [`Priority`] at a time.
    rsa_queues: [[AccountQueues; 2]; RSA_SPECS.len()],
    /// One slot for each of [`RSA_SPECS`] and each [`Priority`].
    rsa_keys: [[RsaSlot; 2]; RSA_SPECS.len()],
}

impl Default for Compute {
    fn default() -> Self {
        Self {
            processors: Pool::new(processors(), processors()),
            rsa_queues: RSA_SPECS.map(|_| [1, 1].map(AccountQueues::new)),
            rsa_keys: Default::default(),
        }
    }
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

    /// Generates the material of an asymmetric or HMAC key. RSA keys of each size are generated one
    /// at a time on an idle processor, so that other calls do not wait. If that takes too long, one
    /// more thread works at the normal priority.
    pub(crate) async fn generate(
        &self,
        env: &impl Env,
        payer: AccountId,
        spec: KeySpec,
    ) -> Result<PlainMaterial, HsmError> {
        let entropy = env.entropy();
        let generate = move || PlainMaterial::generate(spec, &*entropy);
        let Some(queue) = RSA_SPECS.iter().position(|rsa| *rsa == spec) else {
            return self.run(env, payer, spec, generate).await;
        };
        let take = |priority: Priority| {
            let generate = generate.clone();
            async move {
                let _turn = self.rsa_queues[queue][priority as usize].turn_of(payer).await;
                take_or_generate(env, &self.rsa_keys[queue], priority, generate).await
            }
        };
        match env.timeout(IDLE_TIMEOUT, take(Priority::Idle)).await {
            Some(result) => result,
            None => take(Priority::Normal).await,
        }
    }
}

async fn take_or_generate(
    env: &impl Env,
    slots: &[RsaSlot; 2],
    priority: Priority,
    generate: impl FnOnce() -> Result<PlainMaterial, HsmError> + Clone + Send + 'static,
) -> Result<PlainMaterial, HsmError> {
    let mut slot = Arc::clone(&slots[priority as usize]).lock_owned().await;
    loop {
        if let Some(material) = slot.take() {
            return Ok(material);
        }
        let generate = generate.clone();
        let fill = move || {
            *slot = Some(generate()?);
            Ok::<_, HsmError>(slot)
        };
        slot = match priority {
            Priority::Idle => env.when_idle(fill).await?,
            Priority::Normal => env.blocking(fill).await?,
        };
    }
}
