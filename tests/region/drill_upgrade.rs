//! Tests of the drill `rolling-upgrade`, with this build as both binaries.
//! `tests/upgrade/test_drill.py` begins with an earlier release.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::bounds::scenarios;
use crate::drill::{check_report, drills, has_passed, run_drill, text};
use crate::support::KEYWARD;

/// Returns the shipped drill without its second Region, which would double the time.
fn drill_with_one_region() -> String {
    let drill = std::fs::read_to_string(drills().join("rolling-upgrade.toml")).expect("a drill");
    let drill = drill.replace(", \"eu-west-1\"", "").replace(" --all-regions", "");
    let tables = drill.split("\n\n").filter(|table| !table.contains("eu-west-1"));
    tables.collect::<Vec<_>>().join("\n\n")
}

async fn with_equal_binaries_finalizing_has_nothing_to_do() {
    let dir = tempfile::tempdir().expect("a directory");
    // A copy, so that the kernel tells the two binaries apart.
    let (old, report) = (dir.path().join("keyward"), dir.path().join("report"));
    let copied = std::process::Command::new("cp").arg(KEYWARD).arg(&old).status();
    assert!(copied.expect("cp runs").success());
    let old = old.canonicalize().expect("a path").display().to_string();
    let new = std::fs::canonicalize(KEYWARD).expect("a path").display().to_string();
    let file = dir.path().join("drill.toml");
    std::fs::write(&file, drill_with_one_region()).expect("written");
    let output = run_drill(&file, &report, &["--old-binary", &old]);
    assert!(has_passed(&output, &report), "{}{}", text(&output.stdout), text(&output.stderr));
    check_report(&report);
    let page = std::fs::read_to_string(report.join("report.html")).expect("a page");
    assert!(page.contains("us-east-1: finalizing had nothing to do"), "{page}");
    assert!(page.contains(&format!("--old-binary {old}")), "{page}");

    let json = std::fs::read_to_string(report.join("report.json")).expect("a report");
    let json: Value = serde_json::from_str(&json).expect("JSON");
    let versions = json["Report"]["Upgrade"]["Versions"].as_array().expect("versions");
    for number in 1..=3 {
        let nodes = versions.iter().flat_map(|at| at["Nodes"].as_array().expect("nodes"));
        let mut ran: Vec<&str> = nodes
            .filter(|node| node["Node"] == number)
            .map(|node| node["Executable"].as_str().expect("a path"))
            .collect();
        ran.dedup();
        assert_eq!(ran, [&old, &new, &old, &new], "node {number}");
    }
}

#[test]
fn invalid_binaries_are_rejected_before_anything_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    // A script that prints a version.
    let script = |name: &str, version: &str, mode: u32| {
        let code = format!("#!/bin/sh\necho {version}\n");
        std::fs::write(path(name), code).expect("written");
        std::fs::set_permissions(path(name), PermissionsExt::from_mode(mode)).expect("a mode");
        path(name)
    };
    let cases = [
        (path("missing"), "cannot be found"),
        (path(""), "is not a file"),
        (script("plain", "keyward 0.20.0", 0o644), "is not executable\n  next: chmod +x"),
        (script("other", "other 1.0.0", 0o755), "is not Keyward"),
        (script("early", "keyward 0.19.0", 0o755), "is older than the release 0.20.0"),
        (script("late", "keyward 10.0.0", 0o755), "is newer than the new"),
        (script("wrapper", "keyward 0.20.0", 0o755), "is a script"),
    ];
    let rejects = |drill: &str, options: &[&str], expected: &str| {
        let report = dir.path().join("report");
        let output = run_drill(&drills().join(drill), &report, options);
        let error = text(&output.stderr);
        assert!(error.contains(expected) && error.contains("next: "), "{options:?}: {error}");
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(!report.exists(), "{options:?}");
    };
    let upgrade = "rolling-upgrade.toml";
    for (binary, expected) in &cases {
        rejects(upgrade, &["--old-binary", binary], expected);
    }
    rejects(upgrade, &["--old-binary", KEYWARD, "--new-binary", &path("other")], "--new-binary /");
    rejects(upgrade, &[], "add --old-binary");
    rejects(upgrade, &["--new-binary", KEYWARD], "add --old-binary");
    for option in ["--old-binary", "--new-binary"] {
        rejects("leader-kill.toml", &[option, KEYWARD], "has no step that upgrades a node");
    }
}

scenarios! {
    both: [
        with_equal_binaries_finalizing_has_nothing_to_do,
    ],
}
