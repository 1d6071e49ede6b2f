//! A message on a channel: its length in four bytes, and postcard. The two sides take turns.

use std::io::{self, Read};

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::Error;

const HEAD_BYTES: usize = 4;
/// Most messages are shorter, and so take one system call.
const FIRST_BYTES: usize = 256;
/// Room for the handles of a million keys.
const BYTES_MAX: usize = 10 << 20;

/// May hold a PIN or a key, and is wiped on drop.
pub(super) struct Frame(Zeroizing<Vec<u8>>);

impl Frame {
    pub(super) fn new(message: &impl Serialize) -> Result<Self, Error> {
        let size = postcard::serialized_size(message);
        let size = size.ok().filter(|size| *size <= BYTES_MAX).ok_or(Error::InvalidValue)?;
        let mut bytes = Zeroizing::new(vec![0; HEAD_BYTES + size]);
        bytes[..HEAD_BYTES].copy_from_slice(&(size as u32).to_le_bytes());
        postcard::to_slice(message, &mut bytes[HEAD_BYTES..]).map_err(|_| Error::InvalidValue)?;
        Ok(Self(bytes))
    }

    pub(super) fn read(mut channel: impl Read) -> io::Result<Self> {
        let (mut first, mut filled) = (Zeroizing::new([0; FIRST_BYTES]), 0);
        while filled < HEAD_BYTES {
            match channel.read(&mut first[filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => filled += read?,
            }
        }
        let size = u32::from_le_bytes(std::array::from_fn(|at| first[at])) as usize;
        if !(filled - HEAD_BYTES..=BYTES_MAX).contains(&size) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut bytes = Zeroizing::new(vec![0; HEAD_BYTES + size]);
        bytes[..filled].copy_from_slice(&first[..filled]);
        channel.read_exact(&mut bytes[filled..])?;
        Ok(Self(bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn message<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        postcard::from_bytes(&self.0[HEAD_BYTES..]).map_err(|_| Error::InvalidValue)
    }

    /// Returns the value of a response, or its error.
    pub(super) fn value<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        self.message()?
    }
}

#[cfg(test)]
mod tests {
    use cryptoki::object::{Attribute, KeyType};

    use super::*;
    use crate::module::messages::Template;

    #[test]
    fn fuzz_module_responses() {
        let attributes = [Attribute::KeyType(KeyType::AES), Attribute::Label(vec![7; 300])];
        let sample = Frame::new(&Template::new(&attributes)).unwrap();
        assert_eq!(sample.value::<Template<'_>>().unwrap().attributes().unwrap(), attributes);
        crate::fuzz::fuzz(&[sample.bytes().to_vec()], |bytes| {
            Frame::read(bytes).is_ok_and(|frame| {
                assert!(bytes.starts_with(frame.bytes()));
                frame.value::<Template<'_>>().and_then(|template| template.attributes()).is_ok()
            })
        });
    }
}
