//! The token buckets of quotas on one node. `quota` fills them.

pub(crate) mod bucket;
pub(crate) mod plan;
mod shortage;
pub(crate) mod throttle_error;
