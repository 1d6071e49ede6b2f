//! The keys that sign requests, and the renewal of a web identity session.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use keyward_api::responses::IssuedSession;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_input::InputError;
use keyward_sigv4::{Query, Signer, canonical_query};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::Mutex;
use tonic::Status;
use zeroize::Zeroizing;

use super::port::{FORM, Port};
use super::token::TokenFile;
use super::{KeySource, NO_SESSION, Session, SessionCaller, SessionConfigError};
use crate::DetailedError;
use crate::{Client, Retry};

/// The shortest session that STS gives. Nobody can use it once the process has ended, but it takes
/// room in the Region until it expires.
const SESSION_SECONDS: &str = "900";

pub(super) struct Credentials {
    web_identity: Option<WebIdentity>,
    source: Option<Box<dyn KeySource>>,
    /// Locked during a renewal, so that concurrent calls share one session.
    keys: Mutex<Option<Arc<Keys>>>,
}

struct WebIdentity {
    role_arn: String,
    session_name: String,
    token_file: TokenFile,
}

pub(super) struct Keys {
    id: String,
    secret: Zeroizing<String>,
    session_token: Option<Zeroizing<String>>,
    pub(super) region: String,
    /// How far the Region's clock is ahead of this machine's, in seconds.
    clock_offset: i64,
    /// When to renew these keys, in boot time.
    renew_at: Duration,
}

impl Credentials {
    pub(super) fn new(caller: SessionCaller) -> Result<Self, SessionConfigError> {
        let is_word = |text: &str, max| {
            (1..=max).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
        };
        match caller {
            SessionCaller::WebIdentity { role_arn, session_name, token_file } => {
                if !is_word(&role_arn, 2048)
                    || !role_arn.starts_with("arn:")
                    || !role_arn.contains(":role/")
                {
                    return Err(SessionConfigError::RoleArn);
                }
                let in_name = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
                if !(2..=64).contains(&session_name.len()) || !session_name.bytes().all(in_name) {
                    return Err(SessionConfigError::SessionName);
                }
                let token_file = TokenFile::open(token_file)?;
                let web_identity = Some(WebIdentity { role_arn, session_name, token_file });
                Ok(Self { web_identity, source: None, keys: Mutex::new(None) })
            }
            SessionCaller::Renewed(source) => {
                Ok(Self { web_identity: None, source: Some(source), keys: Mutex::new(None) })
            }
            SessionCaller::AccessKey { id, secret, session_token, region } => {
                let parts = [
                    ("access key id", Some(&id), 128),
                    ("secret access key", Some(&*secret), 128),
                    ("session token", session_token.as_deref(), 8192),
                    ("name of the Region", Some(&region), 64),
                ];
                for (name, text, max) in parts {
                    if text.is_some_and(|text| !is_word(text, max)) {
                        return Err(SessionConfigError::AccessKey(name));
                    }
                }
                let renew_at = Duration::MAX;
                let keys = Keys { id, secret, session_token, region, clock_offset: 0, renew_at };
                Ok(Self {
                    web_identity: None,
                    source: None,
                    keys: Mutex::new(Some(Arc::new(keys))),
                })
            }
        }
    }

    /// Returns the keys that [`Session::renew_if_due`] last stored.
    pub(super) async fn keys(&self) -> Result<Arc<Keys>, Status> {
        self.keys.lock().await.clone().ok_or_else(|| Status::unauthenticated(NO_SESSION))
    }
}

