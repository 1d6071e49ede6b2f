//! Replaces the secrets that a stolen disk or an old snapshot opens. An operator begins that, and
//! the leader takes each further step from the state. So any leader continues it after a crash.

pub(crate) mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_model::{ErrorCode, KmsError, NodeId};
use keyward_raft::NodeEnv;
use keyward_state::{
    Command, DeletionSecret, NewSecrets, RegionKey, ReplacementProgress, ReplacementStep,
    SecretReplacement, SecretsCommand, State,
};

use crate::access::call::OperatorCall;
use crate::certificates::Certificates;
use crate::certificates::authority::OldCertificates;
use crate::errors::{hsm_error, invalid_state, not_initialized};
use crate::host::{Host, STEP_TIMEOUT};
use crate::links::RegionLinks;

/// How long a member may take to show that it runs.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before linked Regions are asked again whether they have the new peer bundle.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The replacement of secrets on one node.
pub struct Secrets<E: NodeEnv> {
    host: Arc<Host<E>>,
    certificates: Arc<Certificates<E>>,
    links: Arc<RegionLinks<E>>,
    /// Whether a task is asking the linked Regions.
    is_asking: AtomicBool,
}

/// The snapshot that an open replacement waits for.
#[derive(Clone, Debug)]
pub struct AwaitedSnapshot {
    number: u64,
    recovery_key: Vec<u8>,
}

