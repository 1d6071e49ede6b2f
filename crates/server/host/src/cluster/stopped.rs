//! Access to the disks of a stopped node, for commands that run on its host.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keyward_audit::{RealFiles, Record, Value};
use keyward_connection::{Terminator, TlsFiles};
use keyward_env::{Env, RealEnv};
use keyward_model::{NodeId, Timestamp};
use keyward_node::config::{Config, Overrides};
use keyward_node::node_key::{KeyFile, NodeFiles, node_id};
use keyward_node::roots;
use keyward_raft::{Exclusion, NodeStatus, RocksStore, StoresSummary, summarize_stores};
use keyward_server_grpc::GrpcTransport;
use keyward_state::{RegionSummary, Store, Table};
use keyward_terminal::Failure;
use keyward_trail::{AuditError, Trail, TrailConfig};

use crate::snapshot::running_members::query_members;

/// The timeout of a handshake with another node.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A stopped node that is a member of a Region.
pub struct StoppedNode {
    pub config: Config,
    pub id: NodeId,
    pub log: RocksStore,
    /// What the node's stores contain.
    pub found: StoresSummary,
    files: NodeFiles,
    exclusion: Option<Exclusion>,
}

impl StoppedNode {
    /// Opens the stores. Fails if the node is running, or is not a member of a Region.
    pub async fn open(config: &Path) -> Result<Self, Failure> {
        let config = Config::load(config, &Overrides::default()).map_err(Failure::from_error)?;
        let files = NodeFiles::read(&config)?;
        let id = node_id(&config, &files.certificate)?;
        let data = config.node.data.clone();
        if !data.join("log").exists() {
            return Err(Failure::new(format!("{} holds no data of a node", data.display())));
        }
        keyward_node::data_version::check(&data).await?;
        let open = move || -> std::io::Result<_> {
            let log = RocksStore::open(&data.join("log"), &Table::LOG)?;
            let state = RocksStore::open(&data.join("state"), &Table::STATE)?;
            let found = summarize_stores::<RealEnv>(&log, &state)?;
            let exclusion = Exclusion::read(&log)?;
            let mut region = None;
            state.read_snapshot(&mut |rows| {
                region = RegionSummary::read(rows)?.map(|summary| summary.region.region);
                Ok(())
            })?;
            Ok((log, found, exclusion, region))
        };
        let (log, found, exclusion, region) = RealEnv.blocking(open).await.map_err(|e| {
            Failure::new(format!("cannot open the data directory: {e}"))
                .next("stop this node first: systemctl stop keyward")
        })?;
        if let Some(region) = region.filter(|region| *region != config.node.region) {
            return Err(Failure::new(format!(
                "the data directory belongs to the Region {region}, but the configuration says {}",
                config.node.region
            ))
            .next("correct node.region or node.data"));
        }
        if !found.members.contains_key(&id) {
            return Err(Failure::new(format!("node {id} is not a member of a Region")));
        }
        Ok(Self { config, id, log, found, files, exclusion })
    }

    /// Returns the other members that run at the addresses that this node knows. Needs no root.
    async fn running_members(&self) -> Result<BTreeMap<NodeId, String>, Failure> {
        let tls = Terminator::new(&self.files.without_root()?).map_err(Failure::from_error)?;
        let (transport, mut running) = (GrpcTransport::new(tls), BTreeMap::new());
        for (node, (address, _)) in &self.found.members {
            if *node != self.id && transport.is_running(*node, address, HANDSHAKE_TIMEOUT).await {
                running.insert(*node, address.clone());
            }
        }
        Ok(running)
    }

    /// Returns the status of these members. They answer only the node's own key, so this opens a root.
    pub async fn statuses_of(
        &self,
        members: &BTreeMap<NodeId, String>,
    ) -> Result<Vec<NodeStatus>, Failure> {
        let Some(other) = members.keys().next() else { return Ok(Vec::new()) };
        let tls = match &self.files.key {
            KeyFile::Clear(_) => self.files.without_root()?,
            KeyFile::Sealed(_) => self.open_key().await.map_err(|failure| {
                Failure::new(format!(
                    "node {other} is running, and cannot be asked what it has acknowledged: {}",
                    failure.on_one_line(": ")
                ))
                .next(format!(
                    "make this node's root available. Or stop node {other}, and compare the \
                     survivors with this command, without --lost"
                ))
            })?,
        };
        query_members(&tls, members).await
    }

    async fn open_key(&self) -> Result<TlsFiles, Failure> {
        let opened =
            keyward_node::unlock::open_offline(&self.config, (&[], &[]), &[], false).await?;
        if opened.own.is_empty() {
            return Err(Failure::new(opened.unavailable.join("; ")));
        }
        let hsm = roots::new_hsm(&self.config, opened.own)?;
        self.files.open(&hsm).await
    }

    /// Returns whether the node is suspended. Fails if it may never take part again.
    pub fn is_suspended(&self) -> Result<bool, Failure> {
        match &self.exclusion {
            None => Ok(false),
            Some(Exclusion::Suspended(_)) => Ok(true),
            Some(Exclusion::Rejected(reason)) => Err(Failure::new(format!(
                "node {} may never vote again, so nothing was changed: {reason}",
                self.id
            ))),
        }
    }

    /// Fails if this node and the members that respond form a majority: then the Region works again
    /// once this node is started. Also fails if this node may never take part again. Returns the
    /// members that respond.
    pub async fn check_lost_majority(&self) -> Result<BTreeMap<NodeId, String>, Failure> {
        let is_suspended = self.is_suspended()?;
        let running = self.running_members().await?;
        let votes = |node: &NodeId| self.found.members.get(node).is_some_and(|(_, voter)| *voter);
        let voters = self.found.members.keys().filter(|node| votes(node)).count();
        let available = running.keys().copied().chain([self.id]).collect();
        if !self.found.is_majority(&available) {
            return Ok(running);
        }
        let next = match is_suspended {
            true => "end this node's suspension: keyward cluster resume",
            false => "start this node: systemctl start keyward",
        };
        let available: Vec<String> =
            available.iter().filter(|node| votes(node)).map(ToString::to_string).collect();
        Err(Failure::new(format!(
            "the Region has its majority: {} of its {voters} voters can run (ids {}). Nothing was \
             changed",
            available.len(),
            available.join(", ")
        ))
        .next(next))
    }

    /// Writes an audit record. Commands call this before they change anything.
    pub async fn record(
        &self,
        event: &'static str,
        details: &[(&'static str, Value<'_>)],
    ) -> Result<(), Failure> {
        let audit_error = |error: AuditError| {
            Failure::new(format!("cannot write the audit trail: {error}; nothing was changed"))
        };
        let region = &self.config.node.region;
        let trail_config = TrailConfig {
            segment_bytes: self.config.audit.segment_bytes,
            ..TrailConfig::new(self.config.audit_directory(), self.id, region.clone())
        };
        let (trail, _) = RealEnv
            .blocking(move || Trail::open(&RealEnv, Arc::new(RealFiles), trail_config))
            .await
            .map_err(audit_error)?;
        let now = Timestamp(RealEnv.wall_now_ms());
        let event = Record::service_event(event, now, region, details);
        trail.append(&event).map_err(audit_error)?.await.map_err(audit_error)?;
        trail.close().await.map_err(audit_error)
    }
}
