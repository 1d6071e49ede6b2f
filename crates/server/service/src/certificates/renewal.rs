//! Renewal of callers' certificates. A caller authenticates with the certificate that it has.

use std::time::Duration;

use keyward_authority::{IssuedCertificate, Issuer};
use keyward_model::limits::CERTIFICATE_DAYS;
use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_raft::NodeEnv;

use super::Certificates;
use super::families::family_lifetime;
use crate::access::call::OperatorCall;
use crate::errors::not_initialized;

impl<E: NodeEnv> Certificates<E> {
    /// Issues the next certificate of a caller, for the key of a signing request. Also returns the
    /// certificate of the Region's authority, which may have been replaced.
    pub async fn renew_certificate(
        &self,
        call: OperatorCall,
        signing_request: &[u8],
        valid: Duration,
    ) -> Result<(IssuedCertificate, Vec<u8>), KmsError> {
        if valid > Duration::from_secs(u64::from(*CERTIFICATE_DAYS.end()) * 86_400)
            || valid.is_zero()
        {
            return Err(KmsError::validation(format!(
                "the validity of a certificate must be positive, and at most {} days",
                CERTIFICATE_DAYS.end()
            )));
        }
        let state = &call.state;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let now = self.host.now();
        if call.caller.issuer != Issuer::Own {
            return Err(KmsError::new(
                ErrorCode::UnsupportedOperationException,
                "this Region did not issue the certificate: renew it where it was issued",
            ));
        }
        let arn = call.caller.principal.clone();
        let lifetime = family_lifetime(&call, now);
        let valid =
            lifetime.map_or(valid, |seconds| valid.min(Duration::from_secs(seconds.into())));
        let not_after = Timestamp(now.0 + i64::try_from(valid.as_millis()).unwrap_or(0));
        let issued = self
            .authority(state)
            .await?
            .issue_until(signing_request, &arn, not_after, &*self.host.entropy, now)
            .map_err(|e| KmsError::validation(e.to_string()))?;
        self.host.change(call.deadline, self.renewing_command(&call, &issued, lifetime)).await?;
        Ok((issued, facts.ca_certificate.clone()))
    }
}
