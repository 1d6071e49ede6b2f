//! Multi-Region keys in several Regions of real processes, while Regions and the links between them
//! fail.

use std::time::Duration;

use base64::Engine;
use keyward_authority::{Authority, signing_request};
use keyward_client::{Client, ClientConfig, FailoverConfig, RegionalClient, Retry};
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_proto::v1;

use crate::bounds::{bound, call_timeout, limit, scenarios, stop_load};
use crate::patient::{decrypt, encrypt, retry};
use crate::support::regions::{NAMES, Regions, describe_key, key_state, primary_region};
use crate::support::{Load, PATIENCE, code, wait_until};

const SYDNEY: &str = NAMES[0];
const IRELAND: &str = NAMES[1];
const VIRGINIA: &str = NAMES[2];

pub async fn a_multi_region_key_works_in_three_regions() {
    let regions = Regions::start(1);
    let began = RealEnv.boot_now();
    let key = regions.create_replicated_key(VIRGINIA).await;
    bound!(RealEnv.boot_now() - began < Duration::from_secs(5));
    assert!(key.starts_with("mrk-"));
    let clients = NAMES.map(|region| regions.client(region, Duration::from_secs(5)));

    // Each Region decrypts the ciphertexts of the others, and returns its own ARN of the key.
    for (from, client) in NAMES.iter().zip(&clients) {
        let encrypted = encrypt(client, &key).await.expect("a ciphertext");
        assert!(encrypted.key_id.contains(&format!(":kms:{from}:")), "{}", encrypted.key_id);
        for (to, client) in NAMES.iter().zip(&clients) {
            let opened = decrypt(client, &encrypted.ciphertext_blob).await.expect("a plaintext");
            assert_eq!(opened.plaintext, b"plaintext");
            assert!(opened.key_id.contains(&format!(":kms:{to}:")));
        }
    }

    // DescribeKey returns the same primary and replicas in each Region, and the type of the
    // Region's own key.
    for (region, client) in NAMES.iter().zip(&clients) {
        let metadata = describe_key(client, &key).await.expect("metadata");
        assert!(metadata.multi_region && metadata.key_state == "Enabled");
        let configuration = metadata.multi_region_configuration.expect("a configuration");
        let kind = if *region == VIRGINIA { "PRIMARY" } else { "REPLICA" };
        assert_eq!(configuration.multi_region_key_type, kind, "{region}");
        assert_eq!(configuration.primary_key.expect("a primary").region, VIRGINIA);
        let replicas: Vec<_> =
            configuration.replica_keys.iter().map(|key| key.region.as_str()).collect();
        assert_eq!(replicas, [SYDNEY, IRELAND]);
    }

    // Shared properties can be changed only in the primary's Region. Other properties are
    // independent in each Region.
    let error = regions.run_err(IRELAND, &["key", "rotate", &key]);
    assert!(error.contains("UnsupportedOperationException"), "{error}");
    assert!(error.contains("is not a multi-region primary key"), "{error}");
    let before = describe_key(&clients[2], &key).await.expect("a key").current_key_material_id;
    regions.run_ok(VIRGINIA, &["key", "rotate", &key]);
    for (region, client) in NAMES.iter().zip(&clients) {
        wait_until(
            &format!("{region} uses the new material"),
            limit(Duration::from_secs(5)),
            async || {
                describe_key(client, &key)
                    .await
                    .is_some_and(|k| k.current_key_material_id != before)
            },
        )
        .await;
    }
    regions.run_ok(IRELAND, &["key", "disable", &key, "--this-region"]);
    assert_eq!(code(encrypt(&clients[1], &key).await), "DisabledException");
    encrypt(&clients[0], &key).await.expect("the key is enabled in other Regions");
    regions.run_ok(IRELAND, &["key", "enable", &key]);

    // The deletion of a primary waits for its replicas. A replica is deleted independently.
    let scheduled =
        regions.json(VIRGINIA, &["key", "schedule-deletion", &key, "--days", "7", "--this-region"]);
    assert_eq!(scheduled["KeyState"], "PendingReplicaDeletion");
    assert!(scheduled["DeletionDate"].is_null());
    assert_eq!(code(encrypt(&clients[2], &key).await), "KMSInvalidStateException");
    encrypt(&clients[0], &key).await.expect("replicas still work");
    for region in [SYDNEY, IRELAND] {
        regions.run_ok(region, &["key", "schedule-deletion", &key, "--days", "7", "--this-region"]);
        regions.run_ok(region, &["dev", "clock", "advance", "8d"]);
    }
    regions
        .wait(VIRGINIA, "the primary's waiting period starts", async |client| {
            key_state(client, &key).await == "PendingDeletion"
        })
        .await;
    // A deleted replica returns only if it is created again.
    regions.run_ok(VIRGINIA, &["key", "cancel-deletion", &key, "--this-region"]);
    regions.run_ok(VIRGINIA, &["key", "enable", &key]);
    RealEnv.sleep(Duration::from_millis(500)).await;
    assert!(
        describe_key(&clients[0], &key).await.is_none(),
        "the deleted replica came back by itself"
    );
    regions.run_ok(VIRGINIA, &["key", "replicate", &key, SYDNEY, "--description", "created again"]);
    regions
        .wait(SYDNEY, "the replica is created again", async |client| {
            describe_key(client, &key).await.is_some_and(|key| key.description == "created again")
        })
        .await;
}

