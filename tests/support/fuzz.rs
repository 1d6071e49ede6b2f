//! Fuzzes parsers of untrusted bytes with mutated samples. A parser may reject its input, but must
//! not panic or take long.
//!
//! A test replays a fixed number of inputs from a fixed seed. With `KEYWARD_FUZZ_SECONDS`, it draws
//! a seed, runs for that long, and bounds the time of each input (`make fuzz` repeats that until it
//! is stopped). A failure prints the input.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use keyward_env::{Entropy, Env, OsEntropy, RealEnv};

/// The number of mutated samples that a test replays.
const REPLAYED: usize = 5000;
/// The seed of these samples.
const SEED: u64 = 0x6b65_7977_6172_6421;
/// Maximum length of an input. Longer inputs are truncated.
const BYTES_MAX: usize = 256 * 1024;
/// Maximum time to parse one input.
const PARSE_TIME_MAX: Duration = Duration::from_secs(2);

/// A xorshift generator (Marsaglia, 2003). It is fast, and good enough to choose mutations.
struct FuzzRng(u64);

impl FuzzRng {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % (end.max(1) as u64)) as usize
    }

    fn mutate(&mut self, input: &mut Vec<u8>, other: &[u8]) {
        let at = self.below(input.len());
        let end = (at + 1 + self.below(16)).min(input.len());
        match self.below(8) {
            0 if !input.is_empty() => input[at] ^= 1 << self.below(8),
            // Parsers often fail on lengths and counts, so this sets extreme values.
            1 if !input.is_empty() => input[at] = [0, 1, 0x7f, 0x80, 0xff][self.below(5)],
            2 => input.truncate(at),
            3 => drop(input.drain(at..end)),
            4 => {
                let copy = input[at..end].to_vec();
                input.splice(at..at, copy);
            }
            5 => {
                let from = self.below(other.len());
                let to = (from + self.below(64)).min(other.len());
                input.splice(at..end, other[from..to].iter().copied());
            }
            6 => input.extend((0..self.below(32)).map(|byte| byte as u8)),
            _ => input[at..end].fill(0xff),
        }
        input.truncate(BYTES_MAX);
    }
}

fn fuzzing_time() -> Option<Duration> {
    let seconds = std::env::var("KEYWARD_FUZZ_SECONDS").ok()?;
    Some(Duration::from_secs(seconds.parse().expect("KEYWARD_FUZZ_SECONDS is a number")))
}

/// Returns mutated samples without end.
pub fn mutations(samples: &[Vec<u8>]) -> impl Iterator<Item = Vec<u8>> {
    let mut seed = SEED.to_le_bytes();
    if fuzzing_time().is_some() {
        OsEntropy.fill(&mut seed);
    }
    let mut rng = FuzzRng(u64::from_le_bytes(seed) | 1);
    std::iter::repeat_with(move || {
        let mut input = samples[rng.below(samples.len())].clone();
        let other = &samples[rng.below(samples.len())];
        for _ in 0..=rng.below(6) {
            rng.mutate(&mut input, other);
        }
        input
    })
}

/// Runs `parse` on the samples, then on mutated samples.
pub fn fuzz(samples: &[Vec<u8>], mut parse: impl FnMut(&[u8])) {
    for sample in samples {
        parse(sample);
    }
    let mut check = |input: &[u8]| {
        let parsed = catch_unwind(AssertUnwindSafe(|| parse(input)));
        assert!(parsed.is_ok(), "the parser panics on {}", hex::encode(input));
    };
    let Some(time) = fuzzing_time() else {
        return mutations(samples).take(REPLAYED).for_each(|input| check(&input));
    };
    let end = RealEnv.boot_now() + time;
    for input in mutations(samples).take_while(|_| RealEnv.boot_now() < end) {
        let began = RealEnv.boot_now();
        check(&input);
        let took = RealEnv.boot_now() - began;
        assert!(took < PARSE_TIME_MAX, "the parser takes {took:?} for {}", hex::encode(&input));
    }
}
