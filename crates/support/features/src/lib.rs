//! An empty crate that depends on every library of the workspace.
//!
//! Cargo enables the features that the selected packages request. So `cargo test -p CRATE` would
//! give many libraries other features than `cargo test --workspace`, and compile them again. Every
//! crate has this one as a dev-dependency, which makes the features the same. No shipped binary
//! depends on it.
//!
//! `tests/layers.rs` fails if a library or a feature is missing here.

// For `tests/support/fuzz.rs`, so that no other crate has to name it.
#[cfg(fuzzing)]
pub use bolero;
