//! The client of Keyward: it authorizes requests, and calls KMS as their callers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_sigv4::{Query, Signer, canonical_query};
use s3s::{Body, S3Error, S3Result, StdError, s3_error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::cache::Cache;
use crate::config::{Config, Endpoint, Secret, StartError, unusable};
use crate::error::{custom, with_causes};
use crate::limits::{Budget, Connection, Shares, network};
use crate::request::Request;
use crate::store::{Bucket, Pairs};
use crate::{now, tls};

const SERVICE: &str = "s3.amazonaws.com";
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a session is cached. Keyward's sessions last 15 minutes.
const SESSION_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// The concurrent calls for an access key, for a network, and in total. Each call needs a
/// connection, and a node limits the connections of each client.
const CALLS: Shares = Shares { member: 8, group: 24, total: 32 };
const RESPONSE_BYTES_MAX: usize = 2 << 20;
/// The most resources in one [`Permission`].
pub const RESOURCES_MAX: usize = 50;

#[derive(Deserialize)]
struct Credentials {
    #[serde(alias = "AccessKeyId")]
    access_key_id: String,
    #[serde(alias = "SecretAccessKey")]
    secret_access_key: Secret,
    #[serde(rename = "SessionToken")]
    session_token: Option<Secret>,
}

impl Credentials {
    fn read(path: &Path) -> Result<Self, StartError> {
        // The parser's error would quote the secret.
        let expected = r#"it needs the lines access_key_id = "..." and secret_access_key = "...""#;
        let text = Secret::read(path)?.0;
        toml::from_str(&text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count();
            let suspect = keyward_input::suspect(&text, Some(at)).map(|it| format!(". {it}"));
            unusable(path, format!("line {line}: {expected}{}", suspect.unwrap_or_default()))
        })
    }
}

/// A permission that a request needs.
pub struct Permission<'a> {
    pub action: &'a str,
    pub resources: &'a [String],
    pub bucket: Option<&'a Bucket>,
    pub conditions: &'a Pairs,
}

/// The sender of a request whose signature Keyward has just verified. Cached sessions and keys are
/// reachable only with this type.
pub struct Caller {
    pub arn: String,
    pub account: String,
    request: Arc<Request>,
}

impl Caller {
    pub fn access_key_id(&self) -> &str {
        &self.request.proof.access_key_id
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Denial {
    pub message: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Decision {
    status: String,
    #[serde(default)]
    message: String,
    arn: Option<String>,
    account: Option<String>,
    denials: Option<Denials>,
}

#[derive(Deserialize)]
struct Denials {
    #[serde(default)]
    member: Vec<Denial>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Session {
    credentials: Credentials,
}

#[derive(Deserialize)]
struct StsResponse<T> {
    #[serde(
        alias = "AuthorizeRequestResult",
        alias = "CreateForwardAccessSessionResult",
        alias = "GetCallerIdentityResult",
        alias = "Error"
    )]
    result: T,
}

/// An error of KMS, STS or S3.
#[derive(Deserialize)]
pub struct RemoteError {
    #[serde(alias = "__type", alias = "Code")]
    pub code: String,
    #[serde(default, alias = "Message")]
    pub message: String,
}

/// A request to any node.
struct Message<'a> {
    credentials: &'a Credentials,
    service: &'a str,
    headers: &'a [(&'a str, &'a str)],
    body: Bytes,
}

type Reply = (StatusCode, Zeroizing<Vec<u8>>);

pub struct Keyward {
    pub region: String,
    endpoints: Vec<Endpoint>,
    /// The endpoint to try first.
    preferred: AtomicUsize,
    client: tls::Client,
    credentials: Credentials,
    calls: Budget,
    sessions: Cache<Arc<Credentials>>,
}

impl Keyward {
    pub fn new(config: &Config) -> Result<Self, StartError> {
        Ok(Self {
            region: config.region.clone(),
            endpoints: config.keyward.endpoints.clone(),
            preferred: AtomicUsize::new(0),
            client: tls::client(&config.keyward.authority)?,
            credentials: Credentials::read(&config.keyward.credentials)?,
            calls: Budget::new(CALLS),
            sessions: Cache::new(SESSION_LIFETIME),
        })
    }

