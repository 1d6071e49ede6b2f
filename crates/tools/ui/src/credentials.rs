//! The clients of the person who runs the console. They follow changes of their files, so that a
//! renewed certificate needs no restart.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use keyward_api::actions::calls;
use keyward_authority::{Subject, subject_of};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_terminal::{ConnectArgs, Failure};
use parking_lot::Mutex;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::html::times;
use crate::problem::Problem;

/// How long the Region's description of a caller is cached.
const PROFILE_LIFETIME: Duration = Duration::from_secs(60);
/// How long a page waits for the caller's profile. It is short, since the certificate has the
/// caller's name too.
const PROFILE_TIMEOUT: Duration = Duration::from_secs(2);

/// The identity behind a credential.
#[derive(Clone, Default)]
pub(crate) struct Profile {
    pub arn: Option<String>,
    pub region: Option<String>,
    /// `None` if the Region has not said so.
    pub is_operator: Option<bool>,
    /// How far the Region's time is ahead of this machine's clock.
    pub clock_offset_ms: i64,
}

/// A credential, as its files were at one time.
pub(crate) struct Credential {
    pub connect: ConnectArgs,
    client: Result<Client, Problem>,
    /// When the certificate expires, in milliseconds since 1970.
    ends_ms: Option<i64>,
    modified: Vec<Option<SystemTime>>,
    /// The cached profile, and the time after which the Region is asked again.
    profile: Mutex<(Profile, Duration)>,
}

/// The options that name one credential.
struct Source {
    connect: ConnectArgs,
    current: Mutex<Arc<Credential>>,
}

/// The credentials of `--cert` or a session, and of `--operator-cert`.
pub(crate) struct Credentials {
    own: Option<Source>,
    operator: Option<Source>,
}

impl Credentials {
    /// Reads the credentials. Fails if one is unusable, unless it has only expired, which the pages
    /// explain.
    pub fn read(connect: &ConnectArgs) -> Result<Self, Failure> {
        let mut own = connect.clone();
        let (cert, key) = (own.operator_cert.take(), own.operator_key.take());
        let has_operator = cert.is_some() && key.is_some();
        let operator = ConnectArgs { cert, key, session: Default::default(), ..own.clone() };
        let has_own = own.cert.is_some() || own.key.is_some() || connect.has_session();
        // As in the commands, `--cert` on the command line wins over an operator in the environment.
        let has_operator =
            has_operator && !connect.cert_overrides_operator() && !connect.has_session();
        Ok(Self {
            own: (has_own || !has_operator).then(|| Source::new(own)).transpose()?,
            operator: has_operator.then(|| Source::new(operator)).transpose()?,
        })
    }

    /// Returns the user's own credential and the operator's, from the current content of their
    /// files.
    pub async fn current(&self) -> (Option<Arc<Credential>>, Option<Arc<Credential>>) {
        let of = async |source: &Option<Source>| Some(source.as_ref()?.current().await);
        tokio::join!(of(&self.own), of(&self.operator))
    }
}

fn modified(connect: &ConnectArgs) -> Vec<Option<SystemTime>> {
    let files = [&connect.ca, &connect.cert, &connect.key];
    files.map(|file| file.as_ref()?.metadata().ok()?.modified().ok()).into()
}

impl Source {
    fn new(connect: ConnectArgs) -> Result<Self, Failure> {
        let (credential, failure) = Credential::read(&connect);
        match failure {
            Some(failure) if credential.expired().is_none() => Err(failure),
            _ => Ok(Self { connect, current: Mutex::new(Arc::new(credential)) }),
        }
    }

    async fn current(&self) -> Arc<Credential> {
        let credential = {
            let mut current = self.current.lock();
            if current.modified != modified(&self.connect) {
                *current = Arc::new(Credential::read(&self.connect).0);
            }
            Arc::clone(&current)
        };
        credential.ask_who().await;
        credential
    }
}

/// Returns the principal that a certificate names, and when it expires.
fn read_certificate(path: &Path) -> Option<(Option<String>, i64)> {
    let chain = Input::file(path, Kind::PEM).ok()?.chain().ok()?;
    let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
    let arn = match subject_of(&certificate) {
        Some(Subject::Principal(arn)) => Some(arn.to_string()),
        _ => None,
    };
    Some((arn, certificate.validity().not_after.timestamp().saturating_mul(1000)))
}

impl Credential {
    fn read(connect: &ConnectArgs) -> (Self, Option<Failure>) {
        let modified = modified(connect);
        let (arn, ends_ms) = connect.cert.as_deref().and_then(read_certificate).unzip();
        let (client, failure) = match connect.client() {
            Ok(client) => (Ok(client), None),
            Err(failure) => (Err(Problem::unusable_credential(&failure)), Some(failure)),
        };
        let profile = Profile { arn: arn.flatten(), ..Profile::default() };
        let profile = Mutex::new((profile, Duration::ZERO));
        (Self { connect: connect.clone(), client, ends_ms, modified, profile }, failure)
    }

    fn expired(&self) -> Option<i64> {
        self.ends_ms.filter(|ends| *ends <= RealEnv.wall_now_ms())
    }

    pub fn client(&self) -> Result<&Client, Problem> {
        match self.expired() {
            Some(ended) => Err(Problem::expired(self.profile().arn.as_deref(), ended)),
            None => self.client.as_ref().map_err(Problem::clone),
        }
    }

    pub fn profile(&self) -> Profile {
        self.profile.lock().0.clone()
    }

    async fn ask_who(&self) {
        let Ok(client) = self.client() else { return };
        if RealEnv.boot_now() < self.profile.lock().1 {
            return;
        }
        let call = Box::pin(client.act(keyward_commands::Request::new(calls::CheckPermissions)));
        let found = RealEnv.timeout(PROFILE_TIMEOUT, call).await.and_then(Result::ok);

        let Some(found) = found else {
            self.profile.lock().1 = RealEnv.boot_now() + PROFILE_TIMEOUT * 2;
            return;
        };

        let now = times::parse(found.time.as_deref());
        let profile = Profile {
            arn: Some(found.arn),
            region: Some(found.region),
            is_operator: Some(found.is_operator),
            clock_offset_ms: now.map_or(0, |now| now - RealEnv.wall_now_ms()),
        };
        *self.profile.lock() = (profile, RealEnv.boot_now() + PROFILE_LIFETIME);
    }
}
