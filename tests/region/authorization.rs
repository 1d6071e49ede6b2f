//! Every RPC with every kind of caller: key administrators cannot use keys, operators can neither
//! use nor manage keys, and nodes are not principals. The declarations in `proto/` say which RPCs
//! there are, and who may call them.

use std::fs;
use std::path::Path;

use keyward_api::{Access, RPCS, Rpc};
use keyward_model::limits::REJECTED_CALLS_PER_CONNECTION_MAX;
use keyward_proto::v1;
use tonic::client::Grpc;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity};
use tonic::{Code, Request};

use crate::support::Region;

/// Connects to node 1 with a certificate.
async fn connect(region: &Region, certificate: &Path, key: &Path) -> Channel {
    let read = |path: &Path| fs::read(path).expect("a PEM file");
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read(&region.pki("ca.pem"))))
        .identity(Identity::from_pem(read(certificate), read(key)));
    Channel::from_shared(format!("https://{}", region.endpoint(1)))
        .expect("an address")
        .tls_config(tls)
        .expect("TLS")
        .connect()
        .await
        .expect("a connection")
}

/// Calls an RPC with an empty message. Returns whether the caller was authorized. Most authorized
/// calls fail as well, but with another error, because the message lacks what the RPC requires.
async fn is_authorized(channel: &Channel, rpc: &Rpc) -> bool {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.expect("a connection");
    let path = format!("/keyward.v1.{}/{}", rpc.service, rpc.name).parse().expect("a path");
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let mut request = Request::new(());
    request.metadata_mut().insert("keyward-target", "1".parse().expect("a header"));
    match client.unary(request, path, codec).await {
        Ok(_) => true,
        Err(status) => !matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_accepts_exactly_the_callers_that_it_declares() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    for (name, kinds) in [
        ("admin", &["administrator"][..]),
        ("user", &["user"]),
        ("both", &["administrator", "user"]),
        ("backup", &["backup"]),
    ] {
        let out = region.pki(name).display().to_string();
        let arn = format!("arn:aws:iam::111122223333:user/{name}");
        let mut arguments = vec!["principal", "create", &arn, "--out", &out];
        for kind in kinds {
            arguments.extend(["--kind", kind]);
        }
        region.run_ok(&arguments);
    }
    let node = region.node_dir(1);
    let file = |who: &str, kind: &str| match who {
        "node" => node.join(format!("node.{kind}")),
        _ => region.pki(&format!("{who}.{kind}")),
    };
    // The operator is last: its calls change the Region.
    for who in ["node", "admin", "user", "both", "backup", "operator"] {
        let mut channel = connect(&region, &file(who, "pem"), &file(who, "key")).await;
        for (number, rpc) in (1..).zip(&RPCS) {
            // The server closes a connection after many rejected calls, and the next call could
            // be lost with it.
            if number % (REJECTED_CALLS_PER_CONNECTION_MAX / 2) == 0 {
                channel = connect(&region, &file(who, "pem"), &file(who, "key")).await;
            }
            let expected = match rpc.access {
                Access::FirstOperator if who == "backup" => true,
                _ if who == "backup" => rpc.backup,
                Access::KeyAdministrator => matches!(who, "admin" | "both"),
                Access::KeyUser => matches!(who, "user" | "both"),
                Access::KeyAdministratorOrUser => matches!(who, "admin" | "user" | "both"),
                Access::Operator => who == "operator",
                // The Region is already initialized, so InitializeRegion fails for this reason,
                // and not for lack of permission.
                Access::AnyPrincipal | Access::FirstOperator => who != "node",
                Access::Node => who == "node",
                Access::LinkedRegion | Access::Invitation | Access::Nobody => false,
            };
            // Policies decide only about valid requests. `crates/server/service/tests` sends these.
            if rpc.service == "KeyService" && !expected && matches!(who, "admin" | "user") {
                continue;
            }
            let authorized = is_authorized(&channel, rpc).await;
            assert_eq!(authorized, expected, "{}.{} called by {who}", rpc.service, rpc.name);
        }
    }
    // A principal cannot be an operator and something else.
    let mixed = region.run(&[
        "principal",
        "create",
        "arn:aws:iam::111122223333:user/mixed",
        "--kind",
        "operator",
        "--kind",
        "user",
        "--outside",
    ]);
    assert!(!mixed.status.success());
}

/// Only nodes may call the service for nodes. Operators may not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_may_call_the_peer_service() {
    use keyward_proto::v1::peer_service_client::PeerServiceClient;

    let region = Region::start(1);
    region.wait_serving(1).await;
    let node = region.node_dir(1);
    let identities = [
        ("dev", region.pki("dev.pem"), region.pki("dev.key")),
        ("operator", region.pki("operator.pem"), region.pki("operator.key")),
        ("node", node.join("node.pem"), node.join("node.key")),
    ];
    for (who, certificate, key) in identities {
        let channel = connect(&region, &certificate, &key).await;
        for target in ["1", "2"] {
            let mut request = tonic::Request::new(v1::PeerFrame { body: vec![1, 0] });
            request.metadata_mut().insert("keyward-target", target.parse().expect("a header"));
            let result = PeerServiceClient::new(channel.clone()).call(request).await;
            // A node accepts messages that are meant for it.
            let expected = who == "node" && target == "1";
            assert_eq!(result.is_ok(), expected, "{who} to node {target}");
            if let Err(status) = result {
                assert_eq!(status.code(), tonic::Code::PermissionDenied);
            }
        }
    }
}
