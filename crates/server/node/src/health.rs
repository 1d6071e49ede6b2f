//! `/livez` and `/readyz` at `observe.listen`. Unlike the AWS port, this one says why a check fails.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::routing::{get, options};
use keyward_env::RealEnv;
use keyward_service::Kms;

/// Returns the routes of the health checks. Those for GET also serve HEAD.
pub fn routes<S>(kms: Arc<Kms<RealEnv>>) -> Router<S> {
    Router::new()
        .route("/livez", get(livez))
        .route("/livez", options(livez))
        .route("/readyz", get(readyz))
        .route("/readyz", options(readyz))
        // HAProxy's default check.
        .route("/", options(readyz))
        .with_state(kms)
}

/// Returns those of a node that cannot start yet.
pub fn waiting_routes(waits_for: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    let not_ready = move || {
        let text = format!("not ready: waiting for {}\n", waits_for());
        std::future::ready((StatusCode::SERVICE_UNAVAILABLE, text))
    };
    let alive = || std::future::ready("alive\n");
    Router::new()
        .route("/livez", get(alive).options(alive))
        .route("/readyz", get(not_ready.clone()).options(not_ready))
}

async fn livez(State(kms): State<Arc<Kms<RealEnv>>>) -> (StatusCode, String) {
    match kms.node().fatal_error() {
        None => (StatusCode::OK, "alive\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("consensus has stopped: {why}\n")),
    }
}

async fn readyz(State(kms): State<Arc<Kms<RealEnv>>>, uri: Uri) -> (StatusCode, String) {
    let readiness = match uri.query() {
        // A script that sends no calls by the result gives the node no reason to drain.
        Some("once") => kms.readiness().await,
        _ => kms.check_ready().await,
    };
    match readiness {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")),
    }
}
