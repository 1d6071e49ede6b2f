//! Reports the Region's risks, and records that an operator accepts one.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{KmsError, PrincipalArn, Risk};
use keyward_raft::NodeEnv;
use keyward_state::{Acceptance, AccessKey, Command, RegionVersion, RiskId, State};

use super::Cluster;
use crate::access::call::OperatorCall;

/// The most access keys that the status lists for one risk.
const ACCESS_KEYS_MAX: usize = 100;

/// A present risk, as operators see it.
#[derive(Debug)]
pub struct RiskStatus {
    /// The risk.
    pub id: RiskId,
    /// Who has accepted it.
    pub acceptance: Option<Acceptance>,
    /// Whether it fails the check of the Region.
    pub is_fault: bool,
    /// The first of the access keys that it concerns.
    pub access_keys: Vec<Arc<AccessKey>>,
}

impl<E: NodeEnv> Cluster<E> {
    pub(super) fn risks(&self, state: &State) -> Vec<RiskStatus> {
        let now = self.host.node.region_now();
        let status = |id: RiskId| {
            let acceptance = state.acceptance(&id).cloned();
            let access_keys = match id.risk {
                Risk::ExposedAccessKeys => {
                    let known = state.access_keys_known_to(&id.subject, now);
                    known.take(ACCESS_KEYS_MAX).cloned().collect()
                }
                _ => Vec::new(),
            };
            let is_fault = acceptance.is_none() && state.demands_acceptance();
            RiskStatus { id, acceptance, is_fault, access_keys }
        };
        state.risks(now).map(status).collect()
    }

    /// Returns how many risks fail the check of the Region. It may read all access keys.
    #[must_use]
    pub fn unaccepted_risks(&self) -> usize {
        let state = self.host.node.state();
        let present = state.risks(self.host.node.region_now());
        present.filter(|id| state.demands_acceptance() && state.acceptance(id).is_none()).count()
    }

    /// Records that the caller accepts a present risk.
    pub async fn accept_risk(
        &self,
        call: OperatorCall,
        name: &str,
        subject: &str,
    ) -> Result<(), KmsError> {
        call.state.version().require(RegionVersion::RISKS, "accepting a risk")?;
        let risk = name.parse::<Risk>().map_err(KmsError::validation)?;
        let mut present = call.state.risks(self.host.node.region_now());
        let id = present.find(|it| it.risk == risk && it.subject == subject).ok_or_else(|| {
            KmsError::not_found(format!(
                "the Region has no risk {risk} with that subject: `keyward risk list` shows its risks"
            ))
        })?;
        self.record_acceptance(id, &call.caller.principal, call.deadline).await
    }

    pub(super) async fn record_acceptance(
        &self,
        id: RiskId,
        by: &PrincipalArn,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        self.host.change(deadline, Command::AcceptRisk { id, by: by.clone() }).await.map(drop)
    }
}
