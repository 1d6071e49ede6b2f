//! The last stage of a start. The node opens its audit trail, connects the parts of its service, and serves.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{self, FutureExt};
use keyward_audit::RealFiles;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_model::NodeId;
use keyward_server_grpc::GrpcRegionTransport;
use keyward_service::{Audit, Kms, RecordBudget};
use keyward_terminal::Failure;
use keyward_trail::{Retention, Trail, TrailConfig};
use tokio::signal::unix::Signal;

use super::RunMode;
use super::locked::Ports;
use super::reload::{CertificateReloader, reload_on_hangup};
use super::stop::serve_until;
use super::unlocked::Unlocked;
use crate::bootstrap::Start;
use crate::config::Config;
use crate::credentials::{self, Credentials};
use crate::development::Development;
use crate::issuer_client::HttpsIssuers;
use crate::{aws_certificate, observe, splits_file, unlock};

/// With this variable, a node generates no RSA key before a call needs one. That saves seconds of
/// CPU time at each start, for tests that start many nodes.
const LAZY_RSA_STOCK: &str = "KEYWARD_LAZY_RSA_STOCK";

/// Interval between attempts to register a queued operator.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How this process runs its node.
pub(super) struct Run {
    pub(super) mode: RunMode,
    pub(super) development: Option<Development>,
    /// What is left of founding or joining.
    pub(super) start: Start,
    pub(super) hangup: Option<Signal>,
}

/// Serves until `stop` completes or a fatal error occurs.
pub(super) async fn serve(
    config: Config,
    unlocked: Unlocked,
    run: Run,
    stop: BoxFuture<'_, ()>,
) -> Result<(), Failure> {
    let Unlocked { node, hsm, roots, keys, stores, ports } = unlocked;
    let Ports { grpc_server, aws_server, kmip_server, observe_listener, metrics } = ports;
    let Run { mode, development, start, hangup } = run;
    let (id, is_rehearsal) = (node.id(), node.state().is_rehearsal());
    let certificate_reloader = CertificateReloader { id, keys: Arc::clone(&keys) };
    let audit = open_trail(&config, id).await?;
    let kms = Kms::new(node, hsm, Arc::clone(&roots) as _, audit, mode == RunMode::Serve);
    let (latest, reloaded) = tokio::sync::watch::channel(config.clone());
    let present = reloaded.clone();
    kms.set_settings(Box::new(move || {
        let config = present.borrow().clone();
        let config = Config { root: roots.for_successor().unwrap_or(config.root), ..config };
        config.to_table().map(|table| table.to_string()).unwrap_or_default()
    }));
    if is_rehearsal {
        tracing::warn!("this node is a rehearsal: it contacts no Region, key store or issuer");
        kms.cluster.admit_rehearsal();
    } else {
        // Every connection that leaves the Region belongs here.
        let links = Arc::new(GrpcRegionTransport::default());
        links.use_region_time(kms.node());
        kms.links.set_region_transport(links);
        kms.links.set_region_delays(config.regions.delays());
        if mode == RunMode::Serve {
            kms.issuers.set_client(Arc::new(HttpsIssuers(reloaded.clone())));
            kms.key_stores.set_connector(Arc::clone(&stores) as _);
        }
    }
    if aws_server.is_some() {
        RealEnv.spawn(aws_certificate::keep_current(grpc_server.terminator(), reloaded.clone()));
    }
    kms.certificates
        .set_credentials(Arc::new(Credentials::new(grpc_server.terminator(), reloaded)));
    kms.cluster.set_key_store(keys);
    let splits = splits_file::of(&config)?;
    let keeper = unlock::Keeper::attach(&splits, &grpc_server.terminator())?;
    kms.cluster.set_splits(Arc::clone(&splits), Arc::new(keeper.clone()));
    RealEnv.spawn(keeper.run());
    RealEnv.spawn(unlock::lend(splits, config.node.data.clone()));
    let data = config.node.data.clone();
    kms.cluster.set_eraser(Arc::new(move || crate::retired::erase(&data)));
    if config.node.allow_fault_rules || development.is_some() {
        kms.faults.allow();
    }
    kms.start();
    if let Some(development) = development {
        development.start(&kms);
    }
    if mode == RunMode::Serve {
        if !is_rehearsal && std::env::var_os(LAZY_RSA_STOCK).is_none_or(|value| value.is_empty()) {
            kms.stock_rsa_keys();
        }
        kms.open_domain_keys_early();
        kms.cluster.watch_stored_material();
        crate::watch::start(&kms, &config, metrics.as_ref());
        RealEnv.spawn(register_queued_operator(Arc::clone(&kms), config.node.data.clone()));
    }
    // The port closes when this function returns.
    let (_running, ended) = tokio::sync::oneshot::channel::<()>();
    if let Some(listener) = observe_listener {
        let (section, proxies) = (config.observe.clone(), config.proxy.clone());
        let serve = observe::serve(listener, Arc::clone(&kms), metrics, section, proxies);
        RealEnv.spawn(future::select(Box::pin(serve), ended).map(drop));
        RealEnv.spawn(observe::update_process_metrics(Arc::clone(&kms), config.clone()));
    }
    start.finish(&config, &kms, &grpc_server.terminator()).await?;
    kms.keep_splits();
    tracing::info!(node = id, region = %config.node.region, listen = %config.node.listen,
        "the node is up");
    let drain_seconds = config.node.drain_seconds;
    if let Some(hangup) = hangup {
        RealEnv.spawn(reload_on_hangup(hangup, config, certificate_reloader, stores, latest));
    }
    serve_until(stop, grpc_server, aws_server, kmip_server, kms, mode, drain_seconds).await
}

