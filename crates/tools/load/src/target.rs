//! The target of a load: connections, keys, and the inputs that are created before the load begins.

use crate::CallFailure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use keyward_model::{KeySpec, KeyUsage};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::aws::Request;
use crate::call::{Attempts, Call, RANDOM_BYTES, Reply, wrong_response};
use crate::connection::{ClientConnection, Transport};
use crate::keys::Keys;
use crate::mix::{Mix, Operation, Sizes};
use crate::run::Workload;

/// The number of concurrent calls that create inputs before a load begins.
const PREPARE_CALLS: usize = 32;
/// The most tries of [`Target::try_once`].
const TRIES_MAX: usize = 5;
/// The most memory for the encoded requests of an operation. Further ones are encoded for each
/// call.
const ENCODED_BYTES_MAX: usize = 16 << 20;

/// The connections, keys and inputs of a load.
pub struct Target {
    connections: Vec<ClientConnection>,
    keys: Keys,
    mix: Mix,
    sizes: Sizes,
    /// A plaintext or message of each size.
    plaintexts: Vec<Vec<u8>>,
    /// The ciphertexts, signatures and MACs, by their producer and in the order of [`Self::jobs`].
    blobs: BTreeMap<Operation, Vec<Vec<u8>>>,
    /// The requests in AWS's protocol, in the same order.
    encoded: BTreeMap<Operation, Vec<Request>>,
    /// Keys that the load created.
    created: Mutex<Vec<String>>,
}

/// The parameters of one call.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// The operation.
    pub operation: Operation,
    /// The index of the connection.
    pub connection: usize,
    /// The index of the key, among those that the operation can use.
    pub key: usize,
    /// The index of the plaintext's size.
    pub size: usize,
}

/// The progress of [`prepare`].
pub struct PrepareProgress {
    /// The number of ciphertexts, signatures and MACs that are created.
    pub done: usize,
    /// The number that the load needs.
    pub total: usize,
}

/// Creates the ciphertexts, signatures and MACs that the mix needs, and returns the target of the
/// load.
///
/// # Errors
/// Fails if a call fails.
///
/// # Panics
/// Panics without a connection, or if an operation has no key.
pub async fn prepare(
    connections: Vec<ClientConnection>,
    keys: impl Into<Keys>,
    mix: Mix,
    sizes: Sizes,
    mut report: impl FnMut(PrepareProgress),
) -> Result<Arc<Target>, CallFailure> {
    let producers: BTreeSet<_> = mix.operations().filter_map(Operation::producer).collect();
    let mut target = Target::new(connections, keys.into(), mix, sizes);
    let total = producers.iter().map(|producer| target.jobs(*producer).len()).sum();
    let mut done = 0;
    for producer in producers {
        let calls = stream::iter(target.jobs(producer)).map(|job| target.produce(job));
        let (mut calls, mut blobs) = (calls.buffered(PREPARE_CALLS), Vec::new());
        while let Some(blob) = calls.next().await {
            blobs.push(blob?);
            done += 1;
            report(PrepareProgress { done, total });
        }
        drop(calls);
        target.blobs.insert(producer, blobs);
    }
    target.encode_requests();
    Ok(Arc::new(target))
}

impl Workload for Target {
    fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Draws the next call: the operation and the size by weight, and the key evenly. The calls use
    /// the connections in turn.
    fn draw(&self, number: u64, rng: &mut ChaCha8Rng) -> Job {
        let connection = usize::try_from(number).unwrap_or(0) % self.connections.len();
        let operation = self.mix.draw(rng);
        let size = self.sizes.draw(rng);
        let keys = self.keys.of(operation).len();
        let key = if keys > 1 { rng.random_range(0..keys) } else { 0 };
        Job { operation, connection, key, size }
    }

    async fn call(&self, job: Job) -> Result<(), CallFailure> {
        let connection = &self.connections[job.connection];
        let encoded = self.encoded.get(&job.operation).and_then(|all| all.get(self.position(job)));
        let reply = match (&connection.0, encoded) {
            (Transport::Aws(client), Some(request)) => client.once(request).await?,
            _ => connection.call(self.call_of(job), Attempts::One).await?,
        };
        check(job.operation, &self.plaintexts[job.size], &reply)?;
        if job.operation == Operation::CreateKey {
            self.created.lock().push(reply.into_key()?.id);
        }
        Ok(())
    }
}

impl Target {
    fn new(connections: Vec<ClientConnection>, keys: Keys, mix: Mix, sizes: Sizes) -> Self {
        assert!(!connections.is_empty(), "a load needs a connection");
        for operation in mix.operations() {
            assert!(!keys.of(operation).is_empty(), "{} has no key", operation.name());
        }
        let mut rng = ChaCha8Rng::seed_from_u64(0);
        let plaintexts =
            sizes.all().iter().map(|size| (0..*size).map(|_| rng.random()).collect()).collect();
        let (blobs, encoded, created) = Default::default();
        Self { connections, keys, mix, sizes, plaintexts, blobs, encoded, created }
    }

    /// Returns a job for each key and size.
    fn jobs(&self, operation: Operation) -> impl ExactSizeIterator<Item = Job> + use<> {
        let (sizes, connections) = (self.plaintexts.len(), self.connections.len());
        (0..self.keys.of(operation).len() * sizes).map(move |at| Job {
            operation,
            connection: at % connections,
            key: at / sizes,
            size: at % sizes,
        })
    }

    /// Returns the position in [`Self::jobs`].
    fn position(&self, job: Job) -> usize {
        job.key * self.plaintexts.len() + job.size
    }

