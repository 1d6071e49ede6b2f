//! Authentication of each call.

use std::time::Duration;

use keyward_authority::Issuer;
use keyward_model::{EntityKind, ErrorCode, KmsError, PrincipalArn, Timestamp};
use keyward_state::{
    AccessKey, Entity, Fingerprint, HomeId, Principal, PrincipalRef, Session, SessionKind, State,
};

use super::ancestry;
use super::call::Caller;
use crate::audit::Audit;

/// An authenticated caller.
#[derive(Clone, Copy)]
pub(crate) struct Identity<'a> {
    pub(crate) principal: &'a Principal,
    /// The Region that created the principal.
    pub(crate) home: HomeId,
    /// The principal's permissions. `None` only for an operator or a backup identity.
    pub(crate) entity: Option<&'a Entity>,
    /// `None` if the caller has a certificate.
    pub(crate) access_key: Option<&'a AccessKey>,
    /// The ARN of a role session.
    pub(crate) session_arn: Option<&'a str>,
}

impl<'a> Identity<'a> {
    /// Returns the identity that a user, role or service would call with. `None` if it is disabled.
    pub(crate) fn of(state: &'a State, entity: &Entity) -> Option<Self> {
        enabled_identity(state, entity.home, &entity.principal_arn()?).ok()
    }

    pub(crate) fn is_operator(&self) -> bool {
        self.principal.kinds.operator
    }

    pub(crate) fn is_backup(&self) -> bool {
        self.principal.kinds.backup
    }

    /// Returns the ARN of the role session, or else of the principal.
    pub(crate) fn arn(&self) -> &'a str {
        self.session_arn.unwrap_or(self.principal.arn.as_str())
    }

    /// Returns the unique id of the principal. Empty for an operator.
    pub(crate) fn id(&self) -> &'a str {
        self.entity.map_or("", |entity| &entity.id)
    }

    /// Returns the value of `aws:userid`.
    pub(crate) fn user_id(&self) -> &'a str {
        self.session().map_or(self.id(), |session| &session.user_id)
    }

    /// Returns the name of a service that calls for itself.
    pub(crate) fn service(&self) -> Option<&'a str> {
        self.entity.filter(|entity| entity.kind == EntityKind::Service).map(Entity::name)
    }

    pub(crate) fn session(&self) -> Option<&'a Session> {
        self.access_key?.session.as_deref()
    }

    pub(crate) fn session_kind(&self) -> Option<&'a SessionKind> {
        self.session().map(|session| &session.kind)
    }

    pub(crate) fn is_break_glass(&self) -> bool {
        self.session_kind() == Some(&SessionKind::BreakGlass)
    }

    /// Fails if the account that pays for the caller has spent its budget for audit records.
    /// Operators and break-glass always pass, so that they can stop whoever has spent it. So do
    /// backup identities, so that a flood cannot keep its own records out of the copy.
    pub(crate) fn check_audit_budget(
        &self,
        audit: &Audit,
        caller: &Caller,
        now: Duration,
    ) -> Result<(), KmsError> {
        if self.principal.kinds.is_local() || self.is_break_glass() {
            return Ok(());
        }
        audit.spending.check(caller.payer, now)
    }

    /// Returns whether this Region created the principal, and the one that began its session.
    pub(crate) fn is_local(&self, state: &State) -> bool {
        self.home == state.region_id() && self.source().home == self.home
    }

    pub(crate) fn reference(&self) -> PrincipalRef {
        PrincipalRef {
            arn: self.principal.arn.clone(),
            home: self.home,
            created: self.principal.created,
        }
    }

    /// Returns the principal that began the caller's session, or else the caller.
    pub(crate) fn source(&self) -> PrincipalRef {
        self.session().map_or_else(|| self.reference(), |session| session.source.clone())
    }
}

pub(super) fn reject(message: String) -> KmsError {
    KmsError::new(ErrorCode::UnrecognizedClientException, message)
}

