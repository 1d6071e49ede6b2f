//! Serves the request batches of one KMIP client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_api::{Request, Response};
use keyward_connection::{PeerIdentity, PeerInfo, Reservation};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_kmip::{
    BatchItem, Fields, Item, KmipError, Operation, RequestMessage, ResultReason, Tag, Value,
    Version, response_item, response_message,
};
use keyward_model::{KeyId, KmsError};
use keyward_service::{
    Call, Caller, ClientDetails, EventSource, InvocationId, Kms, Pipeline, RejectedRequest, Trace,
    uuid,
};

use crate::cipher::Stream;

/// How long the calls of a message wait for a lease, a leader, a quota or a backup. Clients give up after 10 s.
const PATIENCE: Duration = Duration::from_secs(8);
/// The time that each operation of a long batch has at least.
const CALL_TIME_MIN: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(400);
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The size of a Response Message without its batch.
const RESPONSE_HEADER_BYTES: usize = 88;

/// So much of a response needs no room in the client's limit. So a change that was made is never reported as failed.
const UNCOUNTED_RESPONSE_BYTES: usize = 16 << 10;

/// The payload of a response.
pub(crate) type Payload = Result<Vec<Item>, KmipError>;

/// What the server knows about a connection.
pub(crate) struct Session {
    kms: Arc<Kms<RealEnv>>,
    pipeline: Pipeline<RealEnv>,
    caller: Arc<Caller>,
    client: Arc<ClientDetails>,
    /// The client's KMS key, when it last had one. The pipeline checks each call against the present state.
    key: KeyId,
    /// The version of the message in progress.
    pub(crate) version: Version,
    /// When that message must be answered, in boot time.
    pub(crate) deadline: Duration,
    /// The object that an operation of its batch means if it names none.
    pub(crate) placeholder: Option<String>,
    pub(crate) stream: Option<Stream>,
    /// Counts the message in progress, and then its response, against the client's limit.
    pub(crate) memory: Option<Reservation>,
    /// Whether a fault rule has decided that the client gets no response.
    pub(crate) is_cut_off: AtomicBool,
}

/// Returns the field that names an object.
pub(crate) fn id_item(id: impl Into<String>) -> Item {
    Item(Tag::UNIQUE_IDENTIFIER, Value::text(id))
}

pub(crate) fn random_bytes() -> [u8; 16] {
    let mut bytes = [0; 16];
    RealEnv.entropy().fill(&mut bytes);
    bytes
}

/// Returns the id for a new object.
pub(crate) fn new_id() -> String {
    uuid(random_bytes())
}

impl Session {
    /// Returns `None` if the client was removed since its handshake.
    pub(crate) fn new(
        kms: Arc<Kms<RealEnv>>,
        pipeline: Pipeline<RealEnv>,
        peer: &PeerInfo,
    ) -> Option<Self> {
        let PeerIdentity::Principal(it) = peer.identity.clone() else { return None };
        let key = kms.node().state().kmip_client_with(&it.serial)?.0.key;
        Some(Self {
            kms,
            pipeline,
            caller: Arc::new(
                Caller::new(it.principal, it.serial, it.not_after, it.issuer)
                    .with_fingerprint(&it.fingerprint),
            ),
            client: peer.origin.client(Some("KMIP")),
            key,
            version: Version::LATEST,
            deadline: Duration::ZERO,
            placeholder: None,
            stream: None,
            memory: None,
            is_cut_off: AtomicBool::new(false),
        })
    }

    /// Serves a message.
    pub(crate) async fn respond(&mut self, bytes: &[u8]) -> Item {
        let message = match Item::decode(bytes) {
            Ok(message) => message,
            Err(error) => return self.reject(Version(0), error).await,
        };
        let version = Version::for_answer_to(&message);
        let request = match RequestMessage::read(&message) {
            Ok(request) => request,
            Err(error) => return self.reject(version, error).await,
        };
        (self.version, self.deadline, self.placeholder) =
            (version, RealEnv.boot_now() + PATIENCE, None);
        if let Some((client, _)) = self.kms.node().state().kmip_client_with(&self.caller.serial) {
            self.key = client.key;
        }
        let limit =
            request.response_bytes_max.map_or(RESPONSE_BYTES_MAX, |it| it.min(RESPONSE_BYTES_MAX));
        let (mut batch, mut size) = (Vec::new(), RESPONSE_HEADER_BYTES);
        for item in &request.batch {
            let result = self.serve(item).await;
            let mut has_failed = result.is_err();
            if let Err(error) = &result {
                self.record(error).await;
            }
            let mut answer = response_item(version, Some(item), result);
            if !has_failed && let Err(error) = self.fit(size + answer.size(), limit) {
                (answer, has_failed) = (response_item(version, Some(item), Err(error)), true);
            }
            size += answer.size();
            batch.push(answer);
            if has_failed {
                // Otherwise the next operation would act on an object that the client did not mean.
                self.placeholder = None;
                if !request.continues || *self.is_cut_off.get_mut() {
                    break;
                }
            }
        }
        response_message(version, RealEnv.wall_now_ms() / 1000, batch)
    }

    /// Checks that the response can grow to `size`, and reserves the memory for that.
    fn fit(&mut self, size: usize, limit: usize) -> Result<(), KmipError> {
        if size > limit {
            return Err(ResultReason::ResponseTooLarge
                .because(format!("the response has over {limit} bytes")));
        }
        self.reserve(size)
    }

