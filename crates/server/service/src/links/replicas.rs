//! What the leader knows about the changes that other Regions have applied.

use std::sync::Arc;
use std::time::Duration;

use keyward_audit::Value;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KeyId, KeyMaterialId, KmsError, Region};
use keyward_raft::NodeEnv;
use keyward_regions::LocalRegion;
use keyward_state::{ChangeToken, Command, RotationKind, State};

use super::{ROTATION_RESPONSE_TIME, RegionLinks, WAIT_POLL_INTERVAL};

/// The longest time that a call waits until another Region knows its change.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause between two questions to the leader meanwhile.
const NOTICE_POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

impl<E: NodeEnv> RegionLinks<E> {
    /// Gives `region` a short time to apply and fence the last change of a key in `state`. The
    /// change is committed, so the call succeeds anyway: half of its remaining time is left for the
    /// response.
    pub(crate) async fn let_region_notice(
        &self,
        region: &Region,
        state: &State,
        key: &KeyId,
        deadline: Duration,
    ) {
        let Some(index) = state.multi_region(key).map(|row| row.feed_index) else { return };
        let timeout = NOTICE_TIMEOUT.min(self.host.remaining(deadline) / 2);
        let (until, mut pause) = (self.host.boot_now() + timeout, WAIT_POLL_INTERVAL);
        while !self.host.remaining(until).is_zero() {
            self.host.env().sleep(pause.min(self.host.remaining(until))).await;
            let applied = if self.host.node.leads() {
                Some(self.links.applied(region, &self.host.node.state()))
            } else {
                pause = NOTICE_POLL_INTERVAL_MAX.min(pause * 2);
                let reports = self.link_reports(until).await.unwrap_or_default();
                reports.iter().find(|link| link.region == *region).map(|link| link.taken)
            };
            if applied.is_some_and(|at| at.history == state.history_id() && at.index >= index) {
                return;
            }
        }
    }

    /// Waits for a change as the leader, which applies the changes of other Regions and knows when
    /// they are fenced.
    pub(crate) async fn wait_for_change_as_leader(
        &self,
        change: &ChangeToken,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        loop {
            let state = self.host.node.state();
            let cursor = state.peer_region(&change.region).map(|peer| peer.cursor);
            if cursor.is_some_and(|at| at.history == change.history && at.index >= change.index) {
                return LocalRegion::fence(self).await;
            }
            if self.host.boot_now() + WAIT_POLL_INTERVAL >= deadline {
                let why = match cursor {
                    Some(at) if at.history != change.history => {
                        format!("this Region follows another history of {}", change.region)
                    }
                    Some(at) => format!("the latest change that has arrived is {}", at.index),
                    None => "the link was removed meanwhile".to_owned(),
                };
                return Err(KmsError::new(
                    ErrorCode::DependencyTimeoutException,
                    format!(
                        "change {} of {} has not arrived yet: {why}. `keyward region status` shows \
                         the link",
                        change.index, change.region
                    ),
                ));
            }
            self.host.env().sleep(WAIT_POLL_INTERVAL).await;
        }
    }

    /// Completes a rotation as the leader, without waiting for the Regions in `without`. It does
    /// wait for all other Regions that have the key.
    pub(crate) async fn complete_rotation_as_leader(
        &self,
        key: KeyId,
        material: KeyMaterialId,
        without: &[Region],
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let (state, absent) = loop {
            let state = self.host.node.state();
            let present = state.key(&key).filter(|key| key.material(&material).is_some());
            if present
                .is_some_and(|key| key.pending_material().is_none_or(|new| new.id != material))
            {
                // Every Region has the material, and the leader has completed the rotation already.
                return Ok(());
            }
            let behind = self.replicas_behind(&state, key);
            if let Some(behind) = &behind
                && present.is_some()
                && behind.iter().all(|region| without.contains(region))
            {
                break (Arc::clone(&state), behind.clone());
            }
            if self.host.boot_now() + ROTATION_RESPONSE_TIME >= deadline {
                let own = state.region.as_ref().map(|facts| &facts.region);
                let absent = behind.iter().flatten().filter(|region| Some(*region) != own);
                let options: Vec<_> = absent.map(|it| format!("--without-region {it}")).collect();
                let skip = match options.join(" ").as_str() {
                    "" => String::new(),
                    options => format!(
                        ". To complete it now, without the absent Regions: `keyward key rotate \
                         {key} {options}`"
                    ),
                };
                let behind: Vec<String> = behind
                    .into_iter()
                    .flatten()
                    .filter(|region| !without.contains(region))
                    .map(|region| region.to_string())
                    .collect();
                let why = match behind.as_slice() {
                    [] => "its primary is moving to another Region".to_owned(),
                    _ => format!(
                        "{} has not pulled the new material yet, has no backup of it, or has changes \
                         that this Region has not pulled",
                        behind.join(", ")
                    ),
                };
                return Err(KmsError::unknown_outcome(format!(
                    "the rotation of {key} has started, but is not complete: {why}. It will be \
                     completed automatically{skip}"
                )));
            }
            self.host.env().sleep(WAIT_POLL_INTERVAL).await;
        };
        LocalRegion::fence(self).await?;
        self.host.change(deadline, Command::ActivateMaterial { key, material }).await?;
        let absent: Vec<String> = absent.iter().map(ToString::to_string).collect();
        let kind = state.key(&key).and_then(|key| key.material(&material)?.kind);
        tracing::warn!(%key, ?absent, "completed a rotation without some Regions that have the key");
        let details = [
            ("rotationType", Value::Str(kind.unwrap_or(RotationKind::OnDemand).name())),
            ("keyMaterialId", Value::Str(&material.to_string())),
            ("withoutRegions", Value::StrList(&absent)),
        ];
        self.host.record_event("RotateKey", &state, key, &details);
        Ok(())
    }

    /// Returns whether the pending material of a key may encrypt: it is in every place that needs it,
    /// and the primary is not moving. Those places are the Regions of the key, and the backups of those
    /// that have the backup rule.
    pub(crate) fn may_activate(&self, state: &State, key: KeyId) -> bool {
        self.replicas_behind(state, key).is_some_and(|behind| behind.is_empty())
    }

    /// Returns the Regions that have the key, but have not yet confirmed its last change,
    /// or wait for a backup. This Region can be among them.
    /// Returns None while the primary is moving.
    fn replicas_behind(&self, state: &State, key: KeyId) -> Option<Vec<Region>> {
        let facts = state.region.as_ref()?;
        let pending = state.key(&key).and_then(|key| key.pending_material());
        if pending.is_some_and(|pending| state.awaits_backup(key, &pending.id)) {
            return Some(vec![facts.region.clone()]);
        }
        let Some(row) = state.multi_region(&key) else { return Some(Vec::new()) };
        let Some(here) = &row.replication else { return Some(Vec::new()) };
        if here.offer.is_some() || here.former_primary.is_some() {
            return None;
        }
        if on(Bug::RotationBeforeReplicas) {
            return Some(Vec::new());
        }
        let lost = |region: &Region| {
            on(Bug::RotationIgnoresUnreachable) && self.links.get(region).failing.is_some()
        };
        let others = here.related.keys().filter(|region| **region != facts.region && !lost(region));
        let behind = others.filter(|region| {
            !self.links.has_confirmed(region, state, row.feed_index)
                || self.links.get(region).awaits_backup
        });
        Some(behind.cloned().collect())
    }
}
