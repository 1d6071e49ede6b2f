//! Operation of the cluster: its creation, members, domain keys, roots, upgrades, backups and
//! their rehearsals.

mod backup_rule;
pub(crate) mod backup_stores;
pub(crate) mod changes;
pub(crate) mod domain_keys;
pub(crate) mod findings;
pub(crate) mod founding;
pub(crate) mod joining;
pub(crate) mod last_backup;
mod lost_nodes;
pub(crate) mod members;
mod memory;
pub(crate) mod own_key;
mod peer_roots;
mod recovery_key;
mod rehearsal;
mod retirement;
pub(crate) mod risks;
pub(crate) mod root_needs;
pub(crate) mod roots;
mod sealing;
pub(crate) mod snapshot;
pub(crate) mod splits;
pub(crate) mod status;
pub(crate) mod store_dependence;
mod stored_material;
mod time;
pub(crate) mod upgrade;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

use keyward_authority::Authority;
use keyward_model::{ErrorCode, KmsError, PrincipalArn, Region, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Initialization, Purpose, RegionVersion, Timers};

use crate::access::call::OperatorCall;
use crate::certificates::{Certificates, outside};
use crate::errors::{hsm_error, invalid_state};
use crate::host::Host;
use crate::links::RegionLinks;
use roots::RootStore;

/// The cluster, as one node operates it.
pub struct Cluster<E: NodeEnv> {
    host: Arc<Host<E>>,
    certificates: Arc<Certificates<E>>,
    links: Arc<RegionLinks<E>>,
    roots: Arc<dyn RootStore>,
    root_needs: root_needs::RootNeeds,
    own_key: own_key::OwnKey,
    splits: splits::OwnSplits,
    observations: parking_lot::Mutex<findings::Observations>,
    passes: parking_lot::Mutex<stored_material::Passes>,
    disks: parking_lot::Mutex<Vec<crate::messages::DiskSpace>>,
    /// For how many rounds of housekeeping a change of the voters has been in progress.
    voters_change_rounds: AtomicU32,
    /// Node removals hold this lock for reading, so that a node that is still joining is not added
    /// again between the steps of its removal.
    removals: tokio::sync::RwLock<()>,
    eraser: std::sync::OnceLock<retirement::Eraser>,
    is_erased: std::sync::atomic::AtomicBool,
    taking_snapshot: Arc<AtomicBool>,
    /// Whether a job's report has made this node begin a history.
    has_begun_history: AtomicBool,
    /// When this node started, by its own clock, as a stamp.
    started: Timestamp,
    /// The same, by the clock that counts from the boot.
    booted: std::time::Duration,
}

impl<E: NodeEnv> Cluster<E> {
    pub(crate) fn new(
        host: &Arc<Host<E>>,
        certificates: &Arc<Certificates<E>>,
        links: &Arc<RegionLinks<E>>,
        roots: &Arc<dyn RootStore>,
    ) -> Arc<Self> {
        let state = host.node.state();
        let now = Timestamp(host.env().wall_now_ms() + state.clock_offset_ms);
        Arc::new(Self {
            host: Arc::clone(host),
            certificates: Arc::clone(certificates),
            links: Arc::clone(links),
            roots: Arc::clone(roots),
            root_needs: root_needs::RootNeeds::default(),
            own_key: own_key::OwnKey::default(),
            splits: splits::OwnSplits::default(),
            booted: host.boot_now(),
            passes: parking_lot::Mutex::default(),
            disks: parking_lot::Mutex::default(),
            observations: parking_lot::Mutex::default(),
            voters_change_rounds: AtomicU32::new(0),
            removals: tokio::sync::RwLock::default(),
            eraser: std::sync::OnceLock::new(),
            is_erased: false.into(),
            taking_snapshot: Arc::default(),
            has_begun_history: false.into(),
            started: Timestamp(state.stamp_at(now).0 - state.clock_offset_ms),
        })
    }

    /// Creates a Region with this node as its only member. Returns the id of the Region.
    pub async fn initialize_region(
        &self,
        call: OperatorCall,
        request: InitializationRequest,
    ) -> Result<String, KmsError> {
        if let Some(facts) = &self.host.node.state().region {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("this node belongs to Region {} already", facts.region),
            ));
        }
        if call.caller.principal != request.operator {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                "the caller becomes the first operator: name the caller's own ARN",
            ));
        }
        if self.host.now() >= call.caller.not_after {
            return Err(KmsError::new(
                ErrorCode::UnrecognizedClientException,
                "the caller's certificate has expired",
            ));
        }
        Authority::open(&request.ca_certificate, &request.ca_private_key).map_err(|e| {
            KmsError::validation(format!("the authority's certificate and key are invalid: {e}"))
        })?;
        let authorities = outside::validate(&request.outside_authorities)?;
        if let Some(public_key) = &request.recovery_key {
            recovery_key::validate(public_key)?;
        }
        let domain_key = self.host.hsm.generate_domain_key().await.map_err(|e| hsm_error(&e))?;
        let ca_private_key = self
            .host
            .hsm
            .seal_secret(domain_key.id, keyward_hsm::Purpose::Authority, &request.ca_private_key)
            .map_err(|e| hsm_error(&e))?;
        let mut region_id = [0; 16];
        self.host.entropy.fill(&mut region_id);
        self.host.node.initialize_region().await.map_err(invalid_state)?;
        // An earlier command would get the latest time in the log, which is the year 1970.
        while !self.host.node.knows_time() && !self.host.remaining(call.deadline).is_zero() {
            self.host.env().sleep(std::time::Duration::from_millis(10)).await;
        }
        let command = Command::InitializeRegion(Box::new(Initialization {
            region: request.region,
            region_id,
            timers: request.timers,
            purpose: request.purpose,
            ca_certificate: request.ca_certificate,
            ca_private_key,
            domain_key,
            node: self.host.node.id(),
            root: self.host.hsm.root_id(),
            operator: request.operator,
            operator_certificate: (call.caller.serial.clone(), call.caller.not_after),
            authorities,
            version: request.version,
            recovery_key: request.recovery_key,
        }));
        self.host.change(call.deadline, command).await?;
        self.links.admit_as_initialized();
        Ok(hex::encode(region_id))
    }
}

/// The parameters of a new Region.
#[derive(Clone)]
pub struct InitializationRequest {
    /// The name of the Region.
    pub region: Region,
    /// The timers of the Region.
    pub timers: Timers,
    /// The purpose of the Region.
    pub purpose: Purpose,
    /// The first operator, who must be the caller.
    pub operator: PrincipalArn,
    /// The certificate of the Region's authority, DER.
    pub ca_certificate: Vec<u8>,
    /// The private key of the authority, PKCS #8 DER.
    pub ca_private_key: zeroize::Zeroizing<Vec<u8>>,
    /// Certificates of outside authorities that the Region trusts from the start, DER.
    pub outside_authorities: Vec<Vec<u8>>,
    /// The Region's version. It is the newest, except in tests of upgrades.
    pub version: RegionVersion,
    /// The public part of the recovery key.
    pub recovery_key: Option<Vec<u8>>,
}
