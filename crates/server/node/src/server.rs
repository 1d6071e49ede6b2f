//! `keyward server`: starts one node from its configuration, and runs it until shutdown.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{self, FusedFuture, FutureExt};
use keyward_audit::RealFiles;
use keyward_connection::{PrivateKeyPem, Terminator};
use keyward_env::{BoxFuture, Env, LocalBoxFuture, RealEnv};
use keyward_hsm::EnvClock;
use keyward_model::{NodeId, Timestamp};
use keyward_raft::{Node, NodeConfig, RocksStore, Transport};
use keyward_server_aws::{AwsServer, AwsServerConfig};
use keyward_server_grpc::{GrpcRegionTransport, GrpcServer, GrpcTransport, ServerConfig};
use keyward_server_kmip::KmipServer;
use keyward_service::{Audit, Kms, RecordBudget, RegionDelays};
use keyward_state::{State, Table};
use keyward_terminal::output::{Format, print_line};
use keyward_terminal::{Failure, pem};
use keyward_trail::{Retention, Trail, TrailConfig};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::config::Config;
use crate::credentials::{self, Credentials};
use crate::development::Development;
use crate::issuer_client::HttpsIssuers;
use crate::node_key::{Keys, NodeFiles};
use crate::roots::{self, Roots};
use crate::store_connector::{self, StoreConnector, StoreSettings};
use crate::{aws_certificate, bootstrap, observe};

/// With this variable, a node generates no RSA key before a call needs one. That saves seconds of
/// CPU time at each start, for tests that start many nodes.
const LAZY_RSA_STOCK: &str = "KEYWARD_LAZY_RSA_STOCK";

/// Interval between attempts to register a queued operator.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Reads a private key. Rejects one that other users can read.
pub(crate) fn read_private_key(path: &Path) -> Result<PrivateKeyPem, Failure> {
    Ok(PrivateKeyPem::new(pem::read_guarded_key(path)?.to_vec()))
}

/// Prints the effective configuration, then checks the files that a node needs to start with it.
pub fn check(config: &Config, format: Format) -> Result<(), Failure> {
    let format_error =
        |e: &dyn std::fmt::Display| Failure::new(format!("cannot show the configuration: {e}"));
    let mut shown = toml::Table::try_from(config).map_err(|e| {
        format_error(&e).next(format!("use no number above TOML's limit, {}", i64::MAX))
    })?;
    // `root` only applies to the first start. Later starts read the node's own record of its roots.
    shown.extend(roots::recorded_roots(config)?);
    let limits = toml::Value::try_from(config.limits).map_err(|e| format_error(&e))?;
    shown.insert("limits".to_owned(), limits);
    match format {
        Format::Table => {
            print_line(toml::to_string_pretty(&shown).map_err(|e| format_error(&e))?.trim_end());
        }
        Format::Json => {
            print_line(&serde_json::to_string_pretty(&shown).map_err(|e| format_error(&e))?)
        }
    }
    reject_development_settings(config)?;
    aws_certificate::load(config)?;
    keyward_outgoing::check_proxy().map_err(Failure::from_error)?;
    store_connector::check(&config.key_stores)?;
    if bootstrap::check(config)? {
        return Ok(());
    }
    let files = NodeFiles::read(config)?;
    node_id(config, &files.certificate)?;
    let tls = Terminator::new(&files.without_root()?).map_err(Failure::from_error)?;
    // The state of a member holds the Region's current authority, which may be newer than the file.
    if config.node.data.join("state").exists() {
        if let Some(warning) = crate::data_version::pause_warning(&config.node.data) {
            keyward_terminal::output::errln!("warning: {warning}");
        }
        // Only a start can tell damage from the writes of a running node.
        return match keyward_raft::region_of_data(&config.node.data) {
            Ok(region) => check_region(config, region.as_ref()),
            Err(error) => {
                keyward_terminal::output::errln!(
                    "warning: cannot compare node.region with the data: {error}"
                );
                Ok(())
            }
        };
    }
    tls.check_certificate(&State::default(), &files.certificate).map_err(Failure::from_error)
}

/// Fails if the data directory belongs to another Region than the configuration.
fn check_region(config: &Config, of_data: Option<&keyward_model::Region>) -> Result<(), Failure> {
    let Some(other) = of_data.filter(|region| **region != config.node.region) else {
        return Ok(());
    };
    Err(Failure::new(format!(
        "the data directory belongs to Region {other}, but the configuration says {}",
        config.node.region
    ))
    .next("correct node.region or node.data"))
}

