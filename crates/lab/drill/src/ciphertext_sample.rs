//! A random sample of the ciphertexts that a drill creates. Every load of the key decrypts some of
//! them, and the final checks decrypt some in each Region.

use parking_lot::Mutex;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use super::history::short_hash;

/// The number of ciphertexts in a sample.
const SAMPLE_SIZE: usize = 256;

/// A ciphertext, with the hashes that the history records.
#[derive(Clone, Debug)]
pub struct SampledCiphertext {
    pub blob: Vec<u8>,
    /// The hash of the ciphertext.
    pub hash: u64,
    /// The hash of the plaintext.
    pub plaintext_hash: u64,
}

impl SampledCiphertext {
    pub fn new(blob: Vec<u8>, plaintext: &[u8]) -> Self {
        Self { hash: short_hash(&blob), plaintext_hash: short_hash(plaintext), blob }
    }
}

/// A uniform random sample of all ciphertexts of one key (reservoir sampling).
#[derive(Debug, Default)]
pub struct CiphertextSample(Mutex<Reservoir>);

#[derive(Debug, Default)]
struct Reservoir {
    /// The number of ciphertexts that were added so far.
    added: u64,
    ciphertexts: Vec<SampledCiphertext>,
}

impl CiphertextSample {
    /// Adds a ciphertext. Once the sample is full, the ciphertext replaces another one or is
    /// dropped.
    pub fn add(&self, ciphertext: SampledCiphertext, rng: &mut ChaCha8Rng) {
        let Reservoir { added, ciphertexts } = &mut *self.0.lock();
        *added += 1;
        if ciphertexts.len() < SAMPLE_SIZE {
            return ciphertexts.push(ciphertext);
        }
        let at = rng.random_range(0..*added);
        if let Some(slot) = usize::try_from(at).ok().and_then(|at| ciphertexts.get_mut(at)) {
            *slot = ciphertext;
        }
    }

    /// Returns a random ciphertext of the sample.
    pub fn choose(&self, rng: &mut ChaCha8Rng) -> Option<SampledCiphertext> {
        let ciphertexts = &self.0.lock().ciphertexts;
        (!ciphertexts.is_empty())
            .then(|| ciphertexts[rng.random_range(0..ciphertexts.len())].clone())
    }

    /// Returns up to `count` ciphertexts, evenly spaced over the sample.
    pub fn take(&self, count: usize) -> Vec<SampledCiphertext> {
        let ciphertexts = &self.0.lock().ciphertexts;
        let step = ciphertexts.len().div_ceil(count.max(1)).max(1);
        ciphertexts.iter().step_by(step).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_sample_is_bounded_and_covers_the_whole_drill() {
        let (sample, mut rng) = (CiphertextSample::default(), ChaCha8Rng::seed_from_u64(1));
        assert!(sample.choose(&mut rng).is_none());
        for number in 0..10_000_u32 {
            sample.add(SampledCiphertext::new(number.to_be_bytes().to_vec(), b"x"), &mut rng);
        }
        let ciphertexts = sample.0.lock().ciphertexts.clone();
        assert_eq!(ciphertexts.len(), SAMPLE_SIZE);
        let middle = 5000_u32.to_be_bytes().to_vec();
        let late = ciphertexts.iter().filter(|ciphertext| ciphertext.blob > middle).count();
        assert!((80..180).contains(&late), "{late}");
        let taken = sample.take(24).len();
        assert!((20..=24).contains(&taken), "{taken}");
    }
}
