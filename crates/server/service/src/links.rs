//! Links with other Regions, multi-Region keys, and failover. `keyward_regions` defines what
//! Regions exchange, and `state/src/replication/merge.rs` merges it into the state.

pub(crate) mod access_keys;
mod catching_up;
mod ended_rows;
mod former_authorities;
pub(crate) mod forwarding;
mod identity_events;
mod local;
mod materials;
mod objects;
pub(crate) mod operator;
pub(crate) mod peer_requests;
pub(crate) mod replicas;
pub(crate) mod trust;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use keyward_model::{ErrorCode, KeyId, KmsError, Reason, Region};
use keyward_raft::NodeEnv;
use keyward_regions::{LinkStatus, Links, LocalRegion, RegionTransport, pull};
use keyward_state::{Command, DeletionSecret, State};
use parking_lot::Mutex;

use crate::access::call::OperatorCall;
use crate::certificates::Certificates;
use crate::compute::queues::Pool;
use crate::host::Host;
use crate::messages::{AppRequest, AppResponse, LeaderCommand, LinkReport};
use crate::quota::Quotas;
use forwarding::ForwardedHandler;

/// How often the leader checks which links there should be.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the leader checks whether an awaited change has arrived.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A call that waits for a rotation ends this long before its deadline, so that its error can say
/// which Regions the rotation waits for.
const ROTATION_RESPONSE_TIME: Duration = Duration::from_millis(200);
/// A Region that responded within this time is considered alive.
const ALIVE_WITHIN: Duration = Duration::from_secs(5);
/// How long a planned failover waits for a link that seems to be down.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of keys that one command promotes, so that a command stays short.
const PROMOTIONS_PER_COMMAND: usize = 500;
/// Maximum number of offers in flight. An offer asks another Region to take over the primary of one
/// key.
const OFFERS_IN_FLIGHT_MAX: usize = 64;
/// The shortest time between two replacements of another Region's authority.
const AUTHORITY_REPLACED_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of endpoints of another Region.
const ENDPOINTS_MAX: usize = 32;

/// A node's links with other Regions.
pub struct RegionLinks<E: NodeEnv> {
    host: Arc<Host<E>>,
    certificates: Arc<Certificates<E>>,
    quotas: Arc<Quotas<E>>,
    links: Links,
    transport: OnceLock<Arc<dyn RegionTransport>>,
    forwarded_handler: OnceLock<Weak<dyn ForwardedHandler>>,
    delays: OnceLock<RegionDelays>,
    /// The Regions from which a task of this node pulls changes.
    pulling: Mutex<BTreeSet<Region>>,
    /// Seals and opens key material, for each Region one at a time.
    transfers: Pool<Region>,
    /// The authority that issued the certificate that this node presents to other Regions.
    shown_authority: Mutex<Vec<u8>>,
    /// Whether this node may use multi-Region keys. That is so once it knows that the Region's
    /// disks have everything that the Region has sent to other Regions.
    admitted: AtomicBool,
}

/// Delays before changes of other Regions are applied, to simulate distant Regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegionDelays {
    /// The delay of a new replica.
    pub replica: Duration,
    /// The delay of a primary that moves.
    pub primary: Duration,
    /// The delay of all other changes.
    pub change: Duration,
}

/// The description of a Region that its operator gives to the operator of another Region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerBundle {
    /// The name of the Region.
    pub region: Region,
    /// The id of the Region, which distinguishes Regions of the same name.
    pub region_id: [u8; 16],
    /// The certificate of the Region's authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The public key that key material is sealed to, attested by the authority: a certificate,
    /// DER.
    pub attestation: Vec<u8>,
    /// The `host:port` of the Region's nodes.
    pub endpoints: Vec<String>,
}

/// The status of this Region and its links, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct RegionsStatus {
    pub region: Region,
    pub region_id: [u8; 16],
    pub history: [u8; 16],
    /// The number of multi-Region keys in this Region.
    pub keys: u64,
    /// The number of these keys whose primary is here.
    pub primaries: u64,
    pub links: Vec<LinkInfo>,
    /// The number of keys with changes that a promotion has overwritten, and that await an
    /// operator's decision.
    pub reconciliations: u64,
    /// Whether this node may use multi-Region keys.
    pub admitted: bool,
}

