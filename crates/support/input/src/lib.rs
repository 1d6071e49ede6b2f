//! The one reader of the files that people give to Keyward. A file gives the same result however an
//! editor, a shell or a mail program has saved it. An error names the file, the position and the
//! cause, and never quotes the file, which may hold a secret. `docs/reference/input-files.md` has
//! the rules.
//!
//! # Files
//! * `input.rs`: reads a file or standard input, up to the limit of its kind (`kind.rs`).
//! * `access.rs`: who may have access to a file with a secret.
//! * `text.rs`: encodings, line ends and positions. `error.rs` has the errors, and `invisible.rs` names what cannot be seen.
//! * `unwrapped.rs`: text without what mail programs add. The following formats are read from it.
//! * `pem.rs` and `certificates.rs`: PEM blocks in any order, and DER.
//! * `digits.rs`: base64 and hex. `token.rs`: invitations, peer bundles and shares. `web_token.rs`: JSON Web Tokens.
//! * `secret.rs`: passphrases and PINs. `material.rs`: imported key material.

mod access;
mod certificates;
mod digits;
mod error;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod input;
mod invisible;
mod kind;
mod material;
mod pem;
mod secret;
#[cfg(test)]
mod tests;
mod text;
mod token;
mod unwrapped;
mod web_token;

pub use access::{check_private, exposure};
pub use certificates::system_authorities_file;
pub use error::InputError;
pub use input::Input;
pub use invisible::{Invisible, invisible, suspect};
pub use kind::Kind;
pub use material::{Material, MaterialEncoding};
pub use pem::{Block, encode_certificates, encode_pem};
pub use secret::earlier_readings;
pub use text::Text;
pub use token::TokenFormat;

/// Bytes that are wiped when dropped.
pub type Bytes = zeroize::Zeroizing<Vec<u8>>;