    pub fn remove_expired(&self, now: Duration) {
        self.sessions.remove_expired(now);
    }

    /// Logs whether Keyward accepts this server's access key.
    pub async fn check_access_key(self: Arc<Self>) {
        // A failed call logs its cause.
        if let Ok(identity) = self.sts::<Pairs>("GetCallerIdentity", None, Query::new()).await {
            let arn = identity.get("Arn").map_or("", String::as_str);
            if arn.ends_with(SERVICE) {
                tracing::info!("connected to Keyward as {SERVICE}");
            } else {
                tracing::error!("`keyward.credentials` belongs to {arn}: use those of {SERVICE}");
            }
        }
    }

    /// Verifies only the signature of a request.
    pub async fn authenticate(&self, request: &Arc<Request>) -> S3Result<Caller> {
        Ok(self.verify(request, Query::new()).await?.0)
    }

    /// Verifies the signature, and fails unless the caller has the permission.
    pub async fn authorize(
        &self,
        request: &Arc<Request>,
        permission: Permission<'_>,
    ) -> S3Result<Caller> {
        let (caller, denials) = self.decide(request, permission).await?;
        denials
            .first()
            .map_or(Ok(caller), |denial| Err(s3_error!(AccessDenied, "{}", denial.message)))
    }

    /// Verifies the signature, and returns the resources for which the caller lacks the permission.
    pub async fn decide(
        &self,
        request: &Arc<Request>,
        permission: Permission<'_>,
    ) -> S3Result<(Caller, Vec<Denial>)> {
        let mut form = Query::from([("ActionName".into(), permission.action.into())]);
        for (number, resource) in (1..).zip(permission.resources) {
            form.insert(format!("Resources.member.{number}"), resource.clone());
        }
        if let Some(bucket) = permission.bucket {
            form.insert("ResourceAccount".into(), bucket.owner.clone());
            let policy =
                bucket.policy.clone().filter(|_| !request.operation.ignores_bucket_policy());
            form.extend(policy.map(|policy| ("ResourcePolicy".into(), policy)));
        }
        let mut context = permission.conditions.clone();
        context.insert("aws:SourceIp".into(), request.source_ip.to_string());
        context.insert("aws:SecureTransport".into(), "true".into());
        for (number, (key, value)) in (1..).zip(context) {
            form.insert(format!("Context.member.{number}.Key"), key);
            form.insert(format!("Context.member.{number}.Value"), value);
        }
        self.verify(request, form).await
    }

    async fn verify(&self, request: &Arc<Request>, form: Query) -> S3Result<(Caller, Vec<Denial>)> {
        let Decision { status, message, arn, account, denials } =
            self.sts("AuthorizeRequest", Some(request), form).await?;
        match (status.as_str(), arn.zip(account).zip(denials)) {
            ("Valid", Some(((arn, account), denials))) => {
                Connection::mark_authenticated(&request.head);
                Ok((Caller { arn, account, request: request.clone() }, denials.member))
            }
            ("InvalidAccessKey", _) => Err(s3_error!(InvalidAccessKeyId, "{message}")),
            ("ExpiredToken", _) => Err(s3_error!(ExpiredToken, "{message}")),
            ("InvalidSignature", _) => Err(s3_error!(SignatureDoesNotMatch, "{message}")),
            ("ExpiredSignature", _) if request.proof.is_presigned => {
                Err(s3_error!(AccessDenied, "Request has expired"))
            }
            ("ExpiredSignature", _) => Err(s3_error!(RequestTimeTooSkewed, "{message}")),
            _ => Err(unreadable(())),
        }
    }

