//! Programs from before version 0.1.0 keep working (`docs/reference/earlier-versions.md`). Each
//! test uses the old forms as such a program does.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use keyward_client::{FailoverConfig, RegionalClient, Repeat, in_any_region};
use keyward_proto::v1;
use serde_json::Value;
use tonic::client::Grpc;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Request, Status};

use crate::patient::{create_key, encrypt};
use crate::rejections::http_get;
use crate::snapshot::{prepare_node, text};
use crate::support::regions::{NAMES, Regions, primary_region};
use crate::support::{KEYWARD, Ports, Region, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);

fn json(region: &Region, arguments: &[&str]) -> Value {
    let output = region.run_ok(&[arguments, &["--output", "json"]].concat());
    serde_json::from_str(&output).expect("JSON")
}

/// Runs a command without any connection options.
fn run_unconnected(arguments: &[&str], config: &Path) -> Output {
    let mut command = Command::new(KEYWARD);
    command.args(arguments).env_clear().env("KEYWARD_CONFIG", config);
    command.output().expect("keyward runs")
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Checks that an object has each old field, with the value of its successor.
#[track_caller]
fn assert_copies(object: &Value, fields: &[(&str, &str)]) {
    for (old, current) in fields {
        assert!(object.get(old).is_some(), "{old} is missing: {object}");
        assert_eq!(object.get(old), object.get(current), "{old}");
    }
}

/// Returns the labels and the value of each sample of a metric.
fn samples<'a>(page: &'a str, name: &str) -> Vec<&'a str> {
    let rests = page.lines().filter_map(|line| line.strip_prefix(name));
    rests.filter(|rest| rest.starts_with([' ', '{'])).collect()
}

