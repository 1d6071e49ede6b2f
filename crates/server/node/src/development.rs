//! What a node does only under `keyward dev`. No setting switches any of this on.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyward_authority::signing_request_for;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::{NodeId, PrincipalArn, Timestamp};
use keyward_raft::Transport;
use keyward_service::{Emulation, Kms};
use keyward_state::{Purpose, State};
use keyward_terminal::{Failure, pem, replace_file};

use crate::config::Config;

/// The lifetime of a caller's certificate, in days. It is renewed when a third is left.
pub const CALLER_CERTIFICATE_DAYS: u32 = 90;
/// The interval between checks of the callers' certificates. A laptop can wake up much later.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a renewal has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);

type WrapTransport = Box<dyn FnOnce(NodeId, Arc<dyn Transport>) -> Arc<dyn Transport> + Send>;

/// The additions to a node of a development Region.
#[derive(Default)]
pub struct Development {
    /// Replaces the transport to the other nodes, to cut connections. Gets the node's id and the
    /// usual transport.
    pub wrap_transport: Option<WrapTransport>,
    /// The principal for which the fixed access key signs, if the node accepts it.
    pub fixed_access_key: Option<PrincipalArn>,
    /// The callers whose certificates the node renews while it leads.
    pub callers: Vec<CallerFiles>,
    /// The options with which the node imitates an emulator.
    pub emulation: Emulation,
}

/// A principal and its PEM files.
#[derive(Clone)]
pub struct CallerFiles {
    /// The principal.
    pub arn: PrincipalArn,
    /// The principal's certificate file, which each renewal replaces.
    pub certificate: PathBuf,
    /// The principal's private key file, which renewals do not change.
    pub private_key: PathBuf,
}

impl CallerFiles {
    /// Returns when the certificate expires. The file is missing until the principal is created.
    pub async fn expiry(&self) -> Option<Timestamp> {
        let path = self.certificate.clone();
        let chain = RealEnv.blocking(move || pem::read_chain(&path)).await.ok()?;
        keyward_connection::validity_of(&chain).map(|(_, ends)| ends)
    }
}

impl Development {
    /// Fails if the state is that of a production Region.
    pub(crate) fn check(config: &Config, state: &State) -> Result<(), Failure> {
        match &state.region {
            Some(facts) if facts.purpose == Purpose::Production => Err(Failure::new(format!(
                "{} is the data directory of a production node, which `keyward dev` does not run",
                config.node.data.display()
            ))
            .next("start it with `keyward server`")),
            _ => Ok(()),
        }
    }

    pub(crate) fn start(self, kms: &Arc<Kms<RealEnv>>) {
        kms.emulate(self.emulation);
        if let Some(principal) = self.fixed_access_key {
            kms.identities.accept_fixed_access_key(principal);
        }
        RealEnv.spawn(renew_certificates(Arc::clone(kms), self.callers));
    }
}

async fn renew_certificates(kms: Arc<Kms<RealEnv>>, callers: Vec<CallerFiles>) {
    let mut last_errors = vec![String::new(); callers.len()];
    while !kms.node().is_stopped() {
        let mut delay = CHECK_INTERVAL;
        for (caller, last_error) in callers.iter().zip(&mut last_errors) {
            if kms.node().leads()
                && let Err(error) = renew_if_due(&kms, caller).await
            {
                if error.to_string() != *last_error {
                    tracing::warn!(%error, principal = %caller.arn, "cannot renew a certificate");
                    *last_error = error.to_string();
                }
                delay = RETRY_DELAY;
            }
        }
        RealEnv.sleep(delay).await;
    }
}

async fn renew_if_due(kms: &Kms<RealEnv>, caller: &CallerFiles) -> Result<(), Failure> {
    let Some(ends) = caller.expiry().await else { return Ok(()) };
    let third = i64::from(CALLER_CERTIFICATE_DAYS) * Timestamp::DAY_MS / 3;
    if kms.node().wall_now().0 < ends.0 - third {
        return Ok(());
    }
    let key = Input::file(&caller.private_key, Kind::PEM)?.pkcs8()?;
    let request = signing_request_for(&key).map_err(Failure::from_error)?;
    let issued = kms.identities.issue_development_certificate(
        &caller.arn,
        &request,
        CALLER_CERTIFICATE_DAYS,
    );
    let text = pem::encode("CERTIFICATE", &issued.await.map_err(Failure::from_error)?);
    replace_file(&caller.certificate, text.as_bytes())
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", caller.certificate.display())))
}
