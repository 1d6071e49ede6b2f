//! Attacks by a removed node, a host without a certificate and a disabled principal.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use keyward_authority::{Authority, signing_request};
use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{ArenaConfig, FileRoot, Hsm, HsmConfig};
use keyward_model::{PrincipalArn, Timestamp};
use keyward_proto::v1;
use keyward_proto::v1::peer_service_client::PeerServiceClient;
use keyward_raft::RocksStore;
use keyward_service::open_authority;
use keyward_state::{State, Table};
use tokio::net::TcpSocket;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};

use crate::bounds::{bound, either, scenarios};
use crate::patient::{create_key, encrypt};
use crate::support::{KEYWARD, PATIENCE, Region, wait_until};

fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).expect("ASCII")).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// Opens the Region's certificate authority with nothing but the files of one node.
async fn steal_authority(node: &Path) -> keyward_service::RegionAuthority {
    let data = node.join("data").join("state");
    let store = RocksStore::open(&data, &Table::STATE).expect("the node's state");
    let state = State::load(&store).expect("a state");
    let root = FileRoot::open(&node.join("root.key"), RealEnv.entropy(), true).expect("a root");
    let arena = ArenaConfig { allow_unlocked: true, ..ArenaConfig::default() };
    let config = HsmConfig { arena, ..HsmConfig::default() };
    let hsm = Hsm::new(Arc::new(root), RealEnv.entropy(), &config).expect("an HSM");
    for key in state.domain_keys.values() {
        hsm.open_domain_key(&key.sealed).await.expect("a domain key");
    }
    open_authority(&hsm, state.region.as_ref().expect("initialized")).expect("the authority")
}

