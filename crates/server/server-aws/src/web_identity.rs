//! Recognizes AssumeRoleWithWebIdentity. The action is named in the body, so a stranger's body must
//! be read.

use std::sync::Arc;

use http::request::Parts;
use keyward_connection::{ConnectionLimits, IdentityLimits, Reservation, Resource};
use keyward_model::KmsError;
use keyward_model::limits::REQUEST_BYTES_MAX;

use crate::action_names::aws_action;
use crate::body::RequestBody;
use crate::query::is_well_addressed;
use crate::request::throttled;
use crate::sigv4::{Service, X_AMZ_TARGET};

pub(crate) const ACTION: &str = "AssumeRoleWithWebIdentity";
/// The largest body that counts only against its address. Ordinary tokens fit, so no flood of large
/// requests keeps them out.
const SMALL_BODY_BYTES: usize = 8 * 1024;
/// The large bodies of all unauthenticated clients share the memory limit of one client. A single
/// address can use one of this many equal parts of it.
const PARTS: usize = 4;

/// Returns whether a request with this head can be a call of the action.
pub(crate) fn may_be_called_by(head: &Parts) -> bool {
    !head.headers.contains_key(X_AMZ_TARGET)
        && is_well_addressed(head)
        && Service::of_request(head) == Service::Sts
}

/// Returns whether a form-encoded request calls AssumeRoleWithWebIdentity.
pub(crate) fn is_called_by(form: &[u8]) -> bool {
    aws_action(Service::Sts, form).is_some_and(|(name, _)| name == ACTION)
}

/// Receives a body that was not read for a signature. Returns the further memory that it counts for.
pub(crate) async fn receive(
    body: &mut RequestBody,
    (address, all): (&Arc<IdentityLimits>, &ConnectionLimits),
) -> Result<Option<(Reservation, Reservation)>, KmsError> {
    let (size, mut memory) = (body.unread_bytes(), None);
    if size > SMALL_BODY_BYTES && size <= REQUEST_BYTES_MAX {
        let own = address.reserve(Resource::RequestBytes, (PARTS - 1) * size);
        let both = own.zip(all.of("strangers".to_owned()).reserve(Resource::RequestBytes, size));
        memory = Some(both.ok_or_else(|| throttled("too many large requests are in progress"))?);
    }
    body.receive(address).await.map(|()| memory)
}