/// Waits until a node shows each old metric, and compares it with its successor. Returns the page.
async fn check_metrics(port: u16, names: &[(&str, &str)]) -> String {
    let mut page = String::new();
    wait_until("the old metrics appear", TIMEOUT, async || {
        page = http_get(port, "/metrics");
        names.iter().all(|(old, _)| !samples(&page, old).is_empty())
    })
    .await;
    for (old, current) in names {
        assert_eq!(samples(&page, old), samples(&page, current), "{old}");
    }
    page
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_scripts_work_in_one_region() {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");

    let card = region.run_ok(&["region", "card"]);
    assert!(card.starts_with("keyward-region-1."), "{card}");
    let policy = region.run_ok(&["key", "policy", "show", &key]);
    assert_eq!(region.run_ok(&["key", "policy", &key]), policy);
    for wrong in [&["key", "policy", "shwo"][..], &["key", "policy"], &["region", "promote"]] {
        assert_eq!(region.run(wrong).status.code(), Some(2), "{wrong:?}");
    }

    check_audit_commands(&region, &key).await;
    check_quotas_and_metrics(&region, &key).await;
    check_bench(&region);
    check_shares(&region);

    region.run_ok(&["key", "schedule-deletion", &key, "--days", "7"]);
    region.run_ok(&["dev", "clock", "advance", "8d"]);
    wait_until("the key is gone", TIMEOUT, async || {
        json(&region, &["key", "deletion", "status", &key])["Nodes"][0]["Gone"] == true
    })
    .await;

    check_backup_and_join(&mut region);
}

async fn check_audit_commands(region: &Region, key: &str) {
    let config = region.config(1);
    let folder = region.node_dir(1).join("data/audit");
    let query = ["audit", "query", "--event", "FoundRegion"];
    let both = ["--folder", text(&folder), "--config", text(&config)];
    for source in [&both[..2], &both, &[]] {
        let output = run_unconnected(&[&query[..], source].concat(), &config);
        let found = output.status.success() && printed(&output).contains("InitializeRegion");
        assert!(found, "{source:?}: {}", printed(&output));
    }

    let path = region.dir.path().join("tail");
    let mut tail = region.command(&["audit", "tail", "--folder", text(&folder)]);
    let mut tail = tail.stdout(fs::File::create(&path).expect("a file")).spawn().expect("keyward");
    let client = region.client(&[]);
    wait_until("the tail shows a call", TIMEOUT, async || {
        encrypt(&client, key).await.expect("a ciphertext");
        fs::read_to_string(&path).expect("the output").contains("Encrypt")
    })
    .await;
    tail.kill().expect("killed");
    tail.wait().expect("ended");
}

async fn check_quotas_and_metrics(region: &Region, key: &str) {
    region.run_ok(&["quota", "set", "--each-principal", "--limit", "50/s"]);
    encrypt(&region.client(&[]), key).await.expect("a ciphertext");
    let names = [
        ("keyward_connections_refused_total", "keyward_connections_rejected_total"),
        ("keyward_quota_refused_total", "keyward_quota_throttled_total"),
        ("keyward_unsealed_evictions", "keyward_unsealed_evictions_total"),
        ("keyward_unsealed_hits", "keyward_unsealed_hits_total"),
        ("keyward_unsealed_misses", "keyward_unsealed_misses_total"),
    ];
    let page = check_metrics(region.port_base + 101, &names).await;
    for name in ["keyward_quota_refused_total", "keyward_quota_admitted_total"] {
        let label = "quota=\"each-principal: all a second\"";
        assert!(samples(&page, name).iter().any(|sample| sample.contains(label)), "{page}");
    }
    assert_copies(&json(region, &["quota", "usage"])["Usage"][0], &[("Refused", "Throttled")]);
}

/// Calls faster than the quota allows, so that the report has errors.
fn check_bench(region: &Region) {
    let csv = region.dir.path().join("bench.csv");
    let bench = ["bench", "--rate", "200", "--duration", "2s", "--warm-up", "1s", "--save"];
    let report = json(region, &[&bench[..], &[text(&csv)]].concat());
    let outcomes = [("Answered", "Succeeded"), ("Refused", "Rejected")];
    assert_copies(&report, &outcomes);
    assert_copies(&report, &[("Meant", "Scheduled"), ("HeldBack", "Dropped")]);
    assert_copies(&report["Operations"][0], &outcomes);
    let client = [("CoresThere", "CoresAvailable"), ("IsLimit", "IsBottleneck")];
    assert_copies(&report["Client"], &client);
    let quota = [("Wanted", "Requested"), ("Allows", "Allowed"), ("Course", "AdmittedRates")];
    assert_copies(&report["Quotas"][0], &quota);
    assert_eq!(report["Refusals"][0]["How"], "Throttled", "{report}");
    for (old, current) in outcomes {
        assert!(report["Course"][0][old].is_number(), "{report}");
        assert_eq!(report["Course"][0][old], report["Intervals"][0][current]);
    }
    assert!(report["Asked"].to_string().contains("Counted"), "{report}");

    let csv = fs::read_to_string(csv).expect("CSV");
    let rows: Vec<Vec<&str>> = csv.lines().map(|line| line.split(',').collect()).collect();
    assert_eq!(rows[0][13..], ["answered_per_s", "refused_per_s"]);
    assert_eq!(rows[1][13..], [rows[1][2], rows[1][4]]);
    region.run_ok(&["quota", "delete", "--each-principal"]);
}

fn check_shares(region: &Region) {
    let path = region.dir.path().join("shares.root");
    let spec = ["shamir", "--path", text(&path), "--needed", "2", "--shares", "3"];
    let root = json(region, &["root", "list"])["Roots"][0]["Root"].clone();
    let root = root.as_str().expect("a root");
    for command in [&["root", "add", "1"][..], &["root", "rotate", "1", root]] {
        let output = region.run(&[command, &spec].concat());
        assert_eq!(output.status.code(), Some(2));
        assert!(printed(&output).contains("--keeper ARN") && !path.exists(), "{output:?}");
    }
    // The node rejects the share, because this root is a file.
    let [old, current] = ["give-share", "submit-share"].map(|name| {
        let output = region.run(&["root", name, "1", root]);
        (output.status.code(), printed(&output))
    });
    assert_eq!(old.0, Some(3), "{}", old.1);
    assert_eq!(old, current);
}

fn check_backup_and_join(region: &mut Region) {
    let (file, first) = (region.dir.path().join("backup"), region.config(1));
    region.run_ok(&["key", "create"]);
    region.run_ok(&["snapshot", "save", text(&file)]);
    let verified = json(region, &["snapshot", "verify", text(&file), "--config", text(&first)]);
    assert_copies(&verified, &[("TokensOpened", "KeyMaterialsVerified")]);

    let (_, config) = prepare_node(region);
    let restore = ["snapshot", "restore", text(&file), "--config", text(&config)];
    let options = ["--roots-of", text(&first), "--over-a-living-region"];
    let fields = [
        ("GivenUp", "LostNodes"),
        ("TokensOpened", "KeyMaterialsVerified"),
        ("WaitedForDeletionLater", "DeletionScheduledLater"),
    ];
    assert_copies(&json(region, &[&restore[..], &options].concat()), &fields);

    let invitation = region.run_ok(&["cluster", "invite"]);
    let (_, config) = prepare_node(region);
    let join =
        |source: &str| run_unconnected(&["cluster", "join", source, "--patience", "60"], &config);
    let rejected = join(invitation.trim());
    assert!(printed(&rejected).contains("from a pipe or a file"), "{rejected:?}");
    let file = region.dir.path().join("invitation");
    fs::write(&file, invitation).expect("written");
    let joined = join(text(&file));
    assert!(joined.status.success(), "{}", printed(&joined));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_scripts_and_rust_programs_work_in_several_regions() {
    let regions = Regions::start(1);
    let [sydney, ireland, virginia] = NAMES;
    let key = regions.create_replicated_key(virginia).await;
    let replication = regions.json(virginia, &["key", "replication", &key]);
    assert_copies(&replication["Regions"][0], &[("BeingMade", "Creating")]);
    let names = [
        ("keyward_region_heard_seconds", "keyward_region_last_contact_seconds"),
        ("keyward_region_unshipped", "keyward_region_unreplicated"),
        ("keyward_region_unshipped_seconds", "keyward_region_unreplicated_seconds"),
    ];
    let config = regions.client_config(sydney, TIMEOUT);
    let (_, port) = keyward_client::host_and_port(&config.endpoints[0]).expect("an endpoint");
    check_metrics(port + 100, &names).await;

    let configs = vec![(sydney.to_owned(), config.clone())];
    let regional = RegionalClient::new(configs, FailoverConfig::default()).expect("a client");
    let arn = format!("arn:aws:kms:{virginia}:111122223333:key/{key}");
    let request = v1::DescribeKeyRequest {
        key_id: in_any_region(&arn).to_owned(),
        ..v1::DescribeKeyRequest::default()
    };
    let described = regional.anywhere(|client| {
        let request = request.clone();
        async move {
            client
                .key(Repeat::Safe, request, |mut c, r| async move { c.describe_key(r).await })
                .await
        }
    });
    assert_eq!(described.await.expect("the key").1, sydney);
    assert!(regional.passed_over().is_empty());

    regions.run_ok(virginia, &["region", "fail-over", ireland]);
    regions
        .wait(sydney, "the primary has moved", async |client| {
            primary_region(client, &key).await == ireland
        })
        .await;
    assert_eq!(regions.json(sydney, &["region", "promote", ireland, "--force"])["Keys"], 1);

    regions.fault(&["root-away", virginia]);
    wait_until("the root is unavailable", TIMEOUT, async || {
        !regions.run(virginia, &["root", "status"]).status.success()
    })
    .await;
}

/// The old messages, as far as the test needs them.
#[derive(Clone, PartialEq, prost::Message)]
struct GetRegionCardResponse {
    #[prost(string, tag = "1")]
    region: String,
    #[prost(message, optional, tag = "3")]
    card: Option<RegionCard>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RegionCard {
    #[prost(string, repeated, tag = "3")]
    endpoints: Vec<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OfferShareRequest {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(string, tag = "2")]
    root_id: String,
    #[prost(string, tag = "3")]
    share: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct OfferShareResponse {
    #[prost(uint32, tag = "1")]
    given: u32,
    #[prost(uint32, tag = "2")]
    needed: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FoundRegionRequest {
    #[prost(string, tag = "1")]
    operator_arn: String,
    #[prost(string, optional, tag = "4")]
    purpose: Option<String>,
}

/// Calls a method of `keyward.v1` on node 1, without Keyward's client.
async fn call<In, Out>(
    region: &Region,
    principal: &str,
    method: &str,
    message: In,
) -> Result<Out, Status>
where
    In: prost::Message + 'static,
    Out: prost::Message + Default + 'static,
{
    let read = |name: &str| fs::read(region.pki(name)).expect("a PEM file");
    let [certificate, key] = ["pem", "key"].map(|ending| read(&format!("{principal}.{ending}")));
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(certificate, key));
    let endpoint = Channel::from_shared(format!("https://{}", region.endpoint(1)));
    let channel = endpoint.expect("an address").tls_config(tls).expect("TLS").connect_lazy();
    let mut client = Grpc::new(channel);
    client.ready().await.expect("a connection");
    let path = format!("/keyward.v1.{method}").parse().expect("a path");
    let codec = tonic_prost::ProstCodec::<In, Out>::default();
    client.unary(Request::new(message), path, codec).await.map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_rpcs_are_served_authorized_and_recorded_like_their_successors() {
    const CARD: &str = "RegionService/GetRegionCard";
    const OFFER: &str = "OperatorService/OfferShare";
    let region = Region::start(1);
    region.wait_serving(1).await;

    let response: GetRegionCardResponse =
        call(&region, "operator", CARD, ()).await.expect("a card");
    assert_eq!(response.region, "eu-west-1");
    assert_eq!(response.card.expect("a card").endpoints, [region.endpoint(1)]);
    for method in [CARD, OFFER] {
        let denied = call::<(), ()>(&region, "dev", method, ()).await.expect_err("no operator");
        assert_eq!(denied.code(), Code::PermissionDenied, "{method}");
    }
    let elsewhere = call::<(), ()>(&region, "operator", "QuotaService/GetRegionCard", ()).await;
    assert!(elsewhere.expect_err("no method").message().contains("there is no method"));

    // The Region exists, so only an error can show that the handler reads the request.
    let found = FoundRegionRequest {
        operator_arn: "arn:aws:iam::111122223333:user/operator".to_owned(),
        purpose: Some("picnic".to_owned()),
    };
    let invalid = call::<_, ()>(&region, "operator", "OperatorService/FoundRegion", found).await;
    let invalid = invalid.expect_err("an invalid purpose");
    assert!(invalid.message().contains("picnic"), "{invalid}");

    let keepers = region.create_keepers(&["kim", "lee"]);
    let path = region.dir.path().join("shares.root");
    let add = ["root", "add", "1", "shamir", "--path", text(&path), "--needed", "2"];
    let named = ["--keeper", &keepers[0], "--keeper", &keepers[1]];
    let added = json(&region, &[&add[..], &named].concat());
    let root_id = added["RootId"].as_str().expect("a root").to_owned();
    let offer =
        OfferShareRequest { node_id: 1, share: region.share_of("kim", 1, &root_id), root_id };
    let progress: OfferShareResponse =
        call(&region, "kim", OFFER, offer.clone()).await.expect("the share is accepted");
    assert_eq!(progress.needed, 2);

    region.run_ok(&["approval", "require", "GetPeerBundle", "SubmitShare"]);
    let card = call::<(), ()>(&region, "operator", CARD, ()).await;
    for unapproved in [card, call::<_, ()>(&region, "kim", OFFER, offer).await] {
        let denied = unapproved.expect_err("no approval");
        assert!(denied.message().contains("approval id"), "{denied}");
    }

    for (old, current) in [("GetRegionCard", "GetPeerBundle"), ("OfferShare", "SubmitShare")] {
        let records = region.run_ok(&["audit", "query", "--event", old]);
        let outcomes: Vec<bool> = records
            .lines()
            .filter(|line| line.contains(current))
            .map(|line| line.ends_with(" ok"))
            .collect();
        assert_eq!(outcomes.len(), 3, "{records}");
        assert_eq!(outcomes.iter().filter(|ok| **ok).count(), 1, "{records}");
    }
}

/// A drill with every old key but `do`, and with the old values.
const OLD_DRILL: &str = r#"
name = "old"
lasts = "6s"
topology = { regions = ["us-east-1"], nodes = 1 }
key = [{ name = "orders", regions = ["us-east-1"] }, { name = "doomed", regions = ["us-east-1"] }]
file = [{ name = "letter", bytes = 100 }]

[[load]]
name = "app"
region = "us-east-1"
key = "orders"
rate = 10

[[load]]
name = "program"
region = "us-east-1"
key = "orders"
command = ["sh", "-c", '''
"$KEYWARD" key random >/dev/null
while sleep 0.2; do
    echo '{"operation":"store","took_us":1,"ended":"answered"}'
    echo '{"operation":"store","took_us":1,"ended":"no answer"}'
done''']

[[load]]
name = "silent"
region = "us-east-1"
key = "orders"
command = ["sh", "-c", '''
"$KEYWARD" key random >/dev/null
while sleep 0.2; do echo '{"operation":"store","took_us":1,"ended":"no answer"}'; done''']

[[step]]
at = "0s"
run = "key encrypt {orders} letter"
save = "letter.b64"

[[step]]
at = "1s"
run = "key decrypt letter.b64"
save = "copy"
same = ["letter", "copy"]

[[step]]
at = "1s"
run = "key schedule-deletion {doomed} --days 7"

[[step]]
at = "2s"
run = "dev clock advance 8d"

[[step]]
at = "2s"
run = "key deletion status {doomed}"
shows = "gone"
within = "20s"

[[step]]
at = "3s"
run = "key cancel-deletion {doomed}"
refused_with = "NotFoundException"

[[step]]
at = "3s"
run = "region promote mars-north-1"
fails_with = "mars-north-1"

[[step]]
at = "3s"
run = "audit query --folder ../world/us-east-1/node-1/data/audit --limit 1"

[[promise]]
name = "only timeouts"
load = "program"
errors_only = ["no answer"]

[[promise]]
name = "progress"
load = "program"
per_second_min = 0.1

[[promise]]
name = "silence"
load = "silent"
refused_with = "no answer"
"#;

/// A drill with the old key `do`, which needs an existing deployment.
const OLD_ATTACHED_DRILL: &str = r#"
name = "old"
lasts = "6s"
key = [{ name = "orders", id = "alias/orders", regions = ["us-east-1"] }]
load = [{ name = "app", region = "us-east-1", key = "orders", rate = 5 }]
step = [{ at = "1s", do = "pull-plug" }]

[attach]
allow = ["pull-plug"]
command = [{ name = "pull-plug", run = "true" }]
region = [{ name = "us-east-1", env_prefix = "" }]
"#;

#[test]
fn an_old_drill_runs_and_gets_the_old_report() {
    let ports = Ports::reserve();
    let dir = tempfile::tempdir().expect("a directory");
    let (file, report) = (dir.path().join("old.toml"), dir.path().join("report"));
    let drill = |arguments: &[&str]| {
        let mut command = Command::new(KEYWARD);
        command.env("KEYWARD", KEYWARD);
        let output = command.args(["--output", "json", "drill"]).args(arguments).output();
        let output = output.expect("keyward runs");
        assert!(output.status.success(), "{}", printed(&output));
        serde_json::from_slice::<Value>(&output.stdout).expect("JSON")
    };
    fs::write(&file, OLD_ATTACHED_DRILL).expect("written");
    assert_eq!(drill(&["check", text(&file)])["Steps"], 1);

    fs::write(&file, OLD_DRILL).expect("written");
    let port = ports.base().to_string();
    let verdicts = drill(&["run", text(&file), "--report", text(&report), "--port-base", &port]);
    let verdict_fields = [("Of", "Subject"), ("Seen", "Measured")];
    assert_copies(&verdicts["Verdicts"][0], &verdict_fields);
    assert_eq!(drill(&["verify", text(&report)])["Held"], true);

    let read = |name: &str| fs::read_to_string(report.join(name)).expect("a part of the report");
    let history = read("history.csv");
    assert!(history.contains(",answered\n") && history.contains(",no answer\n"), "{history}");
    assert!(!history.contains("succeeded") && !history.contains("no response"), "{history}");
    let junit = read("junit.xml");
    assert!(junit.contains("classname=\"always\" name=\"no answer is wrong\""), "{junit}");
    let signed: Value = serde_json::from_str(&read("report.json")).expect("JSON");
    let report = &signed["Report"];
    assert_copies(&report["Verdicts"][0], &verdict_fields);
    let step_fields = [("Done", "Succeeded"), ("Refused", "ErrorName"), ("Said", "Output")];
    assert_copies(&report["Events"][0], &step_fields);
    let program = &report["Loads"][1];
    assert_copies(program, &[("Answered", "Succeeded")]);
    assert!(program["Answered"].as_u64() > Some(0), "{program}");
    assert!(program["Otherwise"]["no answer"].as_u64() > Some(0), "{program}");
}
