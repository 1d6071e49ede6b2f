//! A program for what version 0.19.0 has added to the Rust client, which must keep compiling.
//!
//! Its modules are frozen, as those of `client_0_9` are.

#[rustfmt::skip]
#[allow(warnings, clippy::all)]
mod program;
#[rustfmt::skip]
#[allow(warnings, clippy::all)]
mod requests;

#[test]
fn the_program_describes_an_error() {
    let (text, subject, flags) = program::describe(tonic::Status::not_found("no such key"));
    assert!(text.contains("no such key"), "{text}");
    assert_eq!((subject, flags), (None, [false; 4]));
}
