//! Status, Encrypt and Decrypt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyward_client::{CallError, region_independent_key_id};
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_proto::v1;
use keyward_relay::{Node, Regions, is_rejection, unavailable};
use tokio::sync::Mutex;
use tonic::{Code, Request, Response, Status};
use zeroize::{Zeroize, Zeroizing};

use crate::aws::{self, AwsData};
use crate::history::{History, Sighting};
use crate::key_id::{KeyId, Material};
use crate::observe::Counters;
use crate::server::Settings;
use crate::v2;

/// The maximum size of a ciphertext that Kubernetes accepts.
const CIPHERTEXT_BYTES_MAX: usize = 1024;
/// Keyward's blob is 82 bytes longer than its plaintext.
const PLAINTEXT_BYTES_MAX: usize = CIPHERTEXT_BYTES_MAX - 82;
const UID_CHARACTERS_MAX: usize = 64;
/// How long Status repeats its last result.
const HEALTH_LIFETIME: Duration = Duration::from_secs(1);
/// The plaintext, the `uid` and the `key_id` of the calls with which Status tests the key.
const PROBE: &str = "status";

type Context = BTreeMap<String, String>;

pub struct Plugin {
    regions: Arc<Regions>,
    key: String,
    cluster: String,
    aws: AwsData,
    /// Held during a probe, so that the history gets the Regions' responses in their order.
    watch: Arc<Mutex<Watch>>,
    pub counters: Counters,
    log_limit: LogLimit,
}

struct Watch {
    history: History,
    /// The result of the last probe, and when it ended, in boot time.
    last: Option<(Result<KeyId, Status>, Duration)>,
}

/// A ciphertext, with the key and the node that produced it.
struct Encrypted {
    blob: Vec<u8>,
    material: Material,
    key_arn: String,
    node: Arc<Node>,
}

/// Returns the `uid` as it may appear in logs and headers. Any caller of the socket chooses it.
fn printable(uid: &str) -> String {
    let safe = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '.' { c } else { '_' };
    uid.chars().take(UID_CHARACTERS_MAX).map(safe).collect()
}

/// Puts a printable `uid` into the user agent, which the audit trail records.
fn with_uid<T>(mut request: Request<T>, uid: &str) -> Request<T> {
    let agent = format!("keyward-kubernetes-plugin/{} uid/{uid}", env!("CARGO_PKG_VERSION"));
    if let Ok(agent) = agent.parse() {
        request.metadata_mut().insert("user-agent", agent);
    }
    request
}

/// Returns the name of a key at this node. An ARN is valid only in its own Region.
fn key_at(node: &Node, key: &str) -> String {
    match key.find(":alias/") {
        _ if !node.is_fallback => key,
        Some(at) => &key[at + 1..],
        None => region_independent_key_id(key),
    }
    .to_owned()
}

fn code_of(error: &CallError) -> Code {
    match error.code.as_deref().unwrap_or_default() {
        _ if !is_rejection(error) => Code::Unavailable,
        "InvalidCiphertextException" | "IncorrectKeyException" => Code::InvalidArgument,
        "AccessDeniedException" => Code::PermissionDenied,
        "UnrecognizedClientException" => Code::Unauthenticated,
        "NotFoundException" => Code::NotFound,
        "ThrottlingException" => Code::ResourceExhausted,
        _ => Code::FailedPrecondition,
    }
}

async fn decrypt_at(
    node: Arc<Node>,
    blob: &[u8],
    key: Option<&str>,
    context: &Context,
    uid: &str,
) -> Result<Bytes, CallError> {
    let request = v1::DecryptRequest {
        ciphertext_blob: blob.to_vec(),
        key_id: key.map(|key| key_at(&node, key)),
        encryption_context: context.clone(),
        ..Default::default()
    };
    let call =
        node.client.key_once(request, |mut c, r| async move { c.decrypt(with_uid(r, uid)).await });
    Ok(Bytes::from_owner(Zeroizing::new(call.await?.plaintext)))
}