    /// Counts a response of this size against the client's limit, until the client has taken it.
    pub(crate) fn reserve(&mut self, size: usize) -> Result<(), KmipError> {
        let counted = size.saturating_sub(UNCOUNTED_RESPONSE_BYTES);
        if self.memory.as_mut().is_none_or(|it| it.grow_to(counted)) {
            return Ok(());
        }
        Err(ResultReason::GeneralFailure.because(
            "this client has too many bytes of responses that it has not read: read them, ask for less at once, \
             or raise limits.request_bytes_per_client",
        ))
    }

    /// Answers a message that cannot be served at all.
    pub(crate) async fn reject(&self, version: Version, error: KmipError) -> Item {
        self.record(&error).await;
        response_message(
            version,
            RealEnv.wall_now_ms() / 1000,
            vec![response_item(version, None, Err(error))],
        )
    }

    async fn serve(&mut self, item: &BatchItem<'_>) -> Payload {
        let (operation, payload) = item.operation()?;
        let served: BoxFuture<'_, Payload> = match operation {
            Operation::Create => Box::pin(self.create(payload)),
            Operation::CreateKeyPair => Box::pin(self.create_key_pair(payload)),
            Operation::Register => Box::pin(self.register(payload)),
            Operation::Locate => Box::pin(self.locate(payload)),
            Operation::Get => Box::pin(self.get(payload)),
            Operation::GetAttributes => Box::pin(self.get_attributes(payload)),
            Operation::GetAttributeList => Box::pin(self.get_attribute_list(payload)),
            Operation::AddAttribute | Operation::ModifyAttribute | Operation::DeleteAttribute => {
                Box::pin(self.change_attribute(operation, payload))
            }
            Operation::Activate => Box::pin(self.activate(payload)),
            Operation::Revoke => Box::pin(self.revoke(payload)),
            Operation::Destroy => Box::pin(self.destroy(payload)),
            Operation::Encrypt => Box::pin(self.encrypt(payload)),
            Operation::Decrypt => Box::pin(self.decrypt(payload)),
            Operation::Query => return self.query(payload),
            Operation::DiscoverVersions => return self.discover_versions(payload),
        };
        served.await
    }

    /// Fails if the client is no longer accepted. For operations that make no call.
    pub(crate) fn check_caller(&self) -> Result<(), KmipError> {
        self.kms
            .check_caller(&self.caller)
            .map_err(|error| KmipError { code: None, ..error.into() })
    }

    fn trace(&self) -> Trace {
        Trace {
            client: Some(Arc::clone(&self.client)),
            request_id: self.kms.audit().next_request_id(),
        }
    }

    /// Records a failure that the pipeline has not seen.
    async fn record(&self, error: &KmipError) {
        if error.code.is_some() {
            return;
        }
        let (trace, caller) = (&self.trace(), Some(&*self.caller));
        let request = RejectedRequest {
            source: EventSource::Kms,
            name: "Unknown",
            changes: false,
            caller,
            trace,
            parameters: &[],
        };
        let error = self
            .kms
            .check_caller(&self.caller)
            .err()
            .unwrap_or_else(|| KmsError::validation(error.message.clone()));
        Box::pin(self.kms.record_rejection(request, error)).await;
    }

    pub(crate) fn key_id(&self) -> String {
        self.key.to_string()
    }

    /// Returns the object that an operation is about.
    pub(crate) fn object_id(&self, payload: Fields<'_>) -> Result<String, KmipError> {
        let named = payload.get::<&str>(Tag::UNIQUE_IDENTIFIER)?.map(str::to_owned);
        named.or_else(|| self.placeholder.clone()).ok_or_else(|| {
            ResultReason::ItemNotFound.because("the operation names no object, and the one before it has not made or found exactly one")
        })
    }

    /// Makes a call, and repeats it while it can still succeed in time. A change is made only once.
    pub(crate) async fn call<T: TryFrom<Response>>(
        &self,
        request: impl Into<Request> + Send,
    ) -> Result<T, KmipError> {
        let response = self.call_until_deadline(request.into()).await?;
        T::try_from(response).map_err(|_| {
            ResultReason::GeneralFailure.because("the response belongs to another operation")
        })
    }

    async fn call_until_deadline(&self, request: Request) -> Result<Response, KmsError> {
        let invocation_id =
            request.operation().rpc().changes.then(|| InvocationId::of(&random_bytes())).flatten();
        let left = || self.deadline.saturating_sub(RealEnv.boot_now());
        let mut pause = PAUSE_MIN;
        loop {
            let call =
                Call::new(Arc::clone(&self.caller), request.clone(), left().max(CALL_TIME_MIN));
            let error = match self
                .pipeline
                .handle(Call { trace: self.trace(), invocation_id, ..call })
                .await
            {
                Err(error) if error.is_withheld() => {
                    self.is_cut_off.store(true, Ordering::Relaxed);
                    return Err(KmsError::unknown_outcome("a fault rule closes the connection"));
                }
                Err(error) if error.code.is_retryable() => error,
                result => return result,
            };
            let wait = error
                .throttle
                .as_ref()
                .map_or(pause, |it| pause.max(Duration::from_millis(it.retry_after_ms)));
            if wait >= left() {
                return Err(error);
            }
            RealEnv.sleep(wait).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}
