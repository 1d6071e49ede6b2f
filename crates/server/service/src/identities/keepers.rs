//! The keepers of break-glass: who they are, and when enough of them have asked to open it.

use keyward_api::actions::parameters as p;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{KmsError, PrincipalArn, Timestamp};
use keyward_state::{Consent, Holders, Keepers, PrincipalRef, State};

use super::context::ActionContext;
use crate::access::ancestry;
use crate::access::holders::{holders_of, holders_of_family};

const KEEPERS_MAX: usize = 16;
/// How long a keeper's request to open break-glass counts.
const CONSENT_MS: i64 = 3_600_000;

/// Returns whether `count` of the credentials have no holder in common.
fn has_separate(credentials: &[&Holders], count: usize) -> bool {
    let Some((first, rest)) = credentials.split_first().filter(|_| count > 0) else {
        return count == 0;
    };
    let others: Vec<_> = rest.iter().copied().filter(|one| one.common(first).is_none()).collect();
    credentials.len() >= count && (has_separate(&others, count - 1) || has_separate(rest, count))
}

/// Returns whether the credentials, each of another keeper, are enough. Without the two-person
/// rule, one operator can obtain any certificate, so their holders do not matter.
pub(super) fn is_quorum(state: &State, keepers: &Keepers, credentials: &[&Holders]) -> bool {
    match state.approval_rule().is_some() && !on(Bug::SealerOpensAlone) {
        true => has_separate(credentials, keepers.threshold.into()),
        false => credentials.len() >= keepers.threshold.into(),
    }
}

/// Returns whether enough keepers are enabled, and are separate people. Each counts with the
/// certificate that has the fewest holders, or else with one of an outside authority.
pub(super) fn can_open(state: &State, keepers: &Keepers) -> bool {
    let best_certificate = |keeper: &PrincipalRef| {
        let principal = state
            .principal(&keeper.arn)
            .filter(|one| one.created == keeper.created && !one.is_disabled())?;
        let valid = principal.certificates.iter().filter(|(_, one)| one.is_valid(state.date()));
        let families = valid.filter_map(|(serial, _)| state.family_of(principal, serial));
        let best =
            families.map(|one| holders_of_family(state, one)).min_by_key(|of| of.iter().count());
        Some(best.unwrap_or_default().with([&keeper.arn]))
    };
    let holders: Vec<_> = keepers.principals.iter().filter_map(best_certificate).collect();
    is_quorum(state, keepers, &holders.iter().collect::<Vec<_>>())
}

/// Returns the consents that count at `now`.
pub(super) fn consents<'a>(
    state: &'a State,
    keepers: &'a Keepers,
    now: Timestamp,
) -> impl Iterator<Item = &'a Consent> {
    let counts =
        move |one: &&Consent| now < one.keeper.ends && !ancestry::has_ended(state, &one.keeper);
    keepers.consents.iter().filter(counts)
}

impl ActionContext<'_> {
    /// Returns the keepers in a request of SealBreakGlass.
    pub(super) fn new_keepers(&self) -> Result<Keepers, KmsError> {
        let state = &**self.state;
        let mut principals = Vec::new();
        for text in self.request.list(p::Keepers) {
            let arn = text.parse::<PrincipalArn>().ok();
            let known = arn.and_then(|arn| state.principal(&arn));
            let known = known.filter(|one| {
                !one.is_disabled() && one.arn.kind() == keyward_model::EntityKind::User
            });
            let known = known.ok_or_else(|| {
                KmsError::not_found(format!(
                    "{text:.300} is not an enabled operator or user of this Region"
                ))
            })?;
            let (arn, created) = (known.arn.clone(), known.created);
            let keeper = PrincipalRef { arn, home: state.region_id(), created };
            if !principals.contains(&keeper) {
                principals.push(keeper);
            }
        }
        let threshold = self.request.number(p::Threshold).and_then(|one| u8::try_from(one).ok());
        let threshold = threshold.ok_or_else(|| KmsError::missing("threshold"))?;
        if !(threshold.into()..=KEEPERS_MAX).contains(&principals.len()) {
            return Err(KmsError::validation(format!(
                "the request has {} different keepers: name {threshold} to {KEEPERS_MAX}",
                principals.len()
            )));
        }
        let keepers = Keepers { principals, threshold, consents: Vec::new() };
        if !can_open(state, &keepers) {
            return Err(KmsError::validation(format!(
                "fewer than {threshold} of the keepers are separate people, because one person has \
                 obtained the certificates of several: each needs a certificate for a key of their \
                 own (`keyward certificate request --help`)"
            )));
        }
        Ok(keepers)
    }

    /// Returns whether the caller is a keeper of the account's seal, with a certificate.
    pub(super) fn is_keeper(&self) -> bool {
        let identity = &self.requester.identity;
        let keepers = self.state.break_glass().get(&self.account).and_then(|seal| seal.keepers());
        identity.access_key.is_none()
            && keepers.is_some_and(|keepers| keepers.principals.contains(&identity.reference()))
    }

    /// Returns the caller's consent to opening a seal.
    pub(super) fn consent(&self) -> Consent {
        let mut keeper = ancestry::credential_of(self.state, &self.requester.identity, self.caller);
        keeper.ends = keeper.ends.min(Timestamp(self.requester.now.0 + CONSENT_MS));
        Consent { keeper, holders: holders_of(self.state, self.caller) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keeper_who_shares_holders_with_two_others_does_not_block_them() {
        let arn = |name: char| format!("arn:aws:iam::111122223333:user/{name}").parse().unwrap();
        let holders = |names: &str| {
            Holders::default().with(&names.chars().map(arn).collect::<Vec<PrincipalArn>>())
        };
        let all = ["cab", "a", "b"].map(holders);
        assert!(has_separate(&all.each_ref(), 2));
        assert!(!has_separate(&all.each_ref(), 3) && !has_separate(&all.each_ref()[..2], 2));
    }
}
