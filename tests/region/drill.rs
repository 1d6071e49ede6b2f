//! Tests of `keyward drill`: the shipped drills and their reports, drills that fail, and drills on
//! an existing deployment.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;

use crate::bounds::{are_strict, bound, either, scenarios};
use crate::support::{KEYWARD, Ports};

/// Number of drills that run at the same time. They spend most of their time waiting.
const PARALLEL_DRILLS: u16 = 4;

fn keyward(arguments: &[&str]) -> Output {
    Command::new(KEYWARD).args(arguments).output().expect("keyward runs")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn drills() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/drills")
}

/// Runs a drill.
pub fn run_drill(file: &Path, report: &Path, more: &[&str]) -> Output {
    let ports = Ports::reserve();
    let (file, port) = (file.to_str().expect("a path"), ports.base().to_string());
    let report = report.to_str().expect("a path");
    let arguments = ["drill", "run", file, "--report", report, "--port-base", &port];
    keyward(&[&arguments[..], more].concat())
}

/// Returns whether a drill has passed. Promises are about times and rates, so they count only in a
/// timing test. Invariants count in every test.
pub fn has_passed(output: &Output, report: &Path) -> bool {
    let Ok(json) = std::fs::read_to_string(report.join("report.json")) else { return false };
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let verdicts = json["Report"]["Verdicts"].as_array().expect("verdicts");
    let broken: Vec<_> = verdicts.iter().filter(|verdict| verdict["Held"] != true).collect();
    let is_tolerated =
        |verdict: &&serde_json::Value| !are_strict() && verdict["Invariant"] == false;
    output.status.success() == broken.is_empty() && broken.iter().all(is_tolerated)
}

async fn all_shipped_drills_pass() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut files: Vec<PathBuf> = std::fs::read_dir(drills())
        .expect("drills")
        .map(|entry| entry.expect("a file").path())
        .filter(|path| path.extension().is_some_and(|ending| ending == "toml"))
        // It needs a second binary: see `drill_upgrade.rs`.
        .filter(|path| !path.ends_with("rolling-upgrade.toml"))
        .collect();
    assert!(files.len() >= 18, "{files:?}");
    files.sort();
    let names: Vec<PathBuf> =
        files.iter().map(|file| PathBuf::from(file.file_stem().expect("a name"))).collect();
    // The longest drills run first, so that the threads finish at about the same time.
    files.sort_by_key(|file| duration_seconds(file));
    let (queue, outputs) = (Mutex::new(files), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_DRILLS {
            let (queue, outputs, dir) = (&queue, &outputs, dir.path());
            scope.spawn(move || {
                loop {
                    let Some(file) = queue.lock().expect("a lock").pop() else { return };
                    let report = dir.join(file.file_stem().expect("a name"));
                    let output = run_drill(&file, &report, &[]);
                    outputs.lock().expect("a lock").push((report, output));
                }
            });
        }
    });
    let mut failed = String::new();
    for (report, output) in outputs.into_inner().expect("a lock") {
        if !has_passed(&output, &report) {
            let messages = text(&output.stdout) + &text(&output.stderr);
            failed += &format!("{}:\n{messages}\n", report.display());
        }
    }
    assert!(failed.is_empty(), "{failed}");
    for name in &names {
        check_report(&dir.path().join(name));
    }
    check_page_in_browser(&dir.path().join("region-lost"));
    check_changed_report_is_rejected(&dir.path().join("leader-kill"));
}

fn duration_seconds(file: &Path) -> u64 {
    let text = std::fs::read_to_string(file).expect("a drill");
    let line =
        text.lines().find_map(|line| line.strip_prefix("duration = \"")).expect("a duration");
    line.trim_end_matches("s\"").parse().expect("seconds")
}

pub fn check_report(report: &Path) {
    let shown = report.to_str().expect("a path");
    let verified = keyward(&["drill", "verify", shown, "--output", "json"]);
    assert!(verified.status.success(), "{}", text(&verified.stderr));
    let result: serde_json::Value = serde_json::from_slice(&verified.stdout).expect("JSON");
    let held = result["Held"].as_bool().expect("a verdict");
    bound!(held, "{shown}");
    let page = std::fs::read_to_string(report.join("report.html")).expect("a page");
    assert!(page.contains("<svg") && page.contains("held"));
    assert_eq!(!page.contains("broken</b>"), held, "{shown}");
    let junit = std::fs::read_to_string(report.join("junit.xml")).expect("verdicts");
    assert!(junit.contains("failures=\"0\"") == held && junit.contains("<testcase"), "{junit}");
    let history = std::fs::read_to_string(report.join("history.csv")).expect("a history");
    assert!(
        history.lines().count() > either(150, 15),
        "{shown}: {} calls",
        history.lines().count()
    );
}

/// Changes one letter of a report, and expects that its signature is no longer valid.
fn check_changed_report_is_rejected(report: &Path) {
    let path = report.join("history.csv");
    let history = std::fs::read_to_string(&path).expect("a history");
    std::fs::write(&path, history.replacen("succeeded", "succeedee", 1)).expect("written");
    let output = keyward(&["drill", "verify", report.to_str().expect("a path")]);
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("was changed after the report was signed"));
}

