//! The names that metrics had before version 0.1.0 (`docs/reference/earlier-versions.md`).

use std::fmt::Write;

/// The current and the old name of each renamed metric. None is a histogram.
const RENAMED: [(&str, &str); 8] = [
    ("keyward_connections_rejected_total", "keyward_connections_refused_total"),
    ("keyward_quota_throttled_total", "keyward_quota_refused_total"),
    ("keyward_region_last_contact_seconds", "keyward_region_heard_seconds"),
    ("keyward_region_unreplicated", "keyward_region_unshipped"),
    ("keyward_region_unreplicated_seconds", "keyward_region_unshipped_seconds"),
    ("keyward_unsealed_evictions_total", "keyward_unsealed_evictions"),
    ("keyward_unsealed_hits_total", "keyward_unsealed_hits"),
    ("keyward_unsealed_misses_total", "keyward_unsealed_misses"),
];

/// Appends a copy of each renamed metric, under its old name, to a page in Prometheus's text format.
pub fn with_old_names(page: String) -> String {
    let mut copies = String::new();
    for (current, old) in RENAMED {
        let mut samples = page
            .lines()
            .filter_map(|line| line.strip_prefix(current))
            .filter(|rest| rest.starts_with([' ', '{']))
            .peekable();
        if samples.peek().is_none() {
            continue;
        }
        let kind = if old.ends_with("_total") { "counter" } else { "gauge" };
        let _ = writeln!(copies, "# HELP {old} The old name of {current}\n# TYPE {old} {kind}");
        for labels_and_value in samples {
            let _ = writeln!(copies, "{old}{labels_and_value}");
        }
    }
    page + &copies
}

/// Returns the value of the old label `quota`, for example `account 111122223333: all a second`.
pub fn quota_label([scope, holder, covers, window]: &[String; 4]) -> String {
    let whose = format!("{scope} {holder}");
    format!("{}: {covers} a {window}", whose.trim_end())
}