/// Sends a message to a node, as another node does. Returns the outcome of the call.
async fn send_as_node(
    region: &Region,
    to: u16,
    certificate: &str,
    key: &str,
) -> Result<(), String> {
    let ca = fs::read(region.pki("ca.pem")).expect("a PEM file");
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(ca))
        .identity(Identity::from_pem(certificate, key));
    let channel = Channel::from_shared(format!("https://{}", region.endpoint(to)))
        .expect("an address")
        .tls_config(tls)
        .expect("TLS")
        .connect_lazy();
    // The content does not matter, since the sender is authorized first.
    let mut request = tonic::Request::new(v1::PeerFrame { body: vec![1, 0] });
    let target = to.to_string().parse().expect("a header");
    request.metadata_mut().insert("keyward-target", target);
    let response = PeerServiceClient::new(channel).call(request).await;
    response.map(drop).map_err(|status| status.message().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_cannot_act_as_a_node_or_a_principal() {
    attack_after("remove").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retired_node_cannot_act_as_a_node_or_a_principal() {
    attack_after("retire").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retired_node_cannot_pose_as_a_member_to_a_joining_node() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let [member, retired] = [1, 3].map(|node| {
        ["node.pem", "node.key"]
            .map(|file| fs::read_to_string(region.node_dir(node).join(file)).expect("PEM"))
    });
    region.kill(3);
    let authority = steal_authority(&region.node_dir(3)).await;
    region.start_node(3);
    region.wait_serving(3).await;
    region.run_ok(&["cluster", "retire", "3"]);
    region.wait_serving(2).await;
    let added = region.run(&["cluster", "add", "9", &region.endpoint(9)]);
    assert!(String::from_utf8_lossy(&added.stderr).contains("needs an invitation"), "{added:?}");

    // Nothing listens at the new node's address, so the Region sends it no state.
    let (new, invitation) = (region.reserve_node(), region.dir.path().join("invitation"));
    fs::write(&invitation, region.run_ok(&["cluster", "invite"])).expect("written");
    wait_until("the new node has started once", PATIENCE, async || {
        let data = region.node_dir(new).join("data");
        let mut join = Command::new(KEYWARD);
        join.args(["cluster", "join", "--timeout=2"]).arg(&invitation);
        join.arg("--config").arg(region.config(new)).arg("--data").arg(&data);
        join.args(["--address", &region.endpoint(8), "--listen", &region.endpoint(new)]);
        assert!(!join.output().expect("keyward runs").status.success());
        data.join("state").exists()
    })
    .await;
    region.start_node(new);
    wait_until("a member is accepted", PATIENCE, async || {
        send_as_node(&region, new, &member[0], &member[1]).await.is_ok()
    })
    .await;

    let (private_key, request) = signing_request().expect("a key");
    let (entropy, now) = (RealEnv.entropy(), Timestamp(RealEnv.wall_now_ms()));
    let forged = [1, 99].map(|id| {
        let issued = authority.issue_node(&request, id, &["localhost".to_owned()], &*entropy, now);
        [pem("CERTIFICATE", &issued.expect("issued").certificate), pem("PRIVATE KEY", &private_key)]
    });
    for [certificate, key] in forged.iter().chain([&retired]) {
        let why = send_as_node(&region, new, certificate, key).await.expect_err("rejected");
        assert!(why.contains("invitation lacks the key"), "{why}");
    }
}

async fn attack_after(command: &str) {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let removed = if region.leader().await == 3 { 2 } else { 3 };
    let (member, other) = if removed == 3 { (1, 2) } else { (1, 3) };
    let dir = region.node_dir(removed);
    let own = ["node.pem", "node.key"].map(|file| fs::read_to_string(dir.join(file)).expect("PEM"));
    send_as_node(&region, member, &own[0], &own[1]).await.expect("a member is accepted");

    // An attacker who has the machine still has its disk.
    region.kill(removed);
    let authority = steal_authority(&dir).await;
    if command == "retire" {
        region.start_node(removed);
        region.wait_serving(3).await;
    }
    region.run_ok(&["cluster", command, &removed.to_string()]);
    let (entropy, now) = (RealEnv.entropy(), Timestamp(RealEnv.wall_now_ms()));
    let hosts = ["localhost".to_owned()];

    // This waits, because the members renew their certificates under the new authority shortly
    // after the removal.
    let expect_rejected = async |certificate: &str, key: &str| {
        for to in [member, other] {
            wait_until("the node is rejected", PATIENCE, async || {
                send_as_node(&region, to, certificate, key).await.is_err()
            })
            .await;
        }
    };
    expect_rejected(&own[0], &own[1]).await;
    // The removed node poses as a member, with a certificate that it issued itself.
    let (private_key, request) = signing_request().expect("a key");
    for id in [u64::from(other), 99] {
        for issue in [Authority::issue_node, Authority::issue_joining_node] {
            let forged = issue(&authority, &request, id, &hosts, &*entropy, now).expect("issued");
            expect_rejected(
                &pem("CERTIFICATE", &forged.certificate),
                &pem("PRIVATE KEY", &private_key),
            )
            .await;
        }
    }

    // The removed node poses as the operator, with another certificate that has the same ARN.
    let operator: PrincipalArn = "arn:aws:iam::111122223333:user/operator".parse().expect("an ARN");
    let forged = authority.issue(&request, &operator, 1, &*entropy, now).expect("issued");
    let intruder = Client::new(&ClientConfig {
        endpoints: vec![region.endpoint(member)],
        authority: fs::read(region.pki("ca.pem")).expect("PEM"),
        certificate: pem("CERTIFICATE", &forged.certificate).into_bytes(),
        private_key: pem("PRIVATE KEY", &private_key).into_bytes().into(),
        timeout: Duration::from_secs(5),
    })
    .expect("a client");
    let listed = intruder
        .operator(
            keyward_client::Retry::Safe,
            v1::ListPrincipalsRequest::default(),
            |mut c, r| async move { c.list_principals(r).await },
        )
        .await;
    assert_eq!(crate::support::code(listed), "UnrecognizedClientException");

    // Registered callers continue to work with their certificates and CA file, on open and on new
    // connections.
    encrypt(&client, &key).await.expect("an open connection");
    let nodes = [member, other];
    encrypt(&region.client(&nodes), &key).await.expect("a new connection");
    region.run_ok(&["cluster", "status"]);
    // Members can still connect to each other after a restart.
    region.stop(other);
    region.start_node(other);
    region.wait_serving(2).await;
    encrypt(&region.client(&[other]), &key).await.expect("after a restart");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_removed_while_it_runs_stops_and_says_why() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let removed = if region.leader().await == 3 { 2 } else { 3 };
    region.run_ok(&["cluster", "remove", &removed.to_string()]);
    wait_until("the removed node stops", PATIENCE, async || region.has_exited(removed)).await;
    let reason = format!("node {removed} was removed from this Region");
    let log = region.log(removed);
    assert!(log.contains(&reason) && !log.contains("start the node again"), "{log}");
    region.wait_serving(2).await;
}

async fn idle_connections_from_one_address_do_not_block_other_callers() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let node = region.leader().await;
    // The idle connections come from 127.0.0.2. Callers and nodes use another address.
    let target: SocketAddr = region.endpoint(node).parse().expect("an address");
    let mut idle = Vec::new();
    for _ in 0..2000 {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 2], 0))).expect("an address of this machine");
        let connected = RealEnv.timeout(Duration::from_secs(1), socket.connect(target)).await;
        idle.extend(connected.and_then(Result::ok));
    }
    assert!(idle.len() > 1500, "{} connections", idle.len());
    let began = RealEnv.boot_now();
    encrypt(&region.client(&[node]), &key).await.expect("a new caller connects");
    let took = RealEnv.boot_now() - began;
    bound!(took < Duration::from_secs(1), "it took {took:?}");
    // Longer than the duration of a lease.
    RealEnv.sleep(Duration::from_secs(3)).await;
    for node in 1..=3 {
        encrypt(&region.client(&[node]), &key).await.expect("the node has kept its lease");
    }
    drop(idle);
}

async fn a_disabled_principal_cannot_fill_the_log_or_the_disk() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    region.run_ok(&["principal", "disable", "arn:aws:iam::111122223333:user/dev"]);
    let context = [("a".to_owned(), "\u{1}".repeat(200_000))].into();
    let request = v1::EncryptRequest {
        key_id: key,
        plaintext: b"x".to_vec(),
        encryption_context: context,
        ..v1::EncryptRequest::default()
    };
    let began = RealEnv.boot_now();
    for _ in 0..300 {
        let result =
            client.key_once(request.clone(), |mut c, r| async move { c.encrypt(r).await }).await;
        // The node closes the connection from time to time, so the error can differ.
        assert!(result.is_err());
    }
    let warnings = region.log(1).lines().filter(|line| line.contains("was rejected")).count();
    // The limit is a rate, so a slow machine may write more.
    let seconds = either(0, (RealEnv.boot_now() - began).as_secs() as usize);
    assert!(warnings < 60 + seconds, "{warnings} warnings for 300 calls");
    let dir = region.node_dir(1).join("data").join("audit");
    let dir = dir.display().to_string();
    let query = ["--output", "json", "audit", "query", "--directory", &dir, "--event", "Encrypt"];
    let records = region.run_ok(&query);
    assert!(records.len() < 1_000_000, "{} bytes for 300 rejected calls", records.len());
    assert!(records.contains("omittedBytes"));
}

scenarios! {
    both: [
        idle_connections_from_one_address_do_not_block_other_callers,
        a_disabled_principal_cannot_fill_the_log_or_the_disk,
    ],
}
