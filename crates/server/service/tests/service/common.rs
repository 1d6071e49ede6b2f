//! A Region of one node, in memory.

#[path = "../../../../../tests/support/fixed_roots.rs"]
mod fixed_roots;
#[path = "../../../../../tests/support/no_peers.rs"]
mod no_peers;

use std::sync::Arc;
use std::time::Duration;

use fixed_roots::FixedRootStore;
use keyward_audit::RealFiles;
use keyward_authority::{Authority, Issuer};
use keyward_env::{Env, OsEntropy, RealEnv};
use keyward_hsm::{ARENA_BYTES_MIN, ArenaConfig, Hsm, HsmConfig, MemoryRoot, RootProvider};
use keyward_model::{Region, Timestamp};
use keyward_quota::{Covers, Limit, Quota, QuotaName, Scope, Window};
use keyward_raft::{Node, NodeConfig};
use keyward_service::{Audit, Caller, InitializationRequest, Kms};
use keyward_state::{MemStore, Purpose, RegionVersion, Timers};
use keyward_trail::{Trail, TrailConfig};
use no_peers::NoPeers;

const REGION: &str = "eu-west-1";
pub const OPERATOR: &str = "arn:aws:iam::111122223333:user/operator";
pub const USER: &str = "arn:aws:iam::111122223333:user/app";
pub const BUSY: &str = "arn:aws:iam::111122223333:user/busy";
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a caller with a certificate that is valid for a day.
pub fn caller(arn: &str, issuer: Issuer) -> Arc<Caller> {
    let not_after = Timestamp(RealEnv.wall_now_ms()).plus_days(1);
    Arc::new(Caller::new(arn.parse().unwrap(), vec![1; 16], not_after, issuer))
}

/// Starts a Region of one node with an audit trail in `directory`, two quotas for each call, and
/// two users.
pub async fn region_of_one(directory: &std::path::Path) -> Arc<Kms<RealEnv>> {
    named_region_of_one(REGION, directory).await
}

/// Like [`region_of_one`], for the Region `name`.
pub async fn named_region_of_one(name: &str, directory: &std::path::Path) -> Arc<Kms<RealEnv>> {
    region_of_version(RegionVersion::NEWEST, name, directory).await
}

/// Like [`named_region_of_one`], with this Region version. A paused Region has only its operator.
pub async fn region_of_version(
    version: RegionVersion,
    name: &str,
    directory: &std::path::Path,
) -> Arc<Kms<RealEnv>> {
    region_on_files(version, name, directory, Arc::new(RealFiles)).await
}

/// Like [`region_of_version`], with the audit trail in `files`.
pub async fn region_on_files(
    version: RegionVersion,
    name: &str,
    directory: &std::path::Path,
    files: Arc<dyn keyward_audit::Files>,
) -> Arc<Kms<RealEnv>> {
    region_and_authority((version, Timers::DEFAULT), name, directory, files, |_| {}).await.0
}

/// Like [`region_on_files`], and returns the Region's authority too.
pub async fn region_and_authority(
    (version, timers): (RegionVersion, Timers),
    name: &str,
    directory: &std::path::Path,
    files: Arc<dyn keyward_audit::Files>,
    before_start: impl FnOnce(&Kms<RealEnv>),
) -> (Arc<Kms<RealEnv>>, Authority) {
    let region: Region = name.parse().unwrap();
    let root = MemoryRoot::new(b"allocations", RealEnv.entropy(), true).unwrap();
    let roots = Arc::new(FixedRootStore { root: root.identity().clone(), adding: None });
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let config = HsmConfig { cache_max_entries: 16, arena };
    let hsm = Hsm::new(Arc::new(root), RealEnv.entropy(), &config).unwrap();
    let config = NodeConfig::new(1, "127.0.0.1:1".to_owned(), timers);
    let (log, state) = (Arc::new(MemStore::default()), Arc::new(MemStore::default()));
    let node = Node::start(config, RealEnv, log, state, Arc::new(NoPeers)).await.unwrap();
    let config = TrailConfig::new(directory.to_owned(), 1, region.clone());
    let (trail, _) = Trail::open(&RealEnv, files, config).unwrap();
    let audit = Audit::new(Some(trail), region.clone(), *b"allocate");
    let kms = Kms::new(node, hsm, roots, audit, true);
    before_start(&kms);
    kms.start();
    let now = Timestamp(RealEnv.wall_now_ms());
    let authority = Authority::generate(name, &OsEntropy, now).unwrap();
    let operator = caller(OPERATOR, Issuer::Own);
    let request = InitializationRequest {
        recovery_key: None,
        version,
        region,
        timers,
        purpose: Purpose::Dev,
        operator: operator.principal.clone(),
        ca_certificate: authority.certificate().to_vec(),
        ca_private_key: authority.private_key(),
        outside_authorities: vec![authority.certificate().to_vec()],
    };
    kms.operate("InitializeRegion", &operator, TIMEOUT, |call| {
        kms.cluster.initialize_region(call, request)
    })
    .await
    .unwrap();
    if version.is_paused() {
        return (kms, authority);
    }
    let kinds = ["administrator".to_owned(), "user".to_owned()];
    for user in [USER, BUSY] {
        kms.operate("CreatePrincipal", &operator, TIMEOUT, |call| {
            kms.identities.create_principal(call, user, &kinds, None, None)
        })
        .await
        .unwrap();
    }
    let principal = |arn: &str| Scope::Principal(arn.parse().unwrap());
    let account = Scope::Account("111122223333".parse().unwrap());
    for (scope, limit) in
        [(account, 10_000_000), (principal(USER), 10_000_000), (principal(BUSY), 30)]
    {
        let quota = Quota {
            name: QuotaName { scope, covers: Covers::All },
            limits: vec![Limit::new(Window::Second, limit, None)],
            profile: None,
            revision: 0,
        };
        kms.operate("SetQuota", &operator, TIMEOUT, |call| kms.quotas.put_quota(call, quota))
            .await
            .unwrap();
    }
    (kms, authority)
}
