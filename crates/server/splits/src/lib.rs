//! How nodes keep halves of each other's roots (`docs/decisions/0043-peers-root.md`).
//!
//! A node with a root of the kind `peers` is its *owner*. For each other member, the *holder*, it makes a
//! *split*: the holder stores a random [`Pad`], and the owner stores the XOR of that pad and its root key, the
//! *mask*. After a start the owner is *locked*, until one holder *releases* its pad.
//!
//! A refresh has four steps, and a crash after any of them leaves a pad with its mask:
//! [`Refresh::Inquire`] on the holder, [`Splits::offer`] on the owner, [`Refresh::Hold`] on the holder, and
//! [`Splits::confirm`] on the owner.
//!
//! **Invariant:** no clock and no network. The caller delivers the messages, and authenticates their senders.
//!
//! # Files
//! * `book.rs` has what a disk stores, and `splits.rs` changes it in single steps.
//! * `owner.rs` and `holder.rs` have the two roles. `recovery.rs` makes the recovery key a holder.
//! * `shared.rs` lets the tasks of a node share all that.

mod book;
mod holder;
mod owner;
mod recovery;
mod shared;
mod splits;

pub use book::{BOOK_BYTES_MAX, Pad, Peer, ProofKey, Release, SplitId, decode, encode};
pub use holder::{Inquiry, Refresh, Ticket};
pub use owner::Loan;
pub use recovery::open_recovery_pad;
pub use shared::{PairView, SharedSplits, View};
pub use splits::{Disk, SplitError, Splits};
