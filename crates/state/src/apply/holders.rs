//! Records who could hold credentials when the two-person rule begins.

use std::collections::BTreeSet;

use keyward_model::PrincipalArn;

use super::Tx;
use crate::access::ApprovalRule;
use crate::certificate_family::CertificateFamily;
use crate::holders::Holders;
use crate::rows::OutsideAuthority;

impl Tx<'_> {
    /// Counts the present certificates of operators, and of the approvers of a rule that is being
    /// switched on, as those of separate people. Somebody had to obtain them alone.
    pub(super) fn separate_approvers(&mut self, rule: &ApprovalRule) {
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
            !records.any(|(_, record)| record.is_valid(self.now))
        };
        let separate: BTreeSet<_> = people.into_iter().filter(has_no_certificate).collect();
        let own = self.state.authorities().filter(|row| row.home_id == self.state.region_id());
        for mut row in own.map(|row| OutsideAuthority::clone(row)).collect::<Vec<_>>() {
            row.holders.separate.clone_from(&separate);
            self.put_authority(row);
        }
    }
}
