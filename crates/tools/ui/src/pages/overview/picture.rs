//! The picture of a Region: its nodes around their leader, and its links to other Regions.

use keyward_commands::outage;
use keyward_proto::v1::{ClusterStatusResponse, NodeStatus, RegionLink};
use maud::{Html, html};

use crate::html::{Tone, badge, plural, times, verbatim};

/// The most nodes side by side. A second row is above the leader.
const ROW_MAX: usize = 4;

pub(super) fn draw(status: &ClusterStatusResponse, state: Html, links: &[RegionLink]) -> Html {
    let leader = status.nodes.iter().find(|node| node.leader && node.reachable);
    let others: Vec<_> = status.nodes.iter().filter(|node| Some(*node) != leader).collect();
    let is_tree = leader.is_some() && others.len() <= 2 * ROW_MAX;
    let (above, below) = others.split_at(match others.len() {
        count if is_tree && count > ROW_MAX => count / 2,
        _ => 0,
    });
    html! {
        section.card.picture {
            div.map.linked[!links.is_empty()] {
                div.home {
                    header {
                        div.line { h2 { (status.region) } (state) }
                        span.aside {
                            (plural(status.keys, "key"))
                            " · Region version " (status.region_version)
                        }
                    }
                    div.nodes.tree[is_tree].loose[!is_tree] {
                        @if let Some(leader) = leader { (node(leader, None)) }
                        @for (class, row) in [("upper", above), ("lower", below)] {
                            @if !row.is_empty() {
                                ul.(class) { @for one in row {
                                    li.cut[!one.reachable] { (node(one, leader)) }
                                } }
                            }
                        }
                    }
                }
                @if !links.is_empty() {
                    ul.links aria-label="Linked Regions" { @for one in links { (link(one)) } }
                }
            }
        }
    }
}

fn node(node: &NodeStatus, leader: Option<&NodeStatus>) -> Html {
    let (tone, role) = match node {
        _ if !node.reachable => (Tone::Bad, "Down"),
        _ if outage(node).is_some() => (Tone::Warning, "Not serving"),
        _ if node.leader => (Tone::Good, "Leader"),
        _ if node.role == "voter" => (Tone::Neutral, "Follower"),
        _ => (Tone::Neutral, "Learner"),
    };
    let lag = leader.map(|leader| leader.committed.saturating_sub(node.applied));
    html! {
        div.node.(tone.class()) {
            div.line { strong { "Node " (node.node_id) } (badge(tone, role)) }
            div.mono { (verbatim(&node.address)) }
            @if node.reachable {
                div {
                    "v" (verbatim(&node.version))
                    @match lag {
                        Some(0) => " · up to date",
                        Some(lag) => { " · " (plural(lag, "change")) " behind" },
                        None => {},
                    }
                }
            } @else {
                div { "does not respond" }
            }
            @for root in &node.root_ids {
                div.root title=(root) {
                    span { "Root " span.mono { (verbatim(short_root(root))) } }
                    @if node.failing_root_ids.contains(root) { (badge(Tone::Bad, "fails")) }
                }
            }
        }
    }
}

/// Returns the kind of a root, and the beginning of its hash.
fn short_root(id: &str) -> &str {
    id.find(':').and_then(|colon| id.get(..colon + 9)).unwrap_or(id)
}

/// Describes the changes that one Region still lacks.
fn lag(changes: u64, age_ms: Option<u64>) -> String {
    match age_ms {
        _ if changes == 0 => "up to date".to_owned(),
        Some(ms) => format!("{}, {}", plural(changes, "change"), duration(ms)),
        None => plural(changes, "change"),
    }
}

fn duration(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        _ => times::period(i64::try_from(ms).unwrap_or(i64::MAX)),
    }
}

fn link(link: &RegionLink) -> Html {
    let (tone, state) = match link.last_contact_milliseconds {
        _ if link.failing.is_some() => (Tone::Bad, "Link down"),
        None => (Tone::Warning, "No contact yet"),
        Some(_) => (Tone::Good, "Linked"),
    };
    let is_up = tone == Tone::Good;
    // Without contact, nobody knows what has changed there.
    let incoming =
        if is_up { lag(link.behind, link.behind_milliseconds) } else { "unknown".into() };
    html! {
        li.(tone.class()).cut[!is_up] {
            div.arrows {
                div.out { "Sending: " (lag(link.unshipped, link.unshipped_milliseconds)) }
                div.in { "Receiving: " (incoming) }
            }
            div.node.(tone.class()) {
                div.line { strong { (link.region) } (badge(tone, state)) }
                @if link.primaries > 0 { div { "Has the primary of " (plural(link.primaries, "key")) } }
                div { @match &link.trust {
                    Some(trust) => { "Trusted for " (plural(trust.accounts.len() as u64, "account")) },
                    None => "Trusted for all accounts",
                } }
                @if let Some(ms) = link.last_contact_milliseconds.filter(|_| !is_up) {
                    div { "Last contact " (duration(ms)) " ago" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_appears_once_with_or_without_a_leader() {
        for (count, leader) in (1..=12).flat_map(|count| [(count, 0), (count, count)]) {
            let node = |node_id| NodeStatus {
                node_id,
                leader: node_id == leader,
                reachable: true,
                ..Default::default()
            };
            let nodes = (1..=count).map(node).collect();
            let status = ClusterStatusResponse { nodes, ..Default::default() };
            let picture = draw(&status, Html::default(), &[]).into_string();
            assert!((1..=count).all(|id| picture.matches(&format!(">Node {id}<")).count() == 1));
        }
    }
}