/// Opens the report in a browser, and checks that the page is complete and loads nothing else.
fn check_page_in_browser(report: &Path) {
    let page = std::fs::read_to_string(report.join("report.html")).expect("a page");
    for fetched in ["src=", "href=", "@import", "url(", "<script", "<iframe", "http://", "https://"]
    {
        assert!(!page.contains(fetched), "the page has {fetched}");
    }
    let profile = tempfile::tempdir().expect("a directory");
    let opened = Command::new("chromium")
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
        .arg(format!("--user-data-dir={}", profile.path().display()))
        .args(["--host-resolver-rules=MAP * ~NOTFOUND", "--window-size=1200,2400"])
        .arg(format!("--screenshot={}", profile.path().join("page.png").display()))
        .arg("--dump-dom")
        .arg(format!("file://{}", report.join("report.html").display()))
        .output()
        .expect("chromium is installed by deploy/setup.sh");
    assert!(opened.status.success(), "{}", text(&opened.stderr));
    let dom = text(&opened.stdout);
    let count = |what: &str| dom.matches(what).count();
    let json = std::fs::read_to_string(report.join("report.json")).expect("a report");
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let length_of = |name: &str| json["Report"][name].as_array().expect("a list").len();
    // There are three charts: goodput and latency with one line for each load, and lag with one
    // line for each Region. Every chart marks each step.
    assert_eq!(count("<svg"), 3);
    assert_eq!(count("class=\"mark\""), 3 * length_of("Steps"));
    assert_eq!(count("<path class=\"line"), 2 * length_of("Loads") + length_of("Regions"));
    let verdicts = json["Report"]["Verdicts"].as_array().expect("verdicts");
    let held = verdicts.iter().filter(|verdict| verdict["Held"] == true).count();
    assert_eq!(count("<b class=\"good\">held</b>"), held);
    for expected in [
        "keyward dev fault down us-east-1",
        "longest outage (RTO)",
        "keyward drill run",
        "Regions agree",
    ] {
        assert!(dom.contains(expected), "{expected} is not in the page");
    }
    let screenshot_bytes =
        std::fs::metadata(profile.path().join("page.png")).map_or(0, |file| file.len());
    assert!(screenshot_bytes > 20_000, "the screenshot has only {screenshot_bytes} bytes");
}

/// A drill that breaks its promise.
const FAILING_DRILL: &str = r#"
name = "failing"
duration = "3s"
topology = { regions = ["us-east-1"], nodes = 1 }
[[key]]
name = "orders"
regions = ["us-east-1"]
[[load]]
name = "app"
region = "us-east-1"
key = "orders"
rate = 20
[[step]]
at = "1s"
run = "key disable {orders}"
[[promise]]
name = "no call fails"
load = "app"
errors_per_million = 0
"#;

#[test]
fn a_drill_fails_if_a_promise_is_broken() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("failing.toml");
    std::fs::write(&file, FAILING_DRILL).expect("written");
    let report = dir.path().join("report");
    let output = run_drill(&file, &report, &[]);
    assert!(!output.status.success(), "{}", text(&output.stdout));
    assert!(text(&output.stderr).contains("broken: "));
    let page = std::fs::read_to_string(report.join("report.html")).expect("a page");
    assert!(page.contains("<b>Broken: "), "the headline does not name the broken promise");
    assert!(text(&output.stdout).contains("DisabledException"), "{}", text(&output.stdout));
    let junit = std::fs::read_to_string(report.join("junit.xml")).expect("verdicts");
    assert!(junit.contains("failures=\"1\""), "{junit}");
    let verified = keyward(&["drill", "verify", report.to_str().expect("a path")]);
    assert!(
        verified.status.success(),
        "the report of a failed drill is not valid: {}",
        text(&verified.stderr)
    );
    let output = run_drill(&file, &report, &["--expect-fail"]);
    assert!(output.status.success(), "{}", text(&output.stderr));

    let broken = dir.path().join("broken.toml");
    std::fs::write(&broken, FAILING_DRILL.replace("key disable", "key disabel")).expect("written");
    let output = keyward(&["drill", "check", broken.to_str().expect("a path")]);
    assert!(!output.status.success());
    let error = text(&output.stderr);
    assert!(error.contains("broken.toml:15:7:") && error.contains("'disable'"), "{error}");
}

/// A running deployment that a drill can attach to.
struct Deployment {
    dir: tempfile::TempDir,
    up: Child,
    ports: Ports,
}

