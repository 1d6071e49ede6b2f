//! 95 % confidence intervals from the seconds of a run, by the method of batch means.
//!
//! Calls are not independent samples, since one stall delays thousands. Nor are neighbouring
//! seconds. So the samples are the means of a few stretches of the run.

/// The fewest seconds that give an interval.
pub(super) const SECONDS_MIN: usize = 5;
const BATCHES_MAX: usize = 10;
/// The 97.5th percentile of Student's t for the mean of 5 to 10 samples.
const STUDENT: [f64; BATCHES_MAX - SECONDS_MIN + 1] = [2.776, 2.571, 2.447, 2.365, 2.306, 2.262];
const CORRELATION_MAX: f64 = 0.9;

/// A value, and half the width of its interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    pub value: f64,
    pub margin: Option<f64>,
}

pub(super) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Returns half the width of the interval of the mean.
pub(super) fn margin(seconds: &[f64]) -> Option<f64> {
    let count = seconds.len().min(BATCHES_MAX);
    let student = STUDENT[count.checked_sub(SECONDS_MIN)?];
    let (edge, overall) = (|at| at * seconds.len() / count, mean(seconds));
    let deviations: Vec<_> =
        (0..count).map(|at| mean(&seconds[edge(at)..edge(at + 1)]) - overall).collect();
    let squares: f64 = deviations.iter().map(|one| one * one).sum();
    if squares == 0.0 {
        return Some(0.0);
    }
    // Batches that resemble their neighbours count as fewer samples. A few samples understate
    // their correlation r by about (1 + 3r) / n. Another 2 / n allows for the error of r: without
    // it, short runs with correlated seconds cover only 92 % in the test below.
    let count = count as f64;
    let seen = deviations.windows(2).map(|pair| pair[0] * pair[1]).sum::<f64>() / squares;
    let correlation = (seen + (3.0 + 3.0 * seen) / count).clamp(0.0, CORRELATION_MAX);
    let samples = count * (1.0 - correlation) / (1.0 + correlation);
    Some(student * (squares / (count - 1.0) / samples).sqrt())
}

/// Returns the interval of `b / a`, by Fieller's theorem. It has no upper end, and the result is
/// None, if the interval of `a` includes zero.
pub(super) fn ratio_interval(a: Estimate, b: Estimate) -> Option<(f64, f64)> {
    let (margin_a, margin_b) = (a.margin?, b.margin?);
    let divisor = a.value.powi(2) - margin_a.powi(2);
    (divisor > 0.0).then(|| {
        let root = ((b.value * margin_a).powi(2) + margin_b.powi(2) * divisor).sqrt();
        let product = a.value * b.value;
        (((product - root) / divisor).max(0.0), (product + root) / divisor)
    })
}

/// Returns whether the interval of the difference excludes zero.
pub(super) fn differ(a: Estimate, b: Estimate) -> Option<bool> {
    Some((a.value - b.value).abs() > a.margin?.hypot(b.margin?))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn uncorrelated_seconds_have_students_interval() {
        assert_eq!(margin(&[1.0; 4]), None);
        assert_eq!(margin(&[1.0; 5]), Some(0.0));
        // The standard deviation is 1.
        let margin = margin(&[9.0, 11.0, 9.0, 11.0, 10.0]).unwrap();
        assert!((margin - 2.776 / 5f64.sqrt()).abs() < 1e-9);
    }

    #[test]
    fn intervals_cover_the_true_ratio_also_if_seconds_are_correlated() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for (length, correlation) in [(5, 0.0), (10, 0.0), (10, 0.5), (60, 0.8)] {
            let mut run = |level: f64| {
                let mut noise = 0.0;
                let next = |_| {
                    noise = correlation * noise + rng.random_range(-5.0..5.0);
                    level + noise
                };
                let seconds: Vec<f64> = (0..length + 20).map(next).collect();
                Estimate { value: mean(&seconds[20..]), margin: margin(&seconds[20..]) }
            };
            let (mut covered, mut found) = (0, 0);
            for _ in 0..1000 {
                let (a, b) = (run(100.0), run(130.0));
                let (low, high) = ratio_interval(a, b).unwrap();
                assert_eq!(differ(a, b), Some(low > 1.0));
                covered += u32::from((low..high).contains(&1.3));
                found += u32::from(low > 1.0);
            }
            assert!(covered >= 940 && found > 950, "{length} s, {correlation}: {covered}, {found}");
        }
    }
}
