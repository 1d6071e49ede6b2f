//! The load generator: makes calls in an open loop, and records each of them.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::CallError;
use keyward_env::{Env, RealEnv};
use keyward_load::{Attempts, Call, ClientConnection, Mix, Operation};
use keyward_terminal::Failure;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::aws_access;
use super::ciphertext_sample::{CiphertextSample, SampledCiphertext};
use super::definition::LoadDefinition;
use super::deployment::{CALL_TIMEOUT, Deployment};
use super::history::{CallRecord, NO_RESPONSE, SUCCEEDED, short_hash};
use super::load_end::LoadEnd;

/// How much longer than the client the load generator waits. A client returns the reason for its
/// own timeout, so the generator's timeout is only for a client that hangs.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(100);
/// The number of clients of a load, each with its own connections.
const CLIENTS: usize = 4;

/// The operations that a load can use.
pub const OPERATIONS: [Operation; 3] =
    [Operation::Encrypt, Operation::Decrypt, Operation::GenerateDataKey];

/// The calls that were recorded so far.
pub type CallRecords = Arc<Mutex<Vec<CallRecord>>>;

/// Returns a duration in microseconds.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the microseconds since the drill began.
pub fn micros_since(began: Duration) -> u64 {
    micros(RealEnv.boot_now().saturating_sub(began))
}

/// The result of a call, as [`CallRecord`] has it.
pub struct CallResult {
    pub outcome: String,
    pub ciphertext_hash: u64,
    pub value: u64,
}

impl CallResult {
    fn succeeded(ciphertext_hash: u64, value: u64) -> Self {
        Self { outcome: SUCCEEDED.to_owned(), ciphertext_hash, value }
    }

    fn failed(error: CallError, ciphertext_hash: u64) -> Self {
        let outcome = error.code.unwrap_or_else(|| NO_RESPONSE.to_owned());
        Self { outcome, ciphertext_hash, value: 0 }
    }
}