impl<E: NodeEnv> Secrets<E> {
    pub(crate) fn new(
        host: &Arc<Host<E>>,
        certificates: &Arc<Certificates<E>>,
        links: &Arc<RegionLinks<E>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            host: Arc::clone(host),
            certificates: Arc::clone(certificates),
            links: Arc::clone(links),
            is_asking: AtomicBool::new(false),
        })
    }

    /// Begins the replacement with this number, unless it has begun.
    pub async fn replace(
        &self,
        call: OperatorCall,
        number: u64,
        old: OldCertificates,
    ) -> Result<(), KmsError> {
        self.certificates.check_replacement(&call, old, "secrets replace")?;
        // The replacement belongs to the history that a recovery begins, without the lost nodes.
        self.host.until_recovered(call.deadline).await?;
        // The new domain key would wait for such a node, while the Region has no recovery key.
        if let Some(node) = self.silent_members().await.first() {
            return Err(invalid_state(format!(
                "node {node} does not respond, and nothing was changed. Every member gets the \
                 new secrets: start that node, or remove it (`keyward cluster remove {node}`)"
            )));
        }
        if let [only] = &self.host.node.members()[..]
            && call.state.needs_peers(only.node)
        {
            return Err(invalid_state(format!(
                "only the recovery key unlocks node {}, and this would remove that key: add nodes first (`keyward \
                 cluster invite`). Nothing was changed",
                only.node
            )));
        }
        if self.host.node.members().iter().any(|it| call.state.needs_peers(it.node)) {
            // Such a node gets a new root.
            call.state.root_kinds.check(keyward_model::root_kinds::PEERS)?;
        }
        let begin = Command::Secrets(Box::new(SecretsCommand::Begin { number }));
        self.host.change(call.deadline, begin).await?;
        tracing::warn!(by = %call.caller.principal, number,
            "replacing the Region's secrets; it has no recovery key until an operator sets one");
        Ok(())
    }

    async fn silent_members(&self) -> Vec<NodeId> {
        let answers = self.host.node.members().into_iter().map(|member| async move {
            self.host.node.status_of(&member, MEMBER_TIMEOUT).await.is_none().then_some(member.node)
        });
        futures_util::future::join_all(answers).await.into_iter().flatten().collect()
    }

    /// Takes the next step of an open replacement, as the leader.
    pub(crate) async fn advance(self: &Arc<Self>, state: &Arc<State>) -> Result<(), KmsError> {
        // A rehearsal must not call the linked Regions of its original.
        let row = state.open_replacement().filter(|_| !state.is_rehearsal());
        let Some(row) = row else { return Ok(()) };
        let steps = row.open_steps(state);
        let is_bundle = |step: &ReplacementStep| matches!(step, ReplacementStep::PeerBundle(_));
        if row.replaced.is_some() && steps.iter().any(is_bundle) {
            self.ask_linked_regions(state, row);
        }
        match steps.first() {
            Some(ReplacementStep::DomainKey(None)) => self.replace_domain_key(state, row).await,
            Some(ReplacementStep::Secrets) => {
                let new = Box::new(self.new_secrets(state).await?);
                self.record(row.number, ReplacementProgress::Replace(new)).await?;
                tracing::warn!("the Region's secrets were replaced: see `keyward secrets status`");
                Ok(())
            }
            Some(ReplacementStep::Sessions) => {
                self.record(row.number, ReplacementProgress::EndSessions).await
            }
            Some(_) => Ok(()),
            None => self.record(row.number, ReplacementProgress::Complete).await,
        }
    }

    async fn record(&self, number: u64, progress: ReplacementProgress) -> Result<(), KmsError> {
        let command = Command::Secrets(Box::new(SecretsCommand::Continue { number, progress }));
        self.host.change(self.host.step_deadline(), command).await.map(drop)
    }

    /// Adds the new domain key, or activates it once every node has its copy.
    async fn replace_domain_key(
        &self,
        state: &State,
        row: &SecretReplacement,
    ) -> Result<(), KmsError> {
        // An exposed root must not seal the new domain key.
        if !state.disks.distrusted_roots.is_empty() {
            return Ok(());
        }
        let Some(key) = row.new_domain_key(state) else {
            let sealed = self.host.hsm.generate_domain_key().await.map_err(|e| hsm_error(&e))?;
            return self.record(row.number, ReplacementProgress::AddDomainKey(sealed)).await;
        };
        self.host.node.fence_applied(STEP_TIMEOUT).await.map_err(|error| {
            KmsError::new(ErrorCode::DependencyTimeoutException, error.to_string())
        })?;
        let command = Command::ActivateDomainKey { domain_key: key.sealed.id };
        self.host.change(self.host.step_deadline(), command).await.map(drop)
    }

    async fn new_secrets(&self, state: &State) -> Result<NewSecrets, KmsError> {
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let (ca_certificate, ca_private_key) = self.certificates.new_authority(state).await?;
        let domain_key = self.host.active_domain_key(state).await?;
        let (public_key, private_key) = self
            .host
            .hsm
            .generate_region_key(domain_key, keyward_hsm::RegionKey::Transfer)
            .map_err(|e| hsm_error(&e))?;
        let mut deletion_secret = DeletionSecret([0; 32]);
        self.host.entropy.fill(&mut deletion_secret.0);
        Ok(NewSecrets {
            former_ca_certificate: facts.ca_certificate.clone(),
            ca_certificate,
            ca_private_key,
            region_key: RegionKey { public_key, private_key },
            deletion_secret,
        })
    }

    /// Asks the linked Regions whether they have the new peer bundle. That runs in a task, because
    /// housekeeping must not wait for a Region that is down.
    fn ask_linked_regions(self: &Arc<Self>, state: &Arc<State>, row: &Arc<SecretReplacement>) {
        let Some(key) = state.region_key().clone() else { return };
        if self.is_asking.swap(true, Ordering::AcqRel) {
            return;
        }
        let (this, row) = (Arc::clone(self), Arc::clone(row));
        let peers = state.peer_regions().cloned();
        let waiting: Vec<_> =
            peers.filter(|peer| !row.regions_with_bundle.contains(&peer.region_id)).collect();
        self.host.env().spawn(async move {
            for peer in waiting {
                if this.links.has_bundle(&peer, &key.public_key).await {
                    let progress = ReplacementProgress::RegionHasBundle(peer.region_id);
                    // After a failure, the Region is asked again.
                    drop(this.record(row.number, progress).await);
                }
            }
            this.host.env().sleep(ASK_INTERVAL).await;
            this.is_asking.store(false, Ordering::Release);
        });
    }

    /// Returns what a snapshot that begins now would contribute to an open replacement.
    #[must_use]
    pub fn awaited_snapshot(&self) -> Option<AwaitedSnapshot> {
        let state = self.host.node.state();
        let row = state.open_replacement().filter(|row| row.replaced.is_some())?;
        let recovery_key = state.recovery_key.as_ref()?.public_key.clone();
        (row.snapshot_for.as_ref() != Some(&recovery_key))
            .then_some(AwaitedSnapshot { number: row.number, recovery_key })
    }

    /// Records that this node has sent all of that snapshot.
    pub async fn record_snapshot(&self, snapshot: AwaitedSnapshot) {
        let progress = ReplacementProgress::SnapshotSaved(snapshot.recovery_key);
        if let Err(error) = self.record(snapshot.number, progress).await {
            tracing::warn!(%error, "the replacement of secrets waits for another snapshot");
        }
    }
}
