//! The credentials of a root's calls: from a file, from variables, or a session for a web identity.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::http::request::{Builder, Parts};
use keyward_env::{Env, RealEnv};
use keyward_hsm::RootError;
use keyward_input::{Input, Kind};
use keyward_sigv4::{Query, Signer, canonical_query};
use parking_lot::Mutex;
use zeroize::Zeroizing;

use super::https::{Endpoint, shown};

/// The shortest session that STS gives, and when it is replaced.
const SESSION_SECONDS: &str = "900";
const RENEW_AFTER: Duration = Duration::from_secs(600);

pub(super) enum Credentials {
    /// In a file, or else in the standard variables.
    Stored(Option<PathBuf>),
    WebIdentity(Box<WebIdentity>),
}

pub(super) struct WebIdentity {
    role: String,
    token_file: PathBuf,
    sts: Endpoint,
    /// The session, and when to replace it, in boot time.
    session: Mutex<Option<(Arc<Keys>, Duration)>>,
}

pub(super) struct Keys {
    id: Zeroizing<String>,
    secret: Zeroizing<String>,
    token: Option<Zeroizing<String>>,
}

impl Keys {
    pub fn sign(&self, mut head: Builder, region: &str, body: &str) -> Result<Parts, RootError> {
        let invalid = || {
            RootError::Unavailable(
                "the credentials have special characters: copy them again".into(),
            )
        };
        if let Some(token) = &self.token {
            head = head.header("x-amz-security-token", token.as_str());
        }
        let mut head = head.body(()).map_err(|_| invalid())?.into_parts().0;
        let signer =
            Signer { access_key_id: &self.id, secret: &self.secret, region, service: "kms" };
        let now = RealEnv.wall_now_ms() / 1000;
        signer.sign(&mut head, body.as_bytes(), now).map_err(|_| invalid())?;
        Ok(head)
    }

    /// Returns what no message may quote.
    pub fn secrets(&self) -> Vec<&str> {
        self.token.iter().chain([&self.secret]).map(|secret| secret.as_str()).collect()
    }
}

impl Credentials {
    pub fn web_identity(role: &str, token_file: &Path, sts: Endpoint) -> Self {
        let (role, token_file) = (role.to_owned(), token_file.to_owned());
        Self::WebIdentity(Box::new(WebIdentity {
            role,
            token_file,
            sts,
            session: Mutex::new(None),
        }))
    }

    /// Returns the keys for the next call.
    pub async fn keys(&self) -> Result<Arc<Keys>, RootError> {
        match self {
            Self::Stored(file) => {
                let file = file.clone();
                RealEnv.blocking(move || read_keys(file.as_deref())).await.map(Arc::new)
            }
            Self::WebIdentity(identity) => {
                let (session, now) = (identity.session.lock().clone(), RealEnv.boot_now());
                if let Some((keys, _)) = session.filter(|(_, until)| now < *until) {
                    return Ok(keys);
                }
                let keys = Arc::new(identity.assume().await?);
                *identity.session.lock() = Some((Arc::clone(&keys), now + RENEW_AFTER));
                Ok(keys)
            }
        }
    }

    /// Drops a session that the service no longer accepts.
    pub fn forget(&self) {
        if let Self::WebIdentity(identity) = self {
            *identity.session.lock() = None;
        }
    }
}

fn read_keys(path: Option<&Path>) -> Result<Keys, RootError> {
    let file = path.map(|path| Input::private_file(path, Kind::SECRET)).transpose()?;
    match keyward_terminal::aws_credentials(file.as_ref())? {
        ([Some(id), Some(secret), token], _) => Ok(Keys { id, secret, token }),
        (_, source) if path.is_some() => Err(RootError::Unavailable(format!(
            "{source} has no credentials: write aws_access_key_id and aws_secret_access_key there, \
             or select another profile with AWS_PROFILE in the node's environment"
        ))),
        (_, source) => Err(RootError::Unavailable(format!(
            "{source} has no credentials: set credentials_file to a file with aws_access_key_id \
             and aws_secret_access_key, or give the node AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        ))),
    }
}

/// Checks the form of the token, so that the secret in a wrong file is sent nowhere.
fn read_token(path: &Path) -> Result<Zeroizing<String>, RootError> {
    let file = Input::file(path, Kind::WEB_IDENTITY_TOKEN)?;
    let token = Zeroizing::new(file.text()?.trim().to_owned());
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte);
    match token.starts_with("eyJ") && token.split('.').count() == 3 && token.bytes().all(is_allowed)
    {
        true => Ok(token),
        false => Err(file.error("it is not a JSON Web Token: check token_file").into()),
    }
}

/// Returns the text of an XML element, unless it is empty. Credentials contain no entities.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let text = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim();
    Some(text).filter(|text| !text.is_empty())
}

impl WebIdentity {
    async fn assume(&self) -> Result<Keys, RootError> {
        let path = self.token_file.clone();
        let token = RealEnv.blocking(move || read_token(&path)).await?;
        let parameters = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("DurationSeconds", SESSION_SECONDS),
            ("RoleArn", &self.role),
            ("RoleSessionName", "keyward-root"),
        ];
        let query = Query::from(parameters.map(|(name, value)| (name.into(), value.into())));
        let form = [&canonical_query(&query), "&WebIdentityToken=", &token].concat();
        let failed = |why: String| RootError::Unavailable(format!("{}: {why}", self.sts));
        let head = self.sts.head("application/x-www-form-urlencoded").body(());
        let head = head.map_err(|error| failed(error.to_string()))?.into_parts().0;
        let form = Bytes::from_owner(Zeroizing::new(form.into_bytes()));
        let (head, body) = self.sts.send(head, form).await?;
        let xml = std::str::from_utf8(&body).unwrap_or_default();
        let names = ["AccessKeyId", "SecretAccessKey", "SessionToken"];
        match names.map(|name| element(xml, name).map(|text| Zeroizing::new(text.to_owned()))) {
            [Some(id), Some(secret), token @ Some(_)] if head.status.is_success() => {
                Ok(Keys { id, secret, token })
            }
            _ => {
                let [code, message] = ["Code", "Message"]
                    .map(|name| shown(element(xml, name).unwrap_or_default(), &[token.as_str()]));
                Err(failed(format!(
                    "no session ({} {code}): check the token, and the trust policy of assume_role \
                     ({message})",
                    head.status.as_u16()
                )))
            }
        }
    }
}
