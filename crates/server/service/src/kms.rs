//! The key service of a node. It only composes the parts; `pipeline.rs` serves the calls.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use keyward_hsm::Hsm;
use keyward_raft::Node;
use keyward_raft::NodeEnv;

use crate::analysis::Analyses;
use crate::audit::Audit;
use crate::certificates::Certificates;
use crate::cluster::Cluster;
use crate::cluster::roots::RootStore;
use crate::emulation::Emulation;
use crate::faults::Faults;
use crate::host::Host;
use crate::identities::Identities;
use crate::issuers::Issuers;
use crate::key_stores::KeyStores;
use crate::keys::Keys;
use crate::links::RegionLinks;
use crate::pipeline::change_queue::ChangeQueue;
use crate::pipeline::load::InFlight;
use crate::pipeline::metrics::CallMetrics;
use crate::quota::Quotas;
use crate::readiness::PassedChecks;
use crate::searches::Searches;
use crate::secrets::Secrets;
use crate::trails::Trails;
use crate::usage::Usage;

/// The key service of one node.
#[allow(missing_docs)]
pub struct Kms<E: NodeEnv> {
    pub(crate) host: Arc<Host<E>>,
    pub(crate) keys: Arc<Keys<E>>,
    pub identities: Arc<Identities<E>>,
    pub faults: Faults<E>,
    pub issuers: Arc<Issuers<E>>,
    pub key_stores: Arc<KeyStores<E>>,
    pub certificates: Arc<Certificates<E>>,
    pub cluster: Arc<Cluster<E>>,
    pub quotas: Arc<Quotas<E>>,
    pub links: Arc<RegionLinks<E>>,
    pub secrets: Arc<Secrets<E>>,
    pub trails: Arc<Trails<E>>,
    pub usage: Arc<Usage<E>>,
    pub(crate) analyses: Arc<Analyses<E>>,
    pub(crate) in_flight: InFlight,
    pub(crate) changes: ChangeQueue,
    pub(crate) metrics: CallMetrics,
    /// Whether the node serves calls. Otherwise it runs only to join the Region.
    pub(crate) serve: bool,
    /// Whether the node has begun to stop.
    pub(crate) stopping: AtomicBool,
    /// Whether the node is about to stop, and still accepts connections.
    pub(crate) draining: AtomicBool,
    pub(crate) passed_checks: PassedChecks,
    settings: std::sync::OnceLock<Settings>,
}

/// Returns the node's present settings, as TOML.
type Settings = Box<dyn Fn() -> String + Send + Sync>;

impl<E: NodeEnv> Kms<E> {
    /// Says where [`Self::settings`] come from. Only the first call counts.
    pub fn set_settings(&self, settings: Settings) {
        self.settings.get_or_init(|| settings);
    }

    /// Returns the node's present settings, as TOML. Empty for a node without a configuration.
    #[must_use]
    pub fn settings(&self) -> String {
        self.settings.get().map(|settings| settings()).unwrap_or_default()
    }

    /// Creates the service on a node and its HSM. If `serve` is false, the node runs only to join
    /// the Region, and does not ask to become a voter.
    #[must_use]
    pub fn new(
        node: Arc<Node<E>>,
        hsm: Arc<Hsm>,
        roots: Arc<dyn RootStore>,
        audit: Audit,
        serve: bool,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this: &Weak<Self>| {
            let entropy = node.env().entropy();
            let (costly_decisions, leader) = (Default::default(), this.clone());
            let host = Arc::new(Host {
                node,
                hsm,
                entropy,
                audit,
                costly_decisions,
                commit_failed_at: Default::default(),
                is_locked: false.into(),
                leader,
                emulation: Default::default(),
            });
            let (quotas, certificates) = (Quotas::new(&host), Certificates::new(&host));
            let links = RegionLinks::new(&host, &certificates, &quotas);
            let (searches, key_stores) = (Searches::new(&host), KeyStores::new(&host));
            let (usage, trails) = (Usage::new(&host, &searches), Trails::new(&host, &searches));
            Self {
                keys: Keys::new(&host, &key_stores, &links, &trails),
                identities: Identities::new(&host, &certificates),
                cluster: Cluster::new(&host, &certificates, &links, &roots),
                secrets: Secrets::new(&host, &certificates, &links),
                faults: Faults::new(&host),
                issuers: Issuers::new(&host),
                analyses: Analyses::new(&host, &searches, &usage),
                host,
                key_stores,
                certificates,
                quotas,
                links,
                usage,
                trails,
                in_flight: InFlight::default(),
                changes: ChangeQueue::default(),
                metrics: CallMetrics::default(),
                serve,
                stopping: AtomicBool::new(false),
                draining: AtomicBool::new(false),
                passed_checks: PassedChecks::default(),
                settings: std::sync::OnceLock::new(),
            }
        })
    }

    /// Returns the Raft node of this service.
    #[must_use]
    pub fn node(&self) -> &Arc<Node<E>> {
        &self.host.node
    }

    /// Returns the audit trail.
    #[must_use]
    pub fn audit(&self) -> &Audit {
        &self.host.audit
    }

    /// Makes this the node of a development Region.
    pub fn emulate(&self, emulation: Emulation) {
        self.host.emulation.get_or_init(|| emulation);
    }

    /// Returns whether somebody is told about each call.
    pub fn reports_calls(&self) -> bool {
        self.host.emulation.get().is_some_and(|it| it.watcher.is_some())
    }

    /// Returns the HSM.
    #[must_use]
    pub fn hsm(&self) -> &Arc<Hsm> {
        &self.host.hsm
    }
}