async fn a_lost_region_is_replaced_and_reconciled_when_it_returns() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let other = regions.create_replicated_key(VIRGINIA).await;
    let ireland = regions.client(IRELAND, Duration::from_secs(5));
    let virginia = regions.client(VIRGINIA, Duration::from_secs(5));
    let blob = encrypt(&virginia, &key).await.expect("a ciphertext").ciphertext_blob;

    let error = regions.run_err(IRELAND, &["region", "promote", "--lost", VIRGINIA]);
    assert!(error.contains("is alive"), "{error}");
    // From now on, Virginia cannot send its acknowledged changes to any other Region.
    for other in [SYDNEY, IRELAND] {
        regions.fault(&["cut", VIRGINIA, other]);
    }
    regions.run_ok(VIRGINIA, &["key", "enable-rotation", &key, "--days", "100"]);
    regions.run_ok(VIRGINIA, &["key", "enable-rotation", &other, "--days", "120"]);
    let unshipped = regions.json(VIRGINIA, &["region", "status"]);
    assert_eq!(unshipped["Links"][0]["Unshipped"], 2, "{unshipped}");
    let has_alarm = async || {
        let output = regions.run(VIRGINIA, &["region", "status", "--alarm", "1"]);
        String::from_utf8_lossy(&output.stderr).contains("exceeds 1 s")
    };
    wait_until("the lag exceeds the limit", limit(Duration::from_secs(10)), has_alarm).await;
    regions.run_ok(VIRGINIA, &["region", "status", "--alarm", "60"]);
    let load = Load::start(vec![ireland.clone()], &key, Duration::from_millis(2));
    regions.fault(&["down", VIRGINIA]);
    wait_until("the Region counts as lost", limit(Duration::from_secs(20)), async || {
        regions.run(IRELAND, &["region", "promote", "--lost", VIRGINIA]).status.success()
    })
    .await;
    assert_eq!(primary_region(&ireland, &key).await, IRELAND);
    decrypt(&ireland, &blob).await.expect("a plaintext");
    regions.run_ok(IRELAND, &["key", "rotate", &key]);
    regions
        .wait(SYDNEY, "the replica has the new primary", async |client| {
            primary_region(client, &key).await == IRELAND
        })
        .await;
    let calls = stop_load(load).await;
    bound!(calls.succeeded > 100, "{calls:?}");

    // The lost Region returns. It demotes its keys to replicas, and reports the changes that were
    // lost.
    regions.fault(&["heal"]);
    regions
        .wait(VIRGINIA, "the old primary is demoted", async |client| {
            primary_region(client, &key).await == IRELAND
        })
        .await;
    let report = regions.json(VIRGINIA, &["region", "report"]);
    let lines = report["Reconciliations"].as_array().expect("lines");
    assert_eq!(lines.len(), 2, "{report}");
    let line = lines.iter().find(|line| line["KeyId"] == *key).expect("a line of the key");
    assert!(line["Rotation"].as_str().is_some_and(|text| text.contains("100 days")));
    // The lost state of one key becomes a separate key.
    let separate = regions.json(VIRGINIA, &["region", "reconcile", &other, "separate"]);
    let separate = separate["KeyId"].as_str().expect("an id").to_owned();
    for region in NAMES {
        let is_there = async |client: &Client| describe_key(client, &separate).await.is_some();
        regions.wait(region, "the separate key exists", is_there).await;
    }
    let kept = regions.json(VIRGINIA, &["key", "rotations", &separate]);
    assert_eq!(kept["RotationPeriodInDays"], 120, "{kept}");
    let left = regions.json(VIRGINIA, &["region", "report"]);
    assert_eq!(left["Reconciliations"].as_array().map(Vec::len), Some(1), "{left}");
    let error = regions.run_err(VIRGINIA, &["region", "reconcile", &key, "apply"]);
    assert!(error.contains("primary is in eu-west-1"), "{error}");
    regions
        .wait(IRELAND, "the rotation completes", async |client| {
            let status = client
                .key(
                    Retry::Safe,
                    v1::GetKeyReplicationStatusRequest { key_id: key.clone() },
                    |mut c, r| async move { c.get_key_replication_status(r).await },
                )
                .await;
            status.is_ok_and(|status| !status.rotation_waits)
        })
        .await;
    // When Virginia is primary again, it can apply its lost change.
    regions.run_ok(IRELAND, &["region", "fail-over", "--to", VIRGINIA]);
    regions
        .wait(VIRGINIA, "Virginia is primary again", async |client| {
            primary_region(client, &key).await == VIRGINIA
                && key_state(client, &key).await == "Enabled"
        })
        .await;
    regions.run_ok(VIRGINIA, &["region", "reconcile", &key, "apply"]);
    let rotations = regions.run_ok(VIRGINIA, &["key", "rotations", &key]);
    assert!(rotations.contains("100"), "{rotations}");
    let report = regions.json(VIRGINIA, &["region", "report"]);
    assert_eq!(report["Reconciliations"].as_array().map(Vec::len), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_lost_changes_twice_has_two_reconciliations() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    for days in ["100", "120"] {
        for other in [SYDNEY, IRELAND] {
            regions.fault(&["cut", VIRGINIA, other]);
        }
        regions.run_ok(VIRGINIA, &["key", "enable-rotation", &key, "--days", days]);
        regions.run_ok(IRELAND, &["region", "promote", "--lost", VIRGINIA, "--force"]);
        regions.fault(&["heal"]);
        regions
            .wait(VIRGINIA, "the old primary is demoted", async |client| {
                primary_region(client, &key).await == IRELAND
            })
            .await;
        regions.run_ok(IRELAND, &["key", "update-primary", &key, VIRGINIA]);
        regions
            .wait(VIRGINIA, "Virginia is primary again", async |client| {
                primary_region(client, &key).await == VIRGINIA
                    && key_state(client, &key).await == "Enabled"
            })
            .await;
    }
    let lines = || {
        let report = regions.json(VIRGINIA, &["region", "report"]);
        report["Reconciliations"].as_array().expect("lines").clone()
    };
    let rotations: Vec<_> = lines().iter().map(|line| line["Rotation"].clone()).collect();
    assert_eq!(rotations, ["every 100 days", "every 120 days"]);
    assert_eq!(regions.json(VIRGINIA, &["region", "status"])["Reconciliations"], 1, "one key");
    // With two reconciliations, the command must name one of them.
    let error = regions.run_err(VIRGINIA, &["region", "reconcile", &key, "discard"]);
    assert!(error.contains("name one with --epoch"), "{error}");
    let first = lines()[0]["Had"].as_str().and_then(|had| had.split(' ').next()).map(str::to_owned);
    let first = first.expect("an epoch");
    let discard = ["region", "reconcile", &key, "discard", "--epoch", &first];
    regions.run_ok(VIRGINIA, &discard);
    assert!(regions.run_err(VIRGINIA, &discard).contains("NotFoundException"));
    assert_eq!(lines().len(), 1);
    regions.run_ok(VIRGINIA, &["region", "reconcile", &key, "apply"]);
    let kept = regions.json(VIRGINIA, &["key", "rotations", &key]);
    assert_eq!(kept["RotationPeriodInDays"], 120, "{kept}");
    assert!(lines().is_empty());
}

