//! A request from its headers to its response.
//!
//! A client is unknown until its signature is verified, and that needs the whole body. So the body
//! is read only if everything else about the signature is right, and counts against the limits of
//! the client's address. The exception is a form for STS, which can have a token instead.
//!
//! The futures of rare steps are boxed. Otherwise they would enlarge the future of every request.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, ORIGIN, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use keyward_audit::{ConnectionInfo, Value};
use keyward_connection::{ConnectionLimits, IdentityLimits, Proxies, Reservation, Resource};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_model::limits::CALL_TIMEOUT_DEFAULT;
use keyward_model::{ErrorCode, KmsError, Reason, Region, uuid_digits};
use keyward_service::{
    Call, Caller, EventSource, Kms, Pipeline, RejectedRequest, SecretBody, SigningKey, Trace,
    merge_partitions, merge_partitions_of,
};
use tokio::sync::Notify;

use crate::action_names::aws_action;
use crate::body::RequestBody;
use crate::forwarding::forwarded_request;
use crate::native;
use crate::operations::{UNKNOWN, operation, recorded_name};
use crate::proxied::Proxy;
use crate::query;
use crate::response::Protocol;
use crate::retries::{invocation_id, mention_earlier_attempts};
use crate::sigv4::{Service, SignedRequest, presigned};
use crate::web_identity;

static NEEDS: HeaderName = HeaderName::from_static(keyward_model::root_needs::NEEDS_HEADER);

/// The services behind the server.
pub(crate) struct Services {
    pub(crate) kms: Arc<Kms<RealEnv>>,
    pub(crate) pipeline: Pipeline<RealEnv>,
    pub(crate) region: Region,
    /// The limits of addresses and access keys.
    pub(crate) limits: ConnectionLimits,
}

/// A client, as one of its connections or one forwarded request knows it.
pub(crate) struct Client {
    services: Arc<Services>,
    address: IpAddr,
    /// The limits of the client's address, or of the Region that has forwarded the request.
    limits: Arc<IdentityLimits>,
    /// The Region that has forwarded the request.
    forwarded_by: Option<Region>,
    /// Set if this is a proxy that passes on the requests of other clients.
    proxy: Option<Proxy>,
    /// The signer of the latest request. Most connections have only one.
    signer: ArcSwapOption<Signer>,
    /// Notified when a valid signature or token has proved who the client is.
    identified: Notify,
    /// Notified when the connection must be closed without a response.
    pub(crate) hang_up: Notify,
    /// Whether the latest request has exchanged a web identity token for a session.
    has_exchanged_token: AtomicBool,
}

/// An access key that has signed a request. Each connection keeps its own, so that further requests
/// need no lock that other connections use. It does not contain the secret: connections would keep
/// more secrets open than there is locked memory for.
struct Signer {
    caller: Arc<Caller>,
    signing_key: SigningKey,
    limits: Arc<IdentityLimits>,
}

impl Signer {
    /// Counts a request with a valid signature against the limits of the access key.
    fn admit(
        &self,
        service: Service,
        other_region: Option<Region>,
    ) -> Result<VerifiedRequest, KmsError> {
        let in_progress = self
            .limits
            .reserve(Resource::Requests, 1)
            .ok_or_else(|| throttled("too many requests with this access key are in progress"))?;
        let caller = Arc::clone(&self.caller);
        Ok(VerifiedRequest { is_verified: true, service, caller, other_region, in_progress })
    }
}

/// A request whose signature is valid, or that only `other_region` can verify.
struct VerifiedRequest {
    /// False if this Region has no key to verify the signature with. Such a request is forwarded.
    is_verified: bool,
    service: Service,
    caller: Arc<Caller>,
    /// The linked Region that the request is signed for. `None` if this Region serves the request.
    other_region: Option<Region>,
    /// Counts the request against the limits of the access key until it has its response.
    in_progress: Reservation,
}

/// The operation of a request that does not reach the key service, as its audit record names it.
struct Event {
    source: EventSource,
    name: &'static str,
    /// Whether the operation can change something.
    changes: bool,
    /// The access key that a request names, if its signature was not accepted.
    claimed_access_key: Option<String>,
}

