//! `/targets`: the members of the Region, for the HTTP service discovery of Prometheus.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, HeaderName};
use keyward_env::RealEnv;
use keyward_service::Kms;
use serde_json::json;

/// Lists each member's host with this node's `port`. A node that is no member fails, so that Prometheus keeps
/// the list that it has.
pub async fn serve(
    State((kms, port)): State<(Arc<Kms<RealEnv>>, u16)>,
) -> Result<([(HeaderName, &'static str); 1], String), (StatusCode, &'static str)> {
    let (state, members) = (kms.node().state(), kms.node().members());
    let is_member = members.iter().any(|member| member.node == kms.node().id());
    let Some(facts) = state.region.as_ref().filter(|_| is_member) else {
        return Err((StatusCode::SERVICE_UNAVAILABLE, "this node is no member of a Region\n"));
    };
    let hosts = members.iter().filter_map(|member| member.address.rsplit_once(':'));
    let targets = Vec::from_iter(hosts.map(|(host, _)| format!("{host}:{port}")));
    let groups = json!([{"targets": targets, "labels": {"kms_region": facts.region.as_str()}}]);
    Ok(([(CONTENT_TYPE, "application/json")], groups.to_string()))
}
