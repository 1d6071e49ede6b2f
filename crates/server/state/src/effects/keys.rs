//! The effects of the operations of KMS.

use std::collections::BTreeMap;

use keyward_api::Operation as Op;
use keyward_model::{KeyId, key_arn};

use super::{Asked, Effect, list};
use crate::keys::rows::Key;
use crate::state::State;
use crate::stores::rows::StoreBackend;

/// The most keys of one request that are shown.
const KEYS_MAX: usize = 100;

pub(super) type OfKey<'a> = fn(&'a State, &Asked<'a>, &'a Key) -> Vec<Effect<'a>>;

impl State {
    pub(super) fn asked_key(&self, asked: &Asked<'_>) -> Option<&Key> {
        Some(self.key(&asked.parameter("keyArn")?.rsplit_once('/')?.1.parse().ok()?)?)
    }

    fn regions_of(&self, key: &Key) -> Vec<String> {
        let shared = self.multi_region(&key.id).and_then(|row| row.replication.as_ref());
        shared.iter().flat_map(|it| it.related.keys()).map(ToString::to_string).collect()
    }
}

fn is(asked: &Asked<'_>, operation: Op) -> bool {
    asked.operation == operation.name()
}

pub(super) fn new_key<'a>(asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let terms = asked.terms(&["keySpec", "keyUsage", "origin", "multiRegion", "customKeyStoreId"]);
    vec![Effect::new("key", None::<&str>, terms.or(Some("a symmetric key".to_owned())))]
}

pub(super) fn state<'a>(_: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let after = if is(asked, Op::EnableKey) { "Enabled" } else { "Disabled" };
    vec![Effect::new("key state", Some(key.state.name()), Some(after))]
}

pub(super) fn deletion<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let days = asked.parameter("pendingWindowInDays").unwrap_or("30");
    let own = state.region.as_ref().map(|facts| &facts.region);
    let is_primary = state.multi_region(&key.id).is_some_and(|row| row.primary() == own);
    let after = match is_primary && state.regions_of(key).len() > 1 {
        true => format!(
            "PendingReplicaDeletion, and once no replica is left, PendingDeletion for {days} days"
        ),
        false => format!("PendingDeletion, for {days} days"),
    };
    let objects = Some(state.object_count(key.id)).filter(|count| *count > 0);
    let objects =
        objects.map(|count| Effect::new("objects", Some(count.to_string()), None::<&str>));
    let of_key = [
        Effect::new("key state", Some(key.state.name()), Some(after)),
        Effect::kept("aliases", list(state.alias_names(key.id))),
        Effect::kept(
            "grants",
            Some(state.grant_count(&key.id)).filter(|it| *it > 0).map(|it| it.to_string()),
        ),
        Effect::kept("Regions", list(state.regions_of(key))),
    ];
    of_key.into_iter().chain(objects).collect()
}

pub(super) fn description<'a>(_: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    vec![Effect::new("description", Some(&key.description), asked.parameter("description"))]
}

pub(super) fn policy<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    vec![Effect::new(
        "key policy",
        Some(state.key_policy(key).document.text()),
        asked.parameter("policy"),
    )]
}

/// Returns the effects on a key's tags. A request from before Region version 18 has no parsable
/// tags, so all present tags are shown instead.
pub(super) fn tags<'a>(_: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let set = asked
        .parameter("tags")
        .and_then(|it| serde_json::from_str::<BTreeMap<String, String>>(it).ok());
    let removed =
        asked.parameter("tagKeys").and_then(|it| serde_json::from_str::<Vec<String>>(it).ok());
    if set.is_none() && removed.is_none() {
        let present = key.tags.iter().map(|(name, value)| format!("{name}={value}"));
        return vec![Effect::kept("present tags", list(present))];
    }
    let set = set.into_iter().flatten().map(|(name, value)| (name, Some(value)));
    let all = set.chain(removed.into_iter().flatten().map(|name| (name, None)));
    all.map(|(name, after)| Effect::new(format!("tag {name}"), key.tags.get(&name), after))
        .collect()
}

pub(super) fn rotation<'a>(_: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let text = |is_on: bool, days: String| {
        if is_on { format!("every {days} days") } else { "off".to_owned() }
    };
    let present = key.rotation.period_days.to_string();
    let after = match asked.parameter("rotationPeriodInDays") {
        _ if is(asked, Op::DisableKeyRotation) => "off".to_owned(),
        Some(days) => text(true, days.to_owned()),
        None => "on".to_owned(),
    };
    vec![Effect::new("automatic rotation", Some(text(key.rotation.enabled, present)), Some(after))]
}