    fn call_of(&self, job: Job) -> Call<'_> {
        let keys = self.keys.of(job.operation);
        let (key, algorithm) = (keys[job.key].id.as_str(), keys[job.key].algorithm());
        let message = &self.plaintexts[job.size];
        let blob = match job.operation.producer() {
            Some(producer) => self.blobs[&producer][self.position(job)].as_slice(),
            None => &[],
        };
        match job.operation {
            Operation::Encrypt => Call::Encrypt { key, plaintext: message },
            Operation::Decrypt => Call::Decrypt { ciphertext: blob },
            Operation::ReEncrypt => Call::ReEncrypt {
                ciphertext: blob,
                destination: &keys[(job.key + 1) % keys.len()].id,
            },
            Operation::GenerateDataKey => Call::GenerateDataKey { key },
            Operation::GenerateDataKeyWithoutPlaintext => {
                Call::GenerateDataKeyWithoutPlaintext { key }
            }
            Operation::GenerateRandom => Call::GenerateRandom,
            Operation::DescribeKey => Call::DescribeKey { key },
            Operation::UpdateKeyDescription => Call::UpdateKeyDescription { key },
            Operation::CreateKey => {
                Call::CreateKey { spec: KeySpec::SymmetricDefault, usage: KeyUsage::EncryptDecrypt }
            }
            Operation::Sign => Call::Sign { key, algorithm, message },
            Operation::Verify => Call::Verify { key, algorithm, message, signature: blob },
            Operation::GenerateMac => Call::GenerateMac { key, algorithm, message },
            Operation::VerifyMac => Call::VerifyMac { key, algorithm, message, mac: blob },
        }
    }

    /// Creates a ciphertext, a signature or a MAC.
    async fn produce(&self, job: Job) -> Result<Vec<u8>, CallFailure> {
        let connection = &self.connections[job.connection];
        let reply = connection.call(self.call_of(job), Attempts::UntilTimeout).await?;
        check(job.operation, &self.plaintexts[job.size], &reply)?;
        Ok(reply.blob)
    }

    /// Encodes and hashes the requests of AWS's protocol, so that a call only has to sign one.
    fn encode_requests(&mut self) {
        if !self.connections.iter().any(|connection| matches!(connection.0, Transport::Aws(_))) {
            return;
        }
        for operation in self.mix.operations().filter(|operation| !operation.changes()) {
            let mut bytes = 0;
            let requests = self
                .jobs(operation)
                .map(|job| Request::new(self.call_of(job), &self.connections[job.connection].1));
            let fits = |request: &Request| {
                bytes += size_of::<Request>() + request.body.len();
                bytes <= ENCODED_BYTES_MAX
            };
            let requests = requests.take_while(fits).collect();
            self.encoded.insert(operation, requests);
        }
    }

    /// Returns the keys that the calls use.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Returns the keys that the load has created so far.
    #[must_use]
    pub fn created(&self) -> Vec<String> {
        self.created.lock().clone()
    }

    /// Makes one call of an operation. If a node is unavailable, it tries further nodes.
    ///
    /// # Errors
    /// Fails with the error of the last try.
    pub async fn try_once(&self, operation: Operation) -> Result<(), CallFailure> {
        let mut last = Ok(());
        for _ in 0..TRIES_MAX {
            last = self.call(Job { operation, connection: 0, key: 0, size: 0 }).await;
            match &last {
                Err(error) if error.code.is_none() || error.retryable => {}
                _ => break,
            }
        }
        last
    }
}

/// Checks a reply, as far as that is possible without cryptography.
fn check(operation: Operation, plaintext: &[u8], reply: &Reply) -> Result<(), CallFailure> {
    use Operation as O;
    let has_blob = !reply.blob.is_empty();
    let has_random = reply.plaintext.len() == usize::from(RANDOM_BYTES);
    let (is_right, otherwise) = match operation {
        O::Encrypt | O::ReEncrypt | O::GenerateDataKeyWithoutPlaintext => {
            (has_blob, "no ciphertext")
        }
        O::Decrypt if reply.plaintext.is_empty() => (false, "no plaintext"),
        O::Decrypt => (reply.plaintext == plaintext, "another plaintext than was encrypted"),
        O::GenerateDataKey => (has_blob && has_random, "no data key of 32 bytes"),
        O::GenerateRandom => (has_random, "more or fewer than 32 bytes"),
        O::Sign => (has_blob, "no signature"),
        O::GenerateMac => (has_blob, "no MAC"),
        O::Verify | O::VerifyMac => (reply.valid, "no confirmation"),
        O::DescribeKey | O::CreateKey => (reply.key.is_some(), "no key"),
        O::UpdateKeyDescription => return Ok(()),
    };
    match is_right {
        true => Ok(()),
        false => Err(wrong_response(&format!("{} returned {otherwise}", operation.aws_name()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_reply_is_wrong_wherever_a_result_is_due() {
        for operation in Operation::ALL {
            let is_right = check(*operation, b"x", &Reply::default()).is_ok();
            assert_eq!(is_right, *operation == Operation::UpdateKeyDescription, "{operation:?}");
        }
    }

    #[test]
    fn decrypt_must_return_the_plaintext() {
        let reply = Reply { plaintext: b"x".to_vec(), ..Reply::default() };
        assert!(check(Operation::Decrypt, b"x", &reply).is_ok());
        assert!(check(Operation::Decrypt, b"y", &reply).is_err());
        let missing = check(Operation::Decrypt, b"x", &Reply::default()).unwrap_err();
        assert!(missing.message.contains("returned no plaintext"), "{missing}");
    }
}
