//! Calls the Region as one principal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keyward_client::Client;
use keyward_commands::Request;
use serde_json::Value;

use crate::credentials::{Credential, Profile};
use crate::problem::Problem;

/// Calls an RPC that changes nothing, as in `ask!(actor, key.describe_key, request).await`.
macro_rules! ask {
    ($actor:expr, $service:ident.$method:ident, $request:expr) => {
        call!(Safe, $actor, $service.$method, $request)
    };
}

/// Like `ask!`, for an RPC that changes something.
macro_rules! change {
    ($actor:expr, $service:ident.$method:ident, $request:expr) => {
        call!(IfUnsent, $actor, $service.$method, $request)
    };
}

macro_rules! call {
    ($retry:ident, $actor:expr, $service:ident.$method:ident, $request:expr) => {{
        let (actor, request): (&$crate::actor::Actor, _) = ($actor, $request);
        let call: keyward_env::BoxFuture<'_, Result<_, $crate::problem::Problem>> =
            Box::pin(async move {
                let retry = keyward_client::Retry::$retry;
                let client = actor.client()?;
                Ok(client
                    .$service(retry, request, |mut c, r| async move { c.$method(r).await })
                    .await?)
            });
        call
    }};
}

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
pub(crate) struct Permissions(Value);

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

    pub fn has_acted(&self) -> bool {
        self.has_acted.load(Ordering::Relaxed)
    }

    /// Calls an action of IAM, STS or Keyward.
    pub fn call(&self, request: Request) -> keyward_env::BoxFuture<'_, Result<Value, Problem>> {
        Box::pin(async move {
            let (action, parameters): (String, BTreeMap<_, _>) = request.into_parts();
            let json = self.client()?.call_action(&action, parameters).await?;
            serde_json::from_str(&json).map_err(Problem::unreadable)
        })
    }

    /// Asks which of these actions, such as `kms:DisableKey`, the caller may take. Unlike an
    /// attempt, the question leaves no denial in the audit trail.
    pub async fn permissions(
        &self,
        key: Option<&str>,
        actions: &[&str],
    ) -> Result<Permissions, Problem> {
        let request = Request::new("CheckPermissions").optional("KeyId", key);
        let mut found = self.call(request.list("Actions", actions)).await?;
        Ok(Permissions(found["Permissions"].take()))
    }
}

impl Permissions {
    pub fn of(&self, action: &str) -> May {
        let found = &self.0[action];
        match found["Allowed"].as_bool() {
            Some(true) if found["NeedsApproval"] == true => May::WithApproval,
            Some(true) => May::Yes,
            _ => May::No(
                found["Reason"].as_str().map_or(format!("You lack {action}."), str::to_owned),
            ),
        }
    }
}

impl May {
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Self::No(_))
    }
}
