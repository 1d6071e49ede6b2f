//! Finds the principals that policies and grants name.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keyward_model::{EntityKind, KmsError, SERVICE_ARN_PREFIX};
use keyward_policy::{PolicyKind, PrincipalName};
use keyward_state::{BoundPolicy, Document, Entity, HomeId, State};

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

/// Binds a key policy or trust policy to the principals that it names, which must exist.
pub(crate) fn bind(
    state: &State,
    document: Document,
    homes: &[HomeId],
) -> Result<BoundPolicy, KmsError> {
    let mut principals = BTreeMap::new();
    for named in document.policy().principals() {
        let entities = find(state, &named.name, homes).ok_or_else(|| {
            KmsError::malformed_policy(format!(
                "Policy contains a statement with one or more invalid principals. {:.300} does not \
                 exist, or only in several other Regions ({})",
                &document.text()[named.span.clone()],
                named.position
            ))
        })?;
        let allowed = entities.into_iter().filter(|_| named.is_allowed);
        principals.extend(allowed.map(|entity| (entity.id.clone(), entity.arn.clone())));
    }
    Ok(BoundPolicy { document, principals })
}

/// Returns the text of a policy. As in AWS, a deleted principal appears as its unique id. So nobody
/// who edits the policy gives its permissions to a new principal of that name by accident.
pub(crate) fn shown_text(state: &State, policy: &BoundPolicy) -> String {
    let mut text = policy.document.text().to_owned();
    for named in policy.document.policy().principals().iter().rev().filter(|named| named.is_allowed)
    {
        let bound = policy.principals.iter().filter(|(_, arn)| match &named.name {
            PrincipalName::Arn(named) => *arn == named,
            PrincipalName::RoleSession { account, role, .. } => {
                arn.starts_with(&EntityKind::Role.arn(*account, "/"))
                    && arn.rsplit('/').next() == Some(role)
            }
            _ => false,
        });
        let exists =
            bound.clone().any(|(id, arn)| state.entities_at(arn).any(|entity| entity.id == *id));
        if !exists && let Some((id, _)) = bound.min() {
            text.replace_range(named.span.clone(), &format!("{id:?}"));
        }
    }
    text
}