/// Returns the identity that a certificate or an access key proves. Expiry and revocation are
/// checked on each call, and not only when the connection was made.
pub(crate) fn authenticate<'a>(
    state: &'a State,
    caller: &Caller,
    now: Timestamp,
) -> Result<Identity<'a>, KmsError> {
    let arn = &caller.principal;
    if now >= caller.not_after {
        return Err(reject(format!(
            "the certificate of {arn} has expired: get a new one from an operator"
        )));
    }
    let home = match caller.issuer {
        Issuer::Own => state.region_id(),
        Issuer::Region(home) => home,
        Issuer::Outside(authority) => {
            return enabled_identity(
                state,
                home_by_outside_authority(state, arn, &authority)?,
                arn,
            );
        }
        Issuer::AccessKey => return authenticate_access_key(state, caller, now),
        Issuer::Registered => return authenticate_client(state, caller),
    };
    let identity = enabled_identity(state, home, arn)?;
    match identity.principal.certificates.get(&caller.serial) {
        Some(record) if !record.revoked && !record.superseded => Ok(identity),
        Some(record) if !record.revoked => Err(reject(format!(
            "this certificate of {arn} was superseded by renewals: use the newest one. If you did \
             not renew it, ask an operator to revoke it"
        ))),
        Some(_) => Err(reject(format!("this certificate of {arn} was revoked"))),
        None => Err(reject(format!("this certificate of {arn} is not registered"))),
    }
}

/// Rejects a principal for which the Region `home` does not speak here.
fn check_link_names(state: &State, home: &HomeId, arn: &PrincipalArn) -> Result<(), KmsError> {
    match state.narrow_link(home) {
        Some((region, trust)) if !trust.accounts.contains(&arn.account()) => Err(reject(format!(
            "the link with {region} does not name the account of {arn}: see `keyward region trust`"
        ))),
        _ => Ok(()),
    }
}

pub(super) fn enabled_identity<'a>(
    state: &'a State,
    home: HomeId,
    arn: &PrincipalArn,
) -> Result<Identity<'a>, KmsError> {
    let unknown = || reject(format!("{arn} is not a principal of this Region"));
    let principal = state.principal_of(&home, arn).ok_or_else(unknown)?;
    check_link_names(state, &home, arn)?;
    // The two rows of another Region's principal can arrive one after the other.
    let entity =
        state.entity(&home, arn.as_str()).filter(|entity| entity.created == principal.created);
    if entity.is_none() && !principal.kinds.is_local() {
        return Err(unknown());
    }
    let own = state.region_id();
    let namesake = (home != own)
        .then(|| state.principal(arn))
        .flatten()
        .filter(|_| !state.is_deleted(&own, arn));
    if namesake.is_some_and(|here| here.kinds.operator || arn.kind() == EntityKind::Service) {
        return Err(reject(format!(
            "{arn} is an operator or a service here, so no other Region can use that name"
        )));
    }
    if namesake.is_some_and(|here| here.kinds.backup) {
        return Err(reject(format!(
            "{arn} is a backup identity here, so no other Region can use that name"
        )));
    }
    // A principal disabled here stays disabled, even if another Region recreates its ARN.
    if principal.is_disabled() || namesake.is_some_and(|here| here.is_disabled()) {
        return Err(reject(format!("principal {arn} is disabled")));
    }
    Ok(Identity {
        principal,
        home,
        entity: entity.map(|entity| &**entity),
        access_key: None,
        session_arn: None,
    })
}

fn authenticate_client<'a>(state: &'a State, caller: &Caller) -> Result<Identity<'a>, KmsError> {
    let (arn, client) = (&caller.principal, state.kmip_client_with(&caller.serial));
    let identity = enabled_identity(state, state.region_id(), arn)?;
    match client.is_some_and(|(it, _)| it.arn == *arn && it.user_id == identity.id()) {
        true => Ok(identity),
        false => Err(reject(format!("this certificate of {arn} was removed"))),
    }
}

fn authenticate_access_key<'a>(
    state: &'a State,
    caller: &Caller,
    now: Timestamp,
) -> Result<Identity<'a>, KmsError> {
    let arn = &caller.principal;
    let key = caller.access_key_id().and_then(|id| state.access_key(id));
    let key = key
        .filter(|key| key.active && key.principal == *arn)
        .ok_or_else(|| reject(format!("this access key of {arn} is disabled or deleted")))?;
    let identity =
        Identity { access_key: Some(key), ..enabled_identity(state, state.home_of(key), arn)? };
    if let Some(session) = &key.session {
        check_link_names(state, &session.source.home, arn)?;
    }
    ancestry::check(state, key, Timestamp(now.0 + state.clock_offset_ms))?;
    Ok(Identity { session_arn: identity.session().and_then(|of| of.arn.as_deref()), ..identity })
}

