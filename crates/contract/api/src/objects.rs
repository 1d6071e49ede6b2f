//! The numbers of KMIP that decide something about an object (KMIP 1.4, section 9.1.3).

use std::ops::RangeInclusive;

/// The algorithm 3DES.
pub const TRIPLE_DES: i32 = 2;
/// The algorithm AES.
pub const AES: i32 = 3;
/// The algorithm RSA.
pub const RSA: i32 = 4;
/// HMAC with SHA-1 and with the four sizes of SHA-2.
pub const HMACS: RangeInclusive<i32> = 7..=11;

/// The format of a key that is just its bytes.
pub const FORMAT_RAW: i32 = 1;
/// The format of bytes that the server cannot interpret.
pub const FORMAT_OPAQUE: i32 = 2;
/// The format PKCS#1.
pub const FORMAT_PKCS_1: i32 = 3;

/// The bit of a usage mask that allows signing.
pub const USAGE_SIGN: i32 = 1;
/// The bit that allows verifying.
pub const USAGE_VERIFY: i32 = 2;
/// The bit that allows encrypting.
pub const USAGE_ENCRYPT: i32 = 4;
/// The bit that allows decrypting.
pub const USAGE_DECRYPT: i32 = 8;
