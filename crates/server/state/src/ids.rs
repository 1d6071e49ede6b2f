//! The identifiers that several parts use.

/// SHA-256 of a certificate's DER.
pub type Fingerprint = [u8; 32];

/// The id of the Region that created a row: its home Region.
pub type HomeId = [u8; 16];

/// Identifies a command. A retry has the same id, and gets the outcome of the first attempt.
pub type CommandId = [u8; 16];

/// Identifies all attempts of a call: a hash of the client's id, the caller and the request.
pub type CallId = [u8; 32];
