//! The target of a load: connections, keys, plaintexts, and ciphertexts that are created before the
//! load begins.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keyward_client::{CallError, Client, DataPlane, Retry};
use keyward_env::{AsyncRuntime, Env, RealEnv};
use keyward_proto::v1;
use keyward_proto::v1::stream_request::Call;
use keyward_proto::v1::stream_response::Outcome;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mix::{Mix, Operation, Sizes};
use crate::run::Workload;

/// The number of tasks that create ciphertexts before a load begins.
const PREPARE_TASKS: usize = 32;
/// The most tries of [`Target::try_once`].
const TRIES_MAX: usize = 5;
const RANDOM_BYTES: i32 = 32;
const DATA_KEY_SPEC: &str = "AES_256";

/// A connection of a principal, for unary calls or with one stream.
pub struct ClientConnection {
    client: Arc<Client>,
    stream: Option<DataPlane>,
}

impl ClientConnection {
    /// Returns a connection of `client`. With `use_stream`, all calls go over one stream.
    #[must_use]
    pub fn new(client: Arc<Client>, use_stream: bool) -> Self {
        let stream = use_stream.then(|| DataPlane::new(Arc::clone(&client)));
        Self { client, stream }
    }
}

struct Key {
    id: String,
    /// One ciphertext for each size, if the load needs ciphertexts.
    ciphertexts: Vec<Vec<u8>>,
}

/// The connections, keys and plaintexts of a load.
pub struct Target {
    connections: Vec<ClientConnection>,
    keys: Vec<Key>,
    mix: Mix,
    sizes: Sizes,
    plaintexts: Vec<Vec<u8>>,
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
    /// The index of the key.
    pub key: usize,
    /// The index of the plaintext's size.
    pub size: usize,
}

/// The progress of [`prepare`].
pub struct PrepareProgress {
    /// The number of keys whose ciphertexts are created.
    pub done: usize,
    /// The number of all keys.
    pub total: usize,
}

/// Creates the ciphertexts that the mix needs, and returns the target of the load. Reports the
/// progress about ten times a second.
///
/// # Errors
/// Fails if a call fails.
pub async fn prepare(
    connections: Vec<ClientConnection>,
    keys: Vec<String>,
    mix: Mix,
    sizes: Sizes,
    mut report: impl FnMut(PrepareProgress),
) -> Result<Arc<Target>, CallError> {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let plaintexts: Vec<Vec<u8>> =
        sizes.all().iter().map(|size| (0..*size).map(|_| rng.random()).collect()).collect();
    let needs_ciphertexts = mix.operations().any(Operation::needs_ciphertext);
    let keys = keys.into_iter().map(|id| Key { id, ciphertexts: Vec::new() }).collect();
    let mut target =
        Target { connections, keys, mix, sizes, plaintexts, created: Mutex::new(Vec::new()) };
    if !needs_ciphertexts {
        return Ok(Arc::new(target));
    }
    let shared = Arc::new(target);
    let (done, total) = (Arc::new(AtomicUsize::new(0)), shared.keys.len());
    let tasks: Vec<_> = (0..PREPARE_TASKS.min(total))
        .map(|task| {
            let (shared, done) = (Arc::clone(&shared), Arc::clone(&done));
            <RealEnv as Env>::Runtime::spawn(async move {
                let mut created = Vec::new();
                for key in (task..shared.keys.len()).step_by(PREPARE_TASKS.min(shared.keys.len())) {
                    created.push((key, shared.encrypt_with(key).await?));
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, CallError>(created)
            })
        })
        .collect();
    while tasks.iter().any(|task| !task.is_finished()) {
        report(PrepareProgress { done: done.load(Ordering::Relaxed), total });
        RealEnv.sleep(std::time::Duration::from_millis(100)).await;
    }
    let mut created = Vec::new();
    for task in tasks {
        created.extend(task.await.expect("the task does not panic")?);
    }
    target = Arc::into_inner(shared).expect("all tasks have ended");
    for (key, ciphertexts) in created {
        target.keys[key].ciphertexts = ciphertexts;
    }
    Ok(Arc::new(target))
}

fn wrong_response(why: &str) -> CallError {
    CallError {
        code: None,
        message: format!("wrong response: {why}"),
        retryable: false,
        outcome_unknown: false,
        throttle: None,
    }
}

/// Makes a call once, as a unary call or on the connection's stream.
macro_rules! once {
    ($connection:expr, $operation:ident, $method:ident, $request:expr) => {
        match &$connection.stream {
            Some(stream) => match stream.once(Call::$operation($request)).await? {
                Outcome::$operation(response) => Ok::<_, CallError>(response),
                _ => Err(wrong_response("its type does not match the operation")),
            },
            None => {
                let call = $connection
                    .client
                    .key_once($request, |mut c, r| async move { c.$method(r).await });
                call.await
            }
        }
    };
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
        let key = if self.keys.len() > 1 { rng.random_range(0..self.keys.len()) } else { 0 };
        Job { operation, connection, key, size }
    }

    async fn call(&self, job: Job) -> Result<(), CallError> {
        let connection = &self.connections[job.connection];
        let key_id = || self.keys[job.key].id.clone();
        let ciphertext = || self.keys[job.key].ciphertexts[job.size].clone();
        match job.operation {
            Operation::Encrypt => {
                let plaintext = self.plaintexts[job.size].clone();
                let request =
                    v1::EncryptRequest { key_id: key_id(), plaintext, ..Default::default() };
                once!(connection, Encrypt, encrypt, request).map(drop)
            }
            Operation::Decrypt => {
                let request =
                    v1::DecryptRequest { ciphertext_blob: ciphertext(), ..Default::default() };
                let response = once!(connection, Decrypt, decrypt, request)?;
                match response.plaintext == self.plaintexts[job.size] {
                    true => Ok(()),
                    false => {
                        Err(wrong_response("Decrypt returned another plaintext than was encrypted"))
                    }
                }
            }
            Operation::ReEncrypt => {
                let next = &self.keys[(job.key + 1) % self.keys.len()];
                let request = v1::ReEncryptRequest {
                    ciphertext_blob: ciphertext(),
                    destination_key_id: next.id.clone(),
                    ..Default::default()
                };
                once!(connection, ReEncrypt, re_encrypt, request).map(drop)
            }
            Operation::GenerateDataKey => {
                let key_spec = Some(DATA_KEY_SPEC.to_owned());
                let request =
                    v1::GenerateDataKeyRequest { key_id: key_id(), key_spec, ..Default::default() };
                once!(connection, GenerateDataKey, generate_data_key, request).map(drop)
            }
            Operation::GenerateDataKeyWithoutPlaintext => {
                let key_spec = Some(DATA_KEY_SPEC.to_owned());
                let request = v1::GenerateDataKeyWithoutPlaintextRequest {
                    key_id: key_id(),
                    key_spec,
                    ..Default::default()
                };
                once!(
                    connection,
                    GenerateDataKeyWithoutPlaintext,
                    generate_data_key_without_plaintext,
                    request
                )
                .map(drop)
            }
            Operation::GenerateRandom => {
                let request = v1::GenerateRandomRequest {
                    number_of_bytes: Some(RANDOM_BYTES),
                    custom_key_store_id: None,
                };
                once!(connection, GenerateRandom, generate_random, request).map(drop)
            }
            Operation::DescribeKey | Operation::UpdateKeyDescription | Operation::CreateKey => {
                self.call_control_plane(job, connection, key_id()).await
            }
        }
    }
}

