//! Applies the commands about keys.

mod aliases;
mod import;
mod lifecycle;
pub(crate) mod multi_region;
mod rotation;
