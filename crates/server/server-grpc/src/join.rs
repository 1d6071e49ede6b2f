//! `keyward.v1.JoinService`: translates between its messages and the service.

use keyward_model::{ErrorCode, KmsError};
use keyward_proto::v1;
use keyward_service::OperatorCall;
use keyward_state::{InvitationId, RegionVersion};

use crate::adapters::{Handled, Handlers};

/// Returns the error for a caller without an invitation.
pub(crate) fn not_invited() -> KmsError {
    let why = "only the certificate of an invitation may call JoinService: use `keyward cluster \
               join`";
    KmsError::new(ErrorCode::AccessDeniedException, why)
}

impl Handlers {
    pub async fn join(
        &self,
        call: OperatorCall<InvitationId>,
        r: &v1::JoinRequest,
    ) -> Handled<v1::JoinResponse> {
        let csr = &r.certificate_signing_request;
        let newest = u8::try_from(r.newest_region_version).unwrap_or(u8::MAX);
        let newest = RegionVersion::new(newest);
        self.kms.cluster.check_machine(r.clock_ms, r.lease_ms, r.root_id.as_deref())?;
        let joined = self.kms.cluster.join(call, csr, r.address.clone(), newest, &r.pad).await?;
        Ok(v1::JoinResponse { node_id: joined.node, certificate: joined.certificate })
    }

    pub async fn enter(&self, call: OperatorCall<InvitationId>) -> Handled<v1::EnterResponse> {
        Ok(v1::EnterResponse { node_id: self.kms.cluster.enter(call).await? })
    }
}
