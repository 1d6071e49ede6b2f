//! Who calls, and what policies allow the caller.

pub(crate) mod ancestry;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod call;
pub(crate) mod holders;
pub(crate) mod service_data;
pub(crate) mod service_scope;