async fn a_principal_is_accepted_in_all_regions_until_one_disables_it() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let [ada, bob] = ["ada", "bob"].map(|name| regions.create_principal(VIRGINIA, name));
    let call =
        async |region: &str, name: &str| encrypt(&regions.client_as(region, name), &key).await;
    for region in NAMES {
        for name in ["ada", "bob"] {
            let what = format!("{region} accepts {name}");
            let accepted = async || call(region, name).await.is_ok();
            wait_until(&what, limit(Duration::from_secs(5)), accepted).await;
        }
    }
    let listed = regions.json(IRELAND, &["principal", "list"]);
    let listed = listed["Principals"].as_array().expect("a list");
    assert!(listed.iter().any(|one| one["Arn"] == *ada && one["Home"] == VIRGINIA), "{listed:?}");
    // An operator belongs to a single Region.
    let error = regions.run_err_as_operator_of(VIRGINIA, IRELAND, &["principal", "list"]);
    assert!(error.contains("is not a principal of this Region"), "{error}");
    // Only the Region that created a principal issues its certificates.
    let renewed = regions.run_err(IRELAND, &["principal", "renew", &ada, "--out", "unused"]);
    assert!(renewed.contains(&format!("is a principal of {VIRGINIA}")), "{renewed}");

    // A principal that is disabled in a Region stays disabled there, even if another Region later
    // creates a principal with the same ARN.
    let eve = "arn:aws:iam::111122223333:user/eve";
    regions.run_ok(IRELAND, &["principal", "create", eve, "--kind", "user", "--outside"]);
    regions.run_ok(IRELAND, &["principal", "disable", eve]);
    regions.create_principal(VIRGINIA, "eve");
    let accepted = async || call(SYDNEY, "eve").await.is_ok();
    wait_until("Sydney accepts Virginia's eve", limit(Duration::from_secs(5)), accepted).await;
    assert_eq!(code(call(IRELAND, "eve").await), "UnrecognizedClientException");
    // Operators cannot be disabled in all Regions, because no other Region knows them.
    let operator = "arn:aws:iam::111122223333:user/second";
    regions.run_ok(VIRGINIA, &["principal", "create", operator, "--kind", "operator", "--outside"]);
    let error = regions.run_err(VIRGINIA, &["principal", "disable", operator, "--all-regions"]);
    assert!(error.contains("no other Region was notified"), "{error}");

    // Bob is disabled before the Region is lost. The command reports the result of each Region.
    let report = regions.json(VIRGINIA, &["principal", "disable", &bob, "--all-regions"]);
    let report = report["Regions"].as_array().expect("a report");
    assert!(report.len() == 3 && report.iter().all(|one| one["Done"] == true), "{report:?}");
    for region in NAMES {
        assert_eq!(code(call(region, "bob").await), "UnrecognizedClientException", "{region}");
    }

    // A key is disabled and enabled in all Regions.
    let report = regions.json(SYDNEY, &["key", "disable", &key, "--all-regions"]);
    assert_eq!(report["Regions"].as_array().map(Vec::len), Some(3), "{report}");
    for region in NAMES {
        assert_eq!(code(call(region, "ada").await), "DisabledException", "{region}");
    }
    regions.run_ok(SYDNEY, &["key", "enable", &key, "--all-regions"]);
    call(VIRGINIA, "ada").await.expect("the key is enabled again");
    let plain =
        regions.json(IRELAND, &["key", "create"])["KeyId"].as_str().expect("an id").to_owned();
    let error = regions.run_err(IRELAND, &["key", "disable", &plain, "--all-regions"]);
    assert!(error.contains("is not a multi-region key"), "{error}");

    // The principals' own Region is lost. Other Regions still accept Ada and reject Bob.
    regions.fault(&["down", VIRGINIA]);
    for region in [SYDNEY, IRELAND] {
        call(region, "ada").await.expect("a principal of a lost Region is accepted");
        assert_eq!(code(call(region, "bob").await), "UnrecognizedClientException", "{region}");
    }
    let not_applied = format!("1 of 3 Regions have not applied the change: {VIRGINIA}");
    let error = regions.run_err(IRELAND, &["key", "disable", &key, "--all-regions"]);
    assert!(error.contains(&not_applied), "{error}");
    regions.run_ok(IRELAND, &["key", "enable", &key]);
    regions.run_ok(SYDNEY, &["key", "enable", &key]);
    // Another Region disables Ada meanwhile. This applies at once in the third Region, and in her
    // own Region when it returns.
    let error =
        regions.run_err(IRELAND, &["principal", "disable", &ada, "--all-regions", "--wait", "2"]);
    assert!(error.contains(&not_applied), "{error}");
    assert_eq!(code(call(SYDNEY, "ada").await), "UnrecognizedClientException");
    regions.fault(&["heal", VIRGINIA]);
    let rejected = async || code(call(VIRGINIA, "ada").await) == "UnrecognizedClientException";
    wait_until("Virginia rejects ada", limit(Duration::from_secs(20)), rejected).await;
    assert_eq!(code(call(VIRGINIA, "bob").await), "UnrecognizedClientException");
    // Only her own Region can enable Ada again. Any Region can revoke her certificate.
    let error = regions.run_err(SYDNEY, &["principal", "enable", &ada, "--all-regions"]);
    assert!(error.contains("only that Region can enable it"), "{error}");
    regions.run_ok(VIRGINIA, &["principal", "enable", &ada, "--all-regions"]);
    let accepted = async || call(VIRGINIA, "ada").await.is_ok();
    wait_until("Virginia accepts ada again", limit(Duration::from_secs(5)), accepted).await;
    let listed = regions.json(SYDNEY, &["principal", "list"]);
    let listed = listed["Principals"].as_array().expect("a list");
    let row = listed.iter().find(|one| one["Arn"] == *ada).expect("ada is listed");
    let serial = row["Certificates"][0]["SerialNumber"].as_str().expect("a serial number");
    regions.run_ok(SYDNEY, &["principal", "revoke", &ada, serial, "--all-regions"]);
    for region in NAMES {
        assert_eq!(code(call(region, "ada").await), "UnrecognizedClientException", "{region}");
    }
}

/// A certificate authority outside of Keyward, such as an organisation's own.
struct CorporateAuthority(Authority);

