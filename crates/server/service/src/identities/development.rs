//! Credentials that exist only under `keyward dev`: the fixed access key, and certificates that are
//! renewed without a caller.
//!
//! The fixed access key is never stored. It is in the memory of a process that asked for it, where
//! it stands for a stored access key. So no snapshot, link or data directory takes it elsewhere.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use keyward_hsm::CallerSecret;
use keyward_model::{KmsError, PrincipalArn};
use keyward_raft::NodeEnv;
use keyward_state::{Command, State};

use super::Identities;
use super::access_keys::AccessKeyUse;
use crate::access::call::Caller;
use crate::emulation::is_development;
use crate::errors::hsm_error;

/// The id and the secret of the fixed access key. Generated ids are longer.
pub const FIXED_ACCESS_KEY: (&str, &str) = ("test", "test");

/// The fixed access key on one node.
#[derive(Default)]
pub(super) struct FixedAccessKey {
    /// The principal for which it signs. Without one, the access key does not exist.
    principal: OnceLock<PrincipalArn>,
    open: ArcSwapOption<AccessKeyUse>,
}

impl<E: NodeEnv> Identities<E> {
    /// Lets the fixed access key stand for the oldest enabled access key of a principal, until this
    /// process ends. It has no effect in a production Region.
    pub fn accept_fixed_access_key(&self, principal: PrincipalArn) {
        self.access_keys.fixed.principal.get_or_init(|| principal);
    }

    /// Returns whether this node takes what emulators take.
    pub fn emulates(&self) -> bool {
        self.host.emulation.get().is_some()
    }

    /// Returns whether this node serves requests that are signed for any Region.
    pub fn accepts_any_credentials(&self) -> bool {
        self.host.emulation.get().is_some_and(|it| it.accepts_any_credentials)
    }

    /// Returns for whom an access key stands whose signature does not matter. Those that the Region
    /// knows are always verified, so that tests can see them fail.
    pub async fn caller_of_any_key(&self, id: &str) -> Result<Option<Arc<Caller>>, KmsError> {
        if !self.accepts_any_credentials() {
            return Ok(None);
        }
        let state = self.host.admit(self.host.step_deadline()).await?;
        if state.access_key(id).is_some() {
            return Ok(None);
        }
        Ok(self.find_fixed_access_key(&state).await?.map(|key| key.caller))
    }

    pub(super) async fn find_fixed_access_key(
        &self,
        state: &State,
    ) -> Result<Option<AccessKeyUse>, KmsError> {
        let fixed = &self.access_keys.fixed;
        let Some(principal) = fixed.principal.get().filter(|_| is_development(state)) else {
            return Ok(None);
        };
        let keys = state.access_keys_of(state.region_id(), principal.as_str());
        let Some(key) = keys.filter(|key| key.active).min_by_key(|key| key.created) else {
            return Ok(None);
        };
        let is_current = |open: &Arc<AccessKeyUse>| open.caller.access_key_id() == Some(&*key.id);
        if let Some(open) = fixed.open.load_full().filter(is_current) {
            return Ok(Some(AccessKeyUse::clone(&open)));
        }
        let (hsm, domain_key) = (&self.host.hsm, self.host.active_domain_key(state).await?);
        let secret = hsm
            .seal_secret(
                domain_key,
                keyward_hsm::Purpose::Caller(CallerSecret::AccessKey),
                FIXED_ACCESS_KEY.1.as_bytes(),
            )
            .and_then(|sealed| hsm.open_access_key(&sealed))
            .map_err(|e| hsm_error(&e))?;
        let caller = Arc::new(Caller::of_stored_key(key));
        let open = AccessKeyUse { secret: Some(Arc::new(secret)), home: None, caller };
        fixed.open.store(Some(Arc::new(open.clone())));
        Ok(Some(open))
    }

    /// Issues and registers a certificate for an existing principal of a development Region, whose
    /// previous one may have expired. Returns it as DER.
    pub async fn issue_development_certificate(
        &self,
        arn: &PrincipalArn,
        signing_request: &[u8],
        days: u32,
    ) -> Result<Vec<u8>, KmsError> {
        self.host.audit.check()?;
        let state = self.host.admit(self.host.step_deadline()).await?;
        if !is_development(&state) {
            return Err(KmsError::validation("this is not a development Region"));
        }
        let issued = self.certificates.issue(&state, signing_request, arn, days).await?;
        let (serial, not_after) = (issued.serial, issued.not_after);
        let command = Command::AddCertificate { arn: arn.clone(), serial, not_after };
        self.host.change(self.host.step_deadline(), command).await?;
        let details = [("principalArn", keyward_audit::Value::Str(arn.as_str()))];
        let event = "RenewDevelopmentCertificate";
        self.host.audit.required_event(self.host.env(), event, "", &details).await?;
        Ok(issued.certificate)
    }
}
