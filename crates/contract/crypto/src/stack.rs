//! Overwrites the copies of secrets that the libraries leave on the stack.
//!
//! This is a best effort (`docs/decisions/0003-ring-keys-per-call.md`). The depths cover optimised
//! builds of the libraries. Unoptimised builds use more stack.

use keyward_model::{KeyFamily, KeySpec};

/// Runs `work`, which generates or parses a key, and then overwrites the stack that it has used.
pub(crate) fn scrub_after_setup<T>(spec: KeySpec, work: impl FnOnce() -> T) -> T {
    let result = run_in_new_frame(work);
    match spec.family() {
        KeyFamily::MlDsa => scrub::<768>(),
        _ => scrub::<128>(),
    }
    result
}

/// Runs `work`, which uses a parsed key, and then overwrites the stack that it has used.
pub(crate) fn scrub_after<T>(spec: KeySpec, work: impl FnOnce() -> T) -> T {
    let result = run_in_new_frame(work);
    match spec.family() {
        KeyFamily::Aes | KeyFamily::Hmac => scrub::<8>(),
        KeyFamily::Rsa | KeyFamily::Ecc => scrub::<32>(),
        KeyFamily::MlKem => scrub::<64>(),
        KeyFamily::MlDsa => scrub::<320>(),
    }
    result
}

/// Keeps the variables of `work` out of the caller's frame, which [`scrub`] cannot reach.
#[inline(never)]
fn run_in_new_frame<T>(work: impl FnOnce() -> T) -> T {
    work()
}

#[inline(never)]
fn scrub<const KIB: usize>() {
    let mut zeros = [[0u8; 1024]; KIB];
    std::hint::black_box(&mut zeros);
}
