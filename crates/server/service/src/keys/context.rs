//! The context of a call of KMS.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::Operation;
use keyward_model::{KeyArn, KmsError, Region};
use keyward_state::{Key, State};

use crate::access::authorize::{Decisions, Requester};
use crate::access::call::CallRequest;
use crate::errors::internal_error;
use crate::resolve::KeyResolver;

/// The context of a call: the authenticated caller, and the state on which the call is decided,
/// which does not change meanwhile.
pub(crate) struct CallContext<'a> {
    pub(crate) state: &'a State,
    pub(crate) region: &'a Region,
    pub(crate) requester: Requester<'a>,
    pub(crate) request: &'a Arc<CallRequest>,
    /// Receives the reasons for the authorization.
    pub(crate) decisions: &'a Decisions,
    pub(crate) operation: Operation,
    pub(crate) request_id: &'a [u8; 16],
    pub(crate) deadline: Duration,
    pub(crate) key: Option<PermittedKey>,
    pub(crate) ciphertext_key: Option<PermittedKey>,
}

impl<'a> CallContext<'a> {
    /// Returns the key that the request names.
    pub(crate) fn key(&self) -> Result<&PermittedKey, KmsError> {
        self.key.as_ref().ok_or_else(|| undeclared(self.operation))
    }

    /// Returns the key of the ciphertext in the request.
    pub(crate) fn ciphertext_key(&self) -> Result<&PermittedKey, KmsError> {
        self.ciphertext_key.as_ref().ok_or_else(|| undeclared(self.operation))
    }

    pub(crate) fn resolver(&self) -> KeyResolver<'a> {
        KeyResolver { state: self.state, region: self.region, account: self.requester.account() }
    }
}

/// A key that the caller is authorized to use or manage, and its ARN.
pub(crate) struct PermittedKey {
    pub(crate) key: Arc<Key>,
    pub(crate) arn: KeyArn,
    /// Whether a policy has tested when the key was last used.
    pub(crate) tests_last_use: bool,
}

impl PermittedKey {
    /// Returns the key, for an operation that keys in custom key stores lack.
    pub(crate) fn outside_stores(&self) -> Result<&Self, KmsError> {
        match self.key.store {
            Some(_) => Err(self.key.wrong_origin(self.arn.as_str())),
            None => Ok(self),
        }
    }
}

/// Creates the error for a handler that uses a key which its operation does not declare.
fn undeclared(operation: Operation) -> KmsError {
    internal_error("an operation does not declare the key that it uses", &operation.name())
}
