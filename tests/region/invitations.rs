//! Invalid invitations are rejected with the reason and the next step. They leave nothing on the
//! machine or in the Region.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyward_authority::Authority;
use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_model::limits::FORMER_AUTHORITIES_MAX;
use keyward_proto::v1;
use prost::Message;

use crate::bounds::{either, scenarios};
use crate::clocks::{faketime_environment, has_faketime};
use crate::support::{KEYWARD, PATIENCE, Region, code, create_key, wait_until};

/// Runs `cluster join` on a new machine, whose files are all below one directory. The new node uses
/// the port of node number `node`. Returns whether the command succeeded, and its error output.
fn join(region: &Region, token: &str, node: u16, clock: Option<&Path>) -> (bool, String) {
    let new_node = region.dir.path().join("new-node");
    let invitation = region.dir.path().join("invitation");
    fs::write(&invitation, token).expect("written");
    let output = Command::new(KEYWARD)
        .args(["cluster", "join"])
        .arg(&invitation)
        .arg("--config")
        .arg(new_node.join("keyward.toml"))
        .args(["--address", &region.endpoint(node), "--listen", &region.endpoint(node), "--data"])
        .arg(new_node.join("data"))
        .envs(clock.map(faketime_environment).unwrap_or_default())
        .output()
        .expect("keyward runs");
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Expects `cluster join` to fail with an error that contains `words`, and to leave no file on the
/// machine.
fn expect_rejected(region: &Region, token: &str, words: &[&str], clock: Option<&Path>) {
    let (joined, text) = join(region, token, 9, clock);
    assert!(!joined, "{words:?}: the node joined");
    for word in words {
        assert!(text.contains(word), "{word}: {text}");
    }
    let left: Vec<_> = fs::read_dir(region.dir.path().join("new-node"))
        .map(|entries| entries.map(|entry| entry.expect("an entry").path()).collect())
        .unwrap_or_default();
    assert!(left.is_empty(), "{words:?} left {left:?}");
}

fn invite(region: &Region) -> String {
    region.run_ok(&["cluster", "invite"]).trim().to_owned()
}

/// Changes the content of an invitation, and computes the checksum that belongs to it.
fn altered(token: &str, change: impl FnOnce(&mut v1::InviteResponse)) -> String {
    let (prefix, digits) = token.split_once('.').expect("a token");
    let bytes = URL_SAFE_NO_PAD.decode(digits).expect("base64");
    let (body, _) = bytes.split_at(bytes.len() - 4);
    let mut invited = v1::InviteResponse::decode(body).expect("an invitation");
    change(&mut invited);
    let mut bytes = invited.encode_to_vec();
    let sum = ring::digest::digest(&ring::digest::SHA256, &bytes);
    bytes.extend_from_slice(&sum.as_ref()[..4]);
    format!("{prefix}.{}", URL_SAFE_NO_PAD.encode(bytes))
}

async fn invalid_invitations_are_rejected() {
    let foreign = {
        let other = Region::start(1);
        other.wait_serving(1).await;
        invite(&other)
    };
    let region = Region::start(1);
    region.wait_serving(1).await;
    let endpoint = region.endpoint(1);

    // Every user of a machine can read the arguments of a process.
    let config = region.dir.path().join("new-node/keyward.toml");
    let mut as_argument = Command::new(KEYWARD);
    as_argument.args(["cluster", "join", &foreign, "--config"]).arg(config);
    let error = as_argument.output().expect("keyward runs").stderr;
    assert!(String::from_utf8_lossy(&error).contains("from a pipe or a file"));

    // An invitation of another Region, with an unused endpoint, and with the endpoint of this Region.
    // The other Region's own ports may belong to another test by now.
    let unreachable = altered(&foreign, |invited| invited.endpoints = vec![region.endpoint(7)]);
    expect_rejected(&region, &unreachable, &["nothing listens there", "cluster invite"], None);
    let redirected = altered(&foreign, |invited| invited.endpoints = vec![endpoint.clone()]);
    expect_rejected(&region, &redirected, &["is this the right Region?"], None);
    // An invitation of this Region with the certificate of another Region's invitation.
    let mixed = altered(&invite(&region), |invited| {
        let other = decoded(&foreign);
        (invited.certificate, invited.private_key) = (other.certificate, other.private_key);
    });
    expect_rejected(&region, &mixed, &["error:", "authority"], None);

    // An expired invitation. This machine rejects it by its own clock. If the expiry time in the
    // token is changed, the Region rejects it by Region time.
    let short = region.run_ok(&["cluster", "invite", "--valid", "1"]).trim().to_owned();
    RealEnv.sleep(Duration::from_secs(2)).await;
    expect_rejected(&region, &short, &["has expired", "cluster invite"], None);
    let stretched = altered(&short, |invited| {
        if let Some(end) = &mut invited.expires {
            end.seconds += 3600;
        }
    });
    expect_rejected(&region, &stretched, &["error:", "expired"], None);

    // A machine whose clock is off by more than the maximum.
    if has_faketime() {
        let clock = region.dir.path().join("clock");
        fs::write(&clock, "+60s").expect("written");
        // The time that the request takes is part of the difference.
        let difference = either("clock is 60 s off", "s off the Region's clocks");
        expect_rejected(&region, &invite(&region), &[difference, "chrony"], Some(&clock));
    }

    // A second initialization of the Region.
    let operator = region.client_as("operator", &[], Duration::from_secs(5));
    let request = v1::InitializeRegionRequest {
        operator_arn: "arn:aws:iam::111122223333:user/operator".to_owned(),
        ..v1::InitializeRegionRequest::default()
    };
    let again = operator
        .operator(Retry::IfUnsent, request, |mut c, r| async move { c.initialize_region(r).await })
        .await;
    assert_eq!(code(again), "AlreadyExistsException");

    // No node has joined. A valid invitation works, and only once.
    let nodes = region.status().await.expect("a status").nodes.len();
    assert_eq!(nodes, 1);
    let valid = invite(&region);
    let (joined, text) = join(&region, &valid, 8, None);
    assert!(joined, "{text}");
    fs::remove_dir_all(region.dir.path().join("new-node")).expect("removed");
    expect_rejected(&region, &valid, &["was already used", "cluster invite"], None);
}

/// A node first presents the certificate that it joined with. It can only vote with the next one,
/// which it usually gets before `cluster join` ends. Here it gets it after its start, when it has
/// connected to the others already.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_renews_its_certificate_after_its_start_becomes_a_voter() {
    let mut region = Region::start(2);
    region.wait_serving(2).await;
    let node = region.join_without_start();
    // The file does not exist if the node has not renewed its certificate yet.
    let _ = fs::remove_file(region.node_dir(node).join("data/node-certificate.pem"));
    region.start_node(node);
    wait_until("the node votes", PATIENCE, async || {
        let nodes = region.status().await.map(|status| status.nodes).unwrap_or_default();
        nodes.iter().filter(|node| node.role == "voter").count() == 3
    })
    .await;
}

