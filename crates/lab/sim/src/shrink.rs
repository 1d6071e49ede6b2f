//! Shrinks a failure to the faults that it needs.

use crate::faults::{ExcludedFaults, Fault, FaultKind};
use crate::scenario::{Options, Outcome, run};

/// The maximum number of runs of one seed.
const RUNS_MAX: usize = 150;

/// A failure that needs all its remaining faults.
#[derive(Debug)]
pub struct Shrunken {
    /// The faults that the failure does not need.
    pub without: ExcludedFaults,
    /// The outcome of the run with the remaining faults.
    pub outcome: Outcome,
    /// The number of runs that it took.
    pub runs: usize,
}

/// Returns the name of the violated invariant: the capitals at the beginning of the text.
fn rule(violation: &str) -> &str {
    let words = violation.split(' ').take_while(|word| word.chars().all(|c| !c.is_lowercase()));
    let length: usize = words.map(|word| word.len() + 1).sum();
    violation[..length.min(violation.len())].trim_end()
}

fn breaks_the_same(outcome: &Outcome, rules: &[String]) -> bool {
    outcome.violations.iter().any(|violation| rules.iter().any(|known| known == rule(violation)))
}

/// Leaves out all faults of a seed that it does not need to violate the same invariant. Returns
/// `None` if the seed violates none. Calls `progress` with the number of runs and the number of
/// remaining faults.
pub fn shrink(
    seed: u64,
    options: &Options,
    mut progress: impl FnMut(usize, usize),
) -> Option<Shrunken> {
    let mut best = run(seed, options);
    if best.violations.is_empty() {
        return None;
    }
    let rules: Vec<String> = best.violations.iter().map(|text| rule(text).to_owned()).collect();
    let mut without = options.without.clone();
    let mut runs = 1;
    // Tries halves, then quarters, down to single faults. This is delta debugging (Zeller and
    // Hildebrandt, 2002), with complements only.
    let mut pieces = 2;
    loop {
        let left = kinds(&best.faults);
        if left.is_empty() || runs >= RUNS_MAX {
            break;
        }
        let size = left.len().div_ceil(pieces.min(left.len()));
        let mut smaller = false;
        for piece in left.chunks(size) {
            if runs >= RUNS_MAX {
                break;
            }
            let mut tried = without.clone();
            tried.0.extend(piece.iter().copied());
            let outcome = run(seed, &Options { without: tried.clone(), ..options.clone() });
            runs += 1;
            if breaks_the_same(&outcome, &rules) {
                (without, best, smaller) = (tried, outcome, true);
            }
            progress(runs, kinds(&best.faults).len());
        }
        if !smaller && size == 1 {
            break;
        }
        if !smaller {
            pieces *= 2;
        }
    }
    Some(Shrunken { without, outcome: best, runs })
}

/// Returns the kinds of the injected faults, without duplicates.
fn kinds(faults: &[Fault]) -> Vec<FaultKind> {
    let mut kinds: Vec<FaultKind> = faults.iter().map(|fault| fault.kind).collect();
    kinds.sort_unstable();
    kinds.dedup();
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invariant_is_named_by_its_capitals() {
        assert_eq!(rule("STALE STATE of key 7 through node 2"), "STALE STATE");
        assert_eq!(rule("A STALE DISK IS ACCEPTED: node 3"), "A STALE DISK IS ACCEPTED:");
        assert_eq!(rule("unexpected"), "");
    }
}