impl Session {
    /// Gets a session from any node of `client`, unless the present one has a third of its time
    /// left. No error has an unknown outcome: the call that needs the session was not sent.
    pub(crate) fn renew_if_due<'a>(
        &'a self,
        client: &'a Client,
    ) -> BoxFuture<'a, Result<(), DetailedError>> {
        Box::pin(async move {
            if let Some(source) = &self.credentials.source {
                let checked = |caller| Credentials::new(caller).map_err(|error| error.to_string());
                let given = source.access_key().await.and_then(checked).map_err(|why| {
                    let mut error = DetailedError::from(Status::not_found(why));
                    error.0.error.outcome_unknown = false;
                    error.0.lacks_access_key = true;
                    error
                })?;
                *self.credentials.keys.lock().await = given.keys.into_inner();
            }
            let Some(identity) = &self.credentials.web_identity else { return Ok(()) };
            let mut keys = self.credentials.keys.lock().await;
            if keys.as_ref().is_some_and(|keys| RealEnv.boot_now() < keys.renew_at) {
                return Ok(());
            }
            let no_session = |mut error: DetailedError| {
                error.0.error.message =
                    format!("{NO_SESSION} of {}: {}", identity.role_arn, error.message);
                (error.0.error.outcome_unknown, error.0.lacks_session) = (false, true);
                error
            };
            let unreadable = |error: InputError| Status::not_found(error.to_string()).into();
            let form = &identity.form().map_err(unreadable).map_err(no_session)?;
            let attempt = |node: usize| async move {
                let assumed = assume(&self.ports[node], form.clone());
                let result = RealEnv.timeout(client.patience(), assumed).await;
                result
                    .unwrap_or_else(|| Err(Status::deadline_exceeded("the call timed out")))
                    .map_err(|status| client.call_error(node, status))
            };
            let renewed = client.with_failover(Retry::Safe, attempt).await.map_err(no_session)?;
            *keys = Some(Arc::new(renewed));
            Ok(())
        })
    }
}

impl WebIdentity {
    /// Returns the request for a session, with the token that the file has now.
    fn form(&self) -> Result<Bytes, InputError> {
        let token = self.token_file.token()?;
        let parameters = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("DurationSeconds", SESSION_SECONDS),
            ("RoleArn", &self.role_arn),
            ("RoleSessionName", &self.session_name),
        ];
        let query = Query::from(parameters.map(|(name, value)| (name.into(), value.into())));
        let form = [&canonical_query(&query), "&WebIdentityToken=", &token].concat();
        Ok(Bytes::from_owner(Zeroizing::new(form.into_bytes())))
    }
}

async fn assume(port: &Port, form: Bytes) -> Result<Keys, Status> {
    let asked = RealEnv.boot_now();
    let reply = port.send(port.head(FORM)?, form).await?;
    let invalid = || Status::internal("the response has no valid session");
    let IssuedSession { mut credentials, .. } =
        serde_json::from_slice(&reply.body).map_err(|_| invalid())?;
    let [secret, token] = [&mut credentials.secret_access_key, &mut credentials.session_token]
        .map(|it| std::mem::take(&mut it.0).into());
    let (id, session_token, expiration) =
        (credentials.access_key_id, Some(token), credentials.expiration.ok_or_else(invalid)?);
    let expires = OffsetDateTime::parse(&expiration, &Rfc3339).map_err(|_| invalid())?;
    // The lifetime is by the Region's clock, since this machine's may be wrong.
    let now = RealEnv.wall_now_ms() / 1000;
    let date = reply.date.unwrap_or(now);
    let lifetime = u64::try_from(expires.unix_timestamp() - date).unwrap_or(0);
    let renew_at = asked + Duration::from_secs(lifetime * 2 / 3);
    Ok(Keys { id, secret, session_token, region: reply.region, clock_offset: date - now, renew_at })
}

impl Keys {
    pub(super) fn sign(&self, service: &str, head: &mut Parts, body: &[u8]) -> Result<(), Status> {
        let invalid = |_| Status::internal("the credentials cannot be sent in a header");
        if let Some(token) = &self.session_token {
            head.headers.insert("x-amz-security-token", token.parse().map_err(invalid)?);
        }
        let Self { id, secret, region, .. } = self;
        let now = RealEnv.wall_now_ms() / 1000 + self.clock_offset;
        Signer { access_key_id: id, secret, region, service }.sign(head, body, now).map_err(invalid)
    }
}
