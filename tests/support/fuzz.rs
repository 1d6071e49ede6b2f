//! Fuzzes a parser of bytes from outside, starting from samples. A parser may reject its input, but
//! must not panic or take long.
//!
//! An ordinary test replays a fixed number of changed samples from a fixed seed. Under `make fuzz`
//! (`tests/fuzz/run.py`), the samples become the corpus of libFuzzer, which coverage guides. A
//! failure prints the input as a literal, so that it can become a sample.

#![allow(dead_code, reason = "each crate that includes this file uses a part of it")]

use std::panic::{AssertUnwindSafe, catch_unwind};

/// The seed of the replayed inputs.
const SEED: u64 = 0x6b65_7977_6172_6421;
/// Maximum length of an input. Longer inputs are truncated.
const BYTES_MAX: usize = 256 * 1024;
/// Pieces of text that parsers often mishandle.
const AWKWARD: &[u8] = "é\\u0000\\n -1e99 null[]#?@%*".as_bytes();

/// How many inputs an ordinary test replays.
#[derive(Clone, Copy)]
pub struct Replay {
    /// Samples with up to six changes of bytes and lengths.
    pub mutations: usize,
    /// Samples with one or two small edits, after which a text is often still valid.
    pub edits: usize,
}

impl Replay {
    /// For parsers that are slow without optimisation.
    pub const SHORT: Self = Self { mutations: 200, edits: 300 };

    pub const fn edits(edits: usize) -> Self {
        Self { edits, ..Self::SHORT }
    }
}

/// What a test returns for an input: nothing, or whether the parser has accepted it. A replay that
/// accepts all inputs or none has not tested the parser, and fails.
pub trait Verdict {
    fn is_accepted(&self) -> Option<bool>;
}

impl Verdict for () {
    fn is_accepted(&self) -> Option<bool> {
        None
    }
}

impl Verdict for bool {
    fn is_accepted(&self) -> Option<bool> {
        Some(*self)
    }
}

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

    /// Replaces up to two bytes with up to three of another sample, or of [`AWKWARD`].
    fn edit(&mut self, input: &mut Vec<u8>, other: &[u8]) {
        let source = if self.below(3) == 0 { AWKWARD } else { other };
        let (at, from) = (self.below(input.len()), self.below(source.len()));
        let end = (at + self.below(3)).min(input.len());
        input.splice(at..end, source[from..].iter().take(self.below(4)).copied());
    }
}

/// Returns samples with up to `most` changes each, without end.
fn changed(
    samples: &[Vec<u8>],
    most: usize,
    change: fn(&mut FuzzRng, &mut Vec<u8>, &[u8]),
) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = FuzzRng(SEED);
    std::iter::repeat_with(move || {
        let mut input = samples[rng.below(samples.len())].clone();
        let other = &samples[rng.below(samples.len())];
        for _ in 0..=rng.below(most) {
            change(&mut rng, &mut input, other);
        }
        input
    })
}

/// Returns mutated samples without end.
pub fn mutations(samples: &[Vec<u8>]) -> impl Iterator<Item = Vec<u8>> {
    changed(samples, 6, FuzzRng::mutate)
}

/// Runs `parse` on the samples, then on changed samples. A test calls this once, and its name
/// begins with `fuzz_`.
pub fn fuzz<V: Verdict>(samples: &[impl AsRef<[u8]>], parse: impl FnMut(&[u8]) -> V) {
    fuzz_with(Replay { mutations: 5000, edits: 1000 }, samples, parse);
}

/// Like [`fuzz`], with another number of replayed inputs.
pub fn fuzz_with<V: Verdict>(
    replay: Replay,
    samples: &[impl AsRef<[u8]>],
    mut parse: impl FnMut(&[u8]) -> V,
) {
    let samples: Vec<_> = samples.iter().map(|sample| sample.as_ref().to_vec()).collect();
    run(replay, &samples, &mut |input| parse(input).is_accepted());
}

type Parse<'a> = &'a mut dyn FnMut(&[u8]) -> Option<bool>;

fn run(replay: Replay, samples: &[Vec<u8>], parse: Parse<'_>) {
    #[cfg(fuzzing)]
    if let Some(corpus) = std::env::var_os("KEYWARD_FUZZ_CORPUS") {
        return with_libfuzzer(corpus.as_ref(), samples, parse);
    }
    let mut check = |input: &[u8]| {
        catch_unwind(AssertUnwindSafe(|| parse(input)))
            .unwrap_or_else(|_| panic!("the test fails for b\"{}\"", input.escape_ascii()))
    };
    for sample in samples {
        check(sample);
    }
    let edits = changed(samples, 2, FuzzRng::edit).take(replay.edits);
    let inputs = mutations(samples).take(replay.mutations).chain(edits);
    let verdicts: Vec<bool> = inputs.filter_map(|input| check(&input)).collect();
    if let Some(first) = verdicts.first() {
        assert!(verdicts.contains(&!first), "the parser gives {first} for every input");
    }
}

/// Adds the samples to the corpus, and runs libFuzzer, which ends the process.
#[cfg(fuzzing)]
fn with_libfuzzer(corpus: &std::path::Path, samples: &[Vec<u8>], parse: Parse<'_>) {
    for (number, sample) in samples.iter().enumerate() {
        std::fs::write(corpus.join(format!("sample-{number}")), sample).expect("a corpus");
    }
    let parse = AssertUnwindSafe(std::cell::RefCell::new(parse));
    let parse = &parse;
    let target = keyward_features::bolero::check!().with_shrink_time(std::time::Duration::ZERO);
    target.for_each(move |input: &[u8]| {
        (parse.borrow_mut())(input);
    });
}