/// Replaces the certificates of a running node.
struct CertificateReloader {
    id: NodeId,
    keys: Arc<Keys>,
}

impl CertificateReloader {
    /// Reads the files that `config` names and uses them for new connections. Existing connections
    /// stay open. If a file is invalid, the previous certificates stay in use.
    fn reload(&self, config: &Config) -> Result<(), Failure> {
        self.keys.reload(config, |files| {
            let certified = node_id(config, &files.certificate)?;
            if certified != self.id {
                let path = config.tls.certificate.display();
                return Err(Failure::new(format!(
                    "{path} is the certificate of node {certified}, but this is node {}",
                    self.id
                )));
            }
            Ok(())
        })
    }
}

/// Reloads the certificates, the log filter, `[web_identity]` and `[key_stores]` on each SIGHUP.
async fn reload_on_hangup(
    mut hangup: Signal,
    config: Config,
    certificate_reloader: CertificateReloader,
    stores: Arc<StoreConnector>,
    latest: tokio::sync::watch::Sender<Config>,
) {
    while hangup.recv().await.is_some() {
        let reloaded = config.reload().map_err(Failure::from_error).and_then(|new| {
            let store_settings = StoreSettings::load(&new.key_stores)?;
            certificate_reloader.reload(&new)?;
            keyward_terminal::set_log_filter(&new.observe.log)?;
            stores.replace(store_settings);
            if (&new.proxy, new.limits) != (&config.proxy, config.limits) {
                tracing::warn!("changes of [proxy] and [limits] take effect at the next start");
            }
            latest.send_replace(new);
            Ok(())
        });
        match reloaded {
            Ok(()) => tracing::info!("certificates and log filter were reloaded"),
            Err(error) => {
                tracing::error!(%error, "the reload failed; the previous values stay in use")
            }
        }
    }
}

/// What a node process is started for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// Serves requests until shutdown.
    Serve,
    /// Creates or joins a Region, then exits.
    Setup,
}

/// Runs a node until `stop` completes or a fatal error occurs.
pub async fn run(
    config: Config,
    mode: RunMode,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    reject_development_settings(&config)?;
    run_boxed(config, mode, None, Box::pin(stop)).await
}

/// Rejects delays of replication. In production, they would also delay the disabling of principals.
fn reject_development_settings(config: &Config) -> Result<(), Failure> {
    let RegionDelays { replica, primary, change } = config.regions.delays();
    if [replica, primary, change].iter().all(Duration::is_zero) {
        return Ok(());
    }
    Err(Failure::new("the settings regions.*_delay_seconds are only for `keyward dev up`")
        .next("remove them, and rehearse delays with `keyward dev up --aws-like-delays`"))
}

/// Does the same as [`run`], for a node of a development Region. Its configuration may also delay
/// replication.
pub fn run_for_development(
    config: Config,
    development: Development,
    stop: BoxFuture<'_, ()>,
) -> LocalBoxFuture<'_, Result<(), Failure>> {
    run_boxed(config, RunMode::Serve, Some(development), stop)
}

fn run_boxed(
    config: Config,
    mode: RunMode,
    development: Option<Development>,
    stop: BoxFuture<'_, ()>,
) -> LocalBoxFuture<'_, Result<(), Failure>> {
    Box::pin(async move {
        let mut stop = stop.fuse();
        let result = run_node(config.clone(), mode, development, Box::pin(&mut stop)).await;
        if let Some(failure) = result.as_ref().err().filter(|_| mode == RunMode::Serve)
            && !stop.is_terminated()
        {
            tokio::select! {
                () = crate::unwritable::report(&config, failure) => {}
                () = stop => {}
            }
        }
        result
    })
}