/// A link with another Region, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkInfo {
    /// The status of the link.
    pub link: LinkStatus,
    /// The `host:port` of the other Region's nodes.
    pub endpoints: Vec<String>,
    /// The version of the link.
    pub version: keyward_state::RegionVersion,
    /// The number of keys here whose primary is in the other Region.
    pub primaries: u64,
    /// Whether the other Region has applied the change that the request asks about.
    pub has_change: Option<bool>,
    /// What the link grants the other Region. `None` if it is wide.
    pub trust: Option<keyward_state::LinkTrust>,
    /// The access keys to replace.
    pub exposed: trust::ExposedAccessKeys,
}

/// An operator's decision about changes that a promotion has overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The changes stay lost. The key material is kept, so ciphertexts under it can still be
    /// decrypted.
    Discard,
    /// Applies the lost changes to the key again, in the Region of its primary.
    Apply,
    /// Creates a separate key with the lost rotation settings, in the same Regions as the original
    /// key and with new key material. Existing ciphertexts are still decrypted under the original
    /// key.
    Separate,
}

impl<E: NodeEnv> RegionLinks<E> {
    pub(crate) fn new(
        host: &Arc<Host<E>>,
        certificates: &Arc<Certificates<E>>,
        quotas: &Arc<Quotas<E>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            certificates: Arc::clone(certificates),
            quotas: Arc::clone(quotas),
            links: Links::default(),
            transport: OnceLock::new(),
            forwarded_handler: OnceLock::new(),
            delays: OnceLock::new(),
            pulling: Mutex::default(),
            transfers: Pool::one_at_a_time(),
            shown_authority: Mutex::default(),
            admitted: AtomicBool::new(false),
        })
    }

    /// Sets the connection to other Regions. Call it once, before [`Kms::start`](crate::Kms::start).
    pub fn set_region_transport(&self, transport: Arc<dyn RegionTransport>) {
        let first = self.transport.set(transport).is_ok();
        debug_assert!(first, "a node has one transport");
    }

    /// Delays the changes of other Regions. Call it once, before [`Kms::start`](crate::Kms::start).
    pub fn set_region_delays(&self, delays: RegionDelays) {
        let first = self.delays.set(delays).is_ok();
        debug_assert!(first, "a node has its delays once");
    }

    /// Runs one task for each link while this node leads.
    pub(crate) async fn run_region_links(self: Arc<Self>) {
        let Some(transport) = self.transport.get().cloned() else { return };
        self.host.env().spawn(Arc::clone(&self).run_admission());
        while !self.host.node.is_stopped() {
            if LocalRegion::leads(&*self) && !self.host.node.state().is_paused() {
                for peer in self.host.node.state().peer_regions() {
                    let region = peer.region.clone();
                    if self.pulling.lock().insert(region.clone()) {
                        let (this, transport) = (Arc::clone(&self), Arc::clone(&transport));
                        self.host.env().spawn(async move {
                            pull(Arc::clone(&this), transport, region.clone()).await;
                            this.pulling.lock().remove(&region);
                        });
                    }
                }
            }
            self.host.env().sleep(POLL_INTERVAL).await;
        }
    }

    /// Seals or opens material off the async threads. Each takes milliseconds, and many arrive at once.
    async fn transfer<T: Send + 'static>(
        &self,
        peer: &Region,
        work: impl FnOnce(&keyward_hsm::Hsm) -> T + Send + 'static,
    ) -> T {
        let (turns, hsm) = (self.transfers.enter(peer.clone()).await, Arc::clone(&self.host.hsm));
        let work = move || {
            let _turns = turns;
            work(&hsm)
        };
        self.host.env().blocking(work).await
    }

    /// Checks that this node may use the key.
    ///
    /// If all nodes of a Region restart, perhaps from old disks, they could use multi-Region keys
    /// that the Region has deleted. So the Region first compares its state with what another Region
    /// has received from it (`docs/decisions/0014-regions.md`, "Cold start").
    pub(crate) fn check_admitted(&self, key: &KeyId) -> Result<(), KmsError> {
        if !key.is_multi_region() || self.admitted.load(Ordering::Relaxed) {
            return Ok(());
        }
        Err(KmsError::new(
            ErrorCode::KeyUnavailableException,
            "this Region has just started, and has yet to learn from another Region whether its \
             disks are the latest. If no other Region can respond, an operator can confirm that \
             they are (`keyward region admit`)",
        )
        .because(Reason::CatchingUp))
    }

    /// Allows multi-Region keys in a Region that was just created, and so has sent nothing to other
    /// Regions.
    pub(crate) fn admit_as_initialized(&self) {
        self.admitted.store(true, Ordering::Relaxed);
    }

    /// Runs until this node knows that it may use multi-Region keys.
    pub(crate) async fn run_admission(self: Arc<Self>) {
        while !self.host.node.is_stopped() && !self.admitted.load(Ordering::Relaxed) {
            // Without a lease, this node may not know yet that its Region has links.
            let is_alone = self.host.node.admit_now().is_ok_and(|state| self.is_alone(&state));
            if is_alone || (self.host.node.leads() && self.links.has_caught_up()) {
                self.admitted.store(true, Ordering::Relaxed);
                return;
            }
            // Ask the other nodes of this Region. One of them may have been up all the time, or may
            // have checked already.
            for member in self.host.node.members() {
                if member.node == self.host.node.id() {
                    continue;
                }
                let request = AppRequest::Admitted;
                let response = self
                    .host
                    .call_peer(member.node, &member.address, &request, POLL_INTERVAL * 5)
                    .await;
                if matches!(response, Ok(AppResponse::Admitted(true))) {
                    self.admitted.store(true, Ordering::Relaxed);
                    return;
                }
            }
            self.host.env().sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether no other Region is left to confirm this one's disks. One that an operator
    /// has declared lost is still asked once: the disks may be from before its return.
    fn is_alone(&self, state: &State) -> bool {
        state.region.is_some()
            && state.peer_regions().all(|peer| {
                let link = self.links.get(&peer.region);
                peer.is_lost && link.failing.is_some() && link.last_contact.is_none()
            })
    }

    /// Returns whether this node may use multi-Region keys.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::Relaxed)
    }

    /// Handles an operator's confirmation that the Region's disks are the latest.
    pub async fn admit_region(&self, call: OperatorCall) -> Result<(), KmsError> {
        self.host.run_on_leader(LeaderCommand::Admit, call.deadline).await.map(drop)
    }

    /// Allows multi-Region keys on the leader. The other nodes learn this from the leader.
    pub(crate) fn admit_region_as_leader(&self) {
        tracing::warn!("an operator confirmed that the Region's disks are the latest");
        self.admitted.store(true, Ordering::Relaxed);
    }

    /// Creates the Region's deletion secret, if the Region can have links with others. A Region
    /// that was restored from a backup learns from other Regions which keys it had deleted since.
    /// With the secret, it recognizes that these deletions were its own.
    pub(crate) async fn create_deletion_secret(&self, state: &State) -> Result<(), KmsError> {
        if state.region_key().is_none() || state.deletion_secret().is_some() {
            return Ok(());
        }
        let mut secret = [0; 32];
        self.host.entropy.fill(&mut secret);
        let secret = DeletionSecret(secret);
        self.host
            .change(self.host.step_deadline(), Command::SetDeletionSecret { secret })
            .await
            .map(drop)
    }
}

impl LinkReport {
    fn into_status(self) -> LinkStatus {
        LinkStatus {
            region: self.region,
            last_contact_ms: self.last_contact_ms,
            last_pull_ms: self.last_pull_ms,
            failing: self.failing,
            behind: self.behind,
            behind_ms: self.behind_ms,
            unshipped: self.unshipped,
            unshipped_ms: self.unshipped_ms,
        }
    }
}
