//! Derived credentials end with their source. A session records its ancestors: every principal and
//! credential of its chain. Each call checks them all.

use keyward_authority::Issuer;
use keyward_env::sabotage::{Bug, on};
use keyward_model::{ErrorCode, KmsError, Reason, Timestamp};
use keyward_state::{
    AccessKey, Ancestor, Credential, EXPIRED_SESSION_KEPT_MS, PrincipalRef, Session, SessionKind,
    State,
};

use super::authenticate::{Identity, enabled_identity, reject};
use super::call::Caller;

/// Checks that the sources of an active access key or session have not ended. `now` is Region time.
pub(crate) fn check(state: &State, key: &AccessKey, now: Timestamp) -> Result<(), KmsError> {
    if let Some(session) = &key.session {
        return check_session(state, session, now);
    }
    let Some(id) = &key.ends_with else { return Ok(()) };
    match state.access_key(id).filter(|source| source.active).and_then(|one| one.session.as_ref()) {
        Some(session) if check_session(state, session, now).is_ok() => Ok(()),
        _ => {
            Err(reject(format!("this access key of {} has ended with break-glass", key.principal)))
        }
    }
}

fn check_session(state: &State, session: &Session, now: Timestamp) -> Result<(), KmsError> {
    if session.expires <= now {
        return Err(KmsError::new(
            ErrorCode::ExpiredTokenException,
            "The security token included in the request is expired",
        ));
    }
    let check = |of: &PrincipalRef| match enabled_identity(state, of.home, &of.arn)? {
        known if known.principal.created == of.created => Ok(()),
        _ => Err(reject(format!("the session has ended, because {} was deleted", of.arn))
            .because(Reason::SessionEnded)),
    };
    check(&session.principal)?;
    if let Some(identity) = &session.web_identity
        && !(on(Bug::ProviderKnownByArn)
            && state.entity(&identity.provider_home, &identity.provider).is_some())
    {
        let ended = |reason| {
            reject(format!("the session has ended, because {reason}")).because(Reason::SessionEnded)
        };
        state.check_web_identity(identity).map_err(ended)?;
    }
    // A session of an earlier Region version records only the ends of its chain.
    check(&session.source)?;
    let is_active = |id: &String| state.access_key(id).is_some_and(|key| key.active);
    let mut is_valid =
        state.disablings(session) <= session.disablings && session.first.iter().all(is_active);
    if let SessionKind::Forwarded { service, access_key, .. } = &session.kind {
        check(service)?;
        is_valid &= is_active(access_key);
    }
    if !is_valid {
        return Err(reject(format!("this session of {} was revoked", session.principal.arn))
            .because(Reason::SessionEnded));
    }
    match session.ancestors.iter().find(|one| has_ended(state, one)) {
        Some(ended) if !on(Bug::ChainCheckedAtEndsOnly) => Err(reject(format!(
            "the session has ended, because {} or its credential was deleted, disabled or revoked",
            ended.principal.arn
        ))
        .because(Reason::SessionEnded)),
        _ => Ok(()),
    }
}

/// Returns whether a principal or its credential was deleted, disabled or revoked since it was
/// recorded.
pub(crate) fn has_ended(state: &State, ancestor: &Ancestor) -> bool {
    let Ancestor { principal, credential, disablings, .. } = ancestor;
    state.disablings_of(principal, credential).is_none_or(|now| now > *disablings)
        || enabled_identity(state, principal.home, &principal.arn).is_err()
}

fn record(state: &State, principal: PrincipalRef, credential: Credential, ends: i64) -> Ancestor {
    // If the credential has ended, so has whatever derives from it.
    let disablings = state.disablings_of(&principal, &credential).unwrap_or(0);
    Ancestor { principal, credential, disablings, ends: Timestamp(ends) }
}

/// Returns the record of the credential with which `caller` has proved `identity`.
pub(crate) fn credential_of(state: &State, identity: &Identity<'_>, caller: &Caller) -> Ancestor {
    let not_after = caller.not_after.0.saturating_add(state.clock_offset_ms);
    let (credential, ends) = match (identity.access_key, caller.issuer) {
        (Some(key), _) => {
            // Later, an expired session cannot be told from a deleted one.
            let kept = |of: &Session| of.expires.0.saturating_add(EXPIRED_SESSION_KEPT_MS);
            (Credential::AccessKey(key.id.clone()), identity.session().map_or(i64::MAX, kept))
        }
        (None, Issuer::Outside(authority)) => (Credential::Outside(authority), not_after),
        (None, _) => {
            let record = identity.principal.certificates.get(&caller.serial);
            let family = record.map_or(&*caller.serial, |one| one.family_or(&caller.serial));
            (Credential::Certificate(family.to_vec()), not_after)
        }
    };
    record(state, identity.reference(), credential, ends)
}

/// Returns the ancestors of a session that this caller begins.
pub(crate) fn ancestors(state: &State, identity: &Identity<'_>, caller: &Caller) -> Vec<Ancestor> {
    let mut all = identity.session().map(|of| of.ancestors.clone()).unwrap_or_default();
    if let Some(id) = identity.access_key.and_then(|key| key.ends_with.as_ref())
        && let Some(source) = state.access_key(id).and_then(|key| key.session.as_ref())
    {
        all.extend_from_slice(&source.ancestors);
        let credential = Credential::AccessKey(id.clone());
        all.push(record(state, source.principal.clone(), credential, source.expires.0));
    }
    all.push(credential_of(state, identity, caller));
    all
}

/// Returns the id of the break-glass session that the caller is, or that it derives from.
pub(crate) fn break_glass_of<'a>(state: &'a State, identity: &Identity<'a>) -> Option<&'a String> {
    let own = identity.access_key?;
    let ancestors = own.session.iter().flat_map(|session| session.ancestors.iter().rev());
    let earlier = ancestors.filter_map(|one| match &one.credential {
        Credential::AccessKey(id) => state.access_key(id).map(|key| &**key),
        Credential::Certificate(_) | Credential::Outside(_) => None,
    });
    std::iter::once(own).chain(earlier).find_map(|key| match key.is_break_glass() {
        true => Some(&key.id),
        false => key.ends_with.as_ref(),
    })
}
