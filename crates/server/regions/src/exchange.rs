//! Sends a request to a node of another Region, in a version that the node knows.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::Region;
use keyward_state::{PeerRegion, RegionVersion, codec};

use crate::messages::{RegionRequest, RegionResponse, decode};
use crate::pull::RegionTransport;

/// The largest response that is accepted, in bytes. Its content becomes one log entry.
const RESPONSE_BYTES_MAX: usize = 5 * 1024 * 1024;

/// Says why a link with `peer` carries nothing.
#[must_use]
pub fn link_is_paused(peer: &Region) -> String {
    format!(
        "the link is paused, because {peer} has a Region version below {}: upgrade that Region, and \
         run `keyward cluster upgrade finalize` there",
        RegionVersion::OLDEST_SERVED
    )
}

/// Sends a request in `version`. If the node's binary is too old for that, this tries the earlier
/// versions that are not paused. Returns the response and its version.
pub(crate) async fn exchange(
    transport: &dyn RegionTransport,
    peer: &Arc<PeerRegion>,
    endpoint: &str,
    version: RegionVersion,
    request: &RegionRequest,
    timeout: Duration,
) -> Result<(RegionResponse, RegionVersion), String> {
    // The stored version of a link is raised only with a page of the feed.
    let mut version = version.max(RegionVersion::OLDEST_SERVED);
    let bytes = loop {
        let body = codec::encode_for(version, request)
            .ok_or_else(|| format!("the request needs a later link version than {version}"))?;
        let sent = transport.call(Arc::clone(peer), endpoint.to_owned(), body, timeout).await;
        match sent {
            Err(why) if codec::is_schema_error(&why) => {
                version = version.previous().ok_or_else(|| link_is_paused(&peer.region))?;
            }
            sent => break sent?,
        }
    };
    if bytes.len() > RESPONSE_BYTES_MAX {
        return Err(format!("the response has {} bytes", bytes.len()));
    }
    let received = codec::version_of(&bytes);
    if received > version {
        return Err(format!("the response has version {received}, and the request {version}"));
    }
    match decode(&bytes).map_err(|e| e.to_string())? {
        RegionResponse::Page(_) if received.is_paused() => Err(link_is_paused(&peer.region)),
        response => Ok((response, received)),
    }
}
