//! Counts and logs calls whose caller could not be authenticated.

use keyward_env::LogLimit;
use keyward_model::{ErrorCode, KmsError, Reason};
use keyward_raft::NodeEnv;

use crate::access::call::Caller;
use crate::audit::Trace;
use crate::kms::Kms;

/// The reasons in the metric `keyward_authentication_failures_total`.
pub const AUTHENTICATION_FAILURES: [&str; 11] = [
    "no_signature",
    "malformed_signature",
    "wrong_signature",
    "signature_time",
    "unknown_credential",
    "revoked_credential",
    "expired_certificate",
    "expired_session",
    "disabled_principal",
    "invalid_token",
    "expired_token",
];

impl<E: NodeEnv> Kms<E> {
    /// Counts a call that has failed with `error`, if that is a failure of authentication. Logs at
    /// most one a second, because anybody can cause them at will.
    pub fn count_failed_authentication(
        &self,
        caller: Option<&Caller>,
        trace: &Trace,
        error: &KmsError,
    ) {
        static LIMIT: LogLimit = LogLimit::new();
        let Some(reason) = self.reason(caller, error) else { return };
        metrics::counter!("keyward_authentication_failures_total", "reason" => reason).increment(1);
        if let Some(suppressed) = LIMIT.allow(self.host.boot_now()) {
            let peer = trace.client.as_ref().and_then(|client| client.ip);
            // The error for a stranger can quote its request, and so a misplaced secret.
            let error = caller.map(|_| tracing::field::display(error));
            let peer = peer.map(tracing::field::display);
            tracing::warn!(reason, peer, error, suppressed, "a caller was rejected");
        }
    }

    fn reason(&self, caller: Option<&Caller>, error: &KmsError) -> Option<&'static str> {
        Some(match (error.code, caller) {
            (ErrorCode::MissingAuthenticationTokenException, _) => "no_signature",
            (ErrorCode::IncompleteSignatureException, _) => "malformed_signature",
            (ErrorCode::InvalidSignatureException, _)
                if error.reason() == Reason::SignatureTime =>
            {
                "signature_time"
            }
            (ErrorCode::InvalidSignatureException, _) => "wrong_signature",
            (ErrorCode::ExpiredTokenException, _) => "expired_session",
            (ErrorCode::InvalidIdentityTokenException, _) => "invalid_token",
            (ErrorCode::ExpiredIdentityTokenException, _) => "expired_token",
            (ErrorCode::UnrecognizedClientException, None) => "unknown_credential",
            (ErrorCode::UnrecognizedClientException, Some(caller)) => self.reason_for(caller),
            _ => return None,
        })
    }

    /// Returns why a caller is rejected that has proved that it holds a credential.
    fn reason_for(&self, caller: &Caller) -> &'static str {
        let (state, arn) = (self.host.node.state(), &caller.principal);
        let foreign = state.foreign_principals_named(arn).map(|row| &row.principal);
        let mut named =
            state.principal(arn).map(|own| &**own).into_iter().chain(foreign).peekable();
        if self.host.now() >= caller.not_after {
            "expired_certificate"
        } else if named.peek().is_none() {
            "unknown_credential"
        } else if named.any(|principal| principal.is_disabled()) {
            "disabled_principal"
        } else {
            "revoked_credential"
        }
    }
}
