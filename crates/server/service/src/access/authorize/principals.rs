//! Finds the principals that policies and grants name.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keyward_model::{EntityKind, KmsError, Reason, SERVICE_ARN_PREFIX};
use keyward_policy::{PolicyKind, PrincipalName, is_aws_service};
use keyward_state::{BoundPolicy, Document, Entity, HomeId, State};

use crate::resolve::account_in;

/// A policy that neither allows nor denies anything.
pub(crate) static EMPTY_POLICY: LazyLock<BoundPolicy> = LazyLock::new(|| {
    let text = r#"{"Statement":{"Effect":"Deny","Principal":"*"}}"#;
    let document = Document::parse(PolicyKind::Key, "resource policy", text);
    BoundPolicy { document: document.expect("a valid policy"), principals: BTreeMap::new() }
});

/// Returns the entities that a name stands for: none for an account. `None` if there is no such
/// principal.
///
/// Any linked Region can create a principal with any ARN. So the name stands for the principals of
/// this Region and of `homes`. Only if these have none, it stands for that of one other Region.
pub(crate) fn find<'a>(
    state: &'a State,
    name: &PrincipalName,
    homes: &[HomeId],
) -> Option<Vec<&'a Entity>> {
    let arn = match name {
        PrincipalName::Account(account) => {
            return state.entities_in(*account).next().map(|_| Vec::new());
        }
        PrincipalName::Provider(_) | PrincipalName::Unsupported(_) => return None,
        PrincipalName::Arn(arn) => arn.clone(),
        PrincipalName::Service(name) => format!("{SERVICE_ARN_PREFIX}{name}"),
        PrincipalName::RoleSession { account, role, .. } => state
            .entity_named(EntityKind::Role, *account, role)
            .filter(|found| found.name() == role)?
            .arn
            .clone(),
    };
    let (close, others): (Vec<&Entity>, _) = state
        .entities_at(&arn)
        .map(|entity| &**entity)
        .partition(|entity| entity.home == state.region_id() || homes.contains(&entity.home));
    match others[..] {
        _ if !close.is_empty() => Some(close),
        [_] => Some(others),
        _ => None,
    }
}

/// Returns whether policies and grants that are older than the entity can allow it something. That
/// holds for a service with one of AWS's names that an operator of this Region has registered. It
/// must not hold for other Regions' services, because any linked Region can register any name.
pub(crate) fn is_bound_by_name(state: &State, entity: Option<&Entity>) -> bool {
    entity.is_some_and(|entity| {
        entity.kind == EntityKind::Service
            && entity.home == state.region_id()
            && is_aws_service(entity.name())
    })
}

/// Binds a key policy or trust policy to the principals that it names. They must exist, unless AWS
/// provides them.
pub(crate) fn bind(
    state: &State,
    document: Document,
    homes: &[HomeId],
) -> Result<BoundPolicy, KmsError> {
    let mut principals = BTreeMap::new();
    for named in document.policy().principals() {
        let text = &document.text()[named.span.clone()];
        // The binary that a paused Region came from cannot parse this spelling of an account.
        if matches!(named.name, PrincipalName::Account(_))
            && !text.contains(":iam:")
            && text.contains(':')
        {
            state.check_not_paused()?;
        }
        let found = find(state, &named.name, homes);
        if found.is_none() && named.name.is_provided_by_aws() {
            continue;
        }
        let entities = found.ok_or_else(|| {
            KmsError::malformed_policy(format!(
                "Policy contains a statement with one or more invalid principals. {:.300} does not \
                 exist, or only in several other Regions ({})",
                &document.text()[named.span.clone()],
                named.position
            ))
            .about(Reason::PolicyLine, named.position.line)
        })?;
        let allowed = entities.into_iter().filter(|_| named.is_allowed);
        principals.extend(allowed.map(|entity| (entity.id.clone(), entity.arn.clone())));
    }
    Ok(BoundPolicy { document, principals })
}

/// Returns the name of the service that a stored grantee or retiring principal stands for.
pub(crate) fn service_of(party: &str) -> Option<&str> {
    party.strip_prefix(SERVICE_ARN_PREFIX).or_else(|| is_aws_service(party).then_some(party))
}

/// Returns the text of a policy. As in AWS, a deleted principal appears as its unique id. So nobody
/// who edits the policy gives its permissions to a new principal of that name by accident.
pub(crate) fn shown_text(state: &State, policy: &BoundPolicy) -> String {
    let mut text = policy.document.text().to_owned();
    // For each ARN, and for each role without its path: the first id, unless one of them still exists.
    let mut deleted = BTreeMap::new();
    for (id, arn) in &policy.principals {
        let exists = state.entities_at(arn).any(|entity| entity.id == *id);
        let is_role = arn.splitn(6, ':').last().is_some_and(|it| it.starts_with("role/"));
        let role = is_role.then(|| (account_in(arn), arn.rsplit('/').next().unwrap_or_default()));
        for name in role.into_iter().chain([(None, arn.as_str())]) {
            deleted.entry(name).or_insert(Some(id)).take_if(|_| exists);
        }
    }
    for named in policy.document.policy().principals().iter().rev().filter(|named| named.is_allowed)
    {
        let name = match &named.name {
            PrincipalName::Arn(arn) => (None, arn.as_str()),
            PrincipalName::RoleSession { account, role, .. } => (Some(*account), role.as_str()),
            _ => continue,
        };
        if let Some(Some(id)) = deleted.get(&name) {
            text.replace_range(named.span.clone(), &format!("{id:?}"));
        }
    }
    text
}
