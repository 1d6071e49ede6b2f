//! The types of what `proto/` declares about RPCs, and the check of key states.

use std::fmt;

use keyward_model::{ErrorCode, KeyState, KeyUsage, KmsError, Reason};

use crate::generated::{Operation, rpc_at};
use crate::guards::{Approval, Reach, Rehearsal, Subject};

/// The declaration of an RPC in `proto/`.
#[derive(Debug)]
pub struct Rpc {
    /// The service, for example `KeyService`.
    pub service: &'static str,
    /// The method, for example `Encrypt`.
    pub name: &'static str,
    /// Who may call the RPC.
    pub access: Access,
    /// Whether the RPC changes state. If its response is lost, the change may have been made.
    pub changes: bool,
    /// Whether a node serves the RPC without a serving lease.
    pub without_lease: bool,
    /// Whether a backup identity may call the RPC. It may call no other.
    pub backup: bool,
    /// Whether a backup job calls it all the time, so that most of those calls get no record.
    pub polled: bool,
    /// When the two-person rule guards the RPC.
    pub approval: &'static [Approval],
    /// What it changes, if the two-person rule can guard it.
    pub subject: Subject,
    /// Whether a rehearsal serves the RPC.
    pub rehearsal: Rehearsal,
    /// The links that grant it, if it is an operation of the key service.
    pub reach: Reach,
}

impl Rpc {
    /// Finds an RPC by the path of its requests, for example `/keyward.v1.KeyService/Encrypt`.
    #[must_use]
    pub fn at(path: &str) -> Option<&'static Self> {
        rpc_at(path)
    }
}

/// Who may call an RPC. `proto/keyward/options.proto` explains each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Access {
    Nobody,
    KeyAdministrator,
    KeyUser,
    KeyAdministratorOrUser,
    Operator,
    AnyPrincipal,
    Node,
    LinkedRegion,
    Invitation,
    FirstOperator,
}

/// The quota that an operation's calls count against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuotaPool {
    /// A quota that covers only this operation.
    Own,
    /// The quota that all cryptographic operations with one type of key share.
    Crypto,
}

/// How a node serves an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plane {
    /// A cryptographic operation. The node that receives the call serves it from memory.
    Use,
    /// An operation that reads metadata, for example of a key or an alias.
    Read,
    /// An operation that changes a key, an alias or a tag, with a Raft command.
    Manage,
}

impl Operation {
    /// Returns the operation with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|operation| operation.name() == name)
    }

    /// Returns the name as AWS writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.rpc().name
    }

    /// Returns the actions in policies that the operation needs. Only ReEncrypt has two.
    #[must_use]
    pub fn actions(self) -> Vec<&'static str> {
        match self {
            Self::ReEncrypt => vec!["kms:ReEncryptFrom", "kms:ReEncryptTo"],
            _ => vec![self.action()],
        }
    }

    /// Returns whether a key's KMIP clients may call the operation, unless a policy denies it.
    #[must_use]
    pub const fn is_open_to_clients(self) -> bool {
        self.is_only_for_clients()
            || matches!(self, Self::CreateObject | Self::DescribeObject | Self::ListObjects)
    }

    /// Returns whether nobody else may call it, whatever the policies allow.
    #[must_use]
    pub const fn is_only_for_clients(self) -> bool {
        matches!(
            self,
            Self::OpenObject
                | Self::EncryptWithObject
                | Self::DecryptWithObject
                | Self::UpdateObject
                | Self::DestroyObject
        )
    }

    /// Returns whether the operation concerns objects, or their clients.
    #[must_use]
    pub const fn is_about_objects(self) -> bool {
        self.is_open_to_clients()
            || matches!(
                self,
                Self::RestoreObject
                    | Self::AddKmipClient
                    | Self::RemoveKmipClient
                    | Self::ListKmipClients
            )
    }

    /// Returns how a node serves the operation.
    #[must_use]
    pub const fn plane(self) -> Plane {
        match self.rpc() {
            Rpc { access: Access::KeyUser, .. } => Plane::Use,
            Rpc { changes: true, .. } => Plane::Manage,
            _ => Plane::Read,
        }
    }
}

/// The text with which a request names a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyName<'a> {
    /// A key id, key ARN, alias name or alias ARN.
    pub text: &'a str,
    /// The member of the request that has the text, for error messages.
    pub member: &'static str,
    /// Whether the operation accepts an alias here.
    pub alias: bool,
}

