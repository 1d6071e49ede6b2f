//! The policy engine: AWS's policy language, KMS grants, and the rules that combine them. No I/O,
//! no clock and no randomness: callers pass every fact in.
//!
//! * [`Policy::parse`] compiles a document once. [`Policy::forbidden`] reports what a new document
//!   must not have, and [`Policy::lint`] likely mistakes.
//! * [`evaluate()`] decides a [`Request`] without allocating memory.
//! * [`explain()`] gives the same verdict with its reasons.
//! * [`could`] decides whether any request of a caller could be allowed. [`reach()`] does so
//!   without the reasons.
//!
//! Policies and requests are untrusted. The parser limits the wildcard searches of a document, and
//! each decision has a work limit. A request that exceeds the work limit is denied. A [`Budget`]
//! counts the work, and can stop a decision earlier.
//!
//! # Files
//! * `parse.rs` compiles a document into the types of `policy.rs`.
//! * `evaluate.rs` decides, with `condition.rs`, `pattern.rs` and `grant.rs`. `explain.rs` says
//!   why.
//! * `condition_key.rs` lists the condition keys, and `web_identity.rs` and `further_claims.rs` those of tokens.
//! * `lint.rs` finds likely mistakes, with `trust.rs` for web identities.
//! * `forbidden.rs` and `shared_issuers.rs` find what AWS rejects in a new document.

mod action;
mod budget;
mod condition;
mod condition_key;
mod error;
mod evaluate;
mod explain;
mod forbidden;
mod further_claims;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod grant;
mod likeness;
mod lint;
mod matcher;
mod parse;
mod pattern;
mod policy;
mod principal;
mod reach;
mod request;
mod shared_issuers;
#[cfg(test)]
mod tests;
mod text;
mod trust;
mod value;
mod web_identity;

pub use budget::Budget;
pub use condition_key::ConditionKey;
pub use error::{PolicyError, Position};
pub use evaluate::evaluate;
pub use explain::{Explanation, Finding, Side, could, explain};
pub use further_claims::{FurtherClaims, ROLE_AUTHORIZED_BY_IDP};
pub use grant::{GrantConstraint, GrantOperations, GrantSet, GrantTerms, GrantUse};
pub use likeness::Shapes;
pub use lint::Warning;
pub use policy::{Policy, PolicyKind};
pub use principal::{Level, NamedPrincipal, Principal, PrincipalName, is_aws_service};
pub use reach::{Applicable, Reach, applicable, reach};
pub use request::{
    Allowed, Context, Denial, PolicySource, PolicyType, PrincipalPolicies, Request, ResourcePolicy,
    search_steps,
};
pub use text::eq_ignore_case;
pub use trust::TrustedSubject;
pub use value::Value;
pub use web_identity::{ASSUME_ROLE_WITH_WEB_IDENTITY, Claim, WebIdentity, issuer_of};

/// Returns the text of AWS's default key policy, which lets the IAM policies of the account decide.
#[must_use]
pub fn default_key_policy(account: keyward_model::AccountId) -> String {
    format!(
        r#"{{"Version":"2012-10-17","Id":"key-default-1","Statement":[{{"Sid":"Enable IAM User Permissions","Effect":"Allow","Principal":{{"AWS":"arn:aws:iam::{account}:root"}},"Action":"kms:*","Resource":"*"}}]}}"#
    )
}
