//! Reports a test that cannot run on this machine. Rust's test harness would count it as passed.

use std::io::Write;

/// Reports that the calling test is skipped, and why. Call it on the test's own thread, which has
/// the test's name.
///
/// If `KEYWARD_SKIPS` names a file, this appends the name, a tab and the reason to it. If `CI` is
/// set, the test fails.
pub fn skip(reason: &str) {
    let line = format!("{}\t{reason}\n", std::thread::current().name().unwrap_or("unnamed"));
    eprint!("skipped: {line}");
    if let Some(path) = std::env::var_os("KEYWARD_SKIPS") {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&path);
        // One write, so that the lines of several processes do not mix.
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.unwrap_or_else(|error| panic!("KEYWARD_SKIPS={}: {error}", path.display()));
    }
    assert!(std::env::var_os("CI").is_none(), "CI is set, so no test may be skipped: {reason}");
}