impl CorporateAuthority {
    fn new(name: &str) -> Self {
        let now = Timestamp(RealEnv.wall_now_ms());
        Self(Authority::generate(name, &*RealEnv.entropy(), now).expect("an authority"))
    }

    /// Writes the authority's certificate to a file. Returns its path.
    fn file(&self, regions: &Regions, name: &str) -> String {
        regions.write(name, &pem("CERTIFICATE", self.0.certificate()))
    }

    /// Issues a certificate for an ARN. `Regions::client_as` uses it.
    fn certify(&self, regions: &Regions, arn: &str, name: &str) {
        let (key, request) = signing_request().expect("a request");
        let now = Timestamp(RealEnv.wall_now_ms());
        let arn = arn.parse().expect("an ARN");
        let issued = self.0.issue(&request, &arn, 9, &*RealEnv.entropy(), now).expect("issued");
        regions.write(&format!("{name}.pem"), &pem("CERTIFICATE", &issued.certificate));
        regions.write(&format!("{name}.key"), &pem("PRIVATE KEY", &key));
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let digits = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{digits}\n-----END {label}-----\n")
}

async fn certificates_of_an_outside_authority_are_accepted_while_it_is_trusted() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let corporate = CorporateAuthority::new("corporate");
    let [eve, ann] = ["eve", "ann"].map(|name| format!("arn:aws:iam::111122223333:user/{name}"));
    for (region, arn, name) in [(VIRGINIA, &eve, "eve"), (IRELAND, &ann, "ann")] {
        regions.run_ok(region, &["principal", "create", arn, "--kind", "user", "--outside"]);
        corporate.certify(&regions, arn, name);
    }
    let call =
        async |region: &str, name: &str| encrypt(&regions.client_as(region, name), &key).await;
    assert!(call(VIRGINIA, "eve").await.is_err(), "a Region accepts an untrusted authority");

    // Certificates that are not those of an outside authority, and authorities that are unknown.
    let file = corporate.file(&regions, "corporate.pem");
    let own = String::from_utf8(regions.client_config(VIRGINIA, Duration::ZERO).authority);
    let own = regions.write("own.pem", &own.expect("PEM"));
    let leaf = regions.path("eve.pem");
    let unknown = "ab".repeat(32);
    for (arguments, expected) in [
        (["add", &own], "a Region's own authority"),
        (["add", &leaf], "is not a CA certificate"),
        (["add", &regions.path("eve.key")], "holds no certificate"),
        (["add", &regions.path("missing.pem")], "cannot read"),
        (["remove", &unknown], "NotFoundException"),
        (["remove", "xy"], "is not a fingerprint"),
    ] {
        let error = regions.run_err(VIRGINIA, &[&["authority"][..], &arguments].concat());
        assert!(error.contains(expected), "{arguments:?}: {error}");
    }

    // If one Region trusts the authority, all Regions accept its certificates for principals of
    // that Region.
    let report = regions.json(VIRGINIA, &["authority", "add", &file, "--all-regions"]);
    let report = report["Regions"].as_array().expect("a report");
    assert!(report.len() == 3 && report.iter().all(|one| one["Done"] == true), "{report:?}");
    let again = regions.run_err(VIRGINIA, &["authority", "add", &file]);
    assert!(again.contains("AlreadyExistsException"), "{again}");
    for region in NAMES {
        let accepted = async || call(region, "eve").await.is_ok();
        wait_until(&format!("{region} accepts eve"), limit(Duration::from_secs(5)), accepted).await;
    }
    // They are not accepted for principals of another Region.
    assert_eq!(code(call(IRELAND, "ann").await), "UnrecognizedClientException");
    let listed = regions.json(SYDNEY, &["authority", "list"]);
    let listed = listed["Authorities"].as_array().expect("a list");
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert!(listed[0]["Home"] == VIRGINIA && listed[0]["State"] == "trusted", "{listed:?}");
    let fingerprint = listed[0]["Fingerprint"].as_str().expect("a fingerprint");

    // Eve's Region is lost. Other Regions accept her until one of them removes the authority. Open
    // connections are affected, too.
    regions.fault(&["down", VIRGINIA]);
    let [ireland, sydney] = [IRELAND, SYDNEY].map(|region| regions.client_as(region, "eve"));
    encrypt(&ireland, &key).await.expect("a principal of a lost Region is accepted");
    encrypt(&sydney, &key).await.expect("a principal of a lost Region is accepted");
    let remove = ["authority", "remove", fingerprint, "--all-regions", "--wait", "2"];
    let error = regions.run_err(IRELAND, &remove);
    let not_applied = format!("1 of 3 Regions have not applied the change: {VIRGINIA}");
    assert!(error.contains(&not_applied), "{error}");
    for client in [&ireland, &sydney] {
        let error = encrypt(client, &key).await.expect_err("an error");
        let unrecognized = error.code.as_deref() == Some("UnrecognizedClientException");
        assert!(unrecognized && error.message.contains("is no longer trusted"), "{error}");
    }
    regions.fault(&["heal", VIRGINIA]);
    let removed = async || {
        // Healing only starts the node's process.
        let list = ["authority", "list"];
        regions.run(VIRGINIA, &list).status.success()
            && regions.json(VIRGINIA, &list)["Authorities"][0]["State"] == "removed"
    };
    wait_until("Virginia has removed the authority", limit(Duration::from_secs(20)), removed).await;
    assert!(call(VIRGINIA, "eve").await.is_err());
    // A Region can trust the authority again for its own principals.
    regions.run_ok(IRELAND, &["authority", "add", &file]);
    let accepted = async || call(IRELAND, "ann").await.is_ok();
    wait_until("Ireland accepts ann", limit(Duration::from_secs(5)), accepted).await;
    assert!(
        call(IRELAND, "eve").await.is_err(),
        "eve is accepted although Virginia removed the authority"
    );
}