/// After a machine has lost its disk, the documented commands are enough to join again. They move
/// the files of the lost node aside.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_lost_its_disk_can_join_again() {
    let mut region = Region::start(2);
    region.wait_serving(2).await;
    assert_eq!(region.join(), 3);
    region.wait_serving(3).await;
    // Node 3 has handled no call yet, and its audit trail is complete all the same.
    let snapshot = region.dir.path().join("snapshot").display().to_string();
    region.run_ok(&["snapshot", "save", &snapshot, "--endpoint", &region.endpoint(1)]);
    let config = region.config(3).display().to_string();
    region.run_ok(&["snapshot", "verify", &snapshot, "--config", &config]);

    let data = region.node_dir(3).join("data");
    region.stop(3);
    fs::remove_dir_all(&data).expect("removed");
    fs::create_dir_all(data.join("lost+found")).expect("made");
    // The client reads the CA file before the removal changes it.
    let operator = region.client_as("operator", &[3], Duration::from_secs(10));
    region.run_ok(&["cluster", "remove", "3"]);
    // Until the node has joined, no operator can initialize a Region on it.
    region.start_node(3);
    wait_until("the empty node accepts connections", PATIENCE, async || {
        std::net::TcpStream::connect(region.endpoint(3)).is_ok()
    })
    .await;
    let now = Timestamp(RealEnv.wall_now_ms());
    let authority =
        Authority::generate("eu-west-1", &*RealEnv.entropy(), now).expect("an authority");
    let request = v1::InitializeRegionRequest {
        operator_arn: "arn:aws:iam::111122223333:user/operator".to_owned(),
        ca_certificate: authority.certificate().to_vec(),
        ca_private_key: authority.private_key().to_vec(),
        ..v1::InitializeRegionRequest::default()
    };
    let initialized = operator
        .operator(Retry::IfUnsent, request, |mut c, r| async move { c.initialize_region(r).await })
        .await;
    assert_eq!(code(initialized), "AccessDeniedException");
    region.stop(3);
    fs::remove_dir_all(&data).expect("removed");
    fs::create_dir_all(data.join("lost+found")).expect("made");

    let join_again = |arguments: &[&str]| {
        let invitation = region.dir.path().join("invitation");
        fs::write(&invitation, invite(&region)).expect("written");
        let invitation = invitation.display().to_string();
        let join = ["cluster", "join", &invitation, "--config", &config];
        region.run(&[&join, arguments].concat())
    };
    let failed = join_again(&["--address", "127.0.0.1:1"]);
    assert_eq!(failed.status.code(), Some(2), "{}", String::from_utf8_lossy(&failed.stderr));
    let joined = join_again(&["--address", &region.endpoint(3)]);
    assert!(joined.status.success(), "{}", String::from_utf8_lossy(&joined.stderr));
    assert!(region.node_dir(3).join("node.key.lost-1").exists());
    region.start_node(3);
    region.wait_serving(3).await;
}

