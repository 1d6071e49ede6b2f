//! Replication of multi-Region keys and principals between Regions.
//!
//! Each Region has a feed: the changes of its multi-Region keys and principals. The leader of each
//! Region pulls the feed of every linked Region ([`pull`]). It then requests the key materials that
//! its own Region lacks, which the other Region seals for it, and applies changes and materials in
//! one command. Nothing is pushed. A call waits for another Region only if its client has signed
//! it for that Region ([`forward`]).
//!
//! A pull contains the position up to which the pulling Region has applied *and fenced* all
//! changes: no node of that Region serves calls without them. So a primary Region knows when a new
//! material may encrypt ([`Links::has_confirmed`]).
//!
//! **Invariant:** this crate knows no wire format except its own messages, and holds no key
//! material in plaintext.
//!
//! # Files
//! * `pull.rs` pulls the feeds of other Regions, and `link.rs` has the state of each link.
//! * `confirmations.rs` decides which of a Region's confirmations a rotation may rely on.
//! * `pull/objects.rs` fetches the objects of multi-Region keys.
//! * `pull/secrets.rs` fetches the secrets of access keys, and keeps signing keys topped up.
//! * `pull/comparison.rs` finds what a restored Region has lost, and `pull/serve.rs` serves pulls.
//! * `forward.rs` forwards signed requests.
//! * `messages.rs` has all messages between Regions, and `exchange.rs` finds the version of a link.
//! * `crates/server/state` builds the feed (`replication/feed.rs`) and merges pulled changes (`replication/merge.rs`).

mod confirmations;
mod exchange;
#[cfg(test)]
mod formats;
mod forward;
mod link;
mod messages;
mod pull;

pub use exchange::link_is_paused;
pub use forward::{FORWARDED_BYTES_MAX, ForwardedRequest, ForwardedResponse, SecretBody, forward};
pub use link::{Link, LinkStatus, Links};
pub use messages::{
    FeedPage, MaterialContext, MissingObjects, PullRequest, RegionRequest, RegionResponse,
    SealedMaterial, SealedSecret, WantedMaterials, decode, encode,
};
pub use pull::{
    KeyTokens, LocalRegion, MATERIALS_PER_BATCH, MATERIALS_PER_REQUEST, PAGE_CHANGES_MAX,
    RegionTransport, SIGNING_KEYS_PER_REQUEST, pull, serve_pull,
};
