//! Progress of tasks that take long, on standard error.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use keyward_env::{Env, RealEnv};

/// A progress bar appears for tasks that take longer than this.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);

/// Returns a callback that shows the progress of a task that takes long. `total` and the argument
/// of the callback are in bytes.
pub fn progress(total: Option<u64>, what: &'static str) -> impl FnMut(u64) + Send {
    let began = RealEnv.boot_now();
    let mut bar: Option<ProgressBar> = None;
    move |bytes| {
        if bar.is_none() && RealEnv.boot_now() - began > PROGRESS_DELAY {
            let shown = ProgressBar::new(total.unwrap_or(0));
            let template = "{msg} {bytes}/{total_bytes} {wide_bar} {bytes_per_sec} {eta}";
            if let Ok(style) = ProgressStyle::with_template(template) {
                shown.set_style(style);
            }
            shown.set_message(what);
            bar = Some(shown);
        }
        if let Some(bar) = &bar {
            bar.set_position(bytes);
        }
    }
}

/// Waits for a task of unknown length. Shows a spinner if the task takes long.
pub async fn with_spinner<T>(what: &'static str, task: impl Future<Output = T>) -> T {
    let mut task = std::pin::pin!(task);
    tokio::select! {
        biased;
        result = &mut task => return result,
        () = RealEnv.sleep(PROGRESS_DELAY) => {}
    }
    let spinner = ProgressBar::new_spinner().with_message(what);
    spinner.enable_steady_tick(Duration::from_millis(100));
    let result = task.await;
    spinner.finish_and_clear();
    result
}

/// Returns a callback that shows the latest step of a task that takes long.
pub fn status_line() -> impl FnMut(String) + Send {
    let (began, mut line) = (RealEnv.boot_now(), None);
    move |step| {
        if RealEnv.boot_now() - began > PROGRESS_DELAY {
            line.get_or_insert_with(ProgressBar::new_spinner).set_message(step);
        }
    }
}
