//! How empty nodes agree to create a Region exactly once (`docs/decisions/0025-founding.md`).
//!
//! Each peer has a key, which it loses with its disk. The peer with the lowest address is the
//! *founder*. It asks all peers twice: first whether they are empty, then for their promise. If each
//! one promises with the key that it had the first time, the founder creates the Region, and an
//! [`Admission`] for each of these keys.
//!
//! **Invariant:** no clock, no network and no cryptography. The caller delivers the messages, and
//! only those of senders that know the bootstrap secret.
//!
//! # Files
//! * `messages.rs` has what peers send to each other.
//! * `peer.rs` decides what a peer answers, and what it does next.

mod messages;
mod peer;

pub use messages::{Admission, Answer, Key, Question, Terms};
pub use peer::{Disk, Peer, Standing, Step, answer_as_member};
