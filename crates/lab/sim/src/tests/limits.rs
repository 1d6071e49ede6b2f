//! Each limit stops a run that exceeds it. The runaways here end by themselves, far beyond the
//! limit, so that a missing check fails a test instead of hanging it.

use std::future::{Future, pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::runtime::{HARNESS, Limits, StopReason, World};
use crate::{Options, run, sleep};

const MILLISECOND: Duration = Duration::from_millis(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Runs `main` in a new world. Returns why it was stopped, or `None` if it ran to its end.
fn stop_reason<F: Future>(
    limits: Limits,
    main: impl FnOnce(Arc<World>) -> F,
) -> Option<StopReason> {
    let world = World::new(0, 0);
    let mut is_shut_down = false;
    let result = world.run(limits, main(Arc::clone(&world)), || is_shut_down = true);
    assert!(is_shut_down);
    result.err().map(|stopped| stopped.reason)
}

/// Checks that `limits` stop `main` for this reason, and that the default limits let it end.
fn assert_stopped<F: Future>(limits: Limits, reason: StopReason, main: impl Fn(Arc<World>) -> F) {
    assert_eq!(stop_reason(limits, &main), Some(reason));
    assert_eq!(stop_reason(Limits::default(), &main), None);
}

/// Wakes the calling task `times` times, without letting time pass.
async fn spin(mut times: u32) {
    poll_fn(|context| {
        if times == 0 {
            return Poll::Ready(());
        }
        times -= 1;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[test]
fn a_run_that_waits_too_long_is_stopped() {
    let limits = Limits { time: MINUTE, ..Limits::default() };
    assert_stopped(limits, StopReason::Time(MINUTE), |_| sleep(2 * MINUTE));
}

#[test]
fn a_run_with_too_many_steps_is_stopped() {
    let limits = Limits { steps: 1000, ..Limits::default() };
    assert_stopped(limits, StopReason::Steps(1000), |world| {
        world.spawn_in(HARNESS, async {
            for _ in 0..10_000 {
                sleep(MILLISECOND).await;
            }
        })
    });
    // The main future is not a task, and its polls count too.
    assert_stopped(limits, StopReason::Steps(1000), |_| spin(10_000));
}

#[test]
fn a_spinning_task_is_stopped() {
    let limits = Limits { polls_at_one_instant: 1000, ..Limits::default() };
    assert_stopped(limits, StopReason::Spinning(1000), |world| {
        world.spawn_in(HARNESS, spin(10_000))
    });
}

#[test]
fn a_run_that_leaks_tasks_is_stopped() {
    let limits = Limits { tasks: 100, ..Limits::default() };
    assert_stopped(limits, StopReason::Tasks(100), |world| async move {
        for _ in 0..1000 {
            drop(world.spawn_in(HARNESS, pending::<()>()));
            sleep(MILLISECOND).await;
        }
    });
    let ended_tasks = stop_reason(limits, |world| async move {
        for _ in 0..1000 {
            world.spawn_in(HARNESS, async {}).await.unwrap();
        }
    });
    assert_eq!(ended_tasks, None);
}

#[test]
fn a_run_that_piles_up_events_is_stopped() {
    let limits = Limits { events: 100, ..Limits::default() };
    assert_stopped(limits, StopReason::Events(100), |world| async move {
        for _ in 0..1000 {
            world.after(MINUTE, || {});
            sleep(MILLISECOND).await;
        }
    });
}

#[test]
fn a_run_that_fills_the_memory_is_stopped() {
    let resident_bytes = RealEnv.usage().resident_bytes + (16 << 20);
    let limits = Limits { resident_bytes, ..Limits::default() };
    // Other tests free memory meanwhile, so this takes much more than the limit allows.
    let reason = stop_reason(limits, |_| async {
        let mut kept = Vec::new();
        for _ in 0..1024 {
            kept.push(vec![1_u8; 1 << 20]);
            spin(1000).await;
        }
        kept
    });
    assert_eq!(reason, Some(StopReason::ResidentMemory(resident_bytes)));
}

#[test]
fn a_deadlock_is_reported() {
    assert_eq!(stop_reason(Limits::default(), |_| pending::<()>()), Some(StopReason::Deadlock));
}

#[test]
fn a_stopped_simulation_reports_the_limit_and_repeats_exactly() {
    let limits = Some(Limits { time: Duration::from_secs(2), ..Limits::default() });
    for regions in [false, true] {
        let options = Options { regions, limits, ..Options::default() };
        let outcome = run(0, &options);
        assert!(matches!(&outcome.violations[..], [only] if only.starts_with("TIME LIMIT: ")));
        assert_eq!(run(0, &options), outcome);
    }
}

#[test]
fn limits_grow_with_the_time_of_faults() {
    let faults = Duration::from_secs(3600);
    let long = Options { faults: Some(faults), ..Options::default() }.limits();
    let short = Options::default().limits();
    assert!(long.time > faults + short.time, "{long:?}");
    assert!(long.steps > 10 * short.steps && long.resident_bytes > short.resident_bytes);
    assert!(Limits::new(Some(faults), 8).resident_bytes > long.resident_bytes);
}
