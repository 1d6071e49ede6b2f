//! Forwarding requests to a Region whose nodes fail.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::RealEnv;
use keyward_model::Timestamp;
use keyward_raft::BoxFuture;
use keyward_regions::{
    ForwardedRequest, ForwardedResponse, Links, RegionRequest, RegionResponse, RegionTransport,
    decode, encode, forward,
};
use keyward_state::{Cursor, PeerRegion};
use parking_lot::Mutex;

/// Nodes that behave as their endpoints say. Lists the endpoints that have served a request.
#[derive(Default)]
struct FailingNodes(Mutex<Vec<String>>);

impl RegionTransport for FailingNodes {
    fn call(
        &self,
        _: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            if endpoint == "down" {
                return Err(endpoint);
            }
            if decode(&body) == Ok(RegionRequest::Probe) {
                return Ok(encode(&RegionResponse::Accepted));
            }
            self.0.lock().push(endpoint.clone());
            let response = ForwardedResponse { request_id: [1; 16], result: Ok(Vec::new().into()) };
            if endpoint == "healthy" { Ok(response.into_message()) } else { Err(endpoint) }
        })
    }

    fn needs_identity(&self, _: i64) -> bool {
        false
    }

    fn set_identity(&self, _: Vec<Vec<u8>>, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn a_forwarded_change_is_never_sent_twice() {
    let peer = Arc::new(PeerRegion {
        version: keyward_state::RegionVersion::OLDEST,
        region: "us-east-1".parse().unwrap(),
        region_id: [2; 16],
        ca_certificate: Vec::new(),
        public_key: Vec::new(),
        endpoints: ["down", "loses responses", "healthy"].map(str::to_owned).to_vec(),
        approved: Timestamp(0),
        is_lost: false,
        trust: None,
        cursor: Cursor::default(),
    });
    let request = ForwardedRequest {
        source: [127, 0, 0, 1].into(),
        headers: Vec::new(),
        body: Vec::new().into(),
        is_secure: true,
    };
    for changes in [false, true] {
        let (links, nodes) = (Links::default(), FailingNodes::default());
        let send = || forward(&RealEnv, &links, &nodes, 0, &peer, request.clone(), changes);
        if changes {
            assert!(send().await.unwrap_err().outcome_unknown);
            assert_eq!(*nodes.0.lock(), ["loses responses"]);
        }
        send().await.unwrap();
        assert_eq!(*nodes.0.lock(), ["loses responses", "healthy"]);
    }
}
