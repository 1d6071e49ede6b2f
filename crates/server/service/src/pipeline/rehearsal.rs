//! Decides which calls a rehearsal refuses.
//!
//! Its node has no connection to other Regions, key stores or issuers. So the calls of KMS and IAM
//! cannot leave it, and those that would try get the reason here. Operators can let state out in
//! other ways, so each of their changes declares whether its effects stay in the rehearsal.

use keyward_api::guards::Rehearsal;
use keyward_model::KmsError;

use super::metrics::CallName;

/// Fails if a rehearsal does not serve the call.
#[cold]
pub(super) fn confine(name: CallName) -> Result<(), KmsError> {
    let (name, rehearsal) = match name {
        CallName::Rpc(rpc) => (rpc.name, rpc.rehearsal),
        CallName::Operation(operation) => (operation.rpc().name, operation.rpc().rehearsal),
        CallName::Action(action) => (action.permission, action.guards.rehearsal),
    };
    let why = match rehearsal {
        Rehearsal::Served => return Ok(()),
        Rehearsal::LeavesTheNode => {
            "it stays one node without links, keeps its root, and is never backed up"
        }
        Rehearsal::ContactsAStore => "it contacts no custom key store",
        Rehearsal::ContactsARegion => "it contacts no other Region",
        Rehearsal::ContactsAnIssuer => {
            "it contacts no issuer, and accepts only credentials of its own"
        }
    };
    Err(KmsError::unsupported(format!(
        "this Region is a rehearsal, which refuses {name}: {why}. If you meant the real Region, \
         check the endpoint"
    )))
}
