//! The snapshot file, which is a backup of a Region. It is written and read as a stream.
//!
//! | what | bytes |
//! |---|---|
//! | `KEYWARD SNAPSHOT` | 16 |
//! | format version, 1 | 1 |
//! | length of the header, big-endian | 4 |
//! | the header, JSON ([`Header`]) | n |
//! | SHA-256 of all bytes before it | 32 |
//! | each chunk: length including the tag, big-endian, highest bit set in the last chunk; sealed bytes; GCM tag | 4 + n + 16 |
//! | length of the certificate; the certificate, X.509 DER | 4 + n |
//! | length of the signature; the signature, ECDSA P-256 with SHA-256, ASN.1 DER | 4 + n |
//!
//! Each chunk holds 64 KiB of rows, and the last chunk holds the rest. The HSM
//! seals the chunks with the header's SHA-256 as AAD, under a key that is used for this file only.
//! The header contains this key, sealed like every token of the Region. So the file can be opened
//! with any of the Region's roots, or with its recovery key ([`Recovery`]), and only with them.
//!
//! The signature covers a label and the SHA-256 of all bytes before it ([`signed_message`]). The
//! Region's authority issues the certificate for this one file. So the authority's certificate is
//! enough to verify who made the file, without any root.
//!
//! A file can begin with the [`Part`]s that continue its snapshot, oldest first: for each one
//! `KEYWARD ENCLOSED`, its length (4), and its bytes. A reader then shows the state after the last part.
//! The snapshot's header names the authority that must have signed them, so its signature covers all.
//!
//! Where to start: [`Reader`]. [`Catalog`] orders the snapshots of a store. `keyward_snapshot` writes and opens the rows.
//!
//! **Invariants:**
//! * This crate uses no clock and no network.
//! * No row is used before its chunk was opened, which authenticates the row. Lengths in the file
//!   are checked against a limit before memory is allocated for them.
//! * Key material is sealed in the file, as it is in the state.

mod catalog;
mod error;
mod header;
mod part;
mod reader;
mod recovery;
mod signature;

pub use catalog::{Catalog, Listed, Standing};
pub use error::SnapshotError;
pub use header::{AuditPosition, Branch, Header, JournalRange, NodeRoot, SealedCopy, SignedHead};
pub use part::Part;
pub use reader::{ChunkPosition, Reader, in_part};
pub use recovery::Recovery;
pub use signature::{Trailer, digest_of, signed_message};

/// The first bytes of every snapshot file.
pub const MAGIC: &[u8; 16] = b"KEYWARD SNAPSHOT";
/// The first bytes of every part.
pub const PART_MAGIC: &[u8; 16] = b"KEYWARD CHANGES ";
/// Precedes a part in the file of a snapshot.
pub(crate) const ENCLOSED_MAGIC: &[u8; 16] = b"KEYWARD ENCLOSED";
/// Maximum size of a part in bytes. It must fit into one message of gRPC.
pub const PART_BYTES_MAX: usize = 4_000_000;
/// Maximum size in bytes of all parts in one file. They are held in memory.
pub(crate) const ENCLOSED_BYTES_MAX: u64 = 4 << 30;
/// The format version that this build reads and writes.
pub const FORMAT: u8 = 1;
/// Size in bytes of the rows in a full chunk.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// The flag in the length of the last chunk.
pub const LAST: u32 = 1 << 31;
/// Maximum size of the header in bytes. With a recovery key, it has 96 bytes for each domain key,
/// and a Region creates one a day.
pub const HEADER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum size of the certificate, and of the signature, in bytes.
pub const TRAILER_PART_BYTES_MAX: usize = 8 * 1024;
