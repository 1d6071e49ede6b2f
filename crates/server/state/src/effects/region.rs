//! The effects of operators' calls on the settings of a Region.

use keyward_quota::{QuotaName, Scope};
use ring::digest::{SHA256, digest};

use super::{Asked, Effect, list};
use crate::budgets::limits::BudgetScope;
use crate::links::trust::TrustedKeys;
use crate::risks::RiskId;
use crate::state::State;

pub(super) fn authority<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let fingerprint = asked
        .parameter("fingerprint")
        .and_then(|it| hex::decode(it).ok())
        .and_then(|it| it.try_into().ok());
    let found = fingerprint.and_then(|it| state.authority(&it, &state.region_id()));
    let before = found.filter(|it| it.is_trusted()).map(|_| "trusted");
    vec![Effect::new(
        "certificate authority",
        before,
        asked.parameter("certificate").map(|_| "trusted"),
    )]
}

pub(super) fn link<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let name = asked.linked_region().unwrap_or_default();
    let before =
        name.parse().ok().and_then(|it| state.peer_region(&it)).map(|peer| match &peer.trust {
            Some(trust) => {
                let keys = if trust.keys == TrustedKeys::Replicated { "replicated" } else { "all" };
                format!(
                    "{keys} keys of {}",
                    list(&trust.accounts).unwrap_or("no account".to_owned())
                )
            }
            None => "wide".to_owned(),
        });
    let after = match asked.parameter("trust.keys") {
        _ if asked.operation == "ForgetRegion" => None,
        Some(keys) => Some(format!(
            "{keys} keys of {}",
            list(asked.items("trust.accounts")).unwrap_or("no account".to_owned())
        )),
        None => Some("wide".to_owned()),
    };
    vec![Effect::new(format!("link with {name}"), before, after)]
}

impl<'a> Asked<'a> {
    /// Returns the other Region in a call about a link.
    #[must_use]
    pub fn linked_region(&self) -> Option<&'a str> {
        self.parameter("region").or(self.parameter("peerBundle.region"))
    }
}

pub(super) fn quota<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let [scope, holder, covers] =
        ["name.scope", "name.holder", "name.covers"].map(|it| asked.parameter(it));
    let holder = holder.map(|it| format!(" {it}")).unwrap_or_default();
    let name = format!("{}{holder}: {}", scope.unwrap_or_default(), covers.unwrap_or_default());
    let parsed = Scope::parse(scope.unwrap_or_default(), asked.parameter("name.holder")).ok();
    let parsed = parsed.zip(covers.and_then(|it| it.parse().ok()));
    let quota = parsed.and_then(|(scope, covers)| state.quota(&QuotaName { scope, covers }));
    vec![Effect::new(
        format!("quota {name}"),
        quota.and_then(|it| list(&it.limits)),
        asked.parameter("limits"),
    )]
}

pub(super) fn budget<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let scope = match asked.parameter("account").and_then(|id| id.parse().ok()) {
        Some(account) => BudgetScope::Account(account),
        None if asked.parameter("scope") == Some("all-accounts") => BudgetScope::Region,
        None => BudgetScope::EachAccount,
    };
    let before = Some(state.budget(scope)).filter(|it| it.is_set).map(|it| it.limit.to_string());
    vec![Effect::new("budget in bytes", before, asked.parameter("limit_bytes"))]
}

pub(super) fn hsm<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let cluster = asked.parameter("clusterId").unwrap_or_default();
    let before = state.hsm(cluster).map(|it| {
        format!(
            "module {}, label {}, accounts {}",
            it.module,
            it.label,
            list(&it.accounts).unwrap_or_default()
        )
    });
    let names = [
        "module",
        "label",
        "serial",
        "accounts",
        "addAccounts",
        "removeAccounts",
        "trustAnchorSha256",
    ];
    vec![Effect::new(format!("HSM {cluster}"), before, asked.terms(&names))]
}

fn roots_of(state: &State, asked: &Asked<'_>) -> (String, Vec<String>) {
    let node = asked.parameter("nodeId").unwrap_or_default();
    let roots = node.parse().into_iter().flat_map(|node| state.roots_of(node));
    (format!("node {node}"), roots.map(|root| root.id.to_string()).collect())
}

/// Returns the effect on a node's membership. A node counts as a member if it has a root.
pub(super) fn member<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let (node, roots) = roots_of(state, asked);
    let after = asked.parameter("address").map(|address| format!("a member at {address}"));
    vec![Effect::new(node, (!roots.is_empty()).then_some("holds the Region's keys"), after)]
}

pub(super) fn roots<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let (node, roots) = roots_of(state, asked);
    let after = match asked.parameter("rootId") {
        Some(removed) => list(roots.iter().filter(|root| *root != removed)),
        None => list(roots.iter().map(String::as_str).chain(["that of the request"])),
    };
    vec![Effect::new(format!("roots of {node}"), list(&roots), after)]
}

pub(super) fn root_kinds<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let or_all = |kinds: Option<String>| kinds.or(Some("all".to_owned()));
    let (before, after) = (list(state.root_kinds.names()), list(asked.items("kinds")));
    vec![Effect::new("admitted kinds of root", or_all(before), or_all(after))]
}

pub(super) fn risk<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let [name, subject] = ["name", "subject"].map(|it| asked.parameter(it).unwrap_or_default());
    let id = name.parse().map(|risk| RiskId { risk, subject: subject.to_owned() });
    let is_accepted = id.is_ok_and(|id| state.acceptance(&id).is_some());
    let before = if is_accepted { "accepted" } else { "reported" };
    vec![Effect::new(
        format!("risk {name} {subject}").trim_end().to_owned(),
        Some(before),
        Some("accepted"),
    )]
}

pub(super) fn domain_key(state: &State) -> Vec<Effect<'_>> {
    let before = state.region.as_ref().map(|facts| facts.active_domain_key.to_string());
    vec![Effect::new("active domain key", before, Some("a new one"))]
}

pub(super) fn recovery_key<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let shown = |key: &[u8]| format!("SHA-256 {}", hex::encode(digest(&SHA256, key)));
    let before = state.recovery_key.as_ref().map(|key| shown(&key.public_key));
    vec![Effect::new("recovery key", before, asked.parameter("publicKey"))]
}

pub(super) fn backup_rule<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let text = |is_on| Some(if is_on { "on" } else { "off" });
    vec![Effect::new(
        "backup rule",
        text(state.journal().is_required),
        text(asked.parameter("enabled") == Some("true")),
    )]
}

pub(super) fn backup_store<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let store = asked.parameter("store").unwrap_or_default();
    let before = state.store_records().iter().filter(|it| it.store == store).map(|record| {
        let lost = record.is_lost.then_some("has lost backups".to_owned());
        let unmerged = record.unmerged.iter().map(|(name, _)| format!("{name} is not merged"));
        list(lost.into_iter().chain(unmerged)).unwrap_or("known, without a finding".to_owned())
    });
    vec![Effect::new(format!("store {store}"), list(before), Some("counts as new"))]
}

pub(super) fn version<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let after = asked.parameter("regionVersion").unwrap_or("the newest that all nodes run");
    vec![Effect::new("Region version", Some(state.version().to_string()), Some(after))]
}
