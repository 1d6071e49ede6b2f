//! Calls the Region as one principal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyward_api::actions::Call;
use keyward_api::actions::{calls, parameters as p};
use keyward_api::responses::OwnPermission;
use keyward_client::Client;
use keyward_commands::Request;
use keyward_env::BoxFuture;

use crate::credentials::{Credential, Profile};
use crate::problem::Problem;

/// A credential during one request.
pub(crate) struct Actor {
    credential: Arc<Credential>,
    pub profile: Profile,
    has_acted: AtomicBool,
}

/// Whether a caller may take an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum May {
    Yes,
    /// Once a second person has approved the call.
    WithApproval,
    /// With the reason.
    No(String),
}

/// What a caller may do, by the names of actions.
pub(crate) struct Permissions(BTreeMap<String, OwnPermission>);

impl Actor {
    pub fn new(credential: Arc<Credential>) -> Self {
        Self { profile: credential.profile(), credential, has_acted: AtomicBool::new(false) }
    }

    pub fn arn(&self) -> &str {
        self.profile.arn.as_deref().unwrap_or("your session")
    }

    /// Returns the client. The page then names this actor.
    pub fn client(&self) -> Result<&Client, Problem> {
        self.has_acted.store(true, Ordering::Relaxed);
        self.credential.client()
    }

    /// Returns the options with which the actor can call other Regions.
    pub fn connect(&self) -> &keyward_terminal::ConnectArgs {
        &self.credential.connect
    }

    pub fn has_acted(&self) -> bool {
        self.has_acted.load(Ordering::Relaxed)
    }

    /// Calls an action of IAM, STS or Keyward.
    pub fn call<A: Call>(
        &self,
        request: Request<A>,
    ) -> BoxFuture<'_, Result<A::Response, Problem>> {
        Box::pin(async move { Ok(self.client()?.act(request).await?) })
    }

    /// Calls an RPC.
    pub async fn rpc<R: keyward_proto::Unary>(&self, request: R) -> Result<R::Response, Problem> {
        Ok(self.client()?.call(request).await?)
    }

    /// Asks which of these actions, such as `kms:DisableKey`, the caller may take. Unlike an
    /// attempt, the question leaves no denial in the audit trail.
    pub async fn permissions(
        &self,
        key: Option<&str>,
        actions: &[&str],
    ) -> Result<Permissions, Problem> {
        let request = Request::new(calls::CheckPermissions).optional(p::KeyId, key);
        let found = self.call(request.list(p::Actions, actions)).await?;
        Ok(Permissions(found.permissions))
    }
}

impl Permissions {
    pub fn of(&self, action: &str) -> May {
        match self.0.get(action) {
            Some(found) if !found.allowed => May::No(found.reason.clone()),
            Some(found) if found.needs_approval => May::WithApproval,
            Some(_) => May::Yes,
            None => May::No(format!("You lack {action}.")),
        }
    }
}

impl May {
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Self::No(_))
    }
}
