//! A program for the Rust client of version 0.9.0, which must keep compiling.
//!
//! Its modules are frozen, so neither rustfmt nor lints apply to them. If they fail to compile, a
//! change has broken users' programs: see "Add to the public surface" in `CONTRIBUTING.md`. What
//! needs a Region is only compiled.

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
mod program;
#[rustfmt::skip]
#[allow(warnings, clippy::all)]
mod requests;

use keyward_client::{ConfigError, SessionConfigError};

#[test]
fn the_program_decrypts_what_it_has_encrypted() {
    assert_eq!(program::encrypt_and_decrypt(b"kept").unwrap(), b"kept");
}

#[test]
fn the_program_is_told_that_it_needs_an_endpoint() {
    assert!(matches!(program::connect(Vec::new()), Err(ConfigError::NoEndpoint)));
    for caller in program::session_callers() {
        let client = program::connect_with_session(Vec::new(), caller);
        assert!(matches!(client, Err(SessionConfigError::NoEndpoint)));
    }
}