impl Target {
    /// Encrypts one plaintext of each size with a key.
    async fn encrypt_with(&self, key: usize) -> Result<Vec<Vec<u8>>, CallError> {
        let connection = &self.connections[key % self.connections.len()];
        let mut ciphertexts = Vec::with_capacity(self.plaintexts.len());
        for plaintext in &self.plaintexts {
            let request = v1::EncryptRequest {
                key_id: self.keys[key].id.clone(),
                plaintext: plaintext.clone(),
                ..v1::EncryptRequest::default()
            };
            let call = connection
                .client
                .key(Retry::Safe, request, |mut c, r| async move { c.encrypt(r).await });
            ciphertexts.push(call.await?.ciphertext_blob);
        }
        Ok(ciphertexts)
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
    pub async fn try_once(&self, operation: Operation) -> Result<(), CallError> {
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

    async fn call_control_plane(
        &self,
        job: Job,
        connection: &ClientConnection,
        key_id: String,
    ) -> Result<(), CallError> {
        let client = &connection.client;
        match job.operation {
            Operation::UpdateKeyDescription => {
                let description = format!("{DESCRIPTION}, changed {}", RealEnv.wall_now_ms());
                let request = v1::UpdateKeyDescriptionRequest { key_id, description };
                let call = client
                    .key_once(request, |mut c, r| async move { c.update_key_description(r).await });
                call.await.map(drop)
            }
            Operation::CreateKey => {
                let id = create_key(client, false).await?;
                self.created.lock().push(id);
                Ok(())
            }
            _ => {
                let request = v1::DescribeKeyRequest { key_id, ..Default::default() };
                let call =
                    client.key_once(request, |mut c, r| async move { c.describe_key(r).await });
                call.await.map(drop)
            }
        }
    }
}

/// The description of keys that a load creates.
const DESCRIPTION: &str = "created by a load";

/// Creates a key for a load. With `retry`, it retries until the quota allows the call.
///
/// # Errors
/// Fails if the call fails.
pub async fn create_key(client: &Client, retry: bool) -> Result<String, CallError> {
    let request = v1::CreateKeyRequest {
        description: Some(DESCRIPTION.to_owned()),
        ..v1::CreateKeyRequest::default()
    };
    let created = if retry {
        client.key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await }).await
    } else {
        client.key_once(request, |mut c, r| async move { c.create_key(r).await }).await
    };
    Ok(created?.key_metadata.unwrap_or_default().key_id)
}