/// Registers an operator whose certificate was issued on this host while the node was stopped
/// (`keyward cluster recover-operator`).
async fn register_queued_operator(kms: Arc<Kms<RealEnv>>, data: PathBuf) {
    let queued = match credentials::queued_operator(&data) {
        Ok(None) => return,
        Ok(Some(queued)) => queued,
        Err(error) => return tracing::error!(%error, "cannot register the queued operator"),
    };
    while !kms.node().is_stopped() {
        match kms.identities.register_queued_operator(&queued).await {
            Ok(()) => {
                if let Err(error) = credentials::delete_queued_operator(&data) {
                    tracing::error!(%error, "cannot delete the queued operator; it is registered \
                                             again at the next start");
                }
                return;
            }
            Err(error) => tracing::warn!(%error, "the queued operator is not registered yet"),
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
}

/// Opens the audit trail. A node must not start without one.
async fn open_trail(config: &Config, id: NodeId) -> Result<Audit, Failure> {
    let trail_config = TrailConfig {
        segment_bytes: crate::reserve::segment_bytes(config),
        sync: config.audit.sync,
        compress: config.audit.compress,
        budget_bytes: config.audit.budget_bytes,
        retention: Retention { bytes: config.audit.keep_bytes },
        ..TrailConfig::new(config.audit_directory(), id, config.node.region.clone())
    };
    let dir = trail_config.dir.display().to_string();
    let opened = RealEnv
        .blocking(move || Trail::open(&RealEnv, Arc::new(RealFiles), trail_config))
        .await
        .map_err(|error| {
            Failure::new(format!("cannot open the audit trail in {dir}: {error}")).next(
                "a node serves nothing that it cannot record: check the directory and its disk",
            )
        })?;
    let (trail, recovery) = opened;
    if recovery.from_ring > 0 {
        tracing::info!(records = recovery.from_ring, "recovered audit records from the ring");
    }
    if let Some(cut) = &recovery.truncated {
        tracing::warn!(?cut, "removed a partly written audit record from the end of the trail");
    }
    if let Some(file) = &recovery.renamed_segment {
        tracing::warn!(file = %file.display(), "moved damaged data out of the audit trail");
    }
    for damage in &recovery.damaged {
        tracing::error!(?damage, "the audit trail is damaged");
    }
    let mut boot = [0; 8];
    RealEnv.entropy().fill(&mut boot);
    let budget = RecordBudget {
        bytes: config.audit.permitted_budget_bytes,
        free_record_bytes: config.audit.free_record_bytes,
    };
    Ok(Audit::new(Some(trail), config.node.region.clone(), boot).with_budget(budget))
}