/// Encrypts a plaintext. Returns the ciphertext.
pub async fn encrypt(
    client: &ClientConnection,
    attempts: Attempts,
    key: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, CallError> {
    Ok(client.call(Call::Encrypt { key, plaintext }, attempts).await?.blob)
}

/// Decrypts a ciphertext. The result has the hash of the plaintext.
pub async fn decrypt(
    client: &ClientConnection,
    attempts: Attempts,
    ciphertext: &SampledCiphertext,
) -> CallResult {
    match client.call(Call::Decrypt { ciphertext: &ciphertext.blob }, attempts).await {
        Ok(response) => CallResult::succeeded(ciphertext.hash, short_hash(&response.plaintext)),
        Err(error) => CallResult::failed(error.into(), ciphertext.hash),
    }
}

/// Makes the calls of one load.
pub struct LoadGenerator {
    /// The index of the load among the history's sources.
    source: usize,
    key_id: String,
    mix: Mix,
    rate: f64,
    /// How often a throttled call is retried, without a pause.
    throttle_retries: u32,
    attempts: Attempts,
    clients: Vec<ClientConnection>,
    sample: Arc<CiphertextSample>,
}

impl LoadGenerator {
    pub fn new(
        source: usize,
        definition: &LoadDefinition,
        rate: f64,
        deployment: &Deployment,
        sample: Arc<CiphertextSample>,
    ) -> Result<Self, Failure> {
        let principal = definition.principal.as_ref().map(|name| name.get_ref().as_str());
        let (region, nodes) = (definition.region.get_ref(), definition.node_numbers());
        let client = |number: usize| match deployment.aws_loads.get(definition.name.get_ref()) {
            Some(config) => {
                let (first, mut config) = (number % config.endpoints.len(), config.clone());
                config.endpoints.rotate_left(first);
                aws_access::connect(&config)
            }
            None => Ok(ClientConnection::new(
                deployment.client(region, principal, nodes)?.into(),
                false,
            )),
        };
        let retries = definition.retries.as_ref().map(|retries| *retries.get_ref());
        Ok(Self {
            source,
            key_id: deployment.key_id(definition.key.get_ref()).to_owned(),
            mix: Mix::parse(definition.mix.get_ref()).map_err(Failure::from_error)?,
            rate,
            throttle_retries: retries.unwrap_or(0),
            attempts: if retries.is_some() { Attempts::One } else { Attempts::UntilTimeout },
            clients: (0..CLIENTS).map(client).collect::<Result<_, _>>()?,
            sample,
        })
    }

    /// Returns the times at which calls are scheduled.
    pub fn schedule(&self, duration: Duration) -> impl Iterator<Item = Duration> + use<> {
        let rate = self.rate;
        let at = move |number: u32| Duration::from_secs_f64(f64::from(number) / rate);
        (0..).map(at).take_while(move |at| *at < duration)
    }

    /// Begins each call at its scheduled time, even if earlier calls have not ended.
    pub async fn run(self: Arc<Self>, began: Duration, end: LoadEnd, records: CallRecords) {
        let mut rng = ChaCha8Rng::seed_from_u64(self.source as u64);
        for (number, at) in self.schedule(end.get()).enumerate() {
            RealEnv.sleep((began + at).saturating_sub(RealEnv.boot_now())).await;
            if at >= end.get() {
                return;
            }
            let operation = self.mix.draw(&mut rng);
            let (generator, records) = (Arc::clone(&self), Arc::clone(&records));
            RealEnv.spawn(async move {
                generator.call_with_retries(number, operation, began, at, &records).await;
            });
        }
    }

    /// Makes a call. If it is throttled and the load defines retries, the call is retried without a
    /// pause.
    async fn call_with_retries(
        &self,
        number: usize,
        operation: Operation,
        began: Duration,
        at: Duration,
        records: &CallRecords,
    ) {
        let mut scheduled_us = micros(at);
        for attempt in 0..=self.throttle_retries {
            let sent_us = micros_since(began);
            let result = self.call_with_timeout(number, operation).await;
            let retry = result.outcome == "ThrottlingException" && attempt < self.throttle_retries;
            let record = CallRecord {
                source: self.source,
                operation: Cow::Borrowed(operation.aws_name()),
                scheduled_us,
                sent_us,
                latency_us: micros_since(began).saturating_sub(scheduled_us),
                ciphertext_hash: result.ciphertext_hash,
                value: result.value,
                outcome: result.outcome,
            };
            scheduled_us = record.ended_us();
            records.lock().push(record);
            if !retry {
                return;
            }
        }
    }

    async fn call_with_timeout(&self, number: usize, operation: Operation) -> CallResult {
        let call = self.call(number, operation);
        let result = RealEnv.timeout(CALL_TIMEOUT + TIMEOUT_MARGIN, call).await;
        result.unwrap_or_else(|| CallResult {
            outcome: NO_RESPONSE.to_owned(),
            ciphertext_hash: 0,
            value: 0,
        })
    }

    async fn call(&self, number: usize, operation: Operation) -> CallResult {
        let client = &self.clients[number % self.clients.len()];
        let mut rng = ChaCha8Rng::seed_from_u64((self.source as u64) << 40 | number as u64);
        if operation == Operation::Decrypt
            && let Some(ciphertext) = self.sample.choose(&mut rng)
        {
            return decrypt(client, self.attempts, &ciphertext).await;
        }
        let created = match operation {
            Operation::GenerateDataKey => self.generate_data_key(client).await,
            _ => {
                let plaintext = format!("drill {} {number}", self.source).into_bytes();
                encrypt(client, self.attempts, &self.key_id, &plaintext)
                    .await
                    .map(|blob| SampledCiphertext::new(blob, &plaintext))
            }
        };
        match created {
            Ok(ciphertext) => {
                let result = CallResult::succeeded(ciphertext.hash, ciphertext.plaintext_hash);
                self.sample.add(ciphertext, &mut rng);
                result
            }
            Err(error) => CallResult::failed(error, 0),
        }
    }

    async fn generate_data_key(
        &self,
        client: &ClientConnection,
    ) -> Result<SampledCiphertext, CallError> {
        let reply = client.call(Call::GenerateDataKey { key: &self.key_id }, self.attempts).await?;
        Ok(SampledCiphertext::new(reply.blob, &reply.plaintext))
    }
}
