//! The token buckets of quotas on one node. `quota` fills them.

pub(crate) mod bucket;
pub(crate) mod plan;
pub(crate) mod throttle_error;
