//! The encoding of values: big-endian numbers, and buffers with a size of 16 bits (`TPM2B`).

use crate::tpm::device::TpmError;

/// Identifiers of algorithms (Part 2, section 6.3).
pub(crate) const SHA_256: [u8; 2] = [0x00, 0x0b];
pub(crate) const NULL: [u8; 2] = [0x00, 0x10];
/// The `TPMT_SYM_DEF` of AES with 128 bits in CFB mode.
pub(crate) const AES_128_CFB: [u8; 6] = [0x00, 0x06, 0x00, 0x80, 0x00, 0x43];
/// An empty buffer.
pub(crate) const EMPTY: [u8; 2] = [0, 0];

/// Returns a buffer with its size. A buffer beyond 65535 bytes fits no command, and is never sent.
pub(crate) fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes(), bytes].concat()
}

/// Reads the values of a response.
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], TpmError> {
        self.0.split_off(..count).ok_or(TpmError::Malformed)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], TpmError> {
        self.take(N)?.try_into().map_err(|_| TpmError::Malformed)
    }

    pub fn u8(&mut self) -> Result<u8, TpmError> {
        self.array().map(u8::from_be_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, TpmError> {
        self.array().map(u32::from_be_bytes)
    }

    pub fn sized(&mut self) -> Result<&'a [u8], TpmError> {
        let size = self.array().map(u16::from_be_bytes)?;
        self.take(size.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_read_whole_or_not_at_all() {
        let bytes = sized(b"abc");
        assert_eq!(Reader(&bytes).sized().unwrap(), b"abc");
        for end in 0..bytes.len() {
            assert!(matches!(Reader(&bytes[..end]).sized(), Err(TpmError::Malformed)), "{end}");
        }
    }
}
