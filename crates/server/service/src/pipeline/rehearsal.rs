//! Decides which calls a rehearsal refuses.
//!
//! Its node has no connection to other Regions, key stores or issuers. So the calls of KMS and IAM
//! cannot leave it, and those that would try get the reason here. Operators can let state out in
//! other ways, so they may only read, unless [`ALLOWED_RPCS`] lists the call.

use keyward_api::Operation;
use keyward_api::actions::Handler;
use keyward_model::KmsError;

use super::metrics::CallName;

/// The changes, and the calls of backup jobs, whose effects stay in the rehearsal.
const ALLOWED_RPCS: [&str; 21] = [
    "CallAction",
    "CreatePrincipal",
    "IssueCertificate",
    "RenewCertificate",
    "RevokeCertificate",
    "DisablePrincipal",
    "EnablePrincipal",
    "CreateAccessKey",
    "SetAccessKeyStatus",
    "DeleteAccessKey",
    "GetCaCertificate",
    "GetAuditHeads",
    "QueryAuditTrail",
    "VerifyAuditTrail",
    "SetQuota",
    "DeleteQuota",
    "ApplyQuotaProfile",
    "SetBudget",
    "FinalizeUpgrade",
    "RotateDomainKey",
    "AdvanceClock",
];

/// Fails if a rehearsal does not serve the call.
#[cold]
pub(super) fn confine(name: CallName) -> Result<(), KmsError> {
    let (name, why) = match name {
        CallName::Rpc(rpc) if (rpc.changes || rpc.backup) && !ALLOWED_RPCS.contains(&rpc.name) => {
            (rpc.name, "it stays one node without links, keeps its root, and is never backed up")
        }
        CallName::Operation(
            operation @ (Operation::CreateCustomKeyStore
            | Operation::UpdateCustomKeyStore
            | Operation::ConnectCustomKeyStore),
        ) => (operation.name(), "it contacts no custom key store"),
        CallName::Operation(
            operation @ (Operation::ReplicateKey | Operation::UpdatePrimaryRegion),
        ) => (operation.name(), "it contacts no other Region"),
        CallName::Action(action) if action.handler == Handler::AssumeRoleWithWebIdentity => {
            (action.permission, "it contacts no issuer, and accepts only credentials of its own")
        }
        _ => return Ok(()),
    };
    Err(KmsError::unsupported(format!(
        "this Region is a rehearsal, which refuses {name}: {why}. If you meant the real Region, \
         check the endpoint"
    )))
}

#[cfg(test)]
mod tests {
    use keyward_api::RPCS;

    use super::*;

    #[test]
    fn each_allowed_name_is_an_rpc_that_would_be_refused() {
        for name in ALLOWED_RPCS {
            let rpc = RPCS.iter().find(|rpc| rpc.name == name).expect(name);
            assert!(rpc.changes || rpc.backup, "{name}");
            assert!(confine(CallName::Rpc(rpc)).is_ok(), "{name}");
        }
    }
}
