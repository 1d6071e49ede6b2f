//! The rows that decide who may do what (`docs/govern/policies.md`), with their indexes and
//! queries.

mod ancestor;
mod approval;
mod aws_policies;
mod break_glass;
mod built_in;
mod document;
mod entity;
mod grant;
mod oidc_provider;
mod policy_change;
mod service_scope;
mod session;
mod web_identity;
mod web_sessions;

pub use ancestor::{Ancestor, Credential};
pub use approval::{Approval, ApprovalRule, ApprovalStatus, ApproverProof};
pub use break_glass::{
    BREAK_GLASS_ROLE, BreakGlass, BreakGlassChange, BreakGlassOpening, Consent, Keepers, Openers,
};
pub use built_in::{BUILT_IN_PREFIX, built_in_policies, is_later_built_in};
pub(crate) use built_in::{kinds_of_policies, policies_of_kinds};
pub use document::{BoundPolicy, Document, closed_key_policy, default_key_policy};
pub(crate) use entity::{Entities, REGION_ENTITY_BYTES_MAX};
pub use entity::{Entity, EntityChange, PolicyVersion};
pub(crate) use grant::Grants;
pub use grant::{Grant, GrantId};
pub(crate) use oidc_provider::PROVIDERS_PER_ACCOUNT_MAX;
pub use oidc_provider::{OidcProvider, ProviderChange};
pub use policy_change::PolicyChange;
pub use service_scope::ServiceScope;
pub use session::EXPIRED_SESSION_KEPT_MS;
pub use session::{NewSession, PrincipalRef, Session, SessionKind};
pub(crate) use session::{SESSION_BYTES_MAX, Sessions};

/// The id of the Region that created a row: its home Region.
pub type HomeId = [u8; 16];
pub use web_identity::WebIdentity;
