//! Who could hold a caller's credential, for the two-person rule.
//!
//! Each credential records the holders of the credential that obtained it. So the record is
//! complete by itself, and stays so when its source is deleted.

use keyward_authority::Issuer;
use keyward_env::sabotage::{Bug, on};
use keyward_state::{AccessKey, CertificateFamily, Holders, SessionKind, State};

use super::call::Caller;

/// Returns who could hold the credential of an authenticated caller.
pub(crate) fn holders_of(state: &State, caller: &Caller) -> Holders {
    let (arn, principal) = (&caller.principal, state.principal(&caller.principal));
    let own = Holders::default().with([arn]);
    // Operators count as separate people when the rule is switched on, and so does what they obtain.
    let is_separate =
        state.approval_rule().is_none() && principal.is_some_and(|one| one.kinds.operator);
    if is_separate || on(Bug::ObtainedCredentialIsAnotherPerson) {
        return own;
    }
    match caller.issuer {
        Issuer::Own => {
            let family = principal.and_then(|one| state.family_of(one, &caller.serial));
            family.map_or(own, |family| holders_of_family(state, family))
        }
        Issuer::Outside(fingerprint) => {
            let authority = state.authority(&fingerprint, &state.region_id());
            let holders = authority.map(|one| &one.holders).filter(|of| !of.separate.contains(arn));
            own.with(holders.into_iter().flat_map(|of| of.added_by.iter()))
        }
        Issuer::AccessKey => {
            let key = caller.access_key_id().and_then(|id| state.access_key(id));
            let signer = key.and_then(|key| match &key.session.as_ref()?.kind {
                SessionKind::Forwarded { access_key, .. } => state.access_key(access_key),
                _ => None,
            });
            key.into_iter().chain(signer).fold(own, |all, key| with_holders_of_key(all, key))
        }
        // Principals of other Regions neither ask, nor approve, nor obtain credentials that could.
        // Nor can KMIP clients, whose certificates work only on their own port.
        Issuer::Region(_) | Issuer::Registered => own,
    }
}

fn with_holders_of_key(holders: Holders, key: &AccessKey) -> Holders {
    let holders = holders.with(key.obtained_by.iter());
    let Some(session) = &key.session else { return holders };
    let unknown = session.web_identity.as_ref().map(|_| Holders::of_web_identity());
    holders.with([&session.source.arn]).with(unknown.iter().flat_map(Holders::iter))
}

/// Returns who could hold the certificates of a family.
pub(crate) fn holders_of_family(state: &State, family: &CertificateFamily) -> Holders {
    if !family.holders.is_empty() {
        return family.holders.clone();
    }
    // The family began before finalizing, when operators and approvers count as separate people.
    let arn = &family.principal;
    let mut approvers = state.approval_rule().iter().flat_map(|rule| &rule.approvers);
    let is_separate = state.principal(arn).is_some_and(|one| one.kinds.operator)
        || approvers.any(|approver| approver.arn == *arn);
    Holders::default().with([arn]).with((!is_separate).then_some(&family.issued_by))
}