pub(super) fn material<'a>(_: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    if is(asked, Op::RotateKeyOnDemand) {
        let current = key.materials.get(key.current as usize).map(|it| it.id.to_string());
        return vec![Effect::new("current key material", current, Some("a new one"))];
    }
    let imported = key.imports.iter().filter(|(_, import)| import.imported.is_some());
    let present = Vec::from_iter(imported.map(|(id, _)| id.to_string()));
    let named = asked.parameter("keyMaterialId");
    let after = match is(asked, Op::ImportKeyMaterial) {
        true => list(present.iter().map(String::as_str).chain(["that of the request"])),
        false => {
            let first = key.materials.first().map(|it| it.id.to_string());
            list(present.iter().filter(|id| Some(id.as_str()) != named.or(first.as_deref())))
        }
    };
    vec![Effect::new("imported key material", list(&present), after)]
}

pub(super) fn regions<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let primary =
        state.multi_region(&key.id).and_then(|row| row.primary()).map(ToString::to_string);
    match asked.parameter("replicaRegion") {
        Some(region) => {
            let exists = state.regions_of(key).iter().any(|known| known == region);
            vec![Effect::new(
                format!("key in {region}"),
                exists.then_some("exists"),
                Some("a replica"),
            )]
        }
        None => vec![Effect::new("primary Region", primary, asked.parameter("primaryRegion"))],
    }
}

pub(super) fn grant<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    if is(asked, Op::CreateGrant) {
        let grantee =
            asked.parameter("granteePrincipal").or(asked.parameter("granteeServicePrincipal"));
        let what = format!("grant for {}", grantee.unwrap_or_default());
        let terms = ["operations", "constraints", "retiringPrincipal", "retiringServicePrincipal"];
        return vec![Effect::new(what, None::<&str>, asked.terms(&terms))];
    }
    let id = asked
        .parameter("grantId")
        .and_then(|it| hex::decode(it).ok())
        .and_then(|id| id.try_into().ok());
    let before = id.and_then(|id| state.grant(key.id, id)).map(|grant| {
        let operations = list(grant.terms.operations.names()).unwrap_or_default();
        format!("{} may call {operations}", grant.terms.grantee)
    });
    vec![Effect::new("grant", before, None::<&str>)]
}

pub(super) fn alias<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let name = asked.parameter("aliasName").unwrap_or_default();
    let alias = name.parse().ok().and_then(|name| state.alias(asked.account, &name));
    let before = alias
        .zip(state.region.as_ref())
        .map(|(it, facts)| key_arn(&facts.region, it.account, it.target));
    let after = asked.parameter("keyArn").filter(|_| !is(asked, Op::DeleteAlias));
    vec![Effect::new(format!("key of {name}"), before, after)]
}

pub(super) fn store<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    const SETTINGS: [&str; 6] = [
        "customKeyStoreName",
        "newCustomKeyStoreName",
        "cloudHsmClusterId",
        "xksProxyUriEndpoint",
        "xksProxyUriPath",
        "xksProxyAuthenticationCredential",
    ];
    let store = asked
        .parameter("customKeyStoreId")
        .and_then(|id| state.own_key_store(asked.account, id).ok());
    let before = store.map(|store| match &store.backend {
        StoreBackend::Token { cluster, .. } => format!("{}, in {cluster}", store.name),
        StoreBackend::Proxy { endpoint, path, .. } => {
            format!("{}, at {endpoint}{path}", store.name)
        }
    });
    // No record names a part of the credential, so it is not among the replaced values.
    let access_key = store.and_then(|store| match &store.backend {
        StoreBackend::Proxy { access_key_id, .. } => {
            Some(Effect::kept("access key until now", Some(access_key_id.to_string())))
        }
        StoreBackend::Token { .. } => None,
    });
    let after = match Op::named(asked.operation) {
        Some(Op::DeleteCustomKeyStore) => None,
        Some(Op::ConnectCustomKeyStore) => Some("the same, connected".to_owned()),
        Some(Op::DisconnectCustomKeyStore) => Some("the same, disconnected".to_owned()),
        _ => asked.terms(&SETTINGS).or(Some("the same, with a new secret".to_owned())),
    };
    [Effect::new("custom key store", before, after)].into_iter().chain(access_key).collect()
}

impl<'a> Asked<'a> {
    /// Returns the keys that an operator's call names by their ids.
    pub fn key_ids(&self) -> impl Iterator<Item = KeyId> + use<'a> {
        let texts = self.parameter("keyId").into_iter().chain(self.items("keyIds"));
        texts.filter_map(|text| text.rsplit('/').next()?.parse().ok())
    }
}

pub(super) fn held<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let after = asked.terms(&["decision"]).unwrap_or("deleted".to_owned());
    let effect = |id: KeyId| {
        let before = state.key(&id).map(|key| key.state.name());
        Effect::new(format!("key {id}"), before, Some(after.clone()))
    };
    asked.key_ids().take(KEYS_MAX).map(effect).collect()
}