async fn run_node(
    config: Config,
    mode: RunMode,
    mut development: Option<Development>,
    mut stop: BoxFuture<'_, ()>,
) -> Result<(), Failure> {
    fail_writes_beyond_size_limit()?;
    // From here on, SIGHUP does not end the process.
    let hangup = match mode {
        RunMode::Serve => Some(
            signal(SignalKind::hangup())
                .map_err(|e| Failure::new(format!("cannot handle SIGHUP: {e}")))?,
        ),
        RunMode::Setup => None,
    };
    keyward_outgoing::check_proxy().map_err(Failure::from_error)?;
    crate::retired::check(&config.node.data)?;
    crate::reserve::make_room(&config);
    crate::data_version::check(&config.node.data).await?;
    let start = match mode {
        RunMode::Serve => match bootstrap::wait(&config, &mut stop).await? {
            None => return Ok(()),
            start => start,
        },
        RunMode::Setup => None,
    };
    let tls = NodeFiles::read(&config)?;
    let id = node_id(&config, &tls.certificate)?;
    let stores = Arc::new(StoreConnector::new(StoreSettings::load(&config.key_stores)?));
    let timers = config.timers.timers();
    let grpc_server = GrpcServer::bind(ServerConfig {
        listen: config.node.listen,
        region: config.node.region.clone(),
        timers,
        tls: tls.without_root()?,
        spool: config.node.data.clone(),
    })
    .await
    .map_err(|error| {
        let files = [&config.tls.certificate, &config.tls.private_key, &config.tls.authority];
        let [certificate, key, authority] = files.map(|file| file.display());
        Failure::from_error(error)
            .next(format!("check node.listen, and the files {certificate}, {key} and {authority}"))
    })?;
    grpc_server.terminator().configure(config.limits, config.proxy.clone());
    let aws_server = match config.aws.listen {
        Some(listen) if mode == RunMode::Serve => {
            Some(bind_aws_server(&config, listen, &grpc_server).await?)
        }
        _ => None,
    };
    let kmip_server = match config.kmip.listen {
        Some(listen) if mode == RunMode::Serve => {
            let bound =
                KmipServer::bind(listen, grpc_server.terminator(), config.tls.names.clone()).await;
            Some(bound.map_err(|error| Failure::from_error(error).next("check kmip.listen"))?)
        }
        _ => None,
    };
    let observe_listener = match config.observe.listen {
        Some(address) => {
            let bound = keyward_listener::Listener::bind(address).await;
            Some(bound.map_err(|error| Failure::from_error(error).next("check observe.listen"))?)
        }
        None => None,
    };
    // Without an endpoint that serves them, no metrics are collected.
    let metrics = observe_listener.as_ref().and_then(|_| observe::start_metrics());

    fs::create_dir_all(&config.node.data)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", config.node.data.display())))?;
    // The ports are bound, so clients wait meanwhile instead of being refused.
    RealEnv.blocking(keyward_hsm::test_algorithms).await.map_err(Failure::from_error)?;
    let root_config = config.clone();
    let (roots, open_roots) = RealEnv.blocking(move || Roots::open(&root_config)).await?;
    for root in &open_roots {
        tracing::info!(root = %root.identity(), kind = root.kind().name(), "opened a root");
    }
    let hsm = roots::new_hsm(&config, open_roots)?;
    RealEnv.spawn(hsm.watch_roots(EnvClock::shared(RealEnv), config.hsm.watch()));
    let keys = Arc::new(Keys::open(&config, &tls, &hsm, grpc_server.terminator()).await?);
    RealEnv.spawn(Arc::clone(&roots).retry(Arc::downgrade(&hsm)));
    if !hsm.is_memory_locked() {
        tracing::warn!("the memory for keys is not locked: see hsm.allow_unlocked");
    }

    let mut transport: Arc<dyn Transport> = Arc::new(GrpcTransport::new(grpc_server.terminator()));
    if let Some(wrap) = development.as_mut().and_then(|it| it.wrap_transport.take()) {
        transport = wrap(id, transport);
    }
    let node = start_node(&config, id, transport).await?;
    if let Some(record) = crate::setup::record::Record::load(&config)?
        && let Some(members) = record.member_keys()?
    {
        node.expect_members(members);
    }
    let certificate_reloader = CertificateReloader { id, keys: Arc::clone(&keys) };
    let state = node.state();
    // No listener has accepted a connection yet.
    let is_rehearsal = state.is_rehearsal();
    if is_rehearsal {
        crate::rehearsal::check_config(&config)?;
    }
    if development.is_some() {
        Development::check(&config, &state)?;
    }
    grpc_server.terminator().check_certificate(&state, &tls.certificate).map_err(|error| {
        // The renewed certificate is lost with the data, and the CA file may be newer than the first.
        let if_empty = match state.region {
            Some(_) => "",
            None => ". If this node has lost its data, remove it and run `keyward cluster join`",
        };
        let file = config.tls.certificate.display();
        Failure::from_error(error).next(format!("check {file}{if_empty}"))
    })?;
    let expired = |(begins, ends): (Timestamp, Timestamp)| {
        !(begins.0..ends.0).contains(&RealEnv.wall_now_ms())
    };
    if state.region.is_none()
        && keyward_connection::validity_of(&tls.certificate).is_some_and(expired)
    {
        return Err(Failure::new(format!(
            "{} has expired, or this machine's clock is wrong",
            config.tls.certificate.display()
        ))
        .next("check `date`; if the clock is right, join the node again"));
    }
    check_region(&config, state.region.as_ref().map(|facts| &facts.region))?;
    drop(state);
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
    if let Some(start) = start {
        start.finish(&config, &kms, &grpc_server.terminator()).await?;
    }
    tracing::info!(node = id, region = %config.node.region, listen = %config.node.listen,
        "the node is up");
    let drain_seconds = config.node.drain_seconds;
    if let Some(hangup) = hangup {
        RealEnv.spawn(reload_on_hangup(hangup, config, certificate_reloader, stores, latest));
    }
    crate::stop::serve_until(stop, grpc_server, aws_server, kmip_server, kms, mode, drain_seconds)
        .await
}

