//! The pages. `routes.rs` has their addresses.

pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod cost;
pub(crate) mod explanation;
pub(crate) mod identities;
pub(crate) mod key;
pub(crate) mod keys;
pub(crate) mod overview;
pub(crate) mod quotas;
pub(crate) mod review;
pub(crate) mod simulator;
