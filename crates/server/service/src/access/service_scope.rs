//! Enforces the limits of a service's registration on its sessions.

use keyward_api::{Operation, Plane, Request, Value as Member};
use keyward_model::{KmsError, SERVICE_ARN_PREFIX};
use keyward_state::{ServiceScope, SessionKind};

use super::authorize::Requester;

/// Returns whether the sessions of a service with these limits may call the operation.
pub(crate) fn allows(scope: &ServiceScope, operation: Operation) -> bool {
    match scope.operations.is_empty() {
        true => {
            operation.plane() == Plane::Use
                || matches!(operation, Operation::DescribeKey | Operation::GetPublicKey)
        }
        false => scope.operations.contains(operation.name()),
    }
}

/// Returns whether a required context name applies to the operation.
pub(crate) fn needs_context(operation: Operation) -> bool {
    operation.plane() == Plane::Use && operation != Operation::GenerateRandom
}

fn has_context_name(request: &Request, name: &str) -> bool {
    match (request, request.member("encryptionContext")) {
        (Request::ReEncrypt(r), _) => {
            r.source_encryption_context.contains_key(name)
                && r.destination_encryption_context.contains_key(name)
        }
        (_, Some(Member::Map(context))) => context.contains_key(name),
        _ => false,
    }
}

/// Denies a call of a service's session that the service's present limits do not allow.
pub(crate) fn check(requester: &Requester<'_>, request: &Request) -> Result<(), KmsError> {
    let service = match requester.identity.session().map(|session| (session, &session.kind)) {
        Some((_, SessionKind::Forwarded { service, .. })) => service,
        Some((session, SessionKind::Service { .. })) => &session.principal,
        _ => return Ok(()),
    };
    let entity = requester.state.entity(&service.home, service.arn.as_str());
    let Some(scope) = entity.and_then(|entity| entity.service_scope.as_ref()) else {
        return Ok(());
    };
    let operation = request.operation();
    let problem = match &scope.context_name {
        _ if !allows(scope, operation) => format!("does not list {}", operation.name()),
        Some(name) if needs_context(operation) && !has_context_name(request, name) => {
            format!("requires the name {name} in the encryption context")
        }
        _ => return Ok(()),
    };
    let name = service.arn.as_str().trim_start_matches(SERVICE_ARN_PREFIX);
    Err(requester.denied(
        operation.action(),
        request.key().map_or("*", |key| key.text),
        &format!("because the registration of {name} {problem} (`keyward service restrict`)"),
    ))
}