/// Returns when a key got its material, unless the plugin may not ask.
async fn created_ms(encrypted: &Encrypted) -> Result<Option<u64>, CallError> {
    let Encrypted { node, key_arn, material, .. } = encrypted;
    let ask = async {
        let (id, mut marker) = (hex::encode(material.id), None);
        loop {
            let key_id = key_arn.clone();
            let request = v1::ListKeyRotationsRequest { key_id, marker, ..Default::default() };
            let call = node.client.key_once(request, |mut c, r| async move {
                c.list_key_rotations(with_uid(r, PROBE)).await
            });
            let page = call.await?;
            if let Some(rotation) = page.rotations.iter().find(|one| one.key_material_id == id) {
                return Ok(rotation.rotation_date);
            }
            marker = page.next_marker;
            if marker.is_none() {
                break;
            }
        }
        let mut request = v1::DescribeKeyRequest::default();
        request.key_id.clone_from(key_arn);
        let call = node
            .client
            .key_once(request, |mut c, r| async move { c.describe_key(with_uid(r, PROBE)).await });
        Ok::<_, CallError>(call.await?.key_metadata.and_then(|key| key.creation_date))
    };
    match ask.await {
        Ok(time) => Ok(time.and_then(|time| {
            let ms = time.seconds.checked_mul(1000)?.checked_add((time.nanos / 1_000_000).into());
            ms?.try_into().ok()
        })),
        Err(error) if is_rejection(&error) && error.throttle.is_none() => {
            tracing::warn!(%error, "cannot date the key material: hosts will not agree on the key_id");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

impl Plugin {
    pub fn new(settings: Settings, regions: Arc<Regions>, history: History) -> Self {
        Self {
            regions,
            key: settings.key,
            cluster: settings.cluster,
            aws: settings.aws,
            watch: Arc::new(Mutex::new(Watch { history, last: None })),
            counters: Counters::default(),
            log_limit: LogLimit::new(),
        }
    }

    /// Returns the encryption context. It keeps the socket from decrypting another application's
    /// data, or a ciphertext under a `key_id` other than its own.
    fn context(&self, key_id: &str) -> Context {
        [("kubernetes:cluster", &*self.cluster), ("kubernetes:key-id", key_id)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }

    /// Returns the error for the API server, with the fix where Keyward's message has none.
    fn to_status(&self, error: CallError) -> Status {
        let cluster = &self.cluster;
        let fix = match error.code.as_deref().unwrap_or_default() {
            "InvalidCiphertextException" => format!(
                "; the data was written under another --cluster than {cluster} or another \
                 --aws-encryption-context, is damaged, or has key material that this Region lacks"
            ),
            "AccessDeniedException" => {
                format!("; the policy must allow the key with kubernetes:cluster = {cluster}")
            }
            "InvalidKeyUsageException" => "; the plugin needs a symmetric encryption key".into(),
            _ => String::new(),
        };
        Status::new(code_of(&error), format!("{error}{fix}"))
    }

    async fn encrypt_at(
        &self,
        node: Arc<Node>,
        plaintext: &[u8],
        key_id: &str,
        uid: &str,
    ) -> Result<Encrypted, CallError> {
        let request = v1::EncryptRequest {
            key_id: key_at(&node, &self.key),
            plaintext: plaintext.to_vec(),
            encryption_context: self.context(key_id),
            ..Default::default()
        };
        let call = node
            .client
            .key_once(request, |mut c, r| async move { c.encrypt(with_uid(r, uid)).await });
        let v1::EncryptResponse { ciphertext_blob: blob, key_id: key_arn, .. } = call.await?;
        match Material::of(&blob) {
            None => Err(unavailable("unknown ciphertext format: upgrade the plugin".into())),
            // The first Region could never decrypt it.
            Some(material) if node.is_fallback && !material.key.is_multi_region() => {
                Err(unavailable(format!("{key_arn} is not a multi-Region key")))
            }
            Some(material) => Ok(Encrypted { blob, material, key_arn, node }),
        }
    }

    async fn call_encrypt(
        &self,
        plaintext: &[u8],
        key_id: &str,
        uid: &str,
    ) -> Result<Encrypted, Status> {
        let call = |node| self.encrypt_at(node, plaintext, key_id, uid);
        self.regions.call(true, call).await.map_err(|error| self.to_status(error))
    }

    /// Decrypts a blob of `material`. With `key`, it fails if the blob is of another key.
    async fn call_decrypt(
        &self,
        (blob, material): (&[u8], Material),
        key: Option<&str>,
        context: &Context,
        uid: &str,
    ) -> Result<Bytes, Status> {
        let call = |node| decrypt_at(node, blob, key, context, uid);
        let decrypted = self.regions.call(material.key.is_multi_region(), call).await;
        decrypted.map_err(|error| self.to_status(error))
    }

    /// Encrypts and decrypts in one fallback. Fails unless it has the key of the current id.
    pub async fn test_fallback(&self, fallback: usize) -> Result<(), String> {
        let current = self.health().await.ok().map(|current| current.material.key);
        if let Some(key) = current.filter(|key| !key.is_multi_region()) {
            return Err(format!("{key} is not a multi-Region key: omit --fallback"));
        }
        let test = |node| async move {
            let encrypted = self.encrypt_at(node, PROBE.as_bytes(), PROBE, PROBE).await?;
            decrypt_at(encrypted.node, &encrypted.blob, None, &self.context(PROBE), PROBE).await?;
            Ok(encrypted.material.key)
        };
        match (self.regions.call_region(fallback, test).await, current) {
            (Err(error), _) => Err(self.to_status(error).message().to_owned()),
            (Ok(there), Some(here)) if there != here => {
                Err(format!("{} is the key {there} there: point it to {here}", self.key))
            }
            _ => Ok(()),
        }
    }

    /// Encrypts and decrypts, and returns with which key material.
    async fn probe(&self, current: Option<KeyId>) -> Result<Sighting, Status> {
        let encrypted = self.call_encrypt(PROBE.as_bytes(), PROBE, PROBE).await?;
        let material = encrypted.material;
        self.call_decrypt((&encrypted.blob, material), None, &self.context(PROBE), PROBE).await?;
        let created_ms = match current {
            Some(current) if current.material == material => None,
            _ => created_ms(&encrypted).await.map_err(|error| self.to_status(error))?,
        };
        let region = encrypted.key_arn.split(':').nth(3).unwrap_or_default().to_owned();
        Ok(Sighting { material, region, is_fallback: encrypted.node.is_fallback, created_ms })
    }

    /// Returns the current id, or why the key is unusable. Probes unless the last probe has ended
    /// within `max_age` before this call, so callers that wait for a probe share its result.
    async fn current(&self, max_age: Duration) -> Result<KeyId, Status> {
        let asked = RealEnv.boot_now();
        let watch = Arc::clone(&self.watch).lock_owned().await;
        if let Some((result, _)) = watch.last.as_ref().filter(|(_, at)| *at + max_age > asked) {
            return result.clone();
        }
        let seen = self.probe(watch.history.current()).await;
        // A slow disk must not delay Decrypt. The lock goes with the write, which outlives a
        // cancelled call, so that no second write overtakes it.
        let observe = RealEnv.blocking(move || {
            let mut watch = watch;
            let now = (RealEnv.boot_now(), RealEnv.wall_now_ms().try_into().unwrap_or(0));
            let result = seen
                .and_then(|seen| watch.history.observe(&seen, now).map_err(Status::unavailable));
            (watch, result)
        });
        let (mut watch, result) = observe.await;
        let was_healthy = watch.last.as_ref().map(|(last, _)| last.is_ok());
        match &result {
            Ok(key_id) if was_healthy != Some(true) => tracing::info!(%key_id, "healthy"),
            Ok(_) => {}
            Err(status) => tracing::warn!(cause = status.message(), "unhealthy"),
        }
        self.counters.set_healthy(result.is_ok());
        watch.last = Some((result.clone(), RealEnv.boot_now()));
        result
    }

    /// Returns the current id, or why the key is unusable.
    pub async fn health(&self) -> Result<KeyId, Status> {
        self.current(HEALTH_LIFETIME).await
    }

    async fn encrypt(&self, plaintext: &[u8], uid: &str) -> Result<v2::EncryptResponse, Status> {
        if !(1..=PLAINTEXT_BYTES_MAX).contains(&plaintext.len()) {
            return Err(Status::invalid_argument(format!(
                "the plaintext has {} bytes: it must have 1 to {PLAINTEXT_BYTES_MAX}",
                plaintext.len()
            )));
        }
        // The context contains the id, so a rotation costs a second attempt.
        for max_age in [HEALTH_LIFETIME, Duration::ZERO] {
            let current = self.current(max_age).await?;
            let key_id = current.to_string();
            let encrypted = self.call_encrypt(plaintext, &key_id, uid).await?;
            // The blob of a key in a custom key store is longer.
            if encrypted.blob.len() > CIPHERTEXT_BYTES_MAX {
                return Err(Status::invalid_argument(format!(
                    "the plaintext has {} bytes, and its ciphertext more than {CIPHERTEXT_BYTES_MAX}",
                    plaintext.len()
                )));
            }
            if encrypted.material == current.material
                && self.watch.lock().await.history.current() == Some(current)
            {
                let (ciphertext, annotations) = (encrypted.blob.into(), BTreeMap::new());
                return Ok(v2::EncryptResponse { ciphertext, key_id, annotations });
            }
        }
        Err(Status::unavailable(
            "the Region that responds does not encrypt with the key material of the current \
             key_id: try again. After 30 s, the plugin follows that Region",
        ))
    }

    async fn decrypt(&self, request: &v2::DecryptRequest, uid: &str) -> Result<Bytes, Status> {
        let v2::DecryptRequest { ciphertext, key_id, annotations, .. } = request;
        if !(1..=CIPHERTEXT_BYTES_MAX).contains(&ciphertext.len()) {
            return Err(Status::invalid_argument(format!(
                "the ciphertext has {} bytes: it must have 1 to {CIPHERTEXT_BYTES_MAX}",
                ciphertext.len()
            )));
        }
        if !annotations.is_empty() {
            return Err(Status::invalid_argument(
                "the ciphertext has annotations, so another plugin has written it",
            ));
        }
        let Ok(KeyId { material, .. }) = key_id.parse() else {
            return self.decrypt_aws(ciphertext, key_id, uid).await;
        };
        if Material::of(ciphertext) != Some(material) {
            return Err(Status::invalid_argument("the ciphertext does not belong to the key_id"));
        }
        self.call_decrypt((ciphertext, material), None, &self.context(key_id), uid).await
    }

    async fn decrypt_aws(&self, data: &[u8], key_id: &str, uid: &str) -> Result<Bytes, Status> {
        let keys = self.aws.keys_of(key_id);
        if keys.is_empty() {
            return Err(Status::invalid_argument(
                "unknown key_id: if aws-encryption-provider wrote the data, pass its --key as \
                 --aws-key-id",
            ));
        }
        let mut failure =
            Status::invalid_argument("the ciphertext is not one of aws-encryption-provider");
        if let [aws::VERSION, blob @ ..] = data
            && let Some(material) = Material::of(blob)
        {
            for key in keys {
                match self.call_decrypt((blob, material), Some(key), &self.aws.context, uid).await {
                    Err(status) if status.code() != Code::Unavailable => failure = status,
                    result => return result,
                }
            }
        }
        Err(failure)
    }

    /// Counts a call, and logs its failure.
    fn finish<T>(
        &self,
        method: &'static str,
        uid: &str,
        result: Result<T, Status>,
    ) -> Result<Response<T>, Status> {
        self.counters.count(method, result.as_ref().map_or_else(Status::code, |_| Code::Ok));
        if let Err(status) = &result
            && let Some(suppressed) = self.log_limit.allow(RealEnv.boot_now())
        {
            tracing::warn!(method, uid, cause = status.message(), suppressed, "a call failed");
        }
        result.map(Response::new)
    }
}

#[tonic::async_trait]
impl v2::key_management_service_server::KeyManagementService for Plugin {
    async fn status(
        &self,
        _: Request<v2::StatusRequest>,
    ) -> Result<Response<v2::StatusResponse>, Status> {
        let health = self.health().await;
        self.counters.count("Status", health.as_ref().map_or_else(Status::code, |_| Code::Ok));
        let (healthz, key_id) = match health {
            Ok(key_id) => ("ok".to_owned(), key_id.to_string()),
            // With a `key_id`, the API server would go on writing, whatever `healthz` says.
            Err(status) => (status.message().to_owned(), String::new()),
        };
        Ok(Response::new(v2::StatusResponse { version: "v2".to_owned(), healthz, key_id }))
    }

    async fn encrypt(
        &self,
        request: Request<v2::EncryptRequest>,
    ) -> Result<Response<v2::EncryptResponse>, Status> {
        let v2::EncryptRequest { plaintext: received, uid } = request.into_inner();
        let (plaintext, uid) = (Zeroizing::new(received.to_vec()), printable(&uid));
        if let Ok(mut received) = received.try_into_mut() {
            received.zeroize();
        }
        self.finish("Encrypt", &uid, self.encrypt(&plaintext, &uid).await)
    }

    async fn decrypt(
        &self,
        request: Request<v2::DecryptRequest>,
    ) -> Result<Response<v2::DecryptResponse>, Status> {
        let uid = printable(&request.get_ref().uid);
        let plaintext = self.decrypt(request.get_ref(), &uid).await;
        self.finish("Decrypt", &uid, plaintext.map(|plaintext| v2::DecryptResponse { plaintext }))
    }
}
