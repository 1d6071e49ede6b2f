//! Calls before and after a drill. Before it begins, one ciphertext of each key is created. At the
//! end, the drill heals its faults, decrypts ciphertexts in every Region, and reads the final
//! rotation periods.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_load::{Attempts, ClientConnection};
use keyward_terminal::Failure;

use super::change_generator::rotation_period;
use super::ciphertext_sample::{CiphertextSample, SampledCiphertext};
use super::definition::Action;
use super::deployment::Deployment;
use super::history::{CallRecord, CallSource, NO_RESPONSE, SUCCEEDED, SourceKind};
use super::key_store::retry;
use super::load_generator::{CallRecords, CallResult, decrypt, encrypt, micros, micros_since};

/// The number of ciphertexts of a key that each Region decrypts.
const CIPHERTEXTS: usize = 24;
/// The number of calls in flight.
const CONCURRENCY: usize = 8;
/// How long a Region may take to recover after its faults were healed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(25);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A sample of the ciphertexts of each key, by the key's name.
pub type CiphertextSamples = BTreeMap<String, Arc<CiphertextSample>>;

/// Creates one ciphertext of each key, so that every load can decrypt from its first call on.
pub async fn create_initial_ciphertexts(
    deployment: &Deployment,
    sources: &[CallSource],
    samples: &CiphertextSamples,
    records: &CallRecords,
) -> Result<(), Failure> {
    use rand::SeedableRng;
    let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(0);
    let sources = sources.iter().enumerate();
    for (number, source) in sources.filter(|(_, source)| source.kind == SourceKind::Initial) {
        let client =
            ClientConnection::new(deployment.client(&source.region, None, &[])?.into(), false);
        let plaintext = format!("drill {number} before").into_bytes();
        let (key_id, sent) = (deployment.key_id(&source.key), RealEnv.boot_now());
        let attempt =
            async || Ok(encrypt(&client, Attempts::UntilTimeout, key_id, &plaintext).await?);
        let blob = match deployment.keys_in_stores.contains(&source.key) {
            true => retry(attempt).await?,
            false => attempt().await?,
        };
        let ciphertext = SampledCiphertext::new(blob, &plaintext);
        records.lock().push(CallRecord {
            source: number,
            operation: Cow::Borrowed("Encrypt"),
            scheduled_us: 0,
            sent_us: 0,
            latency_us: micros(RealEnv.boot_now().saturating_sub(sent)),
            ciphertext_hash: ciphertext.hash,
            value: ciphertext.plaintext_hash,
            outcome: SUCCEEDED.to_owned(),
        });
        if let Some(sample) = samples.get(&source.key) {
            sample.add(ciphertext, &mut rng);
        }
    }
    Ok(())
}

/// Heals the drill's own faults, and records the final checks. `began` is the beginning of the
/// drill.
pub async fn run(
    deployment: &Deployment,
    sources: &[CallSource],
    samples: &CiphertextSamples,
    began: Duration,
    records: &CallRecords,
) -> Result<(), Failure> {
    let Some(first) = deployment.regions.first() else { return Ok(()) };
    if deployment.dev.is_some() {
        let heal = Action::Run("dev fault heal".to_owned());
        deployment.run_action(&first.name, &heal).await;
    }
    deployment.key_stores.heal();
    let end = RealEnv.boot_now() + RECOVERY_TIMEOUT;
    let final_sources =
        sources.iter().enumerate().filter(|(_, source)| source.kind == SourceKind::Final);
    let checks = final_sources.map(async |(number, source)| {
        let client = Arc::new(deployment.client(&source.region, None, &[])?);
        let has_changes =
            sources.iter().any(|s| s.kind == SourceKind::Changes && s.key == source.key);
        let is_in_store = deployment.keys_in_stores.contains(&source.key);
        let check =
            FinalCheck { source: number, is_in_store, client: &client, began, end, records };
        check.decrypt_sample(samples.get(&source.key)).await;
        if has_changes {
            check.read_rotation_period(deployment.key_id(&source.key)).await;
        }
        Ok::<(), Failure>(())
    });
    futures_util::future::join_all(checks).await.into_iter().collect()
}

/// Checks one key in one Region.
struct FinalCheck<'a> {
    source: usize,
    is_in_store: bool,
    client: &'a Arc<Client>,
    began: Duration,
    end: Duration,
    records: &'a CallRecords,
}

impl FinalCheck<'_> {
    fn record(&self, operation: &'static str, sent_us: u64, result: CallResult) {
        self.records.lock().push(CallRecord {
            source: self.source,
            operation: Cow::Borrowed(operation),
            scheduled_us: sent_us,
            sent_us,
            latency_us: micros_since(self.began).saturating_sub(sent_us),
            ciphertext_hash: result.ciphertext_hash,
            value: result.value,
            outcome: result.outcome,
        });
    }

    async fn decrypt_sample(&self, sample: Option<&Arc<CiphertextSample>>) {
        let ciphertexts = sample.map(|sample| sample.take(CIPHERTEXTS)).unwrap_or_default();
        let calls = futures_util::stream::iter(ciphertexts)
            .map(|ciphertext| self.decrypt_until_final(ciphertext));
        calls.buffer_unordered(CONCURRENCY).collect::<()>().await;
    }

    /// Decrypts a ciphertext. Retries while the Region may still be recovering.
    async fn decrypt_until_final(&self, ciphertext: SampledCiphertext) {
        let connection = ClientConnection::new(Arc::clone(self.client), false);
        loop {
            let sent_us = micros_since(self.began);
            let result = decrypt(&connection, Attempts::UntilTimeout, &ciphertext).await;
            let is_transient = matches!(
                result.outcome.as_str(),
                NO_RESPONSE
                    | "DependencyTimeoutException"
                    | "KeyUnavailableException"
                    | "ThrottlingException"
                    | "InvalidCiphertextException"
                    | "KMSInternalException"
            ) || (self.is_in_store
                && result.outcome == "KMSInvalidStateException");
            if !is_transient || RealEnv.boot_now() >= self.end {
                return self.record("Decrypt", sent_us, result);
            }
            RealEnv.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads the rotation period until two reads in a row return the same value.
    async fn read_rotation_period(&self, key_id: &str) {
        let mut previous = None;
        loop {
            let sent_us = micros_since(self.began);
            let period = rotation_period(self.client, key_id).await;
            let is_last = RealEnv.boot_now() >= self.end;
            let result = |outcome, value| CallResult { outcome, ciphertext_hash: 0, value };
            match period {
                Ok(days) if previous == Some(days) || is_last => {
                    let result = result(SUCCEEDED.to_owned(), days);
                    return self.record("GetKeyRotationStatus", sent_us, result);
                }
                Ok(days) => previous = Some(days),
                Err(error) if is_last => {
                    let result = result(error.code.unwrap_or_else(|| NO_RESPONSE.to_owned()), 0);
                    return self.record("GetKeyRotationStatus", sent_us, result);
                }
                Err(_) => {}
            }
            RealEnv.sleep(RETRY_INTERVAL * 4).await;
        }
    }
}
