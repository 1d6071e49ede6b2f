//! OpenID Connect: issuers, their key sets, and their tokens.
//!
//! This crate reads no clock and no network. Its caller fetches the [`Discovery`] document of an
//! [`Issuer`] and the [`KeySet`] that it names. [`Token::verify`] then gives the [`Claims`].

mod claims;
mod discovery;
mod error;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod json;
mod key;
mod key_set;
pub mod mint;
#[cfg(test)]
mod tests;
mod token;
mod url;

pub use claims::Claims;
pub use discovery::Discovery;
pub use error::{DocumentError, JsonError, TokenError, UrlError};
pub use key_set::KeySet;
pub use token::Token;
pub use url::{HttpsUrl, Issuer};
