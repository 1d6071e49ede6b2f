//! Applies the commands about identities.

mod access_keys;
pub(crate) mod approvals;
mod break_glass;
pub(crate) mod ended_rows;
mod entities;
pub(crate) mod principals;
mod signing_keys;
