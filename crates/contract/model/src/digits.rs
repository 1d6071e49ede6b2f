//! Bytes as lower-case hexadecimal digits. Every call formats several ids, so nothing here allocates.

use hex_simd::{AsOut, AsciiCase};

/// The length of a UUID (RFC 9562, section 4).
pub(crate) const UUID_CHARS: usize = 36;

/// Returns the digits of `bytes`.
#[must_use]
pub fn hex_digits<const BYTES: usize, const DIGITS: usize>(bytes: &[u8; BYTES]) -> [u8; DIGITS] {
    const { assert!(DIGITS == 2 * BYTES) };
    let mut digits = [0; DIGITS];
    let _ = hex_simd::encode(bytes, digits.as_mut_slice().as_out(), AsciiCase::Lower);
    digits
}

/// Returns the digits of `bytes`, with the hyphens of a UUID.
#[must_use]
pub fn uuid_digits(bytes: &[u8; 16]) -> [u8; UUID_CHARS] {
    let (digits, mut text): ([u8; 32], _) = (hex_digits(bytes), [b'-'; UUID_CHARS]);
    text[..8].copy_from_slice(&digits[..8]);
    text[9..13].copy_from_slice(&digits[8..12]);
    text[14..18].copy_from_slice(&digits[12..16]);
    text[19..23].copy_from_slice(&digits[16..20]);
    text[24..].copy_from_slice(&digits[20..]);
    text
}

/// The reverse of [`hex_digits`], for 16 bytes.
pub(crate) fn parse_hex(digits: &[u8; 32]) -> Option<[u8; 16]> {
    let mut bytes = [0; 16];
    hex_simd::decode(digits, bytes.as_mut_slice().as_out()).ok()?;
    let has_upper_case = digits.iter().fold(false, |any, digit| any | digit.is_ascii_uppercase());
    (!has_upper_case).then_some(bytes)
}

/// The reverse of [`uuid_digits`].
pub(crate) fn parse_uuid(text: &[u8; UUID_CHARS]) -> Option<[u8; 16]> {
    let mut digits = [0; 32];
    digits[..8].copy_from_slice(&text[..8]);
    digits[8..12].copy_from_slice(&text[9..13]);
    digits[12..16].copy_from_slice(&text[14..18]);
    digits[16..20].copy_from_slice(&text[19..23]);
    digits[20..].copy_from_slice(&text[24..]);
    parse_hex(&digits).filter(|_| [8, 13, 18, 23].iter().all(|at| text[*at] == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_has_one_spelling() {
        let valid = *b"00112233-4455-6677-8899-aabbccddeeff";
        assert_eq!(parse_uuid(&valid), Some(std::array::from_fn(|at| 0x11 * at as u8)));
        for (at, byte) in (0..UUID_CHARS).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut text = valid;
            text[at] = byte;
            let allowed: &[u8] = if valid[at] == b'-' { b"-" } else { b"0123456789abcdef" };
            let again = parse_uuid(&text).map(|bytes| uuid_digits(&bytes));
            assert_eq!(again, allowed.contains(&byte).then_some(text));
        }
    }
}