impl Event {
    fn rejected<'a>(&self, caller: Option<&'a Caller>, trace: &'a Trace) -> RejectedRequest<'a> {
        let Self { source, name, changes, .. } = *self;
        RejectedRequest { source, name, changes, caller, trace, parameters: &[] }
    }

    fn of(head: &Parts) -> Self {
        Self::in_service(Service::of_request(head), &head.headers)
    }

    /// Returns the operation that the headers name. A request to STS or IAM names it in its body.
    fn in_service(service: Service, headers: &HeaderMap) -> Self {
        match service {
            Service::Kms => Self {
                source: EventSource::Kms,
                name: recorded_name(headers),
                changes: operation(headers).is_ok_and(|operation| operation.rpc().changes),
                claimed_access_key: None,
            },
            service => Self {
                source: if service == Service::Iam { EventSource::Iam } else { EventSource::Sts },
                name: UNKNOWN,
                changes: false,
                claimed_access_key: None,
            },
        }
    }
}

impl Client {
    pub(crate) fn new(
        services: Arc<Services>,
        address: IpAddr,
        limits: Arc<IdentityLimits>,
    ) -> Self {
        let signer = ArcSwapOption::empty();
        Self {
            services,
            address,
            limits,
            forwarded_by: None,
            proxy: None,
            signer,
            identified: Notify::new(),
            hang_up: Notify::new(),
            has_exchanged_token: AtomicBool::new(false),
        }
    }

    /// Marks the client as one whose request the Region `from` has forwarded.
    pub(crate) fn forwarded_by(self, from: Region) -> Self {
        Self { forwarded_by: Some(from), ..self }
    }

    /// Marks the client as one of these trusted proxies, if there are any.
    pub(crate) fn one_of(self, proxies: Option<Arc<Proxies>>) -> Self {
        Self { proxy: proxies.map(Proxy::new), ..self }
    }

    /// Returns whether the connection must end after this response. SDKs keep the connection on
    /// which they have exchanged a token, and thousands of workloads can share an address.
    pub(crate) fn must_make_room(&self) -> bool {
        self.has_exchanged_token.load(Ordering::Relaxed)
            && self.has_exchanged_token.swap(false, Ordering::Relaxed)
            && self.limits.is_half_used(Resource::Connections)
    }

    /// Completes once a valid signature or token has proved who the client is.
    pub(crate) async fn identified(&self) {
        self.identified.notified().await;
    }

