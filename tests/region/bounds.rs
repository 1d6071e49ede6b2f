//! Bounds on times and rates, which hold only on a quiet machine with an optimized build.
//!
//! A scenario with such bounds is an `async fn`, from which [`scenarios!`] makes two tests. The one
//! in the module `timing` checks everything. The other one checks safety and eventual progress: it
//! tolerates a slow machine, a needless election and an expired lease.

use std::cell::Cell;
use std::time::Duration;

use keyward_client::CallError;

use crate::support::load::LoadResult;
use crate::support::{Load, PATIENCE};

thread_local! {
    /// Set on the thread of a timing test. It does not apply to tasks that the test spawns.
    static STRICT: Cell<bool> = const { Cell::new(false) };
}

/// Makes the calling test a timing test.
pub fn enforce() {
    STRICT.set(true);
}

/// Returns whether the calling test is a timing test.
pub fn are_strict() -> bool {
    STRICT.get()
}

/// Returns `strict` in a timing test, and `generous` in any other.
pub fn either<T>(strict: T, generous: T) -> T {
    if are_strict() { strict } else { generous }
}

/// Returns `bound` in a timing test, and a generous deadline in any other.
pub fn limit(bound: Duration) -> Duration {
    either(bound, PATIENCE)
}

/// Returns the timeout of a call: `bound` in a timing test, and a longer one in any other.
pub fn call_timeout(bound: Duration) -> Duration {
    either(bound, Duration::from_secs(20))
}

/// Returns whether a busy machine explains the error: the node had no lease or no leader in time.
pub fn is_lapse(error: &CallError) -> bool {
    error.code.as_deref() == Some("DependencyTimeoutException")
}

/// Expects that no call failed. Lapses and calls without a response count only in a timing test.
#[track_caller]
pub fn expect_no_failure(failures: &[CallError]) {
    let tolerated = |error: &CallError| !are_strict() && (is_lapse(error) || error.code.is_none());
    assert!(failures.iter().all(tolerated), "calls failed: {failures:?}");
}

/// Stops a load, and expects that calls succeeded and [none failed](expect_no_failure).
pub async fn stop_load(load: Load) -> LoadResult {
    let calls = load.stop().await;
    expect_no_failure(&calls.failures);
    assert!(calls.succeeded > 0, "no call succeeded: {calls:?}");
    calls
}

/// Like `assert!`, but only in a timing test.
macro_rules! bound {
    ($($assertion:tt)+) => {
        if $crate::bounds::are_strict() {
            assert!($($assertion)+);
        }
    };
}
pub(crate) use bound;

/// Makes tests of a file's scenarios, in its modules `functional` and `timing`. A scenario under
/// `timing_only` is about nothing but time, or has its functional test in `journeys.rs`.
macro_rules! scenarios {
    ($(both: [$($both:ident),+ $(,)?],)? $(timing_only: [$($only:ident),+ $(,)?],)?) => {
        $(mod functional {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $both() {
                super::$both().await;
            })+
        })?

        mod timing {
            $($($crate::bounds::scenarios!(@timing $both);)+)?
            $($($crate::bounds::scenarios!(@timing $only);)+)?
        }
    };
    (@timing $scenario:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $scenario() {
            $crate::bounds::enforce();
            super::$scenario().await;
        }
    };
}
pub(crate) use scenarios;
