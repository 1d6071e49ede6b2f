//! The actions that set and list the limits of services' sessions.

use keyward_api::ActionResponse;
use keyward_api::Operation;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{Done, ScopeOfService, ServiceScopes};
use keyward_model::{KmsError, SERVICE_ARN_PREFIX};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Entity, EntityChange, ServiceScope};

use super::Identities;
use super::context::ActionContext;
use crate::access::service_scope::{allows, needs_context};

fn check_operation(name: &str, has_context_name: bool) -> Result<(), KmsError> {
    use Operation as O;
    let problem = match Operation::named(name) {
        None => "is not an operation of KMS: name one such as Decrypt",
        Some(operation) if operation.rpc().changes => {
            "makes a change that would outlive the session: let the caller make it"
        }
        Some(
            O::Encrypt
            | O::Decrypt
            | O::ReEncrypt
            | O::GenerateDataKey
            | O::GenerateDataKeyWithoutPlaintext
            | O::GenerateDataKeyPair
            | O::GenerateDataKeyPairWithoutPlaintext,
        ) => return Ok(()),
        Some(operation) if has_context_name && needs_context(operation) => {
            "has no encryption context: omit the operation or the context name"
        }
        Some(_) => return Ok(()),
    };
    Err(KmsError::validation(format!("'{name}' {problem}")))
}

impl ActionContext<'_> {
    /// Returns the command for a request of SetServiceScope.
    pub(crate) fn service_scope_command(&self) -> Result<Command, KmsError> {
        let scope = ServiceScope {
            operations: self.request.list(p::Operations).map(str::to_owned).collect(),
            context_name: self.request.get(p::ContextName).map(str::to_owned),
        };
        for name in &scope.operations {
            check_operation(name, scope.context_name.is_some())?;
        }
        let is_restricted = !self.request.flag(p::Unrestricted);
        if !is_restricted && scope != ServiceScope::default() {
            return Err(KmsError::validation("Unrestricted excludes Operations and ContextName"));
        }
        let arn = self.request.text(p::Principal);
        let service = self.state.entity(&self.state.region_id(), arn);
        let service = service.filter(|_| arn.starts_with(SERVICE_ARN_PREFIX)).ok_or_else(|| {
            KmsError::not_found(format!(
                "{arn:.300} is not a service that this Region has registered"
            ))
        })?;
        let change = EntityChange::SetServiceScope(is_restricted.then_some(scope));
        Ok(Command::ChangeEntity { arn: service.arn.clone(), id: service.id.clone(), change })
    }

    pub(crate) fn list_service_scopes(&self) -> Result<ActionResponse, KmsError> {
        let home = |service: &Entity| {
            let mut peers = self.state.peer_regions();
            peers.find(|peer| peer.region_id == service.home).map(|peer| peer.region.as_str())
        };
        let services = self.state.entities_below(SERVICE_ARN_PREFIX.to_owned());
        let sorted = |one: &Entity| format!("{} {}", one.arn, home(one).unwrap_or_default());
        let page = self.page(services.map(|one| (sorted(one), one)), |service| {
            let scope = service.service_scope.as_ref();
            let operations = scope.map(|scope| {
                let allowed = Operation::ALL.iter().filter(|one| allows(scope, **one));
                allowed.map(|one| one.name()).collect::<std::collections::BTreeSet<_>>()
            });
            ScopeOfService {
                arn: service.arn.clone(),
                home_region: home(service).map(str::to_owned),
                unrestricted: scope.is_none(),
                operations: operations.map(|all| all.into_iter().map(str::to_owned).collect()),
                has_default_operations: scope.is_some_and(|scope| scope.operations.is_empty()),
                context_name: scope.and_then(|scope| scope.context_name.clone()),
            }
        })?;
        Ok(ServiceScopes::of(page).into())
    }
}

impl<E: NodeEnv> Identities<E> {
    pub(crate) async fn set_service_scope(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        self.host.change(ctx.deadline, ctx.service_scope_command()?).await.map(|_| Done {}.into())
    }
}
