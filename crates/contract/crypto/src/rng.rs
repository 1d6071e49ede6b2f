//! Random bytes for the libraries.

use std::convert::Infallible;

use keyward_env::Entropy;
use ml_dsa::signature::rand_core::{TryCryptoRng, TryRng, utils};

use crate::SecretBytes;

pub(crate) fn random_secret(length: usize, entropy: &dyn Entropy) -> SecretBytes {
    let mut secret = SecretBytes::new(vec![0; length]);
    entropy.fill(&mut secret);
    secret
}

/// An adapter from [`Entropy`] to the traits of `rand_core`.
pub(crate) struct EntropyAdapter<'a>(pub &'a dyn Entropy);

impl TryRng for EntropyAdapter<'_> {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}

impl TryCryptoRng for EntropyAdapter<'_> {}
