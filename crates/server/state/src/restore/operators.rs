//! The operator that a restore creates.

use keyward_model::well_known::{RESTORE_OPERATOR_PREFIX, node_in};
use keyward_model::{KmsError, NodeId, PrincipalArn, Timestamp};

use super::revocations::EndedAccess;
use crate::identities::rows::PrincipalKinds;
use crate::state::State;
use crate::tx::Tx;

impl State {
    /// Returns the ARN of the operator for a restore on `node`. It is in the account of the oldest
    /// operator.
    #[must_use]
    pub fn operator_of_restore(&self, node: NodeId) -> String {
        let oldest = self.operators().min_by_key(|operator| operator.created);
        let account = oldest.map_or("111122223333".to_owned(), |it| it.arn.account().to_string());
        format!("arn:aws:iam::{account}{RESTORE_OPERATOR_PREFIX}{node}")
    }
}

impl Tx<'_, State> {
    /// Creates an operator, and disables those of earlier restores, whose place it takes. Under the
    /// two-person rule they stay, because one of them may be the only second person.
    pub(super) fn replace_operators(
        &mut self,
        (arn, certificate): &(PrincipalArn, (Vec<u8>, Timestamp)),
        began: Timestamp,
        ended: &mut EndedAccess,
    ) -> Result<(), KmsError> {
        let is_earlier = |arn: &PrincipalArn| {
            node_in(arn.as_str()).is_some_and(|node| self.state.counters.contains_key(&node))
        };
        if self.state.approval_rule().is_none() {
            let enabled = self.state.operators().filter(|operator| !operator.is_disabled());
            ended.operators = enabled.map(|it| it.arn.clone()).filter(is_earlier).collect();
        }
        let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
        // With the time of the backup, a later merge would take it for one that a sibling deleted.
        let now = self.now.max(began);
        self.at(now).certificates().create_principal(arn, kinds, Some(certificate))?;
        ended
            .operators
            .iter()
            .try_for_each(|arn| self.identities().set_principal_disabled(arn, true).map(drop))
    }
}
