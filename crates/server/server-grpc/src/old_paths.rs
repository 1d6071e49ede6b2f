//! The paths that RPCs had before version 0.1.0 (`docs/reference/earlier-versions.md`).

use http::Uri;
use keyward_api::Rpc;
use keyward_model::RENAMED_RPCS;

/// Returns the current URI of a renamed RPC, or `None` for any other path.
///
/// The router replaces the URI before it decides anything. So both paths are the same RPC, with the
/// same authorization, approval and audit record.
pub(crate) fn current_uri(path: &str) -> Option<Uri> {
    let (service, method) = path.rsplit_once('/')?;
    let (_, current) = RENAMED_RPCS.iter().find(|(old, _)| *old == method)?;
    let path = format!("{service}/{current}");
    Rpc::at(&path)?;
    path.parse().ok()
}
