//! How a program names itself in audit records.

use std::sync::OnceLock;

static NAME: OnceLock<String> = OnceLock::new();

/// Adds a name to the user agent of the gRPC clients that this process creates afterwards. Only the
/// first call counts, and only printable ASCII.
pub fn set_user_agent(name: &str) {
    NAME.get_or_init(|| name.chars().filter(|c| matches!(c, ' '..='~')).take(100).collect());
}

pub(crate) fn named(
    endpoint: tonic::transport::Endpoint,
) -> Result<tonic::transport::Endpoint, tonic::transport::Error> {
    match NAME.get() {
        Some(name) => endpoint.user_agent(name),
        None => Ok(endpoint),
    }
}