/// A joining node replays the log, and with it authorities that the Region has dropped since. Dropping
/// one needs a flag while a caller depends on it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_after_more_removals_than_the_region_keeps_authorities() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    // With these, the replay stays at the first authority for several messages.
    let client = region.client(&[1]);
    for _ in 0..1000 {
        create_key(&client).await.expect("a key");
    }
    let create_user = |name: &str| {
        let (arn, out) =
            (format!("arn:aws:iam::111122223333:user/{name}"), region.dir.path().join(name));
        region.run_ok(&[
            "principal",
            "create",
            &arn,
            "--kind",
            "user",
            "--out",
            &out.display().to_string(),
        ]);
    };
    create_user("idle");
    for removals in 0..FORMER_AUTHORITIES_MAX + 3 {
        let token = invite(&region);
        let (joined, text) = join(&region, &token, 8, None);
        assert!(joined, "after {removals} removals: {text}");
        fs::remove_dir_all(region.dir.path().join("new-node")).expect("removed");
        // This also fetches the current CA file.
        region.run_ok(&["certificate", "renew", "--force"]);
        let node = decoded(&token).node_id.to_string();
        let mut removal = vec!["cluster", "remove", &node];
        if removals == FORMER_AUTHORITIES_MAX {
            let authority = region.run_ok(&["cluster", "ca"]);
            for command in [&removal[..], &["secrets", "replace", "--yes"]] {
                let error = region.run_err_as("operator", command);
                assert!(
                    error.contains("user/idle") && error.contains("--end-old-certificates"),
                    "{error}"
                );
                assert!(
                    !error.contains("user/operator") && !error.contains("user/late"),
                    "{error}"
                );
            }
            assert_eq!(region.run_ok(&["cluster", "ca"]), authority);
        }
        if removals >= FORMER_AUTHORITIES_MAX {
            removal.push("--end-old-certificates");
        }
        region.run_ok(&removal);
        if removals == 0 {
            create_user("late");
        }
    }
}

fn decoded(token: &str) -> v1::InviteResponse {
    let digits = token.split_once('.').expect("a token").1;
    let bytes = URL_SAFE_NO_PAD.decode(digits).expect("base64");
    v1::InviteResponse::decode(&bytes[..bytes.len() - 4]).expect("an invitation")
}

scenarios! {
    both: [
        invalid_invitations_are_rejected,
    ],
}
