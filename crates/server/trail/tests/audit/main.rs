//! Tests of writing, recovering and reading an audit trail.

#![allow(clippy::unwrap_used, reason = "helpers of a test")]

mod common;
mod index;
mod later;
mod read;
mod recovery;
mod trail;
mod verify;
