//! Two other Regions. They run on another thread, so their work does not count.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keyward_audit::RealFiles;
use keyward_authority::Authority;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_proto::v1;
use keyward_regions::RegionTransport;
use keyward_service::Kms;
use keyward_state::{PeerRegion, RegionVersion};
use tokio::runtime::{Builder, Handle};

use crate::authorization::{Service, principal};
use crate::common::{OPERATOR, TIMEOUT, named_region_of_one, region_and_authority};

/// Carries the requests of the first Region to the second one, on its runtime.
#[derive(Default)]
pub struct Wire(OnceLock<(Service, Service, Handle)>);

pub async fn wired_region(name: &str, directory: &Path) -> (Service, Authority, Arc<Wire>) {
    let wire = Arc::new(Wire::default());
    let connect = |kms: &Kms<RealEnv>| kms.links.set_region_transport(Arc::<Wire>::clone(&wire));
    let (kms, authority) = region_and_authority(
        (RegionVersion::NEWEST, super::TIMERS),
        name,
        &directory.join(name),
        Arc::new(RealFiles),
        connect,
    )
    .await;
    (kms, authority, wire)
}

impl RegionTransport for Wire {
    fn needs_identity(&self, _: i64) -> bool {
        false
    }

    fn set_identity(&self, _: Vec<Vec<u8>>, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn call(
        &self,
        peer: Arc<PeerRegion>,
        _: String,
        body: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        let (from, to, runtime) = self.0.get().unwrap();
        let (from, to) = (from.node().state().region.clone().unwrap(), Arc::clone(to));
        let sent = runtime.spawn(async move {
            if to.node().state().region_id() != peer.region_id {
                return Err("this Region is down".to_owned());
            }
            to.links
                .handle_region_request(from.region.clone(), from.region_id, body)
                .await
                .map_err(|it| it.to_string())
        });
        Box::pin(async { sent.await.map_err(|it| it.to_string())? })
    }
}

async fn bundle(kms: &Service) -> v1::PeerBundle {
    let made = kms
        .operate("GetPeerBundle", &principal(kms, OPERATOR), TIMEOUT, |call| {
            kms.links.peer_bundle(call)
        })
        .await
        .unwrap();
    v1::PeerBundle {
        ca_certificate: made.ca_certificate,
        attestation: made.attestation,
        endpoints: made.endpoints,
    }
}

/// Returns the bundles of us-east-1, which has linked `own`, and of us-west-2, which is down.
pub async fn start(own: &Service, wire: Arc<Wire>, directory: &Path) -> [v1::PeerBundle; 2] {
    let runtime = Box::leak(Box::new(
        Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
    ));
    let (of_own, own, here, directory) =
        (bundle(own).await, Arc::clone(own), Handle::current(), directory.to_owned());
    let started = runtime.spawn_blocking(move || {
        Handle::current().block_on(async {
            let (east, _, back) = wired_region("us-east-1", &directory).await;
            wire.0.get_or_init(|| (Arc::clone(&own), Arc::clone(&east), Handle::current()));
            back.0.get_or_init(|| (Arc::clone(&east), own, here));
            let west = named_region_of_one("us-west-2", &directory.join("west")).await;
            east.operate("AddRegion", &principal(&east, OPERATOR), TIMEOUT, |call| {
                east.links.add_region(
                    call,
                    of_own.ca_certificate,
                    &of_own.attestation,
                    of_own.endpoints,
                    None,
                )
            })
            .await
            .unwrap();
            [bundle(&east).await, bundle(&west).await]
        })
    });
    started.await.unwrap()
}

/// Waits until the other Region has pulled every change, since serving its pulls is work too.
pub async fn catch_up(kms: &Service) {
    for _ in 0..600 {
        let operator = principal(kms, OPERATOR);
        let found = kms
            .operate("DescribeRegions", &operator, TIMEOUT, |call| {
                kms.links.regions_status(call, None)
            })
            .await;
        if found.is_ok_and(|it| it.links.iter().all(|it| it.link.unshipped == 0)) {
            return;
        }
        RealEnv.sleep(Duration::from_millis(500)).await;
    }
    panic!("the other Region stays behind");
}
