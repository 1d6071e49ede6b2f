//! The second stage of a start. The node opens its roots and its TLS key, and starts consensus.

use std::fs;
use std::sync::Arc;

use keyward_connection::Terminator;
use keyward_env::{Env, RealEnv};
use keyward_hsm::{EnvClock, Hsm};
use keyward_model::{NodeId, Timestamp};
use keyward_raft::{Node, NodeConfig, RocksStore, Transport};
use keyward_server_grpc::GrpcTransport;
use keyward_state::{State, Table};
use keyward_terminal::Failure;

use super::check::check_region;
use super::locked::{Locked, Ports};
use crate::config::Config;
use crate::development::Development;
use crate::node_key::{Keys, NodeFiles};
use crate::roots::{self, Roots};
use crate::store_connector::StoreConnector;

/// A node whose roots are open, and whose consensus runs. No port has accepted a connection yet.
///
/// A root in shares opens only later, because keepers submit the shares through a port. Until then, `keys`
/// has only the node's unlock key.
pub(super) struct Unlocked {
    pub(super) node: Arc<Node<RealEnv>>,
    pub(super) hsm: Arc<Hsm>,
    pub(super) roots: Arc<Roots>,
    pub(super) keys: Arc<Keys>,
    pub(super) stores: Arc<StoreConnector>,
    pub(super) ports: Ports,
}

impl Unlocked {
    pub(super) async fn open(
        config: &Config,
        locked: Locked,
        development: Option<&mut Development>,
    ) -> Result<Self, Failure> {
        let Locked { id, tls, stores, ports } = locked;
        let (terminator, is_development) = (ports.grpc_server.terminator(), development.is_some());
        fs::create_dir_all(&config.node.data).map_err(|e| {
            Failure::new(format!("cannot create {}: {e}", config.node.data.display()))
        })?;
        RealEnv.blocking(keyward_hsm::test_algorithms).await.map_err(Failure::from_error)?;
        let root_config = config.clone();
        let (roots, open_roots) = RealEnv.blocking(move || Roots::open(&root_config)).await?;
        for root in &open_roots {
            tracing::info!(root = %root.identity(), kind = root.kind().name(), "opened a root");
        }
        let hsm = roots::new_hsm(config, open_roots)?;
        RealEnv.spawn(hsm.watch_roots(EnvClock::shared(RealEnv), config.hsm.watch()));
        let keys = Arc::new(Keys::open(config, &tls, &hsm, terminator.clone()).await?);
        RealEnv.spawn(Arc::clone(&roots).retry(Arc::downgrade(&hsm)));
        if !hsm.is_memory_locked() {
            tracing::warn!("the memory for keys is not locked: see hsm.allow_unlocked");
        }

        let mut transport: Arc<dyn Transport> = Arc::new(GrpcTransport::new(terminator.clone()));
        if let Some(wrap) = development.and_then(|it| it.wrap_transport.take()) {
            transport = wrap(id, transport);
        }
        let node = start_node(config, id, transport).await?;
        if let Some(record) = crate::setup::record::Record::load(config)?
            && let Some(members) = record.member_keys()?
        {
            node.expect_members(members);
        }
        check_state(config, &node.state(), &tls, &terminator, is_development)?;
        Ok(Self { node, hsm, roots, keys, stores, ports })
    }
}

/// Fails if the stored state does not fit the configuration or the node's certificate.
fn check_state(
    config: &Config,
    state: &State,
    tls: &NodeFiles,
    terminator: &Terminator,
    is_development: bool,
) -> Result<(), Failure> {
    if state.is_rehearsal() {
        crate::rehearsal::check_config(config)?;
    }
    if is_development {
        Development::check(config, state)?;
    }
    terminator.check_certificate(state, &tls.certificate).map_err(|error| {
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
    check_region(config, state.region.as_ref().map(|facts| &facts.region))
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