/// Binds the server for AWS's protocols. Without a certificate of its own, it uses the node's.
async fn bind_aws_server(
    config: &Config,
    listen: SocketAddr,
    grpc_server: &GrpcServer,
) -> Result<AwsServer, Failure> {
    grpc_server.terminator().set_server_certificate(aws_certificate::load(config)?);
    let server_config = AwsServerConfig {
        listen,
        tls: config.aws.tls,
        region: config.node.region.clone(),
        terminator: grpc_server.terminator(),
    };
    let bound = AwsServer::bind(server_config).await;
    bound.map_err(|error| Failure::from_error(error).next("check aws.listen"))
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

/// Returns the node's id from its certificate. Fails if the configuration names another id.
pub fn node_id(config: &Config, certificate: &[u8]) -> Result<NodeId, Failure> {
    let path = config.tls.certificate.display();
    let certified = keyward_connection::node_of(certificate).ok_or_else(|| {
        Failure::new(format!("{path} is not the certificate of a node"))
            .next("`keyward cluster init` and `keyward cluster join` create one")
    })?;
    if let Some((begins, ends)) = keyward_connection::validity_of(certificate) {
        let now = RealEnv.wall_now_ms();
        if now < begins.0 {
            tracing::warn!(
                "{path} is not valid yet: the clock is wrong, or was when the node renewed it"
            );
        }
        if now >= ends.0 {
            tracing::warn!(
                "{path} has expired, or this machine's clock is wrong: a member renews its \
                 certificate automatically"
            );
        }
    }
    match config.node.id {
        Some(id) if id != certified => Err(Failure::new(format!(
            "node.id is {id}, but {path} is the certificate of node {certified}: correct node.id, \
             or remove it"
        ))),
        _ => Ok(certified),
    }
}

async fn start_node(
    config: &Config,
    id: NodeId,
    transport: Arc<dyn Transport>,
) -> Result<Arc<Node<RealEnv>>, Failure> {
    let data = config.node.data.clone();
    let open = move || -> std::io::Result<_> {
        let log = RocksStore::open(&data.join("log"), &Table::LOG)?;
        let state = RocksStore::open(&data.join("state"), &Table::STATE)?;
        Ok((log, state))
    };
    let (log, state) = RealEnv.blocking(open).await.map_err(|e| {
        Failure::new(format!("cannot open the data directory {}: {e}", config.node.data.display()))
            .next(
                "check whether another keyward process uses it, and whether the disk is full. If a \
                 file is damaged or missing: remove the node (`keyward cluster remove`), move its \
                 data directory aside, and join it again with a new id (`keyward cluster invite`). \
                 Keep the old directory, since it may hold the only copy of a key",
            )
    })?;
    let node_config = NodeConfig::new(id, config.address(), config.timers.timers());
    let node = Node::start_on_host(node_config, Arc::new(log), Arc::new(state), transport)
        .await
        .map_err(|error| match error {
            keyward_raft::StartError::Excluded(_) => {
                Failure::from_error(error).with_exit(keyward_terminal::Exit::Rejected)
            }
            _ => Failure::from_error(error),
        })?;
    Ok(node)
}

/// Makes writes beyond `RLIMIT_FSIZE` fail, as on a full disk. By default, SIGXFSZ would end the
/// process.
fn fail_writes_beyond_size_limit() -> Result<(), Failure> {
    let kind = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    // The handler stays installed after the listener is dropped.
    let listening = signal(kind);
    listening.map(drop).map_err(|e| Failure::new(format!("cannot handle SIGXFSZ: {e}")))
}