/// A [`Response`](crate::Response) belongs to another operation than the caller expects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrongResponse;

impl fmt::Display for WrongResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the response belongs to another operation")
    }
}

impl std::error::Error for WrongResponse {}

/// Returns AWS's error if the usage of the key does not allow the operation.
pub fn check_usage(operation: Operation, usage: KeyUsage, key_arn: &str) -> Result<(), KmsError> {
    if operation.usage().is_none_or(|needed| needed == usage) {
        return Ok(());
    }
    Err(KmsError::new(
        ErrorCode::InvalidKeyUsageException,
        format!("{key_arn} key usage is {usage} which is not valid for {}.", operation.name()),
    ))
}

/// Returns AWS's error if the state of the key does not allow the operation.
pub fn check_state(operation: Operation, state: KeyState, key_arn: &str) -> Result<(), KmsError> {
    let allowed = operation.states();
    if allowed.is_empty() || allowed.contains(&state) {
        return Ok(());
    }
    let (code, problem) = match state {
        _ if operation == Operation::CancelKeyDeletion => {
            (ErrorCode::KMSInvalidStateException, "is not pending deletion")
        }
        KeyState::Disabled => (ErrorCode::DisabledException, "is disabled."),
        KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => {
            (ErrorCode::KMSInvalidStateException, "is pending deletion.")
        }
        KeyState::PendingImport => (ErrorCode::KMSInvalidStateException, "is pending import."),
        KeyState::Unavailable => (ErrorCode::KMSInvalidStateException, "is unavailable."),
        KeyState::Creating => (ErrorCode::KMSInvalidStateException, "is creating."),
        // Only CancelKeyDeletion rejects enabled keys, and it has its own message above.
        KeyState::Updating | KeyState::Enabled => {
            (ErrorCode::KMSInvalidStateException, "is updating.")
        }
    };
    let reason = match state {
        _ if operation == Operation::CancelKeyDeletion => Reason::Plain,
        KeyState::PendingDeletion | KeyState::PendingReplicaDeletion => Reason::PendingDeletion,
        KeyState::PendingImport => Reason::PendingImport,
        KeyState::Unavailable => Reason::StoreDisconnected,
        _ => Reason::Plain,
    };
    Err(KmsError::new(code, format!("{key_arn} {problem}")).because(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of the developer guide, row by row. The columns are Enabled, Disabled,
    /// PendingDeletion and PendingReplicaDeletion, Creating, Updating, PendingImport.
    #[test]
    fn state_table_matches_the_developer_guide() {
        use ErrorCode::{DisabledException as D, KMSInvalidStateException as S};
        let table = [
            ("DescribeKey", [None, None, None, None, None, None]),
            ("ListAliases", [None, None, None, None, None, None]),
            ("ListResourceTags", [None, None, None, None, None, None]),
            ("DeleteAlias", [None, None, None, None, None, None]),
            ("Encrypt", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("Decrypt", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("ReEncrypt", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GenerateDataKey", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GenerateDataKeyWithoutPlaintext", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("CreateAlias", [None, None, Some(S), None, None, None]),
            ("UpdateAlias", [None, None, Some(S), None, None, None]),
            ("TagResource", [None, None, Some(S), None, None, None]),
            ("UntagResource", [None, None, Some(S), None, None, None]),
            ("UpdateKeyDescription", [None, None, Some(S), None, None, None]),
            ("EnableKey", [None, None, Some(S), Some(S), Some(S), Some(S)]),
            // AWS rejects DisableKey while a key is updating. In Keyward a key can stay in this
            // state for as long as the link between two Regions is down. An administrator must be
            // able to disable the key during that time.
            ("DisableKey", [None, None, Some(S), Some(S), None, Some(S)]),
            // In PendingImport, these two fail because of the origin of the key, not its state.
            ("EnableKeyRotation", [None, Some(D), Some(S), Some(S), None, None]),
            ("DisableKeyRotation", [None, Some(D), Some(S), Some(S), None, None]),
            ("GetKeyRotationStatus", [None, None, None, None, None, None]),
            ("RotateKeyOnDemand", [None, Some(D), Some(S), Some(S), Some(S), Some(S)]),
            ("ListKeyRotations", [None, None, None, None, None, None]),
            ("ScheduleKeyDeletion", [None, None, Some(S), None, Some(S), None]),
            ("CancelKeyDeletion", [Some(S), Some(S), None, Some(S), Some(S), Some(S)]),
            ("GetKeyLastUsage", [None, None, None, None, None, None]),
            ("GetKeyDeletionStatus", [None, None, None, None, None, None]),
            ("CreateKey", [None, None, None, None, None, None]),
            ("ListKeys", [None, None, None, None, None, None]),
            ("GenerateRandom", [None, None, None, None, None, None]),
            ("ReplicateKey", [None, Some(D), Some(S), Some(S), Some(S), Some(S)]),
            ("UpdatePrimaryRegion", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GetKeyReplicationStatus", [None, None, None, None, None, None]),
            ("WaitForChange", [None, None, None, None, None, None]),
            ("GenerateDataKeyPair", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            (
                "GenerateDataKeyPairWithoutPlaintext",
                [None, Some(D), Some(S), Some(S), None, Some(S)],
            ),
            ("Sign", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("Verify", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GenerateMac", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("VerifyMac", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("DeriveSharedSecret", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("Encapsulate", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("Decapsulate", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GetPublicKey", [None, None, Some(S), Some(S), None, None]),
            ("GetParametersForImport", [None, None, Some(S), Some(S), Some(S), None]),
            ("ImportKeyMaterial", [None, None, Some(S), Some(S), None, None]),
            ("DeleteImportedKeyMaterial", [None, None, None, Some(S), Some(S), None]),
            ("PutKeyPolicy", [None, None, None, None, None, None]),
            ("ListGrants", [None, None, None, None, None, None]),
            ("ListRetirableGrants", [None, None, None, None, None, None]),
            ("RetireGrant", [None, None, None, None, None, None]),
            ("RevokeGrant", [None, None, None, None, None, None]),
            ("CreateGrant", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("GetKeyPolicy", [None, None, None, None, None, None]),
            ("ListKeyPolicies", [None, None, None, None, None, None]),
            ("CreateCustomKeyStore", [None, None, None, None, None, None]),
            ("DescribeCustomKeyStores", [None, None, None, None, None, None]),
            ("ConnectCustomKeyStore", [None, None, None, None, None, None]),
            ("DisconnectCustomKeyStore", [None, None, None, None, None, None]),
            ("UpdateCustomKeyStore", [None, None, None, None, None, None]),
            ("DeleteCustomKeyStore", [None, None, None, None, None, None]),
            ("CreateObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("DescribeObject", [None, None, None, None, None, None]),
            ("ListObjects", [None, None, None, None, None, None]),
            ("UpdateObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("DestroyObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("RestoreObject", [None, None, Some(S), Some(S), None, Some(S)]),
            ("OpenObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("EncryptWithObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("DecryptWithObject", [None, Some(D), Some(S), Some(S), None, Some(S)]),
            ("AddKmipClient", [None, None, Some(S), Some(S), None, Some(S)]),
            ("RemoveKmipClient", [None, None, None, None, None, None]),
            ("ListKmipClients", [None, None, None, None, None, None]),
        ];
        // Rotation and import fail in Unavailable too, but because of the origin of the key.
        let fails_if_unavailable = |operation: Operation| {
            use Operation::{CancelKeyDeletion, ReplicateKey, UpdatePrimaryRegion};
            (operation.plane() == Plane::Use && operation.has_key())
                || (operation.is_about_objects() && !operation.states().is_empty())
                || matches!(operation, CancelKeyDeletion | ReplicateKey | UpdatePrimaryRegion)
        };
        assert_eq!(table.len(), Operation::ALL.len());
        for (name, row) in table {
            let operation = *Operation::ALL.iter().find(|o| o.name() == name).expect(name);
            let [enabled, disabled, pending, creating, updating, import] = row;
            let unavailable = fails_if_unavailable(operation).then_some(S);
            let row =
                [enabled, disabled, pending, creating, updating, pending, import, unavailable];
            for (state, expected) in KeyState::ALL.into_iter().zip(row) {
                let got = check_state(operation, state, "arn:x").err().map(|e| e.code);
                assert_eq!(got, expected, "{name} in {state:?}");
            }
        }
    }
}
