//! The effects of the calls with which operators run a Region. What is not in the state has no value before.

use keyward_quota::{Profile, Quota};

use super::{Asked, Effect, list};
use crate::state::State;

fn new<'a>(what: impl Into<String>, after: impl Into<String>) -> Vec<Effect<'a>> {
    vec![Effect::new(what.into(), None::<&str>, Some(after.into()))]
}

fn node<'a>(asked: &Asked<'a>) -> &'a str {
    asked.parameter("nodeId").unwrap_or_default()
}

pub(super) fn audit_trail<'a>(asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let days = asked.parameter("keepDays").unwrap_or_default();
    let which = match asked.parameter("withoutBackup") {
        Some("true") => "also those that no backup has",
        _ => "if a backup has them",
    };
    new(
        format!("removal of audit records on node {}", node(asked)),
        format!("those older than {days} days, {which}"),
    )
}

pub(super) fn invitation<'a>() -> Vec<Effect<'a>> {
    new("invitation", "its holder can add one node, which gets all keys of the Region")
}

pub(super) fn leader<'a>(asked: &Asked<'a>) -> Vec<Effect<'a>> {
    new(
        "next leader",
        asked.parameter("to").map_or("another voter".to_owned(), |it| format!("node {it}")),
    )
}

pub(super) fn region_time<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let Some(step) = asked.parameter("milliseconds").and_then(|it| it.parse::<i64>().ok()) else {
        return new(
            "reset of Region time",
            "back to the nodes' clocks, which ends all requests and invitations",
        );
    };
    let offsets = [0, step].map(|it| format!("{} ms", state.clock_offset_ms.saturating_add(it)));
    let [before, after] = offsets.map(Some);
    vec![Effect::new("advance of the Region's clock", before, after)]
}

pub(super) fn root_share<'a>(asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let after = match asked.operation {
        "TakeShare" => "given to the requester",
        _ => "counts towards opening the root",
    };
    new(format!("share of a root of node {}", node(asked)), after)
}

/// Returns the effects on fault rules. Expired rules stay listed until the next change, so that the
/// mere passing of time voids no approval request.
pub(super) fn fault_rules<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    if asked.operation == "AddFaultRule" {
        let terms = asked.parameters.iter().map(|(name, value)| format!("{name} {value}"));
        return new("fault rule", list(terms).unwrap_or_default());
    }
    let named =
        state.fault_rules.all().filter(|it| asked.parameter("id").is_none_or(|id| id == it.id));
    vec![Effect::new("fault rules", list(named.map(|it| format!("{}: {it}", it.id))), None::<&str>)]
}

/// A profile replaces all quotas of earlier profiles, and those that have the name of one of its own.
pub(super) fn quota_profile<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let name = asked.parameter("profile");
    let profile = name.and_then(|it| Profile::named(it).ok());
    let before = state.quotas().find_map(|quota| quota.profile.as_deref());
    let replaced = |new: Quota| {
        let own = state.quota(&new.name).filter(|it| it.profile.is_none())?;
        Some(Effect::new(format!("quota {}", new.name), list(&own.limits), list(&new.limits)))
    };
    let own = profile.iter().flat_map(Profile::quotas).filter_map(replaced);
    std::iter::once(Effect::new("quota profile", before, name)).chain(own).collect()
}

pub(super) fn peer_bundle<'a>() -> Vec<Effect<'a>> {
    new("peer bundle", "the requester gets what another Region needs to trust this one")
}

pub(super) fn primaries<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let own = state.region.as_ref().map(|facts| facts.region.as_str());
    let (before, after) = match asked.parameter("lost") {
        Some(lost) => (Some(lost), own),
        None => (own, asked.parameter("to")),
    };
    vec![Effect::new("primary Region of the keys that both Regions have", before, after)]
}

pub(super) fn admission<'a>() -> Vec<Effect<'a>> {
    new(
        "admission",
        "multi-Region keys are served, although a linked Region may know of later changes",
    )
}

pub(super) fn conflicts<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let before = state.conflicts().dismissed.to_string();
    vec![Effect::new("last dismissed conflict", Some(before), asked.parameter("lastConflict"))]
}
