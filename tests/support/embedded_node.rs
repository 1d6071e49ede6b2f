//! A node inside a test or a benchmark. Its calls take the same path as in `keyward server`. But it
//! can run without an audit trail, and it generates no RSA keys in the background.

#[path = "fixed_roots.rs"]
mod fixed_roots;

use std::path::Path;
use std::sync::Arc;

use fixed_roots::FixedRootStore;
use keyward_audit::RealFiles;
use keyward_connection::{PrivateKeyPem, Terminator, TlsFiles};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{
    ArenaConfig, CACHE_ENTRIES_DEFAULT, EnvClock, FileRoot, Hsm, HsmConfig, RootProvider,
    RootWatchConfig,
};
use keyward_raft::{Node, NodeConfig, RocksStore};
use keyward_server_aws::{AwsServer, AwsServerConfig};
use keyward_server_grpc::{GrpcServer, GrpcTransport, ServerConfig};
use keyward_service::{Audit, Kms};
use keyward_state::{Table, Timers};
use keyward_trail::{Trail, TrailConfig};

/// So small that each window of a benchmark pays for the compression of its records.
pub const SEGMENT_BYTES: u64 = 2 << 20;

/// Reads the certificates and the key in a node's directory.
pub fn tls_files(dir: &Path) -> TlsFiles {
    let read = |name: &str| std::fs::read(dir.join(name)).expect("a PEM file");
    TlsFiles {
        certificate: read("node.pem"),
        private_key: PrivateKeyPem::new(read("node.key")),
        authority: read("../pki/ca.pem"),
    }
}

/// Serves the directory of a Region's only node, and never returns. AWS's protocols have TLS.
pub async fn serve(dir: &Path, listen: &str, aws_listen: Option<&str>, has_trail: bool) {
    let (tls, _metrics) = (tls_files(dir), keyward_node::start_metrics());
    let region: keyward_model::Region = "eu-west-1".parse().expect("a Region name");
    let server = GrpcServer::bind(ServerConfig {
        listen: listen.parse().expect("an address"),
        region: region.clone(),
        timers: Timers::DEFAULT,
        tls: tls.clone(),
        spool: std::env::temp_dir(),
    })
    .await
    .expect("a server");
    let path = dir.join("root.key");
    let root = FileRoot::open(&path, RealEnv.entropy(), true).expect("a root");
    let id = root.identity().clone();
    let config = HsmConfig {
        cache_max_entries: CACHE_ENTRIES_DEFAULT,
        arena: ArenaConfig { allow_unlocked: true, ..ArenaConfig::default() },
    };
    let hsm = Hsm::new(Arc::new(root), RealEnv.entropy(), &config).expect("an HSM");
    RealEnv.spawn(hsm.watch_roots(EnvClock::shared(RealEnv), RootWatchConfig::default()));
    let data = dir.join("data");
    let log = RocksStore::open(&data.join("log"), &Table::LOG).expect("a log");
    let state = RocksStore::open(&data.join("state"), &Table::STATE).expect("a state");
    let node = NodeConfig::new(1, listen.to_owned(), Timers::DEFAULT);
    let transport = Arc::new(GrpcTransport::new(Terminator::new(&tls).expect("TLS")));
    let node = Node::start(node, RealEnv, Arc::new(log), Arc::new(state), transport)
        .await
        .expect("a node");
    let trail = has_trail.then(|| {
        let config = TrailConfig::new(data.join("audit"), 1, region.clone());
        let config = TrailConfig { compress: true, segment_bytes: SEGMENT_BYTES, ..config };
        Trail::open(&RealEnv, Arc::new(RealFiles), config).expect("an audit trail").0
    });
    let audit = Audit::new(trail, region.clone(), *b"recorded");
    let kms = Kms::new(node, hsm, Arc::new(FixedRootStore { root: id, adding: None }), audit, true);
    kms.start();
    if let Some(listen) = aws_listen {
        let listen = listen.parse().expect("an address");
        let config = AwsServerConfig { listen, tls: true, region, terminator: server.terminator() };
        let aws = AwsServer::bind(config).await.expect("a server");
        RealEnv.spawn(aws.serve(Arc::clone(&kms), Box::pin(std::future::pending())));
    }
    server.serve(kms, Box::pin(std::future::pending())).await.expect("the server runs");
}
