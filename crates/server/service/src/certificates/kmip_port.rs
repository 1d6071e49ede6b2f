//! The certificate of the KMIP port. All nodes present the same one, because some clients pin it.

use std::sync::Arc;
use std::time::Duration;

use keyward_authority::{Authority, KmipHolder, fingerprint};
use keyward_hsm::{AuthorityKey, SealedToken};
use keyward_model::limits::KMIP_CERTIFICATE_DAYS;
use keyward_model::{KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{ObjectCommand, PortCertificate, State};
use rcgen::PublicKeyData;

use super::Certificates;
use super::authority::{RegionAuthority, new_authority_key};
use crate::access::call::OperatorCall;
use crate::errors::{hsm_error, internal_error, invalid_state, not_initialized};
use crate::host::Host;
use crate::resolve::host_of;

/// The most names in the certificate.
const NAMES_MAX: usize = 100;
/// How many days before the expiry operators are warned. This is early, because each client may
/// need a new file.
const SOON_DAYS: u32 = 90;

pub(crate) fn no_port_certificate() -> KmsError {
    invalid_state(
        "no node has served KMIP yet: set kmip.listen, or start with `keyward dev up --kmip`"
            .to_owned(),
    )
}

/// Returns what an operator must do about the certificate, if anything.
pub(crate) fn fault(state: &State, now: Timestamp) -> Option<String> {
    let port = state.port_certificate().filter(|_| !state.is_rehearsal())?;
    let text =
        "the certificate of the KMIP port expires soon: run `keyward kmip certificate renew`";
    (port.not_after < now.plus_days(SOON_DAYS)).then(|| text.to_owned())
}

async fn open<E: NodeEnv>(
    host: &Host<E>,
    state: &State,
    key: &SealedToken,
) -> Result<AuthorityKey, KmsError> {
    let damaged = || internal_error("a key of the KMIP port is damaged", &"it names no domain key");
    host.open_domain_key(state, key.domain_key_id().ok_or_else(damaged)?).await?;
    host.hsm.open_authority_key(key).map_err(|e| hsm_error(&e))
}

pub(crate) async fn open_kmip_authority<E: NodeEnv>(
    host: &Host<E>,
    state: &State,
    port: &PortCertificate,
) -> Result<RegionAuthority, KmsError> {
    let authority =
        Authority::with_key(&port.authority, open(host, state, &port.authority_key).await?);
    authority.map_err(|e| internal_error("the authority of the KMIP port cannot be opened", &e))
}

fn check_names(names: &[String]) -> Result<(), KmsError> {
    let is_label = |it: &str| {
        !it.is_empty() && it.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_name = |it: &str| it.len() <= 253 && it.trim_end_matches('.').split('.').all(is_label);
    match names.iter().find(|it| !is_name(it) && it.parse::<std::net::IpAddr>().is_err()) {
        Some(name) => Err(KmsError::validation(format!(
            "'{:.100}' is no host name and no address",
            name.escape_debug()
        ))),
        None if names.len() > NAMES_MAX => {
            Err(KmsError::validation(format!("the certificate can have {NAMES_MAX} names")))
        }
        None => Ok(()),
    }
}

impl<E: NodeEnv> Certificates<E> {
    /// Returns the certificate, and a handle that signs for it. The first node that asks makes one, for the
    /// members and for `own_names`.
    pub async fn open_kmip_certificate(
        &self,
        own_names: &[String],
    ) -> Result<(Arc<PortCertificate>, AuthorityKey), KmsError> {
        let (mut state, deadline) = (self.host.node.state(), self.host.step_deadline());
        if state.port_certificate().is_none() {
            state = self.host.admit(deadline).await?;
        }
        if state.port_certificate().is_none() {
            self.set_kmip_certificate(&state, self.with_members(own_names), true, deadline).await?;
            state = self.host.state_after_change(deadline).await?;
        }
        let port = state.port_certificate().ok_or_else(no_port_certificate)?;
        Ok((Arc::clone(port), open(&self.host, &state, &port.private_key).await?))
    }

    /// Returns the certificate, and whether it is exposed.
    pub fn kmip_certificate(
        &self,
        call: &OperatorCall,
    ) -> Result<(Arc<PortCertificate>, bool), KmsError> {
        let port = call.state.port_certificate().ok_or_else(no_port_certificate)?;
        Ok((Arc::clone(port), call.state.is_kmip_port_exposed()))
    }

    /// Replaces it. Without `names`, the present ones stay, and those of the members are added.
    pub async fn replace_kmip_certificate(
        &self,
        call: OperatorCall,
        names: &[String],
        has_new_authority: bool,
    ) -> Result<(Arc<PortCertificate>, bool), KmsError> {
        let names = match (names, call.state.port_certificate()) {
            ([], port) => self.with_members(port.map_or(&[], |it| &it.names)),
            (names, _) => names.to_vec(),
        };
        self.set_kmip_certificate(&call.state, names, has_new_authority, call.deadline).await?;
        let state = self.host.state_after_change(call.deadline).await?;
        self.kmip_certificate(&OperatorCall { state, ..call })
    }

    /// Adds the hosts of the members, and of the nodes that are entering, as a founder's peers are at first.
    fn with_members(&self, names: &[String]) -> Vec<String> {
        let (members, state, mut names) =
            (self.host.node.members(), self.host.node.state(), names.to_vec());
        let invited = state.invitations.values().filter(|it| !state.has_admitted(it.node));
        for host in (members.iter().map(|it| &it.address))
            .chain(invited.filter_map(|it| it.used_by_address.as_ref()))
            .filter_map(|address| host_of(address).ok())
            .chain(["localhost", "127.0.0.1"])
        {
            if names.iter().all(|known| known != host) {
                names.push(host.to_owned());
            }
        }
        names
    }

    async fn set_kmip_certificate(
        &self,
        state: &State,
        names: Vec<String>,
        has_new_authority: bool,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        check_names(&names)?;
        let (host, facts) = (&*self.host, state.region.as_ref().ok_or_else(not_initialized)?);
        let (domain_key, entropy, now) =
            (host.active_domain_key(state).await?, &*host.entropy, host.now());
        let failed =
            |error| internal_error("failed to make the certificate of the KMIP port", &error);
        let former = state.port_certificate();
        let (authority, authority_key, made_under) = match former.filter(|_| !has_new_authority) {
            Some(it) => (
                open_kmip_authority(host, state, it).await?,
                it.authority_key.clone(),
                it.made_under,
            ),
            None => {
                let (key, sealed) = new_authority_key(&host.hsm, domain_key)?;
                let authority =
                    Authority::create_for_kmip(key, facts.region.as_str(), entropy, now);
                (authority.map_err(failed)?, sealed, fingerprint(&facts.ca_certificate))
            }
        };
        let (key, private_key) = new_authority_key(&host.hsm, domain_key)?;
        let (public_key, not_after) =
            (key.subject_public_key_info(), now.plus_days(KMIP_CERTIFICATE_DAYS));
        let certificate = authority
            .issue_for_kmip(&public_key, KmipHolder::Port(&names), not_after, entropy, now)
            .map_err(failed)?;
        let authority = authority.certificate().to_vec();
        let new = PortCertificate {
            certificate,
            private_key,
            names,
            not_after,
            authority,
            authority_key,
            made_under,
        };
        let command =
            ObjectCommand::SetPortCertificate(new, former.map(|it| it.certificate.clone()));
        host.change(deadline, command.into()).await.map(drop)
    }
}
