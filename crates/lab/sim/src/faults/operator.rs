//! An operator who changes the members, and retries each call until it succeeds. The operator
//! removes nodes, invites machines, and lets their nodes join and become voters.

use std::sync::Arc;
use std::time::Duration;

use keyward_authority::signing_request;
use keyward_model::{ErrorCode, KmsError, NodeId, Reason};
use keyward_service::Kms;
use keyward_state::InvitationId;

use crate::cluster::operator;
use crate::env::SimEnv;
use crate::simulation::Simulation;
use crate::sleep;

/// How long a call of the operator may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two attempts.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long an invitation is valid, in milliseconds: one hour.
const INVITED_MS: i64 = 3_600_000;

/// An operator who works on one machine, and calls the nodes of the other machines in turn.
pub(crate) struct Operator<'a> {
    sim: &'a Simulation,
    machine: usize,
    last_called: usize,
}

impl<'a> Operator<'a> {
    /// Creates an operator for a machine.
    pub(crate) fn of(sim: &'a Simulation, machine: usize) -> Self {
        Self { sim, machine, last_called: machine }
    }

    /// Makes a call once, on the next node.
    async fn try_once<T, F, Fut>(&mut self, call: F) -> Result<T, KmsError>
    where
        T: Send + 'static,
        F: FnOnce(Arc<Kms<SimEnv>>) -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, KmsError>> + Send + 'static,
    {
        let others = self.sim.cluster.others(self.last_called);
        let next = others.into_iter().find(|other| *other != self.machine);
        self.last_called = next.unwrap_or(self.machine);
        let result = self.sim.cluster.try_operate(self.last_called, call).await;
        if let Err(why) = &result {
            self.sim.cluster.set_last_error(self.machine, why.to_string());
            sleep(RETRY_INTERVAL).await;
        }
        result
    }

    fn set_clocks_right(&self) {
        let cluster = &self.sim.cluster;
        cluster.machines().for_each(|machine| cluster.wall_clocks.set_offset(machine, 0));
    }

    /// Removes a node. A leader does not remove itself, so it must transfer leadership first.
    pub(crate) async fn remove(&mut self, node: NodeId) {
        loop {
            let removed = self.try_once(move |kms| async move {
                kms.operate("RemoveNode", &operator(), TIMEOUT, |call| {
                    kms.cluster.remove_node(call, node, keyward_service::OldCertificates::MustStay)
                })
                .await
            });
            match removed.await {
                Ok(()) => return,
                Err(why) if why.code == ErrorCode::NotFoundException => return,
                Err(why) if why.reason() == Reason::IsLeader => {
                    // A leader with a wrong clock would get leadership back at once.
                    self.set_clocks_right();
                    let transferred = self.try_once(|kms| async move {
                        kms.operate("TransferLeadership", &operator(), TIMEOUT, |call| {
                            kms.cluster.transfer_leadership(call, None)
                        })
                        .await
                    });
                    drop(transferred.await);
                }
                Err(_) => {}
            }
        }
    }

    /// Creates an invitation. Returns it with the id of its node.
    pub(crate) async fn invite(&mut self) -> (NodeId, InvitationId) {
        loop {
            let invited = self.try_once(|kms| async move {
                let invited = kms
                    .operate("Invite", &operator(), TIMEOUT, |call| {
                        kms.cluster.invite(call, INVITED_MS)
                    })
                    .await?;
                let state = kms.node().state();
                let found = state.invitations.values().find(|i| i.node == invited.node);
                Ok(found.map(|invitation| (invited.node, invitation.id)))
            });
            if let Ok(Some(invited)) = invited.await {
                return invited;
            }
        }
    }

    /// Lets the machine use its invitation. Returns false if the invitation has expired, which
    /// happens when the Region's clock is moved ahead.
    async fn join(&mut self, invitation: InvitationId, request: &[u8]) -> bool {
        loop {
            let (request, address) = (request.to_vec(), self.sim.cluster.address(self.machine));
            let newest = self.sim.cluster.newest_version(self.machine);
            let joined = self.try_once(move |kms| async move {
                let state = kms.node().state();
                if state.invitations.get(&invitation).is_some_and(|i| i.used_by_address.is_some()) {
                    return Ok(());
                }
                kms.operate("Join", &invitation, TIMEOUT, |call| {
                    kms.cluster.join(call, &request, address, newest, &[])
                })
                .await
                .map(drop)
            });
            match joined.await {
                Ok(()) => return true,
                // The Region deletes expired invitations after a while.
                Err(why) if why.reason() == Reason::InvitationEnded => return false,
                Err(_) => {}
            }
        }
    }

    /// Wipes the machine, invites it as a new node, and lets it use the invitation. Returns `None`
    /// if no signing request can be created.
    pub(crate) async fn invite_machine(&mut self) -> Option<InvitationId> {
        let (sim, machine) = (self.sim, self.machine);
        // The simulation does not use the machine's key and certificate, but the request must be
        // valid.
        let request = match signing_request() {
            Ok((_, request)) => request,
            Err(why) => {
                sim.model.lock().add_violation(format!("NO SIGNING REQUEST: {why}"));
                return None;
            }
        };
        loop {
            let (id, invitation) = self.invite().await;
            let trail = sim.cluster.audit_disk(machine);
            sim.invariants.trails().archive(machine, trail);
            sim.cluster.reset_machine(machine, id);
            sim.cluster.boot(machine);
            if self.join(invitation, &request).await {
                return Some(invitation);
            }
        }
    }

    /// Lets the node join and become a voter. Returns false if the Region has deleted the
    /// invitation.
    pub(crate) async fn become_voter(&mut self, invitation: InvitationId) -> bool {
        let cluster = &self.sim.cluster;
        while !cluster.votes(self.machine) {
            let entered = self.try_once(move |kms| async move {
                kms.operate("Enter", &invitation, TIMEOUT, |call| kms.cluster.enter(call)).await
            });
            match entered.await {
                // The call may have been interrupted half done. The loop repeats it until the node
                // votes.
                Ok(_) => sleep(RETRY_INTERVAL * 5).await,
                // The operator sets all clocks right, because nobody can tell which one is wrong.
                Err(why) if why.reason() == Reason::ClockOffset => {
                    self.set_clocks_right();
                }
                Err(why) if why.reason() == Reason::InvitationEnded => return false,
                Err(_) => {}
            }
        }
        true
    }
}

/// Removes the node of a machine, and lets a new one join there.
pub(crate) async fn replace(sim: &Arc<Simulation>, index: usize) {
    let mut operator = Operator::of(sim, index);
    operator.remove(sim.cluster.id(index)).await;
    while let Some(invitation) = operator.invite_machine().await {
        if operator.become_voter(invitation).await {
            sim.model.lock().counters.joined += 1;
            return;
        }
    }
}