/// Returns the Region whose principal an outside authority's certificate identifies. That Region
/// must trust the authority. So another Region's outside authority cannot certify principals of
/// this Region.
///
/// If several Regions have such a principal, this Region's own takes precedence. If only other
/// Regions have it, those count whose links name its account, and a disabled one takes precedence
/// over an enabled one.
fn home_by_outside_authority(
    state: &State,
    arn: &PrincipalArn,
    authority: &Fingerprint,
) -> Result<HomeId, KmsError> {
    let rows = state.authorities_of(authority).filter(|row| state.trusts(row));
    let precedence = |home: &HomeId| {
        let (is_own, counts) = (*home == state.region_id(), state.counts_for(home, arn.account()));
        state.principal_of(home, arn).map(|one| (is_own, counts, one.is_disabled()))
    };
    let row = rows.max_by_key(|row| precedence(&row.home_id)).ok_or_else(|| {
        reject(format!(
            "the authority that issued the certificate of {arn} is no longer trusted (`keyward \
             authority list`)"
        ))
    })?;
    if state.principal_of(&row.home_id, arn).is_some_and(|one| !row.certifies(one)) {
        return Err(reject(format!(
            "an outside authority issued this certificate, and {arn} was not created for one: use \
             a certificate of the Region, or a principal from `keyward principal create --outside`"
        )));
    }
    Ok(row.home_id)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keyward_model::DomainKeyId;
    use keyward_state::{
        Batch, Command, Envelope, PrincipalKinds, Purpose, RegionFacts, SealedToken, Timers, apply,
    };

    use super::*;

    #[test]
    fn an_access_key_identifies_its_own_principal_until_it_is_disabled() {
        let mut state = State::default();
        state.cluster_for_tests().region = Some(Arc::new(RegionFacts {
            has_retired: false,
            version: keyward_state::RegionVersion::NEWEST,
            region: "eu-west-1".parse().unwrap(),
            region_id: [1; 16],
            initialized: Timestamp(0),
            timers: Timers::DEFAULT,
            purpose: Purpose::Dev,
            ca_certificate: Vec::new(),
            ca_private_key: SealedToken::from_bytes(Vec::new()),
            active_domain_key: DomainKeyId::new([1; 16]),
        }));
        let mut commands = 0;
        let mut run = |state: &mut State, command| {
            commands += 1;
            let envelope = Envelope::new([commands; 16], Timestamp(0), command);
            apply(state, &mut Batch::default(), &envelope).unwrap();
        };
        let [app, other]: [PrincipalArn; 2] = ["app", "other"]
            .map(|name| format!("arn:aws:iam::111122223333:user/{name}").parse().unwrap());
        let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
        for arn in [&app, &other] {
            let arn = arn.clone();
            run(&mut state, Command::CreatePrincipal { arn, kinds, certificate: None });
        }
        let id = "AKIAIOSFODNN7EXAMPLE";
        let (principal, secret) = (app.clone(), SealedToken::from_bytes(Vec::new()));
        run(
            &mut state,
            Command::CreateAccessKey {
                ends_with: None,
                id: id.to_owned(),
                principal,
                secret,
                replicated: true,
                obtained_by: keyward_state::Holders::default(),
            },
        );

        let is_accepted = |state: &State, arn: &PrincipalArn, id: &str| {
            let caller = Caller::of_access_key(arn.clone(), id);
            match authenticate(state, &caller, Timestamp(0).plus_days(10_000)) {
                Ok(identity) => identity.principal.arn == *arn,
                Err(error) => {
                    assert_eq!(error.code, ErrorCode::UnrecognizedClientException);
                    false
                }
            }
        };
        assert!(is_accepted(&state, &app, id));
        assert!(!is_accepted(&state, &other, id));
        assert!(!is_accepted(&state, &app, "AKIAI44QH7DHBEXAMPLE"));
        let set_disabled = |disabled| Command::SetPrincipalDisabled { arn: app.clone(), disabled };
        let set_active = |active| Command::SetAccessKeyActive { id: id.to_owned(), active };
        for (command, accepted) in [
            (set_disabled(true), false),
            (set_disabled(false), true),
            (set_active(false), false),
            (set_active(true), true),
            (Command::DeleteAccessKey { id: id.to_owned() }, false),
        ] {
            run(&mut state, command);
            assert_eq!(is_accepted(&state, &app, id), accepted);
        }
    }
}
