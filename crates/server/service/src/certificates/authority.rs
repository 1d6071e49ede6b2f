//! The Region's certificate authority, and its replacement when a node is removed.

use std::time::Duration;

use keyward_authority::{Authority, IssuedCertificate, succession_chain};
use keyward_hsm::{AuthorityKey, RegionKey};
use keyward_model::limits::FORMER_AUTHORITIES_MAX;
use keyward_model::{KmsError, PrincipalArn, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, FormerAuthority, SealedToken, State};

use super::Certificates;
use crate::access::call::OperatorCall;
use crate::errors::{hsm_error, internal_error, invalid_state, not_initialized};

/// What happens to the valid certificates of a former authority that the Region must drop for a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldCertificates {
    /// The call fails instead.
    MustStay,
    /// They end.
    MayEnd,
}

/// An authority whose key stays in the HSM.
pub type RegionAuthority = Authority<AuthorityKey>;

impl<E: NodeEnv> Certificates<E> {
    /// Opens the Region's authority, for one signature.
    pub(crate) async fn authority(&self, state: &State) -> Result<RegionAuthority, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let damaged =
            || internal_error("the authority's key is damaged", &"it names no domain key");
        let domain_key = facts.ca_private_key.domain_key_id().ok_or_else(damaged)?;
        self.host.open_domain_key(state, domain_key).await?;
        open_authority(&self.host.hsm, facts)
    }

    pub(crate) async fn issue(
        &self,
        state: &State,
        request: &[u8],
        arn: &PrincipalArn,
        days: u32,
    ) -> Result<IssuedCertificate, KmsError> {
        self.authority(state)
            .await?
            .issue(request, arn, days, &*self.host.entropy, self.host.now())
            .map_err(|e| KmsError::validation(e.to_string()))
    }

    /// Returns a new certificate, followed by the certificates with which callers accept it if they
    /// know only an earlier authority of this Region.
    pub(crate) async fn chain(
        &self,
        state: &State,
        authority: &RegionAuthority,
        certificate: Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let mut opened = Vec::new();
        for former in state.former_authorities().get(&facts.region_id).into_iter().flatten() {
            opened.push(self.open_former(state, former).await?);
        }
        let (entropy, now) = (&*self.host.entropy, self.time_of_issue(state));
        let succession = succession_chain(&opened, authority, entropy, now).map_err(|e| {
            internal_error("a replaced authority failed to certify its successor", &e)
        })?;
        Ok([vec![certificate], succession].concat())
    }

    /// Returns from when the certificates that this node presents are valid. Before it knows Region
    /// time, it has only its own clock, which may be ahead. They must be valid anyway, because the
    /// node needs them to learn Region time.
    pub(super) fn time_of_issue(&self, state: &State) -> Timestamp {
        let now = self.time_of_callers();
        if self.host.node.knows_time() { now } else { state.date().min(now) }
    }

    /// Returns Region time, or the time of a majority of the clocks if that is earlier.
    pub(super) fn time_of_callers(&self) -> Timestamp {
        Timestamp(self.host.now().0 - self.host.node.time_lead_ms().max(0))
    }

    async fn open_former(
        &self,
        state: &State,
        former: &FormerAuthority,
    ) -> Result<RegionAuthority, KmsError> {
        let key = former.private_key.as_ref();
        let domain_key = key.and_then(|key| key.domain_key_id());
        let (Some(key), Some(domain_key)) = (key, domain_key) else {
            return Err(internal_error(
                "a replaced authority's key is damaged",
                &"it names no domain key",
            ));
        };
        self.host.open_domain_key(state, domain_key).await?;
        let key = self.host.hsm.open_authority_key(key).map_err(|e| hsm_error(&e))?;
        Authority::with_key(&former.certificate, key)
            .map_err(|e| internal_error("a replaced authority cannot be opened", &e))
    }

    /// Returns the certificate (DER) of the Region's current authority.
    pub fn ca_certificate(&self, call: &OperatorCall) -> Result<Vec<u8>, KmsError> {
        Ok(call.state.region.as_ref().ok_or_else(not_initialized)?.ca_certificate.clone())
    }

    /// Fails if a replacement of the authority would end certificates that must stay valid. `command` is
    /// the one that asks for it.
    pub(crate) fn check_replacement(
        &self,
        call: &OperatorCall,
        old: OldCertificates,
        command: &str,
    ) -> Result<(), KmsError> {
        const NAMED_MAX: usize = 10;
        let principals = call.state.principals_of_oldest_authority(self.host.now());
        if principals.is_empty() || old == OldCertificates::MayEnd {
            return Ok(());
        }
        let mut named = Vec::from_iter(principals.iter().take(NAMED_MAX).map(ToString::to_string));
        if principals.len() > NAMED_MAX {
            named.push(format!("and {} more", principals.len() - NAMED_MAX));
        }
        let own = match principals.contains(&&call.caller.principal) {
            true => ". You are one of them, so renew your own certificate first",
            false => "",
        };
        Err(invalid_state(format!(
            "nothing was changed, because the Region would drop the oldest of its {FORMER_AUTHORITIES_MAX} former CAs, \
             and lock out certificates of {}: let these callers run `keyward certificate renew --force`, which also \
             updates their CA files, or revoke their certificates. To lock them out, run `keyward {command} --end-old-certificates`{own}",
            named.join(", ")
        )))
    }

    /// Replaces the Region's authority, because the node that is being removed knows its private
    /// key.
    pub(crate) async fn replace_authority(&self, deadline: Duration) -> Result<(), KmsError> {
        if self.credentials.get().is_none() {
            return Ok(());
        }
        let state = self.host.admit(deadline).await?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let (certificate, private_key) = self.new_authority(&state).await?;
        let former = facts.ca_certificate.clone();
        let command = Command::ReplaceAuthority { former, certificate, private_key };
        self.host.change(deadline, command).await?;
        tracing::warn!(
            "the Region's certificate authority was replaced, because a node was removed"
        );
        Ok(())
    }

    /// Creates a successor of the Region's authority. Returns its certificate (DER), and its private
    /// key, sealed under the active domain key.
    pub(crate) async fn new_authority(
        &self,
        state: &State,
    ) -> Result<(Vec<u8>, SealedToken), KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let (entropy, now) = (&*self.host.entropy, self.host.now());
        let is_first = !state.former_authorities().contains_key(&facts.region_id);
        let (region, former) = (facts.region.as_str(), &facts.ca_certificate);
        let domain_key = self.host.active_domain_key(state).await?;
        let (key, private_key) = new_authority_key(&self.host.hsm, domain_key)?;
        let successor = Authority::create_successor(key, region, former, is_first, entropy, now)
            .map_err(|e| internal_error("failed to create a new certificate authority", &e))?;
        Ok((successor.certificate().to_vec(), private_key))
    }
}

/// Generates the key of an authority. Returns its handle, and its sealed form.
///
/// # Errors
/// The domain key is not open in `hsm`.
pub fn new_authority_key(
    hsm: &keyward_hsm::Hsm,
    domain_key: keyward_model::DomainKeyId,
) -> Result<(AuthorityKey, SealedToken), KmsError> {
    let (_, sealed) =
        hsm.generate_region_key(domain_key, RegionKey::Authority).map_err(|e| hsm_error(&e))?;
    Ok((hsm.open_authority_key(&sealed).map_err(|e| hsm_error(&e))?, sealed))
}

/// Opens the authority of a Region whose domain keys are open in `hsm`.
///
/// # Errors
/// Fails if the domain key is not open, or if the private key is invalid.
pub fn open_authority(
    hsm: &keyward_hsm::Hsm,
    facts: &keyward_state::RegionFacts,
) -> Result<RegionAuthority, KmsError> {
    let key = hsm.open_authority_key(&facts.ca_private_key).map_err(|e| hsm_error(&e))?;
    Authority::with_key(&facts.ca_certificate, key)
        .map_err(|e| internal_error("the authority cannot be opened", &e))
}
