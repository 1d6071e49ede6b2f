//! The identifiers that several parts use.

/// SHA-256 of a certificate's DER.
pub type Fingerprint = [u8; 32];

/// The id of the Region that created a row: its home Region.
pub type HomeId = [u8; 16];

/// Identifies a command. A retry has the same id, and gets the outcome of the first attempt.
pub type CommandId = [u8; 16];

/// Identifies a history of a Region. A new history begins when the Region is recovered or restored,
/// because the Region may then have lost changes that other Regions have.
pub type HistoryId = [u8; 16];

/// Identifies all attempts of a call: a hash of the client's id, the caller and the request.
pub type CallId = [u8; 32];
