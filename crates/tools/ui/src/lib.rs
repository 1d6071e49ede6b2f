//! `keyward ui`: the web console (`docs/govern/console.md`).
//!
//! **Invariant:** the console is an ordinary client. Only the Region decides, and it records every
//! call under the name of the person who runs the console.
//!
//! # Files
//! * `command.rs` is the command. `server.rs` accepts connections, and reads requests.
//! * `guard.rs` checks where a request comes from, `sessions.rs` whether its browser has signed in,
//!   and `peer.rs` which user of this machine sends it.
//! * `credentials.rs` keeps the clients, and `actor.rs` calls the Region with one of them.
//! * `routes.rs` passes a request, as a `visit.rs`, to one of the `pages/`. A page returns a
//!   `reply.rs` or a `problem.rs`. `detached.rs` finishes it if the browser leaves.
//! * `html/` has what all pages are built from, and `assets.rs` serves the styles and the script.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod actor;
mod assets;
mod command;
mod credentials;
mod detached;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz_head.rs"]
mod fuzz_head;
mod guard;
mod html;
mod pages;
mod peer;
mod problem;
mod reply;
mod routes;
mod server;
mod sessions;
mod visit;

pub use command::{UiArgs, run};
pub use guard::Reach;
pub use server::Server;
