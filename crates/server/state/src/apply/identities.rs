//! The commands that change both identities and certificates.

use keyward_model::RegionVersion;

use crate::identities::apply::approvals::invalid_state;
use crate::identities::apply::ended_rows::EndedRow;
use crate::identities::approval::ApprovalRule;
use crate::outcome::{DONE, Outcome};
use crate::state::State;
use crate::tx::Tx;

impl Tx<'_, State> {
    pub(crate) fn set_approval_rule(&mut self, rule: Option<&ApprovalRule>) -> Outcome {
        if rule.is_some() && self.state.operators().filter(|one| !one.is_disabled()).count() < 2 {
            return invalid_state("the two-person rule needs two operators: create another one with `keyward principal create`".to_owned());
        }
        if let Some(rule) = rule.filter(|_| self.state.version() >= RegionVersion::GUARDS) {
            match self.state.approval_rule().clone() {
                Some(before) => self.certificates().record_new_approvers(&before, rule),
                None => self.certificates().separate_approvers(rule),
            }
        }
        self.identities().put_approval_rule(rule.cloned());
        self.identities().end_approvals(crate::outcome::VoidCause::RuleChanged);
        DONE
    }

    /// Skips the rows that have changed since the leader chose them.
    pub(super) fn remove_ended_rows(&mut self, rows: &[EndedRow], delivered: u64) -> Outcome {
        for row in rows {
            if let Some(mut principal) = self.identities().remove_ended_row(row, delivered) {
                principal.certificates.clear();
                self.certificates().remove_ended_families(&principal);
            }
        }
        DONE
    }
}