async fn changes_that_a_call_makes_in_another_region_count_against_quotas_there() {
    let regions = Regions::start(1);
    let key = regions.json(VIRGINIA, &["key", "create", "--multi-region"]);
    let key = key["KeyId"].as_str().expect("an id");
    for covers in ["CreateKey", "UpdatePrimaryRegion"] {
        let limit = ["--covers", covers, "--limit", "100/d"];
        regions.run_ok(IRELAND, &[&["quota", "set", "--each-account"][..], &limit].concat());
    }
    let used = |covers: &str| {
        let usage = regions.json(IRELAND, &["quota", "usage"]);
        let rows = usage["Usage"].as_array().cloned().unwrap_or_default();
        let row = rows.iter().find(|row| row["Covers"] == covers);
        row.and_then(|row| row["Admitted"].as_u64()).unwrap_or(0)
    };
    regions.run_ok(VIRGINIA, &["key", "replicate", key, IRELAND]);
    let charged = async || used("CreateKey") == 2;
    wait_until("the replica is charged as in AWS KMS", limit(Duration::from_secs(5)), charged)
        .await;
    let moves =
        async || regions.run(VIRGINIA, &["key", "update-primary", key, IRELAND]).status.success();
    wait_until("the primary knows that the replica exists", limit(Duration::from_secs(5)), moves)
        .await;
    let charged = async || used("UpdatePrimaryRegion") == 1;
    wait_until("the new primary is charged", limit(Duration::from_secs(5)), charged).await;
    assert_eq!(used("CreateKey"), 2, "another call was charged");
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_can_wait_for_a_change_in_another_region() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let change = |region: &str| {
        let status = regions.json(region, &["key", "replication", &key]);
        status["Change"].as_str().expect("a change").to_owned()
    };
    regions.run_ok(VIRGINIA, &["key", "enable-rotation", &key, "--days", "100"]);
    let token = change(VIRGINIA);
    for region in NAMES {
        regions.run_ok(region, &["key", "wait-for", &token]);
        let rotations = regions.json(region, &["key", "rotations", &key]);
        assert_eq!(rotations["RotationPeriodInDays"], 100, "{region}: {rotations}");
    }
    let status = regions.json(VIRGINIA, &["region", "status", "--change", &token]);
    assert!(status["Links"].as_array().expect("links").iter().all(|l| l["HasChange"] == true));

    regions.fault(&["cut", VIRGINIA, IRELAND]);
    regions.fault(&["cut", VIRGINIA, SYDNEY]);
    regions.run_ok(VIRGINIA, &["key", "enable-rotation", &key, "--days", "200"]);
    let token = change(VIRGINIA);
    let late = regions.run_err(IRELAND, &["key", "wait-for", &token, "--timeout", "1"]);
    assert!(late.contains("has not arrived yet"), "{late}");
    let status = regions.json(VIRGINIA, &["region", "status", "--change", &token]);
    assert!(status["Links"].as_array().expect("links").iter().all(|l| l["HasChange"] == false));
    regions.fault(&["heal"]);
    regions.run_ok(IRELAND, &["key", "wait-for", &token]);
    for invalid in ["", "us-east-1/1", "nowhere-1/00000000000000000000000000000000/1"] {
        let error = regions.run_err(IRELAND, &["key", "wait-for", invalid]);
        let typed = error.contains("ValidationException") || error.contains("NotFoundException");
        assert!(typed, "{invalid}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_primary_region_update_completes_when_the_link_is_healed() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let virginia = regions.client(VIRGINIA, Duration::from_secs(5));
    let ireland = regions.client(IRELAND, Duration::from_secs(5));
    // Ireland still receives Virginia's changes through Sydney. Virginia receives nothing from
    // either.
    regions.fault(&["cut", IRELAND, VIRGINIA, "--one-way"]);
    regions.fault(&["cut", SYDNEY, VIRGINIA, "--one-way"]);
    regions.run_ok(VIRGINIA, &["key", "update-primary", &key, IRELAND]);
    assert_eq!(key_state(&virginia, &key).await, "Updating");
    RealEnv.sleep(Duration::from_secs(1)).await;
    for client in [&virginia, &ireland] {
        encrypt(client, &key).await.expect("a ciphertext");
    }
    assert_eq!(key_state(&virginia, &key).await, "Updating");
    let error = regions.run_err(VIRGINIA, &["key", "rotate", &key]);
    assert!(error.contains("is updating"), "{error}");
    regions.fault(&["heal"]);
    for region in [VIRGINIA, IRELAND] {
        regions
            .wait(region, "the update is complete", async |client| {
                primary_region(client, &key).await == IRELAND
                    && key_state(client, &key).await == "Enabled"
            })
            .await;
    }
    regions.run_ok(IRELAND, &["key", "rotate", &key]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_can_be_disabled_and_its_primary_region_update_withdrawn() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let virginia = regions.client(VIRGINIA, Duration::from_secs(5));
    let replicas_exist = async || {
        let status = regions.json(VIRGINIA, &["key", "replication", &key]);
        status["Regions"].as_array().expect("Regions").iter().all(|one| one["Creating"] == false)
    };
    wait_until("Virginia knows that the replicas exist", PATIENCE, replicas_exist).await;
    // Virginia receives nothing any more. Ireland may still see the offer in the response to its
    // last pull, and accept it.
    regions.fault(&["cut", IRELAND, VIRGINIA, "--one-way"]);
    regions.fault(&["cut", SYDNEY, VIRGINIA, "--one-way"]);
    regions.run_ok(VIRGINIA, &["key", "update-primary", &key, IRELAND]);
    assert_eq!(key_state(&virginia, &key).await, "Updating");
    regions.run_ok(VIRGINIA, &["key", "disable", &key, "--this-region"]);
    assert_eq!(code(encrypt(&virginia, &key).await), "DisabledException");
    let output = regions.run_ok(VIRGINIA, &["key", "update-primary", &key, VIRGINIA]);
    assert!(output.contains("the primary is in us-east-1"), "{output}");
    regions.run_ok(VIRGINIA, &["key", "enable", &key]);
    assert_eq!(key_state(&virginia, &key).await, "Enabled");

    // A failover of all keys is rejected before it starts if the link is known to be down.
    let links_are_down = async || {
        let status = regions.json(VIRGINIA, &["region", "status"]);
        let links = status["Links"].as_array().expect("links");
        links.iter().all(|link| link["HeardMilliseconds"].as_u64().is_none_or(|ms| ms > 5000))
    };
    wait_until("the links are down", PATIENCE, links_are_down).await;
    let error = regions.run_err(VIRGINIA, &["region", "fail-over", "--to", IRELAND]);
    assert!(error.contains("the link with eu-west-1 is down"), "{error}");
    assert!(error.contains("keyward region status"), "{error}");
    assert_eq!(key_state(&virginia, &key).await, "Enabled");
    regions.run_ok(VIRGINIA, &["key", "update-primary", &key, IRELAND]);
    let output = regions.json(VIRGINIA, &["region", "fail-over", "--to", VIRGINIA]);
    assert_eq!(output["Withdrawn"], 1, "{output}");
    assert_eq!(key_state(&virginia, &key).await, "Enabled");

    regions.fault(&["heal"]);
    for region in NAMES {
        regions
            .wait(region, "the primary is still in Virginia", async |client| {
                primary_region(client, &key).await == VIRGINIA
                    && key_state(client, &key).await == "Enabled"
            })
            .await;
        let report = regions.json(region, &["region", "report"]);
        assert_eq!(report["Reconciliations"].as_array().map(Vec::len), Some(0), "{report}");
    }
    regions.run_ok(VIRGINIA, &["region", "fail-over", "--to", IRELAND]);
    regions
        .wait(VIRGINIA, "the primary moves to Ireland", async |client| {
            primary_region(client, &key).await == IRELAND
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_can_be_completed_without_an_unreachable_region() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let clients = NAMES.map(|region| regions.client(region, Duration::from_secs(5)));
    let [sydney, ireland, virginia] = &clients;
    let current = async |client: &Client| {
        describe_key(client, &key).await.expect("a key").current_key_material_id
    };
    let old = current(virginia).await;
    for other in [SYDNEY, VIRGINIA] {
        regions.fault(&["cut", IRELAND, other]);
    }
    regions.run_ok(VIRGINIA, &["key", "rotate", &key]);
    let status = regions.json(VIRGINIA, &["key", "replication", &key]);
    assert_eq!(status["RotationWaits"], true, "{status}");
    let replication = || regions.run_ok(VIRGINIA, &["key", "replication", &key]);
    regions
        .wait(VIRGINIA, "only Ireland is awaited", async |_| {
            replication().contains("waits until the new material is in eu-west-1.")
        })
        .await;
    let table = replication();
    let advice = table.lines().find_map(|line| line.split_once(": keyward ")).expect("a command").1;
    let error = regions.run_err(VIRGINIA, &["key", "rotate", &key]);
    assert!(error.contains(&format!("`keyward key replication {key}`")), "{error}");
    // The command names another Region than the unreachable one.
    let rotate = ["key", "rotate", &key, "--without-region"];
    let error = regions.run_err(VIRGINIA, &[&rotate[..], &[SYDNEY, "--timeout", "2"]].concat());
    assert!(error.contains("eu-west-1 has not pulled the new material yet"), "{error}");
    assert!(
        error.contains(&format!("`keyward key rotate {key} --without-region eu-west-1`")),
        "{error}"
    );
    for invalid in [VIRGINIA, "mars-north-1"] {
        let error = regions.run_err(VIRGINIA, &[&rotate[..], &[invalid]].concat());
        assert!(error.contains(&format!("{invalid} has no replica")), "{error}");
    }
    let error = regions.run_err(SYDNEY, &[&rotate[..], &[IRELAND]].concat());
    assert!(error.contains("primary key. Its primary is in us-east-1."), "{error}");
    assert_eq!(current(virginia).await, old);

    // The pending rotation is completed. No second one is started.
    regions.run_ok(VIRGINIA, &advice.split_whitespace().collect::<Vec<_>>());
    let new = current(virginia).await;
    assert_ne!(new, old);
    let rotations = regions.json(VIRGINIA, &["key", "rotations", &key]);
    assert_eq!(rotations["Rotations"].as_array().map(Vec::len), Some(2), "{rotations}");
    let blob = encrypt(virginia, &key).await.expect("a ciphertext").ciphertext_blob;
    decrypt(sydney, &blob).await.expect("a plaintext");
    assert_eq!(code(decrypt(ireland, &blob).await), "KeyUnavailableException");
    assert_eq!(current(ireland).await, old);
    let dir = regions.path(&format!("{VIRGINIA}/node-1/data/audit"));
    let recorded = |event: &str| {
        let query = ["audit", "query", "--directory", &dir, "--event", event];
        regions.run_ok(VIRGINIA, &[&query[..], &["--output", "json"]].concat())
    };
    for event in ["RotateKeyOnDemand", "RotateKey"] {
        let records = recorded(event);
        assert!(records.contains(r#""withoutRegions":["eu-west-1"]"#), "{event}: {records}");
    }

    regions.fault(&["heal"]);
    regions
        .wait(IRELAND, "Ireland has the new material", async |client| current(client).await == new)
        .await;
    decrypt(ireland, &blob).await.expect("a plaintext");
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_restart_together_but_a_single_one_waits_for_an_operator() {
    let mut regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    regions.down();
    regions.up();
    for region in NAMES {
        regions
            .wait(region, "the Region serves again", async |c| encrypt(c, &key).await.is_ok())
            .await;
    }
    // A Region that starts while no other responds may have an outdated state without knowing it.
    regions.fault(&["down", SYDNEY]);
    regions.fault(&["down", IRELAND]);
    regions.fault(&["kill", VIRGINIA]);
    let virginia = regions.client(VIRGINIA, Duration::from_secs(2));
    wait_until("Virginia serves again", PATIENCE, async || {
        describe_key(&virginia, &key).await.is_some()
    })
    .await;
    assert_eq!(code(encrypt(&virginia, &key).await), "KeyUnavailableException");
    let single = regions.json(VIRGINIA, &["key", "create"])["KeyId"].as_str().map(str::to_owned);
    encrypt(&virginia, &single.expect("an id")).await.expect("single-Region keys work");
    let status = regions.run_ok(VIRGINIA, &["region", "status"]);
    assert!(status.contains("are not used yet"), "{status}");
    regions.run_ok(VIRGINIA, &["region", "admit"]);
    encrypt(&virginia, &key).await.expect("an operator admitted the Region");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_multi_region_requests_are_rejected() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    for (arguments, expected) in [
        (vec!["key", "replicate", &key, "mars-north-1"], "has no link with mars-north-1"),
        (vec!["key", "replicate", &key, "Mars"], "regular expression pattern"),
        (vec!["key", "replicate", &key, VIRGINIA], "the Region of the primary key"),
        (vec!["key", "replicate", &key, IRELAND], "AlreadyExistsException"),
        (vec!["key", "update-primary", &key, VIRGINIA], "UnsupportedOperationException"),
        (vec!["region", "promote", "--lost", "mars-north-1"], "NotFoundException"),
        (vec!["region", "forget", "mars-north-1"], "NotFoundException"),
        (vec!["region", "reconcile", &key, "discard"], "NotFoundException"),
    ] {
        let error = regions.run_err(VIRGINIA, &arguments);
        assert!(error.contains(expected), "{arguments:?}: {error}");
    }
    let error = regions.run_err(IRELAND, &["key", "replicate", &key, SYDNEY]);
    assert!(error.contains("is not a multi-region primary key"), "{error}");
    let error = regions.run_err(IRELAND, &["region", "forget", VIRGINIA]);
    assert!(error.contains("promote"), "{error}");
    let single = regions.json(VIRGINIA, &["key", "create"])["KeyId"].as_str().map(str::to_owned);
    let single = single.expect("an id");
    for arguments in [
        vec!["key", "replicate", &single, IRELAND],
        vec!["key", "update-primary", &single, IRELAND],
        vec!["key", "replication", &single],
    ] {
        let error = regions.run_err(VIRGINIA, &arguments);
        assert!(error.contains("is not a multi-region key"), "{arguments:?}: {error}");
    }

    // Peer bundles: the Region's own, damaged ones, and one of another Region with a known name.
    let dir = tempfile::tempdir().expect("a directory");
    let add = |region: &str, bundle: &str| {
        let path = dir.path().join("bundle");
        std::fs::write(&path, bundle).expect("written");
        regions.run_err(region, &["region", "add", path.to_str().expect("a path")])
    };
    let bundle = regions.run_ok(VIRGINIA, &["region", "peer-bundle"]);
    let bundle = bundle.trim();
    assert!(add(VIRGINIA, bundle).contains("own name"));
    let (head, tail) = bundle.split_at(bundle.len() / 2);
    let changed = [head, if tail.starts_with('A') { "B" } else { "A" }, &tail[1..]].concat();
    for damaged in ["", "keyward-region-1.", &bundle[..bundle.len() - 3], &changed] {
        let error = add(IRELAND, damaged);
        assert!(error.contains("not a valid peer bundle"), "{damaged:.40}: {error}");
    }
    drop(regions);
    let others = Regions::start(1);
    let path = dir.path().join("bundle");
    std::fs::write(&path, bundle).expect("written");
    let error = others.run_err(IRELAND, &["region", "add", path.to_str().expect("a path")]);
    assert!(error.contains("AlreadyExistsException"), "{error}");
}

async fn a_killed_leader_fails_no_call_in_other_regions() {
    let regions = Regions::start(3);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let clients = [IRELAND, SYDNEY].map(|region| regions.client(region, Duration::from_secs(5)));
    let load = Load::start(clients.to_vec(), &key, Duration::from_millis(5));
    let leader = regions.json(VIRGINIA, &["cluster", "status"])["Nodes"]
        .as_array()
        .and_then(|nodes| nodes.iter().find(|node| node["Leader"] == true).cloned())
        .and_then(|node| node["Node"].as_u64().or(node["NodeId"].as_u64()))
        .expect("a leader");
    regions.fault(&["kill", &format!("{VIRGINIA}/{leader}")]);
    let before = describe_key(&clients[0], &key).await.expect("a key").current_key_material_id;
    // The next leader takes over the links.
    let virginia = regions.client(VIRGINIA, Duration::from_secs(10));
    let request = v1::RotateKeyOnDemandRequest { key_id: key.clone(), ..Default::default() };
    let rotated = retry(|| {
        virginia.key(Retry::Safe, request.clone(), |mut c, r| async move {
            c.rotate_key_on_demand(r).await
        })
    })
    .await;
    rotated.expect("the next leader accepts changes");
    wait_until("the rotation has arrived", limit(Duration::from_secs(10)), async || {
        describe_key(&clients[0], &key).await.is_some_and(|k| k.current_key_material_id != before)
    })
    .await;
    stop_load(load).await;
}

/// Ireland cannot connect to Virginia, as if it knew only the address of the removed node, which
/// might pretend to be Virginia. So Virginia has to announce its new authority by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_announces_its_new_authority_after_the_removal_of_a_node() {
    let regions = Regions::start(3);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let bundle = regions.run_ok(VIRGINIA, &["region", "peer-bundle"]);
    let bundle = regions.write("virginia.bundle", &bundle);
    regions.run_ok(IRELAND, &["region", "add", &bundle, "--endpoints", "127.0.0.1:9"]);
    let authority = async |client: &Client| {
        let request = v1::GetKeyReplicationStatusRequest { key_id: key.clone() };
        let status = client.key(Retry::Safe, request, |mut c, r| async move {
            c.get_key_replication_status(r).await
        });
        let regions = status.await.ok()?.regions;
        regions.into_iter().find(|one| one.region == VIRGINIA).map(|one| one.ca_certificate)
    };
    let ireland = regions.client(IRELAND, Duration::from_secs(5));
    let former = authority(&ireland).await.expect("an authority");
    let follower = regions.json(VIRGINIA, &["cluster", "status"])["Nodes"]
        .as_array()
        .and_then(|nodes| nodes.iter().find(|node| node["Leader"] == false).cloned())
        .and_then(|node| node["Node"].as_u64().or(node["NodeId"].as_u64()))
        .expect("a follower");
    regions.run_ok(VIRGINIA, &["cluster", "remove", &follower.to_string(), "--timeout", "20"]);
    regions
        .wait(IRELAND, "it knows Virginia's new authority", async |client| {
            authority(client).await.is_some_and(|authority| authority != former)
        })
        .await;
}

async fn a_regional_client_fails_over_without_a_failed_call() {
    let regions = Regions::start(1);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let timeout = call_timeout(Duration::from_millis(500));
    let order = [VIRGINIA, IRELAND, SYDNEY];
    let configs = order.map(|region| (region.to_owned(), regions.client_config(region, timeout)));
    let regional =
        RegionalClient::new(configs.to_vec(), FailoverConfig::default()).expect("a client");
    let single = regions.client(VIRGINIA, timeout);
    let request = v1::EncryptRequest {
        key_id: key.clone(),
        plaintext: b"plaintext".to_vec(),
        ..v1::EncryptRequest::default()
    };
    let (mut regional_failures, mut single_failures) = (0, 0);
    for call in 0..300 {
        if call == 50 {
            regions.fault(&["down", VIRGINIA]);
        }
        let result =
            single.key_once(request.clone(), |mut c, r| async move { c.encrypt(r).await }).await;
        single_failures += u32::from(result.is_err());
        regional_failures += u32::from(regional.encrypt(request.clone()).await.is_err());
    }
    assert_eq!(regional_failures, 0, "calls failed although other Regions have the key");
    assert!(single_failures > 200, "only {single_failures} calls failed without failover");
    assert!(regional.skipped_regions().iter().all(|region| *region == VIRGINIA));
    // The pause of a Region ends by itself.
    bound!(regional.skipped_regions() == [VIRGINIA]);
    println!(
        "300 calls, 250 of them while the Region was down: {single_failures} failed without \
         failover, {regional_failures} with it"
    );
    // An error such as NotFoundException is returned without failover, and the Region counts as
    // healthy.
    let unknown = v1::EncryptRequest {
        key_id: "mrk-00000000000000000000000000000000".to_owned(),
        ..request.clone()
    };
    assert_eq!(code(regional.encrypt(unknown).await), "NotFoundException");
    regions.fault(&["heal"]);
    wait_until("the preferred Region is used again", limit(Duration::from_secs(20)), async || {
        regional
            .encrypt(request.clone())
            .await
            .is_ok_and(|encrypted| encrypted.key_id.contains(VIRGINIA))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_serves_while_one_node_has_a_wrong_clock_or_a_full_disk() {
    let regions = Regions::start(3);
    assert_eq!(regions.processes().len(), 9);
    let key = regions.create_replicated_key(VIRGINIA).await;
    let node = format!("{VIRGINIA}/3");
    let client = regions.client(VIRGINIA, Duration::from_secs(5));
    let status = || regions.json(VIRGINIA, &["cluster", "status"]);
    let clock_offset = |status: &serde_json::Value| status["Nodes"][2]["ClockOffMs"].as_i64();

    regions.fault(&["skew", &node, "--by", "365d"]);
    let seen = async || clock_offset(&status()).is_some_and(|off| off > 360 * 86_400_000);
    wait_until("the Region sees the wrong clock", PATIENCE, seen).await;
    encrypt(&client, &key).await.expect("the Region serves");
    regions.fault(&["skew", &node, "--by=-1h"]);
    let seen =
        async || clock_offset(&status()).is_some_and(|off| (-3_700_000..-3_500_000).contains(&off));
    wait_until("the Region sees the other wrong clock", PATIENCE, seen).await;
    regions.fault(&["heal", &node]);
    let right = async || clock_offset(&status()).is_some_and(|off| off.abs() < 1000);
    wait_until("the clock is right again", PATIENCE, right).await;

    regions.fault(&["fill", &node]);
    let create = || {
        let request = v1::CreateKeyRequest::default();
        client.key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await })
    };
    let stopped = async || {
        retry(&create).await.expect("the majority accepts changes");
        status()["Nodes"][2]["Up"] == false
    };
    wait_until("the node with the full disk stops", PATIENCE, stopped).await;
    encrypt(&client, &key).await.expect("the Region serves");
    regions.fault(&["heal"]);
    let back = async || status()["Nodes"][2]["Up"] == true;
    wait_until("the node runs again", PATIENCE, back).await;
}

async fn the_replica_delay_setting_delays_replication() {
    let mut regions = Regions::start(1);
    regions.down();
    regions.configure(IRELAND, "[regions]", "[regions]\nreplica_delay_seconds = 3");
    regions.up();
    let key = regions.json(VIRGINIA, &["key", "create", "--multi-region"]);
    let key = key["KeyId"].as_str().expect("an id").to_owned();
    // After a restart, a Region first asks another one whether its disks are the latest.
    regions.wait(VIRGINIA, "the key is usable", async |c| encrypt(c, &key).await.is_ok()).await;
    let began = RealEnv.boot_now();
    regions.run_ok(VIRGINIA, &["key", "replicate", &key, SYDNEY]);
    regions.run_ok(VIRGINIA, &["key", "replicate", &key, IRELAND]);
    let is_there = async |client: &Client| describe_key(client, &key).await.is_some();
    regions.wait(SYDNEY, "Sydney has the key", is_there).await;
    bound!(RealEnv.boot_now() - began < Duration::from_secs(3), "Sydney was delayed, too");
    regions.wait(IRELAND, "Ireland has the key", is_there).await;
    assert!(RealEnv.boot_now() - began >= Duration::from_secs(3), "Ireland was not delayed");
}

/// A node that has missed a removal has such a certificate too, until it hears from a member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_goes_to_the_next_node_if_a_certificate_is_of_another_authority() {
    let regions = Regions::start(1);
    let config = |region| regions.client_config(region, Duration::from_secs(10));
    let (own, other) = (config(VIRGINIA), config(IRELAND));
    let create = async |endpoints| {
        let client = Client::new(&ClientConfig { endpoints, ..own.clone() }).expect("a client");
        let request = v1::CreateKeyRequest::default();
        client.key(Retry::IfUnsent, request, |mut c, r| async move { c.create_key(r).await }).await
    };
    create([&other.endpoints[..], &own.endpoints].concat()).await.expect("a key");
    let error = create(other.endpoints).await.expect_err("no node of the Region");
    assert!(error.message.contains("the right Region?") && !error.outcome_unknown, "{error}");
}

scenarios! {
    both: [
        a_lost_region_is_replaced_and_reconciled_when_it_returns,
        a_principal_is_accepted_in_all_regions_until_one_disables_it,
        certificates_of_an_outside_authority_are_accepted_while_it_is_trusted,
        changes_that_a_call_makes_in_another_region_count_against_quotas_there,
        a_killed_leader_fails_no_call_in_other_regions,
        a_regional_client_fails_over_without_a_failed_call,
        the_replica_delay_setting_delays_replication,
    ],
    timing_only: [
        a_multi_region_key_works_in_three_regions,
    ],
}
