//! The two calls with which a node enters a Region: `Join` uses an invitation and returns a
//! certificate, and `Enter` makes the running node a learner.

use std::time::Duration;

use keyward_client::{CallError, Client, ClientConfig, Retry};
use keyward_env::{Env, RealEnv};
use keyward_founding::Admission;
use keyward_model::ErrorCode;
use keyward_proto::v1;
use keyward_roots::RootSpec;
use keyward_terminal::{Failure, pem};
use serde::{Deserialize, Serialize};

use super::record::PrivateKey;
use crate::config::Config;

/// The interval between attempts.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one attempt.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts fail in any healthy Region, for example while it adds another node. So their errors are
/// reported only after this time.
const QUIET_TIME: Duration = Duration::from_secs(15);

/// What a node needs to enter the Region.
#[derive(Clone, Serialize, Deserialize)]
pub struct Entry {
    /// What the Region has issued for this node.
    pub admission: Admission,
    /// The private key of the invitation's certificate. The record of a founder's peer lacks it, because
    /// it is the node's own key.
    pub invitation_key: PrivateKey,
    /// The addresses of members.
    pub endpoints: Vec<String>,
    /// The invitation's `MemberKeys`.
    #[serde(default)]
    pub member_keys: Vec<u8>,
}

fn has_code(error: &CallError, code: ErrorCode) -> bool {
    error.code.as_deref() == Some(code.name())
}

/// Returns whether the same call may succeed later. The leader returns `KMSInvalidStateException` if
/// it cannot reach this node yet, or while it adds another one.
pub fn may_pass(error: &CallError) -> bool {
    error.retryable || error.outcome_unknown || has_code(error, ErrorCode::KMSInvalidStateException)
}

/// After the removal of a node, the members need a moment until they present and accept certificates
/// of the new authority, which an invitation already has. So a failed handshake is not final at once.
fn patience_for(error: &CallError, patience: Duration) -> Duration {
    match error.code {
        _ if may_pass(error) => patience,
        None => patience.min(4 * RETRY_INTERVAL),
        Some(_) => Duration::ZERO,
    }
}

impl Entry {
    /// Returns the entry of an invitation. It lacks the node's certificate until [`Self::join`].
    pub fn of(invited: &v1::InviteResponse) -> Self {
        Self {
            admission: Admission {
                authority: invited.ca_certificate.clone(),
                certificate: Vec::new(),
                invitation: invited.certificate.clone(),
            },
            invitation_key: PrivateKey(invited.private_key.clone()),
            endpoints: invited.endpoints.clone(),
            member_keys: invited.member_keys.clone(),
        }
    }

    /// Returns the certificates of the authority and of the node.
    pub fn certificates(&self) -> (&[u8], &[u8]) {
        (&self.admission.authority, &self.admission.certificate)
    }

    /// Returns a client that calls with the invitation.
    pub fn client(&self) -> Result<Client, Failure> {
        let certificate = |der| pem::encode("CERTIFICATE", der).as_bytes().to_vec();
        let key = pem::encode("PRIVATE KEY", &self.invitation_key.0);
        Ok(Client::new(&ClientConfig {
            endpoints: self.endpoints.clone(),
            authority: certificate(&self.admission.authority),
            certificate: certificate(&self.admission.invitation),
            private_key: key.as_bytes().to_vec().into(),
            timeout: CALL_TIMEOUT,
        })?)
    }

    /// Uses the invitation, and keeps the node's certificate. Tries again for `patience` while no
    /// member responds. The error's outcome is unknown if that of any attempt was.
    pub async fn join(
        &mut self,
        client: &Client,
        request: v1::JoinRequest,
        patience: Duration,
    ) -> Result<(), CallError> {
        let began = RealEnv.boot_now();
        let (mut is_first_verdict, mut outcome_unknown) = (true, false);
        loop {
            let joined =
                client.joining(Retry::IfUnsent, request.clone(), |mut c, mut r| async move {
                    r.get_mut().clock_ms = Some(RealEnv.wall_now_ms());
                    c.join(r).await
                });
            let error = match joined.await {
                Ok(joined) => {
                    self.admission.certificate = joined.certificate;
                    return Ok(());
                }
                Err(error) => error,
            };
            outcome_unknown |= error.outcome_unknown;
            let tries_again = match has_code(&error, ErrorCode::KMSInvalidStateException) {
                // The first call also waits for a connection and a lease, so its clock looks late.
                true => std::mem::take(&mut is_first_verdict),
                false => RealEnv.boot_now() < began + patience_for(&error, patience),
            };
            if !tries_again {
                return Err(CallError { outcome_unknown, ..error });
            }
            RealEnv.sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns the request with which this machine uses an invitation. `root` is the id of its root.
pub async fn join_request(
    config: &Config,
    invited: &v1::InviteResponse,
    signing_request: Vec<u8>,
    root: String,
) -> Result<v1::JoinRequest, Failure> {
    let members = invited.endpoints.clone();
    let pad = match config.root {
        RootSpec::Peers(_) => crate::unlock::step(config, move |it| {
            keyward_splits::encode(&it.offer_for_joining(&members)?)
        })
        .await?
        .to_vec(),
        _ => Vec::new(),
    };
    Ok(v1::JoinRequest {
        pad,
        certificate_signing_request: signing_request,
        address: config.address(),
        newest_region_version: keyward_state::RegionVersion::NEWEST.number().into(),
        clock_ms: None,
        lease_ms: Some(config.timers.timers().lease_ttl_ms),
        root_id: Some(root),
    })
}

/// Asks the Region to add the running node, until that succeeds or is rejected for good. `failed`
/// gets each other error, and whether it is worth a report.
pub async fn enter(
    client: &Client,
    mut failed: impl FnMut(&CallError, bool),
) -> Result<(), CallError> {
    let (quiet_until, mut reported) = (RealEnv.boot_now() + QUIET_TIME, String::new());
    loop {
        let request = v1::EnterRequest {};
        let entered =
            client.joining(Retry::Safe, request, |mut c, r| async move { c.enter(r).await });
        match entered.await {
            Ok(_) => return Ok(()),
            Err(error) if !may_pass(&error) => return Err(error),
            Err(error) => {
                let is_news = RealEnv.boot_now() >= quiet_until && error.message != reported;
                failed(&error, is_news);
                if is_news {
                    reported = error.message;
                }
            }
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_retries_by_the_code_of_the_error_and_not_by_its_words() {
        let error = |code: ErrorCode| CallError {
            code: Some(code.name().to_owned()),
            message: "any words".to_owned(),
            retryable: code.is_retryable(),
            outcome_unknown: false,
            throttle: None,
        };
        assert!(may_pass(&error(ErrorCode::KMSInvalidStateException)));
        assert!(may_pass(&error(ErrorCode::DependencyTimeoutException)));
        assert!(!may_pass(&error(ErrorCode::AccessDeniedException)));
        let (denied, minute) = (error(ErrorCode::AccessDeniedException), Duration::from_secs(60));
        assert_eq!(patience_for(&denied, minute), Duration::ZERO);
        let for_handshake = patience_for(&CallError { code: None, ..denied }, minute);
        assert!(RETRY_INTERVAL < for_handshake && for_handshake < minute);
    }
}