impl Deployment {
    fn start() -> Self {
        let (dir, ports) = (tempfile::tempdir().expect("a directory"), Ports::reserve());
        let mut up = Command::new(KEYWARD)
            .args(["dev", "up", "--regions", "us-east-1", "--nodes", "1"])
            .args(["--port-base", &ports.base().to_string(), "--data"])
            .arg(dir.path().join("data"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("keyward dev up");
        let mut lines = BufReader::new(up.stdout.take().expect("a standard output")).lines();
        let ready = lines.any(|line| line.is_ok_and(|line| line.contains("are up and linked")));
        assert!(ready, "keyward dev up did not become ready");
        Self { dir, up, ports }
    }

    fn pki(&self, name: &str) -> String {
        self.dir.path().join("data/us-east-1/pki").join(name).display().to_string()
    }

    fn run(&self, arguments: &[&str]) -> String {
        let output = Command::new(KEYWARD)
            .args(arguments)
            .env("KEYWARD_ENDPOINTS", format!("127.0.0.1:{}", self.ports.base() + 1))
            .env("KEYWARD_CA", self.pki("ca.pem"))
            .env("KEYWARD_CERT", self.pki("dev.pem"))
            .env("KEYWARD_KEY", self.pki("dev.key"))
            .output()
            .expect("keyward runs");
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Returns a drill that attaches to this deployment.
    fn drill(&self) -> String {
        let fault = |what: &str| {
            let data = self.dir.path().join("data");
            format!("{KEYWARD} dev fault {what} --data {}", data.display())
        };
        format!(
            r#"
name = "ours"
duration = "6s"
[attach]
allow = ["key disable", "key enable", "freeze", "thaw"]
[[attach.command]]
name = "freeze"
run = "{}"
[[attach.command]]
name = "thaw"
run = "{}"
[[attach.region]]
name = "us-east-1"
endpoints = ["127.0.0.1:{}"]
ca = "{}"
certificate = "{}"
private_key = "{}"
operator_certificate = "{}"
operator_key = "{}"
[[key]]
name = "orders"
id = "alias/rehearsal"
regions = ["us-east-1"]
[[load]]
name = "app"
region = "us-east-1"
key = "orders"
rate = 20
[[step]]
at = "1s"
command = "freeze"
[[step]]
at = "2s"
command = "thaw"
[[step]]
name = "disabled"
at = "3s"
run = "key disable {{orders}}"
[[step]]
at = "4s"
run = "key enable {{orders}}"
[[promise]]
name = "the outage lasts at most 2 s"
region = "us-east-1"
until = "3s"
rto_max = "2s"
[[promise]]
name = "a disabled key cannot be used"
load = "app"
until = "4s"
after = "disabled"
last_success_max = "0s"
"#,
            fault("pause us-east-1"),
            fault("heal"),
            self.ports.base() + 1,
            self.pki("ca.pem"),
            self.pki("dev.pem"),
            self.pki("dev.key"),
            self.pki("operator.pem"),
            self.pki("operator.key"),
        )
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        crate::support::signal(&self.up, rustix::process::Signal::TERM);
        drop(self.up.wait());
    }
}

async fn a_drill_on_an_existing_deployment_runs_only_allowed_commands() {
    let deployment = Deployment::start();
    deployment.run(&["key", "create", "--alias", "alias/rehearsal"]);
    let file = deployment.dir.path().join("ours.toml");
    let report = deployment.dir.path().join("report");

    // A command that is not in the allow list is rejected before the drill starts.
    std::fs::write(&file, deployment.drill().replace("\"key disable\", ", "")).expect("written");
    for verb in ["check", "run"] {
        let output = Command::new(KEYWARD)
            .args(["drill", verb, file.to_str().expect("a path")])
            .current_dir(deployment.dir.path())
            .output()
            .expect("keyward runs");
        assert!(!output.status.success());
        let error = text(&output.stderr);
        let expected = "ours.toml:38:7: this deployment does not allow 'key disable'";
        assert!(error.contains(expected), "{error}");
        assert!(error.contains("add \"key disable\" to allow"), "{error}");
    }
    assert!(
        !deployment.dir.path().join("drill-report").exists(),
        "a rejected drill wrote a report"
    );
    // A missing key is reported before the drill starts, too.
    std::fs::write(&file, deployment.drill().replace("alias/rehearsal", "alias/nobody"))
        .expect("written");
    let error = text(&run_drill(&file, &report, &[]).stderr);
    assert!(
        error.contains("NotFoundException") && error.contains("the drill has changed nothing"),
        "{error}"
    );
    assert!(deployment.run(&["key", "show", "alias/rehearsal"]).contains("Enabled"));

    std::fs::write(&file, deployment.drill()).expect("written");
    let output = run_drill(&file, &report, &[]);
    assert!(has_passed(&output, &report), "{}{}", text(&output.stdout), text(&output.stderr));
    let shown = report.to_str().expect("a path");
    let verified = keyward(&["drill", "verify", shown, "--output", "json"]);
    assert!(verified.status.success(), "{}", text(&verified.stderr));
    // The operator of that deployment signed the report.
    let json = std::fs::read_to_string(report.join("report.json")).expect("a report");
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    let operator = std::fs::read_to_string(deployment.pki("operator.pem")).expect("a certificate");
    assert_eq!(json["Signature"]["Certificate"].as_str(), Some(operator.as_str()));
    let events = json["Report"]["Steps"].as_array().expect("steps");
    assert!(events.iter().all(|event| event["Succeeded"] == true), "{events:?}");
    assert_eq!(events.len(), 4);
}

scenarios! {
    both: [
        all_shipped_drills_pass,
        a_drill_on_an_existing_deployment_runs_only_allowed_commands,
    ],
}
