//! Tests of `keyward bench` on real nodes: it reports what happened, and what it could not measure.

use std::fs;
use std::time::Duration;

use keyward_env::RealEnv;
use serde_json::Value;

use crate::bounds::{bound, either, scenarios};
use crate::patient::{create_key, set_enabled};
use crate::support::Region;

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";

/// Runs `keyward bench`, and returns its report.
fn bench(region: &Region, arguments: &[&str]) -> Value {
    let text = region.run_ok(&[&["bench", "--output", "json"], arguments].concat());
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn number(report: &Value, name: &str) -> f64 {
    report[name].as_f64().unwrap_or_else(|| panic!("{name} is not a number: {report}"))
}

/// An open loop above a quota. The report accounts for every call, and shows that the quota was
/// neither exceeded nor underused.
async fn bench_accounts_for_every_call_and_checks_the_quota() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let limit = ["--limit", "200/s", "--burst", "50"];
    region.run_ok(&[&["quota", "set", "--principal", PRINCIPAL], &limit[..]].concat());
    let saved = |ending: &str| region.dir.path().join(format!("r.{ending}")).display().to_string();
    let (page, lines, whole) = (saved("html"), saved("csv"), saved("json"));
    let mix = "encrypt=6,decrypt=3,generate-data-key=1";
    let report = bench(
        &region,
        &[
            "--rate",
            "400",
            "--duration",
            "5s",
            "--arrivals",
            "uniform",
            "--mix",
            mix,
            "--keys",
            "3",
            "--size",
            "32=3,4096=1",
            "--save",
            &page,
            "--save",
            &lines,
            "--save",
            &whole,
        ],
    );
    let count = |name: &str| report[name].as_u64().unwrap_or_else(|| panic!("{name}: {report}"));
    // Uniform arrivals: the count can differ by one at the ends.
    assert!((either(1999, 1)..=2001).contains(&count("Scheduled")), "{report}");
    assert_eq!(count("Offered") + count("Dropped"), count("Scheduled"));
    bound!(count("Dropped") == 0, "{report}");
    assert!(
        report["Client"]["Machine"].as_str().is_some_and(|on| on.contains("Linux")),
        "{report}"
    );
    // On a busy machine, some calls are still in flight at the end.
    let ended: u64 = ["Succeeded", "Throttled", "Rejected", "Failed"].map(count).iter().sum();
    assert!(ended <= count("Offered"), "{report}");
    bound!(count("Succeeded") + count("Throttled") == count("Offered"), "{report}");
    // 200 calls a second for 5 s, and the part of the burst of 50 that is left after one second of
    // warm-up.
    bound!((950..=1070).contains(&count("Succeeded")), "{report}");
    assert!(count("Succeeded") > 0, "{report}");
    let errors = report["Errors"].as_array().expect("errors");
    bound!(errors.len() == 1, "{errors:?}");
    let throttled =
        errors.iter().find(|error| error["Outcome"] == "Throttled").expect("throttling");
    assert!(throttled["Reason"].as_str().is_some_and(|reason| reason.contains(PRINCIPAL)));
    let quota = report["Quotas"].as_array().and_then(|all| all.first()).expect("a quota");
    assert!(quota["Verdict"] != "Over" && quota["Limit"] == 200, "{quota}");
    bound!(quota["Verdict"] == "Kept", "{quota}");
    assert!(quota["Requested"].as_u64() > quota["Admitted"].as_u64());
    let operations = report["Operations"].as_array().expect("operations");
    assert_eq!(operations.len(), 3);
    let calls = |operation: &Value| operation["Calls"].as_u64().unwrap_or(0);
    assert_eq!(operations.iter().map(calls).sum::<u64>(), ended);
    assert!(number(&report["Latency"], "P50Ms") <= number(&report["Latency"], "P99Ms"));
    let server = &report["Server"];
    assert!(number(server, "CpuUsPerCall") > 1.0);
    bound!(number(server, "CpuUsPerCall") < 20_000.0, "{server}");
    assert_eq!(server["Nodes"].as_array().map(Vec::len), Some(3));
    assert!(number(&report["Client"], "CpuUsPerCall") > 1.0);

    let page = fs::read_to_string(page).expect("a page");
    for part in ["<svg", "Goodput over time", "Quota headroom", PRINCIPAL, "</html>"] {
        assert!(page.contains(part), "the page has no {part}");
    }
    bound!(page.contains("kept"), "the page has no verdict");
    assert!(!page.contains("NaN") && !page.contains("http://") && !page.contains("<script"));
    let lines = fs::read_to_string(lines).expect("lines");
    let rows: Vec<&str> = lines.lines().collect();
    assert!(rows.len() > 1, "{lines}");
    bound!((5..=7).contains(&(rows.len() - 1)), "{lines}");
    let columns = rows[0].split(',').count();
    assert!(rows.iter().all(|row| row.split(',').count() == columns), "{lines}");
    let whole: Value =
        serde_json::from_str(&fs::read_to_string(whole).expect("JSON")).expect("JSON");
    assert_eq!(whole["Succeeded"], report["Succeeded"]);

    // The keys that the command created are scheduled for deletion.
    let keys = region.run_ok(&["key", "list", "--output", "json"]);
    let keys: Value = serde_json::from_str(&keys).expect("JSON");
    for key in keys["Keys"].as_array().expect("keys") {
        let id = key["KeyId"].as_str().expect("an id");
        let shown = region.run_ok(&["key", "show", id, "--output", "json"]);
        assert!(shown.contains("PendingDeletion"), "{shown}");
    }
}

