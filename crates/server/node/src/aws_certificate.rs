//! The certificate of the AWS port, if the configuration names one. Another program renews it, so
//! the node watches its files.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use keyward_connection::{ServerCertificate, Terminator};
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_terminal::{Failure, pem};
use tokio::sync::watch;

use crate::config::Config;
use crate::files::read_private_key;

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The paths of the certificate and of its private key.
type Files = Option<(PathBuf, PathBuf)>;
/// Differs once a file was written, replaced, or given another mode, or its link leads elsewhere.
type Stamp = Vec<Option<(u64, u64, u64, i64, i64)>>;

fn files_of(config: &Config) -> Files {
    config.aws.certificate.clone().zip(config.aws.private_key.clone())
}

fn stamp(files: &Files) -> Stamp {
    let of = |path| {
        let file = fs::metadata(path).ok()?;
        Some((file.dev(), file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
    };
    files.iter().flat_map(|(certificate, key)| [of(certificate), of(key)]).collect()
}

fn read(files: &Files) -> Result<Option<ServerCertificate>, Failure> {
    let Some((certificate, key)) = files else { return Ok(None) };
    let wrong =
        |setting: &str, why: &dyn std::fmt::Display| Failure::new(format!("{setting}: {why}"));
    let chain = pem::read_chain(certificate).map_err(|e| wrong("aws.certificate", &e))?;
    let private_key = read_private_key(key).map_err(|e| wrong("aws.private_key", &e))?;
    let now = Timestamp(RealEnv.wall_now_ms());
    ServerCertificate::new(&chain, &private_key, now).map(Some).map_err(|error| {
        let (certificate, key) = (certificate.display(), key.display());
        wrong(&format!("aws.certificate is {certificate} and aws.private_key is {key}"), &error)
            .next("install a current certificate with its own key, and check this machine's clock")
    })
}

/// Reads and checks the certificate that the configuration names.
pub fn load(config: &Config) -> Result<Option<ServerCertificate>, Failure> {
    read(&files_of(config))
}

/// Replaces the certificate when its files change, and when the configuration is reloaded. Wrong
/// files are logged once, and leave the former certificate in use.
pub async fn keep_current(tls: Terminator, mut config: watch::Receiver<Config>) {
    let mut files = files_of(&config.borrow_and_update());
    // The files at the last look, when they were last read, and when they were logged as wrong.
    let (mut seen, mut used, mut logged) = (None, None, None);
    report_expiry(&tls, false);
    loop {
        let is_requested = tokio::select! {
            changed = config.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            () = RealEnv.sleep(POLL_INTERVAL), if files.is_some() => false,
        };
        if is_requested {
            files = files_of(&config.borrow_and_update());
            logged = None;
        }
        let paths = files.clone();
        let now = Some(RealEnv.blocking(move || stamp(&paths)).await);
        // A renewal writes two files, so it is complete only once they have stopped changing.
        let is_settled = std::mem::replace(&mut seen, now.clone()) == now;
        if !is_requested && (!is_settled || used == now) {
            continue;
        }
        let paths = files.clone();
        match RealEnv.blocking(move || read(&paths)).await {
            Ok(certificate) => {
                used = now;
                if certificate.as_ref() != tls.server_certificate().as_deref() {
                    tls.set_server_certificate(certificate);
                    report_expiry(&tls, true);
                    tracing::info!("the certificate of the AWS port was replaced");
                }
            }
            // The files are read again each time: a certificate can become valid as time passes.
            Err(error) => {
                used = None;
                if std::mem::replace(&mut logged, now.clone()) != now {
                    tracing::error!(%error, "the AWS port keeps its former certificate");
                }
            }
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn report_expiry(tls: &Terminator, was_replaced: bool) {
    let expires = tls.server_certificate().map(|it| it.expires().0 as f64 / 1000.0);
    // A gauge cannot be removed.
    if let Some(expires) = expires.or(was_replaced.then_some(f64::INFINITY)) {
        metrics::gauge!("keyward_certificate_expiry_timestamp_seconds", "holder" => "aws")
            .set(expires);
    }
}