    /// Serves a request that has arrived on the connection `origin`.
    pub(crate) async fn serve(
        &self,
        origin: &ConnectionInfo,
        request: Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let kms = &self.services.kms;
        let mut request_id = kms.audit().next_request_id();
        let proxied = match &self.proxy {
            Some(proxy) => proxy.client_of(&head, origin, &self.services),
            None => Ok(None),
        };
        let (client, details) = match &proxied {
            Ok(Some(proxied)) => (&proxied.client, Arc::clone(&proxied.details)),
            _ => (self, origin.client(user_agent(&head))),
        };
        let trace = Trace { client: Some(details), request_id };
        let result = match &proxied {
            Ok(_) => client.call(&head, RequestBody::incoming(body), trace, &mut request_id).await,
            Err(error) => Err(self.reject(Event::of(&head), None, &trace, error.clone()).await),
        };
        if result.as_ref().is_err_and(KmsError::is_withheld) {
            self.hang_up.notify_one();
            std::future::pending::<()>().await;
        }
        let result = result.map_err(|error| {
            let event = Event::of(&head);
            match event.changes || !matches!(event.source, EventSource::Kms) {
                true => mention_earlier_attempts(&head.headers, error),
                false => error,
            }
        });
        let service = result.as_ref().map_or_else(|_| Service::of_request(&head), |(of, _)| *of);
        let (protocol, request_id) =
            (Protocol::of(service, &head.headers), uuid_digits(&request_id));
        let request_id = str::from_utf8(&request_id).unwrap_or_default();
        let result = result.map(|(_, body)| Bytes::from_owner(body));
        // Only a caller whose call was allowed learns what this Region needs.
        let tells_needs = head.headers.contains_key(&NEEDS) && result.is_ok();
        let mut response = match native::is_asked(&head.headers) {
            true => native::response(&self.services, protocol, result, request_id),
            false => protocol.response(head.headers, result, request_id, kms.node().wall_now()),
        };
        if head.method == Method::GET {
            // A cache could keep the credentials in this response.
            response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        if tells_needs && let Some(Ok(needs)) = kms.cluster.needs_header().map(|it| it.parse()) {
            response.headers_mut().insert(&NEEDS, needs);
        }
        response
    }

    /// Verifies a request, and returns its service and the body of its response. If another Region
    /// serves the request, `request_id` becomes the id in that Region's audit trail.
    pub(crate) async fn call(
        &self,
        head: &Parts,
        mut body: RequestBody,
        trace: Trace,
        request_id: &mut [u8; 16],
    ) -> Result<(Service, SecretBody), KmsError> {
        let _in_progress = self
            .limits
            .reserve(Resource::Requests, 1)
            .ok_or_else(|| throttled("too many requests from this address are in progress"))?;
        let event = || Event::of(head);
        let mut verified = self.verify(head, &mut body).await;
        // As in AWS, this action ignores a signature, whether it is valid or not.
        if self.forwarded_by.is_none() && web_identity::may_be_called_by(head) {
            let limits = (&self.limits, &self.services.limits);
            match Box::pin(web_identity::receive(&mut body, limits)).await {
                Ok(_memory) if web_identity::is_called_by(&query::form(head, &body.bytes)) => {
                    let form = query::form(head, &body.bytes);
                    drop(verified);
                    let session = Box::pin(self.exchange_token(&head.headers, &form, &trace));
                    return Ok((Service::Sts, session.await?));
                }
                Err(error) if !head.headers.contains_key(AUTHORIZATION) => verified = Err(error),
                _ => {}
            }
        }
        let request = match verified {
            Ok(request) => request,
            Err(error) => {
                let event = Event { claimed_access_key: claimed_access_key(head), ..event() };
                return Err(self.reject(event, None, &trace, error).await);
            }
        };
        if let Some(region) = &request.other_region {
            let kms = &self.services.kms;
            if request.is_verified
                && let Err(error) = kms.check_caller(&request.caller)
            {
                return Err(self.reject(event(), Some(&request.caller), &trace, error).await);
            }
            if !is_post_to_root(head) {
                let error = KmsError::unsupported(format!(
                    "only a POST without a query is passed on to {region}: send the parameters in the body, or call that Region"
                ));
                return Err(self
                    .reject(event(), request.is_verified.then_some(&*request.caller), &trace, error)
                    .await);
            }
            let is_secure = trace.client.as_ref().is_some_and(|client| client.is_secure);
            let bytes = std::mem::replace(&mut body.bytes, Vec::new().into());
            let forwarded = forwarded_request(self.address, is_secure, head, bytes);
            let changes = event().changes || request.service != Service::Kms;
            let response = Box::pin(kms.links.forward(region, forwarded, changes)).await?;
            *request_id = response.request_id;
            match response.result.as_ref().map_err(|error| error.code) {
                _ if request.is_verified => {}
                Ok(_) => self.identified.notify_one(),
                Err(
                    ErrorCode::InvalidSignatureException
                    | ErrorCode::UnrecognizedClientException
                    | ErrorCode::ExpiredTokenException,
                ) => self.limits.record_rejection(RealEnv.boot_now()),
                Err(_) => {}
            }
            return Ok((request.service, response.result?));
        }
        let response = match request.service {
            Service::Kms => self.call_kms(&head.headers, &request, &body.bytes, trace).await,
            Service::Sts | Service::Iam => {
                let form = query::form(head, &body.bytes);
                Box::pin(self.call_action(event(), &head.headers, &request, &form, &trace)).await
            }
        };
        Ok((request.service, response?))
    }

    /// Verifies the signature of a request. A request for another Region is verified here too, so
    /// that strangers cannot use the link. If this Region has only signing keys for its own name, it
    /// cannot do that, and the other Region's rejections count against the client's address.
    async fn verify(
        &self,
        head: &Parts,
        body: &mut RequestBody,
    ) -> Result<VerifiedRequest, KmsError> {
        if !query::is_well_addressed(head) {
            let message = "a request must be 'POST /' without a query";
            return Err(KmsError::new(ErrorCode::UnknownOperationException, message));
        }
        let Services { kms, region, .. } = &*self.services;
        let url = presigned(head);
        let mut signed = match SignedRequest::parse(head, url.as_ref()) {
            Ok(signed) => signed,
            Err(error) => return Box::pin(self.admit_unsigned(head, body, error)).await,
        };
        let other_region = match (signed.region(), &self.forwarded_by) {
            (Some(name), None) if name != region.as_str() => {
                signed.is_for_any_region = kms.identities.accepts_any_credentials();
                Box::pin(kms.links.find_linked_region(name)).await?
            }
            // A forwarded request is never forwarded again.
            _ => None,
        };
        let (region, now) = (other_region.as_ref().unwrap_or(region), kms.node().wall_now());
        // If Region time and the clocks of a majority differ, either may be the wrong one.
        let service = signed.check(region, now).or_else(|error| {
            let by_clocks =
                keyward_model::Timestamp(now.0.saturating_sub(kms.node().time_lead_ms()));
            signed.check(region, by_clocks).map_err(|_| error)
        })?;
        let known = self.signer.load_full().filter(|signer| {
            let (id, token) = (signed.access_key_id, signed.session_token());
            signed.has_scope_of(&signer.signing_key)
                && kms.identities.has_same_secret(&signer.caller, id, token)
        });
        let Some(signer) = known else {
            return Box::pin(self.verify_by_access_key(&signed, body, service, other_region)).await;
        };
        body.receive(&self.limits).await?;
        signed.verify(&signer.signing_key, &body.bytes)?;
        signer.admit(service, other_region)
    }

    /// Fails with `error`, unless the node takes any credentials. A web page can send a form to any
    /// address, so a request of a browser always needs a signature.
    async fn admit_unsigned(
        &self,
        head: &Parts,
        body: &mut RequestBody,
        error: KmsError,
    ) -> Result<VerifiedRequest, KmsError> {
        let Services { kms, limits, .. } = &*self.services;
        if !is_post_to_root(head) || head.headers.contains_key(ORIGIN) {
            return Err(error);
        }
        let caller = kms.identities.caller_of_any_key("").await?.ok_or(error)?;
        body.receive(&self.limits).await?;
        self.identified.notify_one();
        let service = match Service::of_request(head) {
            Service::Sts if aws_action(Service::Iam, &body.bytes).is_some() => Service::Iam,
            service => service,
        };
        let (signing_key, limits) =
            (SigningKey::derive(b"", ""), limits.of("any access key".to_owned()));
        Signer { caller, signing_key, limits }.admit(service, None)
    }

    /// The rest of [`Self::verify`], if the access key must be looked up and opened.
    async fn verify_by_access_key(
        &self,
        signed: &SignedRequest<'_>,
        body: &mut RequestBody,
        service: Service,
        other_region: Option<Region>,
    ) -> Result<VerifiedRequest, KmsError> {
        let Services { kms, limits, .. } = &*self.services;
        if let Some(caller) = kms.identities.caller_of_any_key(signed.access_key_id).await? {
            body.receive(&self.limits).await?;
            self.identified.notify_one();
            let signing_key = SigningKey::derive(b"", signed.scope);
            let signer =
                Signer { caller, signing_key, limits: limits.of("any access key".to_owned()) };
            return signer.admit(service, other_region);
        }
        let access_key = kms
            .identities
            .find_access_key(signed.access_key_id, signed.session_token())
            .await?
            .ok_or_else(|| {
                let message = "The security token included in the request is invalid.";
                KmsError::new(ErrorCode::UnrecognizedClientException, message)
                    .because(Reason::UnknownAccessKey)
            })?;
        let verifying_region = match (&access_key.secret, service, &self.forwarded_by) {
            (None, Service::Iam, None) => access_key.home.clone(),
            (None, ..) => other_region.clone(),
            (Some(_), ..) => None,
        };
        body.receive(&self.limits).await?;
        if verifying_region.is_some() {
            let in_progress = self.limits.reserve(Resource::Requests, 1);
            let in_progress =
                in_progress.filter(|_| !self.limits.is_blocked()).ok_or_else(|| {
                    throttled(
                        "too many requests from this address are in progress, or were rejected",
                    )
                })?;
            return Ok(VerifiedRequest {
                is_verified: false,
                service,
                caller: access_key.caller,
                other_region: verifying_region,
                in_progress,
            });
        }

        let known = self.signer.load_full().filter(|signer| {
            // The caller is the same object as long as the access key stays open.
            Arc::ptr_eq(&signer.caller, &access_key.caller)
                && signed.has_scope_of(&signer.signing_key)
        });
        let signer = match known {
            Some(signer) => {
                signed.verify(&signer.signing_key, &body.bytes)?;
                signer
            }
            None => {
                let signing_key =
                    Box::pin(kms.identities.signing_key(&access_key, signed.scope)).await?;
                signed.verify(&signing_key, &body.bytes)?;
                let limits = limits.of(format!("access key {}", signed.access_key_id));
                let signer = Arc::new(Signer { caller: access_key.caller, signing_key, limits });
                self.signer.store(Some(Arc::clone(&signer)));
                self.identified.notify_one();
                signer
            }
        };
        signer.admit(service, other_region)
    }

    /// Calls an operation of the key service.
    async fn call_kms(
        &self,
        headers: &HeaderMap,
        request: &VerifiedRequest,
        body: &[u8],
        trace: Trace,
    ) -> Result<SecretBody, KmsError> {
        let is_native = native::is_asked(headers);
        let message = self
            .check_caller(&request.caller)
            .and_then(|()| native::decode(is_native, operation(headers)?, body));
        let mut message = match message {
            Ok(message) => message,
            Err(error) => {
                let event = Event::in_service(Service::Kms, headers);
                return Err(self.reject(event, Some(&request.caller), &trace, error).await);
            }
        };
        if self.services.kms.identities.emulates() {
            merge_partitions_of(&mut message);
        }
        let has_id = message.operation().rpc().changes || self.services.kms.reports_calls();
        let invocation_id = has_id.then(|| invocation_id(headers)).flatten();
        let call = Call::new(Arc::clone(&request.caller), message, CALL_TIMEOUT_DEFAULT);
        let result = self.services.pipeline.handle(Call { trace, invocation_id, ..call }).await;
        if let Err(error) = &result
            && matches!(
                error.code,
                ErrorCode::UnrecognizedClientException | ErrorCode::ExpiredTokenException
            )
        {
            self.limits.record_rejection(RealEnv.boot_now());
        }
        result.map(|response| native::encode(is_native, &response))
    }

    /// Checks the caller before the call if many calls of its address were rejected lately: the
    /// record of each further one would take space on the disk.
    fn check_caller(&self, caller: &Caller) -> Result<(), KmsError> {
        if self.limits.is_blocked() { self.services.kms.check_caller(caller) } else { Ok(()) }
    }

    /// Calls an action of IAM or STS.
    async fn call_action(
        &self,
        event: Event,
        headers: &HeaderMap,
        request: &VerifiedRequest,
        body: &[u8],
        trace: &Trace,
    ) -> Result<SecretBody, KmsError> {
        let (kms, caller) = (&self.services.kms, &request.caller);
        let mut message = match query::decode(request.service, body) {
            Ok(message) => message,
            Err(error) => {
                let (name, changes) = aws_action(request.service, body).unwrap_or((UNKNOWN, false));
                let event = Event { name, changes, ..event };
                return Err(self.reject(event, Some(caller), trace, error).await);
            }
        };
        let action = message.action;
        // A service passes on what others have signed.
        if kms.identities.emulates() && action.service() != "keyward" {
            message.parameters.values_mut().for_each(merge_partitions);
        }
        let check_link = |from| kms.links.check_forwarded_action(from, caller, action);
        let link = self.forwarded_by.as_ref().map_or(Ok(()), check_link);
        if let Err(error) = kms.check_caller(caller).and(link) {
            let event = Event { name: action.name(), changes: action.changes(), ..event };
            return Err(self.reject(event, Some(caller), trace, error).await);
        }
        // Calls that need no permission, or lack it, take space on the disk too. So their access key
        // has the same limit as a rejected client.
        let limits = request.in_progress.limits();
        if limits.is_blocked() {
            let event = Event { name: action.name(), changes: action.changes(), ..event };
            let error = throttled("too many calls of IAM and STS with this access key");
            return Err(kms.count_rejection(&event.rejected(Some(caller), trace), error));
        }
        let id = invocation_id(headers);
        let result = kms.invoke_action(caller, &message, trace, CALL_TIMEOUT_DEFAULT, id).await;
        let is_rejected = result.as_ref().is_err_and(|error| {
            matches!(
                error.code,
                ErrorCode::AccessDeniedException
                    | ErrorCode::ValidationException
                    | ErrorCode::InvalidArnException
                    | ErrorCode::TagException
            )
        });
        if (is_rejected && !caller.asks_for_signer(&message))
            || action.name() == "GetCallerIdentity"
        {
            limits.record_rejection(RealEnv.boot_now());
        }
        Ok(native::encode_action(headers, request.service, action, &result?, trace))
    }

    /// Calls AssumeRoleWithWebIdentity. An address with too many rejections is served too, because
    /// its valid tokens can be those of other workloads.
    async fn exchange_token(
        &self,
        headers: &HeaderMap,
        body: &[u8],
        trace: &Trace,
    ) -> Result<SecretBody, KmsError> {
        let message = match query::decode(Service::Sts, body) {
            Ok(message) => message,
            Err(error) => {
                let (source, name) = (EventSource::Sts, web_identity::ACTION);
                let event = Event { source, name, changes: true, claimed_access_key: None };
                return Err(self.reject(event, None, trace, error).await);
            }
        };
        let (kms, is_flood) = (&self.services.kms, self.limits.is_blocked());
        let result = kms.exchange_token(&message, trace, CALL_TIMEOUT_DEFAULT, is_flood).await;
        if result.as_ref().is_err_and(|error| !error.code.is_retryable()) {
            self.limits.record_rejection(RealEnv.boot_now());
        }
        let session = native::encode_action(headers, Service::Sts, message.action, &result?, trace);
        self.identified.notify_one();
        self.has_exchanged_token.store(true, Ordering::Relaxed);
        Ok(session)
    }

    /// Records a request that does not reach the key service, and returns its error. If too many
    /// requests of the client's address were rejected lately, the request is only counted, and the
    /// client gets another error.
    fn reject<'a>(
        &'a self,
        event: Event,
        caller: Option<&'a Caller>,
        trace: &'a Trace,
        error: KmsError,
    ) -> BoxFuture<'a, KmsError> {
        Box::pin(async move {
            let (kms, request) = (&self.services.kms, event.rejected(caller, trace));
            // Not the client's fault: the node is overloaded, or cannot serve now.
            if error.code.is_retryable() {
                return kms.count_rejection(&request, error);
            }
            if self.limits.is_blocked() {
                kms.count_failed_authentication(caller, trace, &error);
                let error = throttled("too many requests from this address were rejected");
                return kms.count_rejection(&request, error);
            }
            self.limits.record_rejection(RealEnv.boot_now());
            let claimed =
                event.claimed_access_key.as_deref().map(|id| ("accessKeyId", Value::Str(id)));
            let request = RejectedRequest { parameters: claimed.as_slice(), ..request };
            kms.record_rejection(request, error).await
        })
    }
}

/// Returns the access key id in a request, if it has the form of one. Other text could be a secret
/// that the client has put there by mistake.
fn claimed_access_key(head: &Parts) -> Option<String> {
    let url = presigned(head);
    let id = SignedRequest::parse(head, url.as_ref()).ok()?.access_key_id;
    (id.len() == 20 && (id.starts_with("AKIA") || id.starts_with("ASIA"))).then(|| id.to_owned())
}

pub(crate) fn is_post_to_root(head: &Parts) -> bool {
    head.method == Method::POST && head.uri.path() == "/" && head.uri.query().is_none()
}

pub(crate) fn user_agent(head: &Parts) -> Option<&str> {
    keyward_sigv4::visible(head.headers.get(USER_AGENT)?)
}

pub(crate) fn throttled(problem: &str) -> KmsError {
    KmsError::new(ErrorCode::ThrottlingException, format!("{problem}: try again later"))
}
