//! Sealed keys as they are stored and sent: tokens, sealed domain keys, and the ids of the roots
//! that open them. `crates/server/hsm` seals and opens them.
//!
//! **Invariant:** no cryptography and no plaintext. So the replicated state can hold these types
//! without depending on the HSM.

mod admissions;
mod domain;
mod object;
mod root_id;
mod token;

pub use admissions::{Admissions, AdmittedLink};
pub use domain::{RootCopy, SealedDomainKey};
pub use object::{OBJECT_HEADER_BYTES, OBJECT_VERSION, SealedObject};
pub use root_id::{ROOTS_MAX, RootId, RootIdError};
pub use token::{
    SEALED_SECRET_BYTES_MAX, SealedToken, TOKEN_BYTES_MAX, TOKEN_HEADER_BYTES, TOKEN_VERSION,
    TokenFormatError, TokenParts,
};