async fn bench_runs_closed_loops_streams_many_principals_and_searches() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let brief = ["--duration", either("1s", "2s"), "--warm-up", "200ms"];
    let closed = bench(
        &region,
        &[&["--in-flight", "4", "--streams", "--key-id", &key], &brief[..]].concat(),
    );
    assert!(number(&closed, "Succeeded") > either(100.0, 0.0), "{closed}");
    assert_eq!(number(&closed, "Rejected"), 0.0, "{closed}");
    bound!(number(&closed, "Failed") == 0.0, "{closed}");

    // Changes go through the log. Principals are created, used and disabled.
    let mix = "encrypt=8,describe-key=1,update-key-description=1,create-key=1";
    let many = bench(
        &region,
        &[&["--principals", "3", "--rate", "100", "--mix", mix], &brief[..]].concat(),
    );
    assert_eq!(number(&many, "Rejected"), 0.0, "{many}");
    bound!(number(&many, "Failed") == 0.0, "{many}");
    assert_eq!(many["Operations"].as_array().map(Vec::len), Some(4), "{many}");
    let principals = region.run_ok(&["principal", "list", "--output", "json"]);
    let principals: Value = serde_json::from_str(&principals).expect("JSON");
    let created = principals["Principals"].as_array().expect("principals").iter();
    let states = created
        .filter(|one| one["Arn"].as_str().is_some_and(|arn| arn.contains("user/keyward-bench-")));
    let states: Vec<_> = states.map(|one| one["State"].as_str().expect("a state")).collect();
    assert_eq!(states, ["disabled"; 3]);
    // Another run uses the same principals.
    bench(&region, &[&["--principals", "2", "--rate", "50"], &brief[..]].concat());

    // A search finds the limit that a quota sets.
    let limit = ["--limit", "300/s", "--burst", "15"];
    region.run_ok(&[&["quota", "set", "--principal", PRINCIPAL], &limit[..]].concat());
    let search =
        ["--search", "p99<500ms", "--rate", "100", "--key-id", &key, "--arrivals", "uniform"];
    let found = bench(&region, &[&search, &brief[..]].concat());
    let probes = found["Probes"].as_array().expect("probes");
    let passed = probes.iter().filter(|probe| probe["Passed"] == true);
    let best = passed.filter_map(|probe| probe["Rate"].as_f64()).fold(0.0, f64::max);
    // Calls that a stall delays are admitted later, in addition to the burst of 15.
    bound!((100.0..=360.0).contains(&best), "{found}");
    assert!(probes.iter().any(|probe| probe["Passed"] == false), "{found}");
}

/// A node is killed during an open loop. The clients continue on other nodes, and the report shows
/// the failed calls.
async fn bench_reports_a_killed_node() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let leader = region.leader().await;
    let report = std::thread::scope(|scope| {
        let (runner, region) = (&region, &region);
        let running = scope
            .spawn(move || bench(runner, &["--rate", "200", "--duration", "6s", "--timeout", "2"]));
        RealEnv.block_for(Duration::from_secs(4));
        let pid =
            rustix::process::Pid::from_raw(region.pid(leader).cast_signed()).expect("a process");
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("killed");
        running.join().expect("a report")
    });
    assert!(number(&report, "GoodputPerSecond") > 150.0, "{report}");
    assert!(
        report["Server"]["CpuUsPerCall"].is_null(),
        "the CPU time of a killed node is unknown: {report}"
    );
    let course = report["Intervals"].as_array().expect("seconds");
    let last = &course[course.len() - 1];
    assert!(number(last, "Succeeded") > 150.0, "the other nodes serve: {last}");
    region.kill(leader);
}

