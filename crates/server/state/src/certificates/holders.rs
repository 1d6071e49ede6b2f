//! Records who could hold credentials when the two-person rule begins or changes.

use std::collections::BTreeSet;

use keyward_model::PrincipalArn;

use super::families::CertificateFamily;
use super::rows::OutsideAuthority;
use crate::certificates::CertificatesPart;
use crate::identities::approval::ApprovalRule;
use crate::identities::holders::Holders;
use crate::identities::session::PrincipalRef;
use crate::tx::Tx;

impl Tx<'_, CertificatesPart> {
    /// Counts the present certificates of operators, and of the approvers of a rule that is being
    /// switched on, as those of separate people. Somebody had to obtain them alone.
    pub(crate) fn separate_approvers(&mut self, rule: &ApprovalRule) {
        let operators = self.state.operators().map(|one| one.arn.clone());
        let approvers = rule.approvers.iter().map(|one| one.arn.clone());
        let people: BTreeSet<PrincipalArn> = operators.chain(approvers).collect();
        let families = people.iter().flat_map(|arn| self.state.certificate_families(arn));
        for family in families.cloned().collect::<Vec<_>>() {
            let holders = Holders::default().with([&family.principal]);
            self.put_family(CertificateFamily { holders, ..CertificateFamily::clone(&family) });
        }
        let has_no_certificate = |arn: &PrincipalArn| {
            let mut records =
                self.state.principal(arn).into_iter().flat_map(|one| &one.certificates);
            !records.any(|(_, record)| record.is_valid(self.date()))
        };
        let separate: BTreeSet<_> = people.into_iter().filter(has_no_certificate).collect();
        let own = self.state.authorities().filter(|row| row.home_id == self.state.region_id());
        for mut row in own.map(|row| OutsideAuthority::clone(row)).collect::<Vec<_>>() {
            row.holders.separate.clone_from(&separate);
            self.put_authority(row);
        }
    }

    /// Records the holders of new approvers' certificates from before finalizing. Without a record,
    /// they would count as separate people, like those who were approvers at finalizing.
    pub(crate) fn record_new_approvers(&mut self, before: &ApprovalRule, rule: &ApprovalRule) {
        let is_new = |one: &&PrincipalRef| {
            !before.approvers.contains(one) && self.state.operators().all(|op| op.arn != one.arn)
        };
        let approvers = rule.approvers.iter().filter(is_new);
        let families = approvers.flat_map(|one| self.state.certificate_families(&one.arn));
        for family in families.filter(|one| one.holders.is_empty()).cloned().collect::<Vec<_>>() {
            let holders = Holders::default().with([&family.principal, &family.issued_by]);
            self.put_family(CertificateFamily { holders, ..CertificateFamily::clone(&family) });
        }
    }
}