    async fn sts<T: DeserializeOwned>(
        &self,
        action: &str,
        request: Option<&Request>,
        mut form: Query,
    ) -> S3Result<T> {
        fn parse<T: DeserializeOwned>(body: &[u8]) -> S3Result<T> {
            let text = str::from_utf8(body).map_err(unreadable)?;
            Ok(quick_xml::de::from_str::<StsResponse<T>>(text).map_err(unreadable)?.result)
        }
        form.extend(request.iter().flat_map(|request| request.proof.form.clone()));
        let message = Message {
            credentials: &self.credentials,
            service: "sts",
            headers: &[("content-type", "application/x-www-form-urlencoded")],
            body: format!("Action={action}&Version=2011-06-15&{}", canonical_query(&form)).into(),
        };
        let (status, body) = self.send(request, &message).await?;
        if status.is_success() {
            return parse(&body);
        }
        let RemoteError { code, message } = parse(&body)?;
        Err(match code.trim_end_matches("Exception") {
            "ValidationError" => s3_error!(InvalidArgument, "{message}"),
            "Throttling" | "LimitExceeded" => s3_error!(SlowDown, "{message}"),
            // AuthorizeRequest has accepted this server's access key, so it is the caller who was
            // denied.
            "AccessDenied" if action == "CreateForwardAccessSession" => {
                s3_error!(AccessDenied, "{message}")
            }
            _ => unavailable(&format!(
                "{action} failed with {code}: {message} Check `region` and `keyward.credentials`."
            )),
        })
    }

    /// Calls KMS with the caller's permissions and `kms:ViaService`.
    pub async fn kms<T: DeserializeOwned>(
        &self,
        caller: &Caller,
        operation: &str,
        input: &serde_json::Value,
    ) -> S3Result<T> {
        let mut is_retry = false;
        loop {
            let create = async {
                let session: Session = self
                    .sts("CreateForwardAccessSession", Some(&caller.request), Query::new())
                    .await?;
                S3Result::<_>::Ok(Arc::new(session.credentials))
            };
            let credentials = &self.sessions.get(caller.access_key_id(), create).await?;
            let RemoteError { code, message } =
                match self.call_kms(caller, credentials, operation, input).await? {
                    Ok(output) => return Ok(output),
                    Err(error) => error,
                };
            match code.as_str() {
                "UnrecognizedClientException" | "ExpiredTokenException" if !is_retry => {
                    self.sessions.remove(caller.access_key_id());
                    is_retry = true;
                }
                "NotFoundException" => {
                    let (message, region) = (message.trim_end_matches('.'), &self.region);
                    let message = format!("{message}. Use a key in the bucket's Region, {region}.");
                    return Err(custom(StatusCode::BAD_REQUEST, "KMS.NotFoundException", message));
                }
                "AccessDeniedException" => return Err(s3_error!(AccessDenied, "{message}")),
                // SDKs retry this error with backoff.
                "ThrottlingException" => return Err(s3_error!(SlowDown, "KMS.{code}: {message}")),
                _ => return Err(custom(StatusCode::BAD_REQUEST, &format!("KMS.{code}"), message)),
            }
        }
    }

    /// Calls KMS with the server's own permissions, for a request that is authorized.
    pub async fn kms_as_server<T: DeserializeOwned>(
        &self,
        caller: &Caller,
        operation: &str,
        input: &serde_json::Value,
    ) -> S3Result<T> {
        let result = self.call_kms(caller, &self.credentials, operation, input).await?;
        result.map_err(|RemoteError { code, message }| match code.as_str() {
            "ThrottlingException" => s3_error!(SlowDown, "KMS.{code}: {message}"),
            _ => unavailable(&format!(
                "{operation} for AES256 failed with {code}: {message} AES256 needs nodes as new as \
                 this server, and `keyward service register` in this Region."
            )),
        })
    }

