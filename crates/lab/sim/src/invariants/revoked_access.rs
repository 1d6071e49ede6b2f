//! **No call succeeds on a permission that was revoked before the call began** (invariant 3). And no
//! call is denied while its permission is certainly in force. A change with an unknown outcome may
//! take effect at any later time.

use keyward_check::History;

use super::ObservedResponse;
use crate::reference_model::ReferenceModel;

/// A way to give and revoke access to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    KeyPolicy,
    IamPolicy,
    Grant,
    Session,
    AccessKey,
}

impl AccessKind {
    /// All kinds, in the order of their counters.
    pub const ALL: [Self; 5] =
        [Self::KeyPolicy, Self::IamPolicy, Self::Grant, Self::Session, Self::AccessKey];
}

impl ReferenceModel {
    /// Checks that a call may be allowed, or denied. `history` says when its permission was in force.
    pub fn check_access(
        &mut self,
        kind: AccessKind,
        history: &History<bool>,
        allowed: bool,
        observed: &ObservedResponse,
    ) {
        let check = |allowed| history.check_read(&allowed, observed.began, observed.ended);
        if let Err(why) = check(allowed) {
            let rule = if allowed { "REVOKED ACCESS WORKS" } else { "VALID ACCESS IS DENIED" };
            self.add_access_violation(rule, kind, &format!("{}: {why}", observed.source));
        } else if check(!allowed).is_err() {
            // Only calls with a single correct result prove anything.
            if allowed {
                self.counters.access_allowed[kind as usize] += 1;
            } else if history.acknowledged() >= 2 {
                self.counters.access_revoked[kind as usize] += 1;
            }
        }
    }

    /// Adds the first violation of a rule for each kind, so that one kind cannot fill the list.
    pub fn add_access_violation(&mut self, rule: &str, kind: AccessKind, details: &str) {
        let title = format!("{rule} ({kind:?})");
        if !self.violations.iter().any(|known| known.starts_with(&title)) {
            self.add_violation(format!("{title}: {details}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use keyward_check::OperationOutcome::{Acknowledged, Rejected, Unknown};

    use super::*;

    #[test]
    fn only_an_acknowledged_revocation_must_deny_later_calls() {
        for (revocation, began, allowed, violation) in [
            (Acknowledged(20), 19, true, None),
            (Acknowledged(20), 21, false, None),
            (Acknowledged(20), 21, true, Some("REVOKED ACCESS WORKS (Grant)")),
            (Unknown, 21, true, None),
            (Unknown, 21, false, None),
            (Rejected, 21, false, Some("VALID ACCESS IS DENIED (Grant)")),
        ] {
            let (mut model, mut history) = (ReferenceModel::default(), History::new(true));
            let write = history.begin(false, 10);
            history.ended(write, revocation);
            let observed = ObservedResponse { began, ended: 30, node: None, source: String::new() };
            model.check_access(AccessKind::Grant, &history, allowed, &observed);
            assert_eq!(model.violations.first().and_then(|text| text.split(':').next()), violation);
        }
    }
}
