//! The drivers for PKCS#11 tokens: as a node's root ([`Pkcs11Root`]), and as a custom key store
//! ([`open_store_token`]).
//!
//! **Invariant:** a vendor's module is loaded only in a child process, which makes single calls and
//! decides nothing. The rules for PINs and the checks of results stay in the parent, so they outlast a
//! crash. The child is the same program, whose `main` must begin with [`serve_if_child`].
//!
//! # Files
//! * `root/` and `store/`: the two drivers. Both use `gcm.rs` and `signing_pair.rs`.
//! * `module/`: a module, its process, and the calls to it.

#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod gcm;
mod module;
mod root;
mod signing_pair;
mod store;

pub use module::{finalize_pkcs11_modules, serve_if_child};
pub use root::{
    PKCS11_TIMEOUT_DEFAULT, PinSource, Pkcs11Config, Pkcs11Error, Pkcs11Mechanism, Pkcs11Root,
    TokenFinding, TokenName, TokenNotes, TokenReport, probe_token,
};
pub use store::{STORE_TOKEN_THREADS, open_store_token};
