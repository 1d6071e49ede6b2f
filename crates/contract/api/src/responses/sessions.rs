//! The responses about sessions and services.

use super::SecretText;

objects! {
    CallerIdentity { arn: String, user_id: String, account: String }

    SessionCredentials {
        access_key_id: String,
        secret_access_key: SecretText,
        session_token: SecretText,
        expiration: Option<String>,
    }

    AssumedRoleUser { arn: String, assumed_role_id: String }

    /// A new session. One that is neither a user's nor an assumed role's has `arn`.
    IssuedSession { credentials: SessionCredentials } + if_any {
        assumed_role_user: AssumedRoleUser,
        arn: String,
        subject_from_web_identity_token: String,
        audience: String,
        provider: String,
        packed_policy_size: usize,
    }

    DeniedResource { resource: String, message: String }

    /// The result of an authorization. With the status `Valid`, it has the signer and its denials.
    /// Otherwise it has a message.
    Authorization { status: String } + if_any {
        message: String,
        arn: String,
        account: String,
        denials: Vec<DeniedResource>,
    }

    ScopeOfService {
        arn: String,
        home_region: Option<String>,
        unrestricted: bool,
        operations: Option<Vec<String>>,
        has_default_operations: bool,
        context_name: Option<String>,
    }
}

lists! { ServiceScopes.services: ScopeOfService; }