async fn bench_rejects_invalid_options_and_reports_missing_measurements() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let expect_failure = |arguments: &[&str], words: &[&str]| {
        let output = region.run(&[&["bench", "--warm-up", "100ms"], arguments].concat());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{arguments:?} succeeded");
        for word in words {
            assert!(error.contains(word), "{arguments:?} does not say {word:?}: {error}");
        }
        assert!(!error.contains("panicked"), "{error}");
    };
    expect_failure(&["--rate", "fast"], &["'fast' is not a rate", "next:"]);
    expect_failure(&["--rate", "-5"], &["at least 0"]);
    expect_failure(&["--rate", "100", "--in-flight", "3"], &["cannot be used with"]);
    expect_failure(&["--in-flight", "0"], &["at least 1"]);
    expect_failure(&["--duration", "0s"], &["measures nothing"]);
    expect_failure(&["--mix", "encript=1"], &["not a supported operation", "encrypt, decrypt"]);
    expect_failure(&["--mix", "encrypt=0"], &["no weight above 0"]);
    expect_failure(&["--size", "5000"], &["1 to 4096 bytes"]);
    expect_failure(&["--mix", "describe-key", "--streams"], &["invalid mix", "next:"]);
    expect_failure(&["--mix", "update-key-description", "--key-id", &key], &["invalid mix"]);
    expect_failure(&["--search", "fast"], &["not a goal", "p99<5ms"]);
    expect_failure(&["--save", "report.pdf"], &[".html, .json or .csv"]);
    expect_failure(&["--save", "/no/such/directory/r.html"], &["its directory does not exist"]);
    expect_failure(&["--principals", "0"], &["out of range"]);
    expect_failure(&["--key-id", "alias/nobody"], &["Encrypt is rejected", "NotFound"]);
    expect_failure(&["--endpoint", "127.0.0.1:1"], &["nothing listens there", "next:"]);
    // An administrator may create keys, but not use them.
    let who = [
        "--cert",
        &region.pki("admin.pem").display().to_string(),
        "--key",
        &region.pki("admin.key").display().to_string(),
    ]
    .map(str::to_owned);
    let who: Vec<&str> = who.iter().map(String::as_str).collect();
    region.run_ok(&[
        "principal",
        "create",
        "arn:aws:iam::111122223333:user/admin",
        "--kind",
        "administrator",
        "--out",
        &region.pki("admin").display().to_string(),
    ]);
    expect_failure(&who, &["AccessDenied", "next:"]);
    set_enabled(&client, &key, false).await.expect("disabled");
    expect_failure(&["--key-id", &key], &["Encrypt is rejected", "Disabled"]);
    set_enabled(&client, &key, true).await.expect("enabled");

    // Without an operator's certificate, the report says what is missing. It also names an
    // unreachable endpoint.
    let endpoints = format!("127.0.0.1:1,{}", region.endpoint(1));
    let own = [region.pki("dev.pem"), region.pki("dev.key")].map(|path| path.display().to_string());
    let report = bench(
        &region,
        &[
            "--rate",
            "50",
            "--duration",
            "1s",
            "--key-id",
            &key,
            "--endpoint",
            &endpoints,
            "--operator-cert",
            &own[0],
            "--operator-key",
            &own[1],
        ],
    );
    assert!(report["Server"].is_null());
    let warnings = report["Warnings"].to_string();
    assert!(
        warnings.contains("needs an operator's certificate") && warnings.contains("is unreachable"),
        "{warnings}"
    );
    assert!(number(&report, "Succeeded") > either(20.0, 0.0), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bench_reports_a_rate_that_the_client_cannot_reach() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let report = bench(
        &region,
        &[
            "--rate",
            "300000",
            "--duration",
            "1s",
            "--key-id",
            &key,
            "--in-flight-max",
            "2000",
            "--timeout",
            "5",
        ],
    );
    assert_eq!(report["Client"]["IsBottleneck"], true, "{report}");
    assert!(report["Warnings"].to_string().contains("the client is the bottleneck"), "{report}");
}

scenarios! {
    both: [
        bench_accounts_for_every_call_and_checks_the_quota,
        bench_runs_closed_loops_streams_many_principals_and_searches,
        bench_rejects_invalid_options_and_reports_missing_measurements,
    ],
    timing_only: [
        bench_reports_a_killed_node,
    ],
}
