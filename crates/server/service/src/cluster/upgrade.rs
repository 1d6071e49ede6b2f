//! Finalizes upgrades, and keeps nodes out whose binary is too old for the Region.

use std::time::Duration;

use keyward_model::{KmsError, Reason};
use keyward_raft::Member;
use keyward_raft::NodeEnv;
use keyward_state::{Command, RegionVersion, State};

use super::Cluster;
use crate::access::call::OperatorCall;
use crate::errors::invalid_state;
use crate::identities::guarded_shares::check_unlockable;

/// How long a node may take to report its version before an upgrade is finalized.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long finalizing waits for all members to apply the new version.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl<E: NodeEnv> Cluster<E> {
    /// Says why the Region is paused, if it is. A node without a lease may only be replaying an old log.
    pub(crate) fn pause(&self) -> Option<String> {
        let error = self.host.node.admit_now().ok()?.check_not_paused().err()?;
        Some(error.message.to_string())
    }

    /// Returns the newest Region version that each member can run, or `None` if it does not respond.
    pub(crate) async fn newest_versions(
        &self,
        members: &[Member],
        timeout: Duration,
    ) -> Vec<Option<RegionVersion>> {
        let ask =
            members.iter().map(|m| self.host.node.newest_version_of(m.node, &m.address, timeout));
        futures_util::future::join_all(ask).await
    }

    /// Raises the Region's version to `version`, if every member can run it. Returns the version
    /// that the Region has afterwards.
    pub async fn finalize_upgrade(
        &self,
        call: OperatorCall,
        version: u32,
    ) -> Result<RegionVersion, KmsError> {
        let number = u8::try_from(version).ok().map(RegionVersion::new);
        let version = number.filter(|version| !version.is_paused()).ok_or_else(|| {
            KmsError::validation(format!(
                "{version} is not a Region version that this release serves: `keyward cluster \
                 upgrade status` shows the available one"
            ))
        })?;
        let current = call.state.version();
        if version <= current {
            return Ok(current);
        }
        let members = self.host.node.members();
        let newest = self
            .newest_versions(&members, VERSION_TIMEOUT.min(self.host.remaining(call.deadline)))
            .await;
        let obstacles = members.iter().zip(newest).filter_map(|(member, newest)| {
            let Member { node, address, .. } = member;
            match newest {
                None => {
                    Some(format!("node {node} at {address} does not respond: start it with the new binary, or remove it"))
                }
                Some(newest) if newest < version => Some(format!(
                    "node {node} at {address} supports only version {newest}: upgrade it"
                )),
                Some(_) => None,
            }
        });
        // Applying the command checks this again, but its log entry already ends going back.
        let nodes = members.iter().map(|member| member.node).collect();
        let state = self.host.admit(call.deadline).await?;
        let outsider = state.node_outside(&nodes).map(|node| {
            format!(
                "node {node} is joining or leaving: wait, or run `keyward cluster remove {node}`"
            )
        });
        let obstacles: Vec<String> = obstacles.chain(outsider).collect();
        if !obstacles.is_empty() {
            return Err(invalid_state(format!(
                "Region version {version} needs every member, and nothing was changed: {}",
                obstacles.join("; ")
            ))
            .because(Reason::MemberNotReady));
        }
        if version >= RegionVersion::SEALED_NODE_KEYS {
            check_unlockable(&state, state.approval_rule().as_deref(), &members, |_| true)?;
        }
        self.host.change(call.deadline, Command::FinalizeUpgrade { version, nodes }).await?;
        tracing::info!(by = %call.caller.principal, %version, "the upgrade was finalized");
        let applied = self.host.state_after_change(call.deadline).await?.applied;
        self.wait_for_members(&members, applied, call.deadline).await;
        Ok(version)
    }

    /// Waits a moment until all members have applied this entry, so that their disks reject an
    /// earlier binary. A member that lacks the entry serves no calls with such a binary either.
    async fn wait_for_members(&self, members: &[Member], applied: u64, deadline: Duration) {
        let end = deadline.min(self.host.boot_now() + APPLY_TIMEOUT);
        for member in members {
            while !self.host.remaining(end).is_zero() {
                let status = self.host.node.status_of(member, self.host.remaining(end)).await;
                if status.is_some_and(|status| status.applied >= applied) {
                    break;
                }
                self.host.env().sleep(POLL_INTERVAL).await;
            }
        }
    }
}

/// Rejects a new node whose binary cannot run the Region's version.
pub(crate) fn check_joining_version(state: &State, newest: RegionVersion) -> Result<(), KmsError> {
    let version = state.version();
    if newest >= version {
        return Ok(());
    }
    Err(invalid_state(format!(
        "this Region has version {version}, and the new node's binary supports only version \
         {newest}: install keyward {} or later on its machine, and try again",
        env!("CARGO_PKG_VERSION")
    )))
}