    async fn call_kms<T: DeserializeOwned>(
        &self,
        caller: &Caller,
        credentials: &Credentials,
        operation: &str,
        input: &serde_json::Value,
    ) -> S3Result<Result<T, RemoteError>> {
        let target = format!("TrentService.{operation}");
        let headers = &[("content-type", "application/x-amz-json-1.1"), ("x-amz-target", &target)];
        let message =
            Message { credentials, service: "kms", headers, body: input.to_string().into() };
        let (status, body) = self.send(Some(&caller.request), &message).await?;
        match status.is_success() {
            true => serde_json::from_slice(&body).map(Ok),
            false => serde_json::from_slice(&body).map(Err),
        }
        .map_err(unreadable)
    }

    /// Tries each node, and the first one again, because a pooled connection may have been closed.
    /// All calls are safe to repeat.
    async fn send(&self, request: Option<&Request>, message: &Message<'_>) -> S3Result<Reply> {
        let mut problem = "too many calls are waiting".to_owned();
        let attempts = async {
            let _permits = match request {
                Some(Request { source_ip, proof, .. }) => {
                    self.calls.take(&network(*source_ip).to_string(), &proof.access_key_id, 1).await
                }
                None => Vec::new(),
            };
            let (first, count) = (self.preferred.load(Ordering::Relaxed), self.endpoints.len());
            for number in (first..=first + count).map(|number| number % count) {
                let endpoint = &self.endpoints[number];
                let (host, attempt) = (&endpoint.authority, self.attempt(endpoint, message));
                problem = match RealEnv.timeout(ATTEMPT_TIMEOUT, attempt).await {
                    Some(Ok(reply)) if !reply.0.is_server_error() => return Some(reply),
                    Some(Ok((status, body))) => {
                        format!("{host}: {status}: {:.500}", String::from_utf8_lossy(&body))
                    }
                    Some(Err(error)) => format!(
                        "{host}: {}; check that `keyward.endpoints` has the `[aws] listen` port of \
                         a running node, and `keyward.authority` its CA",
                        with_causes(&*error)
                    ),
                    None => format!("{host}: no response within {ATTEMPT_TIMEOUT:?}"),
                };
                self.preferred.store((number + 1) % count, Ordering::Relaxed);
            }
            None
        };
        let reply = RealEnv.timeout(CALL_TIMEOUT, attempts).await.flatten();
        reply.ok_or_else(|| unavailable(&problem))
    }

    async fn attempt(&self, endpoint: &Endpoint, message: &Message<'_>) -> Result<Reply, StdError> {
        let Credentials { access_key_id, secret_access_key, session_token } = message.credentials;
        let mut request = http::Request::post(endpoint.url("/")?)
            .header("host", endpoint.authority.as_str())
            .header("user-agent", "keyward-s3");
        for (name, value) in message.headers {
            request = request.header(*name, *value);
        }
        if let Some(token) = session_token {
            request = request.header("x-amz-security-token", token.0.as_str());
        }
        let (mut head, body) = request.body(Body::from(message.body.clone()))?.into_parts();
        let signer = Signer {
            access_key_id,
            secret: &secret_access_key.0,
            region: &self.region,
            service: message.service,
        };
        signer.sign(&mut head, &message.body, now())?;
        let (head, body) =
            self.client.request(http::Request::from_parts(head, body)).await?.into_parts();
        let body = Body::from(body).store_all_limited(RESPONSE_BYTES_MAX).await?;
        Ok((head.status, Vec::from(body).into()))
    }
}

/// Drops the error of a parser, which can quote a secret.
pub fn unreadable<E>(_: E) -> S3Error {
    unavailable("the response has an unknown format; check `keyward.endpoints`")
}

fn unavailable(problem: &str) -> S3Error {
    static LIMIT: LogLimit = LogLimit::new();
    if let Some(suppressed) = LIMIT.allow(RealEnv.boot_now()).map(std::num::NonZero::new) {
        tracing::error!(suppressed, "a call to Keyward failed: {problem}");
    }
    s3_error!(ServiceUnavailable, "Keyward is unavailable. Retry, or see the S3 server's log.")
}
