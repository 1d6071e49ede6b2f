//! The certificate that this node presents: the configured one, until the node has renewed it.
//!
//! The renewed certificate is in the data directory, because the directory of the configuration may
//! be read-only. The node keeps its CA file current for the programs on its host, if it can. It
//! does not depend on that: a member reads the authority from its state.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_authority::signing_request_for;
use keyward_connection::{Terminator, TlsFiles, is_renewal};
use keyward_service::{NodeCredentials, QueuedOperator};
use keyward_terminal::{Failure, pem, replace_file};
use tokio::sync::watch;

use crate::config::Config;

/// The renewed certificate, in the data directory.
pub const RENEWED: &str = "node-certificate.pem";
/// The ARN, serial number and expiry of an operator certificate that the node has yet to register.
/// In the data directory.
const QUEUED_OPERATOR: &str = "queued-operator.json";

/// Replaces a certificate (PEM) by the renewed one, if both are for the same node and key.
pub fn with_renewed(certificate: Vec<u8>, config: &Config) -> Vec<u8> {
    match fs::read(config.node.data.join(RENEWED)) {
        Ok(renewed) if is_renewal(&certificate, &renewed) => renewed,
        _ => certificate,
    }
}

/// Reads and replaces the certificate of the running node.
pub struct Credentials {
    tls: Terminator,
    data: PathBuf,
    ca_file: PathBuf,
    lifetime: Duration,
    /// The configuration, as it was last reloaded.
    reloaded: watch::Receiver<Config>,
}

impl Credentials {
    /// Manages the certificates that `tls` uses.
    pub fn new(tls: Terminator, reloaded: watch::Receiver<Config>) -> Self {
        let config = reloaded.borrow().clone();
        let lifetime = Duration::from_secs(config.tls.certificate_seconds.into());
        let (data, ca_file) = (config.node.data.clone(), config.tls.authority.clone());
        Self { tls, data, ca_file, lifetime, reloaded }
    }
}

impl NodeCredentials for Credentials {
    fn chain(&self) -> Vec<Vec<u8>> {
        self.tls.files().chain()
    }

    fn signing_request(&self) -> Result<Vec<u8>, String> {
        let key = self.tls.files().private_key_der().map_err(|e| e.to_string())?;
        signing_request_for(&key).map_err(|e| e.to_string())
    }

    fn install(&self, chain: &[Vec<u8>]) -> Result<(), String> {
        let text = pem::encode_chain(chain);
        let files = TlsFiles { certificate: text.clone().into_bytes(), ..self.tls.files() };
        self.tls.replace(&files).map_err(|e| e.to_string())?;
        let path = self.data.join(RENEWED);
        replace_file(&path, text.as_bytes()).map_err(|e| format!("{}: {e}", path.display()))
    }

    fn store_authority(&self, certificate: &[u8]) -> Result<(), String> {
        if pem::authorities(&self.ca_file).is_ok_and(|all| all.iter().any(|one| one == certificate))
        {
            return Ok(());
        }
        if pem::has_more_than_certificates(&self.ca_file) {
            return Err(format!(
                "{} also holds a key, so it is not replaced",
                self.ca_file.display()
            ));
        }
        // Resolve symbolic links, so that the target is replaced and the link is kept.
        let path = fs::canonicalize(&self.ca_file).unwrap_or_else(|_| self.ca_file.clone());
        replace_file(&path, pem::encode("CERTIFICATE", certificate).as_bytes())
            .map_err(|e| format!("{}: {e}", path.display()))?;
        tracing::info!(file = %path.display(), "the CA file now has the Region's current authority");
        Ok(())
    }

    fn lifetime(&self) -> Duration {
        self.lifetime
    }

    fn shared_names(&self) -> Vec<String> {
        self.reloaded.borrow().tls.names.clone()
    }
}

/// Saves the ARN, serial number and expiry of an operator certificate that `keyward cluster
/// recover-operator` issued while the node was stopped. The node registers it at its next start.
pub fn queue_operator(data: &Path, operator: &QueuedOperator) -> Result<(), Failure> {
    let path = data.join(QUEUED_OPERATOR);
    let text = serde_json::to_vec(operator).map_err(|e| Failure::new(e.to_string()))?;
    replace_file(&path, &text)
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
}

/// Returns the operator whose certificate the node has yet to register.
pub fn queued_operator(data: &Path) -> Result<Option<QueuedOperator>, Failure> {
    let path = data.join(QUEUED_OPERATOR);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::new(format!("cannot read {}: {error}", path.display()))),
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| Failure::new(format!("{} is damaged: {e}", path.display()))),
    }
}

/// Deletes the queued operator, once it is registered.
pub fn delete_queued_operator(data: &Path) -> io::Result<()> {
    fs::remove_file(data.join(QUEUED_OPERATOR))
}
