//! Sends a request to a node of another Region, in a version that the node knows.

use std::sync::Arc;
use std::time::Duration;

use keyward_state::{PeerRegion, RegionVersion, codec};

use crate::messages::{RegionRequest, RegionResponse, decode};
use crate::pull::RegionTransport;

/// The largest response that is accepted, in bytes. Its content becomes one log entry.
const RESPONSE_BYTES_MAX: usize = 5 * 1024 * 1024;

/// Sends a request in `version`. If the node's binary is too old for that, this tries the earlier
/// versions. Returns the response and its version.
pub(crate) async fn exchange(
    transport: &dyn RegionTransport,
    peer: &Arc<PeerRegion>,
    endpoint: &str,
    mut version: RegionVersion,
    request: &RegionRequest,
    timeout: Duration,
) -> Result<(RegionResponse, RegionVersion), String> {
    let bytes = loop {
        let body = codec::encode_for(version, request)
            .ok_or_else(|| format!("the request needs a later link version than {version}"))?;
        let sent = transport.call(Arc::clone(peer), endpoint.to_owned(), body, timeout).await;
        match (sent, version.previous()) {
            (Err(why), Some(previous)) if codec::is_schema_error(&why) => version = previous,
            (sent, _) => break sent?,
        }
    };
    if bytes.len() > RESPONSE_BYTES_MAX {
        return Err(format!("the response has {} bytes", bytes.len()));
    }
    let received = codec::version_of(&bytes);
    if received > version {
        return Err(format!("the response has version {received}, and the request {version}"));
    }
    Ok((decode(&bytes).map_err(|e| e.to_string())?, received))
}
